// The controls of kvnode demo. Only the demo's proxy serves the paths under /demo/.

import { request } from './api.js';
import { badge, h, message, render, swatch } from './dom.js';

// demo.nodes holds the name, the process state and the side of the partition of each node.
export const demo = { nodes: [], load: false };

let busy = false;
let failure = null;

export async function updateDemo(refresh) {
  Object.assign(demo, await request('/demo/state'));
  show(refresh);
}

function show(refresh) {
  const button = (label, id, command, enabled = true) => h('button.small', {
    id, disabled: (busy || !enabled) && '', onclick: () => run(command, refresh),
  }, label);
  const partitioned = demo.nodes.some((n) => n.side !== demo.nodes[0].side);
  const down = demo.nodes.filter((n) => !['running', 'paused'].includes(n.state));
  const allDown = down.length === demo.nodes.length; // a single node would wait for its peers
  const controls = (n, i) => h('div.chip', null,
    h('span', null, swatch(i), h('strong', null, n.name)),
    n.state !== 'running' && badge('critical', n.state),
    n.state === 'running' && button('Kill', `kill-${n.name}`, `kill?arg=${i + 1}`),
    n.state === 'paused' && button('Resume', `resume-${n.name}`, `resume?arg=${i + 1}`),
    down.includes(n) && button('Start', `start-${n.name}`, `start?arg=${i + 1}`, !allDown),
    button('Partition', `partition-${n.name}`, `partition?arg=${cutOff(i)}`, cutOff(i) !== null));
  render(document.querySelector('#demo'), h('section.demo', { 'aria-label': 'Demo controls' },
    h('div.chips', null,
      h('span.label', { 'aria-busy': busy && 'true' }, 'Demo'),
      demo.nodes.map(controls),
      h('div.chip.plain', null,
        (allDown || down.length > 1) && button('Start all', 'start-all', 'start-all'),
        button('Heal network', 'heal', 'heal', demo.nodes.some((n) => n.faulty)),
        button(demo.load ? 'Stop load' : 'Start load', 'load', `load?arg=${Number(!demo.load)}`))),
    partitioned && h('p', null, badge('warning', 'partitioned'), ` ${describeSides()}`),
    failure && message('critical', failure)));
}

// cutOff returns the partition, in the shell's syntax, that moves a node to the side of the nodes
// that are cut off already. It returns null if that changes nothing or leaves no other side.
function cutOff(index) {
  const sides = [[], []];
  demo.nodes.forEach((n, i) => sides[Number(n.side > 0 || i === index)].push(i + 1));
  if (demo.nodes[index].side > 0 || sides[0].length === 0) return null;
  return encodeURIComponent(sides.join('|'));
}

function describeSides() {
  const sides = [];
  for (const n of demo.nodes) (sides[n.side] ??= []).push(n.name);
  return `No messages pass between ${sides.flatMap((names) => names.join(', ')).reverse().join(' and ')}.`;
}

async function run(command, refresh) {
  [busy, failure] = [true, null];
  show(refresh);
  try {
    Object.assign(demo, await request(`/demo/${command}`, { body: {} }));
  } catch (error) {
    failure = error.message;
  }
  busy = false;
  show(refresh);
  refresh();
}

// The ring page: where keys are placed, the progress of a rebalance, and the plan of a new one.

import { api } from './api.js';
import {
  badge, bar, card, colorClass, empty, field, form, h, message, render, setOptions, svg, swatch, table,
} from './dom.js';
import { count, duration, percent, plural, size } from './format.js';

const maxRows = 200;
const stages = new Map([
  ['write-both', 'Writes go to the old and the new owners.'],
  ['stream', 'The new owners copy their ranges.'],
  ['verify', 'The new owners compare their ranges with the old ones.'],
  ['switch', 'Reads move to the new owners.'],
  ['clean-up', 'The old owners remove what they no longer own.'],
]);

export function ringPage(_, refresh) {
  const [placement, details] = [h('div'), h('div.stack')];
  const planner = plannerCard(refresh);
  let picture = null;
  return {
    element: h('div.columns.top', null, placement, h('div.stack', null, details, planner.element)),
    async update({ status, canAdminister }) {
      if (picture?.epoch !== Number(status.ring.epoch)) picture = await api('ring');
      planner.update(status, canAdminister);
      const shown = planner.picture() ?? picture;
      const changing = shown !== picture || Boolean(status.transition);
      const down = new Set(status.members.filter((m) => m.state === 'down').map((m) => m.member.name));
      render(placement,
        card(shown === picture ? 'Ring' : 'Ring, with the planned change',
          ['The hash of a key is a position on the ring. The bands show which nodes store the keys ' +
            'at each position, one band per replica.',
          down.size > 0 && ' A band is a thin line where its node is down.',
          shown.samples.some((s) => s.gains) && ' The thin outer marks are the ranges that move, in the color of their new owner.'],
          drawing(shown, status.ring, down)));
      render(details, status.transition && rebalance(status.transition), shares(shown, changing, down));
    },
  };
}

function drawing({ samples, nodes }, ring, down) {
  const isDown = (node) => down.has(nodes[node].name);
  const bands = Math.max(...samples.map((s) => s.owners.length));
  const width = Math.min(20, 66 / bands);
  const paths = band(samples.map((s) => s.gains?.[0]), 153, 8, isDown);
  for (let i = 0; i < bands; i++) {
    paths.push(...band(samples.map((s) => s.owners[i]), 144 - (i + 0.5) * width, width - 2, isDown));
  }
  return svg('svg.ring', { viewBox: '-160 -160 320 320', role: 'img', 'aria-label': 'The ring' }, paths,
    down.size > 0 && svg('text.down', { y: -27 }, `${down.size} down`),
    svg('text.large', { y: -4 }, plural(ring.members.length, 'node')),
    svg('text', { y: 14 }, `${plural(bands, 'replica')} per key`),
    svg('text', { y: 29 }, `epoch ${ring.epoch}`));
}

// band returns one path per node, which covers the samples that the node owns.
function band(owners, radius, width, isDown) {
  const point = (i) => {
    const angle = 2 * Math.PI * i / owners.length;
    return `${(radius * Math.sin(angle)).toFixed(2)} ${(-radius * Math.cos(angle)).toFixed(2)}`;
  };
  const outlines = new Map();
  owners.forEach((node, i) => {
    if (node === undefined) return;
    const start = owners[i - 1] === node ? '' : `M${point(i)}`;
    outlines.set(node, `${outlines.get(node) ?? ''}${start}A${radius} ${radius} 0 0 1 ${point(i + 1)}`);
  });
  return [...outlines].map(([node, d]) =>
    svg(`path.${colorClass(node)}${isDown(node) ? '.down' : ''}`, { d, 'stroke-width': width }));
}

function shares({ nodes }, changing, down) {
  const largest = Math.max(...nodes.map((n) => n.after));
  const row = (n, i) => [
    [swatch(i), h('strong', null, n.name), ' ', down.has(n.name) && badge('critical', 'down')],
    bar(n.after / largest, i),
    percent(n.before),
    ...(changing ? [percent(n.after)] : []),
  ];
  return card('Ownership',
    'The fraction of all keys of which each node stores a replica. If there are only as many nodes ' +
    'as replicas, every node stores every key.',
    table(['Node', '', ...(changing ? ['>Before', '>After'] : ['>Keys'])], nodes.slice(0, maxRows).map(row)),
    nodes.length > maxRows && h('p.note', null, `Shows ${maxRows} of ${nodes.length} nodes.`));
}

function rebalance(t) {
  const current = [...stages.keys()].indexOf(t.stage);
  const step = (name, i) => h(i < current ? 'li.done' : 'li', { 'aria-current': i === current && 'step' }, name);
  return card('Rebalance in progress', `The change is: ${t.changes.join(', ')}. Driven by ${t.owner}.`,
    h('ol.steps', null, [...stages.keys()].map(step)),
    h('p', null, stages.get(t.stage)),
    bar(t.bytesPlanned > 0 ? t.bytesMoved / t.bytesPlanned : current / stages.size),
    h('p.note', null, `${size(t.bytesMoved)} of ${size(t.bytesPlanned)} moved, ${plural(t.keysMoved, 'key')}.`),
    t.waiting.length > 0 && message('notice', h('strong', null, 'Waiting for'),
      t.waiting.slice(0, 10).map((reason) => h('p', null, reason))));
}

// plannerCard previews a change. It leaves the commit to kvctl.
function plannerCard(refresh) {
  const kind = setOptions(h('select', { name: 'kind', onchange: showFields }), [
    ['weight', 'Change a node’s weight'], ['join', 'Add a joining node'],
    ['leave', 'Remove a node'], ['replicas', 'Change the replicas per key'],
  ]);
  const node = h('select', { name: 'node' });
  const number = h('input', { name: 'number', type: 'number', min: 0, step: 'any', value: 2 });
  const [nodeField, numberField, result] = [field('Node', node), field('New value', number), h('div.stack')];
  const controls = form('row', plan, field('Change', kind), nodeField, numberField,
    h('button.primary', null, 'Show plan'));
  const refusal = empty('Planning needs the role admin.');
  const element = h('div', { hidden: '' }, card('Plan a rebalance',
    'No rebalance is in progress. A plan shows what a change would move, and changes nothing.',
    controls, refusal, result));
  let picture = null;

  function showFields() {
    nodeField.hidden = kind.value === 'replicas';
    numberField.hidden = !['weight', 'replicas'].includes(kind.value);
  }

  function clear() {
    picture = null;
    render(result);
    refresh();
  }

  async function plan() {
    const body = { kind: kind.value };
    if (!nodeField.hidden) body.node = node.value;
    if (!numberField.hidden) body[kind.value] = Number(number.value);
    picture = null;
    render(result, empty('Measuring the ranges…'));
    try {
      const report = await api('plan', { body });
      picture = report.ring;
      render(result, planView(report.plan, clear));
    } catch (error) {
      render(result, message('critical', error.message));
    }
    refresh();
  }

  return {
    element,
    picture: () => picture,
    update(status, allowed) {
      element.hidden = Boolean(status.transition);
      [controls.hidden, refusal.hidden] = [!allowed, allowed];
      setOptions(node, status.members.map((m) => m.member.name));
      // A plan is valid only for the epoch in which it was made. Its picture shows the next one.
      if (picture && picture.epoch <= Number(status.ring.epoch)) {
        clear();
        render(result, !status.transition && message('notice', 'The topology has changed since the plan was made.'));
      }
    },
  };
}

function planView(plan, clear) {
  const moves = plan.moves.slice(0, maxRows).map((m) => [m.from, m.to, count(m.ranges), size(m.bytes)]);
  return [
    h('p', null, badge('notice', 'plan'), moves.length === 0 ? ' No data has to be copied.'
      : ` Copies ${size(plan.bytes)} in ${plural(plan.ranges, 'range')}, in about ${duration(Math.max(1000, 1000 * plan.seconds))}.`),
    moves.length > 0 && table(['From', 'To', '>Ranges', '>Size'], moves),
    plan.notes.map((note) => message('warning', note)),
    h('p', null, 'To start it, run ', h('code', null, `kvctl cluster commit ${plan.id}`)),
    h('div', null, h('button', { onclick: clear }, 'Discard plan')),
  ];
}

// The health page: the problems of the nodes, traffic, events, copies, and the nodes by zone.

import { badge, bar, card, empty, h, linkDocuments, render, swatch, table, tiles } from './dom.js';
import { worstOutage, nodeLink } from './events.js';
import { count, cpu, duration, latency, percent, plural, size } from './format.js';
import { historyView, trafficCharts } from './history.js';

const maxRows = 200;
const verdicts = {
  ok: 'The cluster is healthy',
  warning: 'The cluster serves requests, but needs attention',
  critical: 'The cluster has critical problems',
};
const stateKinds = { up: 'ok', suspect: 'warning', down: 'critical' };
const copyKinds = new Map([
  ['rebuild', 'Rebuild'], ['registers', 'Rebuild of Paxos state'], ['heal', 'Healing'],
  ['hints', 'Hint delivery'], ['stream', 'Rebalance: stream'], ['verify', 'Rebalance: verify'],
  ['versions', 'Index of versions'],
]);

// severityKind treats a severity from a later release as a warning.
const severityKind = (s) => (['notice', 'critical'].includes(s) ? s : 'warning');

const replicasOf = (ring) => Math.min(ring.replicas, ring.members.length);

export function healthPage(parameters) {
  const [summary, members, details] = [h('div.stack'), h('div.stack', { id: 'nodes' }), h('div.stack')];
  const history = historyView(parameters, trafficCharts);
  const outage = h('div', { id: 'outage' });
  let latest = new Map(); // the latest point of each node that has answered
  return {
    element: h('div.stack', null, summary, outage, history.charts, members, details, history.events),
    async update({ status, canMonitor }) {
      const showMembers = () => render(members, copies(status.copies), nodes(status, latest));
      render(summary, verdict(status), figures(status));
      render(details, findings(status.problems),
        !canMonitor && empty('Charts, events and the use of resources need the role monitor or admin.'));
      showMembers(); // the history may have to wait for a node that is down
      if (!canMonitor) return;
      const recorded = await history.update();
      latest = new Map(Object.entries(recorded.latest));
      render(outage, worstOutage(recorded.events, recorded.to));
      showMembers();
    },
    close: history.close,
  };
}

function verdict({ problems }) {
  const urgent = problems.filter((p) => p.severity !== 'notice'); // causes come first
  const worst = urgent.find((p) => p.severity === 'critical') ?? urgent[0];
  const kind = worst ? severityKind(worst.severity) : 'ok';
  const first = urgent[0] && `${urgent[0].node ? `${urgent[0].node}: ` : ''}${urgent[0].detail}`;
  return h(`div.verdict.${kind}`, null, h('h1', null, verdicts[kind]),
    first && h('p', null, first, urgent.length > 1 && ` (and ${urgent.length - 1} more below)`));
}

function figures({ members, ring }) {
  const up = members.filter((m) => m.state === 'up');
  const total = (name) => size(members.reduce((sum, m) => sum + Number(m[name]), 0));
  const zones = new Set(members.map((m) => m.member.zone).filter(Boolean));
  return tiles(
    ['Nodes up', `${up.length} of ${members.length}`],
    ['Zones', zones.size || 'Not set'],
    ['Replicas per key', replicasOf(ring)],
    ['Data on disk', total('dataBytes')]);
}

function copies(list) {
  const row = (c) => [
    h('strong', null, c.node),
    copyKinds.get(c.kind) ?? c.kind,
    bar(c.bytesTotal > 0 ? c.bytesDone / c.bytesTotal : 0),
    c.bytesTotal > 0 ? `${size(c.bytesDone)} of ${size(c.bytesTotal)}` : size(c.bytesDone),
    `${size(c.bytesPerSecond)}/s`,
    c.bytesPerSecond > 0 ? duration(1000 * c.secondsLeft) : '–',
  ];
  return list.length > 0 && card('Copies in progress', 'The totals and the times are estimates.',
    table(['Node', 'Copy', '?', '>Done', '>Rate', '>Time left'], list.slice(0, maxRows).map(row)),
    list.length > maxRows && h('p.note', null, `Shows ${maxRows} of ${list.length} copies.`));
}

function usage(p) {
  return [
    p && count(p.reads + p.writes), p?.memory && cpu(p.cpu), p?.memory && size(p.memory),
    p?.memory && size(p.diskFree), p?.fsync && latency(p.fsync),
  ].map((text) => text ?? '–');
}

function nodes({ members, ring, self }, latest) {
  // The serving node has watched the others only since its own start.
  const started = members.find((m) => m.member.id === self.id)?.sinceMs;
  const bound = (m) => (m.member.id !== self.id && m.sinceMs - started < 30_000 ? 'at least ' : '');
  const isUp = (m) => Number(m.state === 'up');
  const shown = members.map((m, color) => ({ ...m, color }))
    .sort((a, b) => isUp(a) - isUp(b)).slice(0, maxRows) // a long list keeps the nodes that are down
    .sort((a, b) => a.member.zone.localeCompare(b.member.zone) || a.color - b.color);
  const inRing = new Set(ring.members.map((m) => m.id));
  const row = (m) => [
    [swatch(m.color), h('strong', { title: m.member.addr }, nodeLink(m.member.name))],
    [badge(stateKinds[m.state] ?? 'notice', m.state), m.sinceMs > 0 &&
      h('span.note.optional', null, ` for ${bound(m)}${duration(Date.now() - m.sinceMs)}`)],
    m.member.zone || '–',
    m.release || '–',
    inRing.has(m.member.id) ? percent(m.share * replicasOf(ring)) : 'joining',
    size(m.dataBytes),
    size(m.hintBytes),
    ...usage(latest.get(m.member.name)),
  ];
  return card('Nodes',
    'A node’s name leads to its history. Hints are writes that a node holds for another node until it can deliver them.',
    table(['Node', 'State', 'Zone?', 'Version?', '>Share of keys?', '>On disk?', '>Hints?', '>Requests/s?',
      '>CPU', '>Memory', '>Free disk', '>Fsync'], shown.map(row)),
    members.length > maxRows && h('p.note', null, `Shows ${maxRows} of ${members.length} nodes.`));
}

function findings(problems) {
  const item = (p) => h('li', null,
    badge(severityKind(p.severity), p.severity),
    h('div', null,
      h('p', null, p.node && h('strong', null, `${p.node}: `), p.detail, ' ', h('code', null, p.kind)),
      h('p.note', null, 'Remedy: ', linkDocuments(p.remedy))));
  return card('Findings', ['As the nodes report them. ', h('code', null, 'kvctl doctor'), ' also checks their links.'],
    problems.length === 0 ? empty('No findings.') : h('ul.findings', null, problems.slice(0, maxRows).map(item)),
    problems.length > maxRows && h('p.note', null, `${plural(problems.length - maxRows, 'more finding')} not shown.`));
}

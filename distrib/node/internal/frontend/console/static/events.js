// The list of recent events.

import { badge, card, empty, h, message, render } from './dom.js';
import { clockTime, duration } from './format.js';

const shownAtFirst = 8;
const recentMs = 3_600_000;
const severities = ['notice', 'warning', 'critical'];
const outages = ['crashed', 'stopped', 'paused', 'partitioned', 'node_down'];

export const isOutage = (event) => outages.includes(event.kind);

export const nodeLink = (node, parameters) =>
  h('a', { href: `#/node?${new URLSearchParams({ node, ...parameters })}` }, node);

// worstOutage returns a message about the worst unplanned outage that is ongoing or has ended
// recently. Counting the nodes that saw it selects the smaller side of a partition.
export function worstOutage(events, now) {
  const end = (e) => e.to || Math.max(now, e.from);
  const weight = (e) => (end(e) - e.from) * (e.seenBy?.length ?? 1);
  const [e] = events.filter((o) => isOutage(o) && o.kind !== 'stopped' && now - end(o) < recentMs)
    .sort((a, b) => weight(b) - weight(a));
  return e && message(e.to ? 'notice' : 'warning', 'Worst outage of the last hour: ', nodeLink(e.node, { window: '1h' }),
    ` at ${clockTime(e.from)}, ${e.to ? '' : 'ongoing '}for ${duration(end(e) - e.from)} `, badge(severities[e.severity], e.kind));
}

export function eventsCard() {
  const element = h('div', { id: 'events' });
  let expanded = false;
  function show(events, now) {
    const newest = events.toReversed();
    // The short list prefers recent outages and critical problems to their many consequences.
    const weight = (e) => (e.to && now - e.to > recentMs ? 0 : 1 + Number(isOutage(e)) + Number(e.severity > 1));
    const chosen = newest.toSorted((a, b) => weight(b) - weight(a)).slice(0, expanded ? Infinity : shownAtFirst);
    const toggle = () => {
      expanded = !expanded;
      show(events, now);
    };
    render(element, card('Recent events', 'Outages and problems, newest first, in your time zone.',
      events.length === 0 ? empty('No events.')
        : h('ul.events', null, newest.filter((e) => chosen.includes(e)).map((e) => item(e, now))),
      events.length > shownAtFirst && h('div', null,
        h('button.small', { onclick: toggle }, expanded ? 'Show fewer' : `Show all ${events.length}`))));
  }
  return { element, show };
}

function item(e, now) {
  const began = new Date(e.from);
  const today = began.toDateString() === new Date(now).toDateString();
  const notes = [
    isOutage(e) && e.seenBy && ` Unreachable from ${e.seenBy.join(', ')}.`,
    !e.node && ` As seen by ${e.seenBy.join(', ')}.`,
    e.kind === 'node_down' && !e.to && ' The cause appears once the node answers.',
  ];
  return h('li', { 'data-kind': e.kind, 'data-about': e.node },
    h('time', null, !today && `${began.toLocaleDateString('en-US', { month: 'short', day: 'numeric' })} `, clockTime(e.from)),
    e.to ? h('span.note', null, e.to > e.from && `for ${duration(e.to - e.from)}`) : h('strong', null, 'ongoing'),
    badge(severities[e.severity] ?? 'warning', e.kind),
    h('p', null, e.node && h('strong', null, nodeLink(e.node, now - e.from > 270_000 && { window: '1h' }), ': '),
      `${e.detail}.`, h('span.note', null, notes)));
}

// The charts and the events that the nodes have recorded, for the cluster or for one node.

import { api } from './api.js';
import { chart } from './chart.js';
import { card, h, setOptions } from './dom.js';
import { eventsCard, isOutage } from './events.js';
import { count, latency } from './format.js';

export const trafficCharts = [
  {
    title: 'Throughput', explanation: 'Client requests per second. A batch counts once.', format: count, minTop: 10,
    lines: [['Reads', 0, (p) => p.reads], ['Writes', 1, (p) => p.writes], ['Errors', 8, (p) => p.errors]],
  },
  {
    title: 'Latency', explanation: 'From a request’s arrival at a node to its response.', format: latency, minTop: 0.005,
    lines: [['Median', 2, (p) => p.median], ['99th percentile', 3, (p) => p.p99]],
  },
];

// historyView returns the elements charts and events, and a function that updates them and returns
// their data. Each definition has a title and the options of a chart.
export function historyView(parameters, definitions) {
  const period = parameters.get('window') === '1h' ? '1h' : '5m';
  const onchange = () => {
    location.hash = `${location.hash.split('?')[0] || '#/health'}?${
      new URLSearchParams({ ...Object.fromEntries(parameters), window: select.value })}`;
  };
  const select = setOptions(h('select', { name: 'window', 'aria-label': 'Period', onchange }),
    [['5m', 'Last 5 minutes'], ['1h', 'Last hour']]);
  select.value = period;
  const [charts, events, note] = [definitions.map(chart), eventsCard(), h('p.note')];
  const element = h('div.stack', { hidden: '' }, h('div.picker', null, select, note),
    h('div.columns', null, definitions.map((d, i) => card(d.title, d.explanation, charts[i].element))));
  return {
    charts: element,
    events: events.element,
    async update(node) {
      const query = new URLSearchParams({ window: period, ...(node && { node }) });
      const [history, timeline] = await Promise.all([api(`history?${query}`), api(`events?${query}`)]);
      element.hidden = history.answered === 0;
      note.textContent = `Outages are shaded.${history.answered < history.nodes
        ? ` The charts include only ${history.answered} of ${history.nodes} nodes.` : ''}`;
      charts.forEach((c) => c.show(history, timeline.events.filter(isOutage)));
      events.show(timeline.events, history.to);
      return { ...history, ...timeline };
    },
    close: () => charts.forEach((c) => c.close()),
  };
}

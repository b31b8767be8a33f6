// The page of one node: its events, the history of its resources, and its storage engine.

import { api } from './api.js';
import { empty, h, message, render, setOptions } from './dom.js';
import { cpu, latency, size } from './format.js';
import { historyView, trafficCharts } from './history.js';
import { byteTicks } from './plot.js';
import { causes, storageView } from './storage.js';

const inBytes = { format: size, minTop: 4096, yTicks: byteTicks };
// A platform that does not report the memory reports neither CPU time nor disk space.
const charts = [
  {
    title: 'CPU', explanation: 'Of the node’s process. 100% is one core.', format: cpu, minTop: 0.1,
    lines: [['Used', 1, (p) => p.memory && p.cpu]],
  },
  { title: 'Memory', explanation: 'Of the node’s process.', ...inBytes, lines: [['Resident', 3, (p) => p.memory]] },
  {
    title: 'Fsync latency', explanation: 'The mean of the WAL’s fsyncs, or a probe while the node is idle.',
    format: latency, minTop: 0.001, lines: [['Fsync', 2, (p) => p.fsync]],
  },
  {
    title: 'Free disk', explanation: 'On the file system of the data directory.', ...inBytes,
    lines: [['Free', 4, (p) => p.memory && p.diskFree]],
  },
  ...trafficCharts,
  {
    title: 'Disk writes', explanation: 'Bytes per second, by cause.', ...inBytes,
    lines: causes.map(([, label], i) => [label, i, (p) => p.written?.[i] ?? 0]),
  },
];

export function nodePage(parameters) {
  const onchange = () => {
    location.hash = `#/node?${new URLSearchParams({ ...Object.fromEntries(parameters), node: select.value })}`;
  };
  const select = h('select', { name: 'node', onchange });
  const history = historyView(parameters, charts);
  const [facts, problem, storage] = [h('span.note'), h('div'), h('div.stack')];
  let node = parameters.get('node');
  return {
    element: h('div.stack', null, h('label.picker', null, h('h1', null, 'Node'), select, facts),
      problem, history.events, history.charts, storage),
    async update({ status, canMonitor }) {
      const names = status.members.map((m) => m.member.name);
      if (!names.includes(node)) node = status.self.name;
      setOptions(select, names);
      if (document.activeElement !== select) select.value = node;
      const state = status.members[names.indexOf(node)];
      render(facts, state && `${state.member.addr}, version ${state.release || 'unknown'}`);
      if (!canMonitor) return render(problem, empty('This page needs the role monitor or admin.'));
      const [{ report, error }] = await Promise.all([api(`storage?${new URLSearchParams({ node })}`), history.update(node)]);
      render(problem, error && message('warning', `${node} ${error}.`),
        report?.stallCause && message('warning', `Writes are stalled. The cause is: ${report.stallCause}.`));
      render(storage, report && storageView(report));
    },
    close: history.close,
  };
}

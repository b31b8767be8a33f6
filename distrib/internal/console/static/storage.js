// The storage page: one node's LSM tree, compactions and write amplification.

import { api } from './api.js';
import { Series, chart, maxGapSeconds } from './chart.js';
import { bar, card, empty, h, message, render, setOptions, swatch, table, tiles } from './dom.js';
import { count, size } from './format.js';
import { byteTicks } from './plot.js';

// The position of a cause is also its color. The last entry stands for all other causes.
const causes = [['wal', 'WAL'], ['flush', 'Flush'], ['compaction', 'Compaction'], ['blob', 'Blob files'], ['', 'Other']];

function causeIndex({ cause }) {
  const i = causes.findIndex(([name]) => name === cause);
  return i < 0 ? causes.length - 1 : i;
}

function causeLabel({ cause }) {
  const capitalized = cause.replace(/^./, (c) => c.toUpperCase());
  return causes.find(([name]) => name === cause)?.[1] ?? capitalized;
}

export function storagePage(parameters) {
  const select = h('select', {
    name: 'node',
    onchange: () => { location.hash = `#/storage?${new URLSearchParams({ node: select.value })}`; },
  });
  const series = new Series(causes.length);
  const writes = chart(series, causes.map(([, label], i) => [label, i]),
    { format: size, minTop: 4096, yTicks: byteTicks });
  const [problem, summary, details] = [h('div'), h('div'), h('div.columns')];
  const content = h('div.stack', { hidden: '' }, summary, details,
    card('Disk writes', 'Bytes per second, by cause.', writes.element));
  let node = parameters.get('node');
  let previous = null;
  return {
    element: h('div.stack', null, h('label.picker', null, h('h1', null, 'Storage engine of'), select), problem, content),
    async update({ status, canMonitor }) {
      const names = status.members.map((m) => m.member.name);
      if (!names.includes(node)) node = status.self.name;
      setOptions(select, names);
      if (document.activeElement !== select) select.value = node;
      if (!canMonitor) return render(problem, empty('This page needs the role monitor or admin.'));
      const { report, error } = await api(`storage?${new URLSearchParams({ node })}`);
      render(problem, error && message('warning', `${node} ${error}.`),
        report?.stallCause && message('warning', `Writes are stalled. The cause is: ${report.stallCause}.`));
      content.hidden = Boolean(error);
      if (error) return;
      addRates(series, previous, report);
      previous = report;
      writes.draw();
      render(summary, figures(report));
      render(details, tree(report), amplification(report));
    },
    close: writes.close,
  };
}

function bytesByCause({ written }) {
  const totals = causes.map(() => 0);
  for (const row of written ?? []) totals[causeIndex(row)] += row.bytes;
  return totals;
}

function addRates(series, before, after) {
  const seconds = (after.ms - before?.ms) / 1000;
  if (!(seconds > 0 && seconds <= maxGapSeconds)) return;
  const earlier = bytesByCause(before);
  const rates = bytesByCause(after).map((bytes, i) => (bytes - earlier[i]) / seconds);
  if (rates.every((rate) => rate >= 0)) series.add(rates); // otherwise the node has restarted
}

const totalWritten = (s) => bytesByCause(s).reduce((a, b) => a + b);
const factor = (bytes, s) => (s.userBytes > 0 ? `${(bytes / s.userBytes).toFixed(2)}×` : '–');

function figures(s) {
  return tiles(
    ['On disk', size(s.diskBytes)],
    ['Write amplification', factor(totalWritten(s), s)],
    ['Flushes', count(s.flushes)],
    ['Compactions', count(s.compactions + s.moves)],
    ['Running now', count(s.running)],
    ['Compaction debt', size(s.debtBytes)]);
}

function tree(s) {
  const largest = Math.max(s.memtableBytes, s.blobBytes, ...s.levels.map((l) => l.bytes));
  const row = (name, bytes, color, tables = '', score = '') =>
    [h('strong', null, name), bar(bytes / largest, color), size(bytes), tables, score];
  const level = (l, i) => row(`L${i}`, l.bytes, i === 0 ? 1 : 2, count(l.tables), l.score.toFixed(2));
  return card('LSM tree',
    'Writes collect in memtables, are flushed to level 0, and move down through compactions. ' +
    'A level is due for compaction at a score of 1.',
    table(['Level', '', '>Size', '>Tables', '>Score?'], [
      row('Memtables', s.memtableBytes, 0), ...s.levels.map(level), row('Blob files', s.blobBytes, 3),
    ]));
}

function amplification(s) {
  const total = totalWritten(s);
  const row = (w) => [
    [swatch(causeIndex(w)), causeLabel(w),
      w.level >= 0 && ` to L${w.level}`, w.reason && h('span.note', null, ` ${w.reason}`)],
    bar(w.bytes / total, causeIndex(w)),
    size(w.bytes),
    factor(w.bytes, s),
  ];
  const rows = (s.written ?? []).toSorted((a, b) => causeIndex(a) - causeIndex(b)).map(row);
  return card('Write amplification',
    `Since it started, the node has stored ${size(s.userBytes)} of keys and values, and has written ` +
    `${size(total)} to disk for these causes.`,
    table(['Cause', '?', '>Written', '>Factor'], rows),
    s.userBytes < 2 ** 24 && h('p.note', null, 'With so little data, fixed costs dominate the factors.'));
}

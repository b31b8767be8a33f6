// One node's LSM tree, compactions and write amplification.

import { bar, card, h, swatch, table, tiles } from './dom.js';
import { count, size } from './format.js';

// The position of a cause is also its color. The last entry stands for all other causes.
// The order is that of WriteCauses in reports.go.
export const causes = [['wal', 'WAL'], ['flush', 'Flush'], ['compaction', 'Compaction'], ['blob', 'Blob files'], ['', 'Other']];

function causeIndex({ cause }) {
  const i = causes.findIndex(([name]) => name === cause);
  return i < 0 ? causes.length - 1 : i;
}

function causeLabel({ cause }) {
  const capitalized = cause.replace(/^./, (c) => c.toUpperCase());
  return causes.find(([name]) => name === cause)?.[1] ?? capitalized;
}

export const storageView = (s) =>
  [h('h1', null, 'Storage engine'), figures(s), h('div.columns', null, tree(s), amplification(s))];

const totalWritten = (s) => (s.written ?? []).reduce((sum, row) => sum + row.bytes, 0);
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

// Turns the nodes' counters into throughput and latency. It runs on every page, so that the charts
// have no gap when the user returns to them.

import { api } from './api.js';
import { Series, maxGapSeconds } from './chart.js';

export const traffic = {
  throughput: new Series(3), // reads, writes and errors per second
  latency: new Series(2), // the median and the 99th percentile, in seconds
  byNode: new Map(), // requests per second
  answered: 0,
  nodes: 0,
};

let previous = new Map();

export async function sampleTraffic() {
  const { answers, nodes } = await api('traffic');
  const current = new Map(answers.filter((a) => !a.error).map((a) => [a.node, a.report]));
  if ([...current].some(([node, report]) => report.ms === previous.get(node)?.ms)) return; // cached
  const rates = [...current].map(([node, report]) => ratesOf(node, previous.get(node), report));
  previous = current;
  Object.assign(traffic, { answered: current.size, nodes });
  record(rates.filter(Boolean));
}

// ratesOf returns null if the samples cannot be compared, for example because the node restarted.
function ratesOf(node, before, after) {
  const seconds = (after.ms - before?.ms) / 1000;
  if (!(seconds > 0 && seconds <= maxGapSeconds)) return null;
  if (after.reads < before.reads || after.writes < before.writes) return null;
  const rate = (name) => (after[name] - before[name]) / seconds;
  return {
    node,
    reads: rate('reads'),
    writes: rate('writes'),
    errors: Math.max(0, rate('errors')),
    bounds: after.bounds,
    buckets: after.buckets.map((n, i) => (n - before.buckets[i]) / seconds),
  };
}

function record(rates) {
  traffic.byNode = new Map(rates.map((r) => [r.node, r.reads + r.writes]));
  if (rates.length === 0) return;
  const sum = (of) => rates.reduce((total, r) => total + of(r), 0);
  const [reads, writes] = [sum((r) => r.reads), sum((r) => r.writes)];
  traffic.throughput.add([reads, writes, sum((r) => r.errors)]);
  const { bounds } = rates[0];
  const buckets = bounds.map((_, i) => sum((r) => r.buckets[i]));
  const at = (fraction) => quantile(bounds, buckets, fraction * (reads + writes));
  traffic.latency.add(reads + writes > 0 ? [at(0.5), at(0.99)] : []);
}

// quantile interpolates within the cumulative bucket that holds the given rank.
function quantile(bounds, buckets, rank) {
  const i = buckets.findIndex((n) => n >= rank);
  if (i < 0) return bounds.at(-1);
  const [low, below] = i > 0 ? [bounds[i - 1], buckets[i - 1]] : [0, 0];
  return low + (bounds[i] - low) * (rank - below) / (buckets[i] - below);
}

// Line charts of the last few minutes.

import uPlot from './uplot/uPlot.esm.js';
import { h } from './dom.js';

const minSeconds = 60;
const maxSeconds = 300;
// Two samples that are further apart, for example because the tab was hidden, yield no rate.
export const maxGapSeconds = 10;

// Series holds the points of a chart in uPlot's format: the times, and then one array per line.
export class Series {
  constructor(lines) {
    this.data = Array.from({ length: lines + 1 }, () => []);
  }

  add(values) {
    const now = Date.now() / 1000;
    const [times] = this.data;
    if (now - times.at(-1) > maxGapSeconds) this.#push(now - 1, []);
    this.#push(now, values);
    while (times[0] < now - maxSeconds) this.data.forEach((column) => column.shift());
  }

  #push(time, values) {
    this.data.forEach((column, i) => column.push(i === 0 ? time : values[i - 1] ?? null));
  }

  latest(line) {
    return this.data[line + 1].at(-1) ?? null;
  }
}

const cssColor = (name) => () => getComputedStyle(document.body).getPropertyValue(name);
const clockTime = (seconds) => new Date(1000 * seconds).toTimeString().slice(0, 8);

// chart returns an element, and a function that redraws it from series. Each line is given as
// [label, index of its color]. The vertical axis reaches at least minTop.
export function chart(series, lines, { format, minTop, increments }) {
  const element = h('div.chart');
  const axis = {
    stroke: cssColor('--muted'),
    font: '11px system-ui, sans-serif',
    grid: { stroke: cssColor('--line'), width: 1 },
    ticks: { show: false },
  };
  // uPlot gets the lines in reverse, so that it draws the first one on top.
  const data = () => [series.data[0], ...series.data.slice(1).reverse()];
  const plot = new uPlot({
    width: 300,
    height: 180,
    padding: [10, 24, 0, 0],
    cursor: { y: false, drag: { x: false, y: false } },
    scales: {
      x: { range: () => timeRange(series.data[0]) },
      y: { range: (_, low, high) => [0, Math.max(minTop, 1.15 * high)] },
    },
    axes: [
      { ...axis, size: 28, space: 80, values: (_, ticks) => ticks.map(clockTime) },
      { ...axis, size: 68, incrs: increments, values: (_, ticks) => ticks.map(format) },
    ],
    series: [{}, ...lines.map(([label, color], i) => ({
      label,
      stroke: cssColor(`--color${color}`),
      width: 2,
      points: { show: false },
      value: (_, hovered, __, index) => {
        const value = index === null ? series.latest(i) : hovered;
        return value === null ? '–' : format(value);
      },
    })).reverse()],
  }, data(), element);
  element.querySelectorAll('.u-series').forEach((entry, i) => { entry.style.order = -i; });
  const resize = () => plot.setSize({ width: element.clientWidth || 300, height: 180 });
  const observer = new ResizeObserver(() => requestAnimationFrame(resize));
  observer.observe(element);
  const scheme = matchMedia('(prefers-color-scheme: dark)');
  scheme.onchange = () => plot.redraw();
  return {
    element,
    draw() {
      plot.setData(data());
      plot.setLegend();
    },
    close() {
      observer.disconnect();
      scheme.onchange = null;
      plot.destroy();
    },
  };
}

function timeRange(times) {
  const end = times.at(-1) ?? Date.now() / 1000;
  return [Math.min(times[0] ?? end, end - minSeconds), end];
}

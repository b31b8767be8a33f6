// Line charts of the last few minutes.

import { colorClass, h, render, svg, swatch } from './dom.js';
import { linePath, shapes, ticks } from './plot.js';

const { line, text, yAxis } = shapes(svg);

const minSeconds = 60;
const maxSeconds = 300;
// Two samples that are further apart, for example because the tab was hidden, yield no rate.
export const maxGapSeconds = 10;

// Series holds the points of a chart: the times, and then one array per line.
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
}

const clockTime = (seconds) => new Date(1000 * seconds).toTimeString().slice(0, 8);

// chart returns an element, and a function that redraws it from series. Each line is given as
// [label, index of its color]. The vertical axis reaches at least minTop.
// The legend shows the values under the pointer, or the latest ones. A click on it hides a line.
export function chart(series, lines, { format, minTop, yTicks = ticks }) {
  const [times, ...columns] = series.data;
  const all = lines.map(([label, color], i) => ({ label, color, values: columns[i], shown: true }));
  const drawing = svg('svg', {
    height: 180,
    role: 'img',
    'aria-label': `Chart of ${all.map((l) => l.label).join(', ')}`,
    onpointermove: (event) => point(event.clientX - drawing.getBoundingClientRect().left),
    onpointerleave: () => point(null),
  });
  const legend = h('div');
  const element = h('div.chart', null, drawing, legend);
  let pointer = null;

  function point(x) {
    pointer = x;
    draw();
  }

  function legendEntry(l, value) {
    const onclick = (event) => {
      l.shown = !l.shown;
      event.currentTarget.ariaPressed = l.shown; // so that render keeps the button and its focus
      draw();
    };
    return h('button', { onclick, 'aria-pressed': String(l.shown) },
      swatch(l.color), h('b', null, l.label), ' ', value === null ? '–' : format(value));
  }

  function draw() {
    const frame = { left: 68, right: (element.clientWidth || 300) - 28, top: 10, bottom: 152 };
    const shown = all.filter((l) => l.shown).reverse(); // the first line is drawn on top
    const [start, end] = timeRange(times);
    const high = Math.max(minTop, 1.15 * Math.max(...shown.flatMap((l) => l.values)));
    const x = (time) => frame.left + (frame.right - frame.left) * (time - start) / (end - start);
    const y = (value) => frame.bottom - (frame.bottom - frame.top) * value / high;
    const vertical = (time, className) => line(x(time), frame.top, x(time), frame.bottom, className);
    const hovered = pointer === null ? -1 : nearest(times.map(x), pointer);
    render(drawing,
      yAxis(frame, yTicks(high, 5), y, format),
      timeTicks(start, end, (frame.right - frame.left) / 80).map((time) =>
        [vertical(time, 'grid'), text(x(time), frame.bottom + 18, clockTime(time), 'middle')]),
      shown.map((l) => svg(`path.${colorClass(l.color)}`,
        { d: linePath(l.values.map((v, i) => (v === null ? null : [x(times[i]), y(v)]))) })),
      hovered >= 0 && vertical(times[hovered], 'cursor'));
    render(legend, all.map((l) => legendEntry(l, l.values.at(hovered) ?? null)));
  }

  const observer = new ResizeObserver(() => requestAnimationFrame(draw));
  observer.observe(element);
  return { element, draw, close: () => observer.disconnect() };
}

// nearest returns the index of the value that is closest to target, or -1 if there are no values.
function nearest(values, target) {
  const distances = values.map((v) => Math.abs(v - target));
  return distances.indexOf(Math.min(...distances));
}

// timeTicks returns up to about n times that are round on a clock.
function timeTicks(start, end, n) {
  const step = [5, 10, 15, 30, 60].find((seconds) => seconds * n >= end - start) ?? 120;
  const times = [];
  for (let time = Math.ceil(start / step) * step; time <= end; time += step) times.push(time);
  return times;
}

function timeRange(times) {
  const end = times.at(-1) ?? Date.now() / 1000;
  return [Math.min(times[0] ?? end, end - minSeconds), end];
}

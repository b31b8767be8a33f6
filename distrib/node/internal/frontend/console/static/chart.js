// Line charts of the nodes' history.

import { colorClass, h, render, svg, swatch } from './dom.js';
import { clockTime } from './format.js';
import { linePath, shapes, ticks } from './plot.js';

const { line, text, yAxis } = shapes(svg);

// chart returns an element, and a function that shows a response of /console/api/history with some
// events shaded. Each line is given as [label, index of its color, function of a point]. The
// vertical axis reaches at least minTop.
// The legend shows the values under the pointer, or the latest ones. A click on it hides a line.
export function chart({ lines, format, minTop, yTicks = ticks }) {
  const all = lines.map(([label, color, of]) => ({ label, color, of, values: [], shown: true }));
  let [times, outages, start, end] = [[], [], 0, 1];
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

  function show({ points, from, to, step }, events) {
    const withGaps = points.flatMap((p, i) => (p.ms - points[i - 1]?.ms > step ? [{ ms: p.ms - step, gap: true }, p] : p));
    times = withGaps.map((p) => p.ms);
    for (const l of all) l.values = withGaps.map((p) => (p.gap ? null : l.of(p) ?? null));
    [start, end] = [from, to];
    outages = events.filter((e) => e.from < end && (e.to || end) > start);
    draw();
  }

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
    const high = Math.max(minTop, 1.15 * Math.max(...shown.flatMap((l) => l.values)));
    const x = (time) => frame.left + (frame.right - frame.left) * (time - start) / (end - start);
    const y = (value) => frame.bottom - (frame.bottom - frame.top) * value / high;
    const vertical = (time, className) => line(x(time), frame.top, x(time), frame.bottom, className);
    const hovered = pointer === null ? -1 : nearest(times.map(x), pointer);
    const shade = (e) => {
      const [left, right] = [x(Math.max(e.from, start)), x(Math.min(e.to || end, end))];
      return svg('rect', { x: left, width: Math.max(2, right - left), y: frame.top, height: frame.bottom - frame.top });
    };
    render(drawing,
      svg('g.outages', null, outages.map(shade)),
      yAxis(frame, yTicks(high, 5), y, format),
      timeTicks(start, end, (frame.right - frame.left) / 60).map((time) =>
        [vertical(time, 'grid'), text(x(time), frame.bottom + 18, clockTime(time).slice(0, 5), 'middle')]),
      shown.map((l) => svg(`path.${colorClass(l.color)}`,
        { d: linePath(l.values.map((v, i) => (v === null ? null : [x(times[i]), y(v)]))) })),
      hovered >= 0 && vertical(times[hovered], 'cursor'));
    render(legend, all.map((l) => legendEntry(l, l.values.at(hovered) ?? null)),
      hovered >= 0 && h('span.note', null, ` at ${clockTime(times[hovered])}`));
  }

  const observer = new ResizeObserver(() => requestAnimationFrame(draw));
  observer.observe(element);
  return { element, show, close: () => observer.disconnect() };
}

// nearest returns the index of the value that is closest to target, or -1 if there are no values.
function nearest(values, target) {
  const distances = values.map((v) => Math.abs(v - target));
  return distances.indexOf(Math.min(...distances));
}

// timeTicks returns up to about n times that are round on a clock.
function timeTicks(start, end, n) {
  const step = [1, 2, 5, 10, 15].map((minutes) => 60_000 * minutes).find((ms) => ms * n >= end - start) ?? 1_800_000;
  const times = [];
  for (let time = Math.ceil(start / step) * step; time <= end; time += step) times.push(time);
  return times;
}

// Axes and lines of the SVG charts in the console and in kvbench's report.

// niceStep returns a round step that divides span into at most n parts.
export function niceStep(span, n) {
  const raw = span / Math.max(1, n);
  const power = 10 ** Math.floor(Math.log10(raw));
  return power * ([1, 2, 2.5, 5].find((m) => m * power >= raw) ?? 10);
}

// ticks returns 0 and at most n round values up to max.
export function ticks(max, n) {
  if (!(max > 0)) return [0];
  const step = niceStep(max, n);
  return Array.from({ length: Math.floor(1.0001 * max / step) + 1 }, (_, i) => i * step);
}

// byteTicks is like ticks, with values that are round in KiB, MiB and so on.
export function byteTicks(max, n) {
  let unit = 1;
  while (unit * 1024 <= max) unit *= 1024;
  return ticks(max / unit, n).map((v) => v * unit);
}

// linePath returns the data of a path through points, each [x, y]. A null point leaves a gap.
export function linePath(points) {
  return points.map((p, i) => (p ? `${points[i - 1] ? 'L' : 'M'}${p[0].toFixed(1)} ${p[1].toFixed(1)}` : '')).join('');
}

// shapes returns functions that draw with element(tag, attributes, text). The console builds DOM
// nodes with it, and the report builds markup.
export function shapes(element) {
  const line = (x1, y1, x2, y2, className) => element('line', { x1, y1, x2, y2, class: className });
  const text = (x, y, content, anchor = 'start', className = '') =>
    element('text', { x, y, 'text-anchor': anchor, class: className }, content);
  // yAxis returns a grid line and a label for each value.
  const yAxis = ({ left, right }, values, y, label) =>
    values.flatMap((v) => [line(left, y(v), right, y(v), 'grid'), text(left - 6, y(v) + 4, label(v), 'end')]);
  return { line, text, yAxis };
}

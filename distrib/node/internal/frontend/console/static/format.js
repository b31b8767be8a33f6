// Formats numbers. The 64-bit integers of the gRPC messages arrive as strings.

export function count(n) {
  return Number(n).toLocaleString('en-US', { maximumFractionDigits: n < 10 ? 1 : 0 });
}

export function size(bytes) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
  let n = Number(bytes);
  let unit = 0;
  for (; n >= 1024 && unit < units.length - 1; unit++) n /= 1024;
  return `${n.toFixed(unit > 0 && n < 100 ? 1 : 0)} ${units[unit]}`;
}

export const percent = (fraction) => `${(100 * fraction).toFixed(1)}%`;
export const cpu = (cores) => `${count(100 * cores)}%`;
export const clockTime = (ms) => new Date(ms).toTimeString().slice(0, 8);
export const plural = (n, noun) => `${count(n)} ${noun}${Number(n) === 1 ? '' : 's'}`;

export function latency(seconds) {
  if (seconds >= 1) return `${seconds.toFixed(1)} s`;
  return `${Number((1000 * seconds).toPrecision(seconds < 0.1 ? 2 : 3))} ms`;
}

export function duration(ms) {
  const s = Math.max(0, Math.round(ms / 1000));
  if (s < 120) return `${s} s`;
  if (s < 2 * 3600) return `${Math.round(s / 60)} min`;
  if (s < 48 * 3600) return `${Math.round(s / 3600)} h`;
  return `${Math.round(s / 86400)} days`;
}

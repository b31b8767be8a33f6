// Indents JSON. Only white space changes, whereas JSON.stringify would round large numbers, reorder
// fields and drop duplicates.

const maxIndent = 16;
const token = /[ \t\r\n]*("[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|-?\d[\d.eE+-]*|true|false|null)/gy;

// formatJSON returns null unless text is an object or an array. If text was cut, the result ends
// with its last complete element.
export function formatJSON(text, cut = false) {
  if (!/^\s*[{[]/.test(text)) return null;
  let tokens = Array.from(text.matchAll(token), (match) => match[1]);
  if (cut) tokens = tokens.slice(0, Math.max(0, tokens.lastIndexOf(',')));
  const closers = [];
  const newline = () => `\n${'  '.repeat(Math.min(closers.length, maxIndent))}`;
  const opens = (t) => t === '{' || t === '[';
  const parts = tokens.map((t, i) => {
    const closes = t === '}' || t === ']';
    if (closes) closers.pop();
    const space = opens(tokens[i - 1]) !== closes || tokens[i - 1] === ',' ? newline() : '';
    if (opens(t)) closers.push(t === '{' ? '}' : ']');
    return space + (t === ':' ? ': ' : t);
  });
  try {
    JSON.parse(cut ? [...tokens, ...closers.toReversed()].join(' ') : text);
  } catch {
    return null;
  }
  return parts.join('') + (cut ? `,${newline()}…` : '');
}

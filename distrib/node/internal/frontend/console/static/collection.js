// Shows the members of a hash, set, sorted set or list. Package collection documents the encoding.

import { keyToText } from './bytes.js';
import { h, table } from './dom.js';
import { plural } from './format.js';

const headings = { hash: ['Field', 'Value'], set: ['Member'], zset: ['Member', '>Score'], list: ['Element'] };
const maxRows = 10_000; // a longer table would make the page unresponsive

// decode returns the number of members, and a row for each one that is complete in bytes.
function decode(type, bytes) {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  let offset = 0;
  const take = (length) => {
    offset += length;
    if (offset > bytes.length) throw new RangeError('the preview ends here');
    return offset - length;
  };
  const text = () => {
    const start = take(view.getUint32(take(4)));
    return h('code.member', null, keyToText(bytes.subarray(start, offset)));
  };
  const rows = [];
  let count = 0;
  try {
    count = view.getUint32(take(4));
    while (rows.length < Math.min(count, maxRows)) {
      const row = [text()];
      if (type === 'hash') row.push(text());
      if (type === 'zset') row.push(String(view.getFloat64(take(8))));
      rows.push(row);
    }
  } catch (error) {
    if (!(error instanceof RangeError)) throw error;
  }
  return { count, rows };
}

// collectionView shows the members in bytes, which may be only the start of the value.
export function collectionView(type, bytes) {
  const { count, rows } = decode(type, bytes);
  return [
    rows.length > 0 && table(headings[type], rows),
    h('p.note', null, `A ${type} with ${plural(count, 'member')}${rows.length < count ? `, ${rows.length} shown` : ''}.`),
  ];
}

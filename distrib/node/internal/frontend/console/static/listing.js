// The paged table of keys. The URL holds its position, so that the Back button returns to it.

import { request } from './api.js';
import { fromBase64, keyLink, percentEncode, textToKey, utf8 } from './bytes.js';
import { badge, card, empty, h, message, render, table } from './dom.js';
import { duration, plural, size } from './format.js';

const pageKeys = 50;
// A response may be short although more keys follow. A page takes at most this many.
const maxRequests = 16;
const previous = new Map(); // the cursor of the page before each one that Next has led to

export function keyTable(namespace, prefix, cursor) {
  const element = h('div', { id: 'listing' });
  const go = (to) => { location.hash = `#/keys?${new URLSearchParams({ namespace, prefix, cursor: to })}`; };
  const button = (id, label, enabled, onclick) => h('button.small', { id, disabled: !enabled && '', onclick }, label);
  const keys = [];
  let [next, scanning, failure] = [cursor, true, null];
  let cluster = null;

  function row(k) {
    const ttl = k.expires_ms > cluster.now ? duration(k.expires_ms - cluster.now) : 'Expired';
    return [
      [keyLink(namespace, k.key_base64 ? fromBase64(k.key_base64) : utf8(k.key)),
        k.type !== undefined && [' ', badge('notice', k.type)],
        k.siblings > 1 && [' ', badge('warning', `${k.siblings} siblings`)]],
      size(k.size),
      k.expires_ms ? ttl : h('span.note', null, 'None'),
    ];
  }

  function show() {
    const inPartition = cluster.ordered?.includes(namespace) && textToKey(prefix).includes('/'.charCodeAt(0));
    render(element, card(scanning ? 'Scanning…' : `${plural(keys.length, 'key')}${cursor || next ? ' on this page' : ''}`,
      inPartition ? 'The keys of one partition, in order.' : 'From one replica of each key, in hash order.',
      failure && message('critical', failure.message),
      keys.length > 0 ? table(['Key', '>Size', '>TTL'], keys.map(row))
        : !scanning && !failure && empty(next ? 'No keys were found so far. Next continues the scan.' : 'No keys were found.'),
      !scanning && (cursor || next) && h('div.row', null,
        button('first', 'First', cursor, () => go('')),
        button('previous', 'Previous', previous.has(cursor), () => go(previous.get(cursor))),
        button('next', 'Next', next, () => {
          previous.set(next, cursor);
          go(next);
        }))));
  }

  async function scan() {
    let query = `details=true&consistency=one&prefix=${percentEncode(textToKey(prefix))}`;
    if (namespace !== '') query += `&namespace=${encodeURIComponent(namespace)}`;
    for (let i = 0; scanning && i < maxRequests && keys.length < pageKeys && next !== undefined; i++) {
      const part = await request(`/v1/kv?${query}&limit=${pageKeys - keys.length}&cursor=${encodeURIComponent(next)}`);
      keys.push(...part.keys);
      next = part.next;
    }
  }

  function close() {
    scanning = false;
    show();
  }

  scan().catch((error) => { failure = error; }).then(close);
  return {
    element,
    close,
    update(latest) { // only counts the TTLs down, because a scan is too expensive to poll
      cluster = latest;
      show();
    },
  };
}

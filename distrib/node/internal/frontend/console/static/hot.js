// The page of hot keys, as in kvctl top.

import { api } from './api.js';
import { fromBase64, keyLink } from './bytes.js';
import { bar, card, empty, h, message, render, table } from './dom.js';
import { count, plural, size } from './format.js';

export function hotKeysPage() {
  const element = h('div.stack');
  return {
    element,
    async update() {
      const { reads, writes, missing, unqueried } = await api('hot-keys');
      const omitted = Object.entries(missing).map(([node, reason]) => `${node} ${reason}`);
      if (unqueried > 0) omitted.push(`${plural(unqueried, 'node')} not queried (use kvctl top)`);
      render(element,
        h('div.columns', null, ranking('read', reads, 0), ranking('written', writes, 1)),
        omitted.length > 0 && message('warning', `Some requests are missing: ${omitted.join(', ')}.`));
    },
  };
}

function ranking(verb, keys, color) {
  const row = (k) => [
    [k.namespace && h('span.note', null, `${k.namespace} / `),
      k.key ? keyLink(k.namespace, fromBase64(k.key)) : h('em.note', null, 'hidden from your role')],
    bar(k.operations / keys[0].operations, color),
    count(k.operations),
    size(k.bytes),
  ];
  return card(`Most ${verb} keys`, 'Estimated from a sample of the last few seconds’ requests.',
    keys.length > 0 ? table(['Key', '?', '>Requests/s', '>Bytes/s'], keys.map(row))
      : empty(`No key is being ${verb} often.`));
}

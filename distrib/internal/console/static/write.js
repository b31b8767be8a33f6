// The form of the key inspector that writes, deletes and resolves a key.

import { api } from './api.js';
import { keyLink, toBase64, utf8 } from './bytes.js';
import { demo } from './demo.js';
import { card, field, form, h, message, render, setOptions } from './dom.js';

export function writeCard(namespace, key, refresh) {
  let latest = null; // the report on the screen
  let seen = null; // its context when the user began to type
  const value = h('textarea', {
    name: 'value', rows: 2, spellcheck: 'false', autocapitalize: 'none',
    oninput: () => { seen = value.value === '' ? null : seen ?? latest.context; },
  });
  const ttl = h('input', { name: 'ttl', type: 'number', min: 1, placeholder: 'None' });
  const consistency = setOptions(h('select', { name: 'consistency' }), ['quorum', 'one', 'all']);
  const node = h('select', { name: 'through' });
  const nodeField = field('Through', node);
  const result = h('div', { id: 'result', role: 'status' });

  const put = (context) => send({
    action: 'put', value: toBase64(utf8(value.value)), ttlMs: 1000 * Number(ttl.value), context,
  });
  const button = (id, label, onclick) => h('button', { type: 'button', id, onclick }, label);
  // A sibling that arrives while the user is typing is not replaced.
  const merge = button('merge', 'Replace the siblings', () => ttl.reportValidity()
    && (value.value !== '' || confirm('Replace all siblings with an empty value?'))
    && put(seen ?? latest.context));
  const remove = button('delete', 'Delete', () => confirm('Delete this key?') && send({ action: 'delete' }));
  const fields = h('fieldset.stack', null,
    field('New value', value),
    h('div.row', null, nodeField, field('Consistency', consistency), field('TTL in seconds', ttl)),
    h('div.row', null, h('button.primary', { id: 'write' }, 'Write'), merge, remove));
  const element = h('div', { hidden: '' },
    card(['Write ', keyLink(namespace, key)], null, form('write', () => put(), fields), result));

  async function send(change) {
    const body = { ...change, namespace, key: toBase64(key), consistency: consistency.value };
    fields.disabled = true;
    render(result);
    try {
      const { acknowledged } = await api('key', { body, node: node.value });
      render(result, message('ok', acknowledged.length > 0 ? `Stored on ${acknowledged.join(', ')}.` : 'Stored.'));
      if (change.action === 'put') [value.value, seen] = ['', null];
    } catch (error) {
      render(result, message(error.unknown ? 'warning' : 'critical',
        h('strong', null, error.unknown ? 'The write may or may not be applied: ' : 'The write failed: '),
        error.message));
    }
    fields.disabled = false;
    refresh();
  }

  return {
    element,
    // keep replaces the versions that context covers with one of them.
    keep(version, context) {
      if (fields.disabled) return;
      send({ action: version.deleted || version.expired ? 'delete' : 'keep', version: version.id, context });
    },
    update(report, writable) {
      latest = report;
      element.hidden = !writable;
      merge.hidden = report.versions.length < 2;
      nodeField.hidden = demo.nodes.length === 0;
      setOptions(node, demo.nodes.filter((n) => n.state === 'running').map((n) => n.name));
    },
  };
}

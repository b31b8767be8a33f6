// The form of the key inspector that edits, deletes and resolves a key.
//
// The form follows the key until the user changes it. From then on it keeps the state on which the
// edit is based, and by default the node refuses the write if the key has left that state.

import { api } from './api.js';
import { editable, fromBase64, keyLink, toBase64 } from './bytes.js';
import { demo } from './demo.js';
import { card, field, form, h, message, render, setOptions } from './dom.js';
import { duration } from './format.js';
import { formatJSON } from './json.js';

export const isLive = (version) => !version.deleted && !version.expired;

// stateOf returns the context that a compare-and-swap expects, or undefined for an absent key.
const stateOf = (report) => (report.versions.some(isLive) ? report.context : undefined);

const modes = [
  ['unchanged', 'Only if unchanged'],
  ...['quorum', 'one', 'all'].map((level) => [level, `Overwrite at ${level}`]),
];

export function writeCard(namespace, key, refresh) {
  let latest = null; // the report on the screen
  let base = null; // the state, the expiry time and the encoding of the value in the form
  let pinned = false;
  const value = h('textarea', { name: 'value', rows: 8, spellcheck: 'false', autocapitalize: 'none', oninput: pin });
  const expiry = h('select', { name: 'expiry', onchange: pin });
  const ttl = h('input', { name: 'ttl', type: 'number', min: 1, max: 1e10, required: '' });
  const mode = setOptions(h('select', { name: 'consistency' }), modes);
  const node = h('select', { name: 'through' });
  const [ttlField, nodeField] = [field('Seconds', ttl), field('Through', node)];
  const [note, warning, result] = [h('p.note'), h('div', { id: 'changed' }), h('div', { id: 'result', role: 'status' })];

  const button = (id, label, onclick) => h('button', { type: 'button', id, onclick }, label);
  const save = h('button.primary', { id: 'write' });
  const format = button('format', 'Format JSON', () => {
    value.value = formatJSON(value.value) ?? value.value;
    pin();
  });
  const discard = button('discard', 'Discard', () => {
    render(result);
    follow();
  });
  const remove = button('delete', 'Delete', () => confirm('Delete this key?') && write({ action: 'delete' }));
  const editor = h('div.stack', null, field('Value', value), h('div.row', null, field('TTL', expiry), ttlField, format));
  const fields = h('fieldset.stack', null, note, editor,
    h('div.row', null, field('Write', mode), nodeField), warning, h('div.row', null, save, discard, remove));
  const element = h('div', { hidden: '' }, card(['Edit ', keyLink(namespace, key)], null, form('write', put, fields), result));

  function pin() {
    pinned = true;
    show();
  }

  // load fills the form with a version of report. Without bytes, the form can only delete the key.
  function load(report, version, bytes) {
    base = { state: stateOf(report), expires: version?.expires ?? '0', encoding: bytes && editable(bytes), type: version?.type };
    value.value = base.encoding?.text ?? '';
    format.hidden = !base.encoding?.plain || formatJSON(value.value) === null;
    expiry.value = 'keep';
  }

  // follow loads the current value, unless the user has to choose it or the report lacks a part.
  // It loads no collection, because the form writes strings.
  function follow() {
    const version = latest.versions.find(isLive);
    const bytes = fromBase64(version?.preview);
    const whole = !version || (latest.versions.length === 1 && !version.type && bytes.length === version.size);
    load(latest, version, whole ? bytes : null);
    pinned = false;
    show();
  }

  function show() {
    const left = base.expires > latest.now ? `${duration(base.expires - latest.now)} left` : 'expired';
    setOptions(expiry, [
      ...(base.expires === '0' ? [['keep', 'None']] : [['keep', `Keep (${left})`], ['none', 'Remove']]), ['set', 'Set to…'],
    ]);
    ttlField.hidden = ttl.disabled = expiry.value !== 'set';
    editor.hidden = save.hidden = !base.encoding;
    discard.hidden = !pinned;
    remove.hidden = !base.state;
    render(save, base.state && latest.versions.length > 1 ? 'Replace the siblings' : 'Save');
    const hint = base.type ? `Change a ${base.type} with a Redis client.` : 'Press Edit below a value of up to 1 MiB to start from it.';
    render(note, base.encoding ? base.encoding.note : hint);
    render(warning, !fields.disabled && base.state !== stateOf(latest) && message('warning',
      'The key has changed since you began to edit it. Discard starts again from its current value.'));
  }

  function put() {
    if (value.value === '' && base.state && !confirm('Replace the contents of the key with an empty value?')) return;
    const breaksJSON = !format.hidden && value.value !== '' && formatJSON(value.value) === null;
    if (breaksJSON && !confirm('The value is no longer a valid JSON object or array. Save it anyway?')) return;
    const lifetime = { keep: { expires: base.expires }, set: { ttlMs: 1000 * Number(ttl.value) } }[expiry.value];
    write({ action: 'put', value: toBase64(base.encoding.toBytes(value.value)), ...lifetime });
  }

  function write(change) {
    send({ ...change, consistency: mode.value, context: mode.value === 'unchanged' ? base.state : undefined });
  }

  async function send(change) {
    fields.disabled = true;
    render(result);
    try {
      const { acknowledged } = await api('key', { body: { ...change, namespace, key: toBase64(key) }, node: node.value });
      render(result, message('ok', acknowledged.length > 0 ? `Stored on ${acknowledged.join(', ')}.` : 'Stored.'));
      pinned = false;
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
    // edit starts from a version of report, whose whole value is bytes.
    edit(report, version, bytes) {
      load(report, version, bytes);
      render(result);
      pin();
      value.focus();
    },
    // keep replaces the versions that context covers with one of them. A later write survives as a
    // sibling, so this needs no compare-and-swap, which large siblings would not allow.
    keep(version, context) {
      const consistency = mode.value === 'unchanged' ? 'quorum' : mode.value;
      if (!fields.disabled) send({ action: isLive(version) ? 'keep' : 'delete', version: version.id, context, consistency });
    },
    update(report, writable) {
      latest = report;
      element.hidden = !writable;
      nodeField.hidden = demo.nodes.length === 0;
      setOptions(node, demo.nodes.filter((n) => n.state === 'running').map((n) => n.name));
      if (!base || (!pinned && base.state !== stateOf(report))) follow();
      else show();
    },
  };
}

// The key browser, and the inspector with a key's versions, each replica's copy and a form.

import { api, session, watch } from './api.js';
import { download, fromBase64, percentEncode, textToKey, valueView } from './bytes.js';
import { collectionView } from './collection.js';
import { badge, card, empty, field, form, h, message, render, setOptions } from './dom.js';
import { duration, size } from './format.js';
import { keyTable } from './listing.js';
import { isLive, writeCard } from './write.js';

export function keysPage(parameters, refresh) {
  const [key, prefix, cursor] = ['key', 'prefix', 'cursor'].map((name) => parameters.get(name) ?? '');
  const go = (name) => {
    const hash = `#/keys?${new URLSearchParams({ namespace: namespaces.value, [name]: input.value })}`;
    if (hash === location.hash) dispatchEvent(new Event('hashchange')); // loads the page again
    else location.hash = hash;
  };
  const namespaces = h('select', { name: 'namespace', onchange: () => go(key ? 'key' : 'prefix') });
  const namespaceField = field('Namespace', namespaces);
  const input = h('input.wide', {
    name: 'key', value: key || prefix, placeholder: 'For example: color', autocapitalize: 'none', spellcheck: 'false',
  });
  const search = card('Keys',
    ['Inspect shows the copy on each replica, without repairing it. Write a byte that is not text as ', h('code', null, '\\x00'), '.'],
    form('row', () => go('key'), namespaceField, field('Key or prefix', input), h('button.primary', null, 'Inspect'),
      h('button', { type: 'button', id: 'list', onclick: () => go('prefix') }, 'List by prefix')));
  const guide = h('div');
  const element = h('div.stack');
  let view = null;
  return {
    element,
    close: () => view?.close?.(),
    async update(cluster) {
      if (cluster.readable.length === 0) return render(element, empty('Your role may not read keys.'));
      setOptions(namespaces, cluster.readable.map((name) => [name, name || '(none)']));
      namespaceField.hidden = cluster.readable.every((name) => name === '');
      if (!view) {
        const namespace = parameters.get('namespace') ?? cluster.readable[0];
        namespaces.value = namespace;
        view = key ? keyInspector(namespace, textToKey(key), refresh) : keyTable(namespace, prefix, cursor);
        element.replaceChildren(search, view.element, guide);
      }
      render(guide, session.demo && demoGuide());
      await view.update(cluster);
    },
  };
}

function keyInspector(namespace, key, refresh) {
  const [versions, replicas] = [h('div', { id: 'versions' }), h('div', { id: 'replicas' })];
  const writer = writeCard(namespace, key, refresh);
  // A read of one replica repairs nothing, so the inspector still shows replicas that differ.
  const path = `/v1/kv/${percentEncode(key)}?accept_collections=true&consistency=one${namespace && `&namespace=${encodeURIComponent(namespace)}`}`;
  const closed = new AbortController();
  const query = `${new URLSearchParams({ namespace })}&key=${percentEncode(key)}`;
  const failure = h('div', { role: 'status' });
  let watching = false;
  let whole = null; // the ID and the view of the version that is shown in full

  function versionView(v, report, writable) {
    const action = (name, label, use) => h(`button.small.${name}`, {
      onclick() {
        render(failure);
        api(`value?${query}&version=${v.id}`, { raw: true }).then(use, (error) => render(failure, message('critical', error.message)));
      },
    }, label);
    const expand = (bytes) => {
      whole = { id: v.id, view: v.type ? collectionView(v.type, bytes) : valueView(bytes, bytes.length, Infinity, true) };
      refresh();
    };
    const [live, cut, conflict] = [isLive(v), fromBase64(v.preview).length < v.size, hasConflict(report)];
    const expanded = live && whole?.id === v.id;
    return h('div.version', null, expanded ? whole.view.map((e) => e && e.cloneNode(true)) : value(v, 2048, true), facts(v, report.now),
      h('div.row', null,
        conflict && writable && h('button.small.keep', { onclick: () => writer.keep(v, report.context) }, live ? 'Keep this value' : 'Delete the key'),
        live && writable && !v.type && v.size >= 0 && (cut || conflict) && action('edit', 'Edit', (bytes) => writer.edit(report, v, bytes)),
        live && (cut || (v.size < 0 && Boolean(v.type))) && !expanded && action('expand', 'Show all', expand),
        live && action('download', 'Download', (bytes) => download(key, bytes))));
  }

  return {
    close: () => closed.abort(),
    element: h('div.stack', null, failure, h('div.columns.uneven', null, versions, writer.element), replicas),
    async update(cluster) {
      let report;
      try {
        report = await api(`key?${query}`);
      } catch (error) {
        if (![400, 403].includes(error.status)) throw error;
        return render(versions, message('critical', error.message));
      }
      const writable = cluster.writable.includes(namespace);
      writer.update(report, writable);
      render(versions, versionsCard(report, (v) => versionView(v, report, writable)));
      render(replicas, replicasCard(report));
      if (!watching) {
        watching = true;
        // After a failure, the next periodic update starts another watch.
        watch(path, closed.signal, refresh).catch(() => { watching = false; });
      }
    },
  };
}

const hasConflict = ({ versions }) => versions.length > 1 && versions.some(isLive);

function versionsCard(report, versionView) {
  const { versions, replicas } = report;
  const conflict = hasConflict(report);
  const answered = replicas.filter((r) => !r.error);
  return card(conflict ? `Conflict: ${versions.length} siblings` : 'Value',
    conflict && 'These writes did not see each other, so the cluster keeps them all until a write replaces them.',
    answered.length < replicas.length && message('warning',
      `Only ${answered.length} of ${replicas.length} replicas answered. The others may hold other versions.`),
    answered.some((r) => !r.complete) && message('notice',
      'The replicas differ. This is the merge of their copies, and a read may return less.'),
    versions.length === 0 && answered.length > 0 && empty('The key does not exist.'),
    h('div.versions', null, versions.map(versionView)),
    report.has_register && h('p.note', null,
      'This key has had linearizable writes. The latest appears here once a replica has learned the outcome.'));
}

function value(v, limit, indent) {
  if (!isLive(v)) return h('p.absent', null, v.deleted ? 'Deleted' : 'Expired');
  if (v.size < 0) return h('p.absent', null, 'No preview: the key holds more than 1 MiB');
  if (v.type) return collectionView(v.type, fromBase64(v.preview).subarray(0, limit));
  if (v.size === 0) return h('p.absent', null, 'Empty value');
  return valueView(fromBase64(v.preview), v.size, limit, indent);
}

function facts(v, now) {
  const fact = (name, title, ...content) => [h('dt', { title }, name), h('dd', null, content)];
  return h('dl.facts', null,
    fact('Version', 'The node that numbered this write, and its number', h('code', null, v.label)),
    fact('Clock', 'The writes that this version includes', v.clock.map((entry) => [h('code', null, entry), ' '])),
    fact('Written', new Date(v.written).toISOString(), `${duration(now - v.written)} ago`),
    isLive(v) && fact('TTL', 'The time until the value expires', v.expires > 0 ? `${duration(v.expires - now)} left` : 'None'),
    isLive(v) && v.size >= 0 && fact('Size', false, size(v.size)));
}

function replicasCard({ replicas, token }) {
  const state = (r) => {
    if (r.error) return badge('critical', 'unavailable');
    return r.complete ? badge('ok', 'in sync') : badge('warning', 'lacks a write');
  };
  const replica = (r) => h('div.replica', { 'data-node': r.node },
    h('h3', null, r.node, state(r)),
    r.error ? h('p.absent', null, r.error) : r.versions.length === 0 && h('p.absent', null, 'No copy'),
    r.versions?.map((v) => h('div.copy', null, h('code', null, v.label), h('div', null, value(v, 64)))));
  return card('Replicas', ['The nodes that own position ', h('code', null, token.slice(0, 16)), ' of the ring.'],
    h('div.replicas', null, replicas.toSorted((a, b) => a.node.localeCompare(b.node)).map(replica)));
}

function demoGuide() {
  return card('Try it: create a conflict and resolve it', null, h('ol.guide', null, [
    ['Inspect a key, such as ', h('a', { href: '#/keys?key=color' }, 'color'), ', and save a value.'],
    'Press Partition next to n1, at the top of the page.',
    'Choose “Overwrite at one”. Save one value through n1, and another through n2.',
    'Press Heal network. Within seconds, every replica holds both values as siblings.',
    'Keep one of them, or edit one to replace both.',
  ].map((step) => h('li', null, step))));
}

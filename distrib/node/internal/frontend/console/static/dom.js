// Builds and updates elements. Strings always become text nodes, so data cannot inject markup.

// h returns an element. A name such as 'p.note' adds classes. In attributes, a function is an
// event handler, `style` is an object, and false or undefined omits the attribute.
export function h(name, attributes, ...children) {
  return build((tag) => document.createElement(tag), name, attributes, children);
}

// svg is like h, for the elements of a drawing.
export function svg(name, attributes, ...children) {
  const create = (tag) => document.createElementNS('http://www.w3.org/2000/svg', tag);
  return build(create, name, attributes, children);
}

function build(create, name, attributes, children) {
  const [tag, ...classes] = name.split('.');
  const element = create(tag);
  if (classes.length > 0) element.classList.add(...classes);
  for (const [key, value] of Object.entries(attributes ?? {})) {
    if (typeof value === 'function') element[key] = value;
    else if (key === 'style') Object.assign(element.style, value);
    else if (value !== false && value !== undefined) element.setAttribute(key, value);
  }
  element.append(...present(children));
  return element;
}

function present(children) {
  return children.flat(Infinity).filter((child) => child || child === 0);
}

// render replaces the children of target. It keeps the nodes that have not changed, so that a poll
// does not disturb the focus, a selection or a click.
export function render(target, ...children) {
  patchChildren(target, h('div', null, children));
}

function patchChildren(old, next) {
  const wanted = [...next.childNodes];
  wanted.forEach((node, i) => {
    const current = old.childNodes[i];
    if (!current) {
      old.append(node);
    } else if (current.cloneNode(false).isEqualNode(node.cloneNode(false))) {
      current.onclick = node.onclick;
      patchChildren(current, node);
    } else {
      current.replaceWith(node);
    }
  });
  while (old.childNodes.length > wanted.length) old.lastChild.remove();
}

// card returns a titled section. The explanation may be null.
export function card(title, explanation, ...content) {
  return h('section.card', null,
    h('h2', null, title), explanation && h('p.explain', null, explanation), content);
}

// tiles returns a row of figures, each given as [label, value].
export function tiles(...figures) {
  return h('dl.tiles', null, figures.map(([label, value]) =>
    h('div', null, h('dt', null, label), h('dd', null, value))));
}

// table returns a table. A heading that starts with '>' aligns its column to the right, and one
// that ends with '?' hides it on a narrow screen.
export function table(headings, rows) {
  const cell = (tag, i, content) => h(tag +
    (headings[i].startsWith('>') ? '.number' : '') +
    (headings[i].endsWith('?') ? '.optional' : ''), null, content);
  return h('div.scroll', null, h('table', null,
    h('thead', null, h('tr', null,
      headings.map((text, i) => cell('th', i, text.replace(/^>|\?$/g, ''))))),
    h('tbody', null, rows.map((row) => h('tr', null, row.map((c, i) => cell('td', i, c)))))));
}

// The kinds of a badge or a message are ok, notice, warning and critical.
export const badge = (kind, text) => h(`span.badge.${kind}`, null, text);
export const message = (kind, ...content) => h(`div.message.${kind}`, null, content);
export const empty = (...content) => h('p.empty', null, content);

const repository = 'https://github.com/cambiumdb/cambium/blob/HEAD/';

// linkDocuments returns the parts of a text, in which the paths of documents are links.
export function linkDocuments(text) {
  return text.split(/\b(docs\/[\w/-]+\.md(?:#[\w-]+)?)/).map((part, i) =>
    (i % 2 === 0 ? part : h('a', { href: repository + part, target: '_blank', rel: 'noreferrer' }, part)));
}

// bar returns a bar that is filled to a fraction, in one of the colors of the style sheet.
export function bar(fraction, color = 0) {
  const width = `${Math.min(100, 100 * fraction || 0).toFixed(1)}%`;
  return h('div.bar', null, h(`div.${colorClass(color)}`, { style: { width } }));
}

export const colorClass = (index) => `color${index % 9}`;
export const swatch = (index) => h(`span.swatch.${colorClass(index)}`);

export const field = (label, control) => h('label.field', null, h('span', null, label), control);

// setOptions updates the choices of a select element, each a value or [value, text].
export function setOptions(select, options) {
  const selected = select.value;
  const pairs = options.map((o) => (Array.isArray(o) ? o : [o, o]));
  render(select, pairs.map(([value, text]) => h('option', { value }, text)));
  if (pairs.some(([value]) => value === selected)) select.value = selected;
  return select;
}

// form returns a form that calls submit instead of loading a page.
export function form(name, submit, ...children) {
  const onsubmit = (event) => {
    event.preventDefault();
    submit();
  };
  return h(`form.${name}`, { onsubmit, autocomplete: 'off' }, children);
}

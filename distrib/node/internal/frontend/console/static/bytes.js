// Converts keys and values, which are arbitrary bytes, to text that shows every one of them.

import { h } from './dom.js';
import { size } from './format.js';
import { formatJSON } from './json.js';

const encoder = new TextEncoder();
const hex = (byte) => byte.toString(16).padStart(2, '0');
const escapeBytes = (bytes) => Array.from(bytes, (b) => `\\x${hex(b)}`).join('');

// Control characters, invisible ones, and those that reorder the text around them.
const unprintable = /[\p{C}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]/gu;

export const utf8 = (text) => encoder.encode(text);
export const fromBase64 = (text) => Uint8Array.from(atob(text ?? ''), (c) => c.charCodeAt(0));
export const toBase64 = (bytes) => btoa(Array.from(bytes, (b) => String.fromCharCode(b)).join(''));
export const percentEncode = (bytes) => Array.from(bytes, (b) => `%${hex(b)}`).join('');

// decode returns null unless bytes is UTF-8. If it was cut, it may end within a character.
function decode(bytes, cut = false) {
  try {
    const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });
    return decoder.decode(bytes, { stream: cut });
  } catch {
    return null;
  }
}

const isText = (text) => text !== null && text.replace(/[\t\r\n\u200d\ufe0f]/g, '').search(unprintable) < 0;

// keyToText writes a backslash as \\, and an unprintable byte as \xNN.
export function keyToText(bytes) {
  const text = decode(bytes);
  if (text === null) {
    const plain = (b) => b >= 0x20 && b < 0x7f && b !== 0x5c;
    return Array.from(bytes, (b) => (plain(b) ? String.fromCharCode(b) : escapeBytes([b]))).join('');
  }
  return text.replaceAll('\\', '\\\\').replace(unprintable, (c) => escapeBytes(utf8(c)));
}

// textToKey is the inverse of keyToText.
export function textToKey(text) {
  const parts = text.split(/(\\x[0-9a-fA-F]{2}|\\\\)/); // the odd parts are the escapes
  return Uint8Array.from(parts.flatMap((part, i) => {
    if (i % 2 === 0) return [...utf8(part)];
    return part === '\\\\' ? 0x5c : parseInt(part.slice(2), 16);
  }));
}

// editable returns the text for a text area, and the function that converts it back. A text area
// turns every line ending into \n, so a value with mixed endings needs escapes, like a binary one.
export function editable(bytes) {
  const text = decode(bytes);
  if (isText(text) && !text.includes('\r')) return { text, plain: true, toBytes: utf8 };
  if (isText(text) && !/[\r\n]/.test(text.replaceAll('\r\n', ''))) {
    return { text, plain: true, toBytes: (edited) => utf8(edited.replaceAll('\n', '\r\n')), note: 'Lines are saved with CRLF.' };
  }
  return { text: keyToText(bytes), toBytes: textToKey, note: 'The value is not plain text. \\x00 stands for a byte, and \\\\ for a backslash.' };
}

// download saves a value as a file. Its type and its extension keep a browser from rendering it.
export function download(key, bytes) {
  const href = URL.createObjectURL(new Blob([bytes], { type: 'application/octet-stream' }));
  h('a', { href, download: `${keyToText(key).replace(/[^\w-]+/g, '_').slice(0, 100)}.bin` }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

// keyLink returns a link to the inspector for a key.
export function keyLink(namespace, bytes) {
  const key = keyToText(bytes);
  const characters = [...key];
  const shown = characters.length > 80 ? `${characters.slice(0, 80).join('')}…` : key;
  return h('a.key', { href: `#/keys?${new URLSearchParams({ namespace, key })}` }, shown);
}

// valueView shows at most limit bytes of a value that has total bytes. It uses hexadecimal unless
// they are printable text. With indent, it formats JSON.
export function valueView(preview, total, limit, indent) {
  let bytes = preview.subarray(0, limit);
  let text = decode(bytes, bytes.length < total);
  const binary = !isText(text);
  const json = indent && !binary && formatJSON(text, bytes.length < total);
  if (binary) {
    bytes = bytes.subarray(0, limit / 4);
    text = Array.from(bytes, hex).join(' ');
  }
  const notes = [
    binary && 'Binary, shown in hexadecimal.',
    json && 'JSON, formatted for display.',
    bytes.length < total && `The first ${size(bytes.length)} of ${size(total)}.`,
  ].filter(Boolean);
  return [h('pre.value', null, json || text), notes.length > 0 && h('p.note', null, notes.join(' '))];
}

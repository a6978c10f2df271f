/** Message payloads: as a one-line preview, and in full: decoded, as JSON, text or a hex dump. */

import { present } from './assert.js';
import { badge, inline, monoData, muted, notice } from './components.js';
import { h, patch } from './dom.js';
import { segmented } from './form.js';
import { bytes, printableLines } from './format.js';

/** @import { Choice } from './form.js' */

const MAX_TEXT_LENGTH = 65_536;
const MAX_HEX_BYTES = 4_096;
const MAX_JSON_INDENT = 20;
const BYTES_PER_LINE = 16;
const JSON_TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g;

/** @param {Api.Payload} payload */
export function payloadPreview(payload) {
  if (payload.size === 0) return muted('Empty');
  if (payload.decoded) return inline(badge('Decoded'), monoData(payload.decoded));
  if (payload.encoding === 'plain') return monoData(payload.data);
  return inline(badge('Binary'), monoData(hex(toBytes(payload).subarray(0, BYTES_PER_LINE))));
}

/** @param {Api.Payload} payload */
export function payloadViewer(payload) {
  const viewer = createPayloadViewer();
  viewer.show(payload);
  return viewer.element;
}

/** A viewer that keeps the chosen format and its scroll position from one payload to the next. */
export function createPayloadViewer() {
  const choices = h('div');
  const output = h('div.payload-output');
  /** @type {Api.Payload} */
  let payload;
  let chosen = '';
  let offered = '';

  /** @param {string} format */
  function choose(format) {
    chosen = format;
    show(payload);
  }

  /** @param {Api.Payload} next */
  function show(next) {
    payload = next;
    const formats = formatsOf(payload);
    const names = [...formats.keys()];
    const format = formats.has(chosen) ? chosen : names[0];
    if (names.join() !== offered) {
      offered = names.join();
      /** @type {Choice[]} */
      const options = names.map((name) => [name, name]);
      choices.replaceChildren(segmented('Payload format', options, format, choose));
    }
    const content = printableLines(present(formats.get(format))());
    const isPartial = isCut(payload) || (format === 'Hex' && payload.size > MAX_HEX_BYTES);
    patch(
      output,
      h('pre.code-block', { class: format === 'Hex' && 'hex', tabindex: 0, dir: 'ltr' }, content),
      isPartial && notice('info', `Only the beginning of the ${bytes(payload.size)} is shown`),
    );
  }
  return { element: h('div.payload', choices, output), show };
}

/** @param {Api.Payload} payload */
function isCut(payload) {
  return payload.truncated || payload.size > MAX_TEXT_LENGTH;
}

/**
 * Returns a renderer for each format that suits the payload, best first.
 *
 * @param {Api.Payload} payload
 */
function formatsOf(payload) {
  const isText = payload.encoding === 'plain';
  const text = payload.data.slice(0, MAX_TEXT_LENGTH);
  /** @type {Map<string, () => string>} */
  const formats = new Map();
  const { decoded } = payload;
  if (decoded) formats.set('Decoded', () => indentJson(decoded));
  if (isText && !isCut(payload) && isJson(text)) formats.set('JSON', () => indentJson(text));
  if (isText) formats.set('Text', () => text);
  formats.set('Hex', () => hexDump(toBytes(payload).subarray(0, MAX_HEX_BYTES)));
  return formats;
}

/** @param {Api.Payload} payload */
function toBytes({ data, encoding }) {
  if (encoding === 'plain') return new TextEncoder().encode(data);
  return Uint8Array.from(atob(data), (character) => character.charCodeAt(0));
}

/** @param {Uint8Array} data */
function hex(data) {
  return Array.from(data, (byte) => byte.toString(16).padStart(2, '0')).join(' ');
}

/** @param {Uint8Array} data */
function hexDump(data) {
  /** @param {number} byte */
  const ascii = (byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : '.');
  const lines = [];
  for (let offset = 0; offset < data.length; offset += BYTES_PER_LINE) {
    const chunk = data.subarray(offset, offset + BYTES_PER_LINE);
    const address = offset.toString(16).padStart(4, '0');
    const characters = Array.from(chunk, ascii).join('');
    lines.push(`${address}  ${hex(chunk).padEnd(BYTES_PER_LINE * 3)} ${characters}`);
  }
  return lines.join('\n');
}

/** @param {string} text */
function isJson(text) {
  try {
    return typeof JSON.parse(text) === 'object';
  } catch {
    return false;
  }
}

/**
 * Indents token by token, because parsing would round large numbers and drop duplicate keys.
 *
 * @param {string} text
 */
export function indentJson(text) {
  let depth = 0;
  const newline = () => `\n${'  '.repeat(Math.min(depth, MAX_JSON_INDENT))}`;
  const pieces = present(text.match(JSON_TOKEN)).map((token) => {
    if (token === '{' || token === '[') {
      depth += 1;
      return token + newline();
    }
    if (token === '}' || token === ']') {
      depth -= 1;
      return newline() + token;
    }
    if (token === ',') return token + newline();
    return token === ':' ? ': ' : token;
  });
  return pieces.join('');
}

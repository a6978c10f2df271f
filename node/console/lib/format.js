/** Formatting of numbers, times and untrusted text, as plain strings. */

const INTEGER = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });
const COMPACT = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 });
const BYTE_UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
/** @type {Array<[string, number]>} */
const TIME_UNITS = [
  ['d', 86_400],
  ['h', 3_600],
  ['min', 60],
  ['s', 1],
];

/** Control characters, and those that are invisible or reorder the text around them. */
const UNPRINTABLE = /[\p{Cc}\p{Zl}\p{Zp}\p{Bidi_Control}\u200b\u2060\ufeff]/gu;

/** Stands for a value that is unknown or does not apply. */
export const NONE = '–';

/** Orders text as a reader expects, with `node2` before `node10`. */
export const compareText = new Intl.Collator('en', { numeric: true }).compare;

/**
 * Truncates `text`, and replaces its unprintable characters with escapes such as `\u202e`.
 *
 * @param {string} text
 * @param {number} [maxLength]
 */
export function printable(text, maxLength = 200) {
  /** @param {string} character */
  const escape = (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`;
  const beginning = text.length > maxLength ? `${text.slice(0, maxLength)}…` : text;
  return beginning.toWellFormed().replace(UNPRINTABLE, escape);
}

/**
 * Like `printable`, but quotes a name that would look like another one.
 *
 * @param {string} name
 * @param {number} [maxLength]
 */
export function printableName(name, maxLength) {
  const escaped = printable(name, Infinity);
  const isAmbiguous = escaped !== escaped.trim() || looksQuoted(name);
  return printable(isAmbiguous ? JSON.stringify(name) : name, maxLength);
}

/**
 * Whether a field would drop or hide a part of `text`, or take it for other text in quotes.
 *
 * @param {string} text
 */
export function needsQuotes(text) {
  return hasHiddenPart(text) || looksQuoted(text);
}

/** @param {string} text */
function hasHiddenPart(text) {
  return text !== text.trim() || text.search(UNPRINTABLE) >= 0;
}

/**
 * Whether `text` could be the quoted form of text that `needsQuotes`.
 *
 * @param {string} text
 */
function looksQuoted(text) {
  if (!text.startsWith('"') || !text.endsWith('"')) return false;
  const inner = text.slice(1, -1);
  return inner.includes('\\') || hasHiddenPart(inner);
}

/**
 * Writes `text` as a JSON string of printable characters.
 *
 * @param {string} text
 */
export function quote(text) {
  return printable(JSON.stringify(text), Infinity);
}

/**
 * Reverses `quote`. Text that is not a JSON string stands for itself.
 *
 * @param {string} text
 */
export function unquote(text) {
  try {
    const parsed = JSON.parse(text);
    return typeof parsed === 'string' ? parsed : text;
  } catch {
    return text;
  }
}

/**
 * Like `printable`, but keeps the line breaks and the length.
 *
 * @param {string} text
 */
export function printableLines(text) {
  const lines = text.replaceAll('\t', '  ').split(/\r?\n/);
  return lines.map((line) => printable(line, Infinity)).join('\n');
}

/**
 * @param {Maybe<number>} value
 * @returns {value is number}
 */
export function isNumber(value) {
  return Number.isFinite(value);
}

/** @param {Maybe<number>} value */
export function count(value) {
  return isNumber(value) ? INTEGER.format(value) : NONE;
}

/**
 * Formats with three significant digits, such as `12.3K`.
 *
 * @param {Maybe<number>} value
 */
export function compact(value) {
  return isNumber(value) ? COMPACT.format(value) : NONE;
}

/**
 * @param {Maybe<number>} value
 * @param {string} noun
 */
export function plural(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? '' : 's'}`;
}

/** @param {Maybe<number>} value */
export function bytes(value) {
  if (!isNumber(value)) return NONE;
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), BYTE_UNITS.length - 1);
  const scaled = value / 1024 ** power;
  return `${scaled.toFixed(power > 0 && scaled < 100 ? 1 : 0)} ${BYTE_UNITS[power]}`;
}

/** @param {Maybe<number>} value */
export function messageRate(value) {
  return isNumber(value) ? `${compact(Math.round(value * 100) / 100)}/s` : NONE;
}

/** @param {Maybe<number>} value */
export function byteRate(value) {
  return isNumber(value) ? `${bytes(value)}/s` : NONE;
}

/** @param {Maybe<number>} value */
export function milliseconds(value) {
  if (!isNumber(value)) return NONE;
  return value < 1000 ? `${compact(value)} ms` : `${compact(value / 1000)} s`;
}

/**
 * Formats with the two largest units, such as `3 h 20 min`.
 *
 * @param {Maybe<number>} seconds
 */
export function duration(seconds) {
  if (!isNumber(seconds)) return NONE;
  const index = TIME_UNITS.findIndex(([, size]) => seconds >= size);
  if (index < 0) return '0 s';
  const [[unit, size], [minorUnit, minorSize] = ['', Infinity]] = TIME_UNITS.slice(index);
  const major = `${count(Math.floor(seconds / size))} ${unit}`;
  const minor = Math.floor((seconds % size) / minorSize);
  return minor > 0 ? `${major} ${minor} ${minorUnit}` : major;
}

/**
 * Formats a time relative to now, such as `5 min ago` or `in 2 h`.
 *
 * @param {string | number} time
 */
export function ago(time) {
  const seconds = (Date.now() - new Date(time).getTime()) / 1000;
  const distance = Math.abs(seconds);
  if (distance < 1) return 'just now';
  const text = duration(distance < 60 ? distance : Math.round(distance / 60) * 60);
  return seconds > 0 ? `${text} ago` : `in ${text}`;
}

/**
 * Formats the local time of day, such as `14:05:09`.
 *
 * @param {string | number} time
 */
export function clock(time) {
  return new Date(time).toTimeString().slice(0, 8);
}

/**
 * Formats the local date and time, such as `2030-01-31 14:05:09`.
 *
 * @param {string | number} time
 */
export function dateTime(time) {
  const date = new Date(time);
  const parts = [date.getFullYear(), date.getMonth() + 1, date.getDate()];
  return `${parts.map((part) => String(part).padStart(2, '0')).join('-')} ${clock(time)}`;
}

/** @param {string} text */
export function capitalise(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * Turns an identifier such as `catching_up` into `Catching up`.
 *
 * @param {string} identifier
 */
export function humanise(identifier) {
  return capitalise(identifier.replaceAll('_', ' '));
}

/** @param {boolean} [flag] */
export function yesNo(flag) {
  return flag ? 'Yes' : 'No';
}

/**
 * The option fields of a sink or source. A *system* is an entry of `/api/v1/connector-kinds`, such
 * as Kafka; the URL's scheme selects it.
 */

import { present } from './assert.js';
import { h } from './dom.js';
import { controlsOf, field, foldedFields, valueOf } from './form.js';
import { humanise } from './format.js';
import { changedValues } from './object-dialogs.js';

/** @import { Control, ControlEvent } from './dom.js' */
/** @import { InitialValues } from './object-dialogs.js' */

/** @typedef {Api.ConnectorInfo['options']} Options */

/** Stands for a stored secret. */
const MASK = '***';
/** The API lists the most commonly used options first. */
const UNFOLDED_OPTIONS = 2;

/** @param {string} name */
export function optionLabel(name) {
  return humanise(name).replace(/\b(tls|ca|id|sasl)\b/gi, (acronym) => acronym.toUpperCase());
}

export class OptionFields {
  element = h('div');

  #systems;
  #stored;
  #storedSystem;
  /**
   * The fields of each system. They keep their input while the scheme is being retyped.
   *
   * @type {Map<Api.ConnectorKind | undefined, ReturnType<typeof optionGroup>>}
   */
  #groups = new Map();

  /**
   * @param {Api.ConnectorKind[]} systems
   * @param {InitialValues} connector The stored settings; empty for a new sink or source.
   */
  constructor(systems, { url = '', options = {} }) {
    this.#systems = systems;
    this.#stored = options;
    this.#storedSystem = this.#systemOf(url);
    for (const system of systems) {
      this.#groups.set(system, optionGroup(system, system === this.#storedSystem ? options : {}));
    }
    this.show(url);
  }

  /** @param {string} url */
  show(url) {
    const group = this.#groups.get(this.#systemOf(url));
    this.element.replaceChildren(group?.element ?? urlExamples(this.#systems));
  }

  /**
   * The options to send. `newUrl` is undefined unless the URL is sent too.
   *
   * @param {string} [newUrl]
   */
  changes(newUrl) {
    const system = newUrl === undefined ? this.#storedSystem : this.#systemOf(newUrl);
    if (!system) return {};
    const changes = present(this.#groups.get(system)).changes();
    if (newUrl === undefined) return changes;

    /** @type {Options} */
    const implied = {};
    if (system !== this.#storedSystem) {
      for (const name of Object.keys(this.#stored)) implied[name] = '';
    } else if (this.#stored.query) {
      // A URL without a query would remove the stored one, which the form shows as kept.
      implied.query = MASK;
    }
    const options = { ...implied, ...changes };
    // The API lets `options` override the URL, but only a value that was typed should do so.
    for (const name of optionsInUrl(newUrl, system)) {
      if (!changes[name]) delete options[name];
    }
    return options;
  }

  /** @param {string} url */
  #systemOf(url) {
    /** @param {string} scheme */
    const hasScheme = (scheme) => url.trim().toLowerCase().startsWith(`${scheme}://`);
    return this.#systems.find(({ schemes }) => schemes.some(hasScheme));
  }
}

/**
 * The names of the options that the API takes from `url`. `URL` rejects a list of hosts.
 *
 * @param {string} url
 * @param {Api.ConnectorKind} system
 */
function optionsInUrl(url, system) {
  const names = [];
  const credentials = url.match(/^\w+:\/\/([^/?]*)@/)?.[1];
  if (credentials) names.push('username');
  if (credentials?.includes(':')) names.push('password');
  const query = url.match(/\?(.+)/)?.[1];
  if (!query) return names;
  if (system.options.some(({ name }) => name === 'query')) return [...names, 'query'];
  return [...names, ...new URLSearchParams(query).keys()];
}

/** @param {Api.ConnectorKind[]} systems */
function urlExamples(systems) {
  /** @param {Api.ConnectorKind} kind */
  const example = ({ name, example_url }) => h('li', `${name}: `, h('code', example_url));
  return h(
    'div.hint',
    'The options appear when the URL looks like one of these:',
    h('ul', systems.map(example)),
  );
}

/**
 * @param {Api.ConnectorKind} system
 * @param {Options} stored
 */
function optionGroup(system, stored) {
  const common = [];
  const rare = [];
  /** @type {Array<[string, Control]>} */
  const controls = [];
  for (const [index, option] of system.options.entries()) {
    const element = optionField(option, stored[option.name]);
    if (index < UNFOLDED_OPTIONS || option.name in stored) common.push(element);
    else rare.push(element);
    controls.push([option.name, controlsOf(element)[0]]);
  }
  const read = () =>
    Object.fromEntries(controls.map(([name, control]) => [name, String(valueOf(control))]));
  const initial = read();
  return {
    element: h(
      'div.form',
      h('div.option-grid', common),
      rare.length > 0 && foldedFields(`More ${system.name} options`, h('div.option-grid', rare)),
    ),
    changes: () => changedValues(read(), initial),
  };
}

/**
 * The control has no name, so that the form does not take it for a setting.
 *
 * @param {Api.OptionInfo} option
 * @param {string} [value]
 */
function optionField(option, value) {
  const isStoredSecret = option.secret && value === MASK;
  const sentences = [
    `${option.help}.`,
    option.input === 'list' && 'One per line.',
    isStoredSecret && `Leave ${MASK} to keep the stored value.`,
  ];
  return field(null, optionLabel(option.name), {
    hint: sentences.filter(Boolean).join(' '),
    oninput: isStoredSecret ? rejectExtendedMask : null,
    ...controlSpec(option, value),
  });
}

/**
 * @param {Api.OptionInfo} option
 * @param {string} [value]
 */
function controlSpec({ input, secret, default: fallback }, value) {
  if (input === 'switch') return { type: 'checkbox', checked: (value ?? fallback) === 'true' };
  const text = { value, placeholder: fallback, class: 'mono', 'data-verbatim': true };
  if (input !== 'text' || value?.includes('\n')) return { ...text, type: 'textarea', rows: 2 };
  if (secret) return { ...text, type: 'password', autocomplete: 'new-password' };
  return text;
}

/**
 * Text next to the mask would replace the secret, asterisks included, instead of extending it.
 *
 * @param {ControlEvent} event
 */
function rejectExtendedMask({ target }) {
  const { value } = target;
  const isExtended = value !== MASK && (value.startsWith(MASK) || value.endsWith(MASK));
  target.setCustomValidity(isExtended ? `Remove ${MASK}, and enter the whole new value.` : '');
}

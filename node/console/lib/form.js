/** Buttons, fields and forms. */

import { errorNotice } from './components.js';
import { h, patch } from './dom.js';
import { needsQuotes, quote, unquote } from './format.js';
import { icon } from './icons.js';
import { isAdmin } from './session.js';
import { toast } from './toast.js';

/** @import { Child, Control, Props } from './dom.js' */
/** @import { Failure } from './http.js' */
/** @import { IconName } from './icons.js' */

/**
 * @template {string} [V=string]
 * @typedef {[value: V, label: string]} Choice
 */

/**
 * `fieldName` exists only in the type, so that `list` can check its filters against the API.
 *
 * @template N
 * @typedef {HTMLElement & {fieldName?: N}} Field
 */

/** @typedef {Props & {hint?: Child, options?: Choice[], value?: Child, type?: string}} FieldSpec */

const ADMIN_ONLY = 'This needs the admin role. You are logged in as a viewer.';

/** @type {Choice[]} */
export const QOS_OPTIONS = [
  ['0', '0: at most once'],
  ['1', '1: at least once'],
  ['2', '2: exactly once'],
];

/** @type {Choice<Api.PayloadEncoding>[]} */
export const ENCODING_OPTIONS = [
  ['plain', 'Text'],
  ['base64', 'Base64'],
];

let nextId = 0;

/**
 * @typedef {object} ButtonOptions
 * @property {?string} [kind] Any of the classes `primary`, `danger` and `quiet`.
 * @property {IconName} [iconName]
 * @property {'button' | 'submit'} [type]
 * @property {boolean} [admin] Whether the action needs the admin role.
 * @property {string | false} [blocked] Why the action is unavailable. The button stays
 *   focusable, so that the reason can be read without a mouse.
 */

/**
 * @param {string} label
 * @param {(() => void) | null} onclick
 * @param {ButtonOptions} [options]
 */
export function button(label, onclick, options = {}) {
  const { kind, iconName, admin, type = 'button' } = options;
  const reason = admin && !isAdmin() ? ADMIN_ONLY : options.blocked;
  /** @param {Event} event */
  const explain = (event) => {
    event.preventDefault();
    toast('Not available', reason, 'info');
  };
  const behaviour = reason
    ? { 'aria-disabled': 'true', title: reason, onclick: explain }
    : { onclick };
  return h('button.button', { type, class: kind, ...behaviour }, iconName && icon(iconName), label);
}

/**
 * @param {string} label
 * @param {IconName} iconName
 * @param {() => void} onclick
 */
export function iconButton(label, iconName, onclick) {
  const attributes = { type: 'button', 'aria-label': label, title: label, onclick };
  return h('button.button.quiet.square', attributes, icon(iconName));
}

/**
 * The main action of a page that lists things.
 *
 * @param {string} label
 * @param {() => void} onclick
 */
export function addButton(label, onclick) {
  return button(label, onclick, { kind: 'primary', iconName: 'plus', admin: true });
}

/**
 * A destructive action in a table row.
 *
 * @param {string} label
 * @param {() => void} onclick
 * @param {string | false} [blocked]
 */
export function removeButton(label, onclick, blocked) {
  return button(label, onclick, { kind: 'quiet danger', admin: true, blocked });
}

/**
 * A labelled control: a select if it has `options`, and otherwise an input of the given `type`,
 * which may be `textarea`. Other properties become attributes of the control.
 *
 * @template {string | null} N
 * @param {N} name
 * @param {string} label
 * @param {FieldSpec} [spec]
 * @returns {Field<N>}
 */
export function field(name, label, { hint, options, value, type = 'text', ...rest } = {}) {
  const id = `field-${nextId++}`;
  const attributes = { id, name, 'aria-describedby': hint && `${id}-hint`, ...rest };
  const typing = { autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' };
  let control;
  if (options) control = h('select', attributes, selectOptions(options, value));
  else if (type === 'textarea') control = h('textarea', { ...typing, ...attributes }, value);
  else control = h('input', { type, value, ...typing, ...attributes });
  if (control instanceof HTMLInputElement && typeof value === 'string') setText(control, value);

  return h(
    'div.field',
    { class: type === 'checkbox' && 'checkbox' },
    h('label', { for: id }, label),
    control,
    hint && h('p.hint', { id: `${id}-hint` }, hint),
  );
}

/**
 * Fills `input` so that `valueOf` returns exactly `text`. An input drops line breaks, which would
 * turn one client's ID into another's, so such text is shown and edited as a JSON string.
 *
 * @param {HTMLInputElement} input
 * @param {string} text
 */
export function setText(input, text) {
  const isQuoted = input.toggleAttribute('data-quoted', needsQuotes(text));
  input.value = isQuoted ? quote(text) : text;
}

/**
 * @param {Choice[]} options
 * @param {Child} [selected]
 */
export function selectOptions(options, selected) {
  return options.map(([value, label]) =>
    h('option', { key: value, value, selected: value === selected }, label),
  );
}

/**
 * @param {string} label
 * @param {Child} [hint]
 */
export function newPasswordField(label, hint) {
  const attributes = { type: 'password', required: true, autocomplete: 'new-password', hint };
  return field('password', label, attributes);
}

/** @param {...Child} fields */
export function fieldRow(...fields) {
  return h('div.field-row', fields);
}

/**
 * Fields that are folded away until the operator opens them, or one of them is invalid.
 *
 * @param {string} title
 * @param {...Child} fields
 */
export function foldedFields(title, ...fields) {
  const element = h('details.folded', h('summary', title), h('div.form', fields));
  element.addEventListener('invalid', () => (element.open = true), { capture: true });
  return element;
}

/**
 * A row of mutually exclusive choices.
 *
 * @template {string} V
 * @param {string} label
 * @param {Choice<V>[]} options
 * @param {V} selected
 * @param {(value: V) => void} onchange
 */
export function segmented(label, options, selected, onchange) {
  const name = `choice-${nextId++}`;
  /** @param {Choice<V>} choice */
  const choice = ([value, text]) => {
    const attributes = { type: 'radio', name, checked: value === selected };
    return h('label', h('input', { ...attributes, onchange: () => onchange(value) }), text);
  };
  return h('div.segmented', { role: 'radiogroup', 'aria-label': label }, options.map(choice));
}

/**
 * @param {string} label
 * @param {ButtonOptions} [options]
 */
export function submitButton(label, options) {
  const element = button(label, null, { type: 'submit', kind: 'primary', ...options });
  // A request can finish between the two clicks of a double click.
  element.addEventListener('click', (event) => {
    if (event.detail > 1) event.preventDefault();
  });
  return element;
}

/**
 * A form that runs one submission at a time, and shows its error.
 *
 * @template [V=Record<string, string>]
 * @param {object} spec
 * @param {string} [spec.label]
 * @param {Child} spec.fields
 * @param {Child} spec.buttons
 * @param {(values: V) => unknown} spec.submit Gets the values by name; a checkbox's is a boolean.
 * @param {boolean} [spec.inline] Whether to put the fields and buttons on one line.
 */
export function form({ label, fields, buttons, submit, inline }) {
  const outcome = h('div.form-error');
  const element = h(
    'form.form',
    { class: inline && 'form-inline', 'aria-label': label, onsubmit },
    fields,
    outcome,
    h('div.buttons', buttons),
  );

  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    if (element.ariaBusy) return;
    element.ariaBusy = 'true';
    patch(outcome);
    try {
      await submit(/** @type {V} */ (valuesOf(element)));
    } catch (error) {
      patch(outcome, errorNotice(/** @type {Failure} */ (error)));
      outcome.scrollIntoView({ block: 'nearest' });
    }
    element.ariaBusy = null;
  }
  return element;
}

/**
 * @param {Element} element
 * @returns {unknown}
 */
export function valuesOf(element) {
  // The radio buttons of `segmented` have generated names, and report through `onchange`.
  const controls = controlsOf(element).filter(({ name, type }) => name && type !== 'radio');
  return Object.fromEntries(controls.map((control) => [control.name, valueOf(control)]));
}

/** @param {Element} element */
export function controlsOf(element) {
  return /** @type {Control[]} */ ([...element.querySelectorAll('input, select, textarea')]);
}

/**
 * A name can be typed in quotes, as it is shown. An input for a setting, in which quotes have a
 * meaning of their own, opts out with `data-verbatim`.
 *
 * @param {Control} control
 */
export function valueOf(control) {
  const isCheckbox = control instanceof HTMLInputElement && control.type === 'checkbox';
  if (isCheckbox) return control.checked;
  const unquoted = unquote(control.value);
  if (control.hasAttribute('data-quoted')) return unquoted;
  const takesName =
    ['text', 'search'].includes(control.type) && !control.hasAttribute('data-verbatim');
  return takesName && needsQuotes(unquoted) ? unquoted : control.value;
}

/** Buttons, fields and forms. */

import { errorNotice } from './components.js';
import { h, patch } from './dom.js';
import { icon } from './icons.js';
import { isAdmin } from './session.js';
import { toast } from './toast.js';

const ADMIN_ONLY = 'This needs the admin role. You are logged in as a viewer.';

export const QOS_OPTIONS = [
  ['0', '0: at most once'],
  ['1', '1: at least once'],
  ['2', '2: exactly once'],
];

export const ENCODING_OPTIONS = [
  ['plain', 'Text'],
  ['base64', 'Base64'],
];

let nextId = 0;

/**
 * @param {object} [options]
 * @param {string} [options.kind] Any of the classes `primary`, `danger` and `quiet`.
 * @param {boolean} [options.admin] Whether the action needs the admin role.
 * @param {string | false} [options.blocked] Why the action is unavailable. The button stays
 *   focusable, so that the reason can be read without a mouse.
 */
export function button(label, onclick, options = {}) {
  const { kind, iconName, admin, type = 'button' } = options;
  const reason = admin && !isAdmin() ? ADMIN_ONLY : options.blocked;
  const explain = (event) => {
    event.preventDefault();
    toast('Not available', reason, 'info');
  };
  const behaviour = reason
    ? { 'aria-disabled': 'true', title: reason, onclick: explain }
    : { onclick };
  return h('button.button', { type, class: kind, ...behaviour }, iconName && icon(iconName), label);
}

export function iconButton(label, iconName, onclick) {
  const attributes = { type: 'button', 'aria-label': label, title: label, onclick };
  return h('button.button.quiet.square', attributes, icon(iconName));
}

/** The main action of a page that lists things. */
export function addButton(label, onclick) {
  return button(label, onclick, { kind: 'primary', iconName: 'plus', admin: true });
}

/** A destructive action in a table row. */
export function removeButton(label, onclick, blocked) {
  return button(label, onclick, { kind: 'quiet danger', admin: true, blocked });
}

/**
 * A labelled control: a select if it has `options`, and otherwise an input of the given `type`,
 * which may be `textarea`. Other properties become attributes of the control.
 *
 * @param {{hint?: *, options?: Array<[string, string]>, value?: string, type?: string}} [spec]
 */
export function field(name, label, { hint, options, value, type = 'text', ...rest } = {}) {
  const id = `field-${nextId++}`;
  const attributes = { id, name, 'aria-describedby': hint && `${id}-hint`, ...rest };
  const typing = { autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' };
  let control;
  if (options) control = h('select', attributes, selectOptions(options, value));
  else if (type === 'textarea') control = h('textarea', { ...typing, ...attributes }, value);
  else control = h('input', { type, value, ...typing, ...attributes });

  return h(
    'div.field',
    { class: type === 'checkbox' && 'checkbox' },
    h('label', { for: id }, label),
    control,
    hint && h('p.hint', { id: `${id}-hint` }, hint),
  );
}

export function selectOptions(options, selected) {
  return options.map(([value, label]) =>
    h('option', { key: value, value, selected: value === selected }, label),
  );
}

export function newPasswordField(label, hint) {
  const attributes = { type: 'password', required: true, autocomplete: 'new-password', hint };
  return field('password', label, attributes);
}

export function fieldRow(...fields) {
  return h('div.field-row', fields);
}

/** Fields that are folded away until the operator opens them, or one of them is invalid. */
export function foldedFields(title, ...fields) {
  const element = h('details.folded', h('summary', title), h('div.form', fields));
  element.addEventListener('invalid', () => (element.open = true), { capture: true });
  return element;
}

/** A row of mutually exclusive choices. */
export function segmented(label, options, selected, onchange) {
  const name = `choice-${nextId++}`;
  const choice = ([value, text]) => {
    const attributes = { type: 'radio', name, checked: value === selected };
    return h('label', h('input', { ...attributes, onchange: () => onchange(value) }), text);
  };
  return h('div.segmented', { role: 'radiogroup', 'aria-label': label }, options.map(choice));
}

export function submitButton(label, options) {
  return button(label, null, { type: 'submit', kind: 'primary', ...options });
}

/**
 * A form that runs one submission at a time, and shows its error.
 *
 * @param {object} spec
 * @param {(values: object) => *} spec.submit Gets the values by name; a checkbox's is a boolean.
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

  async function onsubmit(event) {
    event.preventDefault();
    if (element.ariaBusy) return;
    element.ariaBusy = 'true';
    patch(outcome);
    // The radio buttons of `segmented` have generated names, and report through `onchange`.
    const controls = [...element.querySelectorAll('[name]:not([type=radio])')];
    try {
      await submit(Object.fromEntries(controls.map((control) => [control.name, valueOf(control)])));
    } catch (error) {
      patch(outcome, errorNotice(error));
      outcome.scrollIntoView({ block: 'nearest' });
    }
    element.ariaBusy = null;
  }
  return element;
}

export function valueOf(control) {
  return control.type === 'checkbox' ? control.checked : control.value;
}

/** Modal dialogs: for reading, for forms, for confirmations and for secrets. */

import { present } from './assert.js';
import { notice, prose } from './components.js';
import { descendant, h } from './dom.js';
import { button, controlsOf, field, form, iconButton, submitButton, valueOf } from './form.js';
import { ApiError } from './http.js';
import { refreshAll } from './resource.js';
import { toast } from './toast.js';

/** @import { Child, Props } from './dom.js' */
/** @import { Failure } from './http.js' */

/**
 * @param {string} title
 * @param {(close: () => void, signal: AbortSignal) => Child} render Returns the content. The signal
 *   aborts when the dialog closes.
 * @param {object} [options]
 * @param {boolean} [options.wide]
 * @param {boolean} [options.escapable] Whether the Escape key closes the dialog.
 */
export function openDialog(title, render, { wide = false, escapable = true } = {}) {
  const lifetime = new AbortController();
  const close = () => dialog.close();
  const isBusy = () => dialog.querySelector('form[aria-busy]') !== null;
  /** @type {Props} */
  const attributes = {
    class: wide && 'wide',
    'aria-label': title,
    oncancel(event) {
      if (!escapable || isBusy()) event.preventDefault();
    },
    onclose() {
      lifetime.abort();
      dialog.remove();
    },
  };
  const dialog = h(
    'dialog',
    attributes,
    h('h2', title),
    render(close, lifetime.signal),
    // Last, so that the first control of the content gets the focus.
    h('div.dialog-close', iconButton('Close', 'close', close)),
  );
  document.body.append(dialog);
  dialog.showModal();
}

/**
 * @template V, R
 * @typedef {object} DialogSpec
 * @property {string} title
 * @property {Child} [text]
 * @property {Child} [fields]
 * @property {string} action The label of the submit button.
 * @property {boolean} [danger]
 * @property {boolean} [wide]
 * @property {number} [statedLoss] How many messages `text` says are discarded. If the node still
 *   counts as many, the operator is not asked again.
 * @property {(values: V, force: boolean) => R | Promise<R>} submit See `form`. `force` is whether
 *   the operator has accepted that these values discard messages.
 * @property {string | ((result: R, isAbandoned: boolean) => void)} done A message, or what to do
 *   with the result. `isAbandoned` is whether the dialog had closed by then, as it does on Back.
 */

/**
 * Shows a form, or a confirmation if there are no `fields`. The dialog stays open if `submit`
 * fails; otherwise the page is refreshed. If the node refuses because messages would be discarded,
 * the dialog shows how many, with a checkbox to accept that.
 *
 * A request cannot be taken back, so the dialog cannot be cancelled while it waits for one.
 *
 * @template R
 * @template [V=Record<string, string>]
 * @param {DialogSpec<V, R>} spec
 */
export function formDialog({
  title,
  text,
  fields,
  action,
  danger,
  wide,
  statedLoss,
  submit,
  done,
}) {
  const warning = h('div.form', { role: 'alert', hidden: true });
  /** @type {?string} */
  let warnedInput = null;

  /** Unlike the values, this includes controls without a name, such as a connector's options. */
  function currentInput() {
    const controls = controlsOf(present(warning.closest('form')));
    return JSON.stringify(controls.filter((control) => !warning.contains(control)).map(valueOf));
  }

  /**
   * @param {ApiError} refusal
   * @param {string} input
   */
  function warn(refusal, input) {
    warnedInput = input;
    // The checkbox has no name, so that it is not among the values.
    const consent = field(null, 'Accept the loss', {
      type: 'checkbox',
      hint: 'This includes any messages that arrive before you confirm.',
    });
    warning.replaceChildren(notice('warn', prose(refusal.message)), consent);
    warning.hidden = false;
    descendant(consent, 'input').focus();
  }

  /**
   * @param {V} values
   * @param {string} input
   */
  async function send(values, input) {
    const isWarned = warnedInput === input;
    if (isWarned) return submit(values, descendant(warning, 'input').checked);
    try {
      return await submit(values, false);
    } catch (error) {
      // Equality, because a lower count can be that of a scan that ran out of time.
      const isAsStated = error instanceof ApiError && error.discards?.messages === statedLoss;
      if (statedLoss && isAsStated) return submit(values, true);
      throw error;
    }
  }

  /**
   * @param {() => void} close
   * @param {AbortSignal} closed
   */
  function content(close, closed) {
    const cancel = button('Cancel', close);
    return form({
      fields: [text && h('p', text), fields, warning],
      buttons: [cancel, submitButton(action, danger ? { kind: 'primary danger' } : {})],
      /** @param {V} values */
      async submit(values) {
        const exits = [
          cancel,
          present(cancel.closest('dialog')?.querySelector('.dialog-close button')),
        ];
        const input = currentInput();
        let result;
        try {
          for (const exit of exits) exit.toggleAttribute('disabled', true);
          result = await send(values, input);
        } catch (error) {
          const { message } = /** @type {Failure} */ (error);
          if (closed.aborted) return toast(`${title} failed`, prose(message), 'bad');
          if (error instanceof ApiError && error.discards) return warn(error, input);
          throw error;
        } finally {
          for (const exit of exits) exit.toggleAttribute('disabled', false);
        }
        const isAbandoned = closed.aborted;
        close();
        refreshAll();
        if (typeof done === 'string') toast(done);
        else done(result, isAbandoned);
      },
    });
  }
  openDialog(title, content, { wide });
}

/**
 * @template R
 * @template [V=Record<string, string>]
 * @param {DialogSpec<V, R>} spec
 */
export function confirmDialog(spec) {
  formDialog({ ...spec, danger: true });
}

/**
 * Shows a secret that the cluster does not store, with a hint on how to use it.
 *
 * @param {string} title
 * @param {string} secret
 * @param {Child} usage
 */
export function secretDialog(title, secret, usage) {
  const secretField = field('secret', 'Secret', { value: secret, readonly: true, class: 'mono' });
  const copied = h('span.muted', { role: 'status' });

  async function copy() {
    descendant(secretField, 'input').select();
    try {
      await navigator.clipboard.writeText(secret);
      copied.textContent = 'Copied';
    } catch {
      // The clipboard API is only available over HTTPS and on localhost.
      copied.textContent = document.execCommand('copy') ? 'Copied' : 'Copy the selected text';
    }
  }

  /** @param {() => void} close */
  const content = (close) =>
    h(
      'div.form',
      notice('warn', 'Copy it now', 'The cluster does not store it, and cannot show it again.'),
      secretField,
      h('p.hint', usage),
      h(
        'div.buttons',
        copied,
        button('Copy', copy, { iconName: 'copy' }),
        button('Done', close, { kind: 'primary' }),
      ),
    );
  openDialog(title, content, { escapable: false });
}

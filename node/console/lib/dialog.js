/** Modal dialogs: for reading, for forms, for confirmations and for secrets. */

import { notice } from './components.js';
import { h } from './dom.js';
import { button, field, form, iconButton, submitButton } from './form.js';
import { refreshAll } from './resource.js';
import { toast } from './toast.js';

/**
 * @param {(close: () => void) => *} render Returns the content.
 * @param {boolean} [options.escapable] Whether the Escape key closes the dialog.
 */
export function openDialog(title, render, { wide = false, escapable = true } = {}) {
  const close = () => dialog.close();
  const attributes = {
    class: wide && 'wide',
    'aria-label': title,
    oncancel: (event) => void (escapable || event.preventDefault()),
    onclose: () => dialog.remove(),
  };
  const dialog = h(
    'dialog',
    attributes,
    h('h2', title),
    render(close),
    // Last, so that the first control of the content gets the focus.
    h('div.dialog-close', iconButton('Close', 'close', close)),
  );
  document.body.append(dialog);
  dialog.showModal();
}

/**
 * Shows a form, or a confirmation if there are no `fields`. The dialog stays open if `submit`
 * fails; otherwise the page is refreshed.
 *
 * @param {object} spec
 * @param {string} spec.action The label of the submit button.
 * @param {(values: object) => Promise<*>} spec.submit
 * @param {string | ((result: *) => void)} spec.done A message, or what to do with the result.
 */
export function formDialog({ title, text, fields, action, danger, wide, submit, done }) {
  const content = (close) =>
    form({
      fields: [text && h('p', text), fields],
      buttons: [
        button('Cancel', close),
        submitButton(action, danger && { kind: 'primary danger' }),
      ],
      async submit(values) {
        const result = await submit(values);
        close();
        refreshAll();
        if (typeof done === 'string') toast(done);
        else done(result);
      },
    });
  openDialog(title, content, { wide });
}

export function confirmDialog(spec) {
  formDialog({ ...spec, danger: true });
}

/** Shows a secret that the cluster does not store, with a hint on how to use it. */
export function secretDialog(title, secret, usage) {
  const secretField = field('secret', 'Secret', { value: secret, readonly: true, class: 'mono' });
  const copied = h('span.muted', { role: 'status' });

  async function copy() {
    secretField.querySelector('input').select();
    try {
      await navigator.clipboard.writeText(secret);
      copied.textContent = 'Copied';
    } catch {
      // The clipboard API is only available over HTTPS and on localhost.
      copied.textContent = document.execCommand('copy') ? 'Copied' : 'Copy the selected text';
    }
  }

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

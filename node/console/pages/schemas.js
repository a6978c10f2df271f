import { codeBlock, inline, link, mono, prose, relativeTime } from '../lib/components.js';
import { confirmDialog, formDialog, openDialog } from '../lib/dialog.js';
import { descendant } from '../lib/dom.js';
import { addButton, button, field, removeButton } from '../lib/form.js';
import { bytes } from '../lib/format.js';
import { segment } from '../lib/http.js';
import { api } from '../lib/session.js';
import { actionsColumn, column, list, unpaged } from '../lib/table.js';

/** @param {AbortSignal} signal */
export function schemasPage(signal) {
  const source = unpaged((_, request) => api.get('schemas', {}, request));
  return {
    description: prose('Rules decode Protobuf payloads with these, by `schema_decode`.'),
    actions: addButton('Create schema', createSchema),
    content: list(signal, source, {
      label: 'Schemas',
      key: (schema) => schema.name,
      empty: ['No schemas', 'Upload a descriptor set to decode Protobuf.', 'layers'],
      columns: [
        column('Name', (schema) => mono(schema.name)),
        column('Version', (schema) => String(schema.version)),
        column('Size', (schema) => bytes(schema.bytes)),
        column('Updated', (schema) => relativeTime(schema.created)),
        column('Sinks', ({ sinks }) => inline(sinks.map(sinkLink))),
        actionsColumn(({ name }) => [
          button('Types', () => showTypes(name), { kind: 'quiet' }),
          button('Replace', () => replaceSchema(name), { kind: 'quiet', admin: true }),
          removeButton('Delete', () => deleteSchema(name)),
        ]),
      ],
    }),
  };
}

/** @param {string} name */
function sinkLink(name) {
  return link('/sink', { name }, name);
}

function fileField() {
  return field('file', 'Descriptor set', {
    type: 'file',
    required: true,
    hint: prose('The output of `protoc --include_imports --descriptor_set_out=FILE`.'),
  });
}

/** @param {HTMLElement} chooser */
async function readBase64(chooser) {
  const content = await descendant(chooser, 'input').files?.[0].arrayBuffer();
  const octets = new Uint8Array(content ?? new ArrayBuffer(0));
  return btoa(Array.from(octets, (octet) => String.fromCharCode(octet)).join(''));
}

function createSchema() {
  const chooser = fileField();
  formDialog({
    title: 'Create schema',
    fields: [field('name', 'Name', { required: true }), chooser],
    action: 'Create schema',
    submit: async ({ name }) =>
      api.post('schemas', { name, descriptor_set: await readBase64(chooser) }),
    done: 'Schema created',
  });
}

/** @param {string} name */
function replaceSchema(name) {
  const chooser = fileField();
  formDialog({
    title: 'Replace schema',
    text: ['The sinks that use ', mono(name), ' keep the old version for waiting messages.'],
    fields: chooser,
    action: 'Replace schema',
    submit: async (_, force) => {
      const update = { descriptor_set: await readBase64(chooser) };
      return api.patch(`schemas/${segment(name)}`, update, { query: { force } });
    },
    done: 'Schema replaced',
  });
}

/** @param {string} name */
async function showTypes(name) {
  const { message_types } = await api.get(`schemas/${segment(name)}`);
  openDialog(`Message types of ${name}`, () => codeBlock(message_types.join('\n')));
}

/** @param {string} name */
function deleteSchema(name) {
  confirmDialog({
    title: 'Delete schema',
    text: ['Delete the schema ', mono(name), '?'],
    action: 'Delete schema',
    submit: () => api.delete(`schemas/${segment(name)}`),
    done: 'Schema deleted',
  });
}

// Streams, queues and delayed messages.
const assert = require('node:assert/strict');
const fs = require('node:fs');
const { suite } = require('./support/suite');
const { waitUntil } = require('./support/wait');

const MARKUP = '<img src=x onerror=alert(1)>';
const UNSPECIFIED_ERROR = 0x80;

let publisher;
const { cluster, test } = suite({
  options: ['--cores', '1', '--replicants', '1'],
  async prepare(cluster) {
    publisher = await cluster.connect('publisher', { node: 'rep1' });
  },
});

const publish = (topic, payload = MARKUP) => publisher.publishAsync(topic, payload, { qos: 1 });
const customHandleAcks = (topic, payload, packet, ack) => ack(UNSPECIFIED_ERROR);
const create = (kind, name, settings) =>
  cluster.post(`${kind}s`, { name, topics: [`${name}/#`], ...settings });

async function open(tab, location) {
  await tab.logIn();
  await tab.page.goto(`${cluster.url}/#/${location}`);
}

/**
 * Creates a queue with dead letters on the topics `NAME/0`, `NAME/1` and so on, and one more if
 * there is a `publishAnother`.
 */
async function createFailedQueue(name, count, publishAnother) {
  await create('queue', name, { max_attempts: 1 });
  const worker = await cluster.connect(name, { node: 'rep1', customHandleAcks });
  await worker.subscribeAsync(`$queue/${name}`, { qos: 1 });
  for (let index = 0; index < count; index++) await publish(`${name}/${index}`);
  await publishAnother?.();
  const total = publishAnother ? count + 1 : count;
  await waitUntil(async () => (await cluster.get(`queues/${name}`)).stats.dead_letters === total);
  await worker.endAsync();
}

function seesOffsets(tab, first, last) {
  return waitUntil(async () => {
    const offsets = await tab.rows('Messages').locator('td:first-child').allInnerTexts();
    assert.deepEqual([offsets[0], offsets.at(-1)].map(Number), [first, last]);
    return true;
  });
}

for (const [kind, title] of [
  ['stream', 'Streams'],
  ['queue', 'Queues'],
]) {
  test(`a ${kind} is created, edited and deleted`, async (tab) => {
    await open(tab, `${kind}s`);
    await tab.button(`Create ${kind}`).click();
    await tab.submit(tab.dialog, { Name: 'orders', 'Topic filters': 'a/#/b' }, 'Create');
    await tab.sees('Invalid topic filter', tab.dialog.getByRole('alert'));
    await tab.submit(tab.dialog, { 'Topic filters': 'orders/#\nreturns/#\n' }, 'Create');
    await tab.sees(`$${kind}/orders`, tab.region('How to subscribe'));

    const created = await cluster.get(`${kind}s/orders`);
    const defaults = await create(kind, 'defaults');
    for (const key of ['max_bytes', 'max_age', 'overflow', 'original_topics', 'delivery']) {
      assert.deepEqual(created[key], defaults[key]);
    }

    await publish('orders/1');
    await publish('returns/1');
    await tab.button('Edit').click();
    await cluster.call('PATCH', `${kind}s/orders`, { max_age: '3h' });
    await tab.submit(tab.dialog, { 'Size limit': '5MB' }, 'Save');
    await tab.sees('of 5.0 MiB');
    await tab.sees('3h', tab.region('Settings'));

    await tab.button('Delete').click();
    await tab.sees('2 messages will be lost', tab.dialog);
    await tab.button('Delete', tab.dialog).click();
    await tab.seesRow(title, 'defaults', 'OK', '0 B of 1.0 GiB');
    await tab.page.goBack();
    await tab.sees(`No such ${kind}`);
  });
}

test('a queue is divided into partitions, and its page follows the handover', async (tab) => {
  await open(tab, 'queues');
  const values = { Name: 'parts', 'Topic filters': 'parts/#', Partitions: '2' };
  await tab.complete(tab.button('Create queue'), 'Create', values);
  await tab.seesRow('Partitions', 'Open');
  assert.equal(await tab.rows('Partitions').count(), 2);

  await publish('parts/1');
  await tab.complete(tab.button('Edit'), 'Save', { Partitions: '1' });
  await tab.sees('Repartitioning');
  await tab.seesRow('Partitions', 'Closing');
  await tab.checkAccessibility();

  const worker = await cluster.connect('parts', { node: 'rep1' });
  await worker.subscribeAsync('$queue/parts', { qos: 1 });
  await tab.region('Partitions').waitFor({ state: 'detached' });
  assert.equal(worker.received.length, 1);
});

test('confirming the deletion of an empty queue does not delete later messages', async (tab) => {
  await create('queue', 'late');
  await open(tab, 'queue?name=late');
  await tab.button('Delete').click();
  await tab.sees('It holds no messages', tab.dialog);
  await publish('late/1');
  await tab.button('Delete', tab.dialog).click();
  await tab.sees('holds 1 message', tab.dialog);
});

test('a stream is paged from each start, filtered and followed', async (tab) => {
  await create('stream', 'plant');
  for (let index = 0; index < 60; index++) await publish(`plant/${index % 20}`);
  await open(tab, 'stream?name=plant');
  await seesOffsets(tab, 59, 10);
  await tab.button('Next').click();
  await seesOffsets(tab, 9, 0);
  await tab.fill(tab.main, { 'Start from': 'Earliest' });
  await seesOffsets(tab, 0, 49);
  await tab.button('Next').click();
  await seesOffsets(tab, 50, 59);
  await tab.fill(tab.main, { 'Start from': 'An offset', Offset: '57' });
  await seesOffsets(tab, 57, 59);
  await tab.fill(tab.main, { Offset: 'soon' });
  await tab.sees('Cannot read from "soon"');
  await tab.fill(tab.main, { 'Start from': 'A time', 'Local time': '2099-01-01T00:00' });
  await tab.sees('No matches');
  await tab.fill(tab.main, { 'Local time': '2020-01-01T00:00', 'Topic filter': 'plant/3' });
  await seesOffsets(tab, 3, 43);

  await tab.fill(tab.main, { 'Start from': 'Newest', Follow: true });
  await seesOffsets(tab, 43, 3);
  await publish('plant/3');
  await publish('plant/4');
  await seesOffsets(tab, 60, 3);
  assert.equal(await tab.rows('Messages').count(), 4);
  await tab.checkAccessibility();

  await tab.button('View').first().click();
  await tab.sees(MARKUP, tab.dialog);
  await tab.dialog.getByRole('radio', { name: 'Hex' }).check();
  await tab.sees('3c 69 6d 67', tab.dialog);
});

test('paging backwards crosses the offsets that a restore skips', async (tab) => {
  const jump = 10_000;
  await create('stream', 'restored');
  for (const index of [0, 1, 2]) await publish(`restored/${index}`);
  const stream = await cluster.get('streams/restored');
  const { messages } = await cluster.get('streams/restored/messages');
  messages[2].offset = jump;
  stream.stats.next_offset = jump + 1;
  await tab.page.route('**/streams/restored', (route) => route.fulfill({ json: stream }));
  await tab.page.route('**/streams/restored/messages?*', (route) => {
    const from = Number(new URL(route.request().url()).searchParams.get('from'));
    const rest = messages.filter(({ offset }) => offset >= from);
    return route.fulfill({ json: { messages: rest, next: jump + 1, at_end: true } });
  });
  await open(tab, 'stream?name=restored');
  await seesOffsets(tab, jump, jump);
  await tab.button('Next').click();
  await seesOffsets(tab, 1, 0);
});

test('an alarm leads to dead letters, which are retried and purged', async (tab) => {
  await createFailedQueue('jobs', 4);
  await tab.logIn();
  await tab.link('Queue jobs', tab.region('Alarms')).click();
  await tab.seesRow('Dead letters', 'jobs/0', MARKUP, /0x80/);
  await tab.checkAccessibility();
  for (const [action, topic] of [
    ['Retry', 'jobs/0'],
    ['Purge', 'jobs/1'],
  ]) {
    await tab.complete(tab.button(action, tab.rows('Dead letters', topic)), action);
    await tab.seesNoRow('Dead letters', topic);
  }
  await tab.complete(tab.button('Retry all'), 'Retry');
  await tab.sees('Retrying 2 dead letters', tab.page);
  await tab.main.getByRole('radio', { name: 'Waiting' }).check();
  await tab.seesRow('Waiting messages', 'jobs/0');
  await tab.sees('3 shown');

  await createFailedQueue('spam', 2);
  await tab.page.goto(`${cluster.url}/#/queue?name=spam&view=dead-letters`);
  await tab.complete(tab.button('Purge all'), 'Purge');
  await tab.sees('Purged 2 dead letters', tab.page);
  await tab.sees('No dead letters');
});

test("one publisher's dead letters are exported, retried and purged", async (tab) => {
  const other = await cluster.connect('other', { node: 'rep1' });
  const deadLetters = async () => (await cluster.get('queues/mixed')).stats.dead_letters;
  await createFailedQueue('mixed', 2, () => other.publishAsync('mixed/other', 'x', { qos: 1 }));
  await open(tab, 'queue?name=mixed&view=dead-letters');
  await tab.fill(tab.main, { 'Client ID': 'publisher' });
  await tab.seesNoRow('Dead letters', 'mixed/other');

  const download = tab.page.waitForEvent('download');
  await tab.button('Export matching').click();
  const lines = fs
    .readFileSync(await (await download).path(), 'utf8')
    .trim()
    .split('\n');
  assert.deepEqual(
    lines.map((line) => JSON.parse(line).payload.data),
    [MARKUP, MARKUP],
  );

  await tab.button('Purge matching').click();
  await tab.button('Purge', tab.dialog).click();
  await tab.sees('discards 2 messages', tab.dialog);
  await tab.submit(tab.dialog, { 'Accept the loss': true }, 'Purge');
  await tab.sees('Purged 2 dead letters', tab.page);
  assert.equal(await deadLetters(), 1);

  await tab.fill(tab.main, { 'Client ID': '', Reason: '0x80' });
  await tab.seesRow('Dead letters', 'mixed/other');
  await tab.complete(tab.button('Retry matching'), 'Retry');
  await tab.sees('Retrying 1 dead letter', tab.page);
});

test('the publisher that floods a stream is named and purged', async (tab) => {
  await create('stream', 'flooded', { max_bytes: '20KB' });
  await publish('flooded/quiet');
  const flooder = await cluster.connect(MARKUP, { node: 'rep1' });
  for (let index = 0; index < 40; index++) {
    await flooder.publishAsync('flooded/noise', 'x'.repeat(1000), { qos: 1 });
  }
  await open(tab, 'stream?name=flooded');
  await tab.seesRow('Largest publishers', MARKUP, /\d+%/);
  await tab.sees(`quorate ban add 'client:${MARKUP}'`);
  await tab.checkAccessibility();

  await tab.button('Purge', tab.rows('Largest publishers', MARKUP)).click();
  await tab.button('Purge', tab.dialog).click();
  await tab.sees(/discards \d+ messages/, tab.dialog);
  await tab.submit(tab.dialog, { 'Accept the loss': true }, 'Purge');
  await tab.sees(/Purged \d+ messages/, tab.page);
  assert.equal((await cluster.get('streams/flooded')).stats.messages, 1);
});

test('delayed messages are cancelled', async (tab) => {
  for (const lamp of [1, 2, 3]) await publish(`$delayed/7200/lamp/${lamp}`);
  const noisy = await cluster.connect('scheduler', { node: 'rep1' });
  await noisy.publishAsync('$delayed/7200/noise', '', { qos: 1 });
  await open(tab, 'delayed');
  await tab.button('Purge publisher', tab.rows('Delayed messages', 'noise')).click();
  await tab.button('Discard', tab.dialog).click();
  await tab.submit(tab.dialog, { 'Accept the loss': true }, 'Discard');
  await tab.seesNoRow('Delayed messages', 'noise');
  await tab.seesRow('Delayed messages', 'lamp/1', 'in 2 h', MARKUP);
  await tab.complete(tab.button('Cancel', tab.rows('Delayed messages', 'lamp/1')), 'Discard');
  await tab.seesNoRow('Delayed messages', 'lamp/1');
  await tab.complete(tab.button('Cancel all'), 'Discard');
  await tab.sees('Cancelled 2 delayed messages', tab.page);
  await tab.sees('No delayed messages');
});

test('a viewer can browse, but is offered no changes', async (tab) => {
  await createFailedQueue('mail', 1);
  await publish('$delayed/7200/mail/later');
  const operator = { name: 'victor', password: 'correct horse' };
  await cluster.post('operators', { ...operator, role: 'viewer' });
  await tab.logIn((await cluster.post('login', operator)).key);
  for (const [location, table, buttons] of [
    ['queues', 'Queues', []],
    ['queue?name=mail&view=dead-letters', 'Dead letters', ['Export all', 'View']],
    ['delayed', 'Delayed messages', ['View']],
  ]) {
    await tab.page.goto(`${cluster.url}/#/${location}`);
    await tab.seesRow(table, 'mail');
    assert.deepEqual(await tab.main.locator('button:not(.sort)').allInnerTexts(), buttons);
  }
});

test('a retry says how many dead letters have no room', async (tab) => {
  const large = () => publish('tight/large', 'x'.repeat(60_000));
  await createFailedQueue('tight', 2, large);
  await cluster.call('PATCH', 'queues/tight', { max_bytes: '100KB' });
  await open(tab, 'queue?name=tight&view=dead-letters');
  await tab.complete(tab.button('Retry all'), 'Retry');
  await tab.sees('Retrying 2 dead letters; no room for 1 more', tab.page);
  await tab.seesRow('Dead letters', 'tight/large');
});

/** Confirms the open dialog, and expects to be asked again with the node's `count`. */
async function confirmAfterRecount(tab, action, count) {
  await tab.button(action, tab.dialog).click();
  await tab.sees(count, tab.dialog.getByRole('alert'));
  await tab.checkAccessibility();
  await tab.submit(tab.dialog, { 'Accept the loss': true }, action);
  await tab.dialog.waitFor({ state: 'detached' });
}

test('deleting a queue asks again if it has grown', async (tab) => {
  await createFailedQueue('grown', 1);
  await open(tab, 'queue?name=grown');
  await tab.button('Delete').click();
  await publish('grown/late');
  await confirmAfterRecount(tab, 'Delete', 'holds 2 messages');

  await createFailedQueue('same', 1);
  await publish('same/waiting');
  await tab.page.goto(`${cluster.url}/#/queue?name=same`);
  await tab.heading('same').waitFor();
  await tab.complete(tab.button('Delete'), 'Delete');
});

test('purging all dead letters asks again if there are more', async (tab) => {
  await createFailedQueue('more', 1);
  await open(tab, 'queue?name=more&view=dead-letters');
  await tab.button('Purge all').click();
  const worker = await cluster.connect('more', { node: 'rep1', customHandleAcks });
  await worker.subscribeAsync('$queue/more', { qos: 1 });
  await publish('more/late');
  await waitUntil(async () => (await cluster.get('queues/more')).stats.dead_letters === 2);
  await confirmAfterRecount(tab, 'Purge', 'discards 2 messages');
});

test('cancelling all delayed messages asks again if there are more', async (tab) => {
  await publish('$delayed/7200/early');
  await open(tab, 'delayed');
  await tab.button('Cancel all').click();
  await publish('$delayed/7200/late');
  const { total } = await cluster.get('delayed');
  await confirmAfterRecount(tab, 'Discard', `discards ${total} messages`);
});

test('deleting retained messages asks again if more match', async (tab) => {
  const retain = (topic) => publisher.publishAsync(topic, 'x', { qos: 1, retain: true });
  await retain('kept/early');
  await open(tab, 'retained');
  await tab.seesRow('Retained messages', 'kept/early');
  await tab.complete(tab.button('Delete by filter'), 'Continue', { 'Topic filter': 'kept/#' });
  await tab.sees('Delete 1 retained message', tab.dialog);
  await retain('kept/late');
  await confirmAfterRecount(tab, 'Delete', 'discards 2 messages');
});

test('a form refuses numbers that the API cannot read', async (tab) => {
  await open(tab, 'queues');
  await tab.button('Create queue').click();
  await tab.fill(tab.dialog, { Prefetch: '70000', Attempts: '5000000000' });
  assert.equal(await tab.dialog.locator('input:out-of-range').count(), 2);
});

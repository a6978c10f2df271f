// Sinks, sources and the SQL rule tester.
const assert = require('node:assert/strict');
const { suite } = require('./support/suite');
const { waitUntil } = require('./support/wait');
const { webhook } = require('./support/webhook');

const CLOSED_PORT = '127.0.0.1:1';

const target = webhook();
const { cluster, test } = suite({ options: ['--cores', '1', '--replicants', '1'] });

const publish = (topic, payload = '{}') => cluster.post('publish', { topic, payload, qos: 1 });
const create = (kind, name, url, settings) =>
  cluster.post(`${kind}s?no_test=true`, { name, url, topics: [`${name}/#`], ...settings });
const delivery = (hook, text) =>
  waitUntil(() => hook.accepted.find(({ body }) => body.includes(text)));

async function open(tab, location) {
  await tab.logIn();
  await tab.page.goto(`${cluster.url}/#/${location}`);
}

/** Edits the sink or source that is shown, and returns the body of the request. */
async function edit(tab, values) {
  await tab.page.reload();
  await tab.button('Edit').click();
  await tab.dialog.waitFor();
  for (const summary of await tab.dialog.locator('summary').all()) await summary.click();
  const [request] = await Promise.all([
    tab.page.waitForRequest((request) => request.method() === 'PATCH'),
    tab.submit(tab.dialog, values, 'Save'),
  ]);
  await tab.dialog.waitFor({ state: 'detached' });
  return request.postDataJSON();
}

/** Creates a sink with dead letters on the topics `NAME/0` and `NAME/1`. */
async function createRejectedSink(name) {
  const hook = target.endpoint(name, { status: 422 });
  await create('sink', name, hook.url);
  for (const index of [0, 1]) await publish(`${name}/${index}`);
  await waitUntil(async () => (await cluster.get(`sinks/${name}`)).stats.dead_letters === 2);
  return hook;
}

test('a sink is created, paused, resumed and deleted', async (tab) => {
  const hook = target.endpoint('orders');
  await open(tab, 'sinks');
  await tab.button('Create sink').click();
  await tab.fill(tab.dialog, { Name: 'orders', URL: 'postgres://db/app', Table: 'not_sent' });
  await tab.fill(tab.dialog, { URL: hook.url, Header: 'X-Plant: lyon' });
  assert.ok(await tab.dialog.getByLabel('Method').isHidden());
  await tab.dialog.getByText('More HTTP options').click();
  await tab.checkAccessibility();
  await tab.submit(tab.dialog, { Method: 'PUT', 'Topic filters': 'orders/#' }, 'Create');
  await tab.sees('Running', tab.region('Activity'));
  const { connector } = await cluster.get('sinks/orders');
  assert.deepEqual(connector.options, { header: '***', method: 'PUT' });

  await tab.complete(tab.button('Pause'), 'Pause');
  await publish('orders/1');
  await tab.seesRow('Waiting messages', 'orders/1');
  await tab.complete(tab.button('Resume'), 'Resume');
  assert.equal((await delivery(hook, 'orders/1')).headers['x-plant'], 'lyon');
  await tab.sees(/^Delivered1$/, tab.region('Activity'));
  await tab.sees('No waiting messages');

  await tab.complete(tab.button('Delete'), 'Delete');
  await tab.sees('No sinks');
});

test('the partitions of a sink are changed, and shown with their nodes', async (tab) => {
  await create('sink', 'parts', target.endpoint('parts').url, { partitions: 2 });
  await cluster.post('sinks/parts/pause');
  await publish('parts/1');
  await open(tab, 'sink?name=parts');
  await tab.seesRow('Partitions', 'Open', 'rep1');
  assert.deepEqual(await edit(tab, { Partitions: '3' }), { partitions: 3 });
  await tab.sees('Repartitioning');
  await tab.seesRow('Partitions', 'Held');
  await tab.checkAccessibility();
  assert.deepEqual(await edit(tab, { 'Alarm age': '1h' }), { alarm_age: '1h' });

  await tab.complete(tab.button('Resume'), 'Resume');
  await tab.seesNoRow('Partitions', 'Closing');
  assert.equal(await tab.rows('Partitions', 'Open').count(), 3);
});

test('a sink backfills from a stream, and is rewound', async (tab) => {
  const hook = target.endpoint('replay');
  await cluster.post('streams', { name: 'history', topics: ['history/#'] });
  await publish('history/1');
  await open(tab, 'sinks');
  await tab.button('Create sink').click();
  await tab.dialog.getByText('Backfill and replay').click();
  const values = { Name: 'replay', URL: hook.url, Stream: 'history', Start: 'earliest' };
  await tab.submit(tab.dialog, values, 'Create');
  await delivery(hook, 'history/1');
  await tab.button('Rewind').click();
  await tab.submit(tab.dialog, { Start: '1h' }, 'Rewind');
  await waitUntil(() => hook.accepted.length === 2);
});

test('a failed connection test can be skipped, and the sink shows its error', async (tab) => {
  await open(tab, 'sinks');
  await tab.button('Create sink').click();
  const values = { Name: 'down', URL: `http://${CLOSED_PORT}`, 'Topic filters': 'down/#' };
  await tab.submit(tab.dialog, values, 'Create');
  await tab.sees('select "Skip connection test"', tab.dialog.getByRole('alert'));
  await tab.submit(tab.dialog, { 'Skip connection test': true }, 'Create');
  await tab.heading('down').waitFor();
  await publish('down/1');
  await tab.sees('refused', tab.region('Activity'));
  assert.deepEqual(await edit(tab, { 'Size limit': '5MB' }), { max_bytes: '5MB' });
  await tab.visit('Sinks');
  await tab.seesRow('Sinks', 'down', 'Failing');
});

test('an edit sends only the changes, and keeps secrets without showing them', async (tab) => {
  const options = { header: 'X-Key: hunter2' };
  await create('sink', 'secret', `${target.endpoint('old').url}?token=hunter2`, { options });
  await open(tab, 'sink?name=secret');
  await tab.button('Edit').click();
  await tab.fill(tab.dialog, { Header: '***\nX-More: 1' });
  await tab.dialog.locator('textarea:invalid').waitFor();
  assert.doesNotMatch(await tab.page.content(), /hunter2/);
  assert.deepEqual(await edit(tab, { Timeout: '5s' }), { options: { timeout: '5s' } });

  const hook = target.endpoint('new');
  await edit(tab, { URL: hook.url });
  await publish('secret/1');
  const request = await delivery(hook, 'secret/1');
  assert.equal(request.url, '/new?token=hunter2');
  assert.equal(request.headers['x-key'], 'hunter2');

  const url = `${hook.url}?token=other`;
  assert.deepEqual(await edit(tab, { URL: url, Header: '' }), { url, options: { header: '' } });
});

test('an edit is previewed, and reprocesses waiting messages only on request', async (tab) => {
  const rule = (field) => `SELECT payload.${field} AS value FROM "edited"`;
  await create('sink', 'edited', target.endpoint('edited').url, { topics: null, sql: rule('x') });
  await cluster.post('sinks/edited/pause');
  await publish('edited', '{"x":1,"y":2}');
  await open(tab, 'sink?name=edited');
  await tab.button('Edit').click();
  await tab.fill(tab.dialog, { Rule: rule('y') });
  await tab.button('Preview on waiting messages').click();
  await tab.sees(/"value":1.*"value":2/, tab.dialog.getByRole('table'));
  await tab.checkAccessibility();
  await tab.submit(tab.dialog, {}, 'Save');
  await tab.sees('payload.x', tab.region('Earlier editions'));

  await tab.button('Edit').click();
  await tab.submit(tab.dialog, { 'Reprocess waiting messages': true }, 'Save');
  await tab.sees('holds 1 message', tab.dialog);
  await tab.submit(tab.dialog, { 'Accept the loss': true }, 'Save');
  await tab.region('Earlier editions').waitFor({ state: 'detached' });
});

test('an accepted loss does not cover an option that is changed afterwards', async (tab) => {
  await create('source', 'resumed', `mqtt://${CLOSED_PORT}`);
  await open(tab, 'source?name=resumed');
  await tab.button('Edit').click();
  await tab.submit(tab.dialog, { URL: 'mqtt://127.0.0.1:2', 'Skip connection test': true }, 'Save');
  await tab.fill(tab.dialog, { 'Accept the loss': true });
  const [request] = await Promise.all([
    tab.page.waitForRequest((request) => request.method() === 'PATCH'),
    tab.submit(tab.dialog, { 'Local prefix': 'local/' }, 'Save'),
  ]);
  assert.equal(new URL(request.url()).searchParams.get('force'), 'false');
  await cluster.call('DELETE', 'sources/resumed?force=true');
});

test('a URL of another kind replaces the options', async (tab) => {
  await create('sink', 'moved', `http://old:old@${CLOSED_PORT}/?token=old`, {
    options: { method: 'PUT' },
  });
  await open(tab, 'sink?name=moved');
  await edit(tab, { URL: `mqtt://new:new@${CLOSED_PORT}`, 'Skip connection test': true });
  const { connector } = await cluster.get('sinks/moved');
  assert.deepEqual(connector.options, { username: 'new', password: '***' });
});

test('an alarm leads to dead letters, which are retried and purged', async (tab) => {
  const hook = await createRejectedSink('strict');
  await tab.logIn();
  await tab.region('Alarms').locator('a[href*="name=strict"]').click();
  await tab.seesRow('Dead letters', 'strict/0', '422');
  hook.status = 200;
  await tab.complete(tab.button('Retry', tab.rows('Dead letters', 'strict/0')), 'Retry');
  await delivery(hook, 'strict/0');
  await tab.complete(tab.button('Purge all'), 'Purge');
  await tab.sees('Purged 1 dead letter', tab.page);
  await tab.sees('No dead letters');
});

test("a sink's rule is added, tested and removed", async (tab) => {
  const sql = 'SELECT payload.t AS t FROM "heat/+" WHERE payload.t > 30';
  await create('sink', 'heat', target.endpoint('heat').url);
  await open(tab, 'sink?name=heat');
  assert.deepEqual(await edit(tab, { 'By SQL rule': true, Rule: sql }), { sql });
  await tab.sees(sql, tab.region('Rule'));
  await tab.link('Test rule').click();
  for (const [values, expected] of [
    [{ Payload: '{"t": 31}' }, '"t": 31'],
    [{ Payload: '{"t": 29}' }, 'Would be skipped'],
    [{ Payload: 'not JSON' }, 'Would become a dead letter'],
    [{ Topic: 'cold/1' }, 'Would not be captured'],
  ]) {
    await tab.submit(tab.main, values, 'Test');
    await tab.sees(expected, tab.region('Result'));
  }
  await tab.page.goBack();
  assert.deepEqual(await edit(tab, { 'By topic': true }), { sql: '' });
});

test('a sink of client events is tested on a sample event', async (tab) => {
  const topics = ['$events/client/connected'];
  await create('sink', 'presence', target.endpoint('presence').url, { topics });
  await open(tab, 'sink?name=presence');
  await tab.link('Test rule').click();
  await tab.button('Test').click();
  await tab.sees('"event": "client.connected"', tab.region('Result'));
});

test('a mistake in a rule is selected', async (tab) => {
  await open(tab, 'rule-tester');
  await tab.submit(tab.main, { Rule: `SELECT\n'🔥' AS a, nonsense(1) AS b FROM "t"` }, 'Test');
  await tab.sees('line 2, column 11', tab.main.getByRole('alert'));
  const selection = ({ value, selectionStart, selectionEnd }) =>
    value.slice(selectionStart, selectionEnd);
  assert.equal(await tab.main.locator('textarea:focus').evaluate(selection), 'nonsense');
});

test('a schema is uploaded, replaced and deleted', async (tab) => {
  /** Submits the descriptor set of a file with one empty message type, whose name is one letter. */
  async function upload(opener, action, type, values = {}) {
    const buffer = Buffer.from(`\n\x0e\n\x07a.proto"\x03\n\x01${type}`);
    await tab.button(opener).click();
    const file = { name: 'a.pb', mimeType: 'application/octet-stream', buffer };
    await tab.dialog.getByLabel('Descriptor set').setInputFiles(file);
    await tab.submit(tab.dialog, values, action);
    await tab.dialog.waitFor({ state: 'detached' });
  }
  await open(tab, 'schemas');
  await upload('Create schema', 'Create schema', 'A', { Name: 'meters' });
  await upload('Replace', 'Replace schema', 'B');
  await tab.button('Types').click();
  await tab.sees(/^B$/, tab.dialog);
  await tab.button('Close', tab.dialog).click();
  await tab.complete(tab.button('Delete'), 'Delete schema');
  await tab.sees('No schemas');
});

test('a source is created, edited, paused and deleted', async (tab) => {
  const subscriber = await cluster.connect('subscriber', { node: 'rep1' });
  await subscriber.subscribeAsync('local/#', { qos: 1 });
  await open(tab, 'sources');
  await tab.complete(tab.button('Create source'), 'Create', {
    Name: 'bridge',
    URL: `mqtt://${cluster.node('rep1').mqtt}`,
    'Local prefix': 'local/',
    'Topic filters': 'remote/#',
  });
  await tab.sees('Running', tab.region('Activity'));
  await publish('remote/1');
  await waitUntil(() => subscriber.received.some(({ topic }) => topic === 'local/remote/1'));
  await tab.sees(/^Published1$/, tab.region('Activity'));
  await tab.sees('No dead letters');

  assert.deepEqual(await edit(tab, { Retain: false }), { options: { retain: 'false' } });
  await tab.complete(tab.button('Pause'), 'Pause');
  await tab.sees('Paused', tab.region('Activity'));
  await tab.button('Delete').click();
  await tab.submit(tab.dialog, {}, 'Delete');
  await tab.submit(tab.dialog, { 'Accept the loss': true }, 'Delete');
  await tab.sees('No sources');
});

test('deleting a source that has dead letters warns of its session too', async (tab) => {
  await create('source', 'feed', `mqtt://${CLOSED_PORT}`);
  await waitUntil(async () => (await cluster.get('sources/feed')).stats);
  const source = await cluster.get('sources/feed');
  source.stats.dead_letters = 1;
  await tab.page.route('**/sources/feed', (route) =>
    route.request().method() === 'GET' ? route.fulfill({ json: source }) : route.fallback(),
  );
  await open(tab, 'source?name=feed');
  await tab.button('Delete').click();
  await tab.submit(tab.dialog, {}, 'Delete');
  await tab.sees(/gives up its session/, tab.dialog);
  await tab.submit(tab.dialog, { 'Accept the loss': true }, 'Delete');
  await tab.sees('No sources');
});

test('a viewer can browse, but is offered no changes', async (tab) => {
  await createRejectedSink('mail');
  await create('source', 'inbox', `mqtt://${CLOSED_PORT}`);
  await tab.logIn((await cluster.post('api-keys', { role: 'viewer', name: 'victor' })).key);
  for (const [location, text, buttons] of [
    ['sinks', 'mail', []],
    ['sink?name=mail&view=dead-letters', 'mail/1', ['Export all', 'View', 'View']],
    ['sources', 'inbox', []],
    ['source?name=inbox', 'source:inbox', []],
    ['rule-tester', 'needs the admin role', []],
  ]) {
    await tab.page.goto(`${cluster.url}/#/${location}`);
    await tab.sees(text);
    assert.deepEqual(await tab.main.locator('.button').allInnerTexts(), buttons);
  }
});

/** Submits a new sink, and holds its request back until the returned function is called. */
async function submitHeldSink(tab, name, url) {
  const { promise, resolve } = Promise.withResolvers();
  await open(tab, 'sinks');
  await tab.page.route('**/api/v1/sinks*', async (route) => {
    if (route.request().method() === 'POST') await promise;
    await route.fallback();
  });
  await tab.button('Create sink').click();
  await tab.submit(tab.dialog, { Name: name, URL: url, 'Topic filters': 'held/#' }, 'Create');
  await tab.sees('Testing the connection', tab.dialog);
  return resolve;
}

test('a dialog cannot be cancelled while its request runs', async (tab) => {
  const release = await submitHeldSink(tab, 'held', `mqtt://${CLOSED_PORT}`);
  assert.ok(await tab.button('Cancel').isDisabled());
  assert.ok(await tab.button('Close').isDisabled());
  await tab.page.keyboard.press('Escape');
  release();
  await tab.sees('Skip connection test', tab.dialog.getByRole('alert'));
  await tab.button('Cancel').click();
  await tab.dialog.waitFor({ state: 'detached' });
});

test('a result that arrives after Back is reported, and stays on the page', async (tab) => {
  for (const [url, report] of [
    [`mqtt://${CLOSED_PORT}`, 'Create sink failed'],
    [target.endpoint('left').url, 'Sink created'],
  ]) {
    const release = await submitHeldSink(tab, 'left', url);
    await tab.page.goBack();
    await tab.heading('Overview').waitFor();
    const location = tab.page.url();
    release();
    await tab.sees(report, tab.page);
    assert.equal(await tab.page.evaluate(() => document.URL), location);
  }
});

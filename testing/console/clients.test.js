// The actions on clients, sessions and topics, and the tools.
const assert = require('node:assert/strict');
const { PERSISTENT } = require('./support/cluster');
const { suite } = require('./support/suite');
const { waitUntil } = require('./support/wait');

const { cluster, test } = suite({ options: ['--set', 'mqtt.max_inflight=17'] });

const retainedTopics = async (filter) =>
  (await cluster.get('retained', { filter })).messages.map(({ topic }) => topic);

test('clients are searched, filtered and paged across nodes', async (tab) => {
  const ids = Array.from({ length: 60 }, (_, index) => `paged-${100 + index}`);
  const connect = (id, index) => cluster.connect(id, { node: `rep${1 + (index % 2)}` });
  const clients = await Promise.all([...ids, 'other'].map(connect));
  const links = tab.rows('Clients').getByRole('link');
  const shows = (expected) =>
    waitUntil(async () => String(await links.allInnerTexts()) === String(expected));

  await tab.logIn();
  await tab.visit('Clients');
  await tab.fill(tab.main, { Search: 'PAGED' });
  await tab.sees('50 shown · 60 in total');
  await shows(ids.slice(0, 50));
  await tab.button('Next').click();
  await shows(ids.slice(50));
  assert.ok(await tab.button('Next').isDisabled());
  await tab.button('Previous').click();
  await shows(ids.slice(0, 50));

  const onRep2 = ids.filter((_, index) => index % 2);
  await tab.fill(tab.main, { Node: cluster.node('rep2').name });
  await shows(onRep2);
  await tab.page.reload();
  await shows(onRep2);
  await tab.fill(tab.main, { State: 'Offline' });
  await tab.sees('No matches');
  await Promise.all(clients.map((client) => client.endAsync()));
});

test("a client's page shows its subscriptions and its waiting messages", async (tab) => {
  const client = await cluster.connect('stuck', { properties: { receiveMaximum: 1 } });
  // A handler that never calls back withholds the PUBACK.
  client.handleMessage = () => {};
  await client.subscribeAsync('jobs/#', { qos: 1 });
  for (const topic of ['jobs/1', 'jobs/2']) {
    await cluster.post('publish', { topic, payload: 'x', qos: 1 });
  }
  await tab.logIn();
  await tab.visit('Clients');
  await tab.follow('stuck');
  await tab.seesRow('Subscriptions', /jobs\/#\s*1/);
  await tab.seesRow('In-flight and queued messages', 'Not kept', 'Awaiting PUBACK');
  await tab.seesRow('In-flight and queued messages', 'jobs/2', 'Queued');
  await tab.sees('1 message waiting', tab.region('Diagnosis'));
  await tab.sees('Its in-flight window is full', tab.region('Diagnosis'));
  await tab.sees('Not checked', tab.region('Diagnosis'));

  await tab.submit(tab.main, { 'Would it receive this topic?': 'jobs/3' }, 'Check');
  await tab.sees('It matches the subscription');
  await tab.submit(tab.main, { 'Would it receive this topic?': 'news' }, 'Check');
  await tab.sees('None of its subscriptions matches');
});

test('a client that has never connected can be diagnosed', async (tab) => {
  await tab.logIn();
  await tab.visit('Clients');
  await tab.complete(tab.button('Diagnose a client'), 'Diagnose', { 'Client ID': 'stranger' });
  await tab.sees('has a record of this client ID', tab.region('Diagnosis'));
});

test('a kick disconnects the client once it is confirmed', async (tab) => {
  const client = await cluster.connect('unwanted');
  await tab.logIn();
  await tab.visit('Clients');
  const kick = tab.button('Kick', tab.rows('Clients', 'unwanted'));
  await tab.complete(kick, 'Cancel');
  assert.ok((await cluster.get('client', { id: 'unwanted' })).session.connected);
  await tab.complete(kick, 'Kick');
  await waitUntil(() => !client.connected);
  await tab.seesNoRow('Clients', 'unwanted');

  await tab.visit('Disconnects');
  await tab.fill(tab.main, { 'Client ID': 'unwanted' });
  await tab.sees('1 shown');
  await tab.seesRow('Disconnects', 'unwanted', 'Kicked');
});

test('a ban keeps a client out until it is lifted', async (tab) => {
  const client = await cluster.connect('noisy');
  await tab.logIn();
  await tab.visit('Clients');
  await tab.follow('noisy');
  await tab.complete(tab.button('Ban'), 'Ban', { Reason: 'Floods the cluster' });
  await waitUntil(() => !client.connected);
  await assert.rejects(cluster.connect('noisy'), /Banned/);
  await tab.sees('The client is banned');

  await tab.visit('Bans');
  const ban = tab.rows('Bans', 'noisy', 'Floods the cluster');
  await tab.complete(tab.button('Lift', ban), 'Lift ban');
  await waitUntil(() => cluster.connect('noisy'));
});

test('an offline session shows its backlog, and can be dropped', async (tab) => {
  for (const id of ['parked-1', 'parked-2']) {
    const client = await cluster.connect(id, PERSISTENT);
    await client.subscribeAsync(`orders/${id}`, { qos: 1 });
    await client.endAsync();
  }
  await cluster.post('publish', { topic: 'orders/parked-2', payload: 'x', qos: 1 });
  await tab.logIn();
  await tab.visit('Sessions');
  await tab.seesRow('Sessions', 'parked-2', 'Offline');
  await tab.fill(tab.main, { Search: 'parked-1' });
  await tab.sees('1 shown');
  await tab.complete(tab.button('Drop', tab.rows('Sessions', 'parked-1')), 'Drop session');
  await tab.sees('No matches');

  await tab.fill(tab.main, { 'Sort by': 'Largest backlog' });
  await tab.follow('parked-2');
  await tab.sees('1 message waiting');
  await tab.button('Drop session').click();
  await tab.button('Drop session', tab.dialog).click();
  await tab.sees('discards 1 message', tab.dialog);
  await tab.dialog.getByLabel('Accept the loss').check();
  await tab.button('Drop session', tab.dialog).click();
  await tab.region('Session').waitFor({ state: 'detached' });
  assert.equal((await cluster.get('sessions', { search: 'parked' })).total, 0);
});

test('routes, shared groups and the receivers of a topic', async (tab) => {
  const subscribe = async (id, node, filter) =>
    (await cluster.connect(id, { node })).subscribeAsync(filter);
  await subscribe('worker-1', 'rep1', '$share/workers/line/+/load');
  await subscribe('worker-2', 'rep2', '$share/workers/line/+/load');
  await subscribe('display', 'rep2', 'line/1/#');
  await subscribe('bystander', 'rep2', 'line/2/#');
  await tab.logIn();
  await tab.visit('Routes');
  await tab.seesRow('Routes', 'line/2/#');
  await tab.fill(tab.main, { Search: 'line/1' });
  await tab.seesNoRow('Routes', 'line/2/#');
  await tab.seesRow('Routes', 'line/1/#', 'rep2@');

  await tab.visit('Shared groups');
  await tab.link('2 members', tab.rows('Shared groups', 'workers')).click();
  await tab.seesRow('Subscribers', 'worker-1', 'rep1@');
  await tab.submit(tab.main, { Topic: 'line/1/load', Show: 'Receivers of a topic' }, 'Find');
  await tab.seesRow('Subscribers', 'display', 'line/1/#');
  await tab.sees('3 in total');
});

test('retained messages are searched, viewed and deleted', async (tab) => {
  const client = await cluster.connect('keeper');
  const options = { qos: 1, retain: true, properties: { contentType: 'application/json' } };
  for (const topic of ['shelf/a/1', 'shelf/a/2', 'shelf/b/1']) {
    await client.publishAsync(topic, '{"level":42}', options);
  }
  await client.publishAsync('shelf/binary', Buffer.from([0xff, 0, 0xfe]), options);
  await tab.logIn();
  await tab.visit('Retained messages');
  await tab.button('View', tab.rows('Retained messages', 'shelf/binary')).click();
  await tab.sees('ff 00 fe', tab.dialog);
  await tab.button('Close').click();

  await tab.fill(tab.main, { 'Topic filter': 'shelf/+/1' });
  await tab.sees('2 in total');
  await tab.fill(tab.main, { Search: '/b/' });
  await tab.sees('1 in total');
  await tab.button('View').click();
  await tab.sees('"level": 42', tab.dialog);
  await tab.sees('application/json', tab.dialog);
  await tab.checkAccessibility();
  await tab.button('Close').click();

  await tab.complete(tab.button('Delete'), 'Delete');
  await tab.sees('No matches');
  assert.deepEqual(await retainedTopics('shelf/#'), ['shelf/a/1', 'shelf/a/2', 'shelf/binary']);
  await tab.complete(tab.button('Delete by filter'), 'Continue', { 'Topic filter': 'shelf/a/#' });
  await tab.sees('Delete 2 retained messages', tab.dialog);
  await tab.button('Delete', tab.dialog).click();
  await tab.sees('Deleted 2 retained messages', tab.page);
  assert.deepEqual(await retainedTopics('shelf/#'), ['shelf/binary']);
});

test('the browser publishes to MQTT clients', async (tab) => {
  const client = await cluster.connect('valve');
  await client.subscribeAsync('valve/#', { qos: 2 });
  await tab.logIn();
  await tab.visit('Publish and subscribe');
  const form = tab.region('Publish');
  const message = { Topic: 'valve/set', Payload: 'öffnen', QoS: '2: exactly once', Retain: true };
  await tab.submit(form, message, 'Publish');
  await tab.sees('Message published', tab.page);
  const text = await waitUntil(() => client.received[0]);
  assert.deepEqual([text.topic, String(text.payload), text.qos], ['valve/set', 'öffnen', 2]);
  assert.deepEqual(await retainedTopics('valve/#'), ['valve/set']);

  await tab.submit(form, { Topic: 'valve/#', Retain: false }, 'Publish');
  await form.getByRole('alert').waitFor();
  await tab.submit(form, { Topic: 'valve/raw', Payload: '/wD+', Encoding: 'Base64' }, 'Publish');
  const binary = await waitUntil(() => client.received[1]);
  assert.deepEqual([...binary.payload], [0xff, 0, 0xfe]);
});

test('the browser subscribes to the messages of MQTT clients', async (tab) => {
  const client = await cluster.connect('thermometer');
  await tab.logIn();
  await tab.visit('Publish and subscribe');
  await tab.submit(tab.region('Subscribe'), { 'Topic filter': 'room/+' }, 'Subscribe');
  await tab.sees('Waiting for messages');
  await client.publishAsync('hall/1', 'unrelated', { qos: 1 });
  await client.publishAsync('room/1', '21.5 °C', { qos: 1 });
  await tab.seesRow('Messages', 'room/1', '21.5 °C', 'thermometer');
  assert.equal(await tab.rows('Messages').count(), 1);

  await tab.button('Pause').click();
  await client.publishAsync('room/2', '19 °C', { qos: 1 });
  await tab.sees('1 shown · 2 received');
  await tab.button('Resume').click();
  await tab.button('19 °C').click();
  await tab.sees('room/2', tab.dialog);
  await tab.button('Close').click();
  await tab.button('Clear').click();
  await tab.seesNoRow('Messages');
});

test("a trace shows a client's packets on another node, until it is stopped", async (tab) => {
  await tab.logIn();
  await tab.visit('Live trace');
  await tab.submit(tab.main, { 'Client ID': 'traced' }, 'Start trace');
  await tab.sees('Waiting for events');
  const client = await cluster.connect('traced');
  await client.subscribeAsync('echo', { qos: 1 });
  await client.publishAsync('echo', 'ping', { qos: 1 });
  await tab.seesRow('Events', 'Connected', 'rep2@');
  await tab.seesRow('Events', 'Received', 'SUBSCRIBE');
  await tab.seesRow('Events', 'Sent', 'PUBLISH', 'echo', 'ping');

  const stopped = tab.page.waitForResponse((response) => response.request().method() === 'DELETE');
  await tab.button('Stop').click();
  assert.ok((await stopped).ok());
  await tab.sees('Stopped');
});

test('the configuration of any node is shown with its origins', async (tab) => {
  await tab.logIn();
  await tab.visit('Configuration');
  await tab.seesRow('Configuration', 'node.name', 'rep1@');
  await tab.fill(tab.main, { Node: cluster.node('core2').name });
  await tab.seesRow('Configuration', 'node.name', 'core2@');
  await tab.fill(tab.main, { 'Only non-default values': true, Search: 'mqtt.max_' });
  await tab.sees('1 in total');
  await tab.seesRow('Configuration', 'mqtt.max_inflight', '17', '--set');
});

test('a double click publishes once', async (tab) => {
  const client = await cluster.connect('door');
  await client.subscribeAsync('door', { qos: 1 });
  await tab.logIn();
  await tab.visit('Publish and subscribe');
  const form = tab.region('Publish');
  await tab.submit(form, { Topic: 'door', Payload: 'open', QoS: '1: at least once' }, 'Publish');
  await tab.sees('Message published', tab.page);
  await tab.page.mouse.down({ clickCount: 2 });
  await tab.page.mouse.up({ clickCount: 2 });
  await form.locator('form:not([aria-busy])').waitFor();
  await tab.submit(form, { Payload: 'close' }, 'Publish');
  const payloads = () => client.received.map(({ payload }) => String(payload));
  await waitUntil(() => payloads().includes('close'));
  assert.deepEqual(payloads(), ['open', 'close']);
});

test('a message says how many user properties are not shown', async (tab) => {
  const client = await cluster.connect('tagger');
  const userProperties = { tag: Array(25).fill('x') };
  await client.publishAsync('tagged', 'x', {
    qos: 1,
    retain: true,
    properties: { userProperties },
  });
  await tab.logIn();
  await tab.visit('Retained messages');
  await tab.button('View', tab.rows('Retained messages', 'tagged')).click();
  await tab.sees('and 5 more', tab.dialog);
});

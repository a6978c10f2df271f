// Hostile client IDs, user names, topics, payloads and reasons. Each must be shown as the text
// that it is, and must survive links and API paths. Markup that took effect would also fail a test
// by opening a dialog, requesting another origin or violating the content security policy.
const assert = require('node:assert/strict');
const { PERSISTENT } = require('./support/cluster');
const { suite } = require('./support/suite');
const { waitUntil } = require('./support/wait');
const { webhook } = require('./support/webhook');

const hostile = (label) => `${label}"'><img src=x onerror=alert(1)>&amp;?id=%2e`;
const CLIENT = `${hostile('client')}/../#key=x`;
const USER = hostile('user');
const GROUP = hostile('group');
const TOPIC = `${hostile('topic')}/<script>alert(2)</script>`;
const PAYLOAD = `${hostile('payload')}<iframe src=//example.invalid>`;
const REASON = hostile('reason');
// Its backquotes must stay text, and not mark a suggested command.
const RESPONSE = `${REASON} \`reboot\``;
const PROPERTY = hostile('property');

const target = webhook();
const { cluster, test } = suite({
  async prepare(cluster) {
    await cluster.post('users', { name: USER, password: 'secret', superuser: true });
  },
});

const connect = (id, options) =>
  cluster.connect(id, { username: USER, password: 'secret', ...options });

/** Waits until `scope` shows all of `texts`, and checks that none has become an element. */
async function showsAsText(tab, texts, scope) {
  for (const text of texts) await tab.sees(text, scope);
  assert.equal(await tab.page.locator('[onerror], iframe, body script').count(), 0);
}

/** Checks the dialog that a button opens, and closes it. */
async function dialogShowsAsText(tab, button, texts) {
  await button.click();
  await showsAsText(tab, texts, tab.dialog);
  await tab.button('Close').click();
}

test('the content security policy refuses markup and inline scripts', async (tab) => {
  const response = await tab.page.goto(cluster.url);
  assert.match(response.headers()['content-security-policy'], /default-src 'none'/);
  const inject = () => (document.body.innerHTML = '<img src=x onerror=alert(1)>');
  await assert.rejects(tab.page.evaluate(inject), /TrustedHTML/);
  // This also shows that a violation would fail any other test.
  await waitUntil(() => tab.problems.some((problem) => problem.startsWith('CSP violation')));
  tab.problems.length = 0;
});

test('pages about clients and subscriptions', async (tab) => {
  await (await connect(CLIENT)).endAsync();
  const client = await connect(CLIENT, PERSISTENT);
  await client.subscribeAsync([TOPIC, `$share/${GROUP}/${TOPIC}/shared`], { qos: 1 });
  client.handleMessage = () => {};
  await cluster.post('publish', { topic: TOPIC, payload: PAYLOAD, qos: 1 });

  await tab.logIn();
  for (const [title, texts] of Object.entries({
    Sessions: [CLIENT, GROUP],
    Disconnects: [CLIENT],
    'Shared groups': [GROUP, TOPIC],
    Routes: [TOPIC],
  })) {
    await tab.visit(title);
    await showsAsText(tab, texts);
  }
  await tab.link(TOPIC).click();
  await showsAsText(tab, [CLIENT, TOPIC], tab.rows('Subscribers'));

  await tab.visit('Clients');
  await tab.fill(tab.main, { Search: CLIENT });
  await showsAsText(tab, [CLIENT, USER]);
  await tab.follow(CLIENT);
  await showsAsText(tab, [USER], tab.region('Connection'));
  await showsAsText(tab, [TOPIC, GROUP], tab.region('Subscriptions'));
  await showsAsText(tab, [TOPIC], tab.region('In-flight and queued messages'));
  await tab.submit(tab.main, { 'Would it receive this topic?': TOPIC }, 'Check');
  await showsAsText(tab, [TOPIC], tab.region('Diagnosis'));
  await dialogShowsAsText(tab, tab.button('Kick'), [CLIENT]);

  await tab.complete(tab.button('Ban'), 'Ban', { Reason: REASON });
  await showsAsText(tab, [REASON], tab.region('Diagnosis'));
  await tab.visit('Bans');
  await showsAsText(tab, [CLIENT, REASON]);
  await dialogShowsAsText(tab, tab.button('Lift'), [CLIENT]);
  // In a path, a proxy could resolve the `..` in this ID, and so delete something else.
  const lift = tab.page.waitForRequest((request) => request.method() === 'DELETE');
  await tab.complete(tab.button('Lift'), 'Lift ban');
  assert.equal(new URL((await lift).url()).pathname, '/api/v1/bans');
  await cluster.post('bans', { subject: `client:${CLIENT.replace('..', '%2e%2e')}` });
  await tab.complete(tab.button('Lift', tab.rows('Bans', '%2e%2e')), 'Lift ban');
  assert.equal((await cluster.get('bans')).total, 0);
  await tab.visit('Audit log');
  await showsAsText(tab, [CLIENT, USER]);
});

test('pages about messages', async (tab) => {
  const id = hostile('publisher');
  const client = await connect(id);
  const properties = { contentType: PROPERTY, userProperties: { [PROPERTY]: PAYLOAD } };
  const publish = () => client.publishAsync(TOPIC, PAYLOAD, { qos: 1, retain: true, properties });

  await tab.logIn();
  await tab.visit('Publish and subscribe');
  await tab.submit(tab.region('Subscribe'), { 'Topic filter': TOPIC }, 'Subscribe');
  await tab.sees('Waiting for messages');
  await publish();
  await showsAsText(tab, [id, TOPIC, PAYLOAD], tab.rows('Messages'));
  await dialogShowsAsText(tab, tab.button(PAYLOAD), [id, TOPIC, PAYLOAD]);

  await tab.visit('Clients');
  await tab.follow(id);
  await tab.link('Trace this client').click();
  await tab.sees('Waiting for events');
  await publish();
  await showsAsText(tab, [id, TOPIC, PAYLOAD], tab.rows('Events'));

  await tab.visit('Retained messages');
  await showsAsText(tab, [TOPIC, PAYLOAD]);
  await dialogShowsAsText(tab, tab.button('View'), [TOPIC, PAYLOAD, USER, PROPERTY]);
  await dialogShowsAsText(tab, tab.button('Delete'), [TOPIC]);
  await tab.complete(tab.button('Delete'), 'Delete');
  assert.equal((await cluster.get('retained', { filter: TOPIC })).total, 0);
});

test('pages about sinks, sources and rules', async (tab) => {
  const sql = `SELECT payload, '<img src=x onerror=alert(1)>' AS markup FROM "+/+/+"`;
  const options = { username: USER };
  const publish = () => cluster.post('publish', { topic: TOPIC, payload: PAYLOAD, qos: 1 });
  const hook = target.endpoint('hostile', { status: 400, text: RESPONSE });
  await cluster.post('sinks?no_test=true', { name: 'out', url: hook.url, sql, options });
  await cluster.post('sources?no_test=true', {
    name: 'in',
    url: 'mqtt://127.0.0.1:1',
    topics: [TOPIC],
    options,
  });
  await publish();
  await waitUntil(async () => (await cluster.get('sinks/out')).stats.dead_letters > 0);
  hook.status = 503;
  await publish();

  await tab.logIn();
  await tab.visit('Sinks');
  await tab.follow('out');
  await showsAsText(tab, [sql, USER, TOPIC, PAYLOAD]);
  await showsAsText(tab, [RESPONSE], tab.region('Activity'));
  await tab.main.getByRole('radio', { name: 'Dead letters' }).check();
  await showsAsText(tab, [TOPIC, PAYLOAD, RESPONSE], tab.rows('Dead letters'));
  await dialogShowsAsText(tab, tab.button('Edit'), [sql]);

  await tab.link('Test rule').click();
  await tab.submit(tab.main, { Topic: TOPIC, Payload: PAYLOAD }, 'Test');
  await showsAsText(tab, ['<iframe src=//example.invalid>'], tab.region('Result'));

  await tab.visit('Sources');
  await tab.follow('in');
  await showsAsText(tab, [TOPIC, USER], tab.region('Settings'));
});

test('pages about access, and errors that quote their input', async (tab) => {
  const name = hostile('key');
  await cluster.post('acl', { permission: 'deny', action: 'all', topic: TOPIC, client: CLIENT });
  await tab.logIn((await cluster.post('api-keys', { role: 'admin', name })).key);
  await showsAsText(tab, [name], tab.page.getByRole('banner'));
  await tab.visit('API keys');
  await dialogShowsAsText(tab, tab.button('Revoke', tab.rows('API keys', name)), [name]);

  await tab.visit('Rules');
  await showsAsText(tab, [TOPIC, CLIENT], tab.rows('Rules'));
  await tab.submit(tab.region('Rule tester'), { Topic: TOPIC, 'Client ID': CLIENT }, 'Test');
  await showsAsText(tab, [TOPIC], tab.region('Rule tester'));
  await dialogShowsAsText(tab, tab.button('Remove'), [TOPIC]);

  await tab.visit('Users');
  await dialogShowsAsText(tab, tab.button('Remove', tab.rows('Users', USER)), [USER]);
  await tab.button('Add user').click();
  await tab.submit(tab.dialog, { Name: USER, Password: 'x' }, 'Add');
  await showsAsText(tab, ['<img src=x onerror=alert(1)>'], tab.dialog.getByRole('alert'));
});

test('parameters of a crafted link', async (tab) => {
  await tab.logIn();
  for (const page of ['client?id', 'user?name', 'node?name', 'sink?name', 'source?name']) {
    await tab.page.goto(`${cluster.url}/#/${page}=${encodeURIComponent(hostile(page))}`);
    await showsAsText(tab, [hostile(page)]);
    await tab.loaded();
  }
});

test('the client IDs . and .. can be opened and kicked', async (tab) => {
  await tab.logIn();
  for (const id of ['.', '..']) {
    const client = await connect(id, PERSISTENT);
    await tab.visit('Clients');
    await tab.follow(id);
    await tab.sees('Persistent', tab.region('Session'));
    await tab.complete(tab.button('Kick'), 'Kick');
    await waitUntil(() => !client.connected);
  }
});

test('a suggested command is shown whole or not at all', async (tab) => {
  await cluster.post('queues', { name: 'cut', topics: ['cut'], max_bytes: '100KB' });
  const client = await connect(`a;reboot;#${'€'.repeat(50)}`);
  const publish = () => client.publishAsync('cut', 'x'.repeat(2000), { qos: 1 });
  // The queue refuses those that do not fit.
  await Promise.allSettled(Array.from({ length: 60 }, publish));
  const share = async () => (await cluster.get('queues/cut')).largest_publishers?.[0];
  await waitUntil(share);
  const commands = (await share()).remedy.split('`').filter((_, index) => index % 2);
  await tab.logIn();
  await tab.page.goto(`${cluster.url}/#/queue?name=cut`);
  await tab.sees('If that client misbehaves');
  assert.deepEqual(await tab.main.locator('.notice code').allInnerTexts(), commands);

  // A backquote in a name makes the command after it look like ordinary text.
  for (const name of ['a', 'a`']) {
    const text = `Session ${name}: run \`quorate session drop '${'x'.repeat(60_000)}'\`.`;
    const shown = await tab.page.evaluate(async (text) => {
      const { prose } = await import('/console/lib/components.js');
      return prose(text).textContent;
    }, text);
    assert.doesNotMatch(shown, /quorate|x{9}/);
  }
});

test('purging a client ID with a line break spares the ID without it', async (tab) => {
  await cluster.post('queues', { name: 'meters', topics: ['meters'], max_bytes: '1MB' });
  await (await connect('meter')).publishAsync('meters', 'kept', { qos: 1 });
  const client = await connect('meter\n');
  const publish = () => client.publishAsync('meters', 'x'.repeat(20_000), { qos: 1 });
  await Promise.all(Array.from({ length: 45 }, publish));

  await tab.logIn();
  await tab.page.goto(`${cluster.url}/#/queue?name=meters`);
  await tab.button('Purge', tab.rows('Largest publishers', 'meter\\u000a')).click();
  await tab.button('Purge', tab.dialog).click();
  await tab.submit(tab.dialog, { 'Accept the loss': true }, 'Purge');
  await tab.dialog.waitFor({ state: 'detached' });
  const { messages } = await cluster.get('queues/meters/messages');
  const publishers = messages.map((message) => message.client);
  assert.deepEqual(publishers, ['meter']);
});

test('editing a rule keeps names with line breaks', async (tab) => {
  const names = { topic: 'kept/\r\n', user: '\n', client: 'evil\n' };
  await cluster.post('acl', { permission: 'deny', action: 'all', ...names });
  await tab.logIn();
  await tab.visit('Rules');
  await tab.complete(tab.button('Edit', tab.rows('Rules', 'kept/')), 'Save', { Priority: '7' });
  const { rules } = await cluster.get('acl');
  const { topic, user, client } = rules.find((rule) => rule.priority === 7);
  assert.deepEqual({ topic, user, client }, names);
});

test('adding a topic filter keeps the others as they are', async (tab) => {
  const topics = ['a ', ' b', 'c\nd', 'e\r', '"f"', 'g\\n'];
  await cluster.post('queues', { name: 'spaces', topics });
  await tab.logIn();
  await tab.page.goto(`${cluster.url}/#/queue?name=spaces`);
  await tab.button('Edit').click();
  const shown = await tab.dialog.getByLabel('Topic filters').inputValue();
  await tab.submit(tab.dialog, { 'Topic filters': `${shown}\n new ` }, 'Save');
  await tab.dialog.waitFor({ state: 'detached' });
  const saved = (await cluster.get('queues/spaces')).topics;
  assert.deepEqual(saved.toSorted(), [...topics, 'new'].toSorted());
});

test('a field that a link fills keeps a line break', async (tab) => {
  const client = await connect('traced\n');
  await tab.logIn();
  await tab.page.goto(`${cluster.url}/#/trace?client=traced%0A`);
  await tab.sees('Waiting for events');
  await client.publishAsync('traced/topic', 'x', { qos: 1 });
  await tab.seesRow('Events', 'traced/topic');
});

test('long and right-to-left text cannot disturb the layout', async (tab) => {
  await connect(`long-\u202e${'W'.repeat(200)}`);
  await tab.logIn();
  await tab.visit('Clients');
  await tab.seesRow('Clients', 'long-');
  assert.doesNotMatch(await tab.main.innerText(), /\u202e/);
  await tab.link(/^long-/).click();
  await tab.region('Connection').waitFor();
  await tab.page.setViewportSize({ width: 375, height: 740 });
  await waitUntil(() => tab.fits());
});

test('names that differ in outer spaces or quotes are shown and typed apart', async (tab) => {
  const shown = { pump: 'pump', 'pump ': '"pump "', '"pump "': String.raw`"\"pump \""` };
  for (const id of Object.keys(shown)) await connect(id);
  await tab.logIn();
  await tab.visit('Clients');
  await tab.fill(tab.main, { Search: 'pump' });
  for (const [id, text] of Object.entries(shown)) {
    const href = await tab.link(text).getAttribute('href');
    assert.equal(new URLSearchParams(href.split('?')[1]).get('id'), id);
  }

  await tab.visit('Bans');
  for (const [id, text] of Object.entries(shown)) {
    await tab.complete(tab.button('Add ban'), 'Ban', { Value: text });
    const { bans } = await cluster.get('bans');
    assert.ok(bans.some(({ subject }) => subject === `client:${id}`));
  }
});

test('a payload and a password keep their quotes', async (tab) => {
  const text = '"text "';
  await tab.logIn();
  await tab.visit('Users');
  await tab.complete(tab.button('Add user'), 'Add', { Name: 'quoted', Password: text });
  await connect('quoted', { username: 'quoted', password: text });
  await tab.visit('Publish and subscribe');
  await tab.submit(
    tab.region('Publish'),
    { Topic: 'quoted', Payload: text, Retain: true },
    'Publish',
  );
  await tab.visit('Retained messages');
  await tab.seesRow('Retained messages', 'quoted', text);
});

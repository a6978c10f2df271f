// The actions on users, rules, bans, API keys, operators and join tokens.
const assert = require('node:assert/strict');
const { suite } = require('./support/suite');
const { waitUntil } = require('./support/wait');

const { cluster, test } = suite({
  prepare: (cluster) => cluster.post('users', { name: 'plant', password: 'secret' }),
});

const connect = (username, password) => cluster.connect(username, { username, password });

test('a user is added, changed and removed', async (tab) => {
  const row = tab.rows('Users', 'bob');
  const isSuperuser = async () =>
    (await cluster.get('users', { search: 'bob' })).users[0].superuser;
  await tab.logIn();
  await tab.visit('Users');
  await tab.complete(tab.button('Add user'), 'Add', { Name: 'bob', Password: 'first' });
  await connect('bob', 'first');
  await tab.seesRow('Users', 'plant');
  await tab.fill(tab.main, { Search: 'bo' });
  await tab.seesNoRow('Users', 'plant');

  await tab.complete(tab.button('Make superuser', row), 'Make superuser');
  assert.equal(await isSuperuser(), true);
  await tab.complete(tab.button('Revoke superuser', row), 'Revoke superuser');
  assert.equal(await isSuperuser(), false);

  const password = { 'New password': 'second' };
  await tab.complete(tab.button('Change password', row), 'Change password', password);
  const client = await connect('bob', 'second');
  await assert.rejects(connect('bob', 'first'), /Bad User Name or Password/);
  await tab.checkAccessibility();

  await tab.complete(tab.button('Remove', row), 'Remove');
  await waitUntil(() => !client.connected);
  await tab.sees('No matches');
  await tab.visit('Audit log');
  await tab.seesRow('Audit log', 'quorate dev', 'user.remove', 'bob');
});

test("a refused change keeps its dialog open, with the API's error", async (tab) => {
  await tab.logIn();
  await tab.visit('Users');
  await tab.button('Add user').click();
  await tab.submit(tab.dialog, { Name: 'plant', Password: 'other' }, 'Add');
  await tab.sees(/exists/, tab.dialog.getByRole('alert'));
});

test('a rule is added, tested, traced and removed', async (tab) => {
  const tester = tab.region('Rule tester');
  await tab.logIn();
  await tab.visit('Rules');
  await tab.complete(tab.button('Add rule'), 'Add', { 'Topic filter': 'line/#', User: 'plant' });
  await tab.complete(tab.button('Add rule'), 'Add', {
    Permission: 'Deny',
    Action: 'Publish',
    'Topic filter': 'line/stop',
    Position: 'Before all other rules',
  });
  await tab.submit(tester, { Topic: 'line/speed', User: 'plant' }, 'Test');
  await tab.sees(/decides: allow all/, tester);
  await tab.submit(tester, { Topic: 'line/stop' }, 'Test');
  await tab.sees(/decides: deny publish/, tester);
  await tab.submit(tester, { Topic: 'office' }, 'Test');
  await tab.sees('No rule matches', tester);
  await tab.checkAccessibility();

  const client = await connect('plant', 'secret');
  const publish = (topic) => client.publishAsync(topic, 'x', { qos: 1 });
  await tab.visit('Live trace');
  await tab.submit(tab.main, { 'Topic filter': 'line/#' }, 'Start trace');
  await tab.sees('Waiting for events');
  await publish('line/speed');
  await assert.rejects(publish('line/stop'), /Not authorized/);
  await tab.seesRow('Events', 'Allowed', 'line/speed');
  await tab.seesRow('Events', 'Denied', 'line/stop');

  await tab.visit('Rules');
  await tab.complete(tab.button('Edit', tab.rows('Rules', 'line/stop')), 'Save', { User: 'eve' });
  await tab.seesRow('Rules', 'line/stop', 'eve');
  await tab.complete(tab.button('Remove', tab.rows('Rules', 'line/stop')), 'Remove');
  await publish('line/stop');
});

test('a user is banned until the ban is lifted', async (tab) => {
  await cluster.post('users', { name: 'mallory', password: 'secret' });
  await tab.logIn();
  await tab.visit('Bans');
  const ban = { 'Ban by': 'User', Value: 'mallory', Duration: 'Until it is lifted' };
  await tab.complete(tab.button('Add ban'), 'Ban', ban);
  const { bans } = await cluster.get('bans');
  assert.deepEqual(bans, [{ subject: 'user:mallory', reason: '', until: null }]);
  await tab.complete(tab.button('Lift', tab.rows('Bans', 'mallory')), 'Lift ban');
  await waitUntil(() => connect('mallory', 'secret'));
});

test('a user is revoked until that is undone', async (tab) => {
  await cluster.post('users', { name: 'trudy', password: 'secret' });
  await tab.logIn();
  await tab.visit('Revocations');
  await tab.complete(tab.button('Revoke user'), 'Revoke', { Name: 'trudy' });
  await tab.complete(tab.button('Reinstate', tab.rows('Revocations', 'trudy')), 'Reinstate', {
    'Undo the revocation': true,
  });
  await waitUntil(() => connect('trudy', 'secret'));
});

test('an API key is created and revoked', async (tab) => {
  await tab.logIn();
  await tab.visit('API keys');
  await tab.complete(tab.button('Create API key'), 'Create', { Name: 'grafana' });
  await tab.button('Copy').click();
  await tab.sees('Copied', tab.dialog);
  const key = await tab.takeSecret();
  const whoami = () => cluster.request('GET', 'whoami', undefined, key);
  assert.equal((await (await whoami()).json()).role, 'viewer');
  await tab.complete(tab.button('Revoke', tab.rows('API keys', 'grafana')), 'Revoke');
  assert.equal((await whoami()).status, 401);
});

test('an operator is added, gets a new password and is removed', async (tab) => {
  const logIn = (password) => cluster.request('POST', 'login', { name: 'carol', password });
  const row = tab.rows('Operators', 'carol');
  await tab.logIn();
  await tab.visit('Operators');
  const role = 'Admin: can also make changes';
  const account = { Name: 'carol', Password: 'first password', Role: role };
  await tab.complete(tab.button('Add operator'), 'Add', account);
  assert.equal((await (await logIn('first password')).json()).role, 'admin');

  const password = { 'New password': 'second password' };
  await tab.complete(tab.button('Change password', row), 'Change password', password);
  assert.equal((await logIn('second password')).status, 200);
  await tab.complete(tab.button('Remove', row), 'Remove');
  assert.equal((await logIn('second password')).status, 401);
});

test('a join token is created and revoked', async (tab) => {
  const valid = async () => (await cluster.get('tokens')).filter(({ state }) => state === 'valid');
  await tab.logIn();
  await tab.visit('Join tokens');
  await tab.complete(tab.button('Create token'), 'Create', { Role: 'Core: works once' });
  const secret = await tab.takeSecret();
  const [{ id, role }] = await valid();
  assert.equal(role, 'core');
  assert.match(secret, /^qrt1-\S+$/);
  await tab.complete(tab.button('Revoke', tab.rows('Join tokens', id)), 'Revoke');
  assert.deepEqual(await valid(), []);
});

const findRule = async (topic) => (await cluster.get('acl')).rules.find((r) => r.topic === topic);

test("editing a rule keeps another operator's changes", async (tab) => {
  await cluster.post('acl', { permission: 'allow', action: 'all', topic: 'shared', client: 'a' });
  const { id } = await findRule('shared');
  await tab.logIn();
  await tab.visit('Rules');
  await tab.button('Edit', tab.rows('Rules', 'shared')).click();
  await cluster.call('PATCH', `acl/${id}`, { permission: 'deny', action: 'publish', priority: -5 });
  const expected = { ...(await findRule('shared')), qos: [0, 1], client: null };
  await tab.submit(tab.dialog, { QoS: '0,1', 'Client ID': '' }, 'Save');
  await tab.sees('Rule updated', tab.page);
  assert.deepEqual(await findRule('shared'), expected);
});

test('a rule is for anonymous clients until that is unchecked', async (tab) => {
  const ANONYMOUS = 'Only anonymous clients';
  const edit = tab.button('Edit', tab.rows('Rules', 'guests'));
  await cluster.post('acl', {
    permission: 'deny',
    action: 'all',
    topic: 'guests',
    anonymous: true,
  });
  await tab.logIn();
  await tab.visit('Rules');
  await edit.click();
  await tab.submit(tab.dialog, { User: 'eve' }, 'Save');
  await tab.sees('cannot both name a user', tab.dialog);
  await tab.submit(tab.dialog, { [ANONYMOUS]: false }, 'Save');
  await tab.seesRow('Rules', 'guests', 'User eve');
  await tab.complete(edit, 'Save', { User: '', [ANONYMOUS]: true });
  await tab.seesRow('Rules', 'guests', 'Anonymous clients');
  await tab.complete(edit, 'Save', { [ANONYMOUS]: false });
  await tab.seesRow('Rules', 'guests', 'All clients');
  await tab.complete(edit, 'Save');
  await tab.sees('Nothing to change', tab.page);
});

test('an operator named .. is not added', async (tab) => {
  const password = 'a long password';
  await tab.logIn();
  await tab.visit('Operators');
  await tab.button('Add operator').click();
  await tab.fill(tab.dialog, { Name: '..', Password: password });
  assert.equal(await tab.dialog.locator('input:invalid').count(), 1);
  await tab.button('Cancel').click();

  const request = cluster.post('operators', { name: '..', password, role: 'viewer' });
  await assert.rejects(request, /cannot be named/);
});

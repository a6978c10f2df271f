// Tenants: managing them, working inside one, and the console of a login that is confined to one.
const assert = require('node:assert/strict');
const { rootCertificates } = require('node:tls');
const { suite } = require('./support/suite');
const { waitUntil } = require('./support/wait');

const PASSWORD = 'correct horse';
const PHONE = { width: 375, height: 740 };

const { cluster, test } = suite({
  async prepare(cluster) {
    await cluster.post('tenants', { name: 'acme', max_connections: 10, max_stored_bytes: '100MB' });
    // More than the selector shows at once.
    for (let number = 10; number < 22; number++) {
      await cluster.post('tenants', { name: `site-${number}` });
    }
    await cluster.post('users', { name: 'outsider', password: 'secret' });
    await cluster.post('users?tenant=acme', { name: 'insider', password: 'secret' });
    await cluster.post('operators?tenant=acme', { name: 'ada', role: 'admin', password: PASSWORD });
  },
});

const connect = (id) => cluster.connect(id, { username: 'acme:insider', password: 'secret' });
const selector = (tab, name) => tab.page.getByRole('button', { name: `Tenant: ${name}` });

async function switchTo(tab, name) {
  await selector(tab, '').click();
  await tab.fill(tab.dialog, { Search: name });
  await tab.link(name, tab.dialog).click();
  await selector(tab, name).waitFor();
}

/** Fails the test if a request has a parameter or a key that its operation does not accept. */
function forbidRefusals(tab) {
  tab.page.on('response', (response) => {
    const status = response.status();
    if ([400, 403].includes(status)) tab.problems.push(`${status} at ${response.url()}`);
  });
}

async function visitAllPages(tab) {
  for (const title of await tab.pageTitles()) {
    await tab.visit(title);
    await tab.loaded();
  }
}

async function logInToTenant(tab) {
  await tab.page.goto(cluster.url);
  await tab.submitPassword('acme:ada', PASSWORD);
  await tab.heading('Overview').waitFor();
}

test('a tenant is created, edited, suspended, resumed and deleted', async (tab) => {
  const row = tab.rows('Tenants', 'globex');
  await tab.logIn();
  await tab.visit('Tenants');
  await tab.complete(tab.button('Create tenant'), 'Create', {
    Name: 'globex',
    Connections: '5',
    Storage: '2GB',
    'Allowed targets': '10.0.0.0/8\n192.0.2.0/24',
  });
  await tab.seesRow('Tenants', 'globex', 'Active', 'of 5', 'of 2.0 GiB');
  await tab.checkAccessibility();
  await tab.fill(tab.main, { Search: 'LOB' });
  await tab.seesNoRow('Tenants', 'acme');

  await tab.complete(tab.button('Edit', row), 'Save', { Connections: '', Sessions: '7' });
  const { quotas, allowed_targets } = await cluster.get('tenants/globex');
  assert.equal(quotas.max_connections, null);
  assert.equal(quotas.max_sessions, 7);
  assert.equal(quotas.max_stored_bytes, 2 * 1024 ** 3);
  assert.deepEqual(allowed_targets, ['10.0.0.0/8', '192.0.2.0/24']);

  await tab.complete(tab.button('Suspend', row), 'Suspend');
  await tab.seesRow('Tenants', 'globex', 'Suspended');
  await tab.complete(tab.button('Resume', row), 'Resume');
  await tab.seesRow('Tenants', 'globex', 'Active');

  await tab.button('Delete', row).click();
  await tab.button('Delete', tab.dialog).click();
  await tab.sees('with all its messages', tab.dialog);
  assert.equal((await cluster.get('tenants/globex')).state, 'active');
  await tab.submit(tab.dialog, { 'Accept the loss': true }, 'Delete');
  await tab.sees('No matches');
});

test('a CA is released once no tenant has it, also from inside a tenant', async (tab) => {
  const [ca] = rootCertificates;
  await cluster.post('tenants', { name: 'initech', ca });
  await tab.logIn();
  await switchTo(tab, 'acme');
  await tab.visit('Tenants');
  await tab.button('Release CA').click();
  await tab.submit(tab.dialog, { 'CA certificates': ca }, 'Release');
  await tab.sees('initech', tab.dialog);
  await tab.checkAccessibility();
  await tab.button('Cancel', tab.dialog).click();

  await tab.button('Edit', tab.rows('Tenants', 'initech')).click();
  await tab.dialog.getByText('Client certificates', { exact: true }).click();
  await tab.submit(tab.dialog, { 'Remove the current CAs': true }, 'Save');
  await tab.dialog.waitFor({ state: 'detached' });
  await tab.complete(tab.button('Release CA'), 'Release', { 'CA certificates': ca });
  await tab.sees('CA released', tab.page);
});

test('a former CA is listed, and released without its certificate', async (tab) => {
  const created = await cluster.post('tenants', { name: 'hooli', ca: rootCertificates[1] });
  const [fingerprint] = created.ca_fingerprints;
  await tab.logIn();
  await tab.visit('Tenants');
  await tab.button('Edit', tab.rows('Tenants', 'hooli')).click();
  await tab.dialog.getByText('Client certificates', { exact: true }).click();
  await tab.submit(tab.dialog, { 'Remove the current CAs': true }, 'Save');
  await tab.dialog.waitFor({ state: 'detached' });
  await tab.complete(tab.button('Release', tab.rows('Former CAs', fingerprint)), 'Release');
  await tab.seesNoRow('Former CAs', fingerprint);
});

test("the cluster's operator works inside a tenant, also after a reload", async (tab) => {
  forbidRefusals(tab);
  await tab.logIn();
  await tab.visit('Tenants');
  await tab.link('Open', tab.rows('Tenants', 'acme')).click();
  await selector(tab, 'acme').waitFor();
  await tab.sees('of 100 MiB');

  await tab.visit('Users');
  await tab.complete(tab.button('Add user'), 'Add', { Name: 'newcomer', Password: 'secret' });
  await tab.page.reload();
  await tab.seesRow('Users', 'newcomer');
  assert.equal(await tab.rows('Users', 'outsider').count(), 0);
  assert.equal((await cluster.get('users', { search: 'newcomer' })).total, 0);

  await visitAllPages(tab);
  await tab.visit('Topology');
  await tab.sees('Whole cluster');

  await tab.visit('Users');
  await switchTo(tab, 'default');
  await tab.seesRow('Users', 'outsider');
  assert.equal(await tab.rows('Users', 'insider').count(), 0);
});

test('the selector finds a tenant that it does not list at first', async (tab) => {
  await tab.logIn();
  await selector(tab, 'default').click();
  await tab.sees('The first 10 of', tab.dialog);
  await tab.checkAccessibility();
  await tab.button('Close').click();
  await switchTo(tab, 'site-21');
  await tab.sees('site-21:USER');
  await tab.page.setViewportSize(PHONE);
  await waitUntil(() => tab.fits());
  assert.ok(await selector(tab, 'site-21').isVisible());
});

test('a tenant that does not exist is an error, and never means the default one', async (tab) => {
  await tab.logIn();
  await tab.page.goto(`${cluster.url}/?tenant=nowhere#/users`);
  await tab.sees('There is no tenant');
  await switchTo(tab, 'default');
  await tab.seesRow('Users', 'outsider');
});

test('a confined login sees a broker of its own, and is never refused', async (tab) => {
  const client = await connect('meter');
  forbidRefusals(tab);
  await logInToTenant(tab);
  await tab.sees('of 100 MiB');
  await tab.checkAccessibility();
  assert.equal(await selector(tab, '').count(), 0);
  const titles = await tab.pageTitles();
  for (const title of ['Alarms', 'Topology', 'Tenants', 'Configuration', 'Audit log']) {
    assert.ok(!titles.includes(title), title);
  }
  await visitAllPages(tab);

  await tab.visit('Clients');
  await tab.follow('meter');
  await tab.sees('insider', tab.region('Connection'));
  assert.equal(await tab.page.locator('a[href*="#/node"]').count(), 0);

  // The default size limit has to fit the quota.
  await tab.visit('Streams');
  await tab.complete(tab.button('Create stream'), 'Create', {
    Name: 'log',
    'Topic filters': 'a/#',
  });
  await tab.heading('log').waitFor();
  await tab.loaded();

  await tab.visit('Sinks');
  await tab.button('Create sink').click();
  await tab.dialog.getByLabel('URL', { exact: true }).waitFor();
  assert.equal(await tab.dialog.getByLabel('All tenants').count(), 0);

  await tab.page.goto(`${cluster.url}/#/cluster`);
  await tab.heading('Page not found').waitFor();
  await tab.page.goto(`${cluster.url}/?tenant=site-10#/users`);
  await tab.seesRow('Users', 'insider');
  await tab.visit('Operators');
  await tab.seesRow('Operators', 'acme:ada', 'You');
  await client.endAsync();
});

test('a key and an operator are confined to a tenant', async (tab) => {
  const logIn = (name) => cluster.request('POST', 'login', { name, password: PASSWORD });
  await tab.logIn();
  await selector(tab, 'default').waitFor();
  await tab.visit('API keys');
  await tab.complete(tab.button('Create API key'), 'Create', { Name: 'ci', Tenant: 'acme' });
  const whoami = await cluster.request('GET', 'whoami', undefined, await tab.takeSecret());
  assert.equal((await whoami.json()).tenant, 'acme');
  await tab.seesRow('API keys', 'ci', 'only in tenant', 'acme');

  // Removing it must leave the operator of the same name in the default tenant.
  await cluster.post('operators', { name: 'bob', role: 'viewer', password: PASSWORD });
  await tab.visit('Operators');
  const account = { Name: 'bob', Password: PASSWORD, Tenant: 'acme' };
  await tab.complete(tab.button('Add operator'), 'Add', account);
  assert.equal((await (await logIn('acme:bob')).json()).tenant, 'acme');
  await tab.complete(tab.button('Remove', tab.rows('Operators', 'acme:bob')), 'Remove');
  assert.equal((await logIn('acme:bob')).status, 401);
  assert.equal((await logIn('bob')).status, 200);
});

test('a sink captures the messages of all tenants', async (tab) => {
  await tab.logIn();
  await selector(tab, 'default').waitFor();
  await tab.visit('Sinks');
  await tab.complete(tab.button('Create sink'), 'Create', {
    Name: 'lake',
    URL: 'http://127.0.0.1:1/hook',
    'Topic filters': 'readings/#',
    'All tenants': true,
    'Skip connection test': true,
  });
  await tab.sees('All tenants', tab.region('Settings'));

  const client = await connect('probe');
  // The client's node may learn of the sink a moment later.
  await waitUntil(async () => {
    await client.publishAsync('readings/1', 'x', { qos: 1 });
    return (await cluster.get('sinks/lake/messages')).total > 0;
  });
  await tab.seesRow('Waiting messages', 'acme', 'readings/1');
  await tab.follow('probe', tab.rows('Waiting messages'));
  await selector(tab, 'acme').waitFor();
});

test("another tenant's publisher does not link to a client of the default tenant", async (tab) => {
  const settings = { name: 'pool', url: 'http://127.0.0.1:1', topics: ['p'], all_tenants: true };
  const sink = await cluster.post('sinks?no_test=true', settings);
  const share = (client) => ({ client, percent: 50, description: client });
  sink.largest_publishers = [share('acme:probe'), share('gauge')];
  await tab.page.route('**/sinks/pool', (route) => route.fulfill({ json: sink }));
  await tab.logIn();
  await tab.page.goto(`${cluster.url}/#/sink?name=pool`);
  await tab.seesRow('Largest publishers', 'acme:probe');
  const links = tab.rows('Largest publishers').getByRole('link');
  assert.deepEqual(await links.allInnerTexts(), ['gauge']);
});

// Drains, rebalancing, cluster-wide configuration and upgrades.
const assert = require('node:assert/strict');
const { suite } = require('./support/suite');
const { waitUntil } = require('./support/wait');

const NODES = 'Clients per node';
const VALUES = 'Cluster-wide values';
const RATE = 'Clients per second';

const { cluster, test } = suite();

function connectMany(node, length) {
  return Promise.all(Array.from({ length }, (_, i) => cluster.connect(`${node}-${i}`, { node })));
}

/** Edits the responses of `route`, for states that `quorate dev` cannot produce. */
function editResponses(tab, route, edit) {
  return tab.page.route(`**/api/v1/${route}`, async (intercepted) => {
    const json = await cluster.get(route);
    edit(json);
    await intercepted.fulfill({ json });
  });
}

test('a node is drained at the chosen rate, shown as such, and undrained', async (tab) => {
  const clients = await connectMany('rep2', 40);
  const row = tab.rows(NODES, 'rep2@');
  await tab.logIn();
  await tab.visit('Operations');
  await tab.complete(tab.button('Drain', row), 'Drain', { [RATE]: '1' });
  await tab.seesRow(NODES, 'rep2@', 'Draining', /[1-9] clients? moved, 3\d left/);
  assert.equal(await tab.rows(NODES).count(), 2);
  await tab.checkAccessibility();
  await tab.complete(tab.button('Change rate', row), 'Change rate', { [RATE]: '1000' });
  await tab.seesRow(NODES, 'rep2@', 'Drained', '40 clients moved, 0 left');
  await waitUntil(() => clients.every((client) => !client.connected));

  await tab.visit('Topology');
  await tab.seesRow('Nodes', 'rep2@', 'Drained');
  assert.equal(await tab.rows('Nodes', 'warning').count(), 0);
  await tab.node(/^rep2@\S+, Ready, Drained/).click();
  await tab.heading(cluster.node('rep2').name).waitFor();
  await tab.sees('40 clients moved');
  await tab.complete(tab.button('Undrain'), 'Undrain');
  await tab.button('Drain').waitFor();
  await waitUntil(async () => (await cluster.connect('returning')).endAsync().then(() => true));
});

test('the message log is resized, and lists its closed shard', async (tab) => {
  await tab.logIn();
  await tab.visit('Message log');
  await tab.sees('1 shard for new messages');
  await tab.complete(tab.button('Resize'), 'Resize', { Shards: '3' });
  await tab.sees('3 shards for new messages of sessions, 3 for streams, queues and sinks');
  await tab.seesRow('Shards', 'Closed', 'Sessions, groups');
  await tab.checkAccessibility();
});

test('a rebalance is started, cancelled and completed', async (tab) => {
  const card = tab.region('Drain and rebalance');
  await connectMany('rep2', 4);
  await tab.logIn();
  await tab.visit('Operations');
  await tab.complete(tab.button('Rebalance'), 'Rebalance', { [RATE]: '7' });
  // The moved clients do not reconnect, so the rebalance keeps waiting for them.
  await tab.sees('Running', card);
  await tab.sees('2 clients moved', card);
  await tab.complete(tab.button('Cancel rebalance'), 'Stop moving clients');
  await tab.sees('Idle', card);

  await connectMany('rep1', 2);
  await tab.complete(tab.button('Rebalance'), 'Rebalance');
  await tab.sees('Balanced', card);
  await tab.rows(NODES, 'rep1@').getByRole('cell', { name: '2', exact: true }).waitFor();
  await tab.visit('Audit log');
  await tab.seesRow('Audit log', 'rebalance.start', '7 clients/s');
});

test('a cluster-wide value is refused with a hint, set and unset', async (tab) => {
  await tab.logIn();
  await tab.visit('Configuration');
  await tab.button('Set cluster-wide value').click();
  await tab.submit(tab.dialog, { Key: 'broker.threads', Value: '8' }, 'Set');
  await tab.sees(/broker\.threads: .* needs a restart/, tab.dialog.getByRole('alert'));
  await tab.sees('restart the nodes in turn', tab.dialog.getByRole('alert'));
  await tab.submit(tab.dialog, { Key: 'mqtt.max_inflight', Value: '77' }, 'Set');
  await tab.seesRow(VALUES, 'mqtt.max_inflight', '77');
  await tab.seesRow('Configuration', 'mqtt.max_inflight', '77', 'cluster');
  await tab.checkAccessibility();

  await tab.complete(tab.button('Unset'), 'Unset');
  await tab.seesNoRow(VALUES);
  await tab.seesRow('Configuration', 'mqtt.max_inflight', 'Default');
});

test('a listener is added, edited and removed', async (tab) => {
  await tab.logIn();
  await tab.visit('Listeners');
  await tab.button('Add listener').click();
  await tab.submit(tab.dialog, { Name: 'extra', Address: '127.0.0.1:0' }, 'Add');
  const card = tab.page.locator('.settings > *', { hasText: 'tcp.extra' });
  await card.getByRole('button', { name: 'Edit' }).click();
  await tab.checkAccessibility();
  await tab.submit(tab.dialog, { max_messages_rate: '77' }, 'Save');
  await tab.sees('Up to 77/s', card);
  await tab.complete(card.getByRole('button', { name: 'Unset' }), 'Unset');
  await card.waitFor({ state: 'detached' });
});

test('adding a listener does not change one of the same name', async (tab) => {
  await tab.logIn();
  await tab.visit('Listeners');
  await tab.seesRow('Listeners', 'tcp.default');
  await tab.button('Add listener').click();
  await tab.submit(tab.dialog, { Name: 'default', Address: '127.0.0.1:0' }, 'Add');
  await tab.sees('already exists', tab.dialog);
  const { values } = await cluster.get('cluster/config');
  assert.ok(!('listeners.tcp.default.bind' in values));
});

test("a node's page shows the configuration that is not in force", async (tab) => {
  await editResponses(tab, 'cluster/topology', ({ nodes }) => {
    nodes[0].details.config_problems = ['mqtt.session_expiry_max: too short'];
    nodes[0].details.needs_restart = ['broker.threads'];
  });
  await tab.logIn();
  await tab.visit('Topology');
  await tab.follow(cluster.node('core1').name, tab.rows('Nodes'));
  await tab.sees(/^mqtt\.session_expiry_max: too short/);
  await tab.sees('broker.threads');
});

test('an upgrade can be finalized only once all nodes have been upgraded', async (tab) => {
  const finalize = tab.button('Finalize', tab.region('Upgrade'));
  await tab.logIn();
  await tab.visit('Operations');
  await tab.sees('Up to date');
  assert.ok(await finalize.isDisabled());

  let state = 'in_progress';
  await editResponses(tab, 'cluster/upgrade', (status) => {
    status.state = state;
    status.cluster_version -= 1;
    status.nodes[0].is_blocking = state === 'in_progress';
  });
  await tab.seesRow('Releases', 'core1@', 'Needs upgrade');
  assert.ok(await finalize.isDisabled());

  state = 'ready_to_finalize';
  await finalize.click();
  await tab.sees('rules out a rollback', tab.dialog);
  const response = tab.page.waitForResponse('**/cluster/upgrade/finalize');
  await tab.button('Finalize', tab.dialog).click();
  assert.equal((await response).status(), 200);
  await tab.sees('Upgrade finalized', tab.page);
});

test('the last successful backup is shown', async (tab) => {
  await tab.logIn();
  await tab.visit('Operations');
  await tab.sees('Never');
  await cluster.request('POST', 'backup/last');
  await tab.page.getByText('Never', { exact: true }).waitFor({ state: 'detached' });
  await editResponses(tab, 'backup/last', (status) => {
    Object.assign(status, { max_age: '1d', is_overdue: true });
  });
  await tab.sees('Overdue');
});

// Last, because it kills a node.
test('a change reports its warnings, and the nodes that have not confirmed it', async (tab) => {
  await tab.logIn();
  await tab.visit('Configuration');
  await tab.button('Set cluster-wide value').click();
  cluster.kill('rep2');
  await tab.submit(tab.dialog, { Key: 'mqtt.max_packet_size', Value: '200MB' }, 'Set');
  await tab.sees('is less than mqtt.max_packet_size', tab.dialog);
  await tab.sees('Not confirmed by rep2@', tab.dialog);
  await tab.checkAccessibility();
  await tab.button('Done').click();
  await tab.seesRow(VALUES, 'mqtt.max_packet_size');
});

test('saving an unchanged listener changes nothing', async (tab) => {
  await tab.logIn();
  await tab.visit('Listeners');
  await tab.complete(tab.button('Edit').first(), 'Save');
  await tab.sees('Nothing to change', tab.page);
});

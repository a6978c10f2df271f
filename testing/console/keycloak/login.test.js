// Logins through real Keycloak, with the console behind a load balancer. `.ci/full keycloak` installs
// Keycloak in KEYCLOAK_HOME, and provides a network namespace for the fixed ports.
const assert = require('node:assert/strict');
const { spawn } = require('node:child_process');
const { once } = require('node:events');
const fs = require('node:fs');
const http = require('node:http');
const path = require('node:path');
const { after, before } = require('node:test');
const { suite } = require('../support/suite');
const { waitUntil } = require('../support/wait');
const realm = require('./staff-realm.json');

// Another host name than the console's makes the redirects cross-site, as they are in production.
const KEYCLOAK = 'http://localhost:8080';
const ISSUER = `${KEYCLOAK}/realms/staff`;
const CONSOLE = 'http://127.0.0.1:8088';
const PASSWORD = 'correct horse';
const LOGIN = 'Log in to the console';
const BUTTON = 'Log in with Keycloak';
const START_TIMEOUT_MS = 10 * 60_000;

let keycloak;
let balancer;

before(async () => {
  const home = process.env.KEYCLOAK_HOME;
  if (!home) throw new Error('KEYCLOAK_HOME is not set; run `.ci/full keycloak`');
  fs.mkdirSync(path.join(home, 'data/import'), { recursive: true });
  fs.writeFileSync(path.join(home, 'data/import/staff-realm.json'), JSON.stringify(realm));
  const options = ['--import-realm', '--db=dev-mem', '--http-host=127.0.0.1', '--log-level=warn'];
  keycloak = spawn(path.join(home, 'bin/kc.sh'), ['start-dev', ...options], {
    stdio: ['ignore', 'inherit', 'inherit'],
    env: { ...process.env, JAVA_OPTS_APPEND: '-XX:TieredStopAtLevel=1' },
  });
  process.on('exit', () => keycloak.kill('SIGKILL'));
  const isDone = async () =>
    keycloak.exitCode !== null || (await fetch('http://127.0.0.1:8080/realms/staff')).ok;
  await waitUntil(isDone, { timeoutMs: START_TIMEOUT_MS, intervalMs: 1_000 });
  assert.equal(keycloak.exitCode, null, 'Keycloak has exited');
});

after(() => {
  keycloak?.kill('SIGKILL');
  balancer?.close();
  balancer?.closeAllConnections();
});

/** Takes the nodes in turn, but starts logins on one core and finishes them through a replicant. */
function startBalancer(cluster) {
  const fixed = {
    '/api/v1/login/oidc/start': cluster.node('core3'),
    '/api/v1/login/oidc/finish': cluster.node('rep1'),
  };
  let turn = 0;
  const server = http.createServer((request, response) => {
    const node = fixed[request.url] ?? cluster.nodes[turn++ % cluster.nodes.length];
    const options = { method: request.method, headers: request.headers, agent: false };
    const upstream = http.request(`${node.url}${request.url}`, options, (answer) => {
      answer.pipe(response.writeHead(answer.statusCode, answer.headers));
    });
    request.pipe(upstream).on('error', () => response.destroy());
  });
  return server.listen(new URL(CONSOLE).port, '127.0.0.1');
}

const settings = {
  issuer: ISSUER,
  client_id: realm.clients[0].clientId,
  client_secret: realm.clients[0].secret,
  console_url: `${CONSOLE}/`,
  label: 'Keycloak',
  roles: '{ "/mqtt-admins" = "admin", "/support" = "viewer" }',
};

const { cluster, test: consoleTest } = suite({
  options: Object.entries(settings).map(([key, value]) => `--set=admin.oidc.${key}=${value}`),
  async prepare(cluster) {
    await cluster.post('operators', { name: 'root', role: 'admin', password: PASSWORD });
    balancer = startBalancer(cluster);
    await once(balancer, 'listening');
    cluster.url = CONSOLE;
  },
});

/** Like the suite's `test`, but the tab may visit Keycloak. */
function test(name, body) {
  consoleTest(name, async (tab) => {
    await body(tab);
    tab.problems = tab.problems.filter((problem) => !problem.includes(KEYCLOAK));
  });
}

async function visitKeycloak(tab, hash = '') {
  await tab.page.goto(`${CONSOLE}/${hash}`);
  await tab.button(BUTTON).click();
  await tab.page.locator('#username').waitFor();
}

async function signIn(tab, name) {
  await tab.page.locator('#username').fill(name);
  await tab.page.locator('#password').fill(PASSWORD);
  await tab.page.locator('#kc-login').click();
}

test('a person reaches the requested page, and the audit log names them', async (tab) => {
  await visitKeycloak(tab, '#/audit');
  await signIn(tab, 'alice');
  await tab.sees('oidc:alice@example.com');
  assert.equal(tab.page.url(), `${CONSOLE}/#/audit`);

  const key = await tab.key();
  const ban = { subject: 'client:intruder' };
  assert.ok((await cluster.request('POST', 'bans', ban, key)).ok);
  const { entries } = await cluster.get('audit');
  assert.equal(entries[0].action, 'ban.add');
  assert.match(entries[0].actor, /^oidc:alice@example\.com \([\da-f-]{36}\)$/);

  await tab.button('Log out').click();
  await tab.button(BUTTON).waitFor();
  await tab.checkAccessibility();
  await waitUntil(
    async () => (await cluster.request('GET', 'whoami', undefined, key)).status === 401,
  );
});

test('another group makes a viewer', async (tab) => {
  await visitKeycloak(tab);
  await signIn(tab, 'victor');
  await tab.sees('Viewer (read-only)', tab.page);
  await tab.sees('victor@example.com', tab.page);
});

test('a person without a matching group is refused', async (tab) => {
  await visitKeycloak(tab);
  await signIn(tab, 'sally');
  await tab.sees('has no role', tab.main.getByRole('alert'));
  assert.equal(await tab.key(), undefined);
});

test('a code works only once', async (tab) => {
  await visitKeycloak(tab);
  const finish = tab.page.waitForRequest('**/login/oidc/finish');
  await signIn(tab, 'alice');
  await tab.heading('Overview').waitFor();
  const replay = await cluster.request('POST', 'login/oidc/finish', (await finish).postDataJSON());
  assert.equal(replay.status, 401);
});

test("a link to somebody else's login does not log this tab in", async (tab) => {
  const { url } = await cluster.post('login/oidc/start');
  await visitKeycloak(tab);
  await tab.page.goto(url);
  await signIn(tab, 'alice');
  await tab.sees('not started in this tab', tab.main.getByRole('alert'));
  assert.equal(await tab.key(), undefined);
});

test("a node's own address links to the console's URL", async (tab) => {
  const { url } = cluster.node('rep2');
  await tab.page.goto(url);
  await tab.link(`${BUTTON} at 127.0.0.1:8088`).click();
  await tab.button(BUTTON).waitFor();
  tab.problems = tab.problems.filter((problem) => !problem.startsWith(`request to ${url}`));
});

test('a local account works while Keycloak is down', async (tab) => {
  keycloak.kill('SIGKILL');
  await once(keycloak, 'exit');
  await tab.page.goto(CONSOLE);
  await tab.heading(LOGIN).waitFor();
  await tab.submitPassword('root', PASSWORD);
  await tab.heading('Overview').waitFor();
});

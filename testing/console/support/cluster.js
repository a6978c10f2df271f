// A real cluster of three cores and two replicants, with an API client and MQTT clients for it.
const { spawn } = require('node:child_process');
const dgram = require('node:dgram');
const { once } = require('node:events');
const fs = require('node:fs');
const net = require('node:net');
const os = require('node:os');
const path = require('node:path');
const mqtt = require('mqtt');
const { waitUntil } = require('./wait');

const HOST = '127.0.0.1';
/** A row of the node table that `quorate dev` prints. */
const NODE_ROW = /^(\S+@\S+) +(?:core|replicant) +(\d+) +(\S+) +\S+ +(http\S+)/gm;

// Exiting runs the handlers that stop the cluster and the browser.
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => process.exit(1));

/** Plans the nodes on free ports, so that they never use those of a developer's own cluster. */
async function plan() {
  const sockets = [];
  const reserve = async (socket) => {
    sockets.push(socket);
    await once(socket, 'listening');
    return socket.address().port;
  };
  const tcp = () => reserve(net.createServer().listen(0, HOST));
  const udp = () => reserve(dgram.createSocket('udp4').bind(0, HOST));
  const core = async (name) => ({ name, transport_port: await udp(), admin_port: await tcp() });
  const replicant = async (name) => ({ ...(await core(name)), mqtt_port: await tcp() });
  const cores = await Promise.all(['core1', 'core2', 'core3'].map(core));
  const replicants = await Promise.all(['rep1', 'rep2'].map(replicant));
  await Promise.all(sockets.map((socket) => once(socket.close(), 'close')));
  return { cores, replicants };
}

class Cluster {
  /** The running nodes, as `{ name, pid, mqtt, url }`. */
  nodes = [];
  #clients = [];
  #dev;
  #dir;

  /** Runs `quorate dev` with these options, and waits until it serves. */
  async start(...options) {
    const binary = process.env.TEST_QUORATE_BINARY;
    if (!binary) throw new Error('set TEST_QUORATE_BINARY to the path of the quorate binary');
    this.#dir = fs.mkdtempSync(path.join(os.tmpdir(), 'quorate-console-'));
    process.once('exit', () => this.stop());
    const nodes = await plan();
    fs.writeFileSync(path.join(this.#dir, 'dev.json'), JSON.stringify(nodes));
    const port = String(nodes.replicants[0].mqtt_port);
    this.#dev = spawn(binary, ['dev', '--dir', this.#dir, '--port', port, ...options]);
    let output = '';
    for (const stream of [this.#dev.stdout, this.#dev.stderr]) {
      stream.on('data', (data) => (output += data));
    }
    await once(this.#dev, 'spawn');
    const hasStarted = () => output.includes('Press Ctrl-C');
    const isSettled = () => hasStarted() || this.#dev.exitCode !== null;
    await waitUntil(isSettled, { timeoutMs: 120_000 }).catch(() => {});
    if (!hasStarted()) throw new Error(`the cluster did not start:\n${output}`);
    for (const [, name, pid, mqtt, url] of output.matchAll(NODE_ROW)) {
      this.nodes.push({ name, pid: Number(pid), mqtt, url });
    }
    [, this.link, this.url, this.key] = output.match(/((http\S+)\/#key=(\S+))/);
  }

  stop() {
    for (const client of this.#clients.splice(0)) client.end(true);
    this.#dev?.kill('SIGKILL');
    for (const { name } of this.nodes) this.kill(name);
    if (this.#dir) fs.rmSync(this.#dir, { recursive: true, force: true, maxRetries: 10 });
  }

  node(name) {
    return this.nodes.find((node) => node.name === name || node.name === `${name}@${HOST}`);
  }

  kill(name) {
    const node = this.node(name);
    this.nodes = this.nodes.filter((other) => other !== node);
    try {
      process.kill(node.pid, 'SIGKILL');
    } catch (error) {
      if (error.code !== 'ESRCH') throw error;
    }
  }

  /** Sends a request to the node that serves the console. `route` is relative to `/api/v1/`. */
  request(method, route, body, key = this.key) {
    return fetch(`${this.url}/api/v1/${route}`, {
      method,
      headers: { Authorization: `Bearer ${key}`, 'Content-Type': 'application/json' },
      body: body && JSON.stringify(body),
      signal: AbortSignal.timeout(30_000),
    });
  }

  /** Like `request`, but requires success and returns the response's JSON. */
  async call(method, route, body) {
    const response = await this.request(method, route, body);
    const text = await response.text();
    if (!response.ok) throw new Error(`${method} ${route}: ${response.status} ${text}`);
    return text && JSON.parse(text);
  }

  get(route, query = {}) {
    const parameters = Object.entries(query).map(([k, v]) => `${k}=${encodeURIComponent(v)}`);
    return this.call('GET', `${route}?${parameters.join('&')}`);
  }

  post(route, body) {
    return this.call('POST', route, body);
  }

  /** Connects an MQTT 5 client, which collects its messages in `received`. */
  async connect(clientId, { node = 'rep2', ...options } = {}) {
    const defaults = { clientId, protocolVersion: 5, reconnectPeriod: 0 };
    const client = mqtt.connect(`mqtt://${this.node(node).mqtt}`, { ...defaults, ...options });
    this.#clients.push(client);
    client.received = [];
    client.on('message', (topic, payload, packet) => client.received.push(packet));
    await new Promise((resolve, reject) => {
      client.on('connect', resolve).on('error', reject);
      client.on('close', () => reject(new Error(`the connection of ${clientId} was closed`)));
    });
    return client;
  }
}

/** Options of `Cluster.connect` for a persistent session. */
const PERSISTENT = { clean: false, properties: { sessionExpiryInterval: 3600 } };

module.exports = { Cluster, PERSISTENT };

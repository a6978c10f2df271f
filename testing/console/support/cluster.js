// A real cluster of three cores and two replicants, with an API client and MQTT clients for it.
const { spawn } = require('node:child_process');
const { once } = require('node:events');
const path = require('node:path');
const readline = require('node:readline');
const mqtt = require('mqtt');

const HOST = '127.0.0.1';
const STARTER = path.join(__dirname, '../../e2e/quorate_e2e/cluster.py');

// Exiting stops the browser, and closes the starter's stdin, which stops the cluster.
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => process.exit(1));

class Cluster {
  /** The running nodes, as `{ name, pid, mqtt, url }`. */
  nodes = [];
  #clients = [];
  #starter;
  #exited;

  /** Runs `quorate dev` with these options of the starter, and waits until it serves. */
  async start(...options) {
    const binary = process.env.TEST_QUORATE_BINARY;
    if (!binary) throw new Error('set TEST_QUORATE_BINARY to the path of the quorate binary');
    const stdio = ['pipe', 'pipe', 'inherit'];
    this.#starter = spawn(STARTER, [binary, '--dev', ...options], { stdio });
    this.#exited = once(this.#starter, 'exit');
    const output = once(readline.createInterface(this.#starter.stdout), 'line');
    const [line] = await Promise.race([output, this.#exited]);
    if (typeof line !== 'string') throw new Error('the cluster did not start');
    const { nodes, console_link } = JSON.parse(line);
    this.nodes = nodes.map(({ name, pid, mqtt_port, url }) => {
      return { name, pid, mqtt: mqtt_port && `${HOST}:${mqtt_port}`, url };
    });
    this.link = console_link;
    [this.url, this.key] = console_link.split('/#key=');
  }

  async stop() {
    for (const client of this.#clients.splice(0)) client.end(true);
    this.#starter?.stdin.end();
    await this.#exited;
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

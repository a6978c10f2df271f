// A test client on top of MQTT.js: each operation waits for the broker's response.

"use strict";

const fs = require("node:fs");
const { once } = require("node:events");
const mqtt = require("mqtt");

// Generous, because it only needs to detect hangs.
const TIMEOUT_MS = 60_000;

const SCHEMES = { tcp: "mqtt", tls: "mqtts", ws: "ws", wss: "wss" };

async function withTimeout(description, promise) {
  let timer;
  const timeout = new Promise((_, reject) => {
    timer = setTimeout(() => reject(new Error(`no ${description} within a minute`)), TIMEOUT_MS);
  });
  try {
    return await Promise.race([promise, timeout]);
  } finally {
    clearTimeout(timer);
  }
}

// Connection settings for the cluster under test, which has one port per node.
class Broker {
  // `options` are the parsed command-line arguments. `--port` is given once per node, so
  // `options.port` is an array.
  constructor(options) {
    const path = options.transport.startsWith("ws") ? "/mqtt" : "";
    const scheme = SCHEMES[options.transport];
    this.urls = options.port.map((port) => `${scheme}://127.0.0.1:${port}${path}`);
    this.ca = fs.readFileSync(options.ca);
    this.isV5 = options.version === "5.0";
  }

  // Connects a client and waits for its CONNACK. `options` may set `clean` (Clean Start), `expiryS`
  // (the session expiry interval in seconds), `will` and `properties` (of the CONNECT).
  async client(clientId, options = {}) {
    const properties = { ...options.properties };
    if (options.expiryS !== undefined) {
      properties.sessionExpiryInterval = options.expiryS;
    }
    // The cluster has two nodes. The ID's length selects one, so a client always reconnects to the
    // same node.
    const client = mqtt.connect(this.urls[clientId.length % 2], {
      clientId,
      clean: options.clean ?? true,
      protocolVersion: this.isV5 ? 5 : 4,
      properties: this.isV5 ? properties : undefined,
      will: options.will,
      ca: this.ca,
      rejectUnauthorized: true,
      // Never reconnect automatically.
      reconnectPeriod: 0,
      connectTimeout: TIMEOUT_MS,
    });
    const wrapper = new Client(client);
    [wrapper.connack] = await withTimeout("CONNACK", once(client, "connect"));
    wrapper.sessionPresent = wrapper.connack.sessionPresent;
    return wrapper;
  }
}

class Client {
  constructor(client) {
    this.mqtt = client;
    // Messages that have arrived but that `receive` has not yet returned.
    this.messages = [];
    // Callbacks that wake the `receive` calls waiting for a message.
    this.waiters = [];
    // The reason code of the broker's DISCONNECT, if it sent one.
    this.disconnectCode = null;
    client.on("message", (topic, payload, packet) => {
      this.messages.push({ ...packet, topic, payload });
      this.waiters.shift()?.();
    });
    client.on("disconnect", (packet) => {
      this.disconnectCode = packet.reasonCode;
    });
    // Record the reason code of the latest PUBACK or PUBREC, for `publish` to return. A packet
    // without one, as in MQTT 3.1.1, means success (0).
    client.on("packetreceive", (packet) => {
      if (packet.cmd === "puback" || packet.cmd === "pubrec") {
        this.publishCode = packet.reasonCode ?? 0;
      }
    });
    this.closed = once(client, "close");
  }

  // Returns the SUBACK reason code: the granted QoS, or an error code.
  async subscribe(topic, qos = 0, options = {}) {
    const granted = await withTimeout(
      "SUBACK",
      this.mqtt.subscribeAsync(topic, { qos, ...options }),
    );
    return granted[0].qos;
  }

  // Returns the reason codes of an MQTT 5.0 UNSUBACK, which MQTT.js calls `granted`.
  async unsubscribe(topic) {
    const packet = await withTimeout("UNSUBACK", this.mqtt.unsubscribeAsync(topic));
    return packet.granted;
  }

  // Returns the reason code of the acknowledgement, for QoS 1 and 2.
  async publish(topic, payload, options = {}) {
    this.publishCode = null;
    const published = this.mqtt.publishAsync(topic, payload, { qos: 1, ...options });
    await withTimeout("acknowledgement", published);
    return this.publishCode;
  }

  // Publishes all payloads back to back, then waits for all acknowledgements.
  async publishAll(topic, payloads, qos) {
    const published = payloads.map((payload) => this.mqtt.publishAsync(topic, payload, { qos }));
    await withTimeout("acknowledgements", Promise.all(published));
  }

  async receive() {
    if (this.messages.length === 0) {
      await withTimeout("message", new Promise((resolve) => this.waiters.push(resolve)));
    }
    return this.messages.shift();
  }

  // Receives until a message with `payload` arrives, and returns the payloads before it.
  async receiveUntil(payload) {
    const preceding = [];
    for (;;) {
      const message = await this.receive();
      if (message.payload.toString() === payload) {
        return preceding;
      }
      preceding.push(message.payload.toString());
    }
  }

  // Waits for the broker to close the connection, and returns its reason code, if any.
  async waitClosed() {
    await withTimeout("disconnect", this.closed);
    return this.disconnectCode;
  }

  async disconnect() {
    await withTimeout("disconnect", this.mqtt.endAsync());
  }

  // Destroys the connection without a DISCONNECT or a WebSocket close.
  async kill() {
    this.mqtt.stream.destroy();
    await withTimeout("disconnect", this.closed);
  }
}

module.exports = { Broker };

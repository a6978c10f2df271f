// Scenarios for MQTT 5.0 features, run with MQTT.js.
//
// Scenarios share a cluster, so each puts a unique `prefix` in its topics and client IDs. To show
// that a message is not delivered, they publish an `end` marker and check what precedes it.
//
// `broker.client` connects with the given client ID. `subscribe` takes a filter and a QoS, and
// `publish` defaults to QoS 1; both return the reason code. `receiveUntil` returns the payloads
// that precede the given one, and `kill` drops the connection without a DISCONNECT.
// `expectRetainedDeletion` receives the empty message that deletes a retained message.

"use strict";

const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { disconnectAll, expectRetainedDeletion } = require("./both_versions.js");

const NO_MATCHING_SUBSCRIBERS = 0x10;
const NO_SUBSCRIPTION_EXISTED = 0x11;

const scenarios = {
  async "message-properties"(broker, prefix) {
    const responder = await broker.client(`${prefix}-responder`);
    await responder.subscribe(`${prefix}/request`, 1);
    const caller = await broker.client(`${prefix}-caller`);
    await caller.subscribe(`${prefix}/response`, 1);
    const userProperties = { a: ["1", "2"], b: "", ключ: "значение" };
    const correlationData = Buffer.from(Array.from({ length: 256 }, (_, byte) => byte));
    await caller.publish(`${prefix}/request`, "wie spät?", {
      properties: {
        userProperties,
        correlationData,
        responseTopic: `${prefix}/response`,
        contentType: "text/plain",
        payloadFormatIndicator: true,
      },
    });
    const request = (await responder.receive()).properties;
    assert.deepEqual({ ...request.userProperties }, userProperties);
    assert.equal(request.contentType, "text/plain");
    assert.equal(request.payloadFormatIndicator, true);
    await responder.publish(request.responseTopic, "12", {
      properties: { correlationData: request.correlationData },
    });
    const response = await caller.receive();
    assert.deepEqual([response.topic, response.payload.toString()], [`${prefix}/response`, "12"]);
    assert.ok(response.properties.correlationData.equals(correlationData));
    assert.equal(response.properties.userProperties, undefined);
    await disconnectAll(responder, caller);
  },

  async "message-expiry"(broker, prefix) {
    const withExpiry = (messageExpiryInterval, retain = false) => ({
      retain,
      properties: { messageExpiryInterval },
    });
    const persistent = { clean: false, expiryS: 600 };
    const publisher = await broker.client(`${prefix}-publisher`);
    const will = { topic: `${prefix}-left`, payload: Buffer.from("gone"), qos: 1, retain: false };
    await publisher.subscribe(will.topic, 1);
    const subscriber = await broker.client(`${prefix}-away`, { ...persistent, will });
    await subscriber.subscribe(`${prefix}/#`, 1);
    await subscriber.kill();
    // Wait for the will. A message sent before the broker notices the disconnect is in flight,
    // and would be retransmitted even after it has expired.
    await publisher.receive();
    await publisher.publish(`${prefix}/a`, "brief", withExpiry(1));
    await publisher.publish(`${prefix}/a`, "long", withExpiry(500));
    await publisher.publish(`${prefix}/r`, "brief", withExpiry(1, true));
    await sleep(2_500);
    const resumed = await broker.client(`${prefix}-away`, persistent);
    const message = await resumed.receive();
    assert.equal(message.payload.toString(), "long");
    const remainingS = message.properties.messageExpiryInterval;
    assert.ok(remainingS > 0 && remainingS <= 498, `${remainingS}`);
    const lateSubscriber = await broker.client(`${prefix}-late`);
    await lateSubscriber.subscribe(`${prefix}/#`, 1);
    await publisher.publish(`${prefix}/a`, "end");
    for (const client of [resumed, lateSubscriber]) {
      assert.deepEqual(await client.receiveUntil("end"), []);
    }
    await disconnectAll(publisher, resumed, lateSubscriber);
  },

  async "subscription-identifiers"(broker, prefix) {
    const client = await broker.client(prefix);
    const withIdentifier = (subscriptionIdentifier) => ({ properties: { subscriptionIdentifier } });
    await client.subscribe(`${prefix}/#`, 0, withIdentifier(7));
    // The largest identifier that MQTT allows.
    await client.subscribe(`${prefix}/a`, 1, withIdentifier(268_435_455));
    await client.publish(`${prefix}/a`, "x");
    const message = await client.receive();
    const identifiers = new Set(message.properties.subscriptionIdentifier);
    assert.deepEqual(identifiers, new Set([7, 268_435_455]));
    assert.equal(message.qos, 1);
    await client.publish(`${prefix}/b`, "x");
    assert.equal((await client.receive()).properties.subscriptionIdentifier, 7);
    await disconnectAll(client);
  },

  async "no-local"(broker, prefix) {
    const client = await broker.client(prefix);
    const other = await broker.client(`${prefix}-other`);
    assert.equal(await client.subscribe(`${prefix}/a`, 1, { nl: true }), 1);
    await client.publish(`${prefix}/a`, "own");
    await other.publish(`${prefix}/a`, "other's");
    assert.equal((await client.receive()).payload.toString(), "other's");
    await disconnectAll(client, other);
  },

  async "retain-handling"(broker, prefix) {
    // The values of the Retain Handling option (`rh`), which says when a subscription is sent the
    // retained messages.
    const always = 0;
    const ifNew = 1;
    const never = 2;
    const client = await broker.client(prefix);
    await client.publish(`${prefix}/a`, "kept", { retain: true });
    const subscribe = async (rh) => {
      assert.equal(await client.subscribe(`${prefix}/+`, 1, { rh }), 1);
      await client.publish(`${prefix}/b`, "end");
      return client.receiveUntil("end");
    };
    assert.deepEqual(await subscribe(never), []);
    assert.deepEqual(await subscribe(ifNew), []);
    assert.deepEqual(await subscribe(always), ["kept"]);
    assert.deepEqual(await subscribe(always), ["kept"]);
    assert.deepEqual(await client.unsubscribe(`${prefix}/+`), [0]);
    assert.deepEqual(await subscribe(ifNew), ["kept"]);
    await client.publish(`${prefix}/a`, "", { retain: true });
    await expectRetainedDeletion(client);
    await disconnectAll(client);
  },

  async "retain-as-published"(broker, prefix) {
    const client = await broker.client(prefix);
    await client.subscribe(`${prefix}/a`, 1, { rap: true });
    await client.publish(`${prefix}/a`, "kept", { retain: true });
    await client.publish(`${prefix}/a`, "not retained");
    const flags = [(await client.receive()).retain, (await client.receive()).retain];
    assert.deepEqual(flags, [true, false]);
    await client.publish(`${prefix}/a`, "", { retain: true });
    await expectRetainedDeletion(client);
    await disconnectAll(client);
  },

  async "topic-alias-to-broker"(broker, prefix) {
    const subscriber = await broker.client(`${prefix}-subscriber`);
    await subscriber.subscribe(`${prefix}/#`, 1);
    const publisher = await broker.client(`${prefix}-publisher`);
    assert.ok(publisher.connack.properties.topicAliasMaximum >= 2);
    // Each step is a last topic level and an alias. An empty level sends the alias alone, and a
    // non-empty one assigns or reassigns the alias.
    const steps = [["a", 1], ["", 1], ["b", 2], ["", 2], ["c", 1], ["", 1]];
    for (const [level, topicAlias] of steps) {
      const topic = level === "" ? "" : `${prefix}/${level}`;
      await publisher.publish(topic, "x", { properties: { topicAlias } });
    }
    for (const level of "aabbcc") {
      assert.equal((await subscriber.receive()).topic, `${prefix}/${level}`);
    }
    await disconnectAll(subscriber, publisher);
  },

  async "topic-alias-to-client"(broker, prefix) {
    const properties = { topicAliasMaximum: 2 };
    const subscriber = await broker.client(`${prefix}-subscriber`, { properties });
    await subscriber.subscribe(`${prefix}/#`, 1);
    const publisher = await broker.client(`${prefix}-publisher`);
    for (const level of "abcabc") {
      await publisher.publish(`${prefix}/${level}`, "x");
    }
    const aliases = new Set();
    for (const level of "abcabc") {
      const message = await subscriber.receive();
      assert.equal(message.topic, `${prefix}/${level}`);
      aliases.add(message.properties?.topicAlias);
    }
    aliases.delete(undefined);
    assert.deepEqual([...aliases].sort(), [1, 2]);
    await disconnectAll(subscriber, publisher);
  },

  async "reason-codes"(broker, prefix) {
    const client = await broker.client(prefix);
    for (const qos of [1, 2]) {
      const code = await client.publish(`${prefix}/a`, "x", { qos });
      assert.equal(code, NO_MATCHING_SUBSCRIBERS);
    }
    assert.deepEqual(await client.unsubscribe(`${prefix}/a`), [NO_SUBSCRIPTION_EXISTED]);
    assert.equal(await client.subscribe(`${prefix}/a`, 2), 2);
    for (const qos of [1, 2]) {
      assert.equal(await client.publish(`${prefix}/a`, "x", { qos }), 0);
      assert.equal((await client.receive()).qos, qos);
    }
    assert.deepEqual(await client.unsubscribe(`${prefix}/a`), [0]);
    await disconnectAll(client);
  },

  async "will-properties"(broker, prefix) {
    const watcher = await broker.client(`${prefix}-watcher`);
    await watcher.subscribe(`${prefix}/#`, 1);
    const connectWithWill = (number, willDelayInterval) =>
      broker.client(`${prefix}-will-owner-${number}`, {
        clean: false,
        expiryS: 600,
        will: {
          topic: `${prefix}/will-${number}`,
          payload: Buffer.from("gone"),
          qos: 1,
          retain: false,
          properties: {
            willDelayInterval,
            userProperties: { why: "killed" },
            contentType: "text/plain",
          },
        },
      });
    // A client that resumes its session within the will delay cancels the will.
    let resumed = await connectWithWill(1, 600);
    await resumed.kill();
    resumed = await connectWithWill(1, 600);
    assert.equal(resumed.sessionPresent, true);
    // A client that stays away has its will published after the delay, here 3 seconds.
    const crashed = await connectWithWill(2, 3);
    const killedAt = Date.now();
    await crashed.kill();
    const message = await watcher.receive();
    assert.deepEqual([message.topic, message.payload.toString()], [`${prefix}/will-2`, "gone"]);
    assert.deepEqual({ ...message.properties.userProperties }, { why: "killed" });
    assert.equal(message.properties.contentType, "text/plain");
    const waitedMs = Date.now() - killedAt;
    assert.ok(waitedMs > 2_000, `${waitedMs} ms`);
    await disconnectAll(watcher, resumed);
  },

  async "assigned-client-id"(broker) {
    const clients = [await broker.client(""), await broker.client("")];
    const ids = clients.map((client) => client.connack.properties.assignedClientIdentifier);
    assert.ok(ids[0] && ids[1] && ids[0] !== ids[1], `${ids}`);
    await disconnectAll(...clients);
  },
};

module.exports = { scenarios };

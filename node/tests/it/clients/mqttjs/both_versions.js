// Scenarios common to MQTT 3.1.1 and 5.0, run with MQTT.js.
//
// Scenarios share a cluster, so each puts a unique `prefix` in its topics and client IDs. To show
// that a message is not delivered, they publish an `end` marker and check what precedes it.
//
// `broker.client(id, options)` connects a client; the option `expiryS` is the Session Expiry
// Interval. The client's `publish` defaults to QoS 1, `subscribe` returns the granted QoS,
// `receiveUntil(payload)` returns the payloads that arrive before that one, and `kill` drops the
// connection without a DISCONNECT.

"use strict";

const assert = require("node:assert/strict");

const PAYLOADS = [
  Buffer.alloc(0),
  Buffer.from("x"),
  Buffer.from(Array.from({ length: 256 }, (_, byte) => byte)),
  Buffer.alloc(900_000, "0123456789"),
];
const SESSION_TAKEN_OVER = 0x8e;

async function roundTrip(broker, prefix, qos) {
  const subscriber = await broker.client(`${prefix}-subscriber`);
  const qos0Subscriber = await broker.client(`${prefix}-lower`);
  const publisher = await broker.client(`${prefix}-publisher`);
  assert.equal(await subscriber.subscribe(`${prefix}/+`, qos), qos);
  assert.equal(await qos0Subscriber.subscribe(`${prefix}/+`, 0), 0);
  for (const payload of PAYLOADS) {
    await publisher.publish(`${prefix}/a`, payload, { qos });
  }
  for (const [receiver, grantedQos] of [[subscriber, qos], [qos0Subscriber, 0]]) {
    for (const payload of PAYLOADS) {
      const message = await receiver.receive();
      assert.equal(message.topic, `${prefix}/a`);
      assert.equal(message.qos, grantedQos);
      assert.deepEqual([message.retain, message.dup], [false, false]);
      assert.ok(message.payload.equals(payload), `${message.payload.length} bytes`);
    }
  }
  await disconnectAll(subscriber, qos0Subscriber, publisher);
}

// Receives, on each client, the empty message that deletes a retained message.
async function expectRetainedDeletion(...clients) {
  for (const client of clients) {
    assert.equal((await client.receive()).payload.length, 0);
  }
}

// MQTT.js fails if a message arrives while it is disconnecting, so callers must first receive all
// outstanding messages.
async function disconnectAll(...clients) {
  for (const client of clients) {
    await client.disconnect();
  }
}

const scenarios = {
  "qos-0": (broker, prefix) => roundTrip(broker, prefix, 0),
  "qos-1": (broker, prefix) => roundTrip(broker, prefix, 1),
  "qos-2": (broker, prefix) => roundTrip(broker, prefix, 2),

  async burst(broker, prefix) {
    const subscriber = await broker.client(`${prefix}-subscriber`);
    const publisher = await broker.client(`${prefix}-publisher`);
    const sent = Array.from({ length: 300 }, (_, number) => String(number));
    for (const qos of [0, 1, 2]) {
      const topic = `${prefix}/${qos}`;
      await subscriber.subscribe(topic, qos);
      await publisher.publishAll(topic, sent, qos);
      for (const payload of sent) {
        const message = await subscriber.receive();
        assert.equal(message.payload.toString(), payload);
        assert.deepEqual([message.topic, message.qos], [topic, qos]);
      }
    }
    await publisher.publish(`${prefix}/2`, "end", { qos: 2 });
    assert.deepEqual(await subscriber.receiveUntil("end"), []);
    await disconnectAll(subscriber, publisher);
  },

  async retained(broker, prefix) {
    const publisher = await broker.client(`${prefix}-publisher`);
    const watcher = await broker.client(`${prefix}-watcher`);
    await watcher.subscribe(`${prefix}/#`, 1);
    for (const payload of ["old", "kept"]) {
      await publisher.publish(`${prefix}/a`, payload, { retain: true });
      const liveMessage = await watcher.receive();
      assert.deepEqual([liveMessage.payload.toString(), liveMessage.retain], [payload, false]);
    }
    const lateSubscriber = await broker.client(`${prefix}-late`);
    await lateSubscriber.subscribe(`${prefix}/+`, 1);
    const stored = await lateSubscriber.receive();
    assert.deepEqual([stored.topic, stored.payload.toString()], [`${prefix}/a`, "kept"]);
    assert.deepEqual([stored.qos, stored.retain], [1, true]);
    await publisher.publish(`${prefix}/a`, "", { retain: true });
    await expectRetainedDeletion(watcher, lateSubscriber);
    const lastSubscriber = await broker.client(`${prefix}-later`);
    await lastSubscriber.subscribe(`${prefix}/+`, 1);
    await publisher.publish(`${prefix}/a`, "end");
    for (const client of [watcher, lateSubscriber, lastSubscriber]) {
      assert.deepEqual(await client.receiveUntil("end"), []);
    }
    await disconnectAll(publisher, watcher, lateSubscriber, lastSubscriber);
  },

  async will(broker, prefix) {
    const watcher = await broker.client(`${prefix}-watcher`);
    await watcher.subscribe(`${prefix}/will`, 1);
    const will = { topic: `${prefix}/will`, payload: Buffer.from("gone"), qos: 1, retain: true };
    const willOwner = await broker.client(`${prefix}-will-owner`, { will });
    await willOwner.kill();
    const message = await watcher.receive();
    assert.deepEqual([message.payload.toString(), message.qos, message.retain], ["gone", 1, false]);
    const lateSubscriber = await broker.client(`${prefix}-late`);
    await lateSubscriber.subscribe(`${prefix}/will`, 1);
    assert.equal((await lateSubscriber.receive()).retain, true);
    await lateSubscriber.publish(`${prefix}/will`, "", { retain: true });
    await expectRetainedDeletion(watcher, lateSubscriber);
    await disconnectAll(watcher, lateSubscriber);
  },

  async "no-will-after-disconnect"(broker, prefix) {
    const watcher = await broker.client(`${prefix}-watcher`);
    await watcher.subscribe(`${prefix}/#`, 1);
    const will = { topic: `${prefix}/will`, payload: Buffer.from("gone"), qos: 1, retain: false };
    await disconnectAll(await broker.client(`${prefix}-will-owner`, { will }));
    // The broker accepts this client ID again only after it has finished with the previous
    // connection, so a will would arrive before `end`.
    const willOwner = await broker.client(`${prefix}-will-owner`);
    await willOwner.publish(`${prefix}/end`, "end");
    assert.deepEqual(await watcher.receiveUntil("end"), []);
    await disconnectAll(watcher, willOwner);
  },

  async "session-resume"(broker, prefix) {
    const publisher = await broker.client(`${prefix}-publisher`);
    const connectPersistent = () =>
      broker.client(`${prefix}-durable`, { clean: false, expiryS: 600 });
    let subscriber = await connectPersistent();
    assert.equal(subscriber.sessionPresent, false);
    for (const qos of [1, 2]) {
      assert.equal(await subscriber.subscribe(`${prefix}/${qos}`, qos), qos);
    }
    for (const closeMethod of ["disconnect", "kill"]) {
      await subscriber[closeMethod]();
      const sent = [0, 1, 2].map((number) => `${closeMethod} ${number}`);
      for (const payload of sent) {
        for (const qos of [1, 2]) {
          await publisher.publish(`${prefix}/${qos}`, payload, { qos });
        }
      }
      subscriber = await connectPersistent();
      assert.equal(subscriber.sessionPresent, true);
      const received = [];
      while (received.length < 2 * sent.length) {
        received.push(await subscriber.receive());
      }
      for (const qos of [1, 2]) {
        const onTopic = received.filter((message) => message.topic === `${prefix}/${qos}`);
        assert.deepEqual(onTopic.map((message) => message.payload.toString()), sent);
        assert.ok(onTopic.every((message) => message.qos === qos));
      }
    }
    await subscriber.disconnect();
    // A clean start, which is the default, discards the session and its subscriptions.
    const cleanClient = await broker.client(`${prefix}-durable`);
    assert.equal(cleanClient.sessionPresent, false);
    await publisher.publish(`${prefix}/1`, "not delivered");
    await cleanClient.subscribe(`${prefix}/end`, 1);
    await publisher.publish(`${prefix}/end`, "end");
    assert.deepEqual(await cleanClient.receiveUntil("end"), []);
    await disconnectAll(publisher, cleanClient);
  },

  async "shared-subscription"(broker, prefix) {
    const members = [await broker.client(`${prefix}-0`), await broker.client(`${prefix}-1`)];
    for (const member of members) {
      assert.equal(await member.subscribe(`$share/${prefix}/${prefix}/t`, 1), 1);
      await member.subscribe(`${prefix}/end`, 1);
    }
    const publisher = await broker.client(`${prefix}-publisher`);
    const sent = Array.from({ length: 20 }, (_, number) => String(number).padStart(2, "0"));
    for (const payload of sent) {
      await publisher.publish(`${prefix}/t`, payload);
    }
    await publisher.publish(`${prefix}/end`, "end");
    const received = [await members[0].receiveUntil("end"), await members[1].receiveUntil("end")];
    assert.deepEqual(received.flat().sort(), sent);
    assert.ok(
      received.every((share) => share.length > 0),
      `a member received nothing: ${received}`,
    );
    // Once the first member is gone, the second receives every message.
    await members[0].disconnect();
    // Connect with the first member's client ID to be sure that it is gone: the broker accepts the
    // ID only after it has finished with the previous connection.
    await disconnectAll(await broker.client(`${prefix}-0`));
    for (const payload of sent) {
      await publisher.publish(`${prefix}/t`, payload);
    }
    for (const payload of sent) {
      assert.equal((await members[1].receive()).payload.toString(), payload);
    }
    await disconnectAll(members[1], publisher);
  },

  async "take-over"(broker, prefix) {
    const first = await broker.client(prefix);
    const second = await broker.client(prefix);
    // The reason code of the broker's DISCONNECT, or null in MQTT 3.1.1, where it sends none.
    const code = await first.waitClosed();
    assert.equal(code, broker.isV5 ? SESSION_TAKEN_OVER : null);
    await second.subscribe(`${prefix}/a`, 1);
    await second.publish(`${prefix}/a`, "here");
    assert.equal((await second.receive()).payload.toString(), "here");
    await disconnectAll(second);
  },
};

module.exports = { disconnectAll, scenarios, expectRetainedDeletion };

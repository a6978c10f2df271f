"""Scenarios common to MQTT 3.1.1 and 5.0, run with paho-mqtt.

Scenarios share a cluster, so each puts a unique `prefix` in its topics and client IDs. To show
that a message is not delivered, they publish an `end` marker and check what precedes it.
"""

from check import equal

# `equal` asserts equality. `broker.client` returns a connected client; `clean` is Clean Start (true
# by default), and `expiry_s` the Session Expiry Interval. The client's `publish` defaults to QoS 1,
# `subscribe` returns the granted QoS, `receive_until(payload)` returns the messages that arrive
# before that payload, and `kill` closes the socket without a DISCONNECT.

PAYLOADS = [b"", b"x", bytes(range(256)), b"0123456789" * 90_000]
SESSION_TAKEN_OVER = 0x8E


def round_trip(broker, prefix, qos):
    subscriber = broker.client(f"{prefix}-subscriber")
    publisher = broker.client(f"{prefix}-publisher")
    equal(subscriber.subscribe(f"{prefix}/+", qos), qos)
    qos0_subscriber = broker.client(f"{prefix}-lower")
    equal(qos0_subscriber.subscribe(f"{prefix}/+", 0), 0)
    for payload in PAYLOADS:
        publisher.publish(f"{prefix}/a", payload, qos)
    for receiver, granted_qos in [(subscriber, qos), (qos0_subscriber, 0)]:
        for payload in PAYLOADS:
            message = receiver.receive()
            equal((message.topic, message.qos), (f"{prefix}/a", granted_qos))
            equal((message.retain, message.dup), (False, False))
            assert message.payload == payload, f"{len(message.payload)} bytes"
    for client in [subscriber, qos0_subscriber, publisher]:
        client.disconnect()


def qos_0(broker, prefix):
    round_trip(broker, prefix, 0)


def qos_1(broker, prefix):
    round_trip(broker, prefix, 1)


def qos_2(broker, prefix):
    round_trip(broker, prefix, 2)


def burst(broker, prefix):
    subscriber = broker.client(f"{prefix}-subscriber")
    publisher = broker.client(f"{prefix}-publisher")
    sent = [b"%03d" % number for number in range(300)]
    for qos in [0, 1, 2]:
        topic = f"{prefix}/{qos}"
        subscriber.subscribe(topic, qos)
        publisher.publish_all(topic, sent, qos)
        received = [subscriber.receive() for _ in sent]
        equal([message.payload for message in received], sent)
        assert all((message.topic, message.qos) == (topic, qos) for message in received)
    publisher.publish(topic, b"end", 2)
    equal(subscriber.receive_until(b"end"), [])
    for client in [subscriber, publisher]:
        client.disconnect()


def retained(broker, prefix):
    publisher = broker.client(f"{prefix}-publisher")
    watcher = broker.client(f"{prefix}-watcher")
    watcher.subscribe(f"{prefix}/#", 1)
    for payload in [b"old", b"kept"]:
        publisher.publish(f"{prefix}/a", payload, 1, retain=True)
        live_message = watcher.receive()
        equal((live_message.payload, live_message.retain), (payload, False))
    late_subscriber = broker.client(f"{prefix}-late")
    late_subscriber.subscribe(f"{prefix}/+", 1)
    retained_message = late_subscriber.receive()
    equal((retained_message.topic, retained_message.payload), (f"{prefix}/a", b"kept"))
    equal((retained_message.qos, retained_message.retain), (1, True))
    # An empty payload deletes the retained message, and still reaches the current subscribers.
    publisher.publish(f"{prefix}/a", b"", 1, retain=True)
    equal((late_subscriber.receive().payload, watcher.receive().payload), (b"", b""))
    last_subscriber = broker.client(f"{prefix}-later")
    last_subscriber.subscribe(f"{prefix}/+", 1)
    publisher.publish(f"{prefix}/a", b"end")
    equal(last_subscriber.receive_until(b"end"), [])
    for client in [publisher, watcher, late_subscriber, last_subscriber]:
        client.disconnect()


def will(broker, prefix):
    watcher = broker.client(f"{prefix}-watcher")
    watcher.subscribe(f"{prefix}/will", 1)
    will_owner = broker.client(
        f"{prefix}-will-owner",
        will={"topic": f"{prefix}/will", "payload": b"gone", "qos": 1, "retain": True},
    )
    will_owner.kill()
    message = watcher.receive()
    equal((message.payload, message.qos, message.retain), (b"gone", 1, False))
    late_subscriber = broker.client(f"{prefix}-late")
    late_subscriber.subscribe(f"{prefix}/will", 1)
    equal(late_subscriber.receive().retain, True)
    late_subscriber.publish(f"{prefix}/will", b"", 1, retain=True)
    for client in [watcher, late_subscriber]:
        client.disconnect()


def no_will_after_disconnect(broker, prefix):
    watcher = broker.client(f"{prefix}-watcher")
    watcher.subscribe(f"{prefix}/#", 1)
    will_owner = broker.client(
        f"{prefix}-will-owner", will={"topic": f"{prefix}/will", "payload": b"gone", "qos": 1}
    )
    will_owner.disconnect()
    # The broker accepts this client ID again only after it has finished with the previous
    # connection, so a will would arrive before `end`.
    will_owner = broker.client(f"{prefix}-will-owner")
    will_owner.publish(f"{prefix}/end", b"end")
    equal(watcher.receive_until(b"end"), [])
    for client in [watcher, will_owner]:
        client.disconnect()


def session_resume(broker, prefix):
    publisher = broker.client(f"{prefix}-publisher")

    def connect_persistent():
        return broker.client(f"{prefix}-durable", clean=False, expiry_s=600)

    subscriber = connect_persistent()
    equal(subscriber.session_present, False)
    for qos in [1, 2]:
        equal(subscriber.subscribe(f"{prefix}/{qos}", qos), qos)
    for close_method in ["disconnect", "kill"]:
        getattr(subscriber, close_method)()
        sent = [f"{close_method} {number}".encode() for number in range(3)]
        for payload in sent:
            for qos in [1, 2]:
                publisher.publish(f"{prefix}/{qos}", payload, qos)
        subscriber = connect_persistent()
        equal(subscriber.session_present, True)
        received = [subscriber.receive() for _ in range(2 * len(sent))]
        for qos in [1, 2]:
            on_topic = [message for message in received if message.topic == f"{prefix}/{qos}"]
            equal([message.payload for message in on_topic], sent)
            assert all(message.qos == qos for message in on_topic)
    subscriber.disconnect()
    clean_client = broker.client(f"{prefix}-durable", clean=True)
    equal(clean_client.session_present, False)
    publisher.publish(f"{prefix}/1", b"not delivered")
    clean_client.subscribe(f"{prefix}/end", 1)
    publisher.publish(f"{prefix}/end", b"end")
    equal(clean_client.receive_until(b"end"), [])
    for client in [publisher, clean_client]:
        client.disconnect()


def shared_subscription(broker, prefix):
    members = [broker.client(f"{prefix}-{number}") for number in range(2)]
    for member in members:
        equal(member.subscribe(f"$share/{prefix}/{prefix}/t", 1), 1)
        member.subscribe(f"{prefix}/end", 1)
    publisher = broker.client(f"{prefix}-publisher")
    sent = [b"%02d" % number for number in range(20)]
    for payload in sent:
        publisher.publish(f"{prefix}/t", payload)
    publisher.publish(f"{prefix}/end", b"end")
    received = [[message.payload for message in member.receive_until(b"end")] for member in members]
    equal(sorted(received[0] + received[1]), sent)
    assert all(received), f"a member received nothing: {received}"
    # Once the first member is gone, the second receives every message.
    members[0].disconnect()
    # Connect with the first member's client ID to be sure that it is gone: the broker accepts the
    # ID only after it has finished with the previous connection.
    broker.client(f"{prefix}-0").disconnect()
    for payload in sent:
        publisher.publish(f"{prefix}/t", payload)
    equal([members[1].receive().payload for _ in sent], sent)
    for client in [members[1], publisher]:
        client.disconnect()


def take_over(broker, prefix):
    first = broker.client(prefix)
    second = broker.client(prefix)
    code = first.wait_closed()
    if broker.is_v5:
        equal(code, SESSION_TAKEN_OVER)
    second.subscribe(f"{prefix}/a", 1)
    second.publish(f"{prefix}/a", b"here")
    equal(second.receive().payload, b"here")
    second.disconnect()

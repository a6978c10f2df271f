"""Scenarios for MQTT 5.0 features, run with paho-mqtt.

Scenarios share a cluster, so each puts a unique `prefix` in its topics and client IDs. To show
that a message is not delivered, they publish an `end` marker and check what precedes it.
"""

import time

from paho.mqtt.subscribeoptions import SubscribeOptions

from check import equal
from client import properties

# `broker.client` returns a connected client; `clean` is Clean Start, and `expiry_s` the Session
# Expiry Interval. The client's `subscribe` and `publish` take the QoS as their last positional
# argument and MQTT properties as capitalised keywords. They wait for the acknowledgement and return
# its reason code; `unsubscribe` returns a list of codes. `receive_until(payload)` returns the
# messages that arrive before that payload, and `kill` closes the socket without a DISCONNECT.

NO_MATCHING_SUBSCRIBERS = 0x10
NO_SUBSCRIPTION_EXISTED = 0x11


def message_properties(broker, prefix):
    responder = broker.client(f"{prefix}-responder")
    responder.subscribe(f"{prefix}/request", 1)
    caller = broker.client(f"{prefix}-caller")
    caller.subscribe(f"{prefix}/response", 1)
    user_properties = [("a", "1"), ("b", ""), ("a", "2"), ("ключ", "значение")]
    caller.publish(
        f"{prefix}/request",
        "wie spät?".encode(),
        UserProperty=user_properties,
        ResponseTopic=f"{prefix}/response",
        CorrelationData=bytes(range(256)),
        ContentType="text/plain",
        PayloadFormatIndicator=1,
    )
    request = responder.receive().properties
    equal(request.UserProperty, user_properties)
    equal((request.ContentType, request.PayloadFormatIndicator), ("text/plain", 1))
    responder.publish(request.ResponseTopic, b"12", CorrelationData=request.CorrelationData)
    response = caller.receive()
    equal((response.topic, response.payload), (f"{prefix}/response", b"12"))
    equal(response.properties.CorrelationData, bytes(range(256)))
    assert not hasattr(response.properties, "UserProperty"), response.properties
    for client in [responder, caller]:
        client.disconnect()


def message_expiry(broker, prefix):
    publisher = broker.client(f"{prefix}-publisher")
    will = {"topic": f"{prefix}-left", "payload": b"gone", "qos": 1}
    publisher.subscribe(will["topic"], 1)
    subscriber = broker.client(f"{prefix}-away", clean=False, expiry_s=600, will=will)
    subscriber.subscribe(f"{prefix}/#", 1)
    subscriber.kill()
    # Wait for the will, which shows that the broker has noticed the disconnect. A message published
    # earlier would count as in flight, and would be retransmitted even after it has expired.
    publisher.receive()
    publisher.publish(f"{prefix}/a", b"brief", MessageExpiryInterval=1)
    publisher.publish(f"{prefix}/a", b"long", MessageExpiryInterval=500)
    publisher.publish(f"{prefix}/r", b"brief", retain=True, MessageExpiryInterval=1)
    time.sleep(2.5)
    resumed = broker.client(f"{prefix}-away", clean=False, expiry_s=600)
    message = resumed.receive()
    equal(message.payload, b"long")
    # The broker must subtract the time, at least 2 seconds, for which it held the message.
    remaining_s = message.properties.MessageExpiryInterval
    assert 0 < remaining_s <= 498, remaining_s
    late_subscriber = broker.client(f"{prefix}-late")
    late_subscriber.subscribe(f"{prefix}/#", 1)
    publisher.publish(f"{prefix}/a", b"end")
    for client in [resumed, late_subscriber]:
        equal(client.receive_until(b"end"), [])
    for client in [publisher, resumed, late_subscriber]:
        client.disconnect()


def subscription_identifiers(broker, prefix):
    client = broker.client(prefix)
    client.subscribe(f"{prefix}/#", 0, SubscriptionIdentifier=7)
    # This is the largest valid Subscription Identifier.
    client.subscribe(f"{prefix}/a", 1, SubscriptionIdentifier=268_435_455)
    client.publish(f"{prefix}/a", b"x")
    message = client.receive()
    equal(sorted(message.properties.SubscriptionIdentifier), [7, 268_435_455])
    equal(message.qos, 1)
    client.publish(f"{prefix}/b", b"x")
    equal(client.receive().properties.SubscriptionIdentifier, [7])
    client.disconnect()


def no_local(broker, prefix):
    client = broker.client(prefix)
    other = broker.client(f"{prefix}-other")
    equal(client.subscribe(f"{prefix}/a", options=SubscribeOptions(qos=1, noLocal=True)), 1)
    client.publish(f"{prefix}/a", b"own")
    other.publish(f"{prefix}/a", b"other's")
    equal(client.receive().payload, b"other's")
    client.disconnect()
    other.disconnect()


def retain_handling(broker, prefix):
    client = broker.client(prefix)
    client.publish(f"{prefix}/a", b"kept", retain=True)

    # Subscribes with this Retain Handling option and returns the retained payloads that arrive.
    def subscribe(handling):
        options = SubscribeOptions(qos=1, retainHandling=handling)
        equal(client.subscribe(f"{prefix}/+", options=options), 1)
        client.publish(f"{prefix}/b", b"end")
        return [message.payload for message in client.receive_until(b"end")]

    equal(subscribe(SubscribeOptions.RETAIN_DO_NOT_SEND), [])
    equal(subscribe(SubscribeOptions.RETAIN_SEND_IF_NEW_SUB), [])
    equal(subscribe(SubscribeOptions.RETAIN_SEND_ON_SUBSCRIBE), [b"kept"])
    equal(subscribe(SubscribeOptions.RETAIN_SEND_ON_SUBSCRIBE), [b"kept"])
    equal(client.unsubscribe(f"{prefix}/+"), [0])
    equal(subscribe(SubscribeOptions.RETAIN_SEND_IF_NEW_SUB), [b"kept"])
    client.publish(f"{prefix}/a", b"", retain=True)
    client.disconnect()


def retain_as_published(broker, prefix):
    client = broker.client(prefix)
    options = SubscribeOptions(qos=1, retainAsPublished=True)
    client.subscribe(f"{prefix}/a", options=options)
    client.publish(f"{prefix}/a", b"kept", retain=True)
    client.publish(f"{prefix}/a", b"not retained")
    equal([client.receive().retain for _ in range(2)], [True, False])
    client.publish(f"{prefix}/a", b"", retain=True)
    client.disconnect()


def topic_alias_to_broker(broker, prefix):
    subscriber = broker.client(f"{prefix}-subscriber")
    subscriber.subscribe(f"{prefix}/#", 1)
    publisher = broker.client(f"{prefix}-publisher")
    assert publisher.connack_properties.TopicAliasMaximum >= 2
    # Each step gives the last level of the topic and an alias. If the level is empty, the PUBLISH
    # has no topic, only the alias.
    steps = [("a", 1), ("", 1), ("b", 2), ("", 2), ("c", 1), ("", 1)]
    for level, alias in steps:
        topic = f"{prefix}/{level}" if level else ""
        publisher.publish(topic, b"x", TopicAlias=alias)
    received = [subscriber.receive().topic for _ in steps]
    equal(received, [f"{prefix}/{level}" for level in "aabbcc"])
    for client in [subscriber, publisher]:
        client.disconnect()


def topic_alias_to_client(broker, prefix):
    subscriber = broker.client(f"{prefix}-subscriber", TopicAliasMaximum=2)
    subscriber.subscribe(f"{prefix}/#", 1)
    publisher = broker.client(f"{prefix}-publisher")
    topics = [f"{prefix}/{level}" for level in "abcabc"]
    for topic in topics:
        publisher.publish(topic, b"x")
    # paho does not resolve topic aliases, so resolve them here.
    aliases, received = {}, []
    for _ in topics:
        message = subscriber.receive()
        alias = getattr(message.properties, "TopicAlias", None)
        if message.topic:
            aliases[alias] = message.topic
        received.append(message.topic or aliases[alias])
    equal(received, topics)
    equal(sorted(alias for alias in aliases if alias is not None), [1, 2])
    for client in [subscriber, publisher]:
        client.disconnect()


def reason_codes(broker, prefix):
    client = broker.client(prefix)
    # No Matching Subscribers is checked only at QoS 1. At QoS 2 it is in the PUBREC, but paho
    # reports the code of the PUBCOMP.
    equal(client.publish(f"{prefix}/a", b"x", 1), NO_MATCHING_SUBSCRIBERS)
    equal(client.unsubscribe(f"{prefix}/a"), [NO_SUBSCRIPTION_EXISTED])
    equal(client.subscribe(f"{prefix}/a", 2), 2)
    for qos in [1, 2]:
        equal(client.publish(f"{prefix}/a", b"x", qos), 0)
        equal(client.receive().qos, qos)
    equal(client.unsubscribe(f"{prefix}/a"), [0])
    client.disconnect()


def will_properties(broker, prefix):
    watcher = broker.client(f"{prefix}-watcher")
    watcher.subscribe(f"{prefix}/#", 1)

    def connect_with_will(number, delay_s):
        will_props = properties(
            "WILLMESSAGE",
            WillDelayInterval=delay_s,
            UserProperty=[("why", "killed")],
            ContentType="text/plain",
        )
        return broker.client(
            f"{prefix}-will-owner-{number}",
            clean=False,
            expiry_s=600,
            will={
                "topic": f"{prefix}/will-{number}",
                "payload": b"gone",
                "qos": 1,
                "properties": will_props,
            },
        )

    # A client that resumes its session within the will delay cancels the will.
    resumed = connect_with_will(1, 600)
    resumed.kill()
    resumed = connect_with_will(1, 600)
    equal(resumed.session_present, True)
    # The second client does not return, so its will is published after the delay of 3 seconds.
    killed_at = time.monotonic()
    connect_with_will(2, 3).kill()
    message = watcher.receive()
    equal((message.topic, message.payload), (f"{prefix}/will-2", b"gone"))
    equal(message.properties.UserProperty, [("why", "killed")])
    equal(message.properties.ContentType, "text/plain")
    waited = time.monotonic() - killed_at
    assert waited > 2, f"{waited} s"
    for client in [watcher, resumed]:
        client.disconnect()


def assigned_client_id(broker, _prefix):
    first = broker.client("")
    second = broker.client("")
    ids = [client.connack_properties.AssignedClientIdentifier for client in (first, second)]
    assert all(ids) and ids[0] != ids[1], ids
    for client in [first, second]:
        client.disconnect()

"""What the tests of each kind of connector share: a node, its connectors and MQTT 5 clients."""

import json
import queue
import re
import secrets
from contextlib import contextmanager

import pytest
from paho.mqtt import client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

from quorate_e2e.cluster import HOST, local_cluster
from quorate_e2e.connectors import TIMEOUT_SECONDS, CommandFailed, Connector

BINARY_PAYLOAD = bytes(range(256))


def numbered(count, start=0):
    return [b"%d" % number for number in range(start, start + count)]


def payloads(messages):
    return [message.payload for message in messages]


def stream_messages(node, name):
    return [json.loads(line) for line in node.cli("stream", "read", name, "--json").splitlines()]


class Client:
    """A paho client that uses QoS 1 and waits for each response."""

    def __init__(self, port, client_id):
        self.messages = queue.Queue()
        self.reasons = queue.Queue()
        self.paho = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id, protocol=paho.MQTTv5)
        self.paho.on_connect = self.paho.on_publish = self.paho.on_subscribe = self.on_response
        self.paho.on_message = lambda _client, _data, message: self.messages.put(message)
        self.paho.connect(HOST, port)
        self.paho.loop_start()
        self.check_response()

    def close(self):
        self.paho.disconnect()
        self.paho.loop_stop()

    def on_response(self, _client, _data, _id, reason, _properties):
        self.reasons.put(reason[0] if isinstance(reason, list) else reason)

    def check_response(self):
        reason = self.reasons.get(timeout=TIMEOUT_SECONDS)
        assert not reason.is_failure, f"the broker refused a request: {reason}"

    def subscribe(self, topic_filter):
        self.paho.subscribe(topic_filter, options=SubscribeOptions(qos=1, retainAsPublished=True))
        self.check_response()

    def publish(self, topic, *messages, retain=False, **properties):
        """`properties` have paho's names. A message that is a dict is sent as JSON."""
        encoded = Properties(PacketTypes.PUBLISH)
        for name, value in properties.items():
            setattr(encoded, name, value)
        for message in messages:
            payload = json.dumps(message) if isinstance(message, dict) else message
            self.paho.publish(topic, payload, qos=1, retain=retain, properties=encoded)
        for _ in messages:
            self.check_response()

    def receive(self, count):
        received = []
        try:
            while len(received) < count:
                received.append(self.messages.get(timeout=TIMEOUT_SECONDS))
        except queue.Empty:
            raise AssertionError(f"received {len(received)} of {count} messages") from None
        return received

    def receive_until(self, marker):
        """Returns the payloads before `marker`."""
        return list(iter(lambda: self.receive(1)[0].payload, marker))


@contextmanager
def single_node(binary, overrides, backup=None):
    with local_cluster(binary, 1, 0, overrides) as cluster:
        [node] = cluster.nodes
        if backup:
            node.cli("backup", "restore", backup)
        cluster.start()
        yield node
        assert not cluster.count_log_lines("panicked"), "the node has logged a panic"


class Rig:
    """One test's clients and connectors on a shared node. `name` is unique, for topics and tables.

    The `ExitStack` `cleanup` removes them.
    """

    def __init__(self, node, cleanup):
        self.node = node
        self.cleanup = cleanup
        self.name = f"t{secrets.token_hex(4)}"
        self.topic = f"{self.name}/a"
        self.publisher = self.client(client_id=self.name)

    def other_node(self, backup=None, overrides=()):
        """Starts a node in a cluster of its own."""
        overrides = [*self.node.cluster.overrides, *overrides]
        return self.cleanup.enter_context(single_node(self.node.binary, overrides, backup))

    def client(self, port=None, client_id=None):
        client = Client(port or self.node.mqtt_port, client_id or secrets.token_hex(8))
        self.cleanup.callback(client.close)
        return client

    def subscriber(self, topic_filter, port=None):
        client = self.client(port)
        client.subscribe(topic_filter)
        return client

    def create(self, kind, url, node=None, **options):
        name = f"{kind}-{secrets.token_hex(4)}"
        connector = Connector.create(node or self.node, kind, name, url, **options)
        self.cleanup.callback(connector.delete)
        connector.wait_until("has started", lambda: connector.worker().get("state") != "starting")
        return connector

    def sink(self, url, **options):
        if "sql" not in options:
            options.setdefault("topic", f"{self.name}/#")
        return self.create("sink", url, **options)

    def source(self, url, **options):
        return self.create("source", url, **options)

    def publish(self, *messages, **options):
        self.publisher.publish(self.topic, *messages, **options)

    def deliver(self, sink, *messages, **options):
        """Returns when the sink has settled the messages, which it reads as one batch."""
        sink.run("pause")
        self.publish(*messages, **options)
        sink.run("resume")
        sink.wait_drained()

    def assert_refused(self, pattern, url, **options):
        """The connection test must fail with a matching error, and leave no sink behind."""
        before = self.node.query("sink", "list")["total"]
        with pytest.raises(CommandFailed, match=f"(?i){pattern}"):
            self.sink(url, **options)
        assert self.node.query("sink", "list")["total"] == before

    def assert_dead_letters(self, sink, *patterns):
        reasons = [message["reason"] for message in sink.run("dead-letters")["messages"]]
        assert len(reasons) == len(patterns), reasons
        for reason, pattern in zip(reasons, patterns):
            assert re.search(pattern, reason)

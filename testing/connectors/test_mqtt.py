"""The MQTT sink and source."""

import select
import socket
import socketserver
import threading
import unittest
from contextlib import contextmanager, suppress

from cluster import HOST
from servers import Mosquitto
from support import BINARY_PAYLOAD, ConnectorTest, numbered, payloads, stream_messages


@contextmanager
def disguised(port):
    """Yields the port of a proxy behind which Quorate acts like any other MQTT 5 broker."""

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection((HOST, port)) as broker, suppress(ConnectionError):
                peers = {broker: self.request, self.request: broker}
                while True:
                    readable, _, _ = select.select(list(peers), [], [])
                    data = readable[0].recv(65536)
                    if not data:
                        return
                    peers[readable[0]].sendall(data.replace(b"quorate-cluster", b"unknown-cluster"))

    with socketserver.ThreadingTCPServer((HOST, 0), Relay) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        yield proxy.server_address[1]
        proxy.shutdown()


class MqttConnectors(ConnectorTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.mosquitto = unittest.enterModuleContext(Mosquitto(cls.pki))
        cls.url = f"mqtt://{HOST}:{cls.mosquitto.port}"

    def directions(self, url, **options):
        """Creates a sink and a source. Returns the topic, publisher and target port of each."""
        outbound = f"{self.name}/out"
        inbound = f"{self.name}/in"
        self.sink(url, topic=outbound, **options)
        self.source(url, topic=inbound, **options)
        return [
            (outbound, self.publisher, self.mosquitto.port),
            (inbound, self.client(self.mosquitto.port), self.node.mqtt_port),
        ]

    def assert_forwards(self, url, **options):
        for topic, publisher, port in self.directions(url, **options):
            subscriber = self.subscriber(topic, port)
            publisher.publish(topic, *numbered(100), "end")
            self.assertEqual(subscriber.receive_until(b"end"), numbered(100), topic)

    def assert_one_copy(self, connectors, remote_port, remote_prefix=""):
        sides = [(self.topic, self.node.mqtt_port), (remote_prefix + self.topic, remote_port)]
        clients = [(topic, self.subscriber(topic, port)) for topic, port in sides]
        for index, (topic, client) in enumerate(clients):
            client.publish(topic, *numbered(20, start=20 * index))
        # Once every echo is skipped, no message is on its way.
        for connector in connectors:
            connector.wait_for_worker(delivered=20, skipped=20)
        self.publish("end")
        for _, client in clients:
            self.assertCountEqual(client.receive_until(b"end"), numbered(40))

    def assert_refusal_keeps_order(self, port, **options):
        """`port` leads back to this node, where a full queue refuses the second message."""
        refused = f"remote/{self.name}/refused"
        self.node.cli("queue", "create", self.name, "--topic", refused, "--max-bytes=1MB")
        filler = self.client()
        with self.assertRaisesRegex(AssertionError, "(?i)quota"):
            for _ in range(10_000):
                filler.publish(refused, bytes(10_000))
        subscriber = self.subscriber(f"remote/{self.name}/#")
        sink = self.sink(f"mqtt://{HOST}:{port}", remote_prefix="remote/", **options)
        sink.run("pause")
        self.publish("0")
        self.publisher.publish(f"{self.name}/refused", "1")
        self.publish("2")
        sink.run("resume")
        sink.wait_for_worker(state="failing")
        self.node.cli("queue", "delete", self.name, "--yes")
        self.publish("end")
        self.assertEqual(list(dict.fromkeys(subscriber.receive_until(b"end"))), numbered(3))

    def test_refusal_keeps_order_with_quorate(self):
        self.assert_refusal_keeps_order(self.node.mqtt_port)

    def test_refusal_keeps_order_with_another_broker(self):
        self.assert_refusal_keeps_order(self.enterContext(disguised(self.node.mqtt_port)))

    def test_refusal_keeps_order_with_3_1_1(self):
        self.assert_refusal_keeps_order(self.node.mqtt_port, protocol="3.1.1")

    def test_pipeline(self):
        subscriber = self.subscriber(self.topic, self.mosquitto.port)
        self.deliver(self.sink(self.url, pipeline=True), *numbered(100), "end")
        self.assertEqual(subscriber.receive_until(b"end"), numbered(100))

    def test_broker_without_qos_1_is_refused(self):
        other = self.enterContext(self.single_node(overrides=["mqtt.max_qos=0"]))
        self.assert_refused("only QoS 0", f"mqtt://{HOST}:{other.mqtt_port}")

    def test_source_runs_on_a_node_without_listeners(self):
        node = self.enterContext(self.single_node(overrides=["listeners.tcp.default.enabled=false"]))
        node.cli("stream", "create", "all", "--topic", self.topic)
        source = self.source(self.url, node=node, topic=self.topic)
        self.client(self.mosquitto.port).publish(self.topic, "x")
        source.wait_for_worker(delivered=1)
        self.assertEqual(len(stream_messages(node, "all")), 1)

    def test_source_subscribes_in_a_session_that_it_adopts(self):
        self.source(self.url, topic="unrelated", client_id=self.name).run("pause")
        source = self.source(self.url, topic=self.topic)
        source.run("update", client_id=self.name)
        self.client(self.mosquitto.port).publish(self.topic, "x")
        source.wait_for_worker(delivered=1)

    def test_prefixes(self):
        prefixes = {"local_prefix": f"{self.name}/", "remote_prefix": "site/1/"}
        self.sink(self.url, topic=self.topic, **prefixes)
        self.source(self.url, topic="site/1/commands/#", **prefixes)
        remote = self.subscriber("site/#", self.mosquitto.port)
        self.publish("x")
        self.assertEqual(remote.receive(1)[0].topic, "site/1/a")
        local = self.subscriber(f"{self.name}/#")
        remote.publish("site/1/commands/b", "y")
        self.assertEqual(local.receive(1)[0].topic, f"{self.name}/commands/b")

    def test_properties(self):
        properties = {"ContentType": "a/b", "ResponseTopic": "reply", "CorrelationData": b"\0\xff"}
        pairs = [("z", "1"), ("a", "2"), ("z", "3")]
        for topic, publisher, port in self.directions(self.url):
            subscriber = self.subscriber(topic, port)
            publisher.publish(
                topic, BINARY_PAYLOAD, UserProperty=pairs, MessageExpiryInterval=600, **properties
            )
            [message] = subscriber.receive(1)
            received = message.properties
            self.assertEqual(message.payload, BINARY_PAYLOAD)
            self.assertEqual({name: getattr(received, name) for name in properties}, properties)
            self.assertEqual(received.UserProperty[:3], pairs)
            self.assertIn(received.MessageExpiryInterval, range(1, 601))
            if port == self.mosquitto.port:
                self.assertIn("message-id", dict(received.UserProperty))

    def test_retain_is_kept(self):
        for topic, publisher, port in self.directions(self.url):
            subscriber = self.subscriber(topic, port)
            publisher.publish(topic, "retained", retain=True)
            publisher.publish(topic, "live")
            self.assertEqual([message.retain for message in subscriber.receive(2)], [True, False])
            self.assertEqual(payloads(self.subscriber(topic, port).receive(1)), [b"retained"])

    def test_retain_can_be_cleared(self):
        for topic, publisher, port in self.directions(self.url, retain="false"):
            subscriber = self.subscriber(topic, port)
            publisher.publish(topic, "x", retain=True)
            self.assertFalse(subscriber.receive(1)[0].retain)

    def test_password(self):
        url = f"mqtt://{self.mosquitto.username}@{HOST}:{self.mosquitto.password_port}"
        self.assert_refused("not authorized", url, password="incorrect")
        self.assert_forwards(url, password=self.mosquitto.password)

    def test_client_certificate(self):
        url = f"mqtts://{HOST}:{self.mosquitto.tls_port}"
        self.assert_refused("certificate", url, **self.mutual_tls | {"tls_ca": self.wrong_ca})
        self.assert_forwards(url, **self.mutual_tls)

    def test_protocol_3_1_1(self):
        self.assert_forwards(self.url, protocol="3.1.1")
        # Depending on its version, mosquitto calls MQTT 3.1.1 p2 or p4.
        for kind in ("sink", "source"):
            self.assertRegex(self.mosquitto.log_file.read_text(), rf"quorate-{kind}\S+ \(p[24],")

    def test_source_waits_until_its_principal_is_allowed(self):
        # The first rule closes a cluster for good, so the shared node cannot be used.
        node = self.enterContext(self.single_node())
        allow = ["acl", "add", "allow", "--action=publish", "--topic", self.topic]
        node.cli(*allow, "--user=source:other")
        node.cli("stream", "create", "all", "--topic", self.topic)
        source = self.source(self.url, node=node, topic=self.topic)
        principal = f"source:{source.name}"
        self.client(self.mosquitto.port).publish(self.topic, *numbered(100))
        self.assertIn(principal, source.wait_for_worker(state="failing")["last_error"])
        self.assertEqual(stream_messages(node, "all"), [])
        # A new connection gets only the messages that the source has not acknowledged.
        source.run("pause")
        source.run("resume")
        source.wait_for_worker(state="failing")
        node.cli(*allow, "--user", principal)
        source.wait_for_worker(delivered=100)
        stored = stream_messages(node, "all")
        self.assertEqual([message["payload"]["data"].encode() for message in stored], numbered(100))
        self.assertEqual({message["user"] for message in stored}, {principal})

    def test_source_waits_for_room_in_a_full_queue(self):
        self.node.cli("queue", "create", self.name, "--topic", self.topic, "--max-bytes=1MB")
        source = self.source(self.url, topic=self.topic, max_backoff="200ms")
        remote = self.client(self.mosquitto.port)
        sent = []

        def is_refused():
            numbers = numbered(50, start=len(sent))
            remote.publish(self.topic, *(number.ljust(10_000) for number in numbers))
            sent.extend(numbers)
            return source.worker()["state"] == "failing"

        source.wait_until("is refused", is_refused)
        self.assertRegex(source.worker()["last_error"], "(?i)quota")
        remote.publish(self.topic, "end")
        received = self.subscriber(f"$queue/{self.name}").receive_until(b"end")
        self.assertEqual(list(dict.fromkeys(payload.strip() for payload in received)), sent)

    def test_two_way_bridge_with_mosquitto(self):
        sink = self.sink(self.url, remote_prefix="edge/")
        source = self.source(self.url, topic=f"edge/{self.topic}", remote_prefix="edge/")
        self.assert_one_copy([sink, source], self.mosquitto.port, "edge/")

    def test_two_clusters_with_a_sink_and_a_source(self):
        other = self.enterContext(self.single_node())
        url = f"mqtt://{HOST}:{other.mqtt_port}"
        self.assert_one_copy([self.sink(url), self.source(url, topic=self.topic)], other.mqtt_port)

    def test_two_clusters_with_a_sink_each(self):
        other = self.enterContext(self.single_node())
        outbound = self.sink(f"mqtt://{HOST}:{other.mqtt_port}")
        inbound = self.sink(f"mqtt://{HOST}:{self.node.mqtt_port}", node=other)
        self.assert_one_copy([outbound, inbound], other.mqtt_port)

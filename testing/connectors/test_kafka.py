"""The Kafka sink and source."""

import json
import secrets
import signal
import time
import unittest

from cluster import HOST, wait_until
from confluent_kafka import Producer
from connectors import TIMEOUT_SECONDS, CommandFailed
from servers import Kafka
from support import BINARY_PAYLOAD, ConnectorTest, numbered, payloads, stream_messages

# In the order of their numbers in a record batch.
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
# The byte of a record batch whose low three bits are the codec.
CODEC_POSITION = 22
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0"}


class KafkaConnectors(ConnectorTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.kafka = unittest.enterModuleContext(Kafka(cls.pki, {"log.cleaner.backoff.ms": 200}))

    def create_topic(self, suffix="", **options):
        """Returns the topic's URL."""
        self.kafka.create_topic(self.name + suffix, **options)
        return f"kafka://{self.kafka.bootstrap}/{self.name}{suffix}"

    def values(self, suffix=""):
        return [record.value() for record in self.kafka.read(self.name + suffix)]

    def produce(self, values, config=None):
        self.kafka.produce(self.name, [{"value": value} for value in values], config)

    def transact(self, *transactions):
        """Each transaction is its values, and whether it commits."""
        producer = Producer(self.kafka.client_config | {"transactional.id": self.name})
        producer.init_transactions(TIMEOUT_SECONDS)
        for values, commits in transactions:
            producer.begin_transaction()
            for value in values:
                producer.produce(self.name, value)
            producer.flush()
            finish = producer.commit_transaction if commits else producer.abort_transaction
            finish(TIMEOUT_SECONDS)

    def compact_away_end_of_batch(self, size, is_transactional):
        """Leaves a gap after the first record. Returns the values that remain, apart from "end"."""
        kept = [secrets.token_bytes(size), secrets.token_bytes(size)]
        config = {"transactional.id": self.name} if is_transactional else {}
        producer = Producer(self.kafka.client_config | config | {"linger.ms": 1000})
        producer.list_topics(self.name, TIMEOUT_SECONDS)
        if is_transactional:
            producer.init_transactions(TIMEOUT_SECONDS)
            producer.begin_transaction()
        for key, value in [("a", kept[0]), ("b", "replaced"), ("b", "replaced")]:
            producer.produce(self.name, value, key)
        producer.flush()
        if is_transactional:
            producer.commit_transaction(TIMEOUT_SECONDS)
        self.kafka.produce(self.name, [{"key": "b", "value": kept[1]}])

        def is_compacted():
            # Only an append closes a segment.
            self.kafka.produce(self.name, [{"key": "end", "value": "end"}])
            return b"replaced" not in self.values()

        wait_until("the topic is compacted", is_compacted)
        return kept

    def test_default_record(self):
        self.deliver(self.sink(self.create_topic()), "x", UserProperty=("unit", "C"))
        [record] = self.kafka.read(self.name)
        value = json.loads(record.value())
        headers = dict(record.headers())
        self.assertEqual(record.key().decode(), self.name)
        self.assertEqual(value["payload"], "x")
        self.assertEqual(record.timestamp()[1], value["timestamp"])
        self.assertEqual(headers["message-id"].decode(), value["id"])
        self.assertEqual(headers["mqtt-topic"].decode(), self.topic)
        self.assertEqual(headers["unit"], b"C")

    def test_partitions_equal_the_java_clients(self):
        keys = [*numbered(100), *(BINARY_PAYLOAD[-length:] for length in range(1, 40))]
        self.deliver(self.sink(self.create_topic(partitions=7), key="${payload}"), *keys)
        actual = {record.key(): record.partition() for record in self.kafka.read(self.name)}
        self.assertEqual(actual, dict(zip(keys, Kafka.java_partitions(keys, 7))))

    def test_templates(self):
        self.create_topic("-a")
        self.create_topic("-b")
        sink = self.sink(
            f"kafka://{self.kafka.bootstrap}",
            topic_template=self.name + "-${payload.site}",
            key="key-${payload.site}",
            body="${payload.n}",
            header="origin: ${clientid}",
        )
        self.deliver(sink, *({"site": site, "n": 5} for site in ["a", "missing", "in valid", "b"]))
        for site in "ab":
            [record] = self.kafka.read(f"{self.name}-{site}")
            self.assertEqual((record.key().decode(), record.value()), (f"key-{site}", b"5"))
            self.assertIn(("origin", self.name.encode()), record.headers())
        self.assert_dead_letters(sink, "no topic", "invalid Kafka topic")

    def test_sink_codecs(self):
        values = [value * 1000 for value in numbered(100)]
        sinks = [
            self.sink(self.create_topic(codec), compression=codec, body="${payload}")
            for codec in CODECS
        ]
        self.publish(*values)
        for codec, sink in zip(CODECS, sinks):
            with self.subTest(codec):
                sink.wait_drained()
                self.assertEqual(self.values(codec), values)
                [segment] = self.kafka.directory.glob(f"data/{self.name}{codec}-0/*.log")
                self.assertEqual(CODECS[segment.read_bytes()[CODEC_POSITION] & 7], codec)

    def test_mutual_tls(self):
        self.create_topic()
        url = f"kafkas://{HOST}:{self.kafka.tls_port}/{self.name}"
        self.deliver(self.sink(url, body="${payload}", **self.mutual_tls), "x")
        self.assertEqual(self.values(), [b"x"])
        self.assert_refused("certificate", url, **self.mutual_tls | {"tls_ca": self.wrong_ca})

    def test_sasl_mechanisms(self):
        self.create_topic()
        url = f"kafkas://{self.kafka.username}@{HOST}:{self.kafka.sasl_port}/{self.name}"
        for mechanism in Kafka.MECHANISMS:
            with self.subTest(mechanism):
                options = {"sasl": mechanism.lower(), "tls_ca": self.pki.ca, "body": mechanism}
                self.deliver(self.sink(url, password=self.kafka.password, **options), "x")
                self.assertIn(mechanism.encode(), self.values())
                self.assert_refused("authentication", url, password="incorrect", **options)

    def test_too_large_record_becomes_a_dead_letter(self):
        url = self.create_topic(config={"max.message.bytes": "2000"})
        sink = self.sink(url, body="${payload}")
        self.deliver(sink, *numbered(50), secrets.token_bytes(5000), *numbered(50, start=50))
        self.assertEqual(self.values(), numbered(100))
        self.assert_dead_letters(sink, "(?i)large")

    def test_batch_larger_than_a_request_keeps_its_order(self):
        values = [secrets.token_bytes(30_000) for _ in range(40)]
        self.deliver(self.sink(self.create_topic(), body="${payload}${payload}"), *values)
        self.assertTrue(self.values() == [value * 2 for value in values])

    def test_missing_topic_is_refused_or_awaited(self):
        url = f"kafka://{self.kafka.bootstrap}/{self.name}"
        self.assert_refused("no topic", url)
        with self.assertRaisesRegex(CommandFailed, "no topic"):
            self.source(url)
        sink = self.sink(url, body="${payload}", no_test=True)
        self.publish("x")
        self.assertIn("no topic", sink.wait_for_worker(state="failing")["last_error"])
        self.create_topic()
        sink.wait_drained()
        self.assertEqual(self.values(), [b"x"])

    def test_source_starts_at_latest_or_earliest(self):
        url = self.create_topic()
        self.produce(["old"])
        latest = self.subscriber(self.name)
        earliest = self.subscriber(self.topic)
        self.source(url)
        self.source(url, start="earliest", topic_template=self.topic)
        self.produce(["new"])
        self.assertEqual(latest.receive_until(b"new"), [])
        self.assertEqual(earliest.receive_until(b"new"), [b"old"])

    def test_source_codecs(self):
        subscriber = self.subscriber(self.name)
        self.source(self.create_topic())
        values = [value * 1000 for value in numbered(50)]
        for codec in CODECS:
            self.produce(values, {"compression.type": codec, "enable.idempotence": False})
            self.assertEqual(payloads(subscriber.receive(50)), values, codec)

    def test_source_reads_what_the_java_codecs_compress(self):
        # The broker compresses these. Java frames Snappy differently from librdkafka.
        values = [value * 1000 for value in numbered(50)]
        for codec in CODECS[1:]:
            with self.subTest(codec):
                subscriber = self.subscriber(self.name + codec)
                source = self.source(self.create_topic(codec, config={"compression.type": codec}))
                records = [{"value": value} for value in values]
                self.kafka.produce(self.name + codec, records, {"enable.idempotence": False})
                source.wait_for_worker(delivered=50)
                self.assertEqual(payloads(subscriber.receive(50)), values)

    def test_source_passes_transaction_markers(self):
        subscriber = self.subscriber(self.name)
        self.source(self.create_topic())
        self.transact((numbered(5), True), (numbered(5, start=5), True))
        self.produce(["end"])
        self.assertEqual(subscriber.receive_until(b"end"), numbered(10))

    def test_source_continues_after_an_aborted_transaction(self):
        """The aborted record is published too: docs/defects.md#kafka-aborted."""
        subscriber = self.subscriber(self.name)
        self.source(self.create_topic())
        self.transact((["aborted"], False), (["committed", "end"], True))
        self.assertEqual(subscriber.receive_until(b"end"), [b"aborted", b"committed"])

    def test_source_crosses_a_gap_between_large_batches(self):
        url = self.create_topic(config=COMPACTED)
        kept = self.compact_away_end_of_batch(600_000, is_transactional=False)
        subscriber = self.subscriber(self.name)
        self.source(url, start="earliest")
        self.assertTrue(subscriber.receive_until(b"end") == kept)

    def test_source_crosses_a_gap_before_a_marker_only_when_told_to(self):
        url = self.create_topic(config=COMPACTED)
        kept = self.compact_away_end_of_batch(10, is_transactional=True)
        subscriber = self.subscriber(self.name)
        source = self.source(url, start="earliest")
        self.assertIn("`compacted`", source.wait_for_worker(state="failing")["last_error"])
        source.run("update", compacted=True)
        self.assertEqual(subscriber.receive_until(b"end"), kept)

    def test_open_transaction_is_not_a_gap(self):
        subscriber = self.subscriber(self.name)
        self.source(self.create_topic(), compacted=True)
        producer = Producer(self.kafka.client_config | {"transactional.id": self.name})
        producer.init_transactions(TIMEOUT_SECONDS)
        producer.begin_transaction()
        producer.produce(self.name, "held back")
        producer.flush()
        self.produce(["end"])
        # Lets two fetches come back empty.
        time.sleep(12)
        producer.commit_transaction(TIMEOUT_SECONDS)
        self.assertEqual(subscriber.receive_until(b"end"), [b"held back"])

    def test_source_resumes_after_a_kill(self):
        def stored():
            messages = stream_messages(node, "all")
            return [message["payload"]["data"].encode() for message in messages]

        node = self.enterContext(self.single_node())
        node.cli("stream", "create", "all", "--topic", self.name)
        url = self.create_topic()
        source = self.source(url, node=node, start="earliest")
        self.produce(["saved"])
        source.wait_for_worker(delivered=1)
        # A pause saves the position.
        source.run("pause")
        source.run("update", start="latest")
        source.run("resume")
        self.produce(numbered(100))
        source.wait_for_worker(delivered=101)
        node.stop(signal.SIGKILL)
        self.produce(numbered(100, start=100))
        node.cluster.start()
        source.wait_until("has caught up", lambda: b"199" in stored())
        self.assertEqual(list(dict.fromkeys(stored())), [b"saved", *numbered(200)])
        self.assertEqual(stored().count(b"saved"), 1)

    def test_source_skips_nothing_of_a_recreated_topic(self):
        subscriber = self.subscriber(self.name)
        source = self.source(self.create_topic())
        self.produce(["old"])
        subscriber.receive(1)
        source.run("pause")
        self.kafka.delete_topic(self.name)
        self.create_topic()
        self.produce([*numbered(5), "end"])
        source.run("resume")
        self.assertEqual(subscriber.receive_until(b"end"), numbered(5))

    def test_source_template_and_properties(self):
        subscriber = self.subscriber(f"{self.name}/#")
        template = "${topic}/${key}/${headers.site}/${value.kind}/${partition}/${offset}"
        self.source(self.create_topic(partitions=3), topic_template=template)
        record = {"key": "k", "value": b'{"kind":"t"}', "headers": {"site": "s"}, "partition": 2}
        self.kafka.produce(self.name, [record])
        [message] = subscriber.receive(1)
        self.assertEqual(message.topic, f"{self.name}/k/s/t/2/0")
        self.assertEqual(message.payload, record["value"])
        for pair in [("kafka-key", "k"), ("site", "s"), ("message-id", f"{self.name}-2-0")]:
            self.assertIn(pair, message.properties.UserProperty)

    def test_source_stops_at_a_rejected_record_until_told_to_skip(self):
        subscriber = self.subscriber(f"{self.name}/#")
        source = self.source(self.create_topic(), topic_template="${topic}/${value}")
        self.produce(["before", "#", "after"])
        worker = source.wait_for_worker(state="failing")
        self.assertIn("skip_rejected", worker["last_error"])
        self.assertEqual(worker["delivered"], 1)
        source.run("update", skip_rejected=True)
        self.assertEqual(subscriber.receive_until(b"after"), [b"before"])
        source.wait_for_worker(state="running", rejected=1)

    def test_two_way_bridge_does_not_loop(self):
        url = self.create_topic()
        subscriber = self.subscriber(self.topic)
        sink = self.sink(url, body="${payload}")
        source = self.source(url, topic_template=self.topic)
        self.publish(*numbered(10))
        self.produce(numbered(10, start=10))
        for connector in (sink, source):
            connector.wait_for_worker(delivered=10, skipped=10)
        self.assertCountEqual(self.values(), numbered(20))
        self.publish("end")
        self.assertCountEqual(subscriber.receive_until(b"end"), numbered(20))

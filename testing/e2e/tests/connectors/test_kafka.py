"""The Kafka sink and source."""

import json
import secrets
import signal
import time

import pytest
from confluent_kafka import Producer

from quorate_e2e.cluster import HOST, wait_until
from quorate_e2e.connectors import TIMEOUT_SECONDS, CommandFailed
from quorate_e2e.rig import BINARY_PAYLOAD, numbered, payloads, stream_messages
from quorate_e2e.servers import Kafka

# In the order of their numbers in a record batch.
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
# The byte of a record batch whose low three bits are the codec.
CODEC_POSITION = 22
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0"}


@pytest.fixture(scope="module")
def kafka(pki):
    with Kafka(pki, {"log.cleaner.backoff.ms": 200}) as server:
        yield server


def create_topic(rig, kafka, suffix="", **options):
    """Returns the topic's URL."""
    kafka.create_topic(rig.name + suffix, **options)
    return f"kafka://{kafka.bootstrap}/{rig.name}{suffix}"


def read_values(rig, kafka, suffix=""):
    return [record.value() for record in kafka.read(rig.name + suffix)]


def produce(rig, kafka, values, config=None):
    kafka.produce(rig.name, [{"value": value} for value in values], config)


def transact(rig, kafka, *transactions):
    """Each transaction is its values, and whether it commits."""
    producer = Producer(kafka.client_config | {"transactional.id": rig.name})
    producer.init_transactions(TIMEOUT_SECONDS)
    for values, commits in transactions:
        producer.begin_transaction()
        for value in values:
            producer.produce(rig.name, value)
        producer.flush()
        finish = producer.commit_transaction if commits else producer.abort_transaction
        finish(TIMEOUT_SECONDS)


def compact_away_end_of_batch(rig, kafka, size, is_transactional):
    """Leaves a gap after the first record. Returns the values that remain, apart from "end"."""
    kept = [secrets.token_bytes(size), secrets.token_bytes(size)]
    config = {"transactional.id": rig.name} if is_transactional else {}
    producer = Producer(kafka.client_config | config | {"linger.ms": 1000})
    producer.list_topics(rig.name, TIMEOUT_SECONDS)
    if is_transactional:
        producer.init_transactions(TIMEOUT_SECONDS)
        producer.begin_transaction()
    for key, value in [("a", kept[0]), ("b", "replaced"), ("b", "replaced")]:
        producer.produce(rig.name, value, key)
    producer.flush()
    if is_transactional:
        producer.commit_transaction(TIMEOUT_SECONDS)
    kafka.produce(rig.name, [{"key": "b", "value": kept[1]}])

    def is_compacted():
        # Only an append closes a segment.
        kafka.produce(rig.name, [{"key": "end", "value": "end"}])
        return b"replaced" not in read_values(rig, kafka)

    wait_until("the topic is compacted", is_compacted)
    return kept


def test_default_record(rig, kafka):
    rig.deliver(rig.sink(create_topic(rig, kafka)), "x", UserProperty=("unit", "C"))
    [record] = kafka.read(rig.name)
    value = json.loads(record.value())
    headers = dict(record.headers())
    assert record.key().decode() == rig.name
    assert value["payload"] == "x"
    assert record.timestamp()[1] == value["timestamp"]
    assert headers["message-id"].decode() == value["id"]
    assert headers["mqtt-topic"].decode() == rig.topic
    assert headers["unit"] == b"C"


def test_partitions_equal_the_java_clients(rig, kafka):
    keys = [*numbered(100), *(BINARY_PAYLOAD[-length:] for length in range(1, 40))]
    rig.deliver(rig.sink(create_topic(rig, kafka, partitions=7), key="${payload}"), *keys)
    actual = {record.key(): record.partition() for record in kafka.read(rig.name)}
    assert actual == dict(zip(keys, Kafka.java_partitions(keys, 7)))


def test_templates(rig, kafka):
    create_topic(rig, kafka, "-a")
    create_topic(rig, kafka, "-b")
    sink = rig.sink(
        f"kafka://{kafka.bootstrap}",
        topic_template=rig.name + "-${payload.site}",
        key="key-${payload.site}",
        body="${payload.n}",
        header="origin: ${clientid}",
    )
    rig.deliver(sink, *({"site": site, "n": 5} for site in ["a", "missing", "in valid", "b"]))
    for site in "ab":
        [record] = kafka.read(f"{rig.name}-{site}")
        assert (record.key().decode(), record.value()) == (f"key-{site}", b"5")
        assert ("origin", rig.name.encode()) in record.headers()
    rig.assert_dead_letters(sink, "no topic", "invalid Kafka topic")


def test_sink_codecs(rig, kafka, subtests):
    values = [value * 1000 for value in numbered(100)]
    sinks = [
        rig.sink(create_topic(rig, kafka, codec), compression=codec, body="${payload}")
        for codec in CODECS
    ]
    rig.publish(*values)
    for codec, sink in zip(CODECS, sinks):
        with subtests.test(codec):
            sink.wait_drained()
            assert read_values(rig, kafka, codec) == values
            [segment] = kafka.directory.glob(f"data/{rig.name}{codec}-0/*.log")
            assert CODECS[segment.read_bytes()[CODEC_POSITION] & 7] == codec


def test_mutual_tls(rig, kafka, wrong_ca, mutual_tls):
    create_topic(rig, kafka)
    url = f"kafkas://{HOST}:{kafka.tls_port}/{rig.name}"
    rig.deliver(rig.sink(url, body="${payload}", **mutual_tls), "x")
    assert read_values(rig, kafka) == [b"x"]
    rig.assert_refused("certificate", url, **mutual_tls | {"tls_ca": wrong_ca})


def test_sasl_mechanisms(rig, kafka, pki, subtests):
    create_topic(rig, kafka)
    url = f"kafkas://{kafka.username}@{HOST}:{kafka.sasl_port}/{rig.name}"
    for mechanism in Kafka.MECHANISMS:
        with subtests.test(mechanism):
            options = {"sasl": mechanism.lower(), "tls_ca": pki.ca, "body": mechanism}
            rig.deliver(rig.sink(url, password=kafka.password, **options), "x")
            assert mechanism.encode() in read_values(rig, kafka)
            rig.assert_refused("authentication", url, password="incorrect", **options)


def test_too_large_record_becomes_a_dead_letter(rig, kafka):
    url = create_topic(rig, kafka, config={"max.message.bytes": "2000"})
    sink = rig.sink(url, body="${payload}")
    rig.deliver(sink, *numbered(50), secrets.token_bytes(5000), *numbered(50, start=50))
    assert read_values(rig, kafka) == numbered(100)
    rig.assert_dead_letters(sink, "(?i)large")


def test_batch_larger_than_a_request_keeps_its_order(rig, kafka):
    values = [secrets.token_bytes(30_000) for _ in range(40)]
    rig.deliver(rig.sink(create_topic(rig, kafka), body="${payload}${payload}"), *values)
    assert read_values(rig, kafka) == [value * 2 for value in values]


def test_missing_topic_is_refused_or_awaited(rig, kafka):
    url = f"kafka://{kafka.bootstrap}/{rig.name}"
    rig.assert_refused("no topic", url)
    with pytest.raises(CommandFailed, match="no topic"):
        rig.source(url)
    sink = rig.sink(url, body="${payload}", no_test=True)
    rig.publish("x")
    assert "no topic" in sink.wait_for_worker(state="failing")["last_error"]
    create_topic(rig, kafka)
    sink.wait_drained()
    assert read_values(rig, kafka) == [b"x"]


def test_source_starts_at_latest_or_earliest(rig, kafka):
    url = create_topic(rig, kafka)
    produce(rig, kafka, ["old"])
    latest = rig.subscriber(rig.name)
    earliest = rig.subscriber(rig.topic)
    rig.source(url)
    rig.source(url, start="earliest", topic_template=rig.topic)
    produce(rig, kafka, ["new"])
    assert latest.receive_until(b"new") == []
    assert earliest.receive_until(b"new") == [b"old"]


def test_source_codecs(rig, kafka):
    subscriber = rig.subscriber(rig.name)
    rig.source(create_topic(rig, kafka))
    values = [value * 1000 for value in numbered(50)]
    for codec in CODECS:
        produce(rig, kafka, values, {"compression.type": codec, "enable.idempotence": False})
        assert payloads(subscriber.receive(50)) == values, codec


def test_source_reads_what_the_java_codecs_compress(rig, kafka, subtests):
    # The broker compresses these. Java frames Snappy differently from librdkafka.
    values = [value * 1000 for value in numbered(50)]
    for codec in CODECS[1:]:
        with subtests.test(codec):
            subscriber = rig.subscriber(rig.name + codec)
            source = rig.source(create_topic(rig, kafka, codec, config={"compression.type": codec}))
            records = [{"value": value} for value in values]
            kafka.produce(rig.name + codec, records, {"enable.idempotence": False})
            source.wait_for_worker(delivered=50)
            assert payloads(subscriber.receive(50)) == values


def test_source_passes_transaction_markers(rig, kafka):
    subscriber = rig.subscriber(rig.name)
    rig.source(create_topic(rig, kafka))
    transact(rig, kafka, (numbered(5), True), (numbered(5, start=5), True))
    produce(rig, kafka, ["end"])
    assert subscriber.receive_until(b"end") == numbered(10)


def test_source_continues_after_an_aborted_transaction(rig, kafka):
    """The aborted record is published too, which docs/guides/kafka.md lists as a limit."""
    subscriber = rig.subscriber(rig.name)
    rig.source(create_topic(rig, kafka))
    transact(rig, kafka, (["aborted"], False), (["committed", "end"], True))
    assert subscriber.receive_until(b"end") == [b"aborted", b"committed"]


def test_source_crosses_a_gap_between_large_batches(rig, kafka):
    url = create_topic(rig, kafka, config=COMPACTED)
    kept = compact_away_end_of_batch(rig, kafka, 600_000, is_transactional=False)
    subscriber = rig.subscriber(rig.name)
    rig.source(url, start="earliest")
    assert subscriber.receive_until(b"end") == kept


def test_source_crosses_a_gap_before_a_marker_only_when_told_to(rig, kafka):
    url = create_topic(rig, kafka, config=COMPACTED)
    kept = compact_away_end_of_batch(rig, kafka, 10, is_transactional=True)
    subscriber = rig.subscriber(rig.name)
    source = rig.source(url, start="earliest")
    assert "`compacted`" in source.wait_for_worker(state="failing")["last_error"]
    source.run("update", compacted=True)
    assert subscriber.receive_until(b"end") == kept


def test_open_transaction_is_not_a_gap(rig, kafka):
    subscriber = rig.subscriber(rig.name)
    rig.source(create_topic(rig, kafka), compacted=True)
    producer = Producer(kafka.client_config | {"transactional.id": rig.name})
    producer.init_transactions(TIMEOUT_SECONDS)
    producer.begin_transaction()
    producer.produce(rig.name, "held back")
    producer.flush()
    produce(rig, kafka, ["end"])
    # Lets two fetches come back empty.
    time.sleep(12)
    producer.commit_transaction(TIMEOUT_SECONDS)
    assert subscriber.receive_until(b"end") == [b"held back"]


def test_source_resumes_after_a_kill(rig, kafka):
    def stored():
        messages = stream_messages(node, "all")
        return [message["payload"]["data"].encode() for message in messages]

    node = rig.other_node()
    node.cli("stream", "create", "all", "--topic", rig.name)
    url = create_topic(rig, kafka)
    source = rig.source(url, node=node, start="earliest")
    produce(rig, kafka, ["saved"])
    source.wait_for_worker(delivered=1)
    # A pause saves the position.
    source.run("pause")
    source.run("update", start="latest")
    source.run("resume")
    produce(rig, kafka, numbered(100))
    source.wait_for_worker(delivered=101)
    node.stop(signal.SIGKILL)
    produce(rig, kafka, numbered(100, start=100))
    node.cluster.start()
    source.wait_until("has caught up", lambda: b"199" in stored())
    assert list(dict.fromkeys(stored())) == [b"saved", *numbered(200)]
    assert stored().count(b"saved") == 1


def test_source_skips_nothing_of_a_recreated_topic(rig, kafka):
    subscriber = rig.subscriber(rig.name)
    source = rig.source(create_topic(rig, kafka))
    produce(rig, kafka, ["old"])
    subscriber.receive(1)
    source.run("pause")
    kafka.delete_topic(rig.name)
    create_topic(rig, kafka)
    produce(rig, kafka, [*numbered(5), "end"])
    source.run("resume")
    assert subscriber.receive_until(b"end") == numbered(5)


def test_source_template_and_properties(rig, kafka):
    subscriber = rig.subscriber(f"{rig.name}/#")
    template = "${topic}/${key}/${headers.site}/${value.kind}/${partition}/${offset}"
    rig.source(create_topic(rig, kafka, partitions=3), topic_template=template)
    record = {"key": "k", "value": b'{"kind":"t"}', "headers": {"site": "s"}, "partition": 2}
    kafka.produce(rig.name, [record])
    [message] = subscriber.receive(1)
    assert message.topic == f"{rig.name}/k/s/t/2/0"
    assert message.payload == record["value"]
    for pair in [("kafka-key", "k"), ("site", "s"), ("message-id", f"{rig.name}-2-0")]:
        assert pair in message.properties.UserProperty


def test_source_stops_at_a_rejected_record_until_told_to_skip(rig, kafka):
    subscriber = rig.subscriber(f"{rig.name}/#")
    source = rig.source(create_topic(rig, kafka), topic_template="${topic}/${value}")
    produce(rig, kafka, ["before", "#", "after"])
    worker = source.wait_for_worker(state="failing")
    assert "skip_rejected" in worker["last_error"]
    assert worker["delivered"] == 1
    source.run("update", skip_rejected=True)
    assert subscriber.receive_until(b"after") == [b"before"]
    source.wait_for_worker(state="running", rejected=1)


def test_two_way_bridge_does_not_loop(rig, kafka):
    url = create_topic(rig, kafka)
    subscriber = rig.subscriber(rig.topic)
    sink = rig.sink(url, body="${payload}")
    source = rig.source(url, topic_template=rig.topic)
    rig.publish(*numbered(10))
    produce(rig, kafka, numbered(10, start=10))
    for connector in (sink, source):
        connector.wait_for_worker(delivered=10, skipped=10)
    assert sorted(read_values(rig, kafka)) == sorted(numbered(20))
    rig.publish("end")
    assert sorted(subscriber.receive_until(b"end")) == sorted(numbered(20))

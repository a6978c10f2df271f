"""The Kafka sink and source."""

import base64
import contextlib
import gzip
import json
import re
import secrets
import signal
import socketserver
import struct
import threading
import time
import zlib
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AclBinding, AdminClient, NewPartitions, NewTopic

from quorate_e2e.cluster import HOST, wait_until
from quorate_e2e.connectors import TIMEOUT_SECONDS, CommandFailed, Connector
from quorate_e2e.network import proxied
from quorate_e2e.rig import BINARY_PAYLOAD, numbered, payloads, single_node, stream_messages
from quorate_e2e.servers import Kafka, java, run

# In the order of their numbers in a record batch.
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
# The byte of a record batch whose low three bits are the codec.
CODEC_POSITION = 22
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0"}
MIB = 1 << 20
SETTINGS = {
    "log.cleaner.backoff.ms": 200,
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    "super.users": "User:ANONYMOUS",
    "quota.window.num": 2,
    "sasl.enabled.mechanisms": ",".join([*Kafka.MECHANISMS, "OAUTHBEARER"]),
    # Accepts unsigned tokens, and ends a session when its token expires.
    "listener.name.sasl_ssl.oauthbearer.sasl.jaas.config": (
        "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required "
        'unsecuredLoginStringClaim_sub="broker" unsecuredValidatorRequiredScope="kafka";'
    ),
    "listener.name.sasl_ssl.oauthbearer.connections.max.reauth.ms": 60_000,
}


class TokenHandler(BaseHTTPRequestHandler):
    LIFETIME_SECONDS = 5

    def do_POST(self):
        form = self.rfile.read(int(self.headers["content-length"]))
        assert form == b"grant_type=client_credentials&scope=kafka"
        if base64.b64decode(self.headers["authorization"].split()[1]) != b"app:s%3Acret":
            self.send_error(401)
            return
        claims = {"sub": "app", "scope": "kafka", "exp": time.time() + self.LIFETIME_SECONDS}
        token = ""
        for part in ({"alg": "none"}, claims):
            token += base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") + "."
        response = {"access_token": token, "expires_in": self.LIFETIME_SECONDS}
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps(response).encode())


@pytest.fixture
def token_url():
    with HTTPServer((HOST, 0), TokenHandler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://{HOST}:{server.server_port}/token"
        server.shutdown()


@pytest.fixture(scope="module")
def kafka(pki):
    with Kafka(pki, SETTINGS) as server:
        yield server


def create_topic(rig, kafka, suffix="", **options):
    """Returns the topic's URL."""
    kafka.create_topic(rig.name + suffix, **options)
    return f"kafka://{kafka.bootstrap}/{rig.name}{suffix}"


def read_values(rig, kafka, suffix=""):
    return [record.value() for record in kafka.read(rig.name + suffix)]


def produce(rig, kafka, values, config=None):
    kafka.produce(rig.name, [{"value": value} for value in values], config)


def allow_only(kafka, resource_type, name, operation):
    """Restricts the user of `login`."""
    user = f"User:{kafka.username}"
    acl = AclBinding(resource_type, name, "literal", user, "*", operation, "allow")
    admin = AdminClient(kafka.client_config)
    admin.create_acls([acl])[acl].result(TIMEOUT_SECONDS)


def login(kafka):
    return f"kafkas://{kafka.username}:{kafka.password}@{HOST}:{kafka.sasl_port}"


def delete_records(rig, kafka, before):
    admin = AdminClient(kafka.client_config)
    [deletion] = admin.delete_records([TopicPartition(rig.name, 0, before)]).values()
    deletion.result(TIMEOUT_SECONDS)


def configure_quota(kafka, *change):
    client = ["--entity-type", "clients", "--entity-name", "quorate"]
    tool = ["org.apache.kafka.tools.ConfigCommand", "--bootstrap-server", kafka.bootstrap]
    run(java(*tool, "--alter", *client, *change))


def peak_memory(node):
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) * 1024


def read_batches(rig, kafka, suffix=""):
    """Yields each batch without its offset and size."""
    [segment] = kafka.directory.glob(f"data/{rig.name}{suffix}-0/*.log")
    with segment.open("rb") as batches:
        while header := batches.read(12):
            _offset, size = struct.unpack(">qi", header)
            yield batches.read(size)


def producer_id(batch):
    return struct.unpack_from(">q", batch, 31)[0]


def legacy_message(magic, offset, value, codec="none"):
    """In a format from before Kafka 0.11, which brokers still serve but no longer write."""
    body = bytes([magic, CODECS.index(codec)])
    if magic == 1:
        body += struct.pack(">q", int(time.time() * 1000))
    body += struct.pack(">ii", -1, len(value)) + value
    return struct.pack(">qiI", offset, len(body) + 4, zlib.crc32(body)) + body


def replace_log(rig, kafka, log):
    kafka.stop()
    try:
        [segment] = kafka.directory.glob(f"data/{rig.name}-0/*.log")
        segment.write_bytes(log)
        for index in segment.parent.glob("*index"):
            index.unlink()
    finally:
        kafka.start()
    wait_until("the topic is available", lambda: kafka.is_available(rig.name))


def overwrite(rig, kafka, old, new):
    """Changes partition 0 while the broker is running."""
    [segment] = kafka.directory.glob(f"data/{rig.name}-0/*.log")
    with segment.open("r+b") as log:
        log.seek(log.read().index(old))
        log.write(new)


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


def test_sink_writes_a_record_for_each_element(rig, kafka):
    rule = f'FOREACH payload DO item FROM "{rig.topic}"'
    sink = rig.sink(create_topic(rig, kafka), sql=rule, body="${item}")
    rig.deliver(sink, json.dumps(list(range(3000))), "[3000]")
    records = list(kafka.read(rig.name))
    assert [record.value() for record in records] == numbered(3001)
    assert len({dict(record.headers())["message-id"] for record in records}) == 3001


def test_elements_keep_their_ids_when_they_are_sent_again(rig, kafka):
    rig.node.cli("stream", "create", rig.name, "--topic", rig.topic)
    rule = f'FOREACH payload DO id FROM "{rig.topic}"'
    sink = rig.sink(create_topic(rig, kafka), sql=rule, stream=rig.name, body="${id}")
    rig.deliver(sink, "[7, 7, 7]")
    sink.run("rewind", **{"from": "earliest", "yes": True})
    sink.wait_drained()
    records = list(kafka.read(rig.name))
    ids = [dict(record.headers())["message-id"] for record in records]
    assert ids == [b"%s-%04d" % (ids[0][:32], index) for index in range(3)] * 2
    assert [record.value() for record in records] == ids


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


def test_record_whose_size_is_underestimated_condemns_no_other(rig, kafka):
    url = create_topic(rig, kafka, config={"max.message.bytes": "20000"})
    sink = rig.sink(url, body="${payload}")
    # About 6 KB as one LZ4 block, but 32 KB in the independent blocks of a Kafka batch.
    periodic = secrets.token_bytes(2000) * 450
    fitting = secrets.token_bytes(10_000)
    rig.deliver(sink, periodic)
    # `deliver` would restart the worker.
    rig.publish(fitting)
    sink.wait_drained()
    assert read_values(rig, kafka) == [fitting]
    rig.assert_dead_letters(sink, "(?i)large")


def test_repeated_large_record_that_compresses_is_not_sent_again(rig, kafka, pki):
    """Each one that Kafka rejects replaces the producer, which delays all publishers."""
    allow_only(kafka, "topic", rig.name, "write")
    create_topic(rig, kafka, config={"max.message.bytes": "20000"})
    sink = rig.sink(f"{login(kafka)}/{rig.name}", tls_ca=pki.ca, body="${payload}")
    large = secrets.token_bytes(30_000) + bytes(30_000)
    rig.deliver(sink, *(value for small in numbered(50) for value in (large, small)))
    assert read_values(rig, kafka) == numbered(50)
    assert sink.run("show")["stats"]["dead_letters"] == 50
    assert len(set(map(producer_id, read_batches(rig, kafka)))) < 25


@pytest.mark.parametrize("right", ["all", "write"])
def test_too_large_records_do_not_reorder_or_repeat_their_neighbours(rig, kafka, pki, right):
    """A user that may only write cannot read the limit."""
    allow_only(kafka, "topic", rig.name, right)
    create_topic(rig, kafka, config={"max.message.bytes": "20000"})
    sink = rig.sink(f"{login(kafka)}/{rig.name}", tls_ca=pki.ca, body="${payload}")
    values = [secrets.token_bytes(30_000 if n % 100 == 50 else 1000) for n in range(2000)]
    compressible = bytes(100_000)
    rig.deliver(sink, *values, compressible)
    assert read_values(rig, kafka) == [*(v for v in values if len(v) == 1000), compressible]
    assert sink.run("show")["stats"]["dead_letters"] == 20


@pytest.mark.parametrize("right", ["all", "write"])
def test_small_topic_does_not_shrink_the_batches_of_others(rig, kafka, pki, right):
    def elements(*sites):
        return json.dumps([{"site": site, "n": n} for n in range(200) for site in sites])

    allow_only(kafka, "topic", f"{rig.name}-small", right)
    create_topic(rig, kafka, "-small", config={"max.message.bytes": "2000"})
    create_topic(rig, kafka, "-large")
    rule = f'FOREACH payload DO item.site AS site, item.n AS n FROM "{rig.topic}"'
    options = {"topic_template": rig.name + "-${site}", "body": "${n}", "compression": "none"}
    sink = rig.sink(login(kafka), tls_ca=pki.ca, sql=rule, **options)
    rig.deliver(sink, elements("small"))
    # `deliver` would restart the worker.
    rig.publish(elements("small", "large"))
    sink.wait_drained()
    assert read_values(rig, kafka, "-small") == numbered(200) * 2
    assert read_values(rig, kafka, "-large") == numbered(200)
    assert max(map(len, read_batches(rig, kafka, "-large"))) > 4000


def test_invalid_records_do_not_reorder_or_repeat_their_neighbours(rig, kafka):
    max_age_seconds = 10
    config = {"message.timestamp.before.max.ms": str(max_age_seconds * 1000)}
    sink = rig.sink(create_topic(rig, kafka, config=config), body="${payload}")
    sink.run("pause")
    rig.publish("old", "old")
    time.sleep(max_age_seconds)
    rig.deliver(sink, *numbered(100))
    assert read_values(rig, kafka) == numbered(100)
    rig.assert_dead_letters(sink, "(?i)invalid", "(?i)invalid")


def test_forbidden_topic_costs_only_its_messages(rig, kafka, pki):
    allow_only(kafka, "topic", f"{rig.name}-b", "describe")
    for suffix in ("-a", "-b"):
        create_topic(rig, kafka, suffix)
    template = rig.name + "-${payload.site}"
    sink = rig.sink(login(kafka), tls_ca=pki.ca, topic_template=template, body="${payload.n}")
    rig.deliver(sink, *({"site": site, "n": n} for n in range(5) for site in "ba"))
    assert read_values(rig, kafka, "-a") == numbered(5)
    rig.assert_dead_letters(sink, *["(?i)authorization"] * 5)


def test_lost_partition_holds_up_only_its_publishers(rig, pki):
    kafka = rig.cleanup.enter_context(Kafka(pki))
    second = rig.cleanup.enter_context(kafka.second_broker())
    admin = AdminClient(kafka.client_config)
    for site, broker in [("up", 1), ("down", 2)]:
        topic = NewTopic(f"{rig.name}-{site}", 1, replica_assignment=[[broker]])
        admin.create_topics([topic])[topic.topic].result(TIMEOUT_SECONDS)
        wait_until(f"{site} is available", lambda topic=topic: kafka.is_available(topic.topic))
    sink = rig.sink(
        f"kafka://{kafka.bootstrap}",
        topic_template=rig.name + "-${payload.site}",
        key="${payload.device}",
        body="${payload.n}",
        timeout="5m",
    )
    devices = [(rig.client(), site) for site in ["down", "up", "down", "up"]]

    def publish(*numbers):
        for device, (client, site) in enumerate(devices):
            client.publish(rig.topic, *({"site": site, "device": device, "n": n} for n in numbers))

    second.stop()
    # All publishers share the first request.
    sink.run("pause")
    publish(0, 1)
    sink.run("resume")
    sink.wait_for_worker(delivered=4)
    publish(2, 3)
    assert f"{rig.name}-down" in sink.wait_for_worker(delivered=8)["last_error"]
    second.start()
    sink.wait_drained()
    for device, (_, site) in enumerate(devices):
        records = kafka.read(f"{rig.name}-{site}")
        values = [record.value() for record in records if int(record.key()) == device]
        assert values == numbered(4)


def test_quota_and_timeouts_do_not_multiply_records(rig, kafka):
    configure_quota(kafka, "--add-config", "producer_byte_rate=200000")
    rig.cleanup.callback(configure_quota, kafka, "--delete-config", "producer_byte_rate")
    sink = rig.sink(create_topic(rig, kafka), body="${payload}", timeout="2s")
    values = [secrets.token_bytes(10_000) for _ in range(200)]
    rig.deliver(sink, *values)
    assert sink.worker()["last_error"], "the quota has made no request time out"
    assert read_values(rig, kafka) == values


def test_connectors_continue_after_a_broker_restart(rig, kafka):
    url = create_topic(rig, kafka)
    subscriber = rig.subscriber(rig.name)
    sink = rig.sink(url, topic=rig.topic, body="${payload}")
    source = rig.source(url)
    rig.deliver(sink, *numbered(10))
    kafka.stop()
    try:
        assert "cannot connect" in source.wait_for_worker(state="failing")["last_error"]
        # The sink has now lost its broker too, without a request that could report that.
        rig.publish(*numbered(10, start=10), "end")
        assert "cannot connect" in sink.wait_for_worker(state="failing")["last_error"]
    finally:
        kafka.start()
    assert subscriber.receive_until(b"end") == numbered(20)


def test_oauthbearer_renews_its_token(rig, kafka, pki, token_url):
    create_topic(rig, kafka)
    url = f"kafkas://app@{HOST}:{kafka.sasl_port}/{rig.name}"
    options = {"sasl": "oauthbearer", "oauth_url": token_url, "oauth_scope": "kafka"}
    options |= {"tls_ca": pki.ca, "password": "s:cret"}
    rig.assert_refused("401", url, **options | {"password": "incorrect"})
    subscriber = rig.subscriber(rig.name)
    rig.sink(url, topic=rig.topic, body="${payload}", **options)
    rig.source(url, **options)
    rig.publish("first")
    time.sleep(TokenHandler.LIFETIME_SECONDS + 1)
    rig.publish("second")
    assert subscriber.receive_until(b"second") == [b"first"]


def test_batch_larger_than_a_request_keeps_its_order(rig, kafka):
    values = [secrets.token_bytes(30_000) for _ in range(40)]
    rig.deliver(rig.sink(create_topic(rig, kafka), body="${raw(payload)}" * 2), *values)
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


def test_latest_is_the_time_of_the_creation_or_the_edit(rig, kafka):
    subscriber = rig.subscriber(rig.topic)
    other = create_topic(rig, kafka, "-other")
    url = f"kafka://{kafka.bootstrap}/{rig.name}"
    source = rig.source(url, topic_template=rig.topic, no_test=True)
    kafka.produce(f"{rig.name}-other", [{"value": "before the edit"}])
    source.run("pause")
    create_topic(rig, kafka)
    produce(rig, kafka, ["first", "end"])
    source.run("resume")
    assert subscriber.receive_until(b"end") == [b"first"]

    source.run("pause")
    source.run("update", yes=True, **{"from": other})
    kafka.produce(f"{rig.name}-other", [{"value": "after the edit"}, {"value": "end"}])
    source.run("resume")
    assert subscriber.receive_until(b"end") == [b"after the edit"]


def test_future_timestamp_does_not_make_a_new_source_replay(rig, kafka):
    url = create_topic(rig, kafka, config={"message.timestamp.after.max.ms": str(2**63 - 1)})
    kafka.produce(rig.name, [{"value": "wrong", "timestamp": 2**62}, {"value": "old"}])
    subscriber = rig.subscriber(rig.name)
    rig.source(url)
    produce(rig, kafka, ["new"])
    assert subscriber.receive_until(b"new") == []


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


def test_source_reads_compressed_batches_of_the_legacy_formats(rig, kafka):
    url = create_topic(rig, kafka)
    log = b""
    for magic, values in enumerate([numbered(3), numbered(3, start=3)]):
        # The inner offsets are absolute in format 0, and relative in format 1.
        inner = b"".join(legacy_message(magic, n, value) for n, value in enumerate(values))
        log += legacy_message(magic, int(values[-1]), gzip.compress(inner), "gzip")
    replace_log(rig, kafka, log)
    assert read_values(rig, kafka) == numbered(6)
    subscriber = rig.subscriber(rig.name)
    rig.source(url, start="earliest")
    assert payloads(subscriber.receive(6)) == numbered(6)


def test_source_reads_the_faulty_lz4_framing_of_format_0(rig, kafka):
    url = create_topic(rig, kafka)
    inner = b"".join(legacy_message(0, n, value) for n, value in enumerate(numbered(3)))
    # The correct checksum, in the last byte, would be 0x82.
    header = bytes.fromhex("04224d18 6040 1a")
    stored_block = struct.pack("<I", 1 << 31 | len(inner)) + inner
    end_mark = bytes(4)
    replace_log(rig, kafka, legacy_message(0, 2, header + stored_block + end_mark, "lz4"))
    assert read_values(rig, kafka) == numbered(3)
    subscriber = rig.subscriber(rig.name)
    rig.source(url, start="earliest")
    assert payloads(subscriber.receive(3)) == numbered(3)


def test_oversize_legacy_batch_becomes_a_dead_letter(rig, kafka):
    def oversize(magic, inner_offsets, last_offset):
        inner = b"".join(legacy_message(magic, n, bytes(MIB)) for n in inner_offsets)
        return legacy_message(magic, last_offset, gzip.compress(inner, compresslevel=1), "gzip")

    url = create_topic(rig, kafka)
    log = legacy_message(0, 0, b"before")
    log += oversize(0, range(1, 34), last_offset=33)
    log += oversize(1, range(33), last_offset=66)
    replace_log(rig, kafka, log)
    subscriber = rig.subscriber(rig.name)
    source = rig.source(url, start="earliest")
    source.wait_for_worker(rejected=2)
    produce(rig, kafka, ["after"])
    assert subscriber.receive_until(b"after") == [b"before"]
    rig.assert_dead_letters(source, "-0-33: .*too large", "-0-66: .*too large")


@pytest.mark.parametrize("is_legacy", [False, True], ids=["current", "legacy"])
def test_damaged_batch_holds_up_only_its_partition_until_it_is_repaired(rig, kafka, is_legacy):
    url = create_topic(rig, kafka, partitions=2)
    values = [b"before", b"intact", b"after"]
    if is_legacy:
        messages = (legacy_message(1, offset, value) for offset, value in enumerate(values))
        replace_log(rig, kafka, b"".join(messages))
    else:
        for value in values:
            kafka.produce(rig.name, [{"value": value, "partition": 0}])
    overwrite(rig, kafka, b"intact", b"broken")
    subscriber = rig.subscriber(rig.name)
    source = rig.source(url, start="earliest")
    assert payloads(subscriber.receive(1)) == [b"before"]
    assert "partition 0" in source.wait_for_worker(state="failing")["last_error"]
    kafka.produce(rig.name, [{"value": "other", "partition": 1}])
    assert payloads(subscriber.receive(1)) == [b"other"]
    assert source.wait_for_worker(delivered=2)["state"] == "failing"
    overwrite(rig, kafka, b"broken", b"intact")
    assert subscriber.receive_until(b"after") == [b"intact"]
    assert source.wait_for_worker(state="running")["failures"] == 1


def test_source_passes_a_damaged_batch_that_it_has_already_read(rig, kafka):
    subscriber = rig.subscriber(rig.name)
    source = rig.source(create_topic(rig, kafka))
    produce(rig, kafka, ["intact"])
    source.wait_for_worker(delivered=1)
    source.run("pause")
    overwrite(rig, kafka, b"intact", b"broken")
    produce(rig, kafka, ["after"])
    source.run("resume")
    assert subscriber.receive_until(b"after") == [b"intact"]


def test_source_reports_a_lost_broker_and_reads_from_the_other(rig, pki):
    kafka = rig.cleanup.enter_context(Kafka(pki))
    second = rig.cleanup.enter_context(kafka.second_broker())
    subscriber = rig.subscriber(rig.name)
    source = rig.source(create_topic(rig, kafka, partitions=2))
    topic = AdminClient(kafka.client_config).list_topics(rig.name, TIMEOUT_SECONDS).topics[rig.name]
    led_by = {partition.leader: number for number, partition in topic.partitions.items()}
    second.stop()
    lost = f"partition {led_by[2]}"
    source.wait_until(f"reports {lost}", lambda: lost in (source.worker()["last_error"] or ""))
    kafka.produce(rig.name, [{"value": "first", "partition": led_by[1]}])
    assert payloads(subscriber.receive(1)) == [b"first"]
    assert source.wait_for_worker(delivered=1)["state"] == "failing"
    second.start()
    source.wait_for_worker(state="running")
    kafka.produce(rig.name, [{"value": "second", "partition": led_by[2]}])
    assert payloads(subscriber.receive(1)) == [b"second"]


def test_source_completes_a_slow_fetch_without_failing(rig, kafka):
    bytes_per_second = 30_000

    def address(port):
        return HOST.encode() + struct.pack(">i", port)

    def slow_link(data):
        time.sleep(len(data) / bytes_per_second)
        # Makes the broker advertise the proxy.
        return data.replace(address(kafka.port), address(proxy_port))

    proxy_port = rig.cleanup.enter_context(proxied(kafka.port, slow_link))
    create_topic(rig, kafka)
    # Its fetch outlasts the pause between two checks of the leaders, and the timeout of one.
    value = bytes(18 * bytes_per_second)
    produce(rig, kafka, [value])
    subscriber = rig.subscriber(rig.name)
    source = rig.source(f"kafka://{HOST}:{proxy_port}/{rig.name}", start="earliest")
    assert payloads(subscriber.receive(1)) == [value]
    assert not source.worker()["last_error"]


def test_source_passes_transaction_markers(rig, kafka):
    subscriber = rig.subscriber(rig.name)
    rig.source(create_topic(rig, kafka))
    transact(rig, kafka, (numbered(5), True), (numbered(5, start=5), True))
    produce(rig, kafka, ["end"])
    assert subscriber.receive_until(b"end") == numbered(10)


def test_source_skips_an_aborted_transaction(rig, kafka):
    subscriber = rig.subscriber(rig.name)
    rig.source(create_topic(rig, kafka))
    transact(rig, kafka, (["aborted"], False), (["committed", "end"], True))
    assert subscriber.receive_until(b"end") == [b"committed"]


def test_source_crosses_a_gap_between_large_batches(rig, kafka):
    url = create_topic(rig, kafka, config=COMPACTED)
    kept = compact_away_end_of_batch(rig, kafka, 600_000, is_transactional=False)
    subscriber = rig.subscriber(rig.name)
    rig.source(url, start="earliest")
    assert subscriber.receive_until(b"end") == kept


def test_source_crosses_a_gap_before_a_marker(rig, kafka):
    url = create_topic(rig, kafka, config=COMPACTED)
    kept = compact_away_end_of_batch(rig, kafka, 10, is_transactional=True)
    subscriber = rig.subscriber(rig.name)
    rig.source(url, start="earliest")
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
    # Lets several fetches come back empty.
    time.sleep(1)
    assert subscriber.messages.empty()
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


@pytest.mark.parametrize("last_value", ["old", "0"], ids=["changed", "equal"])
def test_source_skips_nothing_of_a_recreated_topic(rig, kafka, last_value):
    subscriber = rig.subscriber(rig.name)
    source = rig.source(create_topic(rig, kafka))
    produce(rig, kafka, [last_value])
    subscriber.receive(1)
    source.run("pause")
    kafka.delete_topic(rig.name)
    create_topic(rig, kafka)
    produce(rig, kafka, [*numbered(5), "end"])
    source.run("resume")
    assert subscriber.receive_until(b"end") == numbered(5)


@pytest.mark.parametrize("kept", [[], [b"kept"]], ids=["all", "some"])
def test_records_deleted_before_they_were_read_become_a_dead_letter(rig, kafka, kept):
    subscriber = rig.subscriber(rig.name)
    source = rig.source(create_topic(rig, kafka))
    produce(rig, kafka, ["read"])
    source.wait_for_worker(delivered=1)
    source.run("pause")
    source.wait_for_worker(state="paused")
    produce(rig, kafka, [*numbered(3), *kept])
    delete_records(rig, kafka, before=4)
    source.run("resume")
    source.wait_until("reports the loss", lambda: source.run("dead-letters")["messages"])
    produce(rig, kafka, ["end"])
    assert subscriber.receive_until(b"end") == [b"read", *kept]
    rig.assert_dead_letters(source, "deleted offsets 1 to 3 of partition 0")


def test_deleting_records_that_were_read_is_no_loss(rig, kafka):
    subscriber = rig.subscriber(rig.name)
    source = rig.source(create_topic(rig, kafka))
    produce(rig, kafka, ["read"])
    source.wait_for_worker(delivered=1)
    source.run("pause")
    delete_records(rig, kafka, before=1)
    transact(rig, kafka, (["aborted"], False), (["end"], True))
    source.run("resume")
    assert subscriber.receive_until(b"end") == [b"read"]
    # The source acknowledges a batch, with its dead letters, before it takes the next.
    produce(rig, kafka, ["next"])
    assert subscriber.receive_until(b"next") == []
    rig.assert_dead_letters(source)


def test_marker_deleted_under_a_running_source_is_no_loss_after_a_restart(rig, kafka):
    def committed():
        [found] = consumer.committed([TopicPartition(rig.name, 0)], TIMEOUT_SECONDS)
        return found.offset

    subscriber = rig.subscriber(rig.name)
    source = rig.source(create_topic(rig, kafka))
    consumer = Consumer(kafka.client_config | {"group.id": f"quorate-{source.name}"})
    rig.cleanup.callback(consumer.close)
    transact(rig, kafka, (["read"], True))
    source.wait_until("has read the record", lambda: committed() == 1)
    # Nothing shows that the source has passed the marker, which it checks every second.
    time.sleep(3)
    delete_records(rig, kafka, before=2)
    source.wait_until("is past the marker", lambda: committed() == 2)
    source.run("pause")
    source.wait_for_worker(state="paused")
    source.run("resume")
    produce(rig, kafka, ["end"])
    assert subscriber.receive_until(b"end") == [b"read"]
    # The source acknowledges a batch, with its dead letters, before it takes the next.
    produce(rig, kafka, ["next"])
    assert subscriber.receive_until(b"next") == []
    rig.assert_dead_letters(source)


def test_source_asks_before_it_forgets_its_offsets(rig, kafka):
    subscriber = rig.subscriber(rig.name)
    source = rig.source(create_topic(rig, kafka))
    other = {"from": create_topic(rig, kafka, "-other")}
    source.run("pause")
    produce(rig, kafka, ["unread"])
    with pytest.raises(CommandFailed, match="forgets its offsets"):
        source.run("update", **other)
    source.run("update", **{"from": f"kafka://{kafka.bootstrap},{kafka.bootstrap}/{rig.name}"})
    source.run("resume")
    assert payloads(subscriber.receive(1)) == [b"unread"]
    source.run("update", yes=True, **other)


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


def test_rejected_record_becomes_a_dead_letter(rig, kafka):
    subscriber = rig.subscriber(f"{rig.name}/#")
    source = rig.source(create_topic(rig, kafka), topic_template="${topic}/${key}")
    records = [{"key": "k", "value": "before"}, {"value": "no key"}, {"key": "k", "value": "after"}]
    kafka.produce(rig.name, records)
    assert subscriber.receive_until(b"after") == [b"before"]
    rig.assert_dead_letters(source, f"{rig.name}-0-1")
    source.run("update", overflow="refuse")
    with pytest.raises(CommandFailed):
        source.run("dead-letters", retry=True)


def test_source_reads_null_headers_and_extreme_timestamps(rig, kafka):
    subscriber = rig.subscriber(rig.name)
    rig.source(create_topic(rig, kafka, config={"message.timestamp.after.max.ms": str(2**63 - 1)}))
    kafka.produce(rig.name, [{"value": None, "headers": [("null", None)], "timestamp": 2**62}])
    [message] = subscriber.receive(1)
    assert message.payload == b""
    assert ("null", "") in message.properties.UserProperty


@pytest.mark.parametrize("codec", [*CODECS[1:], "java-snappy"])
def test_oversize_batch_becomes_a_dead_letter(rig, kafka, codec):
    config = {"max.message.bytes": str(16 * MIB)}
    if codec == "java-snappy":
        config["compression.type"] = "snappy"
        codec = "zstd"
    url = create_topic(rig, kafka, config=config)
    size = 64 * MIB
    one_batch = {"message.max.bytes": size, "batch.size": size, "linger.ms": 10_000}
    producer = Producer(kafka.client_config | one_batch | {"compression.type": codec})
    for batch in (["before"], [bytes(MIB // 2)] * 80, ["after"]):
        for value in batch:
            producer.produce(rig.name, value)
        producer.flush()
    subscriber = rig.subscriber(rig.name)
    source = rig.source(url, start="earliest")
    assert subscriber.receive_until(b"after") == [b"before"]
    rig.assert_dead_letters(source, f"{rig.name}-0-1: .*too large")


def test_many_compressed_batches_take_bounded_memory(rig, kafka):
    # A gigabyte, which fits into one response.
    url = create_topic(rig, kafka)
    for _ in range(10):
        produce(rig, kafka, [bytes(MIB // 2)] * 200, {"compression.type": "zstd"})
    node = rig.other_node()
    before = peak_memory(node)
    source = rig.source(url, node=node, start="earliest")
    source.wait_until("has read all", lambda: source.worker()["delivered"] == 2000, timeout=120)
    assert peak_memory(node) - before < 200 * MIB


def test_consumer_group_shows_the_offsets(rig, kafka):
    def committed():
        found = consumer.committed([TopicPartition(rig.name, n) for n in (0, 1)], TIMEOUT_SECONDS)
        return [partition.offset for partition in found]

    source = rig.source(create_topic(rig, kafka, partitions=2))
    group = f"quorate-{source.name}"
    consumer = Consumer(kafka.client_config | {"group.id": group})
    rig.cleanup.callback(consumer.close)
    kafka.produce(rig.name, [{"value": value, "partition": 1} for value in numbered(5)])
    source.wait_until("has committed", lambda: committed() == [0, 5])
    admin = AdminClient(kafka.client_config)
    listed = admin.list_consumer_groups().result(TIMEOUT_SECONDS).valid
    assert group in [listing.group_id for listing in listed]


def test_source_needs_no_right_to_its_group(rig, kafka, pki):
    allow_only(kafka, "group", rig.name, "describe_configs")
    create_topic(rig, kafka)
    subscriber = rig.subscriber(rig.name)
    source = rig.source(f"{login(kafka)}/{rig.name}", tls_ca=pki.ca, consumer_group=rig.name)
    source.wait_until("has warned", lambda: rig.node.cluster.count_log_lines("may not commit"))
    produce(rig, kafka, ["x"])
    assert payloads(subscriber.receive(1)) == [b"x"]
    assert not source.worker()["last_error"]


def test_source_reads_an_added_partition_from_its_start(rig, kafka):
    source = rig.source(create_topic(rig, kafka))
    admin = AdminClient(kafka.client_config)
    admin.create_partitions([NewPartitions(rig.name, 2)])[rig.name].result(TIMEOUT_SECONDS)
    wait_until("it exists", lambda: 1 in admin.list_topics(rig.name).topics[rig.name].partitions)
    kafka.produce(rig.name, [{"value": "x", "partition": 1}])
    source.wait_until("has read it", lambda: source.worker()["delivered"] == 1, timeout=90)


def test_source_keeps_its_offsets_through_an_upgrade_and_a_rollback(rig, kafka, binary, old_binary):
    node = rig.cleanup.enter_context(single_node(old_binary, []))
    url = create_topic(rig, kafka, partitions=3)
    produce(rig, kafka, ["before the start"])
    source = Connector.create(node, "source", rig.name, url, compacted=True)
    source.wait_for_worker(state="running")
    for step, version in enumerate([old_binary, binary, old_binary]):
        source.run("pause")
        source.wait_for_worker(state="paused")
        node.stop()
        values = numbered(30, start=30 * step)
        kafka.produce(rig.name, [{"value": value, "partition": int(value) % 3} for value in values])
        node.binary = version
        node.cluster.start()
        subscriber = rig.subscriber(rig.name, node.mqtt_port)
        source.run("resume")
        assert sorted(payloads(subscriber.receive(30)), key=int) == values
        source.wait_for_worker(delivered=30)
        subscriber.close()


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


class CrowdedBroker(socketserver.StreamRequestHandler):
    """Lets a producer start. It names `server.brokers` brokers and an invalid topic."""

    METADATA, API_VERSIONS, INIT_PRODUCER_ID = 3, 18, 22
    UNSUPPORTED_VERSION = 35

    def handle(self):
        with contextlib.suppress(ConnectionError):
            while length := self.rfile.read(4):
                request = self.rfile.read(int.from_bytes(length))
                key, version, correlation = struct.unpack_from(">hhi", request)
                if key == self.API_VERSIONS:
                    body = self.versions(version)
                elif key == self.INIT_PRODUCER_ID:
                    body = struct.pack(">ihqh", 0, 0, 1, 0)
                else:
                    body = self.metadata()
                self.wfile.write(struct.pack(">ii", 4 + len(body), correlation) + body)

    def versions(self, version):
        error = self.UNSUPPORTED_VERSION if version else 0
        keys = [self.METADATA, self.API_VERSIONS, self.INIT_PRODUCER_ID]
        ranges = b"".join(struct.pack(">3h", key, 0, 0) for key in keys)
        return struct.pack(">hi", error, len(keys)) + ranges

    def metadata(self):
        host = struct.pack(">h", len(HOST)) + HOST.encode()
        port = struct.pack(">i", self.server.server_address[1])
        brokers = [struct.pack(">i", n) + host + port for n in range(self.server.brokers)]
        partition = struct.pack(">h6i", 0, 0, 0, 1, 0, 1, 0)
        topic = struct.pack(">hh1si", 0, 1, b"\xff", 1) + partition
        body = struct.pack(">i", len(brokers)) + b"".join(brokers) + struct.pack(">i", 1) + topic
        # librdkafka sizes its parser's memory by the response, and this version is too compact.
        return body + bytes(1_000 + 100 * len(brokers))


@contextlib.contextmanager
def crowded_broker(brokers):
    with socketserver.ThreadingTCPServer((HOST, 0), CrowdedBroker) as server:
        server.daemon_threads = True
        server.brokers = brokers
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"kafka://{HOST}:{server.server_address[1]}/t"
        finally:
            server.shutdown()


def test_topic_name_that_is_not_utf8_is_ignored(rig):
    with crowded_broker(1) as url:
        rig.assert_refused("no topic `t`", url)


def test_client_opens_no_more_descriptors_than_the_budget_allows(rig):
    node = rig.other_node()
    with crowded_broker(3_000) as url, pytest.raises(CommandFailed, match="their connections"):
        rig.sink(url, node=node)
    # The kernel's table never shrinks. The pipes of all brokers would take 6,000 entries.
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    assert int(re.search(r"FDSize:\s*(\d+)", status)[1]) <= 4_096

"""The MQTT sink and source."""

import re

import pytest

from quorate_e2e.cluster import HOST
from quorate_e2e.connectors import CommandFailed
from quorate_e2e.network import proxied
from quorate_e2e.rig import BINARY_PAYLOAD, numbered, payloads, stream_messages
from quorate_e2e.servers import Mosquitto, Postgres


def disguised(port):
    """A proxy behind which Quorate acts like any other MQTT 5 broker."""
    return proxied(port, lambda data: data.replace(b"quorate-cluster", b"unknown-cluster"))


def unreliable_url(rig, node):
    """Leads to `node` over a link that twice drops instead of carrying a PUBACK."""
    drops = iter([True, True])

    def alter(data):
        return None if data.startswith((b"\x40\x02", b"\x40\x03")) and next(drops, False) else data

    return f"mqtt://{HOST}:{rig.cleanup.enter_context(proxied(node.mqtt_port, alter))}"


@pytest.fixture(scope="module")
def postgres(pki):
    with Postgres(pki) as server:
        yield server


@pytest.fixture(scope="module")
def mosquitto(pki):
    with Mosquitto(pki) as server:
        yield server


def directions(rig, mosquitto, url, **options):
    """Creates a sink and a source. Returns the topic, publisher and target port of each."""
    outbound = f"{rig.name}/out"
    inbound = f"{rig.name}/in"
    rig.sink(url, topic=outbound, **options)
    rig.source(url, topic=inbound, **options)
    return [
        (outbound, rig.publisher, mosquitto.port),
        (inbound, rig.client(mosquitto.port), rig.node.mqtt_port),
    ]


def assert_forwards(rig, mosquitto, url, **options):
    for topic, publisher, port in directions(rig, mosquitto, url, **options):
        subscriber = rig.subscriber(topic, port)
        publisher.publish(topic, *numbered(100), "end")
        assert subscriber.receive_until(b"end") == numbered(100), topic


def assert_one_copy(rig, connectors, remote_port, remote_prefix=""):
    sides = [(rig.topic, rig.node.mqtt_port), (remote_prefix + rig.topic, remote_port)]
    clients = [(topic, rig.subscriber(topic, port)) for topic, port in sides]
    for index, (topic, client) in enumerate(clients):
        client.publish(topic, *numbered(20, start=20 * index))
    # Once every echo is skipped, no message is on its way.
    for connector in connectors:
        connector.wait_for_worker(delivered=20, skipped=20)
    rig.publish("end")
    for _, client in clients:
        assert sorted(client.receive_until(b"end")) == sorted(numbered(40))


def assert_refusal_keeps_order(rig, port, **options):
    """`port` leads back to this node, where a full queue refuses the second message."""
    refused = f"remote/{rig.name}/refused"
    rig.node.cli("queue", "create", rig.name, "--topic", refused, "--max-bytes=1MB")
    # No client stands out, so the queue refuses all anonymous ones, including the sink.
    fillers = [rig.client() for _ in range(100)]
    with pytest.raises(AssertionError, match="(?i)quota"):
        for filler in fillers * 100:
            filler.publish(refused, bytes(10_000))
    subscriber = rig.subscriber(f"remote/{rig.name}/#")
    sink = rig.sink(f"mqtt://{HOST}:{port}", remote_prefix="remote/", **options)
    sink.run("pause")
    rig.publish("0")
    rig.publisher.publish(f"{rig.name}/refused", "1")
    rig.publish("2")
    sink.run("resume")
    sink.wait_for_worker(state="failing")
    rig.node.cli("queue", "delete", rig.name, "--yes")
    rig.publish("end")
    assert list(dict.fromkeys(subscriber.receive_until(b"end"))) == numbered(3)


def test_refusal_keeps_order_with_quorate(rig):
    assert_refusal_keeps_order(rig, rig.node.mqtt_port)


def test_refusal_keeps_order_with_another_broker(rig, cleanup):
    assert_refusal_keeps_order(rig, cleanup.enter_context(disguised(rig.node.mqtt_port)))


def test_refusal_keeps_order_with_3_1_1(rig):
    assert_refusal_keeps_order(rig, rig.node.mqtt_port, protocol="3.1.1")


def test_message_for_which_the_broker_disconnects_becomes_a_dead_letter(rig):
    other = rig.other_node(overrides=["mqtt.max_packet_size=2KB"])
    subscriber = rig.subscriber(rig.topic, other.mqtt_port)
    sink = rig.sink(f"mqtt://{HOST}:{other.mqtt_port}", protocol="3.1.1", max_backoff="200ms")
    rig.deliver(sink, *numbered(50), bytes(5_000), *numbered(50, start=50), "end")
    assert list(dict.fromkeys(subscriber.receive_until(b"end"))) == numbered(100)
    rig.assert_dead_letters(sink, "connection lost")


@pytest.mark.parametrize("first_hop", ["sink", "queue", "stream"])
def test_two_unreliable_hops_store_each_message_once(rig, postgres, first_hop):
    hub = rig.other_node()
    cloud = rig.other_node()
    cloud.cli("stream", "create", "all", "--topic", "#")
    archive = rig.sink(postgres.url, node=cloud, table=rig.name, topic="#")
    latest = f"{rig.name}_latest"
    postgres.query(f"CREATE TABLE {latest} (topic text PRIMARY KEY, id text, payload text)")
    upsert = {"upsert_key": "topic", "upsert_version": "id"}
    updater = rig.sink(postgres.url, node=cloud, table=latest, topic="#", **upsert)
    uplink = rig.sink(unreliable_url(rig, cloud), node=hub, client_id="own", remote_prefix="hub/")
    if first_hop == "sink":
        rig.sink(unreliable_url(rig, hub))
    else:
        rig.node.cli(first_hop, "create", rig.name, "--topic", rig.topic)
        rig.source(unreliable_url(rig, rig.node), node=hub, topic=f"${first_hop}/{rig.name}/#")
    subscriber = rig.subscriber("#", cloud.mqtt_port)
    # Equal readings with equal properties are still different messages.
    sent = [*map(str, range(100)), "same", "same", "end"]
    rig.publish(*sent, UserProperty=("message-id", "constant"))
    subscriber.receive_until(b"end")
    uplink.wait_until("has got copies", lambda: uplink.worker()["delivered"] > len(sent))
    for sink in (uplink, archive, updater):
        sink.wait_drained()
        rig.assert_dead_letters(sink)
    assert len(stream_messages(cloud, "all")) > len(sent)
    rows = postgres.query(f"SELECT payload FROM {rig.name} ORDER BY id")
    assert rows == [[payload] for payload in sent]
    assert postgres.query(f"SELECT payload FROM {latest}") == [["end"]]


def test_pipeline(rig, mosquitto):
    subscriber = rig.subscriber(rig.topic, mosquitto.port)
    rig.deliver(rig.sink(mosquitto.url, pipeline=True), *numbered(100), "end")
    assert subscriber.receive_until(b"end") == numbered(100)


def test_broker_without_qos_1_is_refused(rig):
    other = rig.other_node(overrides=["mqtt.max_qos=0"])
    rig.assert_refused("only QoS 0", f"mqtt://{HOST}:{other.mqtt_port}")


def test_source_runs_on_a_node_without_listeners(rig, mosquitto):
    node = rig.other_node(overrides=["listeners.tcp.default.enabled=false"])
    node.cli("stream", "create", "all", "--topic", rig.topic)
    source = rig.source(mosquitto.url, node=node, topic=rig.topic)
    rig.client(mosquitto.port).publish(rig.topic, "x")
    source.wait_for_worker(delivered=1)
    assert len(stream_messages(node, "all")) == 1


def test_source_subscribes_in_a_session_that_it_adopts(rig, mosquitto):
    rig.source(mosquitto.url, topic="unrelated", client_id=rig.name).run("pause")
    source = rig.source(mosquitto.url, topic=rig.topic)
    source.run("update", client_id=rig.name, yes=True)
    rig.client(mosquitto.port).publish(rig.topic, "x")
    source.wait_for_worker(delivered=1)


def test_source_asks_before_it_leaves_its_session(rig, mosquitto):
    source = rig.source(mosquitto.url, topic=rig.topic)
    source.run("pause")
    rig.client(mosquitto.port).publish(rig.topic, "x")
    for edit in [{"client_id": rig.name}, {"from": f"mqtt://{HOST}:{mosquitto.password_port}"}]:
        with pytest.raises(CommandFailed, match="leaves its session"):
            source.run("update", no_test=True, **edit)
    source.run("update", protocol="3.1.1")
    source.run("resume")
    source.wait_for_worker(delivered=1)


def test_deleting_or_renaming_a_source_asks(rig, mosquitto, tmp_path):
    source = rig.source(mosquitto.url, topic=rig.topic)
    with pytest.raises(CommandFailed, match="gives up its session"):
        source.run("delete")
    file = tmp_path / "renamed.toml"
    file.write_text(f"[[source]]\nname = 'renamed'\nurl = '{mosquitto.url}'\ntopics = ['x']")
    plan = rig.node.query("apply", file, "--prune", "--dry-run")
    assert "gives up its session" in plan["warning"]
    assert plan["discards"] == {"messages": None}
    assert plan["changes"][0]["action"] == "create"


def test_refused_filter_is_retried_while_the_others_flow(rig):
    other = rig.other_node()
    source = rig.source(f"mqtt://{HOST}:{other.mqtt_port}", topic=[rig.topic, "$queue/late/#"])
    remote = rig.client(other.mqtt_port)
    remote.publish(rig.topic, "x")
    worker = source.wait_for_worker(delivered=1, state="failing")
    assert "$queue/late/#" in worker["last_error"]
    other.cli("queue", "create", "late", "--topic", "jobs")
    remote.publish("jobs", "y")
    source.wait_for_worker(delivered=2, state="running")


def test_source_drops_a_filter_that_was_accepted_beside_a_refused_one(rig):
    other = rig.other_node()
    removed = f"{rig.name}/removed"
    source = rig.source(f"mqtt://{HOST}:{other.mqtt_port}", topic=[removed, "$queue/missing/#"])
    source.run("update", topic=rig.topic)
    source.wait_for_worker(state="running")
    subscriber = rig.subscriber(f"{rig.name}/#")
    remote = rig.client(other.mqtt_port)
    remote.publish(removed, "x")
    remote.publish(rig.topic, "end")
    assert not subscriber.receive_until(b"end")


def test_prefixes(rig, mosquitto):
    prefixes = {"local_prefix": f"{rig.name}/", "remote_prefix": "site/1/"}
    rig.sink(mosquitto.url, topic=rig.topic, **prefixes)
    rig.source(mosquitto.url, topic="site/1/commands/#", **prefixes)
    remote = rig.subscriber("site/#", mosquitto.port)
    rig.publish("x")
    assert remote.receive(1)[0].topic == "site/1/a"
    local = rig.subscriber(f"{rig.name}/#")
    remote.publish("site/1/commands/b", "y")
    assert local.receive(1)[0].topic == f"{rig.name}/commands/b"


def test_properties(rig, mosquitto):
    properties = {"ContentType": "a/b", "ResponseTopic": "reply", "CorrelationData": b"\0\xff"}
    pairs = [("z", "1"), ("a", "2"), ("z", "3")]
    for topic, publisher, port in directions(rig, mosquitto, mosquitto.url):
        subscriber = rig.subscriber(topic, port)
        publisher.publish(
            topic, BINARY_PAYLOAD, UserProperty=pairs, MessageExpiryInterval=600, **properties
        )
        [message] = subscriber.receive(1)
        received = message.properties
        assert message.payload == BINARY_PAYLOAD
        assert {name: getattr(received, name) for name in properties} == properties
        assert received.UserProperty[:3] == pairs
        assert received.MessageExpiryInterval in range(1, 601)
        if port == mosquitto.port:
            assert "message-id" in dict(received.UserProperty)


def test_retain_is_kept(rig, mosquitto):
    for topic, publisher, port in directions(rig, mosquitto, mosquitto.url):
        subscriber = rig.subscriber(topic, port)
        publisher.publish(topic, "retained", retain=True)
        publisher.publish(topic, "live")
        assert [message.retain for message in subscriber.receive(2)] == [True, False]
        assert payloads(rig.subscriber(topic, port).receive(1)) == [b"retained"]


def test_retain_can_be_cleared(rig, mosquitto):
    for topic, publisher, port in directions(rig, mosquitto, mosquitto.url, retain="false"):
        subscriber = rig.subscriber(topic, port)
        publisher.publish(topic, "x", retain=True)
        assert not subscriber.receive(1)[0].retain


def test_password(rig, mosquitto):
    url = f"mqtt://{mosquitto.username}@{HOST}:{mosquitto.password_port}"
    rig.assert_refused("not authorized", url, password="incorrect")
    assert_forwards(rig, mosquitto, url, password=mosquitto.password)


def test_client_certificate(rig, mosquitto, wrong_ca, mutual_tls):
    url = f"mqtts://{HOST}:{mosquitto.tls_port}"
    rig.assert_refused("certificate", url, **mutual_tls | {"tls_ca": wrong_ca})
    assert_forwards(rig, mosquitto, url, **mutual_tls)


def test_protocol_3_1_1(rig, mosquitto):
    assert_forwards(rig, mosquitto, mosquitto.url, protocol="3.1.1")
    # Depending on its version, mosquitto calls MQTT 3.1.1 p2 or p4.
    for kind in ("sink", "source"):
        assert re.search(rf"quorate-{kind}\S+ \(p[24],", mosquitto.log_file.read_text())


def test_source_waits_for_room_in_a_full_queue(rig, mosquitto):
    rig.node.cli("queue", "create", rig.name, "--topic", rig.topic, "--max-bytes=1MB")
    source = rig.source(mosquitto.url, topic=rig.topic, max_backoff="200ms")
    remote = rig.client(mosquitto.port)
    sent = []

    def is_refused():
        numbers = numbered(50, start=len(sent))
        remote.publish(rig.topic, *(number.ljust(10_000) for number in numbers))
        sent.extend(numbers)
        return source.worker()["state"] == "failing"

    source.wait_until("is refused", is_refused)
    assert re.search("(?i)quota", source.worker()["last_error"])
    remote.publish(rig.topic, "end")
    received = rig.subscriber(f"$queue/{rig.name}").receive_until(b"end")
    assert list(dict.fromkeys(payload.strip() for payload in received)) == sent


def test_two_way_bridge_with_mosquitto(rig, mosquitto):
    sink = rig.sink(mosquitto.url, remote_prefix="edge/")
    source = rig.source(mosquitto.url, topic=f"edge/{rig.topic}", remote_prefix="edge/")
    assert_one_copy(rig, [sink, source], mosquitto.port, "edge/")


def test_two_clusters_with_a_sink_and_a_source(rig):
    other = rig.other_node()
    url = f"mqtt://{HOST}:{other.mqtt_port}"
    assert_one_copy(rig, [rig.sink(url), rig.source(url, topic=rig.topic)], other.mqtt_port)


def test_two_clusters_with_a_sink_each(rig):
    other = rig.other_node()
    outbound = rig.sink(f"mqtt://{HOST}:{other.mqtt_port}")
    inbound = rig.sink(f"mqtt://{HOST}:{rig.node.mqtt_port}", node=other)
    assert_one_copy(rig, [outbound, inbound], other.mqtt_port)

"""Batches, Protobuf, Sparkplug B, InfluxDB and republishing."""

import json
import signal
import subprocess

import pysparkplug as sp
import pytest
from paho.mqtt import publish

from quorate_e2e.cluster import HOST, local_cluster, wait_until
from quorate_e2e.connectors import CommandFailed, Connector, execute
from quorate_e2e.rig import Rig, payloads, stream_messages
from quorate_e2e.servers import InfluxDb, Mosquitto, Postgres

UNITS = 'syntax = "proto3"; package acme; enum Unit { NONE = 0; CELSIUS = 1; }'
PROTO = """
syntax = "proto3";
package acme;
import "units.proto";
message Batch { repeated Reading readings = 1; }
message Reading { %s }
"""
FIELDS = "uint64 count = 1; Unit unit = 2; bytes raw = 3; map<string, sint32> labels = 4;"


@pytest.fixture(scope="module")
def postgres(pki):
    with Postgres(pki) as server:
        yield server


@pytest.fixture
def fleet(binary, cleanup):
    """A cluster whose workers run on two replicants."""
    cluster = cleanup.enter_context(local_cluster(binary, 1, 2))
    cluster.start()
    return cluster


def each(rig, columns="item AS n"):
    return f'FOREACH payload DO {columns} FROM "{rig.name}/#"'


def survivor(fleet, sink):
    return next(node for node in fleet.replicants if node is not sink.assigned_node())


def test_each_element_is_one_row_after_a_crash_within_a_message(fleet, cleanup, postgres):
    # The second transaction of the message waits for a lock, so the crash comes after the first.
    postgres.query("CREATE TABLE crash (id text PRIMARY KEY, n int UNIQUE)")
    rule = 'FOREACH payload DO id, item AS n FROM "batch"'
    sink = Connector.create(fleet.cores[0], "sink", "rows", postgres.url, table="crash", sql=rule)
    rig = Rig(survivor(fleet, sink), cleanup)
    psql = [postgres.programs / "psql", "--no-psqlrc", "--quiet", "-At", postgres.url]
    with subprocess.Popen(psql, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as lock:
        print("BEGIN; INSERT INTO crash VALUES ('', 8999); SELECT 1;", file=lock.stdin, flush=True)
        lock.stdout.readline()
        rig.publisher.publish("batch", json.dumps(list(range(9000))))
        sink.wait_until("has stored a part", lambda: postgres.query("SELECT 1 FROM crash LIMIT 1"))
        sink.assigned_node().stop(signal.SIGKILL)
    sink.wait_drained(90)
    rig.assert_dead_letters(sink)
    assert postgres.query("SELECT n FROM crash ORDER BY id") == [[str(n)] for n in range(9000)]


def test_rejected_element_does_not_cost_the_other_rows(rig, postgres):
    postgres.query(f"CREATE TABLE {rig.name} (id text PRIMARY KEY, n int)")
    sink = rig.sink(postgres.url, table=rig.name, sql=each(rig, "id, item AS n"))
    rig.deliver(sink, '[1, "x", 3]', "[]", "[4]", "{")
    rig.assert_dead_letters(sink, r"element 2 \(ID suffix -0001\): PostgreSQL 22P02", "rule: ")
    assert postgres.query(f"SELECT n FROM {rig.name} ORDER BY id") == [["1"], ["3"], ["4"]]


def test_message_beyond_the_budget_costs_only_itself(rig, webhook):
    sink = rig.sink(webhook.url, sql=each(rig, "strlen(pad('', item)) AS n"))
    rig.publish("[1000000000]", json.dumps([0] * 10_001))
    rig.client().publish(rig.topic, "[3]")
    sink.wait_drained()
    rig.assert_dead_letters(sink, "exceeds its budget", "10,?000")
    assert [json.loads(request.body)["n"] for request in webhook.requests] == [3]


def test_webhook_gets_a_request_for_each_element(rig, webhook):
    sink = rig.sink(webhook.url, sql=each(rig), body="${id} ${n}")
    rig.deliver(sink, "[7, 8, 9]")
    ids = [request.headers["webhook-id"] for request in webhook.requests]
    assert ids == [f"{ids[0][:32]}-{index:04}" for index in range(3)]
    bodies = [request.body.decode() for request in webhook.requests]
    assert bodies == [f"{output} {n}" for output, n in zip(ids, [7, 8, 9])]


def test_batch_size_counts_elements(rig, webhook):
    sink = rig.sink(webhook.url, sql=each(rig), batch_size=4)
    rig.deliver(sink, "[0, 1, 2]", "[3, 4, 5, 6, 7, 8]")
    batches = [json.loads(request.body) for request in webhook.requests]
    assert [[item["n"] for item in batch] for batch in batches] == [[0, 1, 2, 3], [4, 5, 6, 7], [8]]
    assert len({item["id"] for batch in batches for item in batch}) == 9


def test_bridge_publishes_each_element_in_order(rig, pki):
    with Mosquitto(pki) as broker:
        subscriber = rig.subscriber(rig.topic, broker.port)
        sink = rig.sink(broker.url, sql=each(rig), body="${n}")
        rig.deliver(sink, "[0, 1, 2]", "[3, 4]")
        messages = subscriber.receive(5)
        assert payloads(messages) == [b"0", b"1", b"2", b"3", b"4"]
        assert len({dict(each.properties.UserProperty)["message-id"] for each in messages}) == 5


class Protoc:
    """Compiles one version of `PROTO`."""

    def __init__(self, directory, fields, source=PROTO):
        self.directory = directory
        directory.mkdir()
        (directory / "units.proto").write_text(UNITS)
        (directory / "batch.proto").write_text(source % fields)
        self.descriptors = directory / "batch.pb"
        self.run("--include_imports", f"--descriptor_set_out={self.descriptors}")

    def run(self, *arguments, text=""):
        command = ["protoc", *arguments, "batch.proto"]
        options = {"cwd": self.directory, "input": text.encode(), "capture_output": True}
        return subprocess.run(command, check=True, **options).stdout

    def encode(self, text):
        return self.run("--encode=acme.Batch", text=text)


def decoding(rig, columns, message_type="acme.Batch"):
    decode = f"schema_decode('{rig.name}', payload, '{message_type}')"
    return f'FOREACH {decode} AS batch, batch.readings AS r DO {columns} FROM "{rig.name}/#"'


def test_protobuf_fills_typed_columns(rig, postgres, tmp_path):
    protoc = Protoc(tmp_path / "v1", FIELDS)
    columns = "id, r.count AS count, r.unit AS unit, r.raw AS raw, r.labels AS labels"
    rig.assert_refused("no schema named", postgres.url, sql=decoding(rig, columns))
    rig.node.cli("schema", "create", rig.name, protoc.descriptors)
    rig.assert_refused("acme.Other", postgres.url, sql=decoding(rig, columns, "acme.Other"))
    postgres.query(
        f"CREATE TABLE {rig.name} "
        "(id text PRIMARY KEY, count numeric CHECK (count > 1), unit text, raw bytea, labels jsonb)"
    )
    sink = rig.sink(postgres.url, table=rig.name, sql=decoding(rig, columns))
    labels = 'labels { key: "a" value: -1 }'
    good = protoc.encode(f'readings {{ count: {2**64 - 1} unit: CELSIUS raw: "\\377" {labels} }}')
    rig.deliver(sink, good, b"\xff\xff", protoc.encode("readings { count: 1 }"))
    rows = postgres.query(f"SELECT count, unit, raw, labels FROM {rig.name}")
    assert rows == [[str(2**64 - 1), "CELSIUS", "\\xff", '{"a": -1}']]
    for name in ["outputs", "rule_failures", "decode_failures"]:
        series = f'quorate_connector_{name}_total{{kind="sink",name="{sink.name}"}}'
        assert rig.node.metric(series) == 1
    malformed, rejected = sink.run("dead-letters")["messages"]
    assert "decoded" not in malformed["payload"]
    assert json.loads(rejected["payload"]["decoded"])["readings"][0]["count"] == 1


def test_streams_and_the_cli_show_protobuf_decoded(rig, webhook, tmp_path):
    protoc = Protoc(tmp_path / "v1", "int32 a = 1;")
    rig.node.cli("schema", "create", rig.name, protoc.descriptors)
    rig.node.cli("stream", "create", rig.name, "--topic", rig.topic)
    rig.sink(webhook.url, sql=decoding(rig, "r"))
    rig.publish(protoc.encode("readings { a: 200 }"), retain=True)
    expected = '{"readings":[{"a":200}]}'
    [stored] = stream_messages(rig.node, rig.name)
    assert stored["payload"]["decoded"] == expected
    assert expected in rig.node.cli("retained", "list")
    assert expected in rig.node.cli("retained", "show", rig.topic)


def test_exported_sink_is_applied_with_its_schema(rig, webhook, tmp_path):
    protoc = Protoc(tmp_path / "v1", "int32 a = 1;")
    rig.node.cli("schema", "create", rig.name, protoc.descriptors)
    sink = rig.sink(webhook.url, sql=decoding(rig, "r"))
    (tmp_path / "objects.toml").write_text(rig.node.cli("export"))
    node = rig.other_node()
    node.cli("apply", tmp_path / "objects.toml")
    assert node.query("schema", "show", rig.name)["schema"]["sinks"] == [sink.name]


def test_waiting_messages_keep_their_schema_through_a_restore(rig, webhook, tmp_path):
    old = Protoc(tmp_path / "v1", "int32 a = 1;")
    new = Protoc(tmp_path / "v2", "int32 b = 1;")
    other = Protoc(tmp_path / "v3", "", PROTO.replace("Batch", "Other"))
    rig.node.cli("schema", "create", rig.name, old.descriptors)
    sink = rig.sink(webhook.url, sql=decoding(rig, "r"))
    sink.run("pause")
    rig.publish(old.encode("readings { a: 1 }"))
    assert sink.name in execute(rig.node, "schema", "update", rig.name, other.descriptors).stderr
    for _ in range(2):
        schema = rig.node.query("schema", "update", rig.name, new.descriptors)["schema"]
        assert (schema["version"], schema["earlier_versions"]) == (2, [1])
    rig.publish(new.encode("readings { b: 2 }"))
    rig.node.cli("backup", "create", tmp_path / "backup")

    node = rig.other_node(tmp_path / "backup")
    restored = Connector(node, "sink", sink.name)
    restored.run("resume")
    restored.wait_drained()
    assert [json.loads(request.body)["r"] for request in webhook.requests] == [{"a": 1}, {"b": 2}]
    assert "uses this schema" in execute(node, "schema", "delete", rig.name).stderr
    restored.delete()
    assert node.query("schema", "show", rig.name)["schema"]["earlier_versions"] == []
    node.cli("schema", "delete", rig.name)


def test_declined_schema_update_changes_nothing(rig, webhook, tmp_path):
    versions = [Protoc(tmp_path / f"v{n}", f"int32 a{n} = 1;") for n in range(18)]
    rig.node.cli("schema", "create", rig.name, versions[0].descriptors)
    rig.sink(webhook.url, sql=decoding(rig, "r")).run("pause")
    # A sink keeps 16 earlier rules.
    for protoc in versions[1:17]:
        rig.publish(protoc.encode("readings {}"))
        rig.node.cli("schema", "update", rig.name, protoc.descriptors)
    update = ["schema", "update", rig.name, versions[17].descriptors]
    assert "nothing was changed" in execute(rig.node, *update).stderr
    assert rig.node.query("schema", "show", rig.name)["schema"]["version"] == 17
    assert rig.node.query(*update, "--yes")["schema"]["version"] == 18


def test_schema_update_removes_only_a_field_that_no_rule_needs(rig, webhook, tmp_path):
    old = Protoc(tmp_path / "v1", "int32 a = 1;")
    new = Protoc(tmp_path / "v2", "int32 b = 1;")
    rig.node.cli("schema", "create", rig.name, old.descriptors)
    rig.assert_refused("the field `b`", webhook.url, sql=decoding(rig, "r.b AS b"))
    sink = rig.sink(webhook.url, sql=decoding(rig, "r.a AS a"))
    update = ["schema", "update", rig.name, new.descriptors]
    assert "the field `a`" in execute(rig.node, *update, "--yes").stderr
    sink.run("update", sql=decoding(rig, "map_put('c', 1, r).a AS a"))
    assert "which the new version removes" in execute(rig.node, *update).stderr
    assert rig.node.query("schema", "show", rig.name)["schema"]["version"] == 1
    assert rig.node.query(*update, "--yes")["schema"]["version"] == 2


class Device:
    """A Sparkplug device, whose data has neither names nor types."""

    def __init__(self, client, group, node="edge"):
        self.client = client
        self.node_topic = f"spBv1.0/{group}/%s/{node}"
        self.topic = f"{self.node_topic}/pump"
        self.seq = 0

    def send(self, topic, payload_type, metrics, qos):
        payload = payload_type(1_700_000_000_000, self.seq, tuple(metrics)).encode()
        self.seq = (self.seq + 1) % 256
        if qos:
            self.client.publish(topic, payload)
        else:
            self.client.paho.publish(topic, payload)
            self.client.check_response()
        return payload

    def birth(self, *names):
        """Its node is reborn too. The aliases are the positions of the names."""
        self.seq = 0
        node = self.send(self.node_topic % "NBIRTH", sp.NBirth, [metric("bdSeq", None, 0)], qos=0)
        metrics = [metric(name, alias, 0) for alias, name in enumerate(names)]
        return [node, self.send(self.topic % "DBIRTH", sp.DBirth, metrics, qos=0)]

    def data(self, *values):
        metrics = [metric(None, alias, value) for alias, value in enumerate(values)]
        self.send(self.topic % "DDATA", sp.DData, metrics, qos=1)

    def node_data(self):
        self.send(self.node_topic % "NDATA", sp.NData, [metric("uptime", None, 0)], qos=1)


def metric(name, alias, value):
    return sp.Metric(None, name, sp.DataType.INT32, value=value, alias=alias)


def data_rows(postgres, table):
    query = f"SELECT name, number FROM {table} WHERE message_type = 'DDATA' ORDER BY id"
    return [(name, int(number)) for name, number in postgres.query(query)]


def test_rebirth_while_the_database_is_down_and_the_worker_is_killed(fleet, cleanup, postgres):
    sink = Connector.create(fleet.cores[0], "sink", "plant", postgres.url, sparkplug=True)
    rig = Rig(survivor(fleet, sink), cleanup)
    device = Device(rig.publisher, "plant")
    device.birth("flow", "level")
    device.data(-1, -2)
    sink.wait_drained()
    postgres.stop()
    try:
        device.data(3, 4)
        device.birth("level", "flow")
        device.data(5, 6, 7)
        sink.wait_for_worker(state="failing")
        sink.assigned_node().stop(signal.SIGKILL)
        sink.wait_until("has moved", lambda: sink.assigned_node() is rig.node, 90)
        device.birth("speed")
        device.data(8, 9)
    finally:
        postgres.start()
    sink.wait_drained(90)
    rig.assert_dead_letters(sink)
    assert data_rows(postgres, "sparkplug_metrics") == [
        *[("flow", -1), ("level", -2), ("flow", 3), ("level", 4)],
        *[("level", 5), ("flow", 6), ("", 7), ("speed", 8), ("", 9)],
    ]
    assert postgres.query(
        "SELECT group_id, node_id, device_id, type, extract(epoch FROM time)::int, count(*) "
        "FROM sparkplug_metrics WHERE name = 'flow' GROUP BY 1, 2, 3, 4, 5"
    ) == [["plant", "edge", "pump", "Int32", "1700000000", "5"]]


def device_data_sink(rig, postgres, **options):
    """Its rule selects no births."""
    postgres.query(
        f"CREATE TABLE {rig.name} (id text PRIMARY KEY, message_type text, name text, number int, "
        "CONSTRAINT small CHECK (number < 9))"
    )
    rule = (
        "FOREACH spb_decode(payload) AS d, d.metrics AS m "
        "DO id, 'DDATA' AS message_type, m.name AS name, m.value AS number "
        f'FROM "spBv1.0/{rig.name}/DDATA/#"'
    )
    return rig.sink(postgres.url, table=rig.name, sql=rule, **options)


def test_aliases_outlast_excluded_births_new_partitions_and_dead_letters(rig, postgres):
    sink = device_data_sink(rig, postgres)
    device = Device(rig.publisher, rig.name)
    device.data(1)
    device.birth("first")
    device.data(9)
    device.birth("second")
    device.node_data()
    device.data(2)
    sink.wait_drained()
    sink.run("update", partitions=3)
    device.data(3)
    device.birth("third")
    device.data(4)
    sink.wait_drained()
    postgres.query(f"ALTER TABLE {rig.name} DROP CONSTRAINT small")
    sink.run("dead-letters", retry=True)
    sink.wait_drained()
    expected = [("", 1), ("first", 9), ("second", 2), ("second", 3), ("third", 4)]
    assert sorted(data_rows(postgres, rig.name)) == sorted(expected)


def test_purged_birth_leaves_no_wrong_name(rig, postgres):
    sink = device_data_sink(rig, postgres)
    device = Device(rig.publisher, rig.name)
    device.birth("old")
    device.data(1)
    sink.wait_drained()
    sink.run("pause")
    # The same `seq` as before, so that the next message shows no gap.
    device.birth("new")
    device.data(2)
    # The warning about this node's gap shows that the paused sink has examined all of the above.
    other = Device(rig.publisher, rig.name, "other")
    other.birth("other")
    other.seq += 1
    other.data(0)
    warned = f"{rig.name}/DBIRTH/other"
    sink.wait_until("has warned", lambda: rig.node.cluster.count_log_lines(warned))
    sink.run("purge", client=rig.name, yes=True)
    device.data(3)
    sink.run("resume")
    sink.wait_drained()
    assert data_rows(postgres, rig.name) == [("old", 1), ("new", 3)]


def test_gap_in_seq_costs_only_that_node_its_names(rig, postgres):
    sink = device_data_sink(rig, postgres, partitions=3)
    devices = [Device(rig.client(), rig.name, f"edge{number}") for number in range(8)]
    for number, device in enumerate(devices):
        device.birth(f"m{number}")
    devices[0].seq += 1
    for number, device in enumerate(devices):
        device.data(number)
    devices[0].birth("reborn")
    devices[0].data(8)
    sink.wait_drained()
    expected = [("", 0), *[(f"m{number}", number) for number in range(1, 8)], ("reborn", 8)]
    assert sorted(data_rows(postgres, rig.name)) == sorted(expected)


def test_sink_of_a_stream_resolves_aliases_again_after_a_rewind(rig, postgres):
    rig.node.cli("stream", "create", rig.name, "--topic", f"spBv1.0/{rig.name}/#")
    sink = device_data_sink(rig, postgres, stream=rig.name)
    device = Device(rig.publisher, rig.name)
    for number, name in enumerate("ab"):
        device.birth(name)
        device.data(number)
    sink.wait_drained()
    assert data_rows(postgres, rig.name) == [("a", 0), ("b", 1)]
    postgres.query(f"DELETE FROM {rig.name}")
    sink.run("rewind", **{"from": "earliest", "yes": True})
    sink.wait_drained()
    assert data_rows(postgres, rig.name) == [("a", 0), ("b", 1)]


def test_certificates_are_the_latest_births_and_cannot_be_forged(rig):
    rig = Rig(rig.other_node(), rig.cleanup)
    sink = Connector(rig.node, "sink", "certificates")
    sink.run("create", sparkplug_certificates=True)
    Device(rig.client(), "plant").birth("old")
    sink.wait_for_worker(delivered=2)
    device = Device(rig.publisher, "plant")
    births = device.birth("new")
    device.data(1)
    sink.wait_drained()
    prefix = "$sparkplug/certificates/"
    topics = [prefix + device.node_topic % "NBIRTH", prefix + device.topic % "DBIRTH"]

    with pytest.raises(AssertionError, match="Not authorized"):
        rig.publisher.publish(topics[0], "forged", retain=True)
    with pytest.raises(AssertionError, match="Not authorized"):
        rig.publisher.publish(f"$delayed/1/{topics[0]}", "forged")
    proxy = rig.sink("cluster://local", topic_template="${raw(payload.to)}")
    rig.deliver(proxy, {"to": topics[0]}, retain=True)
    rig.assert_dead_letters(proxy, "only a sink with `sparkplug_certificates`")

    retained = rig.subscriber(f"{prefix}#").receive(2)
    assert {each.topic: each.payload for each in retained} == dict(zip(topics, births))
    assert all(each.retain for each in retained)
    rig.node.cli("acl", "add", "allow", "--action=all", "--topic=#")
    with pytest.raises(AssertionError, match="Not authorized"):
        rig.subscriber(f"{prefix}#")


def test_flood_of_births_leaves_room_for_the_certificates_of_other_clients(rig):
    rig = Rig(rig.other_node(overrides=["quotas.max_retained_bytes=400KB"]), rig.cleanup)
    limit = 'quorate_quota_limit{quota="retained_bytes"}'
    wait_until("the quota is in force", lambda: rig.node.metric(limit) < 500_000, 30)
    sink = Connector(rig.node, "sink", "certificates")
    sink.run("create", sparkplug_certificates=True)
    birth = bytes(20_000)
    for number in range(10):
        rig.publisher.publish(f"spBv1.0/plant/NBIRTH/flood{number}", birth)
    sink.wait_drained()
    refused = sink.run("dead-letters")["messages"]
    assert refused

    rig.client().publish("spBv1.0/plant/NBIRTH/press", birth)
    sink.wait_drained()
    assert len(sink.run("dead-letters")["messages"]) == len(refused)
    subscriber = rig.subscriber("$sparkplug/certificates/spBv1.0/plant/NBIRTH/press")
    assert payloads(subscriber.receive(1)) == [birth]


def test_influxdb_keeps_each_point_of_a_burst_once(rig):
    with InfluxDb() as influx:
        rule = (
            'SELECT payload.tag AS site, payload.v AS v, payload.n AS n, payload.s AS s FROM "%s"'
        )
        options = {"format": "influxdb", "measurement": "my data", "tags": "site", "integers": "n"}
        rig.node.cli("stream", "create", rig.name, "--topic", rig.topic)
        sink = rig.sink(
            influx.write_url, sql=rule % rig.topic, stream=rig.name, batch_size=50, **options
        )
        text = 'a "b" \\ c\nevil v=1'
        burst = [{"tag": "a, b=c", "v": n / 2 if n % 2 else n, "n": n} for n in range(200)]
        rig.deliver(sink, *burst, {"v": 1, "s": text}, {"v": "text"}, {"tag": "a\nb", "v": 1})
        rig.assert_dead_letters(sink, "field type conflict", "line protocol")
        sink.run("rewind", **{"from": "earliest", "yes": True})
        sink.wait_drained()
        rows = influx.query("SELECT n FROM \"my data\" WHERE site = 'a, b=c'")
        assert sorted(n for _, n in rows) == list(range(200))
        assert [s for _, s in influx.query('SELECT s FROM "my data"')] == [
            text.replace("\n", "\\n")
        ]
        assert influx.query("SHOW MEASUREMENTS") == [["my data"]]
        assert influx.query("SHOW FIELD KEYS") == [
            ["n", "integer"],
            ["s", "string"],
            ["v", "float"],
        ]


def test_influxdb_keeps_each_element_of_long_arrays_with_one_time(rig):
    with InfluxDb() as influx:
        rule = each(rig, "item AS n, 1700000000 AS time")
        options = {"format": "influxdb", "measurement": "m", "batch_size": 1000}
        sink = rig.sink(influx.write_url, sql=rule, **options)
        rig.deliver(sink, *[json.dumps(list(range(2000)))] * 2)
        assert [count for _, count in influx.query("SELECT count(n) FROM m")] == [4000]


def test_influxdb_takes_sparkplug_metrics_of_every_type(rig):
    with InfluxDb() as influx:
        options = {"format": "influxdb", "measurement": "sp", "tags": "node_id,name"}
        options.update(sparkplug=rig.name, batch_size=100)
        with pytest.raises(CommandFailed, match="remove `precision`"):
            rig.create("sink", f"{influx.write_url}&precision=ms", **options)
        sink = rig.create("sink", influx.write_url, **options)
        metrics = [
            sp.Metric(None, "Mode", sp.DataType.STRING, value="auto"),
            sp.Metric(None, "Node Control/Rebirth", sp.DataType.BOOLEAN, value=False),
            sp.Metric(None, "Pressure", sp.DataType.DOUBLE, value=1.5),
        ]
        device = Device(rig.publisher, rig.name)
        device.send(device.node_topic % "NBIRTH", sp.NBirth, metrics, qos=1)
        sink.wait_for_worker(delivered=1)
        [row] = influx.query("SELECT last(value), last(value_bool), last(value_text) FROM sp")
        assert row[1:] == [1.5, False, "auto"]


def test_influxdb_is_not_taken_for_down_because_of_bad_values(rig):
    with InfluxDb() as influx:
        options = {"format": "influxdb", "measurement": "m", "batch_size": 100}
        sink = rig.sink(influx.write_url, sql=each(rig, "item AS v"), **options)
        rig.deliver(sink, "[1.5]")
        for _ in range(2):
            rig.client().publish(rig.topic, *['["unavailable"]'] * 40)
        sink.wait_for_worker(rejected=80, state="running")


def test_birth_with_too_many_rows_still_names_later_data(rig, postgres):
    sink = rig.create("sink", postgres.url, sparkplug=rig.name, table=rig.name)
    device = Device(rig.publisher, rig.name)
    device.birth(*(f"m{number}" for number in range(10_001)))
    device.data(7)
    sink.wait_drained()
    rig.assert_dead_letters(sink, "10001 elements")
    assert data_rows(postgres, rig.name) == [("m0", 7)]


@pytest.mark.parametrize("rule", ["SELECT payload.t AS t,", "FOREACH [payload] DO item AS t,"])
def test_republishing_sink_passes_on_the_clearing_of_a_retained_message(rig, rule):
    output = f"out-{rig.name}"
    sql = f"""{rule} nth(2, split(topic, '/')) AS device FROM "{rig.name}/#"
              WHERE payload.t > 0 AND topic != '{rig.name}/other'"""
    sink = rig.sink("cluster://local", sql=sql, topic_template=f"{output}/${{device}}")
    by_payload = rig.sink("cluster://local", sql=sql, topic_template=f"by-{rig.name}/${{t}}")
    subscriber = rig.subscriber(f"{output}/#")
    rig.publisher.publish(f"{rig.name}/other", "", retain=True)
    rig.deliver(sink, {"t": 1}, "", retain=True)
    [_, clear] = subscriber.receive(2)
    assert (clear.topic, clear.payload, clear.retain) == (f"{output}/a", b"", True)
    rig.assert_dead_letters(sink)
    by_payload.wait_for_worker(rejected=2)


def test_equal_elements_stay_separate_rows_after_republishing(rig, postgres):
    output = f"out-{rig.name}"
    postgres.query(f"CREATE TABLE {rig.name} (id text PRIMARY KEY, n int)")
    rows = rig.sink(postgres.url, table=rig.name, sql=f'SELECT id, payload.n AS n FROM "{output}"')
    rig.deliver(rig.sink("cluster://local", sql=each(rig), topic_template=output), "[7, 7, 1, 7]")
    rows.wait_drained()
    assert postgres.query(f"SELECT n FROM {rig.name} ORDER BY id") == [["7"], ["7"], ["1"], ["7"]]


def test_republishing_sinks_that_feed_each_other_do_not_loop(rig):
    subscriber = rig.subscriber(f"{rig.name}/#")
    sinks = [
        rig.sink("cluster://local", topic_template=f"${{topic}}/{suffix}") for suffix in ("x", "y")
    ]
    rig.publish("m")
    suffixes = {message.topic.removeprefix(rig.topic) for message in subscriber.receive(5)}
    assert suffixes == {"", "/x", "/y", "/x/y", "/y/x"}
    for sink in sinks:
        sink.wait_for_worker(delivered=2, skipped=3)
    assert subscriber.messages.empty()


def test_republishing_sink_has_its_own_user(rig):
    node = rig.other_node()
    rig = Rig(node, rig.cleanup)
    with pytest.raises(CommandFailed, match="topic_template"):
        rig.sink("cluster://local")
    sink = rig.sink("cluster://local", sql=each(rig), topic_template="out/${n}")
    add_user = node.command("user", "add", f"sink:{sink.name}", "--password-stdin")
    refusal = subprocess.run(add_user, input="secret", capture_output=True, text=True, check=False)
    assert "reserved for sinks" in refusal.stderr
    node.cli("acl", "add", "deny", f"--user=sink:{sink.name}", "--action=all", "--topic=out/2")
    node.cli("acl", "add", "allow", "--action=all", "--topic=#")
    subscriber = rig.subscriber("out/#")
    rig.deliver(sink, "[1, 2, 3]")
    assert [message.topic for message in subscriber.receive(2)] == ["out/1", "out/3"]
    reason = rf"element 2 \(ID suffix -0001\): the user `sink:{sink.name}` may not publish"
    rig.assert_dead_letters(sink, reason)


def test_full_queue_behind_a_republishing_sink_holds_up_only_the_refused_publisher(rig):
    node = rig.other_node()
    rig = Rig(node, rig.cleanup)
    node.cli("queue", "create", "jobs", "--topic=out/in/jobs", "--max-bytes=20KB")
    sink = rig.sink("cluster://local", topic="in/#", topic_template="out/${topic}")
    subscriber = rig.subscriber("out/in/other")
    rig.publisher.publish("in/jobs", "x" * 25_000)
    wait_until("the queue refuses", lambda: "is full" in node.cli("cluster", "alarms"))
    sink.run("pause")
    rig.publisher.publish("in/jobs", "refused")
    rig.publisher.publish("in/other", "behind the refused one")
    rig.client().publish("in/other", "bystander")
    sink.run("resume")
    assert payloads(subscriber.receive(1)) == [b"bystander"]
    node.cli("queue", "delete", "jobs", "--yes")
    assert payloads(subscriber.receive(1)) == [b"behind the refused one"]
    sink.wait_drained()
    rig.assert_dead_letters(sink)


def test_flood_through_a_republishing_sink_evicts_only_its_own_copies(rig):
    node = rig.other_node()
    rig = Rig(node, rig.cleanup)
    node.cli("stream", "create", "copies", "--topic=out/#", "--max-bytes=100KB")
    sink = rig.sink("cluster://local", topic="in/#", topic_template="out/${topic}")
    rig.client().publish("in/bystander", "kept")
    sink.wait_drained()
    rig.publisher.publish("in/flood", *["x" * 10_000] * 30)
    sink.wait_drained()
    wait_until("the stream is cut", lambda: len(stream_messages(node, "copies")) < 15)
    assert stream_messages(node, "copies")[0]["topic"] == "out/in/bystander"


def test_purge_of_a_user_clears_its_republished_retained_messages(rig):
    node = rig.other_node()
    rig = Rig(node, rig.cleanup)
    sinks = [
        rig.sink("cluster://local", topic=f"{source}/#", topic_template=f"{target}/${{topic}}")
        for source, target in [("in", "out"), ("out", "again")]
    ]
    for user in ["bystander", "thief"]:
        add_user = node.command("user", "add", user, "--password-stdin")
        subprocess.run(add_user, input="secret", capture_output=True, text=True, check=True)
        login = {"username": user, "password": "secret"}
        publish.single(f"in/{user}", "x", 1, True, HOST, node.mqtt_port, auth=login)
    for sink in sinks:
        sink.wait_drained()
    wait_until("all are retained", lambda: "again/out/in/thief" in node.cli("retained", "list"))
    node.cli("user", "revoke", "thief", "--purge", "--yes")
    retained = node.cli("retained", "list")
    assert (retained.count("bystander"), retained.count("thief")) == (3, 0)


def test_republishing_sink_that_lags_retains_the_newest_message(rig):
    output = f"out-{rig.name}"
    sink = rig.sink("cluster://local", topic_template=output)
    sink.run("pause")
    rig.publish("first", retain=True)
    rig.client().publish(rig.topic, "second", retain=True)
    rig.publish("third", retain=True)
    sink.run("resume")
    sink.wait_drained()
    assert payloads(rig.subscriber(output).receive(1)) == [b"third"]

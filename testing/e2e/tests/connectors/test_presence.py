"""Roll calls make up for the client events that a sink has missed."""

import json

import pytest

from quorate_e2e import mqtt
from quorate_e2e.cluster import local_cluster
from quorate_e2e.connectors import Connector
from quorate_e2e.servers import Postgres

EVENTS = "$events/client/+"


@pytest.fixture(scope="module")
def postgres(pki):
    with Postgres(pki) as server:
        yield server


def connect(rig, name, node=None):
    return rig.cleanup.enter_context(mqtt.connect(node or rig.node, name))


def wait_online(rig, postgres, sink, expected):
    def is_correct():
        rows = postgres.query(f"SELECT clientid FROM {rig.name} WHERE connected")
        return {client for [client] in rows} == set(expected)

    sink.wait_until("shows exactly the connected clients", is_correct)


def test_new_sink_alone_gets_the_clients_that_are_connected(rig, webhook):
    watcher = rig.client(client_id="watcher")
    watcher.subscribe(f"$SYS/brokers/+/clients/{rig.name}/#")
    watcher.subscribe(rig.topic)
    sink = rig.sink(webhook.url, topic=EVENTS)
    sink.wait_for_worker(delivered=2)
    events = [json.loads(request.body) for request in webhook.requests]
    assert {event["clientid"] for event in events} == {rig.name, "watcher"}
    assert all(event["connected"] and event["peerhost"] for event in events)
    rig.publish("end")
    assert not watcher.receive_until(b"end")


def test_own_table_is_corrected(rig, postgres):
    postgres.query(
        f"CREATE TABLE {rig.name} (clientid varchar(64) PRIMARY KEY, connected bool, v bigint); "
        f"INSERT INTO {rig.name} SELECT n, true, 2 FROM generate_series(1, 2500) n; "
        f"INSERT INTO {rig.name} VALUES ('{rig.name}', false, 1e17)"
    )
    sql = f'SELECT clientid, connected, version AS v FROM "{EVENTS}"'
    upsert = {"upsert_key": "clientid", "upsert_version": "v"}
    sink = rig.sink(postgres.url, table=rig.name, sql=sql, **upsert)
    wait_online(rig, postgres, sink, [rig.name])


def test_client_id_that_the_database_cannot_encode_does_not_stop_a_roll_call(rig, postgres):
    postgres.query("CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0")
    connect(rig, "\N{GRINNING FACE}")
    connect(rig, "caf\N{LATIN SMALL LETTER E WITH ACUTE}")
    sink = rig.sink(postgres.url.removesuffix("postgres") + "latin", topic=EVENTS)
    sink.wait_for_worker(delivered=2)


def test_sink_that_has_refused_messages_takes_another_roll_call(rig, webhook):
    sink = rig.sink(webhook.url, topic=EVENTS, max_bytes="32KiB", overflow="refuse")

    def roll_calls():
        return rig.node.cluster.count_log_lines(f"roll call completed.*{sink.name}")

    sink.wait_until("has taken a roll call", lambda: roll_calls() == 1)
    webhook.respond = lambda _request: (503, {})
    for number in range(10):
        mqtt.connect(rig.node, str(number).ljust(1_000, "/")).close()
    sink.wait_until("is full", lambda: "full" in sink.run("show")["status"])
    failures = sink.worker()["failures"]
    sink.wait_until("stays full", lambda: sink.worker()["failures"] > failures + 5)
    assert roll_calls() == 1
    webhook.respond = lambda _request: (200, {})
    sink.wait_until("has taken another", lambda: roll_calls() == 2)


def test_table_converges_after_an_overflow_without_causing_another(rig, postgres):
    leaver = connect(rig, "leaver")
    limits = {"max_bytes": "32KiB", "overflow": "drop-oldest"}
    sink = rig.sink(postgres.url, topic=EVENTS, table=rig.name, max_backoff="200ms", **limits)
    wait_online(rig, postgres, sink, [rig.name, "leaver"])
    postgres.query(f"ALTER TABLE {rig.name} RENAME connected TO broken")
    leaver.close()
    names = []

    def has_lost_events():
        for _ in range(10):
            names.append(f"device-{len(names)}")
            connect(rig, names[-1])
        return sink.lag() < len(names) - 100

    sink.wait_until("has lost events", has_lost_events)
    postgres.query(f"ALTER TABLE {rig.name} RENAME broken TO connected")
    sink.wait_drained()
    dropped = sink.run("show")["stats"]["dropped"]
    wait_online(rig, postgres, sink, [rig.name, *names])
    assert sink.run("show")["stats"]["dropped"] == dropped


def test_table_converges_after_a_restore(rig, postgres):
    sink = rig.sink(postgres.url, topic=EVENTS, table=rig.name)
    backup = rig.node.cluster.directory / "presence.qbak"
    rig.node.cli("backup", "create", backup)
    connect(rig, "returns")
    connect(rig, "vanishes")
    wait_online(rig, postgres, sink, [rig.name, "returns", "vanishes"])
    sink.run("pause")
    node = rig.other_node(backup)
    connect(rig, "returns", node)
    wait_online(rig, postgres, Connector(node, "sink", sink.name), ["returns"])
    reasons = postgres.query(f"SELECT reason FROM {rig.name} WHERE clientid = 'vanishes'")
    assert reasons == [["unknown"]]


def test_trial_restore_leaves_the_table_of_the_original_alone(rig, postgres, tmp_path):
    sink = rig.sink(postgres.url, topic=EVENTS, table=rig.name)
    backup = tmp_path / "trial.qbak"
    rig.node.cli("backup", "create", backup)
    with local_cluster(rig.node.binary, 1, 0, rig.node.cluster.overrides) as trial:
        [node] = trial.nodes
        node.cli("backup", "restore", backup, "--pause-connectors")
        trial.start()
        connect(rig, "tester", node)
        Connector(node, "sink", sink.name).wait_for_worker(state="paused", delivered=0)
        connect(rig, "device")
        wait_online(rig, postgres, sink, [rig.name, "device"])

"""Sinks that read a stream."""

import json
import signal
import threading

import pytest

from quorate_e2e.cluster import local_cluster
from quorate_e2e.connectors import TIMEOUT_SECONDS, CommandFailed, Connector, execute
from quorate_e2e.rig import numbered


@pytest.fixture
def stream(rig, cleanup):
    rig.node.cli("stream", "create", rig.name, "--topic", f"{rig.name}/#")
    cleanup.callback(rig.node.cli, "stream", "delete", rig.name, "--yes")
    return rig.name


@pytest.fixture
def create(rig, stream, webhook, cleanup):
    def create(start):
        options = {"stream": stream, "from": start}
        sink = Connector.create(rig.node, "sink", rig.name, webhook.url, **options)
        cleanup.callback(sink.delete)
        return sink

    return create


def take(sink, webhook):
    """Returns the ID and payload of each delivery since the previous call."""
    sink.wait_drained()
    bodies = [json.loads(request.body) for request in webhook.requests]
    webhook.requests.clear()
    return [(body["id"], body["payload"]) for body in bodies]


def payloads(messages):
    return [payload for _, payload in messages]


def test_rewind_asks_before_it_skips_and_survives_a_restore(rig, create, webhook):
    rig.publish("a", "b")
    sink = create(1)
    sink.wait_drained()
    sink.run("pause")
    rig.publish("c", "d", "e")
    with pytest.raises(CommandFailed, match="skips 2 messages"):
        sink.run("rewind", "--from=4")
    with pytest.raises(CommandFailed, match="beyond the end"):
        sink.run("rewind", "--from=6")
    sink.run("rewind", "--from=4", yes=True)
    sink.run("resume")
    original = take(sink, webhook)
    assert payloads(original) == ["b", "e"]

    backup = rig.node.cluster.directory / "replay.qbak"
    rig.node.cli("backup", "create", backup)
    node = rig.other_node(backup)
    restored = Connector(node, "sink", sink.name)
    rig.client(node.mqtt_port, rig.name).publish(rig.topic, "f")
    assert payloads(take(restored, webhook)) == ["f"]
    restored.run("rewind", "--from=1h")
    replayed = take(restored, webhook)
    assert payloads(replayed) == list("abcdef")
    assert set(original) < set(replayed)


def test_overtaken_sink_raises_an_alarm_and_keeps_its_dead_letters(rig, stream, create, webhook):
    sink = create("latest")
    webhook.respond = lambda request: (400 if b"poison" in request.body else 200, {})
    rig.publish("poison", "good")
    take(sink, webhook)
    sink.run("pause")
    # Enough for the collector to compact the shard.
    rig.publish(*["x" * 500_000] * 200)
    rig.node.cli("stream", "update", stream, "--max-age=1s", "--yes")
    sink.wait_until("has an alarm", lambda: "dropping" in sink.run("show")["status"])
    sink.wait_drained()
    assert sink.run("show")["stats"]["expired"] == 200
    size = "quorate_object_shard_size_bytes"
    sink.wait_until("lets the shard shrink", lambda: rig.node.metric(size) < 70e6, timeout=90)
    webhook.respond = lambda _request: (200, {})
    sink.run("resume")
    sink.run("dead-letters", retry=True)
    assert payloads(take(sink, webhook)) == ["poison"]


def test_dead_letter_on_a_former_topic_is_discarded_only_once_confirmed(
    rig, stream, create, webhook
):
    sink = create("latest")
    webhook.respond = lambda request: (400 if b"poison" in request.body else 200, {})
    rig.publish("poison", "good")
    take(sink, webhook)
    sink.run("update", topic=f"{stream}/new", reprocess=True, yes=True)
    sink.run("dead-letters", retry=True)
    sink.wait_drained()
    rig.assert_dead_letters(sink, "no longer selects")

    with pytest.raises(CommandFailed, match="discards 1 message"):
        sink.run("rewind", "--from=earliest")
    sink.run("rewind", "--from=earliest", yes=True)
    assert take(sink, webhook) == []
    rig.assert_dead_letters(sink)


def test_replay_uses_the_current_topics_and_omits_purged_messages(rig, stream, create, webhook):
    sink = create("latest")
    sink.run("pause")
    rig.publish("a")
    rig.client(rig.node.mqtt_port, "thief").publish(f"{stream}/new", "purged")
    rig.client(rig.node.mqtt_port).publish(f"{stream}/new", "b")
    rig.node.cli("stream", "purge", stream, "--client=thief", "--yes")
    sink.run("update", topic=f"{stream}/new")
    rig.publish("not selected")
    with pytest.raises(CommandFailed, match="current rule to 2 messages"):
        sink.run("rewind", "--from=earliest")
    sink.run("resume")
    assert sorted(payloads(take(sink, webhook))) == ["a", "b"]
    sink.run("rewind", "--from=earliest")
    assert payloads(take(sink, webhook)) == ["b"]


def test_file_creates_and_prunes_a_stream_with_its_sink(rig, webhook):
    file = rig.node.cluster.directory / "replay.toml"
    table = f'[[sink]]\nname = "s"\nstream = "all"\nstart = "earliest"\nto = "{webhook.url}"\n'
    file.write_text(table)
    assert "declare its stream" in execute(rig.node, "apply", file).stderr
    file.write_text(f'{table}[[stream]]\nname = "all"\ntopics = ["#"]\n')
    rig.node.cli("apply", file)
    sink = Connector(rig.node, "sink", "s")
    rig.publish("a")
    sink.wait_until("delivers", lambda: webhook.requests)
    sink.run("rewind", "--from=latest", yes=True)
    assert rig.node.query("apply", file)["changes"] == []
    file.write_text(rig.node.cli("export"))
    assert rig.node.query("apply", file)["changes"] == []
    assert "reads this stream" in execute(rig.node, "stream", "delete", "all", yes=True).stderr
    file.write_text("# No objects.")
    assert len(rig.node.query("apply", file, "--prune", "--yes")["changes"]) == 2


def test_replay_survives_a_late_checkpoint_and_a_power_loss(rig, binary, webhook, cleanup):
    cluster = cleanup.enter_context(local_cluster(binary, 3, 1))
    cluster.start()
    node = cluster.cores[0]
    node.cli("stream", "create", "all", "--topic", "#")
    sink = Connector.create(node, "sink", "replay", webhook.url, stream="all")
    is_holding = threading.Event()

    def respond(request):
        if b'"last"' in request.body and not is_holding.is_set():
            sink.wait_until("has a checkpoint", lambda: sink.lag() == 1)
            is_holding.set()
            sink.wait_until("is rewound", lambda: sink.lag() > 1)
        return 200, {}

    webhook.respond = respond
    client = rig.client(cluster.nodes[-1].mqtt_port)
    for payload in [*numbered(20), "last"]:
        client.publish("t", payload)
    assert is_holding.wait(TIMEOUT_SECONDS)
    sink.run("rewind", "--from=earliest")
    messages = take(sink, webhook)
    assert messages[:21] == messages[21:]

    sink.run("pause")
    sink.run("rewind", "--from=10")
    for victim in cluster.nodes:
        victim.stop(signal.SIGKILL)
    cluster.start()
    sink.run("resume")
    assert take(sink, webhook) == messages[10:21]

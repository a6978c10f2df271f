"""Edits of a sink while messages wait."""

import json

import pytest

from quorate_e2e.connectors import CommandFailed, Connector


def rule(rig, field, level="a"):
    return f'SELECT payload.{field} AS {field} FROM "{rig.name}/{level}"'


def bodies(webhook):
    return [json.loads(request.body) for request in webhook.requests]


def editions(sink):
    return [edition["sql"] for edition in sink.run("show")["connector"]["editions"]]


def paused_sink(rig, webhook):
    sink = rig.sink(webhook.url, sql=rule(rig, "x"))
    sink.run("pause")
    rig.publish({"x": 1, "y": 2})
    return sink


def test_waiting_messages_keep_their_rule_through_update_apply_and_restore(rig, webhook, tmp_path):
    sink = paused_sink(rig, webhook)
    sink.run("update", sql=rule(rig, "x", "b"), body="[${x}]")
    rig.publisher.publish(f"{rig.name}/b", {"x": 3, "y": 4})
    file = tmp_path / "objects.toml"
    file.write_text(rig.node.cli("export").replace("payload.x", "payload.y"))
    assert len(rig.node.query("apply", file)["changes"]) == 1
    assert rig.node.query("apply", file)["changes"] == []
    assert editions(sink) == [rule(rig, "x"), rule(rig, "x", "b")]

    backup = tmp_path / "backup"
    rig.node.cli("backup", "create", backup)
    restored = Connector(rig.other_node(backup), "sink", sink.name)
    rig.client(restored.node.mqtt_port, rig.name).publish(f"{rig.name}/b", {"x": 5, "y": 6})
    restored.run("resume")
    restored.wait_drained()
    assert bodies(webhook) == [{"x": 1}, [3], [6]]


def test_edit_is_previewed_and_reprocesses_only_once_confirmed(rig, webhook):
    sink = paused_sink(rig, webhook)
    [message] = sink.run("update", sql=rule(rig, "y"), preview=True)["messages"]
    assert [message[side]["output"] for side in ("old", "new")] == ['{"x":1}', '{"y":2}']
    assert editions(sink) == []

    sink.run("update", sql=rule(rig, "y"))
    with pytest.raises(CommandFailed, match="holds 1 message"):
        sink.run("update", reprocess=True)
    sink.run("update", reprocess=True, yes=True)
    sink.run("resume")
    sink.wait_drained()
    assert bodies(webhook) == [{"y": 2}]


def test_rule_never_sees_a_message_on_another_topic(rig, webhook):
    sink = paused_sink(rig, webhook)
    sink.run("update", sql=rule(rig, "z", "b"), reprocess=True, yes=True)
    sink.run("resume")
    sink.wait_drained()
    rig.assert_dead_letters(sink, "no longer selects")
    sink.run("update", sql=rule(rig, "y", "+"))
    sink.run("dead-letters", retry=True)
    sink.wait_drained()
    assert bodies(webhook) == [{"y": 2}]


def test_edition_is_pruned_once_its_messages_are_delivered(rig, webhook):
    waiting = paused_sink(rig, webhook)
    drained = rig.sink(webhook.url, sql=rule(rig, "x"), header="X-Key: secret")
    for sink in [waiting, drained]:
        sink.run("update", sql=rule(rig, "y", "b"))
    drained.wait_until("has no editions", lambda: not editions(drained), timeout=120)
    assert editions(waiting) == [rule(rig, "x")]

    drained.run("update", sql=rule(rig, "y"))
    rig.deliver(drained, {"y": 3})
    assert [request.headers["x-key"] for request in webhook.requests] == ["secret"]

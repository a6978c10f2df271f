"""What a source does with the messages that Quorate rejects."""

import json

import pytest

from quorate_e2e.cluster import HOST, wait_until
from quorate_e2e.rig import numbered, stream_messages


@pytest.fixture
def source(rig):
    """Reads from the shared node, on another where it may publish only to `NAME/good`."""
    node = rig.other_node()
    topics = f"{rig.name}/#"
    node.cli("stream", "create", "all", "--topic", topics)
    url = f"mqtt://{HOST}:{rig.node.mqtt_port}"
    source = rig.source(url, node=node, topic=topics, max_backoff="200ms")
    allow(source, f"{rig.name}/good")
    return source


@pytest.fixture(scope="module")
def overrides():
    return ["mqtt.max_packet_size=8MB"]


def allow(source, topic):
    rule = [f"--user=source:{source.name}", "--action=publish", "--topic", topic]
    source.node.cli("acl", "add", "allow", *rule)


def wait_for_stats(source, **expected):
    source.wait_until(
        f"holds {expected}", lambda: expected.items() <= (source.run("show")["stats"] or {}).items()
    )


def stored(source):
    return [m["payload"]["data"].strip().encode() for m in stream_messages(source.node, "all")]


def test_dead_letters_survive_a_restart_and_are_retried(rig, source):
    node = source.node
    rig.publish(*numbered(100))
    rig.publisher.publish(f"{rig.name}/other", "x" * 4_000_000)
    rig.publisher.publish(f"{rig.name}/good", "good")
    source.wait_for_worker(delivered=1, rejected=101)
    node.stop()
    node.cluster.start()
    source.wait_until("is flagged", lambda: "dead_letters" in source.run("show")["status"])
    exported = node.cli("source", "dead-letters", source.name, "--export").splitlines()
    assert len(exported) == 101
    assert f"source:{source.name}" in json.loads(exported[0])["reason"]

    allow(source, rig.topic)
    assert source.run("dead-letters", retry=True)["count"] == 101
    wait_for_stats(source, messages=0, dead_letters=1)
    assert stored(source) == [b"good", *numbered(100)]
    assert source.run("dead-letters", purge=True, reason="/other", yes=True)["count"] == 1


def fill(rig, source):
    source.run("update", max_bytes="10KB", overflow="refuse")
    rig.publish(b"0".ljust(20_000))
    wait_for_stats(source, dead_letters=1)
    rig.publish(*numbered(9, start=1))
    assert "dead letters are full" in source.wait_for_worker(state="failing")["last_error"]


def test_full_source_leaves_messages_upstream_until_they_are_allowed(rig, source):
    fill(rig, source)
    # A new connection gets only the messages that the source has not acknowledged.
    source.run("pause")
    source.run("resume")
    source.wait_for_worker(state="failing")
    allow(source, rig.topic)
    source.wait_for_worker(delivered=9, state="running")
    source.run("dead-letters", retry=True)
    wait_for_stats(source, messages=0, dead_letters=0, dropped=0)
    assert stored(source) == [*numbered(9, start=1), b"0"]
    users = {message["user"] for message in stream_messages(source.node, "all")}
    assert users == {f"source:{source.name}"}


def test_full_source_drops_dead_letters_if_told_to(rig, source):
    fill(rig, source)
    source.run("update", overflow="drop-oldest", yes=True)
    wait_for_stats(source, dead_letters=9, dropped=1)
    source.wait_until("is flagged", lambda: "dropping" in source.run("show")["status"])


def test_flood_of_one_topic_drops_only_its_own_dead_letters(rig, source):
    source.run("update", max_bytes="100KB", yes=True)
    rare = f"{rig.name}/rare"
    rig.publisher.publish(rare, "oldest")
    rig.publish(*(number.ljust(10_000) for number in numbered(50)))
    rig.publisher.publish(f"{rig.name}/good", "good")
    source.wait_for_worker(delivered=1, rejected=51)
    source.wait_until("has dropped", lambda: (source.run("show")["stats"] or {}).get("dropped"))

    def largest():
        return [share["client"] for share in source.run("show")["dead_letter_publishers"]]

    source.wait_until("names the flood", lambda: largest()[:1] == [rig.topic])
    source.run("dead-letters", purge=True, client=rig.topic, yes=True)
    wait_for_stats(source, dead_letters=1)
    assert [letter["client"] for letter in source.run("dead-letters")["messages"]] == [rare]


def test_message_over_the_retained_quota_does_not_stop_a_source(rig):
    node = rig.other_node(overrides=["quotas.max_retained_messages=1"])
    wait_until("the quota applies", lambda: node.cluster.count_log_lines("applied .* quotas"))
    url = f"mqtt://{HOST}:{rig.node.mqtt_port}"
    source = rig.source(url, node=node, topic=f"{rig.name}/#")
    rig.publish("first", retain=True)
    source.wait_for_worker(delivered=1)
    rig.publisher.publish(f"{rig.name}/excess", "excess", retain=True)
    rig.publish("later")
    source.wait_for_worker(delivered=2, rejected=1, state="running")
    rig.assert_dead_letters(source, "/excess.* cannot be retained")


def test_retried_dead_letter_does_not_replace_a_newer_retained_message(rig, source):
    rig.publish("old", retain=True)
    source.wait_for_worker(rejected=1)
    allow(source, rig.topic)
    rig.publish("new", retain=True)
    source.wait_for_worker(delivered=1)
    source.run("dead-letters", retry=True)
    source.wait_for_worker(delivered=2)
    assert stored(source) == [b"new", b"old"]
    source.node.cli("acl", "add", "allow", "--action=subscribe", "--topic", rig.topic)
    [retained] = rig.subscriber(rig.topic, source.node.mqtt_port).receive(1)
    assert retained.payload == b"new"

"""Queues and sinks with several partitions, on three nodes, through the CLI."""

import itertools
import json
import signal
import threading
import tomllib
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from quorate_e2e.cluster import local_cluster, wait_until
from quorate_e2e.connectors import Connector
from quorate_e2e.rig import Client
from quorate_e2e.servers import Webhook

# Coprime with BAD_EVERY, so that the bad messages of a load move through all publishers.
PUBLISHERS = 23
BAD_EVERY = 100
ROUND_SECONDS = 0.1
DRAIN_SECONDS = 90
RULE = 'SELECT payload.id AS id, payload.n AS n, payload.bad AS bad FROM "plant/#"'


@contextmanager
def three_nodes(binary, backup=None):
    with local_cluster(binary, 3, 0, cores_serve_mqtt=True) as cluster:
        if backup:
            cluster.nodes[0].cli("backup", "restore", backup)
            cluster.start(cluster.nodes[:1])
            cluster.start(cluster.nodes[1:])
        else:
            cluster.start()
        cluster.leader()
        yield cluster
        assert not cluster.count_log_lines("panicked"), "a node has logged a panic"


@pytest.fixture
def cluster(binary):
    with three_nodes(binary) as cluster:
        output = cluster.nodes[0].cli("cluster", "resize", "--shards=3", "--yes")
        assert "3 session shards" in output
        yield cluster


@pytest.fixture
def webhook(cleanup):
    def respond(request):
        is_bad = request.body and json.loads(request.body).get("bad")
        return (500 if is_bad else 200), {}

    webhook = cleanup.enter_context(Webhook())
    webhook.respond = respond
    return webhook


@pytest.fixture
def sink(cluster, webhook):
    options = {"sql": RULE, "partitions": 3, "max_attempts": 2}
    return Connector.create(cluster.nodes[0], "sink", "hook", webhook.url, **options)


@pytest.fixture
def queue(cluster):
    queue = Connector(cluster.nodes[1], "queue", "jobs")
    queue.run("create", topic="plant/#", ordered=True, partitions=3, prefetch=8)
    return queue


class Fleet:
    """Publishers on all nodes, which number their messages. `sent` has the acknowledged ones."""

    def __init__(self, cluster, cleanup, sent=()):
        self.ports = itertools.cycle(node.mqtt_port for node in cluster.nodes)
        self.cleanup = cleanup
        self.clients = {}
        self.sent = list(sent)
        self.numbers = itertools.count(len(self.sent))

    def connect(self, name):
        client = Client(next(self.ports), name)
        self.cleanup.callback(client.close)
        return client

    def publish(self, name, bad=False):
        if name not in self.clients:
            self.clients[name] = self.connect(name)
        message = {"id": name, "n": next(self.numbers), "bad": bad}
        self.clients[name].publish(f"plant/{name}", message)
        self.sent.append(message)

    def publish_round(self, is_bad=lambda _index: False):
        for index in range(PUBLISHERS):
            self.publish(f"device-{index}", is_bad(index))

    @contextmanager
    def load(self):
        """Publishes in the background. Each publisher ends with a good message."""
        stop = threading.Event()
        counter = itertools.count(1)

        def run():
            while not stop.wait(ROUND_SECONDS):
                self.publish_round(lambda _index: next(counter) % BAD_EVERY == 0)
            self.publish_round()

        with ThreadPoolExecutor(1) as executor:
            result = executor.submit(run)
            try:
                yield
            finally:
                stop.set()
                result.result()

    def wait_for_more(self, count):
        target = len(self.sent) + count
        wait_until(f"{target} messages are published", lambda: len(self.sent) >= target)

    def consume(self):
        """Starts three workers of the queue, and returns the list to which they add their jobs."""
        jobs = []
        for index in range(3):
            worker = self.connect(f"worker-{index}")
            worker.paho.on_message = lambda _client, _data, job: jobs.append(
                json.loads(job.payload)
            )
            worker.subscribe("$queue/jobs/#")
        return jobs

    def good(self):
        return [message for message in self.sent if not message["bad"]]

    def bad(self):
        return [message for message in self.sent if message["bad"]]


@pytest.fixture
def fleet(cluster, cleanup):
    return Fleet(cluster, cleanup)


def accepted(webhook):
    requests = [request for request in webhook.requests if request.status == 200 and request.body]
    return [json.loads(request.body) for request in requests]


def by_publisher(messages):
    """The numbers of each publisher's messages, in the order of their first copies."""
    numbers = defaultdict(dict)
    for message in messages:
        numbers[message["id"]].setdefault(message["n"])
    return {name: list(ordered) for name, ordered in numbers.items()}


def partitions(target, *states):
    listed = target.run("show")["partitions"]
    return [partition for partition in listed if partition["state"] in states]


def wait_for_handover(target, count):
    def is_complete():
        return len(partitions(target, "open")) == count and not partitions(target, "closing")

    target.wait_until(f"has {count} open partitions", is_complete, DRAIN_SECONDS)


def dead_letters(sink, limit=100):
    page = sink.run("dead-letters", limit=limit)
    messages = page["messages"]
    while page["next"]:
        page = sink.run("dead-letters", f"--from={page['next']}", limit=limit)
        assert len(page["messages"]) <= limit
        messages += page["messages"]
    assert page["total"] == len(messages)
    return messages


def numbers_of(stored):
    return sorted(json.loads(message["payload"]["data"])["n"] for message in stored)


def test_partitions_are_spread_over_shards_and_nodes(cluster, sink, queue, fleet):
    shards = cluster.nodes[0].query("cluster", "resize")["objects"]
    assert len(shards) == 3
    sink.run("pause")
    fleet.publish_round()
    for target in [sink, queue]:
        listed = partitions(target, "open")
        assert sorted(partition["shard"] for partition in listed) == shards
        assert all(partition["messages"] > 0 for partition in listed)
        assert target.lag() == PUBLISHERS
    workers = {partition["node"] for partition in partitions(sink, "open")}
    assert workers == {node.full_name for node in cluster.nodes}


def test_changes_under_load_lose_and_reorder_nothing(sink, queue, fleet, webhook):
    jobs = fleet.consume()
    with fleet.load():
        for count in [5, 1]:
            fleet.wait_for_more(300)
            fleet.publish(f"silent-{count}", bad=True)
            for target in [sink, queue]:
                target.run("update", partitions=count)
            for target in [sink, queue]:
                wait_for_handover(target, count)
        fleet.wait_for_more(300)
    for target in [sink, queue]:
        target.wait_drained(DRAIN_SECONDS)
    assert by_publisher(jobs) == by_publisher(fleet.sent)
    assert by_publisher(accepted(webhook)) == by_publisher(fleet.good())
    assert numbers_of(dead_letters(sink)) == sorted(message["n"] for message in fleet.bad())


def test_dead_letters_of_all_generations_are_one_list(sink, fleet, webhook):
    """Each is its publisher's last message in a closing partition, which no success follows."""
    for count in [2, 1]:
        sink.run("pause")
        fleet.publish_round()
        fleet.publish_round(lambda index: index < 6)
        sink.run("update", partitions=count)
        sink.run("resume")
        wait_for_handover(sink, count)
    listed = dead_letters(sink, limit=5)
    assert numbers_of(listed) == [message["n"] for message in fleet.bad()]
    assert len({message["id"] for message in listed}) == len(listed)
    assert len(partitions(sink, "drained")) > 2

    def of(name):
        return [message for message in listed if message["client"] == name]

    webhook.respond = lambda _request: (200, {})
    webhook.requests.clear()
    sink.run("dead-letters", purge=True, yes=True, id=of("device-0")[0]["id"])
    sink.run("dead-letters", retry=True, id=of("device-0")[1]["id"])
    assert sink.run("dead-letters", purge=True, yes=True, client="device-1")["count"] == 2
    assert sink.run("dead-letters", retry=True, client="device-2")["count"] == 2
    sink.wait_drained()
    retried = [of("device-0")[1], *of("device-2")]
    assert sorted({message["n"] for message in accepted(webhook)}) == numbers_of(retried)
    assert numbers_of(dead_letters(sink)) == numbers_of(
        of("device-3") + of("device-4") + of("device-5")
    )

    sink.run("dead-letters", retry=True)
    sink.wait_until("has one partition", lambda: len(sink.run("show")["partitions"]) == 1)
    assert len({message["n"] for message in accepted(webhook)}) == len(retried) + 6


def test_run_of_bad_messages_does_not_block_a_handover(sink, fleet, webhook):
    sink.run("pause")
    fleet.publish_round()
    for _ in range(3):
        fleet.publish("broken", bad=True)
    sink.run("update", partitions=2)
    sink.run("resume")
    fleet.publish_round()
    wait_for_handover(sink, 2)
    sink.wait_drained()
    assert by_publisher(accepted(webhook)) == by_publisher(fleet.good())
    assert numbers_of(dead_letters(sink)) == [message["n"] for message in fleet.bad()]


def test_backlog_of_each_partition_keeps_its_rule(sink, fleet, webhook):
    sink.run("pause")
    fleet.publish_round()
    sink.run("update", sql=RULE.replace("SELECT", "SELECT 1 AS edit,"))
    fleet.publish_round()
    sink.run("update", sql=RULE.replace("SELECT", "SELECT 2 AS edit,"), partitions=2)
    fleet.publish_round()
    sink.run("update", sql=RULE.replace("SELECT", "SELECT 3 AS edit,"))
    fleet.publish_round()
    sink.run("resume")
    sink.wait_drained()
    assert by_publisher(accepted(webhook)) == by_publisher(fleet.sent)
    for message in accepted(webhook):
        assert message.get("edit", 0) == message["n"] // PUBLISHERS, message


def test_restore_completes_a_handover(
    binary, cluster, sink, queue, fleet, webhook, tmp_path, cleanup
):
    sink.run("pause")
    fleet.publish_round()
    for target in [sink, queue]:
        target.run("update", partitions=2)
    fleet.publish_round()
    for target in [sink, queue]:
        assert "repartitioning" in target.run("show")["status"]
        assert len(partitions(target, "held")) == 2
    backup = tmp_path / "backup"
    cluster.nodes[0].cli("backup", "create", backup)
    for node in cluster.nodes:
        node.stop(signal.SIGKILL)

    restored = cleanup.enter_context(three_nodes(binary, backup))
    sink.node = queue.node = restored.nodes[0]
    fleet = Fleet(restored, cleanup, fleet.sent)
    fleet.publish_round()
    jobs = fleet.consume()
    sink.run("resume")
    for target in [sink, queue]:
        wait_for_handover(target, 2)
        target.wait_drained()
    assert by_publisher(jobs) == by_publisher(fleet.sent)
    assert by_publisher(accepted(webhook)) == by_publisher(fleet.sent)


def test_partitions_are_exported_and_applied(cluster, sink, queue, tmp_path):
    node = cluster.nodes[2]
    exported = node.cli("export")
    declared = tomllib.loads(exported)
    assert [declared[kind][0]["partitions"] for kind in ("sink", "queue")] == [3, 3]
    file = tmp_path / "objects.toml"
    file.write_text(exported)
    assert node.query("apply", file)["changes"] == []

    for replacement, count in [("partitions = 4", 4), ("", 1)]:
        file.write_text(exported.replace("partitions = 3", replacement))
        assert len(node.query("apply", file)["changes"]) == 2
        assert node.query("apply", file)["changes"] == []
        for target in [sink, queue]:
            wait_for_handover(target, count)

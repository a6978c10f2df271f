"""Check that a backlog in the message log costs only its owner.

Each scenario starts its own cluster, in which every node is a core that serves MQTT. A bystander
with a connected and an offline persistent session must see no refusal, disconnect or loss. Timings
are printed, not judged. Each node needs up to 6 GB of disk at the default log size.
"""

import os
import subprocess
import time
from contextlib import contextmanager, suppress
from statistics import median

import pytest

from quorate_e2e import mqtt
from quorate_e2e.backlog import (
    DEFAULT_LOG_BYTES,
    MB,
    Devices,
    Flood,
    dropped,
    log_cluster,
    log_size,
    node_for,
    number_of,
    numbered_payload,
    store_telemetry,
)
from quorate_e2e.cluster import log, wait_until
from quorate_e2e.scenarios import Background

MIN_LOG_BYTES = 64 * MB
FLOOD_PAYLOAD_BYTES = 32_000
# The largest payload of a will.
WILL_BYTES = 65_535

# Sizes as fractions of sessions.max_log_bytes.
BYSTANDER_BACKLOG = 0.01
# Above the threshold of the alarm, and below that of the first drop.
ALARM_FILL = 0.7
FLOOD_SIZE = 1.25
MAX_LOG_SIZE = 1.125
# Just small enough not to pay next to one other large holder.
OLD_BACKLOG = 0.38
# Garbage that the shards need not have collected, and entries in flight.
LOG_ALLOWANCE = 64 * MB
# What a data directory may hold beyond the log, such as segments that are partly purged.
DISK_ALLOWANCE = 400 * MB

# Seconds for which the drop counter must stand still before a backlog counts as final.
SETTLE_TIME = 5
# Seconds in which a reconnecting fleet must be served, which normally takes about one.
RESUME_TIMEOUT = 30


class Bystander:
    """A user whose messages go to a connected and to an offline persistent session.

    The offline session's backlog starts with the oldest messages in the log, and keeps growing.
    """

    # Enough to use every shard, if there are several.
    PUBLISHERS = 16

    def __init__(self, cluster, backlog_bytes, user):
        self.cluster = cluster
        self.user = user
        mqtt.create_session(cluster.nodes[0], "bystander-offline", "alice/#", user=user)
        self.subscriber = mqtt.connect(
            cluster.nodes[-1], "bystander-connected", user=user, persistent=True
        )
        self.subscriber.subscribe("alice/live")
        self.publishers = [
            mqtt.connect(node_for(cluster, n), f"bystander-{n}", user=user)
            for n in range(self.PUBLISHERS)
        ]
        self.published = 0
        self.slowest = 0
        for _ in range(backlog_bytes // FLOOD_PAYLOAD_BYTES):
            self.publish("alice/stored", FLOOD_PAYLOAD_BYTES)
        self.traffic = Background("the bystander was affected", self.round_trip, interval=0.05)

    def publish(self, topic, size):
        payload = numbered_payload(self.published, size)
        self.publishers[self.published % self.PUBLISHERS].publish(topic, payload)
        self.published += 1
        return payload

    def round_trip(self):
        started = time.monotonic()
        payload = self.publish("alice/live", 100)
        if self.subscriber.receive() != payload:
            raise RuntimeError(f"its connected session did not get message {number_of(payload)}")
        self.slowest = max(self.slowest, time.monotonic() - started)

    def finish(self):
        self.traffic.stop()
        missing = set(range(self.published))
        with mqtt.resume(self.cluster.nodes[-1], "bystander-offline", self.user) as client:
            while missing:
                payload = client.receive()
                assert payload is not None, (
                    f"the bystander lost {len(missing)} of {self.published} messages"
                )
                missing.discard(number_of(payload))
        log(f"the bystander got {self.published:,} messages; slowest in {self.slowest:.2f} s")


def disk_use(directory):
    total = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                total += os.stat(os.path.join(folder, name)).st_blocks * 512
    return total


class Scenario:
    """A cluster with a bystander, and the checks that the scenarios share."""

    def __init__(self, cluster, log_bytes, with_users):
        self.cluster = cluster
        self.admin = cluster.nodes[0]
        self.log_bytes = log_bytes
        if with_users:
            self.add_users("alice", "mallory")
        self.max_log_size = MAX_LOG_SIZE
        self.peak_log = 0
        self.peak_disk = 0
        self.sampler = Background("the log is not bounded", self.sample_sizes, interval=0.5)
        user = "alice" if with_users else None
        self.bystander = Bystander(cluster, self.fraction(BYSTANDER_BACKLOG), user)

    def fraction(self, fraction):
        return int(fraction * self.log_bytes)

    def add_users(self, *names):
        """Confines each user to the topics under its name."""
        for name in names:
            command = self.admin.command("user", "add", name, "--password-stdin")
            subprocess.check_output(command, input=mqtt.PASSWORD, text=True)
        self.admin.cli("acl", "add", "allow", "--action=all", "--topic=${username}/#")

    def sample_sizes(self):
        max_log = self.fraction(self.max_log_size) + LOG_ALLOWANCE
        max_disk = max_log + DISK_ALLOWANCE
        for node in self.cluster.nodes:
            self.peak_log = max(self.peak_log, log_size(node))
            self.peak_disk = max(self.peak_disk, disk_use(node.directory))
        if self.peak_log > max_log or self.peak_disk > max_disk:
            raise RuntimeError(self.peak_sizes())

    def peak_sizes(self):
        return (
            f"with a limit of {self.log_bytes / MB:,.0f} MB, the log reached "
            f"{self.peak_log / MB:,.0f} MB and a data directory {self.peak_disk / MB:,.0f} MB"
        )

    def check(self):
        self.bystander.traffic.check()
        self.sampler.check()

    def finish(self):
        self.bystander.finish()
        self.sampler.stop()
        log(self.peak_sizes())

    def run_flood(self, flood, fraction):
        try:
            flood.run(self.fraction(fraction), until=self.check)
        finally:
            log(f"flooded {flood.progress()}; {dropped(self.cluster):,} messages dropped")

    def backlog_alarms(self):
        alarms = self.admin.query("cluster", "alarms")
        return [alarm["summary"] for alarm in alarms if alarm["name"] == "large_backlog"]

    def overflow(self, flood, consumers):
        """Floods the log beyond its limit. An alarm must name one of `consumers` before a drop."""

        def names_holder(summary):
            for consumer in consumers:
                # The client IDs do not contain the user's name, but the groups' filters do.
                if consumer in summary and "mallory" in summary.replace(consumer, ""):
                    return True
            return False

        def has_alarm():
            self.check()
            return any(map(names_holder, self.backlog_alarms()))

        self.run_flood(flood, ALARM_FILL)
        wait_until("an alarm names the consumer and its user", has_alarm, timeout=60)
        log(f"alarms: {self.backlog_alarms()}")
        assert not dropped(self.cluster), "messages were dropped before the log was full"
        self.run_flood(flood, FLOOD_SIZE)

    def settled_drops(self):
        """Waits until the log stops dropping messages, and returns how many it has dropped."""
        count = dropped(self.cluster)
        changed_at = time.monotonic()

        def has_settled():
            nonlocal count, changed_at
            latest = dropped(self.cluster)
            if latest != count:
                count = latest
                changed_at = time.monotonic()
            return time.monotonic() - changed_at > SETTLE_TIME

        wait_until("the log stops dropping messages", has_settled)
        return count

    def listed_backlogs(self, consumers):
        """Returns the number of messages of each consumer. The figures must be exact."""
        page = self.admin.query("session", "list", "--by-backlog", "--limit=1000")
        listed = {session["client"]: session["backlog"] for session in page["sessions"]}
        for consumer in consumers:
            backlog = listed.get(consumer)
            assert backlog and backlog.get("complete", True), (
                f"`session list` has no exact backlog for {consumer}: {backlog}"
            )
        return {consumer: listed[consumer]["messages"] for consumer in consumers}

    def expected_backlogs(self, flood, topics):
        """Returns the newest messages of each consumer, as many as `session list` shows.

        `topics` maps each consumer to its topic. All other messages must be counted as dropped.
        """
        drops = self.settled_drops()
        listed = self.listed_backlogs(topics)
        acknowledged = sum(map(len, flood.acknowledged.values()))
        stored = sum(listed.values())
        figures = f"of {acknowledged:,} messages, {stored:,} are listed and {drops:,} were dropped"
        assert drops != 0 and stored + drops == acknowledged, figures
        log(figures)
        expected = {}
        for consumer, topic in topics.items():
            numbers = flood.acknowledged[topic]
            expected[consumer] = numbers[len(numbers) - listed[consumer] :]
        return expected

    def consume(self, client_id, count):
        """Resumes one of mallory's sessions, and returns the numbers of its next messages."""
        numbers = []
        client = mqtt.resume(self.cluster.nodes[-1], client_id, "mallory")
        while len(numbers) < count:
            payload = client.receive()
            assert payload is not None, (
                f"{client_id} received {len(numbers):,} of {count:,} messages"
            )
            numbers.append(number_of(payload))
            self.check()
        client.disconnect()
        return numbers


@pytest.fixture(params=[1, 3], ids=["one_node", "three_nodes"])
def start_scenario(request, binary, scale):
    """Returns a context manager, at whose end the bystander must be unharmed."""
    default_bytes = max(round(DEFAULT_LOG_BYTES * scale), MIN_LOG_BYTES)

    @contextmanager
    def start(log_bytes=default_bytes, with_users=True):
        with log_cluster(binary, request.param, log_bytes) as cluster:
            scenario = Scenario(cluster, log_bytes, with_users)
            try:
                yield scenario
            except (OSError, mqtt.Refused) as error:
                log(error)
                # Harm to the bystander is the more important failure, and may follow shortly.
                time.sleep(SETTLE_TIME)
                scenario.bystander.traffic.stop()
                raise
            scenario.finish()

    return start


def check_received(consumer, received, expected):
    def describe(numbers):
        return f"{len(numbers):,} messages, {numbers[:1]} to {numbers[-1:]}"

    assert received == expected, (
        f"{consumer} received {describe(received)} instead of {describe(expected)}"
    )


def flood_sessions(scenario, count, publishers):
    """Overflows the log with messages for offline sessions. Returns what each of them kept."""
    cluster = scenario.cluster
    topics = {f"hoard-{n:03}": f"mallory/{n}" for n in range(count)}
    for n, (session, topic) in enumerate(topics.items()):
        mqtt.create_session(node_for(cluster, n), session, topic, user="mallory")
    flood = Flood(cluster, "flood", [*topics.values()], FLOOD_PAYLOAD_BYTES, publishers, "mallory")
    scenario.overflow(flood, topics)
    backlogs = scenario.expected_backlogs(flood, topics)
    for session, expected in backlogs.items():
        check_received(session, scenario.consume(session, len(expected)), expected)
    return backlogs


def test_few_sessions(start_scenario):
    """A user floods one shard for three offline sessions, which keep their newest messages."""
    with start_scenario() as scenario:
        for session, kept in flood_sessions(scenario, count=3, publishers=1).items():
            assert kept, f"{session} lost all of its messages"


def test_many_sessions(start_scenario):
    """A user floods 200 offline sessions, each smaller than the bystander's backlog."""
    count = 200
    assert FLOOD_SIZE / count < BYSTANDER_BACKLOG
    with start_scenario() as scenario:
        flood_sessions(scenario, count, publishers=16)


def test_groups(start_scenario):
    """The only worker of two shared groups is offline while they are flooded."""
    topics = {f"$share/{name}/mallory/{name}": f"mallory/{name}" for name in ["jobs", "events"]}
    with start_scenario() as scenario:
        cluster = scenario.cluster
        mqtt.create_session(cluster.nodes[0], "worker", *topics, user="mallory")
        flood = Flood(cluster, "flood", [*topics.values()], FLOOD_PAYLOAD_BYTES, user="mallory")
        scenario.overflow(flood, topics)
        backlogs = scenario.expected_backlogs(flood, topics)
        for group, kept in backlogs.items():
            assert kept, f"{group} lost all of its messages"
        expected = sorted(number for kept in backlogs.values() for number in kept)
        check_received("worker", sorted(scenario.consume("worker", len(expected))), expected)


def test_old_backlog(start_scenario):
    """A flood's garbage lies behind a large backlog, which must be copied while appends go on."""
    with start_scenario() as scenario:
        cluster = scenario.cluster
        # The appends may take an eighth of what is copied.
        scenario.max_log_size += OLD_BACKLOG / 8

        def check_ready():
            # A node turns unready once its appends have stalled for 10 s.
            for node in cluster.nodes:
                if not node.is_ready():
                    raise RuntimeError(f"{node.name} is not ready")

        readiness = Background("appends have stalled", check_ready, interval=1)
        floods = {}
        for session, size in [("old", OLD_BACKLOG), ("new", 1)]:
            topic = f"mallory/{session}"
            mqtt.create_session(cluster.nodes[0], session, topic, user="mallory")
            flood = Flood(cluster, f"to-{session}", [topic], FLOOD_PAYLOAD_BYTES, user="mallory")
            scenario.run_flood(flood, size)
            floods[session] = flood
        readiness.stop()
        expected = floods["old"].acknowledged["mallory/old"]
        check_received("old", scenario.consume("old", len(expected)), expected)


def flood_with_wills(scenario, prefill, size):
    """Fills the fraction `prefill` of the log with publishes, and then sends `size` in wills."""
    cluster = scenario.cluster
    # Each flapping client has its own subscriber, so that no single backlog is large.
    topics = {f"watcher-{n}": f"mallory/{n}" for n in range(32)}
    for n, (session, topic) in enumerate(topics.items()):
        mqtt.create_session(node_for(cluster, n), session, topic, user="mallory")
    flood = Flood(cluster, "flood", [*topics.values()], WILL_BYTES, user="mallory")
    scenario.run_flood(flood, prefill)
    rounds = scenario.fraction(size) // WILL_BYTES // len(topics)
    for number in range(rounds):
        clients = []
        for n, topic in enumerate(topics.values()):
            will = topic, numbered_payload(number, WILL_BYTES)
            clients.append(mqtt.Client(node_for(cluster, n), f"flapping-{n}", "mallory", will=will))
        for client in clients:
            client.connack()
            client.close()
        scenario.check()
    drops = scenario.settled_drops()
    listed = scenario.listed_backlogs(topics)
    stored = sum(listed.values())
    figures = (
        f"of {flood.next_number:,} publishes and {rounds * len(topics):,} wills, "
        f"{stored:,} are stored and {drops:,} were dropped"
    )
    assert drops != 0 and 0 < stored * WILL_BYTES <= scenario.log_bytes, figures
    log(figures)
    for session, count in listed.items():
        scenario.consume(session, count)


def test_wills(start_scenario):
    """The wills of flapping clients overflow a log that is 80% full."""
    prefill = 0.8
    with start_scenario() as scenario:
        flood_with_wills(scenario, prefill, FLOOD_SIZE - prefill)


def test_small_log(start_scenario):
    """The wills of flapping clients overflow a log of the minimum size three times."""
    with start_scenario(MIN_LOG_BYTES) as scenario:
        flood_with_wills(scenario, prefill=0, size=3)


def test_refuse(start_scenario):
    """A session in sessions.refuse_when_full loses nothing, and stops only its own publishers."""
    topic = "mallory/kept"
    with start_scenario() as scenario:
        cluster = scenario.cluster
        scenario.admin.cli("config", "set", "sessions.refuse_when_full", "client:keeper")
        mqtt.create_session(cluster.nodes[0], "keeper", topic, user="mallory")
        mqtt.create_session(cluster.nodes[0], "neighbour", "mallory/other", user="mallory")

        flood = Flood(cluster, "flood", [topic], FLOOD_PAYLOAD_BYTES, user="mallory")
        flood.run(scenario.fraction(FLOOD_SIZE), until=lambda: scenario.check() or flood.refusals)
        log(f"flooded {flood.progress()}")
        assert set(flood.refusals) == {mqtt.QUOTA_EXCEEDED}, (
            f"expected refusals with 0x97, got {[*map(hex, flood.refusals)]}"
        )
        assert scenario.fraction(0.6) < flood.acknowledged_bytes < scenario.log_bytes, (
            "the refusals did not begin when the log was about 70% full"
        )
        acknowledged = flood.acknowledged[topic]

        def is_accepted(publisher):
            number = flood.next_number
            flood.next_number += 1
            try:
                publisher.publish(topic, numbered_payload(number, FLOOD_PAYLOAD_BYTES))
            except mqtt.Refused, ConnectionError:
                return False
            acknowledged.append(number)
            return True

        # Later publishers reuse the flood's client ID, so that all messages stay in order.
        [publisher] = flood.publishers
        publisher.disconnect()
        with mqtt.connect(cluster.nodes[0], publisher.client_id, user="mallory", version=3) as old:
            wait_until("an MQTT 3 publisher is disconnected", lambda: not is_accepted(old), 30)

        publisher = mqtt.connect(cluster.nodes[0], publisher.client_id, user="mallory")
        wait_until("an MQTT 5 publisher is refused", lambda: not is_accepted(publisher), 30)
        others = list(range(100))
        for number in others:
            publisher.publish("mallory/other", numbered_payload(number, FLOOD_PAYLOAD_BYTES))
        check_received("neighbour", scenario.consume("neighbour", len(others)), others)

        check_received("keeper", scenario.consume("keeper", len(acknowledged)), acknowledged)
        wait_until("publishing resumes", lambda: is_accepted(publisher))
        assert not dropped(cluster), "messages were dropped"


def test_resume(start_scenario):
    """3,000 devices reconnect and get a command, while one subscriber holds 75% of the log."""
    with start_scenario(with_users=False) as scenario:
        cluster = scenario.cluster
        devices = Devices(cluster, 3_000)
        log("the devices are offline")
        store_telemetry(cluster, scenario.fraction(0.75), payload_bytes=16_000, subscribers=1)
        log(f"the log holds {log_size(scenario.admin) / MB:,.0f} MB")
        elapsed, delays = devices.resume(RESUME_TIMEOUT)
        assert len(delays) >= devices.count, (
            f"{len(delays):,} of {devices.count:,} commands arrived in {elapsed:.0f} s"
        )
        log(f"resumed in {elapsed:.1f} s, with a median delay of {median(delays) * 1000:.0f} ms")
        assert not dropped(cluster), "messages were dropped before the log was full"


def test_order(start_scenario):
    """Messages of two publishers, 2 s apart, keep their order behind 16,000 unrelated ones."""
    pairs = range(60)
    unrelated_bytes = 1_000
    with start_scenario() as scenario:
        cluster = scenario.cluster
        mqtt.create_session(cluster.nodes[0], "unrelated", "mallory/unrelated", user="mallory")
        for n in pairs:
            mqtt.create_session(node_for(cluster, n), f"reader-{n}", f"mallory/{n}", user="mallory")
        flood = Flood(cluster, "flood", ["mallory/unrelated"], unrelated_bytes, user="mallory")
        flood.run(16_000 * unrelated_bytes, until=scenario.check)

        def publish_to_all(number):
            for n in pairs:
                node = node_for(cluster, n + number)
                with mqtt.connect(node, f"writer-{number}-{n}", user="mallory") as writer:
                    writer.publish(f"mallory/{n}", numbered_payload(number))

        publish_to_all(1)
        time.sleep(2)
        publish_to_all(2)
        reordered = sum(scenario.consume(f"reader-{n}", 2) != [1, 2] for n in pairs)
        assert not reordered, (
            f"{reordered} of {len(pairs)} subscribers received their messages reordered"
        )

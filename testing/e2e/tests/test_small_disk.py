"""Check that budgets follow the disk, and that a full disk ends by itself.

Each core has a small ext4 file system of its own. Needs root.
"""

import errno
import os
import resource
import signal
import subprocess
import time
from contextlib import contextmanager

import pytest

from quorate_e2e import mqtt
from quorate_e2e.backlog import MB, Flood, dropped, number_of, numbered_payload
from quorate_e2e.cluster import local_cluster, log, wait_until
from quorate_e2e.scenarios import Background

DISK_BYTES = 448 * MB
PAYLOAD_BYTES = 32_000
EXIT_TRY_AGAIN = 75

one_and_three = pytest.mark.parametrize("cores", [1, 3], ids=["one_node", "three_nodes"])


@contextmanager
def small_cluster(binary, cores, *overrides):
    with local_cluster(binary, cores, 0, overrides, cores_serve_mqtt=True) as cluster:
        for node in cluster.nodes:
            image = node.directory.with_suffix(".img")
            with image.open("wb") as file:
                file.truncate(DISK_BYTES)
            subprocess.check_call(["mkfs.ext4", "-q", "-m0", "-b4096", image])
            node.directory.mkdir()
            subprocess.check_call(["mount", "-o", "loop", image, node.directory])
            cluster.cleanup.callback(subprocess.call, ["umount", "-l", node.directory])
            node.directory /= "data"
        cluster.start()
        cluster.leader()
        yield cluster


def free_bytes(node):
    disk = os.statvfs(node.directory)
    return disk.f_bavail * disk.f_frsize


def foreign_file(node):
    return node.directory.parent / "foreign"


def fill_disk(node):
    with foreign_file(node).open("ab") as file:
        for step in (MB, 4_096):
            os.fsync(file.fileno())
            try:
                while True:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, step)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise


def restart_if_stopped(cluster):
    """Does what systemd would."""
    for node in cluster.nodes:
        if (status := node.process.poll()) is not None:
            assert status == EXIT_TRY_AGAIN
            log(f"restarting {node.name}")
            node.start()


def wait_for_metric(cluster, nodes, series, value):
    def has_value():
        restart_if_stopped(cluster)
        try:
            return all(node.metric(series) == value for node in nodes)
        except OSError, ValueError:
            return False

    wait_until(f"{series} is {value}", has_value, timeout=60)


def alarms(node):
    return {alarm["name"] for alarm in node.query("cluster", "alarms")}


def flood(cluster, topic, total_bytes):
    """Stops at the first refusal."""
    load = Flood(cluster, f"to-{topic}", [topic], PAYLOAD_BYTES)
    load.run(total_bytes, until=lambda: load.refusals)
    load.close()
    log(f"{topic}: {load.progress()}")
    return load


def backlog(cluster, session, total_bytes):
    mqtt.create_session(cluster.nodes[0], session, session)
    load = flood(cluster, session, total_bytes)
    assert not load.refusals
    return load.acknowledged[session]


def expect_messages(client, numbers):
    with client:
        for number in numbers:
            payload = client.receive()
            assert payload is not None, f"message {number} is missing"
            assert number_of(payload) == number


@contextmanager
def bystander(cluster):
    """Publishes to an offline session throughout. Nothing may be refused or lost."""
    node = cluster.nodes[0]
    mqtt.create_session(node, "bystander", "meter")
    meter = mqtt.connect(node, "meter")
    delays = []
    free = []

    def publish():
        started = time.monotonic()
        meter.publish("meter", numbered_payload(len(delays), 100))
        delays.append(time.monotonic() - started)
        free.extend(map(free_bytes, cluster.nodes))

    publish()
    traffic = Background("the bystander was affected", publish, interval=0.05)
    try:
        yield delays
    finally:
        log(f"slowest PUBACK {max(delays):.2f} s; at least {min(free) / MB:.0f} MB were free")
        traffic.stop()
    assert not cluster.count_log_lines("disk nearly full")
    expect_messages(mqtt.resume(node, "bystander"), range(len(delays)))


@one_and_three
def test_flooded_session_pays_before_the_disk_is_full(binary, cores):
    with small_cluster(binary, cores) as cluster, bystander(cluster):
        old = backlog(cluster, "old", 20 * MB)
        backlog(cluster, "forgotten", DISK_BYTES)
        assert dropped(cluster)
        assert "large_backlog" in alarms(cluster.nodes[0])
        expect_messages(mqtt.resume(cluster.nodes[-1], "old"), old)


@one_and_three
def test_largest_objects_pay_before_the_disk_is_full(binary, cores):
    with small_cluster(binary, cores) as cluster:
        node = cluster.nodes[0]
        node.cli("stream", "create", "small", "--topic=meter")
        node.cli("stream", "create", "large", "--topic", "video", "meter")
        node.cli("queue", "create", "jobs", "--topic", "jobs", "meter")
        with bystander(cluster) as readings:
            assert not flood(cluster, "video", DISK_BYTES * 3 // 4).refusals
            jobs = flood(cluster, "jobs", DISK_BYTES)
            assert set(jobs.refusals) == {mqtt.QUOTA_EXCEEDED}
            backlog(cluster, "forgotten", DISK_BYTES // 3)
            assert {"objects_exceed_disk", "object_dropping", "object_full"} <= alarms(node)
        for stream in ("small", "large"):
            reader = mqtt.connect(node, "reader")
            reader.subscribe(f"$stream/{stream}@earliest/meter")
            expect_messages(reader, range(len(readings)))
        stored = len(jobs.acknowledged["jobs"]) + len(readings)
        assert node.query("queue", "show", "jobs")["stats"]["messages"] == stored


def test_retained_messages_are_refused_before_the_disk_is_full(binary):
    with small_cluster(binary, 1) as cluster, bystander(cluster):
        [node] = cluster.nodes
        payload = os.urandom(PAYLOAD_BYTES)
        refusals = 0
        # Each anonymous client has a share of its own.
        for device in range(20):
            with mqtt.connect(node, f"camera{device}") as client:
                for number in range(DISK_BYTES // 20 // PAYLOAD_BYTES):
                    packet = client.encode_publish(f"still/{device}/{number}", payload)
                    client.socket.sendall(bytes([packet[0] | 1]) + packet[1:])
                    if client.puback() == mqtt.QUOTA_EXCEEDED:
                        refusals += 1
                        break
        assert refusals


@one_and_three
@pytest.mark.parametrize("when", ["stopped", "running"])
def test_full_disk_recovers_once_a_backlog_is_dropped(binary, cores, when):
    with small_cluster(binary, cores, "sessions.min_free_disk=64MB") as cluster:
        node = cluster.nodes[0]
        kept = backlog(cluster, "kept", 2 * MB)
        backlog(cluster, "forgotten", 80 * MB)
        if when == "stopped":
            for core in cluster.nodes:
                core.stop(signal.SIGKILL)
                # A start deletes these, which would make room.
                for spare in core.directory.rglob("*.spare"):
                    spare.unlink()
        for core in cluster.nodes:
            fill_disk(core)
        if when == "stopped":
            cluster.start()
        wait_for_metric(cluster, cluster.nodes, "quorate_message_log_full", 1)
        wait_until("all are ready", lambda: all(core.is_ready() for core in cluster.nodes))
        assert not dropped(cluster)

        node.cli("session", "drop", "forgotten", "--yes")
        wait_for_metric(cluster, cluster.nodes, "quorate_message_log_full", 0)
        mqtt.connect(node, "late").publish("kept", numbered_payload(len(kept)))
        expect_messages(mqtt.resume(node, "kept"), [*kept, len(kept)])


def test_foreign_file_on_one_core_costs_no_message(binary):
    with small_cluster(binary, 3) as cluster:
        full = cluster.nodes[-1]
        before = backlog(cluster, "before", 30 * MB)
        fill_disk(full)
        wait_for_metric(cluster, [full], "quorate_disk_low", 1)
        during = backlog(cluster, "during", 70 * MB)
        foreign_file(full).unlink()
        wait_for_metric(cluster, [full], "quorate_disk_low", 0)
        cluster.nodes[0].stop()
        expect_messages(mqtt.resume(full, "before"), before)
        expect_messages(mqtt.resume(full, "during"), during)


def test_node_without_any_space_exits_so_that_it_is_restarted(binary):
    with small_cluster(binary, 1) as cluster:
        [node] = cluster.nodes
        kept = backlog(cluster, "kept", MB)
        node.stop()
        (node.directory / "ballast").unlink(missing_ok=True)
        fill_disk(node)
        node.start()
        assert node.process.wait(60) == EXIT_TRY_AGAIN
        foreign_file(node).unlink()
        cluster.start()
        expect_messages(mqtt.resume(node, "kept"), kept)


def test_core_reads_old_segments_without_a_free_descriptor(binary):
    with local_cluster(binary, 1, 0) as cluster:
        cluster.start()
        [node] = cluster.nodes
        node.cli("stream", "create", "video", "--topic=video")
        load = Flood(cluster, "camera", ["video"], PAYLOAD_BYTES)
        load.run(30 * MB)
        reader = mqtt.connect(node, "reader")
        used = {int(name) for name in os.listdir(f"/proc/{node.pid}/fd")}
        limit = min(set(range(len(used) + 1)) - used)
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (limit, limit))
        reader.subscribe("$stream/video@earliest")
        load.run(60 * MB)
        expect_messages(reader, load.acknowledged["video"])
        assert node.process.poll() is None


@pytest.mark.parametrize("limit", ["max_backlog_messages=1", "max_message_age=1s"])
def test_restart_with_lower_limits_waits_for_a_confirmation(binary, limit):
    with local_cluster(binary, 1, 0) as cluster:
        cluster.start()
        [node] = cluster.nodes
        first = backlog(cluster, "first", MB)
        backlog(cluster, "second", MB)
        # The messages must exceed the new maximum age.
        time.sleep(2)
        node.stop()
        cluster.overrides = [f"sessions.{limit}"]
        cluster.start()
        wait_until("it acts", lambda: dropped(cluster) or "limits_unconfirmed" in alarms(node))
        assert not dropped(cluster)
        node.cli("config", "set", "mqtt.max_inflight", "64")
        assert subprocess.call(node.command("config", "reload"), stdin=subprocess.DEVNULL) != 0
        expect_messages(mqtt.resume(node, "first"), first)
        node.cli("config", "reload", "--yes")
        wait_until("the limit is in force", lambda: dropped(cluster))
        wait_until("the alarm ends", lambda: "limits_unconfirmed" not in alarms(node))


def test_repeated_config_set_confirms_the_limit_of_an_interrupted_one(binary):
    change = ("config", "set", "sessions.max_backlog_messages", "1", "--yes")
    with local_cluster(binary, 3, 1) as cluster:
        cluster.start()
        leader = cluster.leader()
        [replicant] = cluster.replicants
        mqtt.create_session(replicant, "meter", "meter")
        with mqtt.connect(replicant, "publisher") as publisher:
            for _ in range(20):
                publisher.publish("meter", b"reading")

        def has_dropped():
            return any(core.metric("quorate_message_log_dropped_total") for core in cluster.cores)

        # After its commit, the command waits for this core.
        silent = next(core for core in cluster.cores if core is not leader)
        silent.process.send_signal(signal.SIGSTOP)
        cluster.spawn(leader.command(*change))
        wait_until("it is committed", lambda: cluster.count_log_lines('action="config.set"'))
        leader.stop(signal.SIGKILL)
        silent.process.send_signal(signal.SIGCONT)
        cluster.start([leader])
        wait_until("it is noticed", lambda: has_dropped() or "limits_unconfirmed" in alarms(leader))

        leader.cli(*change)
        wait_until("the limit is in force", has_dropped, timeout=30)
        wait_until("the alarm ends", lambda: "limits_unconfirmed" not in alarms(leader))

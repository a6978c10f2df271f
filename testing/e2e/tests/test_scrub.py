"""Flip bits in the cores' files, and check that each is found and costs no more than it must."""

import json
import random
import shutil
import signal
import subprocess
import time

import pytest

from quorate_e2e import mqtt
from quorate_e2e.cluster import local_cluster, wait_until

MESSAGE_BYTES = 100_000
# Far more than a core caches, or reads when it starts.
OLD_DATA_MESSAGES = 600


def payload(number):
    return random.Random(number).randbytes(MESSAGE_BYTES)


def fill(cluster, count):
    cluster.start()
    cluster.leader().cli("stream", "create", "events", "--topic", "events")
    wait_until("all replicas vote", lambda: are_replicas_equal(cluster))
    publish(cluster, range(count))


def publish(cluster, numbers):
    with mqtt.connect(cluster.nodes[-1], "publisher") as publisher:
        for number in numbers:
            publisher.publish("events", payload(number))
    wait_until("all replicas have the messages", lambda: are_replicas_equal(cluster))


def are_replicas_equal(cluster):
    def is_settled(replicas):
        voters = [replica for replica in replicas if replica["state"] in ("leader", "follower")]
        return len(voters) == len(cluster.cores) and len({v["applied"] for v in voters}) == 1

    command = cluster.cores[0].command("cluster", "topology", "--json")
    result = subprocess.run(command, capture_output=True, check=False)
    shards = json.loads(result.stdout)["shards"] if result.returncode == 0 else []
    # A shard that no core has opened yet is not listed.
    return len(shards) >= 2 and all(is_settled(shard["replicas"]) for shard in shards)


def flip_bit(path, offset):
    with path.open("r+b") as file:
        file.seek(offset)
        [byte] = file.read(1)
        file.seek(offset)
        file.write(bytes([byte ^ 1]))


def damage(core, number):
    """Flips one bit in each stored copy of a message, which is too large to be corrected."""
    paths = core.directory.rglob("*.segment")
    offsets = {path: path.read_bytes().find(payload(number)[5000:5032]) for path in paths}
    assert max(offsets.values()) >= 0
    for path, offset in offsets.items():
        if offset >= 0:
            flip_bit(path, offset)


def stores(core):
    return sorted(core.directory.rglob("raft-*"))


def expect(client, numbers):
    for number in numbers:
        is_intact = client.receive(30) == payload(number)
        assert is_intact, f"message {number} is missing"


def read_stream(cluster):
    reader = mqtt.connect(cluster.nodes[-1], "reader")
    reader.subscribe("$stream/events@earliest")
    return reader


def alarms(cluster):
    return cluster.nodes[-1].cli("cluster", "alarms", "--json")


def scrub(cluster, is_intact=True):
    command = cluster.cores[0].command("cluster", "scrub", "--now", "--json")
    result = subprocess.run(command, capture_output=True, check=False)
    assert (result.returncode == 0) == is_intact, result.stderr
    return json.loads(result.stdout)["cores"]


def test_replaced_disk_is_filled_although_old_data_is_damaged(binary):
    with local_cluster(binary, 3, 1) as cluster:
        fill(cluster, OLD_DATA_MESSAGES)
        # Either of these may be the leader that fills the new disk.
        *damaged, replaced = cluster.cores
        before = [stores(core) for core in damaged]
        for number, core in enumerate(damaged, 20):
            damage(core, number)
        replaced.stop(signal.SIGKILL)
        shutil.rmtree(replaced.directory)
        replaced.start()

        def is_filled():
            # The topology can still show the replicas as they were before the kill.
            stored = sum(path.stat().st_size for path in replaced.directory.rglob("*.segment"))
            return stored >= OLD_DATA_MESSAGES * MESSAGE_BYTES and are_replicas_equal(cluster)

        wait_until("the new disk is filled", is_filled, 60)
        assert [stores(core) for core in damaged] == before
        assert any(core.metric("quorate_scrub_repairs_total") == 1 for core in damaged)
        publish(cluster, [OLD_DATA_MESSAGES])
        expect(read_stream(cluster), range(OLD_DATA_MESSAGES + 1))


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGTERM], ids=["killed", "stopped"])
def test_different_entries_are_damaged_on_all_cores(binary, report, how):
    with local_cluster(binary, 3, 1) as cluster:
        fill(cluster, 100)
        before = [stores(core) for core in cluster.cores]
        # Otherwise it would be ready by its old lease, and fenced just afterwards.
        cluster.replicants[0].stop()
        for number, core in enumerate(cluster.cores):
            core.stop(how)
            damage(core, 10 + number)
            damage(core, 99 - number)
        for core in cluster.cores:
            core.start()
        wait_until("the shards work", lambda: are_replicas_equal(cluster), 40)
        cluster.start(cluster.replicants)
        expect(read_stream(cluster), range(100))
        for core in scrub(cluster):
            report.add(f"fetched {core['fetched_bytes']} bytes for {2 * MESSAGE_BYTES}")
            assert 2 * MESSAGE_BYTES < core["fetched_bytes"] < 2.1 * MESSAGE_BYTES
            assert core["unrepaired"] == core["damaged_files"] == []

        for core in cluster.cores:
            core.stop(signal.SIGKILL)
        cluster.start(cluster.cores)
        assert [core["repairs"] for core in scrub(cluster)] == [0, 0, 0]
        assert [stores(core) for core in cluster.cores] == before


def test_each_stopped_core_loses_a_sector_of_small_messages(binary):
    def small(number):
        return payload(number)[:400]

    with local_cluster(binary, 3, 1) as cluster:
        fill(cluster, 0)
        with mqtt.connect(cluster.nodes[-1], "publisher") as publisher:
            for number in range(100):
                publisher.publish("events", small(number))
        wait_until("all replicas have the messages", lambda: are_replicas_equal(cluster))
        for node in reversed(cluster.nodes):
            node.stop()
        for number, core in zip((20, 50, 80), cluster.cores):
            for path in core.directory.rglob("*.segment"):
                if (offset := path.read_bytes().find(small(number)[100:132])) >= 0:
                    with path.open("r+b") as file:
                        file.seek(offset - offset % 4_096)
                        file.write(bytes(4_096))
        directories = [core.directory for core in cluster.cores]
        backup = [binary, "backup", "create", cluster.directory / "backup", "--from", *directories]
        # This would ask for a confirmation if a shard were missing.
        subprocess.run(backup, stdin=subprocess.DEVNULL, check=True)
        cluster.start()
        reader = read_stream(cluster)
        assert [reader.receive(30) for _ in range(100)] == [small(n) for n in range(100)]
        assert all(core["repairs"] > 0 for core in scrub(cluster))


def test_scrub_finds_damage_that_nobody_reads(binary):
    with local_cluster(binary, 3, 1) as cluster:
        fill(cluster, 120)
        core = cluster.cores[1]
        damage(core, 0)
        flip_bit(max(core.directory.rglob("*.index")), 30)
        flip_bit(next(core.directory.rglob("identity")), 30)
        wait_until("all is repaired", lambda: core.metric("quorate_scrub_repairs_total") == 3, 180)
        completed = "quorate_scrub_completed_timestamp_seconds"
        wait_until("the pass is reported", lambda: core.metric(completed) > 0)
        wait_until("an alarm is raised", lambda: "damage_repaired" in alarms(cluster))


def test_scrub_reads_all_data_at_a_bounded_rate(binary, report):
    def cpu_share(action):
        started = time.monotonic()
        before = core.metric("process_cpu_seconds_total")
        action()
        return (core.metric("process_cpu_seconds_total") - before) / (time.monotonic() - started)

    with local_cluster(binary, 1, 0) as cluster:
        fill(cluster, OLD_DATA_MESSAGES)
        [core] = cluster.nodes
        [first] = scrub(cluster)
        idle = cpu_share(lambda: time.sleep(5))
        started = time.monotonic()
        scrubbing = cpu_share(lambda: scrub(cluster))
        elapsed = time.monotonic() - started
        [second] = core.query("cluster", "scrub")["cores"]
        verified = second["verified_bytes"] - first["verified_bytes"]
        report.add(f"{verified / elapsed / 1e6:.1f} MB/s for {scrubbing - idle:.1%} of a CPU")
        assert verified >= OLD_DATA_MESSAGES * MESSAGE_BYTES
        assert verified / elapsed <= 8e6


@pytest.mark.parametrize(("cores", "replicants"), [(1, 0), (3, 1)])
def test_lost_messages_are_named_and_discarded(binary, cores, replicants):
    with local_cluster(binary, cores, replicants) as cluster:
        fill(cluster, 0)
        mqtt.create_session(cluster.nodes[-1], "device", "events")
        publish(cluster, range(60))
        for node in reversed(cluster.nodes):
            node.stop()
        for core in cluster.cores:
            damage(core, 10)
            damage(core, 58)
        cluster.start()
        scrub(cluster, is_intact=False)
        for name in ["messages_lost", "offsets 10 to 58", "2 for the subscribers of"]:
            wait_until(f"an alarm says {name}", lambda name=name: name in alarms(cluster), 20)
        consumers = [read_stream(cluster), mqtt.resume(cluster.nodes[-1], "device")]
        for consumer in consumers:
            expect(consumer, range(10))
        publish(cluster, [60])

        core = cluster.cores[0]
        command = core.command("cluster", "discard-lost")
        refused = subprocess.run(command, input="", capture_output=True, text=True, check=False)
        assert refused.returncode != 0
        assert refused.stderr.count("this discards 2 messages") == 2
        assert [consumer.receive(1) for consumer in consumers] == [None, None]
        subprocess.run([*command, "--yes"], check=True, timeout=90)
        kept = [number for number in range(61) if number not in (10, 58)]
        for consumer in consumers:
            expect(consumer, kept[10:])
        wait_until("the alarm ends", lambda: "messages_lost" not in alarms(cluster))
        core.cli("backup", "create", cluster.directory / "backup")

        # The discard has left a snapshot, which the next start needs.
        for path in core.directory.rglob("*.segment"):
            if (offset := path.read_bytes().rfind(b"QSNC\x01\x00")) >= 0:
                flip_bit(path, offset + 20)
        scrub(cluster)
        assert cluster.count_log_lines("a snapshot is damaged") > 0
        before = stores(core)
        core.stop(signal.SIGKILL)
        cluster.start([core])
        expect(read_stream(cluster), kept)
        assert stores(core) == before

"""Check when a starting or stalled node is ready, and that a planned stop waits for catch-up."""

import os
import signal
import subprocess
import time

from quorate_e2e import mqtt
from quorate_e2e.cluster import local_cluster, wait_until
from quorate_e2e.network import Relays, limit_paths, network_namespace

STOP_WAIT = "waiting for other cores to catch up"
# For each node, so that it writes to every shard.
PUBLISHERS = 40


def safe_to_stop(node, *arguments):
    command = node.command("node", "health", "--safe-to-stop", *arguments)
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=90)


def health(node):
    command = node.command("node", "health")
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


def shards(cluster):
    return cluster.cores[0].query("cluster", "topology")["shards"]


def have_spread(cluster):
    groups = [shard["replicas"] for shard in shards(cluster)]
    nodes = [replica["node"] for group in groups for replica in group]
    loads = [nodes.count(core.full_name) for core in cluster.cores]
    return all(len(group) == 3 for group in groups) and max(loads) - min(loads) <= 1


def test_replicant_waits_for_the_declarations_of_its_core(binary, tmp_path):
    """Reading a pipe blocks, so the core applies the file only once the test has replaced it."""
    queue = "[[queue]]\nname = 'jobs'\ntopics = ['jobs']\n"
    path = tmp_path / "declarations.toml"
    path.write_text("# nothing\n")
    with local_cluster(binary, 1, 1) as cluster:
        [core] = cluster.cores
        [replicant] = cluster.replicants
        core.extra_settings["cluster.declarations"] = path
        pipe = tmp_path / "pipe"
        os.mkfifo(pipe)
        core.start()
        wait_until("the core has started", lambda: "node started" in core.log_file.read_text())
        writer = os.open(pipe, os.O_RDWR)
        pipe.replace(path)
        replicant.start()
        wait_until("the replicant has a lease", lambda: "[+] lease" in health(replicant))
        time.sleep(1)
        assert not replicant.is_ready()

        staged = tmp_path / "staged"
        staged.write_text(queue)
        staged.replace(path)
        os.close(writer)
        wait_until("the replicant is ready", replicant.is_ready)
        mqtt.connect(replicant, "producer").publish("jobs", b"first")
        assert core.query("queue", "show", "jobs")["stats"]["messages"] == 1


def test_stalled_shard_raises_an_alarm_and_leaves_the_nodes_ready(binary):
    with local_cluster(binary, 5, 1, ["sessions.log_replicas=3"], cores_serve_mqtt=True) as cluster:
        cluster.start()
        cluster.leader()
        [replicant] = cluster.replicants
        mqtt.create_session(replicant, "device", "commands")
        wait_until("the replicas have spread", lambda: have_spread(cluster))
        names = [replica["node"] for replica in shards(cluster)[0]["replicas"][:2]]
        victims = [core for core in cluster.cores if core.full_name in names]
        survivors = [node for node in cluster.nodes if node not in victims]
        publishers = [
            mqtt.connect(node, f"{node.name}-{n}") for node in survivors for n in range(PUBLISHERS)
        ]
        for core in victims:
            core.stop(signal.SIGKILL)
        for publisher in publishers:
            publisher.send_publish("commands", b"waits")

        for node in survivors:
            wait_until("the stall shows", lambda node=node: "] delivery" in health(node), 40)
            assert node.is_ready()
        assert "shard_without_leader" in survivors[0].cli("cluster", "alarms", "--json")
        subscriber = mqtt.connect(replicant, "subscriber")
        subscriber.subscribe("readings")
        mqtt.connect(survivors[0], "sensor").publish("readings", b"flows")
        assert subscriber.receive() == b"flows"


def test_node_that_alone_cannot_use_a_shard_is_not_ready(binary):
    """The replicant keeps its lease, because it still reaches four of the seven cores."""
    settings = ["sessions.log_replicas=3", "sessions.log_shards=1"]
    with local_cluster(binary, 7, 2, settings) as cluster:
        relays = Relays(cluster)
        cluster.start()
        cluster.leader()
        victim, bystander = cluster.replicants
        for node in cluster.replicants:
            mqtt.create_session(node, node.name, "commands")
        wait_until("the replicas have spread", lambda: have_spread(cluster))
        names = [replica["node"] for replica in shards(cluster)[0]["replicas"]]
        replicas = [core for core in cluster.cores if core.full_name in names]
        links = {(victim, core) for core in replicas}
        relays.cut_links = links | {(core, victim) for core in replicas}

        wait_until("the stall shows", lambda: "] delivery" in health(victim), 60)
        wait_until("the victim is not ready", lambda: "[-] shards" in health(victim), 30)
        assert not victim.is_ready()
        assert bystander.is_ready()

        relays.cut_links = set()
        wait_until("the victim is ready again", victim.is_ready)


def test_planned_stop_waits_until_the_previous_core_has_caught_up(binary, report):
    with network_namespace(), local_cluster(binary, 3, 1) as cluster:
        cluster.start()
        cluster.leader()
        first, second, third = cluster.cores
        [replicant] = cluster.replicants
        mqtt.create_session(replicant, "device", "commands")
        publisher = mqtt.connect(replicant, "publisher")
        first.stop()
        for _ in range(1000):
            publisher.publish("commands", os.urandom(50_000))
        limit_paths([(second, first), (third, first)], megabits=40)
        cluster.start([first])
        early = safe_to_stop(second)

        second.process.terminate()
        longest = 0
        is_running = True
        while is_running:
            is_running = second.process.poll() is None
            started = time.monotonic()
            publisher.publish("commands", b"probe")
            longest = max(longest, time.monotonic() - started)
        report.add(f"longest PUBACK {longest:.2f} s")
        assert cluster.count_log_lines(STOP_WAIT) == 1
        assert cluster.count_log_lines("have not caught up") == 0
        assert early.returncode != 0
        assert f"catching up: {first.full_name}" in early.stdout

        assert safe_to_stop(replicant).returncode == 0
        assert f"absent: {second.full_name}" in safe_to_stop(third).stdout
        # Waiting cannot help with either of these.
        assert safe_to_stop(third, "--only-catch-up", "--wait=1h").returncode != 0
        assert safe_to_stop(third, "--node=typo@host", "--wait=1h").returncode != 0
        cluster.start([second])
        assert safe_to_stop(first, "--node", third.full_name, "--wait=60s").returncode == 0
        started = time.monotonic()
        for core in (third, second, first):
            core.stop()
        report.add(f"all cores stopped in {time.monotonic() - started:.2f} s")
        assert cluster.count_log_lines("have not caught up") == 0

"""Check what becomes of a node's own data while its join waits for admission."""

import signal
import subprocess
import time
from contextlib import contextmanager

from quorate_e2e import mqtt
from quorate_e2e.cluster import HOST, local_cluster, wait_until


@contextmanager
def node_and_target(binary, settings=()):
    with local_cluster(binary, 2, 0) as target, local_cluster(binary, 1, 0, settings) as own:
        [node] = own.cores
        node.full_name = f"joiner@{HOST}"
        target.start()
        target.leader()
        own.start()
        yield node, target


def has_logged(node, text):
    return text in node.log_file.read_text()


def start_waiting_join(node, target, *flags):
    """The join waits because the target loses its quorum."""
    first, second = target.cores
    token = first.query("token", "create", "--role", "core")["token"]
    second.stop(signal.SIGKILL)
    core = f"{first.full_name}:{first.transport_port}"
    command = node.command("node", "join", "--core", core, "--token", token, *flags)
    join = node.cluster.spawn(command, stdin=subprocess.DEVNULL)
    wait_until("the join waits", lambda: has_logged(node, "join attempt failed"))
    join.kill()


def restart_with_quorum(node, target):
    node.stop()
    target.start([target.cores[1]])
    node.start()


def test_waiting_join_with_wipe_holds_back_publishes_until_it_is_cancelled(binary):
    with node_and_target(binary) as (node, target):
        node.cli("queue", "create", "jobs", "-t", "jobs")
        producer = mqtt.connect(node, "producer")
        start_waiting_join(node, target, "--wipe")
        producer.send_publish("jobs", b"held back")
        time.sleep(1)
        assert node.query("queue", "show", "jobs")["stats"]["messages"] == 0

        node.cli("node", "leave")
        producer.puback()
        assert node.query("queue", "show", "jobs")["stats"]["messages"] == 1


def test_resumed_join_keeps_delayed_messages(binary):
    with node_and_target(binary) as (node, target):
        start_waiting_join(node, target)
        producer = mqtt.connect(node, "producer")
        producer.publish("$delayed/3600/later", b"kept")
        producer.disconnect()
        restart_with_quorum(node, target)
        wait_until("the join stops", lambda: has_logged(node, "stored messages: 1"), 60)
        assert node.query("delayed", "list")["total"] == 1


def test_join_of_a_node_with_declared_objects_survives_a_restart(binary, tmp_path):
    path = tmp_path / "declarations.toml"
    # The comments make the file slower to load than an admission is to get.
    path.write_text("[[queue]]\nname = 'jobs'\ntopics = ['jobs']\n" + "#\n" * 1_000_000)
    with node_and_target(binary, [f"cluster.declarations={path}"]) as (node, target):
        start_waiting_join(node, target)
        restart_with_quorum(node, target)
        wait_until("the node has joined", node.is_ready, 60)
        assert node.query("cluster", "status")["quorum"]["voters"] == 3

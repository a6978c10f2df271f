"""The guides to operations, on three cores and two replicants with a session's queued messages."""

import re
import signal
import subprocess
from contextlib import contextmanager

import pytest

from quorate_e2e import mqtt
from quorate_e2e.cluster import HOST, local_cluster, log, wait_until
from quorate_e2e.pages import Reader

DATA_DIR = "/var/lib/quorate/data"
# The pages show a larger cluster, so all numbers and sizes differ.
NUMBER = re.compile(r"\d[\d.]*( [kMG]?B\b)?")
ADDRESS = re.compile(r"(?<=@)[\d.]+")


class Operator(Reader):
    """Runs each command for the node in its prompt, and stands in for systemd and apt."""

    def __init__(self, cluster, binaries=()):
        """`binaries` are the releases that apt can install."""
        super().__init__(cluster, NUMBER)
        self.nodes = {node.name: node for node in cluster.nodes}
        self.packages = {f"./quorate_{release_of(each)}_amd64.deb": each for each in binaries}

    def run(self, example):
        node = self.nodes[example.machine]
        if example.command.startswith(("systemctl ", "apt ")):
            log(f"{node.name}$ {example.command}")
            self.manage(node, example.command)
            return None
        directory = str(node.directory)
        self.environment["QUORATE_NODE__DATA_DIR"] = directory
        command = ADDRESS.sub(HOST, example.command).replace(DATA_DIR, directory)
        expected = example.expected.replace(DATA_DIR, directory)
        return super().run(example._replace(command=command, expected=expected))

    def manage(self, node, command):
        match command.split():
            case ["systemctl", "start", "quorate"]:
                node.start()
            case ["systemctl", "stop", "quorate"]:
                node.stop()
            case ["systemctl", "restart", "quorate"]:
                node.stop()
                node.start()
            case ["systemctl", "reload", "quorate"]:
                node.process.send_signal(signal.SIGHUP)
            case ["apt", "install", *_, package] if package in self.packages:
                node.binary = self.packages[package]
            case _:
                pytest.fail(f"the test cannot run `{command}`")


def release_of(binary):
    return subprocess.check_output([binary, "--version"], text=True).split()[1]


@pytest.fixture
def cluster(binary):
    """Its nodes have not been started."""
    with local_cluster(binary) as cluster:
        for node in cluster.nodes:
            node.config_file = cluster.directory / f"{node.name}.toml"
            node.config_file.touch()
        yield cluster


@contextmanager
def serving(cluster):
    """Starts the cluster, and queues messages that must survive the block."""
    cluster.start()
    cluster.leader()
    first, second = cluster.replicants
    payloads = [b"%d" % number for number in range(10)]
    mqtt.create_session(first, "device", "commands")
    publisher = mqtt.connect(first, "publisher")
    for payload in payloads:
        publisher.publish("commands", payload)
    publisher.disconnect()
    yield
    wait_until(f"{second.name} is ready", second.is_ready)
    with mqtt.resume(second, "device") as device:
        for payload in payloads:
            assert device.receive() == payload


def test_back_up_and_restore(cluster):
    with serving(cluster):
        Operator(cluster).follow("guides/backup.md")


def test_recover(cluster):
    survivor, *lost = cluster.cores
    with serving(cluster):
        # A backup makes the survivor catch up, so that the recovery loses nothing.
        survivor.cli("backup", "create", cluster.directory / "last.qbak")
        for core in lost:
            core.stop(signal.SIGKILL)
        Operator(cluster).follow("guides/recover.md")


def test_drain_and_rebalance(cluster):
    with serving(cluster):
        Operator(cluster).follow("guides/drain.md")


def test_change_the_configuration(cluster):
    with serving(cluster):
        settings = "mqtt.max_subscriptions = 500\nbroker.threads = 8\n"
        cluster.replicants[0].config_file.write_text(settings)
        Operator(cluster).follow("guides/live-configuration.md")


def test_upgrade(cluster, binary, old_binary):
    for node in cluster.nodes:
        node.binary = old_binary
    with serving(cluster):
        Operator(cluster, [old_binary, binary]).follow("guides/upgrade.md")

    # The previous release can no longer read a core's data, nor take part as a replicant.
    core = cluster.cores[-1]
    replicant = cluster.replicants[-1]
    for node in (core, replicant):
        node.stop()
        node.log_file.unlink()
        node.binary = old_binary
        node.start()
    wait_until("the core has exited", lambda: core.process.poll() is not None)
    wait_until("the replicant is refused", lambda: "upgrade" in replicant.log_file.read_text())

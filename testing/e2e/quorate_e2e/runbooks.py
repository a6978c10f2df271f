"""Follows the guides to operations, whose prompts name the machines of a cluster."""

import re
import signal
import subprocess
from contextlib import contextmanager

import pytest

from quorate_e2e import mqtt
from quorate_e2e.cluster import HOST, log, wait_until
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

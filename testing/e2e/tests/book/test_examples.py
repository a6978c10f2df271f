"""The book's client examples.

They need mosquitto's clients, MQTT.js, and the crates that `cargo fetch` downloads.
"""

import shutil

import pytest

from quorate_e2e import ROOT
from quorate_e2e.cluster import local_cluster
from quorate_e2e.pages import Reader


@pytest.fixture
def cluster(binary, private_network):
    with local_cluster(binary) as cluster:
        cluster.replicants[0].mqtt_port = 1883
        cluster.replicants[1].mqtt_port = 1884
        cluster.start()
        yield cluster


@pytest.fixture
def reader(cluster):
    reader = Reader(cluster)
    # With the workspace's versions, a Rust example builds without a network.
    shutil.copy(ROOT / "Cargo.lock", reader.directory)
    reader.environment["CARGO_NET_OFFLINE"] = "true"
    reader.environment["CARGO_TARGET_DIR"] = str(reader.directory / "target")
    return reader


def test_clients(reader):
    reader.follow("guides/clients.md", "Python", "JavaScript", "Rust", "Kill their node")


def test_tenants(reader):
    reader.follow("guides/tenants.md")


def test_streams_and_queues(reader):
    reader.follow("guides/streams-and-queues.md")

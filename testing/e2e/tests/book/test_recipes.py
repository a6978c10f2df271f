"""The book's tutorial and its recipes for sinks and sources, against real servers."""

import shutil

import pytest

from quorate_e2e import mqtt
from quorate_e2e.cluster import HOST, local_cluster, wait_until
from quorate_e2e.pages import Reader
from quorate_e2e.servers import InfluxDb, Kafka, Mosquitto, Postgres, Webhook

pytestmark = pytest.mark.usefixtures("private_network")


@pytest.fixture
def cluster(binary):
    with local_cluster(binary, cores=1) as cluster:
        cluster.replicants[0].mqtt_port = 1883
        cluster.start()
        yield cluster


@pytest.fixture
def reader(cluster):
    return Reader(cluster)


@pytest.fixture
def postgres(pki):
    with Postgres(pki) as server:
        yield server


def test_tutorial(binary, postgres):
    # The tutorial starts its own nodes.
    with local_cluster(binary, cores=0, replicants=0) as cluster:
        reader = Reader(cluster)
        reader.environment["DATABASE_URL"] = postgres.url
        reader.follow("tutorial.md")


def test_connectors(reader):
    server = Webhook()
    server.port = 8080
    with server:
        reader.follow("guides/connectors.md")


def test_webhooks(reader):
    reader.follow("guides/webhooks.md")


@pytest.mark.parametrize("page", ["postgresql", "presence", "payloads"])
def test_database(postgres, reader, page):
    reader.environment["DATABASE_URL"] = postgres.url
    reader.follow(f"guides/{page}.md")


def test_republish(reader):
    reader.follow("guides/republish.md")


def test_influxdb(cluster, reader):
    with InfluxDb(port=8086) as server:
        reader.follow("guides/influxdb.md")
        # The first reading must not decide the field's type.
        with mqtt.connect(cluster.replicants[0], "sensor") as client:
            client.publish("plant/1", b'{"temp": "n/a"}')
            client.publish("plant/1", b'{"temp": 21.5}')
        wait_until("a point is stored", lambda: server.query("SELECT celsius FROM climate"))
        assert [celsius for _, celsius in server.query("SELECT celsius FROM climate")] == [21.5]


def test_kafka(reader, pki):
    server = Kafka(pki)
    server.port = 9092
    server.sasl_port = 9093
    server.client_config["bootstrap.servers"] = f"{HOST}:{server.port}"
    shutil.copy(pki.ca, reader.directory / "ca.pem")
    (reader.directory / "password.txt").write_text(server.password)
    with server:
        server.create_topic("telemetry", partitions=3)
        server.create_topic("commands", partitions=3)
        reader.follow("guides/kafka.md")


def test_bridges(reader, pki):
    server = Mosquitto(pki)
    server.port = 2883
    server.tls_port = 8883
    shutil.copy(pki.ca, reader.directory / "ca.pem")
    shutil.copy(pki.client_cert, reader.directory / "client.pem")
    shutil.copy(pki.client_key, reader.directory / "client.key")
    with server:
        reader.follow("guides/bridges.md")

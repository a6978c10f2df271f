"""Checks that the services in compose.yaml form a healthy cluster that requires a login.

Each service runs as a plain process in its own network namespace, so Docker is not needed.
"""

import json
import os
from functools import partial

import pytest

from quorate_e2e.deploy.client import MQTT_PORT, Client
from quorate_e2e.deploy.network import Network
from quorate_e2e.deploy.util import DEPLOY, run, spawn, try_run, wait_until


class Compose:
    def __init__(self, binary, workdir):
        rendered = run(
            "docker-compose", "-f", DEPLOY / "docker/compose.yaml", "config", "--format", "json"
        )
        self.services = json.loads(rendered)["services"]
        self.binary = binary
        self.workdir = workdir
        # The addresses that serve MQTT, and a client on their network.
        self.replicants = []
        self.client = None

    # `cleanup` is the `ExitStack` that stops the processes and removes the network.
    def start(self, cleanup):
        for name, service in self.services.items():
            self.mount_secrets(name)
            ports = [port["target"] for port in service.get("ports", [])]
            assert ports == ([MQTT_PORT] if self.is_replicant(name) else []), (name, ports)
        # The hosts get addresses in 10.98.0.0/24.
        network = Network(cleanup, "10.98.0")
        addresses = {name: network.add_host(name) for name in self.services}
        hosts = "127.0.0.1 localhost\n"
        hosts += "".join(f"{address} {name}\n" for name, address in addresses.items())
        processes = []
        for name in self.services:
            network.write_etc_file(name, "hosts", hosts)
            command = network.exec_command(name, self.binary, "node", "start")
            environment = self.environment(name)
            processes.append(spawn(cleanup, self.log_path(name), command, env=environment))
        # Signal all nodes together: stopped one by one, each would wait for the others.
        cleanup.callback(lambda: [process.terminate() for process in processes])
        for name in self.services:
            wait_until(
                f"{name} is healthy",
                partial(self.is_healthy, name),
                diagnostics=self.log_path(name).read_text,
            )
        network.add_host("client")
        self.replicants = [addresses[name] for name in self.services if self.is_replicant(name)]
        self.client = Client(network, "client")

    def is_replicant(self, name):
        return self.services[name]["environment"]["QUORATE_NODE__ROLES"] == "replicant"

    def secrets_dir(self, name):
        """The service's /run/secrets."""
        return self.workdir / f"{name}-secrets"

    def mount_secrets(self, name):
        secrets = [secret["source"] for secret in self.services[name]["secrets"]]
        assert ("cookie" in secrets) != self.is_replicant(name), (name, secrets)
        self.secrets_dir(name).mkdir()
        for secret in secrets:
            file = self.secrets_dir(name) / secret
            file.write_text(f"the {secret} for the checks")
            file.chmod(0o600)

    def log_path(self, name):
        return self.workdir / f"{name}.log"

    def environment(self, name):
        environment = {
            key: value.replace("/run/secrets", str(self.secrets_dir(name)))
            for key, value in self.services[name]["environment"].items()
        }
        environment["QUORATE_NODE__DATA_DIR"] = str(self.workdir / name)
        environment["PATH"] = os.environ["PATH"]
        return environment

    def is_healthy(self, name):
        """Runs the service's `healthcheck` command."""
        check = self.services[name]["healthcheck"]["test"]
        assert check[:2] == ["CMD", "/usr/local/bin/quorate"], check
        return try_run(self.binary, *check[2:], env=self.environment(name)).returncode == 0


@pytest.fixture
def compose(binary, workdir, cleanup):
    compose = Compose(binary, workdir)
    compose.start(cleanup)
    return compose


def test_services_form_one_cluster(compose):
    # Ask one of the services for the members of the cluster.
    status = run(
        compose.binary, "cluster", "status", "--json", env=compose.environment("replicant2")
    )
    states = {node["name"]: node["state"] for node in json.loads(status)["nodes"]}
    assert len(states) == len(compose.services), states
    print("compose.yaml:", states)


def test_clients_must_log_in(compose):
    for address in compose.replicants:
        compose.client.expect_refused(address)
    run(
        compose.binary,
        "user",
        "add",
        "alice",
        "--password-stdin",
        input="wonderland",
        env=compose.environment("core1"),
    )
    for address in compose.replicants:
        compose.client.expect_accepted(address, "alice", "wonderland")
        compose.client.expect_refused(address, "alice", "wrong")

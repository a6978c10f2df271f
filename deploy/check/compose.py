"""Checks that the services in compose.yaml form a healthy cluster.

Each service runs as a plain process in its own network namespace, so Docker is not needed.
"""

import json
import os

from network import Network
from util import DEPLOY, run, spawn, try_run, wait_until


class ComposeCheck:
    def __init__(self, binary, workdir):
        rendered = run(
            "docker-compose", "-f", DEPLOY / "docker/compose.yaml", "config", "--format", "json"
        )
        self.services = json.loads(rendered)["services"]
        self.binary, self.workdir = binary, workdir

    # `cleanup` is the `ExitStack` that stops the processes and removes the network.
    def run(self, cleanup):
        # The cookie is the shared secret that admits nodes to the cluster.
        cookie = self.workdir / "cookie"
        cookie.write_text("shared cookie for the checks")
        cookie.chmod(0o600)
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
                f"{name} is healthy", lambda: self.is_healthy(name), self.log_path(name).read_text
            )
        # Ask one of the services for the members of the cluster.
        status = run(
            self.binary, "cluster", "status", "--json", env=self.environment("replicant2")
        )
        states = {node["name"]: node["state"] for node in json.loads(status)["nodes"]}
        assert len(states) == len(self.services), states
        print("compose.yaml:", states)

    def log_path(self, name):
        return self.workdir / f"{name}.log"

    def environment(self, name):
        environment = {
            key: value.replace("/run/secrets", str(self.workdir))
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

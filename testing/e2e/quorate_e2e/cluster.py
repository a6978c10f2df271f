#!/usr/bin/env python3
"""Start a local cluster on free ports, print it as one line of JSON, and run until stdin closes.

That is the interface for JavaScript, so this file needs only the standard library. Python imports
`local_cluster`.
"""

import argparse
import json
import os
import re
import resource
import secrets
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

HOST = "127.0.0.1"
# Ports are reserved as in testing/faults/src/ports.rs, so scripts and Rust tests can run at once.
# They lie below the ephemeral range, where a client could take the port of a stopped node.
PORT_BLOCK_SIZE = 64
PORT_BLOCKS = range(20_000, 32_768 - PORT_BLOCK_SIZE, PORT_BLOCK_SIZE)
LOG_TAIL_LINES = 20
STARTED = time.monotonic()
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Failure(Exception):
    """The cluster or a program around it did not do what was expected."""


def interrupt_on_termination():
    """Makes SIGTERM and SIGHUP unwind the stack as Ctrl-C does, which stops child processes."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)


def log(text):
    print(f"{time.monotonic() - STARTED:6.0f} s  {text}", flush=True)


def wait_until(description, condition, timeout=120, diagnostics=None):
    """The text that `diagnostics()` returns is added to the error."""
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            details = f": {diagnostics()}" if diagnostics else ""
            raise Failure(f"timed out waiting until {description}{details}")
        time.sleep(0.1)


def is_free(port):
    with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        try:
            tcp.bind((HOST, port))
            udp.bind((HOST, port))
        except OSError:
            return False
    return True


def reserve_ports():
    """Yields free ports. Each stays reserved until this process exits."""
    with ExitStack() as reservations:
        for first in PORT_BLOCKS:
            reservation = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            try:
                reservation.bind(f"\0quorate-test-ports-{first}")
            except OSError:
                reservation.close()
                continue
            reservations.enter_context(reservation)
            yield from filter(is_free, range(first, first + PORT_BLOCK_SIZE))
    raise Failure("all port blocks are reserved")


FREE_PORTS = reserve_ports()


def free_port():
    return next(FREE_PORTS)


class Node:
    def __init__(self, cluster, name, is_core, serves_mqtt):
        self.cluster = cluster
        self.name = name
        self.full_name = f"{name}@{HOST}"
        self.is_core = is_core
        self.transport_port = free_port()
        self.admin_port = free_port()
        self.mqtt_port = free_port() if serves_mqtt else None
        self.url = f"http://{HOST}:{self.admin_port}"
        self.directory = cluster.directory / name
        self.log_file = cluster.directory / f"{name}.log"
        self.binary = cluster.binary
        self.config_file = None
        self.extra_settings = {}
        # The ports at which this node reaches other nodes, if not their transport ports.
        self.dial_ports = {}
        self.pid = None
        # Stays None under `quorate dev`, which is then the node's parent.
        self.process = None

    def settings(self):
        cluster = self.cluster
        settings = {
            "node.name": self.full_name,
            "transport.bind": f"{HOST}:{self.transport_port}",
            "admin.bind": f"{HOST}:{self.admin_port}",
            **self.extra_settings,
        }
        if self.mqtt_port:
            settings["listeners.tcp.default.bind"] = f"{HOST}:{self.mqtt_port}"
        if len(cluster.nodes) == 1:
            return settings
        for peer, port in self.dial_ports.items():
            settings[f'transport.dial."{peer.full_name}"'] = f"{HOST}:{port}"
        seeds = [
            f"{core.full_name}:{self.dial_ports.get(core, core.transport_port)}"
            for core in cluster.cores
        ]
        roles = ["core"] if self.is_core else []
        if self.mqtt_port:
            roles.append("replicant")
        settings |= {
            "node.roles": ",".join(roles),
            "node.replicant_secret": cluster.replicant_secret,
            "cluster.discovery_strategy": "static",
            "cluster.static.seeds": ",".join(seeds),
        }
        if self.is_core:
            settings |= {"node.cookie": cluster.cookie, "cluster.bootstrap_expect": len(seeds)}
        return settings

    def start(self, wrapper=()):
        """`wrapper` is a command that replaces itself with the node, such as `taskset`."""
        # With its stdin on a pipe, the node also stops if this script is killed.
        command = [*wrapper, *self.command("node", "start", "--until-stdin-closes")]
        command += [f"--set={key}={value}" for key, value in self.settings().items()]
        command += [f"--set={setting}" for setting in self.cluster.overrides]
        if self.config_file:
            command += ["--config", self.config_file]
        self.process = self.cluster.spawn(command, self.log_file, stdin=subprocess.PIPE)
        self.pid = self.process.pid

    def stop(self, how=signal.SIGTERM):
        self.process.send_signal(how)
        status = self.process.wait()
        if how == signal.SIGTERM and status != 0:
            raise Failure(f"{self.name} exited with status {status}")

    def is_ready(self):
        if self.process.poll() is not None:
            raise Failure(f"{self.name} has exited")
        try:
            self.get("/readyz")
        except OSError:
            return False
        return True

    def get(self, path):
        with HTTP.open(self.url + path, timeout=10) as response:
            return response.read().decode()

    def metric(self, series):
        lines = self.get("/metrics").splitlines()
        [value] = [line.split()[-1] for line in lines if line.startswith(f"{series} ")]
        return float(value)

    def metric_sum(self, name):
        """Adds up the series of a metric with labels."""
        lines = self.get("/metrics").splitlines()
        values = [float(line.split()[-1]) for line in lines if line.startswith(name + "{")]
        if not values:
            raise LookupError(f"{self.name} has no metric {name}")
        return sum(values)

    def command(self, *arguments):
        return [self.binary, *arguments, "--dir", self.directory]

    def cli(self, *arguments):
        return subprocess.check_output(self.command(*arguments), text=True).strip()

    def query(self, *arguments):
        return json.loads(self.cli(*arguments, "--json"))


class Cluster:
    def __init__(self, binary, directory, cleanup, cores, replicants, overrides, cores_serve_mqtt):
        self.binary = binary
        self.directory = directory
        self.cleanup = cleanup
        self.overrides = overrides
        self.cookie = secrets.token_hex(16)
        self.replicant_secret = secrets.token_hex(16)
        serves_mqtt = cores_serve_mqtt or cores + replicants == 1
        self.cores = [
            Node(self, f"core{n + 1}", is_core=True, serves_mqtt=serves_mqtt) for n in range(cores)
        ]
        self.replicants = [
            Node(self, f"rep{n + 1}", is_core=False, serves_mqtt=True) for n in range(replicants)
        ]
        self.nodes = self.cores + self.replicants
        self.console_link = None

    def spawn(self, command, log_file=None, **options):
        """Starts a process that is killed when the cluster is torn down."""
        with ExitStack() as files:
            if log_file:
                options["stdout"] = options["stderr"] = files.enter_context(log_file.open("a"))
            process = subprocess.Popen(command, **options)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def start(self, nodes=None, wrapper=()):
        """Starts `nodes`, by default all, and waits until they are ready."""
        nodes = nodes or self.nodes
        cores = [node for node in nodes if node.is_core]
        replicants = [node for node in nodes if not node.is_core]
        # A replicant that starts before the cluster has formed retries only every two seconds.
        for tier in (cores, replicants):
            for node in tier:
                node.start(wrapper)
            for node in tier:
                wait_until(f"{node.name} is ready", node.is_ready)

    def start_dev(self, demo):
        """Has `quorate dev` start the nodes, for its console link and its simulated devices."""

        def plan(node):
            fields = ["name", "transport_port", "admin_port", "mqtt_port"]
            return {field: getattr(node, field) for field in fields}

        # Without a saved plan, `quorate dev` prefers fixed ports.
        saved = {"cores": [*map(plan, self.cores)], "replicants": [*map(plan, self.replicants)]}
        (self.directory / "dev.json").write_text(json.dumps(saved))
        command = [self.binary, "dev", "--dir", self.directory, *(["--demo"] if demo else [])]
        command += [f"--set={setting}" for setting in self.overrides]
        log_file = self.directory / "dev.log"
        dev = self.spawn(command, log_file, stdin=subprocess.DEVNULL)

        @self.cleanup.callback
        def stop():
            # Repeated signals make it kill its nodes instead of waiting for them.
            deadline = time.monotonic() + 30
            while dev.poll() is None and time.monotonic() < deadline:
                dev.terminate()
                time.sleep(0.05)

        def has_started():
            if dev.poll() is not None:
                raise Failure("`quorate dev` has exited")
            return "Press Ctrl-C" in log_file.read_text()

        wait_until("`quorate dev` has started", has_started)
        summary = log_file.read_text()
        pids = dict(re.findall(r"^(\S+@\S+) +(?:core|replicant) +(\d+)", summary, re.MULTILINE))
        for node in self.nodes:
            node.pid = int(pids[node.full_name])
            node.log_file = node.directory / "node.log"
        self.console_link = re.search(r"http\S+/#key=\S+", summary).group()

    def leader(self):
        """Waits until all cores are voters, and returns the leader."""

        def has_formed():
            nonlocal status
            status = self.cores[0].query("cluster", "status")
            return status["leader"] and status["quorum"]["voters"] == len(self.cores)

        status = None
        wait_until("all cores are voters", has_formed)
        return next(core for core in self.cores if core.full_name == status["leader"])

    def count_log_lines(self, pattern):
        logs = [node.log_file.read_text(errors="replace") for node in self.nodes]
        return sum(1 for text in logs for line in text.splitlines() if re.search(pattern, line))

    def clients_per_node(self):
        status = self.cores[0].query("cluster", "rebalance", "--status")
        return {node["name"].split("@")[0]: node["clients"] for node in status["nodes"]}

    def show_logs(self):
        for path in sorted(self.directory.glob("*.log")):
            tail = path.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]
            print(f"--- {path.name}", *tail, sep="\n", file=sys.stderr)


@contextmanager
def local_cluster(binary, cores=3, replicants=2, overrides=(), cores_serve_mqtt=False):
    """Yields a cluster whose nodes have not been started, and afterwards removes all of it.

    A sole core always serves MQTT. `overrides` are `KEY=VALUE` settings for all nodes.
    """
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    interrupt_on_termination()
    for name in [name for name in os.environ if name.startswith("QUORATE_")]:
        del os.environ[name]
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="quorate-")))
        binary = Path(binary).resolve()
        cluster = Cluster(
            binary, directory, cleanup, cores, replicants, overrides, cores_serve_mqtt
        )
        try:
            yield cluster
        except BaseException:
            cluster.show_logs()
            raise


def describe(node):
    return {
        "name": node.full_name,
        "pid": node.pid,
        "url": node.url,
        "mqtt_port": node.mqtt_port,
        "directory": str(node.directory),
        "log": str(node.log_file),
    }


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="the quorate binary")
    parser.add_argument("--cores", type=int, default=3)
    parser.add_argument("--replicants", type=int, default=2)
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("--dev", action="store_true", help="use `quorate dev`, for a console link")
    parser.add_argument("--demo", action="store_true", help="like --dev, with simulated devices")
    options = parser.parse_args()
    with local_cluster(options.binary, options.cores, options.replicants, options.set) as cluster:
        if options.dev or options.demo:
            cluster.start_dev(options.demo)
        else:
            cluster.start()
        nodes = [describe(node) for node in cluster.nodes]
        print(json.dumps({"nodes": nodes, "console_link": cluster.console_link}), flush=True)
        sys.stdin.read()


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        main()

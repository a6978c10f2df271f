"""A local cluster with default settings, whose nodes can be stopped and started one by one."""

import json
import os
import resource
import secrets
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import ExitStack, contextmanager
from pathlib import Path

CORES = 3
STARTED = time.monotonic()
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def log(text):
    print(f"{time.monotonic() - STARTED:6.0f} s  {text}", flush=True)


def wait_until(description, condition, timeout=120):
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting until {description}")
        time.sleep(0.2)


class Node:
    def __init__(self, cluster, name, port):
        self.cluster, self.name, self.process = cluster, name, None
        self.is_core = name.startswith("core")
        self.transport_port, self.admin_port, self.mqtt_port = port, port + 100, port + 200
        self.directory = cluster.directory / name
        self.log_file = cluster.directory / f"{name}.log"

    def start(self):
        cluster = self.cluster
        seeds = [f"{core.name}@127.0.0.1:{core.transport_port}" for core in cluster.cores]
        settings = {
            "node.name": f"{self.name}@127.0.0.1",
            "node.roles": "core" if self.is_core else "replicant",
            "node.replicant_secret": cluster.replicant_secret,
            "transport.bind": f"127.0.0.1:{self.transport_port}",
            "admin.bind": f"127.0.0.1:{self.admin_port}",
            "cluster.discovery_strategy": "static",
            "cluster.static.seeds": ",".join(seeds),
        }
        if self.is_core:
            settings |= {"node.cookie": cluster.cookie, "cluster.bootstrap_expect": CORES}
        else:
            settings["listeners.tcp.default.bind"] = f"127.0.0.1:{self.mqtt_port}"
        command = [cluster.binaries / "quorate", "node", "start", "--dir", self.directory]
        command += [f"--set={key}={value}" for key, value in settings.items()]
        with self.log_file.open("a") as output:
            self.process = cluster.spawn(command, stderr=output)

    def stop(self, how=signal.SIGTERM):
        self.process.send_signal(how)
        status = self.process.wait()
        if how == signal.SIGTERM and status != 0:
            sys.exit(f"{self.name} exited with status {status}")

    def is_ready(self):
        if self.process.poll() is not None:
            sys.exit(f"{self.name} has exited:\n{self.log_file.read_text()[-3000:]}")
        try:
            HTTP.open(f"http://127.0.0.1:{self.admin_port}/readyz", timeout=5).close()
        except OSError:
            return False
        return True

    def cli(self, *arguments):
        command = [self.cluster.binaries / "quorate", *arguments, "--dir", self.directory]
        return subprocess.check_output(command, text=True).strip()


class Cluster:
    def __init__(self, binaries, directory, cleanup, port, replicants):
        self.binaries, self.directory, self.cleanup = binaries, directory, cleanup
        self.cookie, self.replicant_secret = secrets.token_hex(16), secrets.token_hex(16)
        self.cores = [Node(self, f"core{n}", port + n) for n in range(1, CORES + 1)]
        self.replicants = [Node(self, f"rep{n}", port + 10 + n) for n in range(1, replicants + 1)]

    def spawn(self, command, **options):
        """Starts a process that is killed when the cluster is torn down."""
        process = subprocess.Popen(command, **options)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def start(self, nodes):
        for node in nodes:
            node.start()
        for node in nodes:
            wait_until(f"{node.name} is ready", node.is_ready)

    def clients_per_node(self):
        status = json.loads(self.cores[0].cli("cluster", "rebalance", "--status", "--json"))
        return {node["name"].split("@")[0]: node["clients"] for node in status["nodes"]}

    def start_fleet(self, ports, clients, rate, seconds):
        """Connects persistent clients and sends them QoS 1 messages."""
        command = [self.binaries / "quorate-bench", "--json", "fleet", "--workers=2"]
        command += [f"--sessions={clients}", f"--connected={clients}", f"--rate={rate}"]
        command += [f"--seconds={seconds}", f"--ports={','.join(map(str, ports))}"]
        fleet = self.spawn(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        if not any("phase: traffic" in line for line in fleet.stderr):
            sys.exit(f"the fleet did not connect:\n{fleet.stdout.read()}")
        log(f"{clients} clients are connected: {self.clients_per_node()}")
        return fleet


def finish_fleet(fleet):
    """Fails if an acknowledged message or a session was lost."""
    output, errors = fleet.communicate()
    if fleet.returncode != 0:
        sys.exit(f"the fleet failed:\n{output}{errors}")
    report = json.loads(output)
    keys = ["acknowledged", "lost", "sessions_lost", "duplicates"]
    keys += [key for key in report if key.startswith("puback")]
    log(", ".join(f"{key} {report[key]}" for key in keys))


@contextmanager
def local_cluster(binaries, port, replicants):
    """Yields a cluster whose nodes have not been started. It uses the 300 ports above `port`."""
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    for name in [name for name in os.environ if name.startswith("QUORATE_")]:
        del os.environ[name]
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        yield Cluster(binaries, directory, cleanup, port, replicants)

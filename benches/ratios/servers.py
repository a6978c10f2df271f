"""The systems that `targets` compares. Each context manager yields a started `Cluster`."""

import os
import shutil
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

from quorate_e2e.cluster import HOST, free_port, local_cluster, wait_until

# Built from source, because Debian's package is several years old.
NATS_VERSION = "v2.15.3"
# CI_TOOLS is set by testing/e2e/python.
NATS = Path(os.environ["CI_TOOLS"], f"nats-{NATS_VERSION}")


def go_install(package, directory=None):
    if not shutil.which("go"):
        sys.exit(f"install Go, which is needed to build NATS's programs into {NATS}")
    command = ["go", "install", "-buildvcs=false", package]
    subprocess.check_call(command, cwd=directory, env=os.environ | {"GOBIN": str(NATS)})


def install_nats():
    if not (NATS / "nats-server").exists():
        go_install(f"github.com/nats-io/nats-server/v2@{NATS_VERSION}")


def install_jetstream_load():
    go_install(".", Path(__file__).with_name("jetstream-load"))


def cpu_seconds(pids):
    """Reads the clocks of clock_getcpuclockid(3), which are exact and include ended threads."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def followers(cluster, group="session shard"):
    """The nodes that do not lead the "session shard", the "object shard" or the "metadata" group.

    A sole node is both followers.
    """
    if len(cluster.nodes) == 1:
        return cluster.nodes * 2

    def has_leader():
        nonlocal leader
        topology = cluster.cores[0].query("cluster", "topology")
        is_for_objects = group == "object shard"
        shards = [s for s in topology["shards"] if s.get("stores_objects", False) == is_for_objects]
        groups = [topology] if group == "metadata" else shards
        leader = groups and groups[0]["leader"]
        return leader

    leader = None
    wait_until(f"the {group} has a leader", has_leader)
    return [node for node in cluster.nodes if node.full_name != leader]


@contextmanager
def quorate(binary, build, nodes, tenant=None):
    """All clients enter `tenant`, if there is one."""
    with local_cluster(binary, nodes, 0, cores_serve_mqtt=True) as cluster:
        cluster.start()
        leader = cluster.leader()
        if tenant:
            leader.cli("tenant", "create", tenant)
            leader.cli("config", "set", "listeners.tcp.default.tenant", tenant)
        # `bench_command` looks next to this binary, and both sides need the same generator.
        cluster.binary = build.resolve() / "quorate"
        yield cluster


def start_peer(cluster, commands, ready_text):
    for node, command in zip(cluster.nodes, commands):
        node.pid = cluster.spawn(command, node.log_file).pid
    wait_until(f"a log says '{ready_text}'", lambda: cluster.count_log_lines(ready_text))


@contextmanager
def etcd():
    with local_cluster(shutil.which("etcd"), 3, 0) as cluster:
        urls = {node: f"http://{HOST}:{node.transport_port}" for node in cluster.nodes}
        members = ",".join(f"{node.name}={url}" for node, url in urls.items())
        commands = []
        for node, url in urls.items():
            command = [node.binary, f"--name={node.name}", f"--data-dir={node.directory}"]
            command += [f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}"]
            command += [f"--listen-client-urls={node.url}", f"--advertise-client-urls={node.url}"]
            commands.append([*command, f"--initial-cluster={members}"])
        start_peer(cluster, commands, "ready to serve client requests")
        yield cluster


@contextmanager
def jetstream(settings=""):
    with local_cluster(NATS / "nats-server", 3, 0) as cluster:
        routes = ", ".join(f'"nats://{HOST}:{node.transport_port}"' for node in cluster.nodes)
        for node in cluster.nodes:
            port = free_port()
            node.url = f"localhost:{port}"
            node.config_file = cluster.directory / f"{node.name}.conf"
            node.config_file.write_text(f"""
                server_name: "{node.url}"
                listen: "{HOST}:{port}"
                jetstream {{ store_dir: "{node.directory}", {settings} }}
                cluster {{ name: b, listen: "{HOST}:{node.transport_port}", routes: [{routes}] }}
            """)
        commands = [[node.binary, "-c", node.config_file] for node in cluster.nodes]
        start_peer(cluster, commands, "JetStream cluster new metadata leader")
        yield cluster

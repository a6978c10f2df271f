"""Check that a cluster keeps working when it is short of CPU or bandwidth.

Each scenario starts its own cluster. The storms need root for cgroups, and the link for a network
namespace. Latencies are printed, not judged.
"""

import itertools
import os
import selectors
import ssl
import subprocess
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from quorate_e2e import mqtt
from quorate_e2e.cluster import HOST, free_port, local_cluster, wait_until
from quorate_e2e.network import limit_link
from quorate_e2e.scenarios import Background
from quorate_e2e.storm import Storm

CGROUPS = Path("/sys/fs/cgroup")
CPU_PERIOD_MICROS = 100_000
WELL_BEHAVED = {"concurrency": 600, "backoff": 0.25}
MIN_SHARE_OF_CAPACITY = 0.7
BUSY_LOOPS_PER_CPU = 4
FLOOD_PAYLOAD_BYTES = 4_000

# Times in seconds.
CAPACITY_TIME = 12
CONNECT_TIMEOUT = 5
GIVE_UP = 150
OVERSUBSCRIBED_TIME = 30
FLOOD_WARM_UP = 3
FLOOD_TIME = 10


class CpuLimit:
    """A cgroup for one node, which starts in it through `wrapper`.

    The initial limit of one CPU makes the node start as many threads as in a small container.
    """

    def __init__(self, cluster, node):
        self.is_v2 = (CGROUPS / "cgroup.controllers").exists()
        if self.is_v2:
            (CGROUPS / "cgroup.subtree_control").write_text("+cpu")
        parent = CGROUPS if self.is_v2 else CGROUPS / "cpu"
        self.path = parent / f"{cluster.directory.name}-{node.name}"
        self.path.mkdir()
        cluster.cleanup.callback(self.path.rmdir)
        self.set(1)
        self.wrapper = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', self.path / "cgroup.procs"]

    def set(self, cpus):
        quota = round(cpus * CPU_PERIOD_MICROS)
        if self.is_v2:
            (self.path / "cpu.max").write_text(f"{quota} {CPU_PERIOD_MICROS}")
        else:
            (self.path / "cpu.cfs_period_us").write_text(str(CPU_PERIOD_MICROS))
            (self.path / "cpu.cfs_quota_us").write_text(str(quota))


@contextmanager
def throttled(limits, cpus):
    with ExitStack() as restore:
        for limit in limits:
            limit.set(cpus)
            restore.callback(limit.set, 1)
        yield


class Probe:
    """A QoS 1 publisher and its subscriber, which must both stay connected."""

    def __init__(self, name, source, target, persistent=False):
        self.topic = name
        self.subscriber = mqtt.connect(target, f"{name}-subscriber", persistent=persistent)
        self.subscriber.subscribe(self.topic)
        self.publisher = mqtt.connect(source, f"{name}-publisher")
        self.latencies = []
        self.delivery_latencies = []

    def round_trip(self):
        started = time.monotonic()
        self.publisher.publish(self.topic, b"probe")
        self.latencies.append(time.monotonic() - started)
        if self.subscriber.receive() is None:
            raise RuntimeError("an acknowledged message was lost")
        self.delivery_latencies.append(time.monotonic() - started)


@contextmanager
def running(report, name, steps, interval):
    """Repeats each step on its own thread, and reports their errors."""
    tasks = [Background(name, step, interval) for step in steps]
    try:
        yield
    finally:
        for task in tasks:
            task.stopping.set()
    for task in tasks:
        task.thread.join()
        report.require(not task.error, f"{name}: {task.error}")


def describe_latencies(latencies):
    if not latencies:
        return "none"
    millis = sorted(latency * 1000 for latency in latencies)
    count = len(millis)
    return f"p50 {millis[count // 2]:,.0f} ms, p99 {millis[count * 99 // 100]:,.0f} ms of {count:,}"


@contextmanager
def probing(report, probes, interval):
    with running(report, "a connected client", [probe.round_trip for probe in probes], interval):
        yield
    latencies = [latency for probe in probes for latency in probe.latencies]
    report.add(f"PUBACK {describe_latencies(latencies)}")
    latencies = [latency for probe in probes for latency in probe.delivery_latencies]
    report.add(f"delivery {describe_latencies(latencies)}")
    if len(probes) > 1:
        # A delayed publisher takes few samples, so the overall percentiles can hide it.
        slowest = min((probe.latencies for probe in probes), key=len)
        report.add(f"slowest publisher {describe_latencies(slowest)}")


def add_tls_listeners(cluster):
    """Returns their ports and a client context."""
    cert = cluster.directory / "server.pem"
    key = cluster.directory / "server.key"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split()
    command += ["-subj", "/CN=localhost", "-out", cert, "-keyout", key]
    subprocess.run(command, check=True, capture_output=True)
    ports = [free_port() for _ in cluster.nodes]
    for node, port in zip(cluster.nodes, ports):
        node.extra_settings = {
            "listeners.tcp.default.enabled": "true",
            "listeners.tls.default.bind": f"{HOST}:{port}",
            "listeners.tls.default.cert": cert,
            "listeners.tls.default.key": key,
        }
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return ports, context


def wait_until_idle(cluster):
    """Waits until the cluster has committed the disconnects of all devices."""

    def revisions():
        return [node["revision"] for node in cluster.cores[0].query("cluster", "status")["nodes"]]

    def is_idle():
        before = revisions()
        time.sleep(1)
        return revisions() == before and not any(cluster.clients_per_node().values())

    wait_until("all nodes are ready", lambda: all(node.is_ready() for node in cluster.nodes))
    wait_until("the cluster is idle", is_idle)


@pytest.mark.parametrize(
    ("devices", "cpus", "uses_tls", "min_share"),
    [
        pytest.param(10_000, 0.08, False, MIN_SHARE_OF_CAPACITY, id="plain"),
        # On a fast machine, 0.08 CPU serves most devices before their first timeout. At half of
        # that, their retries alone would use up the quota, and the rate is only reported.
        pytest.param(10_000, 0.04, False, 0, id="starved"),
        pytest.param(2_000, 0.08, True, MIN_SHARE_OF_CAPACITY, id="tls"),
    ],
)
def test_storm(binary, report, scale, devices, cpus, uses_tls, min_share):
    devices = round(devices * scale)
    with local_cluster(binary, 3, 0, cores_serve_mqtt=True) as cluster:
        plain_ports = [node.mqtt_port for node in cluster.nodes]
        ports, tls = add_tls_listeners(cluster) if uses_tls else (plain_ports, None)
        limits = [CpuLimit(cluster, node) for node in cluster.nodes]
        for node, limit in zip(cluster.nodes, limits):
            node.start(limit.wrapper)
        wait_until_idle(cluster)
        with Storm(plain_ports, devices, **WELL_BEHAVED) as fleet:
            fleet.run(GIVE_UP)
        assert fleet.connected >= devices, f"only {fleet.connected:,} sessions were created"
        wait_until_idle(cluster)

        with Storm(ports, devices, tls, **WELL_BEHAVED) as fleet, throttled(limits, cpus):
            elapsed = fleet.run(GIVE_UP, begin_for=CAPACITY_TIME)
        capacity = fleet.connected / elapsed
        report.add(f"capacity {capacity:.0f}/s over {elapsed:.0f} s, {fleet.refusals:,} refusals")
        assert fleet.connected >= fleet.begun and not fleet.new_sessions, (
            "well-behaved devices could not resume their sessions"
        )
        wait_until_idle(cluster)

        probe = Probe("probe", *cluster.nodes[:2])
        with Storm(ports, devices, tls, timeout=CONNECT_TIMEOUT) as fleet:
            with probing(report, [probe], interval=0.2), throttled(limits, cpus):
                elapsed = fleet.run(GIVE_UP)
        rate = fleet.connected / elapsed
        report.add(f"storm {rate:.0f}/s, {rate / capacity:.0%} of capacity")
        report.add(f"{fleet.connected:,} of {devices:,} back after {elapsed:.0f} s")
        report.add(
            f"{fleet.attempts:,} attempts, {fleet.timeouts:,} timeouts, {fleet.refusals:,} refusals"
        )
        report.require(rate >= min_share * capacity, "too far below capacity")
        report.require(fleet.connected == devices, "not all devices returned")
        report.require(fleet.disconnects == 0, f"{fleet.disconnects:,} disconnects")
        report.require(fleet.new_sessions == 0, f"{fleet.new_sessions:,} sessions were lost")
        report.require_no_node_down(cluster)


def test_planned_stop(binary, report, scale):
    """Reports the longest waits of other clients while a fleet reconnects and a core stops."""
    with local_cluster(binary) as cluster:
        cluster.start()
        nodes = cluster.replicants
        probe = Probe("probe", *nodes, persistent=True)
        connect_times = []

        def connect():
            started = time.monotonic()
            mqtt.connect(nodes[0], "visitor").disconnect()
            connect_times.append(time.monotonic() - started)

        for role in ("no core", "a follower", "the leader"):
            leader = cluster.leader()
            follower = next(core for core in cluster.cores if core is not leader)
            victim = {"a follower": follower, "the leader": leader}.get(role)
            probe.latencies.clear()
            connect_times.clear()
            ports = [node.mqtt_port for node in nodes]
            with Storm(ports, round(10_000 * scale), **WELL_BEHAVED) as fleet:
                with running(report, "a client", [probe.round_trip, connect], interval=0.02):
                    fleet.run(0.2)
                    if victim:
                        victim.process.terminate()
                    fleet.run(GIVE_UP)
                    if victim:
                        victim.process.wait()
            report.add(
                f"{role} stops: PUBACK {max(probe.latencies) * 1000:.0f} ms, "
                f"CONNACK {max(connect_times) * 1000:.0f} ms"
            )
            report.require(fleet.connected == fleet.devices, "not all devices returned")
            report.require(fleet.refusals == 0, f"{fleet.refusals:,} refusals")
            if victim:
                cluster.start([victim])
            time.sleep(3)


def test_oversubscribed(binary, report):
    with local_cluster(binary) as cluster:
        cluster.start()
        nodes = cluster.replicants
        probes = [
            Probe(f"probe-{n}", nodes[n % 2], nodes[1 - n % 2], persistent=n < 10)
            for n in range(20)
        ]
        numbers = itertools.count()
        completed = []

        def churn():
            n = next(numbers)
            # Admission control may refuse a client. The odd modulus moves IDs between nodes.
            try:
                client = mqtt.connect(nodes[n % 2], f"churn-{n % 501}", persistent=n % 3 > 0)
            except mqtt.Refused, ConnectionError:
                return
            client.subscribe(f"churn/{n}")
            client.disconnect()
            completed.append(n)

        for _ in range(BUSY_LOOPS_PER_CPU * len(os.sched_getaffinity(0))):
            # The loop also ends if this script is killed.
            cluster.spawn(["sh", "-c", "while kill -0 $PPID; do :; done"])
        with probing(report, probes, interval=0.05):
            with running(report, "churn", [churn] * 4, interval=0.02):
                time.sleep(OVERSUBSCRIBED_TIME)
        report.add(f"{len(completed):,} of {next(numbers):,} connects accepted")
        report.require(completed, "no client could connect")
        report.require_no_node_down(cluster)


class Flood:
    """A QoS 0 publisher that sends as fast as the broker reads, and its subscriber."""

    def __init__(self, source, target, name="flood", payload_bytes=FLOOD_PAYLOAD_BYTES):
        self.subscriber = mqtt.connect(target, f"{name}-subscriber")
        self.subscriber.subscribe(name)
        self.publisher = mqtt.connect(source, f"{name}-publisher")
        for client in (self.subscriber, self.publisher):
            client.socket.settimeout(0.2)
        body = mqtt.prefixed(name) + self.publisher.properties() + bytes(payload_bytes)
        packet = mqtt.encode_packet(mqtt.PUBLISH << 4, body)
        self.batch = memoryview(packet * 16)
        self.offset = 0
        self.received_bytes = 0

    def send(self):
        with suppress(TimeoutError):
            self.offset += self.publisher.socket.send(self.batch[self.offset :])
            self.offset %= len(self.batch)

    def receive(self):
        with suppress(TimeoutError):
            data = self.subscriber.socket.recv(1 << 18)
            if not data:
                raise ConnectionError("the subscriber was disconnected")
            self.received_bytes += len(data)


def test_large_messages_do_not_queue_on_a_slow_link(binary, report):
    size = 500_000
    with local_cluster(binary, overrides=["broker.threads=1"]) as cluster:
        source, target = cluster.replicants
        limit_link(cluster, source, target, 10)
        cluster.start()
        probe = Probe("probe", source, target)
        floods = [Flood(source, target, f"flood-{n}", size) for n in range(8)]
        steps = [step for flood in floods for step in (flood.send, flood.receive)]
        ahead = []
        with running(report, "a flood", steps, interval=0):
            time.sleep(FLOOD_WARM_UP)
            for _ in range(11):
                before = sum(flood.received_bytes for flood in floods)
                probe.round_trip()
                ahead.append((sum(flood.received_bytes for flood in floods) - before) / size)
        median = sorted(ahead)[len(ahead) // 2]
        report.add(f"{median:.1f} messages ahead; {describe_latencies(probe.delivery_latencies)}")
        report.require(median < 4, "a small message waited for a large one of each publisher")
        report.require(all(flood.received_bytes for flood in floods), "a publisher had no turn")
        report.require_no_node_down(cluster)


class LightFlood:
    """Anonymous publishers that each keep one small message in flight, and their subscriber."""

    def __init__(self, source, target, connections):
        self.subscriber = mqtt.connect(target, "light-subscriber")
        self.subscriber.subscribe("light")
        self.payload = os.urandom(1_000)
        self.publishers = [mqtt.connect(source, f"light-{n}") for n in range(connections)]
        self.selector = selectors.DefaultSelector()
        self.acknowledged = 0
        for publisher in self.publishers:
            self.selector.register(publisher.socket, selectors.EVENT_READ, publisher)
            publisher.send_publish("light", self.payload)

    def send(self):
        for key, _ in self.selector.select(timeout=0.2):
            key.data.check("PUBLISH", key.data.puback())
            self.acknowledged += 1
            key.data.send_publish("light", self.payload)

    def receive(self):
        self.subscriber.receive(timeout=0.2)


def test_light_connections_of_one_principal_do_not_queue_on_a_slow_link(binary, report):
    connections = 1_000
    overrides = ["broker.threads=2", "auth.allow_anonymous=true"]
    with local_cluster(binary, cores=1, overrides=overrides) as cluster:
        source, target = cluster.replicants
        limit_link(cluster, source, target, 4)
        cluster.start()
        command = cluster.cores[0].command("user", "add", "bystander", "--password-stdin")
        subprocess.run(command, input=mqtt.PASSWORD, text=True, check=True)
        subscriber = mqtt.connect(target, "subscriber")
        subscriber.subscribe("probe")
        bystander = mqtt.connect(source, "bystander", user="bystander")
        flood = LightFlood(source, target, connections)
        ahead = []
        with running(report, "the flood", [flood.send, flood.receive], interval=0):
            for _ in range(11):
                before = flood.acknowledged
                bystander.publish("probe", b"probe")
                ahead.append(flood.acknowledged - before)
        for publisher in flood.publishers:
            publisher.check("PUBLISH", publisher.puback())
        median = sorted(ahead)[len(ahead) // 2]
        report.add(f"{median} messages ahead")
        report.require(median < connections / 2, "a bystander waited for most of the connections")
        report.require_no_node_down(cluster)


@pytest.mark.parametrize("megabits", [10, 100])
def test_fair_link(megabits, binary, report):
    # With two threads, some of the probes share the flood's thread and some do not.
    with local_cluster(binary, overrides=["broker.threads=2"]) as cluster:
        source, target = cluster.replicants
        limit_link(cluster, source, target, megabits)
        cluster.start()
        probes = [Probe(f"probe-{n}", source, target) for n in range(8)]
        flood = Flood(source, target)
        with running(report, "the flood", [flood.send, flood.receive], interval=0):
            time.sleep(FLOOD_WARM_UP)
            with probing(report, probes, interval=0.05):
                before = flood.received_bytes
                time.sleep(FLOOD_TIME)
                throughput = (flood.received_bytes - before) * 8 / 1e6 / FLOOD_TIME
        report.add(f"flood {throughput:.1f} Mbit/s")
        report.require(throughput > 0.5 * megabits, "the flood got less than half of the link")
        report.require(throughput < 1.2 * megabits, "the flood bypassed the limit")
        report.require_no_node_down(cluster)

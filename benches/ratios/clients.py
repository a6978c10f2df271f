"""The loads of `targets`. Each takes a cluster and a duration, and returns a `Sample`.

They use quorate-bench, except for what it lacks: RETAIN, responses, and following a stream.
"""

import json
import os
import random
import secrets
import select
import struct
import subprocess
import time
from collections import deque
from typing import NamedTuple

from quorate_e2e import mqtt
from quorate_e2e.cluster import Failure
from quorate_e2e.fleet import bench_command
from ratios.servers import NATS, cpu_seconds, followers

PAYLOAD = 200
# In seconds.
WARM_UP = 0.5
# The most messages that are published but not delivered, and JetStream's default MaxAckPending.
WINDOW = 1000
TIMESTAMP = struct.Struct(f"d{PAYLOAD - 8}x")


class Sample(NamedTuple):
    # Both in percent of one CPU.
    cpu: float
    client_cpu: float | None = None
    # Operations per second.
    rate: float | None = None
    # Both in milliseconds.
    p50: float | None = None
    p99: float | None = None

    @property
    def cost(self):
        """The servers' CPU time per operation, in microseconds."""
        return None if self.rate is None else self.cpu * 1e4 / self.rate


class Meter:
    def __init__(self, cluster, client_pid=None):
        self.servers = [node.pid for node in cluster.nodes]
        self.client = [client_pid or os.getpid()]
        self.start = self.read()

    def read(self):
        return time.monotonic(), cpu_seconds(self.servers), cpu_seconds(self.client)

    def stop(self):
        self.seconds, servers, client = (end - start for start, end in zip(self.start, self.read()))
        self.cpu = 100 * servers / self.seconds
        self.client_cpu = 100 * client / self.seconds
        return self

    def sample(self, latencies):
        if not latencies:
            raise Failure("no operation finished in time; raise --seconds")
        latencies = sorted(latencies)
        p50, p99 = (1000 * latencies[int(rank * len(latencies))] for rank in (0.5, 0.99))
        return Sample(self.cpu, self.client_cpu, len(latencies) / self.seconds, p50, p99)


def idle(cluster, seconds):
    meter = Meter(cluster)
    time.sleep(seconds)
    return Sample(meter.stop().cpu)


def start_bench(cluster, line, group="session shard"):
    first, second = followers(cluster, group)
    ports = {"port": first.mqtt_port, "publish_port": second.mqtt_port}
    pids = [node.pid for node in cluster.nodes]
    command = bench_command(cluster, *line.split(), broker_pid=pids, **ports)
    return cluster.spawn(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def report_of(process):
    output, errors = process.communicate()
    if process.returncode != 0:
        raise Failure(f"quorate-bench failed:\n{output}{errors}")
    return json.loads(output)


def sample_of(process, rate, cost, latency="latency"):
    """The arguments after `process` are keys of its report."""
    report = report_of(process)
    p50, p99 = (report[f"{latency}_{rank}_us"] / 1000 for rank in ("p50", "p99"))
    return Sample(report[cost] * report[rate] / 1e4, rate=report[rate], p50=p50, p99=p99)


def traffic(cluster, seconds, line):
    process = start_bench(cluster, f"{line} --seconds {seconds} --warm-up {WARM_UP}")
    return sample_of(process, "delivered_per_s", "broker_cpu_s_per_million")


def devices_line(rate, qos=1):
    count = min(rate, 100)
    load = f"--devices {count} --rate {rate / count} --qos {qos} --payload {PAYLOAD}"
    return f"devices --persistent {load}"


def devices(cluster, seconds, rate, qos=1):
    return traffic(cluster, seconds, devices_line(rate, qos))


def connects(cluster, seconds):
    process = start_bench(cluster, f"connect --count {round(5000 * seconds)}")
    return sample_of(process, "connects_per_s", "broker_cpu_us_per_connect")


def subacks(cluster, seconds):
    line = f"visibility --pairs 1 --filters {round(150 * seconds)}"
    process = start_bench(cluster, line, "metadata")
    return sample_of(process, "filters_per_s", "broker_cpu_us_per_filter", "suback")


def paced(cluster, seconds, rate, operation):
    """Times one operation at a time. Jitter keeps them out of step with the broker's timers."""
    jitter = random.Random(0)
    for duration in (WARM_UP, seconds):
        meter = Meter(cluster)
        start = time.monotonic()
        latencies = []
        for index in range(round(duration * rate)):
            time.sleep(max(0, start + (index + jitter.random() / 2) / rate - time.monotonic()))
            sent = time.monotonic()
            operation()
            latencies.append(time.monotonic() - sent)
        time.sleep(max(0, start + duration - time.monotonic()))
    return meter.stop().sample(latencies)


def requests(cluster, seconds, background_rate=0):
    name = secrets.token_hex(4)
    first, second = followers(cluster)
    caller = mqtt.connect(first, f"{name}-caller", persistent=True)
    responder = mqtt.connect(second, f"{name}-responder", persistent=True)

    def exchange():
        for sender, receiver in [(caller, responder), (responder, caller)]:
            sender.send_publish(receiver.client_id, bytes(PAYLOAD))
            # Unlike `receive`, this tolerates PUBACKs, for which neither client waits.
            while not receiver.messages:
                receiver.read()
            receiver.messages.popleft()

    with caller, responder:
        caller.subscribe(caller.client_id)
        responder.subscribe(responder.client_id)
        if background_rate:
            # It starts during the warm-up, and outlasts the measurement.
            line = f"{devices_line(background_rate)} --seconds {seconds} --warm-up {2 * WARM_UP}"
            background = start_bench(cluster, line)
        sample = paced(cluster, seconds, 25, exchange)
        if background_rate:
            report_of(background)
        return sample


class Reader(mqtt.Client):
    """Records latencies, and acknowledges all messages of a read in one write. MQTT 3.1.1 only."""

    def __init__(self, node, client_id, topic_filter, persistent):
        super().__init__(node, client_id, persistent=persistent, version=4)
        self.latencies = []
        self.acks = bytearray()
        self.connack()
        self.subscribe(topic_filter)

    def accept_message(self, body):
        [sent] = TIMESTAMP.unpack_from(body, -PAYLOAD)
        self.latencies.append(time.monotonic() - sent)
        if packet_id := body[2 + (body[0] << 8 | body[1]) : -PAYLOAD]:
            self.acks += b"\x40\x02" + packet_id

    def read(self):
        super().read()
        if self.acks:
            self.socket.sendall(self.acks)
            self.acks.clear()


class Writer(mqtt.Client):
    """Publishes at QoS 1 to one topic, and adds the latencies of the PUBACKs to `latencies`."""

    def __init__(self, node, topic, latencies):
        super().__init__(node, topic, version=4)
        self.header = self.encode_publish(topic, bytes(PAYLOAD))[: -PAYLOAD - 2]
        self.latencies = latencies
        self.unacknowledged = deque()
        self.connack()

    def write(self, times):
        self.unacknowledged += times
        packets = (self.header + self.next_packet_id() + TIMESTAMP.pack(sent) for sent in times)
        self.socket.sendall(b"".join(packets))

    def read(self):
        super().read()
        now = time.monotonic()
        while self.responses and self.unacknowledged:
            self.response(mqtt.PUBACK)
            self.latencies.append(now - self.unacknowledged.popleft())


class StatusWriter(Writer):
    """Publishes at QoS 0 to 100 topics in turn, so that the broker cannot merge the updates."""

    def __init__(self, node, prefix, retain):
        super().__init__(node, prefix, [])
        self.first_byte = mqtt.PUBLISH << 4 | retain
        self.topics = deque(mqtt.prefixed(f"{prefix}/{index}") for index in range(100))

    def write(self, times):
        for sent in times:
            self.topics.rotate()
            self.send(self.first_byte, self.topics[0] + TIMESTAMP.pack(sent))


def pump(cluster, seconds, writers, reader, latencies, rate, inflight=WINDOW):
    """Publishes at `rate`, timing each message from when it was due, or at full speed if it is 0.

    `latencies` is the list to report: the reader's or the writers'.
    """
    clients = {client.socket: client for client in [*writers, reader]}
    writers = deque(writers)
    start = time.monotonic()
    published = 0

    def read(timeout):
        for ready in select.select(clients, [], [], max(0, timeout))[0]:
            clients[ready].read()

    for end in (start + WARM_UP, start + WARM_UP + seconds):
        meter = Meter(cluster)
        skipped = len(latencies)
        while (now := time.monotonic()) < end:
            wake_up = end
            writers.rotate()
            for writer in writers:
                undelivered = published - len(reader.latencies)
                credit = min(inflight - len(writer.unacknowledged), WINDOW - undelivered)
                if rate:
                    count = min(credit, int((now - start) * rate) + 1 - published)
                    times = [start + (published + index) / rate for index in range(count)]
                    if count < credit:
                        wake_up = start + (published + count) / rate
                else:
                    times = [now] * credit
                if times:
                    writer.write(times)
                    published += len(times)
            read(wake_up - time.monotonic())
    sample = meter.stop().sample(latencies[skipped:])
    # A lost message makes this time out.
    while len(reader.latencies) < published:
        reader.read()
    for client in clients.values():
        client.disconnect()
    return sample


def statuses(cluster, seconds, retain):
    name = secrets.token_hex(4)
    first, second = followers(cluster, "metadata")
    reader = Reader(first, f"{name}-reader", f"{name}/#", persistent=False)
    writer = StatusWriter(second, name, retain)
    return pump(cluster, seconds, [writer], reader, reader.latencies, rate=100)


class ObjectLoad(NamedTuple):
    """Publishers and one reader of a stream or queue. A fixed `rate` needs a single publisher."""

    kind: str
    publishers: int = 1
    inflight: int = WINDOW
    rate: int = 0
    # Which latencies are reported: "acks" or "deliveries".
    timed: str = "deliveries"

    def on_quorate(self, cluster, seconds):
        name = secrets.token_hex(4)
        first, second = followers(cluster, "object shard")
        options = [f"--prefetch={WINDOW}"] if self.kind == "queue" else []
        second.cli(self.kind, "create", name, f"--topic={name}/#", *options)
        reader = Reader(first, name, f"${self.kind}/{name}/#", persistent=True)
        acks = []
        writers = [Writer(second, f"{name}/{index}", acks) for index in range(self.publishers)]
        latencies = acks if self.timed == "acks" else reader.latencies
        return pump(cluster, seconds, writers, reader, latencies, self.rate, self.inflight)

    def on_jetstream(self, cluster, seconds):
        load = self._asdict() | {"name": secrets.token_hex(4), "seconds": seconds}
        load |= {"window": WINDOW, "payload": PAYLOAD, "warm_up": WARM_UP}
        command = [NATS / "jetstream-load", json.dumps(load), *(node.url for node in cluster.nodes)]
        process = cluster.spawn(command, stdout=subprocess.PIPE)
        process.stdout.readline()
        meter = Meter(cluster, process.pid)
        process.stdout.readline()
        meter.stop()
        output = process.stdout.read()
        if process.wait() != 0:
            raise Failure("jetstream-load failed")
        return meter.sample(json.loads(output)[self.timed])

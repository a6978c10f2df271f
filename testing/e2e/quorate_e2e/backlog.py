"""Loads for scripts that fill the message log of a cluster of `cluster.py`."""

import random
import selectors
import time
from collections import Counter, defaultdict, deque
from contextlib import contextmanager

from quorate_e2e import mqtt
from quorate_e2e.cluster import Failure, local_cluster

# As in the configuration.
MB = 1 << 20
# The default of sessions.max_log_bytes.
DEFAULT_LOG_BYTES = 4_096 * MB
NUMBER_BYTES = 8


@contextmanager
def log_cluster(binary, nodes, log_bytes=DEFAULT_LOG_BYTES, wrapper=()):
    """Yields a running cluster in which every node stores the message log and serves MQTT."""
    overrides = [] if log_bytes == DEFAULT_LOG_BYTES else [f"sessions.max_log_bytes={log_bytes}"]
    with local_cluster(binary, nodes, 0, overrides, cores_serve_mqtt=True) as cluster:
        cluster.start(wrapper=wrapper)
        yield cluster


def node_for(cluster, number):
    """Spreads numbered clients over the nodes."""
    return cluster.nodes[number % len(cluster.nodes)]


def numbered_payload(number, size=NUMBER_BYTES):
    """Returns an incompressible payload that starts with `number`."""
    return number.to_bytes(NUMBER_BYTES, "big") + random.randbytes(size - NUMBER_BYTES)


def number_of(payload):
    return int.from_bytes(payload[:NUMBER_BYTES], "big")


def log_size(node):
    return node.metric_sum("quorate_message_log_size_bytes")


def dropped(cluster):
    return int(sum(node.metric("quorate_message_log_dropped_total") for node in cluster.nodes))


class Flood:
    """Publishes numbered messages to `topics` in turn, as fast as they are acknowledged.

    Each topic has one publisher, so its messages are ordered and are stored in one shard.
    """

    # Limits of the unacknowledged messages of all publishers together.
    WINDOW_BYTES = 2 * MB
    WINDOW_MESSAGES = 256

    def __init__(self, cluster, name, topics, payload_bytes, publishers=1, user=None):
        self.topics = topics
        self.payload_bytes = payload_bytes
        self.publishers = [
            mqtt.connect(node_for(cluster, n), f"{name}-{n}", user=user) for n in range(publishers)
        ]
        self.window = min(self.WINDOW_BYTES // payload_bytes + 1, self.WINDOW_MESSAGES)
        self.next_number = 0
        self.in_flight = deque()
        # The numbers of the acknowledged messages by topic, in ascending order.
        self.acknowledged = defaultdict(list)
        self.acknowledged_bytes = 0
        # The number of refused messages by reason code.
        self.refusals = Counter()
        self.last_accepted = time.monotonic()

    def run(self, total_bytes, until=lambda: False):
        """Publishes until `total_bytes` are acknowledged, including earlier runs, or `until()`."""
        self.last_accepted = time.monotonic()
        while not until():
            if self.acknowledged_bytes + len(self.in_flight) * self.payload_bytes >= total_bytes:
                if not self.in_flight:
                    return
                self.await_ack()
            elif len(self.in_flight) == self.window:
                self.await_ack()
            else:
                self.send()
        while self.in_flight:
            self.await_ack()

    def send(self):
        index = self.next_number % len(self.topics)
        topic = self.topics[index]
        publisher = self.publishers[index % len(self.publishers)]
        publisher.send_publish(topic, numbered_payload(self.next_number, self.payload_bytes))
        self.in_flight.append((publisher, topic, self.next_number))
        self.next_number += 1

    def await_ack(self):
        publisher, topic, number = self.in_flight.popleft()
        code = publisher.puback()
        if code < mqtt.FIRST_ERROR_CODE:
            self.acknowledged[topic].append(number)
            self.acknowledged_bytes += self.payload_bytes
            self.last_accepted = time.monotonic()
            return
        self.refusals[code] += 1
        if time.monotonic() - self.last_accepted > mqtt.TIMEOUT:
            raise Failure(f"all messages are refused with {code:#x} after {self.progress()}")

    def progress(self):
        return f"{self.acknowledged_bytes / MB:,.0f} MB, with {self.refusals.total()} refusals"

    def close(self):
        for publisher in self.publishers:
            publisher.disconnect()


def store_telemetry(cluster, total_bytes, payload_bytes, subscribers):
    """Stores `total_bytes` in all shards, divided among offline subscribers."""
    for n in range(subscribers):
        mqtt.create_session(node_for(cluster, n), f"archive-{n}", f"telemetry/{n}/#")
    topics = [f"telemetry/{n % subscribers}/{n}" for n in range(max(subscribers, 10_000))]
    flood = Flood(cluster, "sensor", topics, payload_bytes, publishers=200)
    flood.run(total_bytes, until=lambda: flood.refusals)
    if flood.refusals:
        raise Failure(f"telemetry was refused after {flood.progress()}")
    flood.close()


class Devices:
    """Offline persistent sessions that each subscribe to their own command topic."""

    # Concurrent connection attempts.
    AT_ONCE = 100

    def __init__(self, cluster, count):
        self.cluster = cluster
        self.count = count
        for first in range(0, count, self.AT_ONCE):
            batch = {n: self.open(n) for n in range(first, min(first + self.AT_ONCE, count))}
            for n, device in batch.items():
                device.connack()
                device.send_subscribe(f"command/{n}")
            for device in batch.values():
                device.suback()
            for device in batch.values():
                device.disconnect()

    def open(self, n):
        return mqtt.Client(node_for(self.cluster, n), f"device-{n}", persistent=True)

    def resume(self, timeout):
        """Reconnects the devices, sends each one command after its CONNACK, and disconnects them.

        Returns the elapsed time, and the delay of each command that arrived, in seconds. Gives up
        after `timeout` seconds.
        """
        commander = mqtt.connect(self.cluster.nodes[0], "commander")
        devices = []
        sent_at = {}
        delays = {}
        unacknowledged = 0
        started = time.monotonic()
        with selectors.DefaultSelector() as selector:
            selector.register(commander.socket, selectors.EVENT_READ)
            while len(delays) < self.count and time.monotonic() - started < timeout:
                connecting = len(devices) - len(sent_at)
                if len(devices) < self.count and connecting + unacknowledged < self.AT_ONCE:
                    device = self.open(len(devices))
                    selector.register(device.socket, selectors.EVENT_READ, len(devices))
                    devices.append(device)
                    ready = selector.select(0)
                else:
                    ready = selector.select(0.1)
                for key, _ in ready:
                    n = key.data
                    if n is None:
                        commander.read()
                        while commander.responses:
                            commander.check("PUBLISH", commander.puback())
                            unacknowledged -= 1
                        continue
                    device = devices[n]
                    device.read()
                    if device.responses:
                        if not device.connack():
                            raise Failure(f"the session of {device.client_id} was lost")
                        sent_at[n] = time.monotonic()
                        commander.send_publish(f"command/{n}", numbered_payload(n))
                        unacknowledged += 1
                    while device.messages:
                        if number_of(device.messages.popleft()) != n or n in delays:
                            raise Failure(f"{device.client_id} received an unexpected message")
                        delays[n] = time.monotonic() - sent_at[n]
        elapsed = time.monotonic() - started
        for client in [commander, *devices]:
            client.close()
        return elapsed, list(delays.values())

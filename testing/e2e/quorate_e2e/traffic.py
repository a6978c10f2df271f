"""Publishes numbered messages cheaply, and checks their arrival.

A payload is a decimal number. Each publisher's numbers increase, and equal its index modulo
`PUBLISHERS`. No number is sent twice, so any duplicate is Quorate's.
"""

import math
import random
import time
from array import array
from contextlib import suppress

from confluent_kafka import Producer

from quorate_e2e import mqtt
from quorate_e2e.cluster import log, wait_until
from quorate_e2e.scenarios import Background

PUBLISHERS = 6
WINDOW = 200
TRICKLE_WINDOW = 5
TRICKLE_SECONDS = 0.1


class BufferedClient(mqtt.Client):
    """An MQTT 3.1.1 client that writes only before it reads, which saves system calls."""

    def __init__(self, node, client_id, **options):
        self.unsent = bytearray()
        super().__init__(node, client_id, version=4, **options)
        self.connack()

    def send(self, first_byte, body):
        self.unsent += mqtt.encode_packet(first_byte, body)

    def read(self):
        self.socket.sendall(self.unsent)
        self.unsent.clear()
        super().read()


class Publisher:
    """Runs at full speed until `quota` messages are acknowledged, and slowly from then on.

    Every fault thus meets traffic. Subclasses define `send`.
    """

    def __init__(self, index):
        self.index = index
        self.next_number = index
        self.quota = 0
        self.acknowledged = array("q")

    def has_met_quota(self):
        return len(self.acknowledged) >= self.quota

    def step(self):
        count = WINDOW
        if self.has_met_quota():
            time.sleep(TRICKLE_SECONDS)
            count = TRICKLE_WINDOW
        first = self.next_number
        self.next_number += count * PUBLISHERS
        self.send(range(first, self.next_number, PUBLISHERS))


class MqttPublisher(Publisher):
    def __init__(self, index, nodes):
        super().__init__(index)
        self.nodes = nodes
        self.client = None

    def send(self, numbers):
        with suppress(OSError, mqtt.Refused):
            if self.client is None:
                self.client = BufferedClient(random.choice(self.nodes), f"publisher-{self.index}")
            topic = f"numbers/{self.index}"
            for number in numbers:
                self.client.send_publish(topic, b"%d" % number)
            for number in numbers:
                self.client.puback()
                self.acknowledged.append(number)
            return
        if self.client:
            self.client.close()
        self.client = None
        time.sleep(TRICKLE_SECONDS)


class KafkaPublisher(Publisher):
    def __init__(self, index, kafka):
        super().__init__(index)
        self.producer = Producer(kafka.client_config | {"enable.idempotence": True})

    def send(self, numbers):
        for number in numbers:
            self.producer.produce(
                "numbers", b"%d" % number, partition=self.index, on_delivery=self.on_delivery
            )
        self.producer.flush(mqtt.TIMEOUT)

    def on_delivery(self, error, record):
        if not error:
            self.acknowledged.append(int(record.value()))


class Traffic:
    """Runs the publishers. The `with` block ends once all released messages are acknowledged."""

    def __init__(self, publisher_class, destination):
        self.publishers = [publisher_class(index, destination) for index in range(PUBLISHERS)]
        self.threads = []

    def __enter__(self):
        self.threads = [Background("publisher", each.step, 0) for each in self.publishers]
        return self

    def __exit__(self, error_type, *_):
        try:
            if error_type is None:
                self.wait_acknowledged()
        finally:
            for thread in self.threads:
                thread.stopping.set()
        for thread in self.threads:
            thread.stop()

    def release(self, count):
        """Lets the publishers send `count` more messages at full speed."""
        for publisher in self.publishers:
            reached = max(publisher.quota, len(publisher.acknowledged))
            publisher.quota = reached + math.ceil(count / PUBLISHERS)

    def wait_acknowledged(self):
        def is_done():
            for thread in self.threads:
                thread.check()
            return all(publisher.has_met_quota() for publisher in self.publishers)

        wait_until("the messages are acknowledged", is_done, timeout=600)

    def acknowledged(self):
        return set().union(*(publisher.acknowledged for publisher in self.publishers))


def check_arrivals(name, acknowledged, payloads):
    """Requires all acknowledged numbers, with their first copies in order. Counts duplicates."""
    numbers = array("q", map(int, payloads))
    first_copies = dict.fromkeys(numbers)
    highest = [-1] * PUBLISHERS
    late = []
    for number in filter(acknowledged.__contains__, first_copies):
        if number < highest[number % PUBLISHERS]:
            late.append(number)
        else:
            highest[number % PUBLISHERS] = number
    lost = sorted(acknowledged.difference(first_copies))
    duplicates = len(numbers) - len(first_copies)
    log(f"{name}: {len(acknowledged):,} acknowledged, {duplicates:,} duplicates")
    assert not lost, f"{len(lost):,} lost, such as {lost[:5]}"
    assert not late, f"{len(late):,} out of order, such as {late[:5]}"
    return duplicates

"""Check that a backlog of small messages fits a small node, and that low memory locks nobody out.

`--scale=10` gives the full size: 20 million messages under a limit of 512 MB.
"""

import re
import selectors
import signal
import threading
import time
from contextlib import contextmanager, suppress
from pathlib import Path

from quorate_e2e import mqtt
from quorate_e2e.backlog import MB, dropped, log_size, number_of
from quorate_e2e.cluster import local_cluster, log, wait_until

DEVICES = 4_000
# Together they exceed the messages of a block, so each message needs a list of its own.
FILTERS_PER_DEVICE = 5
FILTERS = DEVICES * FILTERS_PER_DEVICE
MESSAGES = 2_000_000
BATCH = 500
# In MQTT 3.1.1, a PUBACK has a fixed size.
PUBACK_BYTES = 4


def topic(number):
    return f"d/{number % DEVICES}/{number % FILTERS // DEVICES}"


@contextmanager
def phase(name, node, report, limit):
    """Reports the duration and the peak of the memory that the kernel cannot reclaim."""

    def sample():
        nonlocal peak
        while not has_ended.wait(0.02):
            with suppress(OSError):
                status = Path(f"/proc/{node.pid}/status").read_text()
                for kilobytes in re.findall(r"RssAnon:\s*(\d+)", status):
                    peak = max(peak, int(kilobytes) << 10)

    peak = 0
    has_ended = threading.Event()
    started = time.monotonic()
    threading.Thread(target=sample).start()
    try:
        yield
    finally:
        has_ended.set()
        figures = f"{name}: {time.monotonic() - started:.0f} s, at most {peak // MB} MB"
        log(figures)
        report.add(figures)
    assert peak < limit


def connect_devices(node, numbers):
    clients = [mqtt.Client(node, f"device{n}", persistent=True, version=3) for n in numbers]
    for client in clients:
        client.connack()
    return clients


def create_sessions(node):
    for first in range(0, DEVICES, BATCH):
        clients = connect_devices(node, range(first, first + BATCH))
        for number, client in enumerate(clients, first):
            client.send_subscribe(*map(topic, range(number, FILTERS, DEVICES)))
        for client in clients:
            client.suback()
            client.close()


def fill(node, messages):
    with mqtt.connect(node, "backend", version=3) as client, client.socket.makefile("rb") as acks:
        for first in range(0, messages, BATCH):
            numbers = range(first, first + BATCH)
            packets = (client.encode_publish(topic(n), 2 * n.to_bytes(8, "big")) for n in numbers)
            client.socket.sendall(b"".join(packets))
            assert len(acks.read(BATCH * PUBACK_BYTES)) == BATCH * PUBACK_BYTES
            if first % FILTERS == 0:
                assert node.metric("quorate_memory_pressure") == 0, f"after {first} messages"


def drain(node, messages):
    """Each device must receive exactly its messages, in order. One that is shed reconnects, and may
    get some again, so that the test still shows whether all are delivered."""

    def connect(numbers):
        clients = dict(zip(connect_devices(node, numbers), numbers))
        for client, device in clients.items():
            selector.register(client.socket, selectors.EVENT_READ, (client, device))
        for client, device in clients.items():
            check(client, device)

    def check(client, device):
        while client.messages:
            number = number_of(client.messages.popleft())
            if device not in shed or number >= expected[device]:
                assert number == expected[device]
                expected[device] += DEVICES
        if expected[device] >= messages:
            selector.unregister(client.socket)
            finished.append(client)

    expected = list(range(DEVICES))
    shed = set()
    finished = []
    with selectors.DefaultSelector() as selector:
        for first in range(0, DEVICES, BATCH):
            connect(range(first, first + BATCH))
        while selector.get_map():
            ready = [key.data for key, _ in selector.select(mqtt.TIMEOUT)]
            assert ready, "the delivery has stalled"
            for client, device in ready:
                try:
                    client.read()
                except ConnectionError:
                    shed.add(device)
                    check(client, device)
                    if expected[device] < messages:
                        selector.unregister(client.socket)
                        client.close()
                        connect([device])
                else:
                    check(client, device)
    for client in finished:
        client.close()
    return len(shed)


def test_small_messages_for_offline_devices_fit_a_small_node(binary, scale, report):
    messages = round(MESSAGES * scale / FILTERS) * FILTERS
    limit = min(512, round(256 * max(scale, 1))) * MB
    with local_cluster(binary, 1, 0, [f"node.max_memory={limit}"]) as cluster:
        cluster.start()
        [node] = cluster.nodes
        create_sessions(node)
        with phase(f"storing {messages} messages under {limit // MB} MB", node, report, limit):
            fill(node, messages)
        full_size = log_size(node)
        report.add(f"log {full_size / MB:.0f} MB")
        node.stop(signal.SIGKILL)
        with phase("restart", node, report, limit):
            cluster.start()
            wait_until("the log is loaded", lambda: log_size(node) > 0.9 * full_size)
        report.add(f"index {node.metric('quorate_message_log_index_bytes') / MB:.0f} MB")
        with phase("delivery", node, report, limit):
            disconnected = drain(node, messages)
            wait_until("the log is trimmed", lambda: log_size(node) < 16 * MB)
        report.add(f"{disconnected} devices were disconnected")
        assert dropped(cluster) == 0
        assert disconnected == 0
        assert node.metric("quorate_clients_shed_total") == 0


def test_clients_can_relieve_a_node_whose_memory_is_full(binary):
    topics = [f"firmware/{number}" for number in range(400)]
    with local_cluster(binary, 1, 0, ["quotas.max_retained_bytes=4GB"]) as cluster:
        cluster.start()
        [node] = cluster.nodes

        def retain(payload):
            with mqtt.connect(node, "backend") as client:
                for name in topics:
                    packet = client.encode_publish(name, payload)
                    client.socket.sendall(bytes([packet[0] | 1]) + packet[1:])
                    client.check("PUBLISH", client.puback())

        mqtt.create_session(node, "device", "commands")
        mqtt.connect(node, "backend").publish("commands", b"waits")
        retain(bytes(MB // 2))
        node.stop()
        node.extra_settings["node.max_memory"] = "200MB"
        node.start()

        def is_critical():
            with suppress(OSError, ValueError):
                return node.metric("quorate_memory_pressure") == 3
            return False

        wait_until("the memory is full", is_critical)
        wait_until("the node is ready despite that", node.is_ready, timeout=20)
        device = mqtt.resume(node, "device")
        device.subscribe("commands")
        device.publish("status", b"online")
        assert device.receive() == b"waits"
        assert is_critical()
        retain(b"")
        wait_until("the pressure ends", lambda: node.metric("quorate_memory_pressure") == 0)

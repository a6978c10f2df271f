"""Check that clients fail over within 2 s, and that short pauses and slow networks do no harm.

Each scenario starts its own cluster. The victim is the leader or a follower of three nodes that
have both roles, or a replicant of three cores and two replicants.
"""

import os
import signal
import subprocess
import threading
import time
from contextlib import suppress
from functools import partial

import pytest

from quorate_e2e import mqtt
from quorate_e2e.cluster import local_cluster, wait_until
from quorate_e2e.network import Relays

# Times in seconds.
FAILOVER_LIMIT = 2
GIVE_UP = 30
RETRY_INTERVAL = 0.05
PAUSE = 3
# Long enough after the pause for a node to be marked down by mistake.
WILL_WAIT = 10
DELIVERY_TIMEOUT = 10
ROUND_TRIP = 0.3
ALARM_TIMEOUT = 40

ROLES = ["leader", "follower", "replicant"]
STAYING_CLIENTS = 200
MOVER = {"client_id": "mover", "persistent": True, "will": ("mover/will", b"mover")}


@pytest.fixture
def cluster(binary, role):
    """Its nodes have not been started."""
    has_both_roles = role != "replicant"
    replicants = 0 if has_both_roles else 2
    with local_cluster(binary, 3, replicants, cores_serve_mqtt=has_both_roles) as cluster:
        yield cluster


def pick_nodes(cluster, role):
    """Returns the victim, and another node that serves MQTT and is not the leader."""
    leader = cluster.leader()
    first, second = [node for node in cluster.nodes if node.mqtt_port and node is not leader]
    victim = leader if role == "leader" else first
    return victim, second


def move_to(node):
    """Resumes the mover's session. Returns the client and the number of attempts."""
    deadline = time.monotonic() + GIVE_UP
    attempts = 0
    while time.monotonic() < deadline:
        attempts += 1
        with suppress(mqtt.Refused, ConnectionError):
            client = mqtt.Client(node, **MOVER)
            assert client.connack(), "the session was lost"
            return client, attempts
        time.sleep(RETRY_INTERVAL)
    pytest.fail(f"no CONNACK after {attempts} attempts in {GIVE_UP} s")


def count_missing(client, payloads, deadline=None):
    deadline = deadline or time.monotonic() + DELIVERY_TIMEOUT
    missing = set(payloads)
    while missing:
        payload = client.receive(max(deadline - time.monotonic(), 0.01))
        if payload is None:
            break
        missing.discard(bytes(payload))
    return len(missing)


def is_closed(client, timeout):
    try:
        while client.receive(timeout) is not None:
            pass
    except ConnectionError:
        return True
    return False


@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
def test_client_resumes_on_another_node(fault, role, cluster, report):
    relays = Relays(cluster) if fault == "partition" else None
    cluster.start()
    victim, survivor = pick_nodes(cluster, role)
    old_connection = mqtt.connect(victim, **MOVER)
    old_connection.subscribe("before")

    started = time.monotonic()
    if relays:
        relays.isolated = victim
    else:
        victim.process.send_signal(signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
    client, attempts = move_to(survivor)
    report.add(f"CONNACK after {time.monotonic() - started:.2f} s on attempt {attempts}")
    client.subscribe("after")
    elapsed = time.monotonic() - started
    report.add(f"SUBACK after {elapsed:.2f} s")
    report.require(elapsed <= FAILOVER_LIMIT, f"over {FAILOVER_LIMIT} s")

    client.publish("before", b"before")
    client.publish("after", b"after")
    report.require(count_missing(client, [b"before", b"after"]) == 0, "messages were lost")
    report.add(f"messages after {time.monotonic() - started:.2f} s")


def connect_staying_clients(node):
    clients = []
    for n in range(STAYING_CLIENTS):
        name = f"staying-{n}"
        will = "wills", name.encode()
        clients.append(mqtt.connect(node, name, persistent=n % 2 == 0, will=will))
        clients[-1].send_subscribe("commands")
    for client in clients:
        client.suback()
    return clients


@pytest.mark.parametrize("role", ROLES)
def test_short_pause_harms_no_client(role, cluster, report):
    cluster.start()
    victim, survivor = pick_nodes(cluster, role)
    staying = connect_staying_clients(victim)
    old_connection = mqtt.connect(victim, **MOVER)
    watcher = mqtt.connect(survivor, "watcher")
    watcher.subscribe("wills")
    publisher = mqtt.connect(survivor, "publisher")
    late_subscriber = mqtt.connect(survivor, "late-subscriber")
    commands = [b"command-%d" % n for n in range(20)]

    victim.process.send_signal(signal.SIGSTOP)
    started = time.monotonic()
    pause = threading.Timer(PAUSE, victim.process.send_signal, [signal.SIGCONT])
    pause.start()
    # Half of the commands are sent before the victim is suspended, and half afterwards.
    for command in commands[:10]:
        publisher.send_publish("commands", command)
    late_subscriber.subscribe("readings")
    for client in staying:
        client.send_publish("readings", client.client_id.encode())
    mover, _ = move_to(survivor)
    elapsed = time.monotonic() - started
    report.add(f"subscribed and moved after {elapsed:.2f} s")
    report.require(elapsed < PAUSE, "the subscription or the takeover outlasted the pause")
    for command in commands[10:]:
        publisher.send_publish("commands", command)
    for _ in commands:
        publisher.check("PUBLISH", publisher.puback())
    report.add(f"commands acknowledged after {time.monotonic() - started:.2f} s")
    pause.join()

    report.require(is_closed(old_connection, FAILOVER_LIMIT), "the old connection is open")
    deadline = time.monotonic() + DELIVERY_TIMEOUT
    lost_commands = 0
    for client in staying:
        # Disconnects are counted below.
        with suppress(ConnectionError):
            client.check("PUBLISH", client.puback())
            lost_commands += count_missing(client, commands, deadline)
    readings = [client.client_id.encode() for client in staying]
    harm = {
        "lost commands": lost_commands,
        "lost readings": count_missing(late_subscriber, readings),
        "wills": len(list(iter(partial(watcher.receive, WILL_WAIT), None))),
        "disconnects": sum(is_closed(client, 0.001) for client in [*staying, mover]),
    }
    for name, count in harm.items():
        report.add(f"{count} {name}")
        report.require(count == 0, name)
    report.require_no_node_down(cluster)


def test_tuned_cluster_works_with_high_latency(binary, report):
    with local_cluster(binary, 3, 1, ["cluster.heartbeat_interval=500ms"]) as cluster:
        Relays(cluster).round_trip = ROUND_TRIP
        started = time.monotonic()
        cluster.start()
        cluster.leader()
        report.add(f"ready after {time.monotonic() - started:.0f} s")
        [node] = cluster.replicants
        publisher = mqtt.connect(node, "publisher")
        for name, prefix, persistent in [
            ("persistent", "", True),
            ("shared", "$share/group/", False),
            ("shared-persistent", "$share/group/", True),
        ]:
            subscriber = mqtt.connect(node, name, persistent=persistent)
            subscriber.subscribe(prefix + name)
            payloads = [b"%d" % n for n in range(5)]
            started = time.monotonic()
            for payload in payloads:
                publisher.publish(name, payload)
            report.add(f"{name} PUBACK in {(time.monotonic() - started) / len(payloads):.2f} s")
            report.require(count_missing(subscriber, payloads) == 0, f"{name} lost messages")
            subscriber.disconnect()
        report.require_no_node_down(cluster)


def test_high_latency_raises_an_alarm(binary, report):
    def has_alarm(node):
        try:
            alarms = node.query("cluster", "alarms")
        except subprocess.CalledProcessError:
            return False
        return any(alarm["name"] == "high_latency" for alarm in alarms)

    with local_cluster(binary, 3, 1) as cluster:
        relays = Relays(cluster)
        cluster.start()
        cluster.leader()
        report.require(not any(map(has_alarm, cluster.nodes)), "the alarm preceded the delay")
        relays.round_trip = ROUND_TRIP
        started = time.monotonic()
        wait_until("high_latency shows", lambda: any(map(has_alarm, cluster.nodes)), ALARM_TIMEOUT)
        report.add(f"alarm after {time.monotonic() - started:.0f} s")


@pytest.mark.parametrize("role", ["replicant"])
def test_failover_while_nothing_reads_the_logs(role, cluster, report):
    fifo = cluster.directory / "stderr"
    os.mkfifo(fifo)
    pipe = os.open(fifo, os.O_RDWR | os.O_NONBLOCK)
    cluster.cleanup.callback(os.close, pipe)
    cluster.start(wrapper=["sh", "-c", 'exec "$@" 2>"$0"', fifo])
    victim, survivor = pick_nodes(cluster, role)
    mover = mqtt.connect(victim, **MOVER)
    mover.subscribe("before")
    with suppress(BlockingIOError):
        while True:
            os.write(pipe, b"\n")

    started = time.monotonic()
    victim.process.kill()
    move_to(survivor)
    elapsed = time.monotonic() - started
    report.add(f"CONNACK after {elapsed:.2f} s")
    report.require(elapsed <= FAILOVER_LIMIT, f"over {FAILOVER_LIMIT} s")
    survivor.process.terminate()
    assert survivor.process.wait(GIVE_UP) == 0

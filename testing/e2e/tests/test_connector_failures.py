"""Sinks and sources lose nothing while nodes are killed and targets are stopped."""

import json
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import cycle

from quorate_e2e import mqtt
from quorate_e2e.cluster import HOST, local_cluster, log, wait_until
from quorate_e2e.connectors import Connector, execute
from quorate_e2e.scenarios import Background
from quorate_e2e.servers import Kafka, Mosquitto, Postgres, Webhook
from quorate_e2e.traffic import (
    PUBLISHERS,
    BufferedClient,
    KafkaPublisher,
    MqttPublisher,
    Traffic,
    check_arrivals,
)

# For each sink. Each source gets a tenth.
MESSAGES = 1_000_000
PRESENCE_CLIENTS = 2_000
# Times in seconds.
OUTAGE = 60
RECOVERY_TIMEOUT = 120
DRAIN_TIMEOUT = 600
CHURN_THREADS = 10
PINGREQ, PINGRESP = 12, 13


class HttpTarget(Webhook):
    def create_sink(self, create):
        return create(self.url, batch_size=500, body="${payload}")

    def payloads(self):
        for request in self.requests:
            yield from request.body.split()


class PostgresTarget(Postgres):
    def create_sink(self, create):
        sink = create(self.url)
        self.query("ALTER TABLE mqtt_messages ADD arrival bigserial")
        return sink

    def payloads(self):
        [[text]] = self.query("SELECT string_agg(payload, ' ' ORDER BY arrival) FROM mqtt_messages")
        return text.split()


class KafkaTarget(Kafka):
    def create_sink(self, create):
        self.create_topic("numbers", partitions=4)
        return create(f"kafka://{self.bootstrap}/numbers", body="${payload}")

    def payloads(self):
        return (record.value() for record in self.read("numbers"))


class MqttTarget(Mosquitto):
    """Collects the messages in an offline session."""

    @property
    def mqtt_port(self):
        return self.port

    def create_sink(self, create):
        mqtt.create_session(self, "collector", "numbers/#")
        return create(f"mqtt://{HOST}:{self.port}")

    def payloads(self):
        with mqtt.connect(self, "marker") as client:
            client.publish("numbers/end", b"end")
        with BufferedClient(self, "collector", persistent=True) as client:
            while (payload := client.receive()) not in (b"end", None):
                yield payload


TARGETS = {
    "http": lambda _pki: HttpTarget(),
    "postgres": PostgresTarget,
    "kafka": KafkaTarget,
    "mqtt": MqttTarget,
}


@contextmanager
def started(binary, replicants):
    with local_cluster(binary, 3, replicants) as cluster:
        cluster.start()
        cluster.leader()
        yield cluster
        assert not cluster.count_log_lines("panicked"), "a node has logged a panic"


def leaders(observer):
    """The names of the leaders of the metadata and the object shard, each None without one."""
    topology = json.loads(execute(observer, "cluster", "topology", json=True).stdout)
    objects = (shard["leader"] for shard in topology["shards"] if shard["stores_objects"])
    return {"metadata": topology["leader"], "object shard": next(objects, None)}


def kill_leader(cluster, group):
    """Restarts the leader once the other cores have replaced it."""

    def has_leader():
        nonlocal name
        name = leaders(cluster.cores[0])[group]
        return name is not None

    name = None
    wait_until(f"the {group} has a leader", has_leader)
    victim = next(core for core in cluster.cores if core.full_name == name)
    survivor = next(core for core in cluster.cores if core is not victim)
    victim.stop(signal.SIGKILL)
    log(f"killed {victim.name}, the leader of the {group}")
    wait_until("other cores lead", lambda: {None, name}.isdisjoint(leaders(survivor).values()))
    cluster.start([victim])


def wait_delivering(connectors):
    """Returns as soon as each connector has delivered another message."""

    def have_progressed():
        for connector, previous in list(waiting.items()):
            # The count restarts when the connector moves.
            if connector.worker().get("delivered", 0) not in (0, previous):
                del waiting[connector]
        return not waiting

    waiting = {connector: connector.worker().get("delivered") for connector in connectors}
    try:
        wait_until("the connectors deliver", have_progressed, RECOVERY_TIMEOUT)
    finally:
        for connector in waiting:
            log(f"stalled: {connector.run('show')}")


def wait_moved(connector, node):
    def has_moved():
        return connector.assigned_node() not in (node, None)

    connector.wait_until(f"has left {node.name}", has_moved, RECOVERY_TIMEOUT)


def kill_their_nodes(cluster, connectors, traffics, count):
    """Kills the node of each connector during delivery. Each traffic sends `count` messages."""
    remaining = list(connectors)
    while remaining:
        victim = remaining[0].assigned_node()
        affected = [connector for connector in remaining if connector.assigned_node() is victim]
        for traffic in traffics:
            traffic.release(count * len(affected) / len(connectors))
        wait_delivering(affected)
        victim.stop(signal.SIGKILL)
        log(f"killed {victim.name}, which was delivering for {[each.name for each in affected]}")
        for connector in affected:
            wait_moved(connector, victim)
            remaining.remove(connector)
        wait_delivering(affected)
        cluster.start([victim])
        for traffic in traffics:
            traffic.wait_acknowledged()


def log_lags(event, sinks):
    log(f"{event}; lag: " + ", ".join(f"{sink.name} {sink.lag()}" for sink in sinks))


def interrupt_targets(cluster, targets, sinks, outage):
    """Stops the targets, and meanwhile kills the leader and the first sink's node."""
    wait_delivering(sinks)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda target: target.stop(), targets))
        end = time.monotonic() + outage
        log_lags("stopped the targets", sinks)
        victim = sinks[0].assigned_node()
        victim.stop(signal.SIGKILL)
        log(f"killed {victim.name}, which runs {sinks[0].name}")
        kill_leader(cluster, "metadata")
        cluster.start([victim])
        time.sleep(max(0, end - time.monotonic()))
        log_lags("starting the targets", sinks)
        list(pool.map(lambda target: target.start(), targets))


def test_sinks(binary, pki, scale, subtests):
    """All kinds of sink share one cluster and the same messages."""
    messages = MESSAGES * scale
    with ExitStack() as stack:
        targets = [stack.enter_context(target(pki)) for target in TARGETS.values()]
        cluster = stack.enter_context(started(binary, replicants=2))
        sinks = []
        for name, target in zip(TARGETS, targets):
            create = partial(Connector.create, cluster.cores[0], "sink", name, topic="numbers/#")
            sinks.append(target.create_sink(create))
        with Traffic(MqttPublisher, cluster.replicants) as traffic:
            kill_their_nodes(cluster, sinks, [traffic], messages / 4)
            traffic.release(messages / 2)
            interrupt_targets(cluster, targets, sinks, OUTAGE * scale)
            wait_delivering(sinks)
            traffic.release(messages / 4)
            log_lags("all sinks deliver again", sinks)
            kill_leader(cluster, "object shard")
        log_lags("all messages are acknowledged", sinks)
        acknowledged = traffic.acknowledged()
        assert len(acknowledged) >= messages
        for sink, target in zip(sinks, targets):
            with subtests.test(sink.name):
                sink.wait_drained(DRAIN_TIMEOUT)
                duplicates = check_arrivals(sink.name, acknowledged, target.payloads())
                if isinstance(target, Postgres):
                    assert duplicates == 0
                assert not sink.run("dead-letters")["messages"]


def read_stream(node, topic_filter, expected):
    """Yields payloads until all `expected` numbers have come, or nothing comes any more."""
    missing = set(expected)
    with BufferedClient(node, "reader") as client:
        client.subscribe(f"$stream/all@earliest/{topic_filter}")
        while missing and (payload := client.receive()):
            missing.discard(int(payload))
            yield payload


def test_sources(binary, pki, scale, subtests):
    with (
        Kafka(pki) as kafka,
        MqttTarget(pki) as mosquitto,
        started(binary, replicants=2) as cluster,
    ):
        core = cluster.cores[0]
        core.cli("stream", "create", "all", "--topic", "kafka/#", "mqtt/#")
        kafka.create_topic("numbers", partitions=PUBLISHERS)
        create = partial(Connector.create, core, "source")
        sources = [
            create("kafka", f"kafka://{kafka.bootstrap}/numbers", topic_template="kafka/numbers"),
            create("mqtt", f"mqtt://{HOST}:{mosquitto.port}", topic="#", local_prefix="mqtt/"),
        ]
        for source in sources:
            source.wait_for_worker(state="running")
        count = MESSAGES * scale / 10
        with Traffic(KafkaPublisher, kafka) as first, Traffic(MqttPublisher, [mosquitto]) as second:
            traffics = [first, second]
            kill_their_nodes(cluster, sources, traffics, count / 2)
            for traffic in traffics:
                traffic.release(count / 2)
            wait_delivering(sources)
            kill_leader(cluster, "object shard")
        for source, traffic in zip(sources, traffics):
            acknowledged = traffic.acknowledged()
            payloads = read_stream(cluster.replicants[0], f"{source.name}/#", acknowledged)
            with subtests.test(source.name):
                check_arrivals(source.name, acknowledged, payloads)


class Device:
    def __init__(self, number, node):
        self.client_id = f"device-{number}"
        self.is_persistent = number % 2 == 0
        self.connect(node)

    def connect(self, node):
        self.client = mqtt.Client(node, self.client_id, persistent=self.is_persistent)
        self.node = node
        self.client.connack()

    def change(self, nodes):
        """Takes over its own connection, disconnects, or drops the connection."""
        action = random.choice(["move", "move", "disconnect", "drop"])
        with self.client, suppress(OSError, mqtt.Refused):
            if action == "move":
                self.connect(random.choice(nodes))
            elif action == "disconnect":
                self.client.send(mqtt.DISCONNECT << 4, b"")

    def connected_node(self):
        """The name of the node that answers a ping, or None."""
        try:
            self.client.send(PINGREQ << 4, b"")
            self.client.response(PINGRESP)
        except OSError:
            self.client.close()
            return None
        return self.node.full_name


class Churn:
    """Changes random devices, which connect to any of `nodes`."""

    def __init__(self, devices, nodes):
        self.nodes = nodes
        self.changes = 0
        shares = [devices[index::CHURN_THREADS] for index in range(CHURN_THREADS)]
        self.threads = [Background("churn", partial(self.step, share), 0.05) for share in shares]

    def step(self, devices):
        device = random.choice(devices)
        device.change(self.nodes)
        self.changes += 1
        # Later events would hide a lost one, so some devices keep their state to the end.
        if len(devices) > 1 and random.random() < 0.25:
            devices.remove(device)

    def avoid(self, node):
        self.nodes = [other for other in self.nodes if other is not node]

    def wait_for_changes(self, count):
        goal = self.changes + count
        wait_until("the clients churn", lambda: self.changes >= goal)

    def stop(self):
        for thread in self.threads:
            thread.stop()


def wait_marked_down(cluster, node):
    pattern = f"marking the node down.*{node.name}"
    wait_until(f"{node.name} is marked down", lambda: cluster.count_log_lines(pattern))


def presence_errors(postgres, devices):
    rows = postgres.query("SELECT clientid, connected, node FROM mqtt_clients")
    stored = {client: node if connected == "t" else None for client, connected, node in rows}
    errors = []
    for device in devices:
        actual = device.connected_node()
        row = stored.get(device.client_id, "no row")
        if row != actual:
            errors.append(f"{device.client_id} is on {actual}, but the table has {row}")
    return errors


def test_presence(binary, pki, scale, report):
    with Postgres(pki) as postgres, started(binary, replicants=3) as cluster:
        core = cluster.cores[0]
        sink = Connector.create(core, "sink", "presence", postgres.url, topic="$events/client/+")
        count = round(PRESENCE_CLIENTS * scale)
        with ThreadPoolExecutor(CHURN_THREADS) as pool:
            devices = list(pool.map(Device, range(count), cycle(cluster.replicants)))
        # The first quarter never acts, so only the cluster can report their disconnects.
        churn = Churn(devices[count // 4 :], cluster.replicants)
        churn.wait_for_changes(count // 4)

        killed = sink.assigned_node()
        killed.stop(signal.SIGKILL)
        log(f"killed {killed.name}, which runs the sink")
        churn.avoid(killed)
        wait_moved(sink, killed)
        churn.wait_for_changes(count // 4)

        paused = sink.assigned_node()
        churn.avoid(paused)
        paused.process.send_signal(signal.SIGSTOP)
        log(f"paused {paused.name}, which runs the sink")
        wait_marked_down(cluster, paused)
        paused.process.send_signal(signal.SIGCONT)
        wait_until(f"{paused.name} is ready", paused.is_ready)
        churn.nodes.append(paused)
        churn.wait_for_changes(count // 4)
        churn.stop()

        deadline = time.monotonic() + RECOVERY_TIMEOUT
        while presence_errors(postgres, devices) and time.monotonic() < deadline:
            time.sleep(1)
        sink.wait_drained()
        errors = presence_errors(postgres, devices)
        report.add(f"{count:,} clients, {churn.changes:,} changes")
        states = "SELECT count(*), coalesce(reason, 'connected') FROM mqtt_clients GROUP BY 2"
        report.add(", ".join(" ".join(row) for row in postgres.query(states)))
        report.require(not errors, f"{len(errors)} wrong rows, such as {errors[:5]}")
        report.require(not sink.run("dead-letters")["messages"], "the sink has dead letters")

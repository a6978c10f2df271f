"""The parts of incidents in which a client or a tenant abuses what it shares with the fleet."""

import hashlib
import json
import re
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from time import monotonic

from quorate_e2e import mqtt
from quorate_e2e.field_trial.ledger import Delivery, Message, Phase, Replay
from quorate_e2e.field_trial.workload import LOST_SECONDS
from quorate_e2e.servers import Webhook

# All that the devices send and are sent. No consumer of the workload has the rogue's topics.
FLEET_FILTER = "devices/+/+"
# The name of the sink that an incident adds, and so of its consumer in the ledger.
EXPORT = "export"

ARCHIVE_MESSAGES = 2000
ARCHIVE_MESSAGE_BYTES = 5000
QUIET_SECONDS = 5
REPLAY_PAUSE_SECONDS = 1
REPLAY_TIMEOUT_SECONDS = 10
BATCH_SECONDS = 0.02
# Below the broker's Receive Maximum.
MAX_BATCH = 1000

TENANT = "noisy"
TENANT_USERS = 1000
TENANT_CONNECTIONS = 200
TENANT_SESSIONS = 50
# On each node.
TENANT_MESSAGE_RATE = 500


def flood(client, count, seconds, topic, payload, properties=b""):
    """Publishes at an even rate, and catches up after slow responses. Refusals do not stop it."""
    start = monotonic()
    sent = 0
    while sent < count:
        time.sleep(BATCH_SECONDS)
        due = min(count, int(count * (monotonic() - start) / seconds))
        size = min(due - sent, MAX_BATCH)
        burst(client, size, topic, payload, properties)
        sent += size


def burst(client, count, topic, payload, properties=b""):
    """Sends all messages before it reads a PUBACK. Returns how many were accepted."""
    packets = (client.encode_publish(topic, payload, properties) for _ in range(count))
    client.socket.sendall(b"".join(packets))
    return sum(client.puback() < mqtt.FIRST_ERROR_CODE for _ in range(count))


class NoisyTenant:
    """A tenant whose users and client IDs are those of the fleet's devices."""

    def __init__(self, trial):
        self.trial = trial
        self.names = [f"device-{index}" for index in range(TENANT_USERS)]
        self.connections = ExitStack()

    def __enter__(self):
        quotas = [
            f"--max-connections={TENANT_CONNECTIONS}",
            f"--max-sessions={TENANT_SESSIONS}",
            f"--max-message-rate={TENANT_MESSAGE_RATE}",
            "--max-stored-bytes=4MB",
        ]
        self.trial.administer("tenant", "create", TENANT, "--yes", *quotas)
        digest = hashlib.sha256(mqtt.PASSWORD.encode()).hexdigest()
        table = "user_id,password_hash\n" + "".join(f"{name},{digest}\n" for name in self.names)
        options = ["--format=emqx", "--algorithm=sha256", "--salt-position=disable"]
        self.trial.administer("user", "import", "-", *options, f"--tenant={TENANT}", stdin=table)
        return self

    def __exit__(self, *_):
        with self.connections:
            self.trial.administer("tenant", "delete", TENANT, "--yes")

    def admitted(self, count, **options):
        """Yields those of `count` new identities that can connect."""
        for _ in range(count):
            name = self.names.pop(0)
            login = f"{TENANT}:{name}"
            try:
                client = self.trial.deployment.connect(name, login, mqtt.PASSWORD, **options)
            except mqtt.Refused:
                continue
            yield self.connections.enter_context(client)

    def flood(self, seconds):
        """Exceeds each quota. The fleet's consumers would find these payloads unreadable."""
        expect = self.trial.expect
        sessions = 0
        for client in self.admitted(TENANT_SESSIONS + 20, persistent=True):
            client.subscribe("devices/#")
            client.disconnect()
            sessions += 1
        expect(f"the tenant gets its sessions, not {sessions}", sessions == TENANT_SESSIONS)
        clients = list(self.admitted(TENANT_CONNECTIONS + 50))
        is_at_quota = len(clients) == TENANT_CONNECTIONS
        expect(f"the tenant gets its connections, not {len(clients)}", is_at_quota)

        payload = self.trial.random.randbytes(1000)
        levels = ["reading", "job", "alert", "status", "command"]
        start = monotonic()
        sent = 0
        while monotonic() < start + seconds:
            for client in clients:
                topics = (f"devices/{client.client_id}/{level}" for level in levels)
                client.socket.sendall(b"".join(client.encode_publish(t, payload) for t in topics))
            for client in clients:
                for _ in levels:
                    client.puback()
                    sent += 1
        # Each node also allows a burst of a second.
        allowed = len(self.trial.nodes) * TENANT_MESSAGE_RATE * (monotonic() - start + 2)
        expect(f"the tenant stays within its rate, not {sent} messages", sent <= allowed)


class Archive:
    """A stream of a fixed size, whose replays are timed before and during an abuse."""

    def __init__(self, trial):
        self.trial = trial

    def __enter__(self):
        trial = self.trial
        # No message has the second filter's topics, but only a scan can tell.
        topics = ["--topic=services/archive", "--topic=devices/+/archive/+"]
        trial.administer("stream", "create", "archive", *topics)
        with trial.deployment.connect("archiver", "backend") as archiver:
            payload = trial.random.randbytes(ARCHIVE_MESSAGE_BYTES)
            flood(archiver, ARCHIVE_MESSAGES, 2, "services/archive", payload)
        trial.ledger.quiet = self.replay_during(lambda: time.sleep(QUIET_SECONDS))
        return self

    def __exit__(self, *_):
        self.trial.administer("stream", "delete", "archive", "--yes")

    def withstand(self, abuse):
        """Calls `abuse` on another thread."""
        self.trial.ledger.abuse = self.replay_during(abuse)

    def replay_during(self, action):
        phase = Phase(monotonic())
        with ThreadPoolExecutor(1) as thread:
            future = thread.submit(action)
            while not wait([future], REPLAY_PAUSE_SECONDS).done or not phase.replays:
                phase.replays.append(self.replay())
            future.result()
        phase.end = monotonic()
        return phase

    def replay(self):
        with self.trial.deployment.connect("replayer", "backend") as client:
            start = monotonic()
            client.subscribe("$stream/archive@earliest")
            for _ in range(ARCHIVE_MESSAGES):
                seconds_left = start + REPLAY_TIMEOUT_SECONDS - monotonic()
                if seconds_left <= 0 or client.receive(seconds_left) is None:
                    self.trial.ledger.timeouts.append("a backend has replayed the archive")
                    break
            return Replay(start, monotonic())


class Capture:
    """Makes an object that exists only during an incident a consumer of the fleet's messages."""

    def __init__(self, trial, consumer, last_level="[^/]+"):
        self.trial = trial
        self.topics = re.compile(f"devices/[^/]+/{last_level}")
        self.consumer = consumer
        self.start = monotonic()

    def messages(self):
        """Those so far that the object has had to store."""
        now = monotonic()
        matching = (
            each for each in self.trial.ledger.messages if self.topics.fullmatch(each.topic)
        )
        return [each for each in matching if each.sent > self.start and each.acknowledged < now]

    def end(self):
        """Makes the object owe its messages so far, and returns their numbers."""
        messages = self.messages()
        for message in messages:
            message.consumers = (*message.consumers, self.consumer)
        return {message.number for message in messages}

    def record(self, owed, arrivals):
        """Takes the number and time of each message that the object has delivered."""
        deliveries = [Delivery(self.consumer, *arrival) for arrival in arrivals]
        self.trial.ledger.deliveries += [each for each in deliveries if each.number in owed]


@contextmanager
def fleet_stream(trial, name, *options):
    """A stream of the fleet's messages. After the block, a backend must find all of them in it."""
    trial.administer("stream", "create", name, f"--topic={FLEET_FILTER}", *options)
    capture = Capture(trial, name)
    yield
    owed = capture.end()
    arrivals = []
    with trial.deployment.connect("auditor", "backend") as client:
        client.subscribe(f"$stream/{name}@earliest")
        # Later messages keep coming, so a later one shows that all of these have been read.
        end = next(trial.workload.numbers)
        while (payload := client.receive(LOST_SECONDS)) is not None:
            number = json.loads(payload)["number"]
            if number > end:
                break
            arrivals.append((number, monotonic()))
    capture.record(owed, arrivals)
    trial.administer("stream", "delete", name, "--yes")


def fleet_rule(condition):
    return f'SELECT payload.number AS number FROM "{FLEET_FILTER}" WHERE {condition}'


def parse_batch(body):
    """Takes one record a line, or a JSON array, whose records lose the ID that the sink added."""
    if body.startswith(b"["):
        records = json.loads(body)
        for record in records:
            del record["id"]
        return records
    return [json.loads(line) for line in body.splitlines()]


class Export:
    """A sink that selects from the fleet's messages, and its own webhook."""

    def __init__(self, trial, rule, *options):
        self.trial = trial
        self.rule = rule
        self.options = ["--batch-size=100", "--max-backoff=1s", *options]
        self.webhook = Webhook()

    def __enter__(self):
        self.webhook.start()
        target = f"--to={self.webhook.url}"
        self.trial.administer("sink", "create", EXPORT, target, "--sql", self.rule, *self.options)
        return self

    def __exit__(self, *_):
        self.trial.administer("sink", "delete", EXPORT, "--yes")
        self.webhook.stop()

    def records(self):
        return [row for each in list(self.webhook.requests) for row in parse_batch(each.body)]

    def arrivals(self):
        for request in list(self.webhook.requests):
            for record in parse_batch(request.body):
                yield record.get("number"), request.time

    def collect(self, capture, owed):
        """Waits for the messages with the numbers `owed`, and records those that have arrived."""
        self.trial.poll(lambda: owed <= {number for number, _ in self.arrivals()}, LOST_SECONDS)
        capture.record(owed, self.arrivals())


def schedule_command(trial, client, device, seconds, is_wanted):
    """Publishes a delayed command. The device is owed a wanted one, and must not get another."""
    consumers = [device.name] if is_wanted else []
    message = prepare(trial, client, device.topic_filter, consumers)
    payload = json.dumps({"number": message.number}).encode()
    client.publish(f"$delayed/{seconds}/{device.topic_filter}", payload)
    # Its delivery is timed from when it is due.
    message.acknowledged = monotonic() + seconds


def prepare(trial, client, topic, consumers):
    """Enters a message of a blocking client in the ledger, so that it is judged."""
    number = next(trial.workload.numbers)
    message = Message(number, client.client_id, topic, consumers, monotonic(), transmissions=1)
    trial.ledger.messages.append(message)
    return message


def upload(client, messages, **fields):
    """Sends all prepared messages before it reads a PUBACK."""
    packets = []
    for message in messages:
        payload = json.dumps({"number": message.number, **fields}).encode()
        packets.append(client.encode_publish(message.topic, payload))
    client.socket.sendall(b"".join(packets))
    for message in messages:
        client.check("PUBLISH", client.puback())
        message.acknowledged = monotonic()

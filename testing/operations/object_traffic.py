"""The soak test's numbered messages, which pass through a stream, a queue and webhook sinks."""

import itertools
import json
import os
import random
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import mqtt
from cluster import HOST, free_port, log
from scenarios import Background

# Up to 100 messages of 2 KB per second. The stream is then full after about three minutes, which
# is far longer than a fault delays its reader, and disk space that is never freed stands out.
BATCH_MESSAGES = 10
BATCH_INTERVAL_SECONDS = 0.1
PADDING_BYTES = 1000
STREAM_LIMIT = "32MB"
QUEUE_CONSUMERS = 3
RECONNECT_SECONDS = 0.5
DRAIN_SECONDS = 120


class Publisher:
    """Sends each number once, and records those that are acknowledged."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.numbers = itertools.count()
        self.acknowledged = set()
        self.client = None

    def step(self):
        if self.client is None:
            with suppress(OSError, mqtt.Refused):
                self.client = mqtt.connect(random.choice(self.nodes), "numbers-publisher")
            return
        # A refused message fails the run: no object should ever be full.
        try:
            self.publish_batch()
        except OSError:
            self.client.close()
            self.client = None

    def publish_batch(self):
        batch = list(itertools.islice(self.numbers, BATCH_MESSAGES))
        for number in batch:
            # Random, because the log compresses its entries.
            message = {"number": number, "padding": os.urandom(PADDING_BYTES).hex()}
            self.client.send_publish("numbers", json.dumps(message).encode())
        for number in batch:
            self.client.check("PUBLISH", self.client.puback())
            self.acknowledged.add(number)


class Subscriber:
    """Adds the numbers that it gets to `received`. `step` returns when its connection fails."""

    def __init__(self, nodes, client_id, topic_filter, received, persistent=False):
        self.nodes = nodes
        self.client_id = client_id
        self.topic_filter = topic_filter
        self.received = received
        self.persistent = persistent

    def step(self):
        node = random.choice(self.nodes)
        with (
            suppress(OSError, mqtt.Refused),
            mqtt.Client(node, self.client_id, persistent=self.persistent) as client,
        ):
            try:
                client.connack()
                client.subscribe(self.topic_filter)
                while True:
                    # Reconnecting after a silence would hide a stalled delivery.
                    self.record(client.receive(timeout=None))
            finally:
                # The client has already acknowledged these.
                for payload in client.messages:
                    self.record(payload)

    def record(self, payload):
        self.received.add(json.loads(payload)["number"])


class WebhookHandler(BaseHTTPRequestHandler):
    """Adds the numbers of a batch to the server's `received`, for the sink that the path names."""

    protocol_version = "HTTP/1.1"

    def handle(self):
        # A sink's node can be killed at any point of a request.
        with suppress(ConnectionError):
            super().handle()

    def do_POST(self):
        length = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(length)
        if not body or len(body) < length:
            raise ConnectionAbortedError
        received = self.server.received["sink", self.path.removeprefix("/")]
        received.update(row["number"] for row in json.loads(body))
        self.send_response_only(204)
        self.end_headers()


class ObjectTraffic:
    """Creates the objects, and starts their publisher and consumers."""

    def __init__(self, cluster):
        self.core = cluster.cores[0]
        self.nodes = cluster.replicants
        # The numbers that each object has delivered, by its kind and name.
        self.received = {}
        self.subscribers = []
        self.start_stream()
        self.start_queue()
        self.start_sinks()
        self.publisher = Publisher(self.nodes)
        self.publishing = Background("publisher", self.publisher.step, BATCH_INTERVAL_SECONDS)
        self.counts = dict.fromkeys(self.received, 0)

    def start_stream(self):
        self.core.cli("stream", "create", "history", "--topic=numbers", "--max-bytes", STREAM_LIMIT)
        received = self.received["stream", "history"] = set()
        self.subscribe("history-reader", "$stream/history@earliest", received, persistent=True)

    def start_queue(self):
        self.core.cli("queue", "create", "jobs", "--topic=numbers")
        received = self.received["queue", "jobs"] = set()
        for index in range(QUEUE_CONSUMERS):
            self.subscribe(f"jobs-consumer-{index}", "$queue/jobs", received)

    def subscribe(self, client_id, topic_filter, received, **options):
        subscriber = Subscriber(self.nodes, client_id, topic_filter, received, **options)
        self.subscribers.append(Background(client_id, subscriber.step, RECONNECT_SECONDS))

    def start_sinks(self):
        """Creates a sink on each replicant, so that one is measured and the others are killed."""
        server = ThreadingHTTPServer((HOST, free_port()), WebhookHandler)
        server.received = self.received
        threading.Thread(target=server.serve_forever, daemon=True).start()
        options = ["--batch-size=500", '--sql=SELECT payload.number AS number FROM "numbers"']
        without_sink = {node.full_name for node in self.nodes}
        # A hash of the name selects the node.
        for index in range(100):
            name = f"hook{index}"
            url = f"http://{HOST}:{server.server_port}/{name}"
            self.core.cli("sink", "create", name, "--to", url, *options)
            node = self.core.query("sink", "show", name)["connector"]["node"]
            if node in without_sink:
                without_sink.remove(node)
                self.received["sink", name] = set()
            else:
                self.core.cli("sink", "delete", name, "--yes")
            if not without_sink:
                return
        raise RuntimeError(f"no sink was assigned to {without_sink}")

    def check_progress(self):
        """Fails unless every object has delivered a new message since the previous call."""
        for thread in [self.publishing, *self.subscribers]:
            thread.check()
        for key, received in self.received.items():
            if len(received) == self.counts[key]:
                raise RuntimeError(f"{' '.join(key)} has stopped delivering")
            self.counts[key] = len(received)

    def problems(self):
        problems = []
        for (kind, name), received in self.received.items():
            if lost := sorted(self.publisher.acknowledged - received):
                problems.append(f"{kind} {name} lost {len(lost)} messages, such as {lost[:5]}")
            if kind != "stream":
                stats = self.core.query(kind, "show", name)["stats"]
                if not stats or stats["messages"] or stats["dead_letters"]:
                    problems.append(f"{kind} {name} is not empty: {stats}")
        return problems

    def finish(self):
        """Stops publishing, waits for the remaining deliveries, and returns the problems."""
        self.publishing.stop()
        deadline = time.monotonic() + DRAIN_SECONDS
        while (problems := self.problems()) and time.monotonic() < deadline:
            time.sleep(1)
        acknowledged = len(self.publisher.acknowledged)
        if acknowledged == 0:
            problems.append("no message for the objects was acknowledged")
        for (kind, name), received in self.received.items():
            log(f"{kind} {name}: {acknowledged} acknowledged, {len(received)} received")
        return problems

"""The book's recipes for Node-RED, Telegraf, HiveMQ's client and Paho Java.

The tests run the page's own files and commands, with other client IDs and filters.
`.ci/full applications` installs the programs.
"""

import os
import re
import signal
import subprocess
import time
from pathlib import Path
from typing import NamedTuple

import pytest

from quorate_e2e import mqtt
from quorate_e2e.cluster import HOST, Failure, free_port, local_cluster, log, wait_until
from quorate_e2e.pages import Reader

PAGE = "guides/clients.md"
# The headings of the recipes, and the file under each.
RECIPES = {
    "Node-RED": "flows.json",
    "Telegraf": "telegraf.conf",
    "HiveMQ MQTT Client": "HiveWorker.java",
    "Paho Java": "PahoWorker.java",
}
# The topic and number of a message, as any of the recipes prints it.
DELIVERY = re.compile(r"^(?:job,topic=)?(\S+) (?:job )?n=(\d+)i", re.MULTILINE)
# Telegraf's default `metric_batch_size` and `max_undelivered_messages`.
TELEGRAF_BATCH = 1000


class Form(NamedTuple):
    """A way to consume `jobs/a`: the filter, and the topic on which the messages must arrive."""

    name: str
    filter: str
    topic: str


SESSION = Form("session", "jobs/#", "jobs/a")
GROUP = Form("group", "$share/workers/jobs/#", "jobs/a")
QUEUE = Form("queue", "$queue/work/jobs/#", "$queue/work/jobs/a")
STREAM = Form("stream", "$stream/history@earliest/jobs/#", "$stream/history@earliest/jobs/a")
SHARED_QUEUE = Form("shared-queue", "$share/queue:shared/jobs/#", "jobs/a")
BARE_QUEUE = Form("bare-queue", "$queue/bare", "$queue/bare")
BARE_STREAM = Form("bare-stream", "$stream/history@earliest", "$stream/history@earliest")
QUEUES = {QUEUE: "work", SHARED_QUEUE: "shared", BARE_QUEUE: "bare"}


def replace_once(text, old, new):
    assert text.count(old) == 1, f"the recipe must contain `{old}` once"
    return text.replace(old, new)


class Worker:
    """An instance of a recipe, in a directory of its own."""

    def __init__(self, reader, application, form, index, edits):
        self.reader = reader
        self.form = form
        self.name = f"{form.name}-{index}"
        self.directory = reader.directory / self.name
        self.output = reader.directory / f"{self.name}.log"
        self.process = None
        examples = reader.read(PAGE, application)
        self.command = examples[-1].command.split()
        file = RECIPES[application]
        text = (reader.directory / file).read_text()
        for old, new in [("worker-1", self.name), (QUEUE.filter, form.filter), *edits]:
            text = replace_once(text, old, new)
        self.directory.mkdir()
        (self.directory / file).write_text(text)

    def start(self):
        environment = self.reader.environment | {
            # For Node-RED's editor.
            "PORT": str(free_port()),
            # Saves CPU time while Java compiles the recipe.
            "JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1",
        }
        # Several programs that start at once must not starve the nodes.
        command = ["nice", *self.command]
        self.process = self.reader.cluster.spawn(
            command, self.output, stdin=subprocess.DEVNULL, cwd=self.directory, env=environment
        )

    def stop(self):
        self.process.terminate()
        self.process.wait(60)

    def seen(self):
        """Returns the numbers of the messages that have reached the application."""
        if self.process.poll() is not None:
            raise Failure(f"{self.name} has exited")
        deliveries = DELIVERY.findall(self.output.read_text())
        assert {topic for topic, _ in deliveries} <= {self.form.topic}
        return {int(number) for _, number in deliveries}


class Scenario:
    """A worker for each of `forms`, and a publisher on the node that stays up.

    Workers with the same form share its messages. `edits` are replacements in the recipe.
    """

    def __init__(self, reader, application, forms, edits=()):
        self.core = reader.cluster.cores[0]
        self.first, self.second = reader.cluster.replicants
        self.queues = [name for form, name in QUEUES.items() if form in forms]
        prefetch = [f"--prefetch={TELEGRAF_BATCH}"] if application == "Telegraf" else []
        for name in self.queues:
            self.core.cli("queue", "create", name, "--topic=jobs/#", *prefetch)
        self.core.cli("stream", "create", "history", "--topic=jobs/#")
        self.workers = [Worker(reader, application, form, n, edits) for n, form in enumerate(forms)]
        self.publisher = reader.cluster.cleanup.enter_context(mqtt.connect(self.second, "sender"))
        self.published = 0

    def subscribers(self, node):
        listing = self.core.query("client", "list", "--connected", "--node", node.full_name)
        return sum(1 for client in listing["clients"] if client["session"]["subscriptions"])

    def wait_for_subscribers(self, node):
        wait_until(
            f"all workers are subscribed on {node.name}",
            lambda: self.subscribers(node) == len(self.workers),
        )

    def start(self):
        for worker in self.workers:
            worker.start()
        self.wait_for_subscribers(self.first)

    def stop(self):
        for worker in self.workers:
            worker.stop()

    def publish(self, count):
        window = 25
        assert count % window == 0
        for _ in range(count // window):
            for _ in range(window):
                self.publisher.send_publish("jobs/a", f"job n={self.published}i".encode())
                self.published += 1
            for _ in range(window):
                self.publisher.check("PUBLISH", self.publisher.puback())

    def kill_node(self):
        """Kills the workers' node while deliveries to them are unacknowledged."""
        self.publish(100)
        for worker in self.workers:
            worker.process.send_signal(signal.SIGSTOP)
        self.publish(100)
        self.first.stop(signal.SIGKILL)
        for worker in self.workers:
            worker.process.send_signal(signal.SIGCONT)
        self.publish(100)
        self.wait_for_subscribers(self.second)
        self.publish(100)

    def missing(self):
        """Returns how many messages have not reached the application, for each form with any."""
        unseen = {worker.form.name: set(range(self.published)) for worker in self.workers}
        for worker in self.workers:
            unseen[worker.form.name] -= worker.seen()
        return {name: len(numbers) for name, numbers in unseen.items() if numbers}

    def wait_until_seen(self):
        """A message that was acknowledged unseen is never delivered again, so it fails this."""
        wait_until("no message is missing", lambda: not self.missing(), 60, self.missing)

    def wait_until_acknowledged(self):
        def remaining():
            return [
                job
                for name in self.queues
                for listing in ("messages", "dead-letters")
                for job in self.core.query("queue", listing, name)["messages"]
            ]

        wait_until("all jobs are acknowledged", lambda: not remaining(), 60, remaining)


@pytest.fixture
def cluster(binary, private_network):
    """Port 1883 leads to the first replicant while it is up, and then to the second."""
    with local_cluster(binary) as cluster:
        first, second = cluster.replicants
        cluster.start()
        config = cluster.directory / "haproxy.cfg"
        config.write_text(f"""\
global
    maxconn 100
listen mqtt
    bind {HOST}:1883
    timeout connect 5s
    timeout client 30m
    timeout server 30m
    option redispatch
    server first {HOST}:{first.mqtt_port} check inter 500ms fall 2
    server second {HOST}:{second.mqtt_port} backup
""")
        cluster.spawn(["haproxy", "-db", "-f", config], cluster.directory / "haproxy.log")
        listeners = ["ss", "--no-header", "--listening", "--tcp", "sport = 1883"]
        wait_until("HAProxy listens", lambda: subprocess.check_output(listeners))
        yield cluster


@pytest.fixture
def reader(cluster):
    tools = Path(os.environ["CI_TOOLS"])
    reader = Reader(cluster)
    path = reader.environment["PATH"]
    reader.environment["PATH"] = f"{tools}/node-red/node_modules/.bin:{tools}/telegraf:{path}"
    reader.environment["CLASSPATH"] = f"{tools}/java-clients/*"
    return reader


def test_page(reader):
    reader.follow(PAGE, "Recipes for other clients", *RECIPES)


@pytest.mark.parametrize("application", RECIPES)
def test_recipe_sees_every_message_through_a_restart_and_a_node_kill(reader, application):
    forms = [SESSION, GROUP, GROUP, QUEUE, QUEUE, STREAM, SHARED_QUEUE, BARE_QUEUE, BARE_STREAM]
    scenario = Scenario(reader, application, forms)
    scenario.start()
    scenario.stop()
    # These follow the next CONNACK, before the application has subscribed again.
    scenario.publish(100)
    scenario.start()
    scenario.kill_node()
    scenario.wait_until_seen()
    scenario.wait_until_acknowledged()


def test_paho_listeners_match_queues_and_streams(reader):
    """Unlike the other recipes, Paho's does not route by topic, but many programs do."""
    edits = [
        ("subscribe(FILTER, 1)", "subscribe(FILTER, 1, PahoWorker::handle)"),
        ("handle(topic, job);", ""),
    ]
    forms = [SESSION, QUEUE, STREAM, BARE_QUEUE, BARE_STREAM]
    scenario = Scenario(reader, "Paho Java", forms, edits)
    scenario.start()
    scenario.kill_node()
    scenario.wait_until_seen()
    scenario.wait_until_acknowledged()


def test_telegraf_gets_full_batches(reader):
    """Without its timer, Telegraf writes and acknowledges nothing until it has a full batch."""
    edits = [("[agent]", '[agent]\nflush_interval = "24h"')]
    scenario = Scenario(reader, "Telegraf", [SESSION, GROUP, QUEUE, STREAM], edits)
    scenario.start()
    scenario.publish(TELEGRAF_BATCH)
    scenario.wait_until_seen()


def test_telegraf_works_off_a_backlog_at_default_settings(reader):
    scenario = Scenario(reader, "Telegraf", [SESSION, GROUP, QUEUE, STREAM])
    scenario.start()
    scenario.stop()
    count = 10 * TELEGRAF_BATCH
    scenario.publish(count)
    for worker in scenario.workers:
        started = time.monotonic()
        worker.start()
        wait_until(
            f"{worker.name} has caught up", lambda worker=worker: len(worker.seen()) == count
        )
        rate = count / (time.monotonic() - started)
        log(f"Telegraf, {worker.form.name}: {rate:.0f} messages a second, including its start")

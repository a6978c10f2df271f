"""The devices, apps and backends, and their traffic. All run on one asyncio loop in one thread."""

import asyncio
import ipaddress
import itertools
import json
import ssl
import threading
from collections import Counter
from time import monotonic

from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from quorate_e2e.field_trial.client import Client
from quorate_e2e.field_trial.deployment import FIRST_JWT_SECRET, token
from quorate_e2e.field_trial.ledger import (
    DATABASE,
    QUEUE,
    QUEUE_WORKERS,
    REGISTRY,
    WEBHOOK,
    Ending,
    Ledger,
    Stall,
)

DASHBOARDS = ("dashboard-0", "dashboard-1")
HISTORIAN = "historian"

# For the whole fleet, whatever its size.
READINGS_PER_SECOND = 40
COMMANDS_PER_SECOND = 10
JOBS_PER_SECOND = 5
ALERTS_PER_SECOND = 5
APPS_PER_SECOND = 3
NAPS_PER_SECOND = 1

# Enough for disk space that is never freed to stand out in a long run.
READING_BYTES = 2000
ALERT_TEXT = "too hot"
# A TLS handshake takes milliseconds of CPU, so this many at once bound one turn of the loop.
DEVICE_HANDSHAKES = 8
# Spreads the reconnects after a node failure, because the guarantees assume spare CPU.
DEVICE_BACKOFF_SECONDS = 15
# How long the trial waits for a message before it counts as lost.
LOST_SECONDS = 30
NAP_SECONDS = 4
APP_SECONDS = 3
APP_EXPIRY_SECONDS = 30
SESSION_EXPIRY_SECONDS = 3600
# The loop wakes up at this interval, and has stalled if it is late by as much again.
TICK_SECONDS = 0.02


class Device(Client):
    """Has a persistent session for commands, and a retained status that its will replaces."""

    def __init__(self, workload, name):
        super().__init__(workload, name, name, f"devices/{name}/command", SESSION_EXPIRY_SECONDS)
        self.status_topic = f"devices/{name}/status"
        self.status = None
        self.sequences = Counter()

    async def connect(self):
        async with self.workload.handshake_slots:
            await super().connect()

    def backoff(self):
        if self.connection.ending == Ending.MOVED:
            return super().backoff()
        return self.workload.random.uniform(0, DEVICE_BACKOFF_SECONDS)

    def on_connecting(self):
        self.connection.will = next(self.workload.numbers)
        payload = json.dumps({"number": self.connection.will, "online": False})
        self.paho.will_set(self.status_topic, payload, qos=1, retain=True)

    def on_online(self):
        message = self.publish(
            self.status_topic, [REGISTRY, WEBHOOK], {"online": True}, retain=True
        )
        self.status = message.number

    def report(self, kind, consumers, **fields):
        self.sequences[kind] += 1
        fields["sequence"] = self.sequences[kind]
        self.publish(f"devices/{self.name}/{kind}", (*consumers, WEBHOOK), fields)


class App(Client):
    """Visits once. It needs a new route, and leaves behind state that must expire."""

    def __init__(self, workload):
        name = f"app-{next(workload.numbers)}"
        expiry = workload.random.choice([0, APP_EXPIRY_SECONDS])
        super().__init__(workload, name, "app", f"apps/{name}/#", expiry)
        self.awaited = None

    def on_online(self):
        properties = Properties(PacketTypes.PUBLISH)
        properties.MessageExpiryInterval = APP_EXPIRY_SECONDS
        topic = f"apps/{self.name}/view"
        self.awaited = self.publish(topic, [self.name], retain=True, properties=properties)
        self.loop.call_later(APP_SECONDS, self.finish, self.connection)

    def on_delivery(self, number, message):
        super().on_delivery(number, message)
        if self.awaited and self.awaited.number == number:
            self.awaited = None

    def finish(self, connection):
        if connection.ending is not None:
            return
        if self.awaited and monotonic() < self.awaited.sent + LOST_SECONDS:
            self.loop.call_later(APP_SECONDS, self.finish, connection)
        else:
            self.leave()


class StatusReader(Client):
    """Collects the retained status of each device."""

    def __init__(self, workload):
        super().__init__(workload, "status-reader", "backend", "devices/+/status")
        self.statuses = {}

    def on_delivery(self, number, message):
        if message.retain:
            self.statuses[message.topic.split("/")[1]] = number


class Workload:
    """Other threads may read its state, and change it through `call`."""

    def __init__(self, device_names, ca, random):
        self.random = random
        self.tls = ssl.create_default_context(cafile=ca)
        # As small devices do. The system's first choice can cost several times the CPU.
        self.tls.set_ecdh_curve("prime256v1")
        self.loop = asyncio.new_event_loop()
        self.loop.set_exception_handler(lambda _loop, context: self.errors.append(context))
        self.thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self.handshake_slots = asyncio.Semaphore(DEVICE_HANDSHAKES)
        self.errors = []
        self.tasks = set()
        self.ledger = Ledger(monotonic())
        self.numbers = itertools.count(1)
        # Each client has its own address, because the broker schedules logins by address.
        self.addresses = map(str, ipaddress.ip_network("127.128.0.0/9").hosts())
        self.is_publishing = False

        expiry = SESSION_EXPIRY_SECONDS
        self.commander = Client(self, "commander", "backend", session_expiry=expiry)
        # These two have users and rules of their own, and get messages only from incidents.
        self.billing = Client(self, "billing", "billing", "services/billing", expiry)
        self.portal = Client(self, "portal", "portal", "services/portal", expiry)
        self.portal.password = token("portal", FIRST_JWT_SECRET)
        self.backends = [
            self.commander,
            self.billing,
            self.portal,
            Client(self, REGISTRY, "backend", "devices/+/status", expiry),
            Client(self, HISTORIAN, "backend", "$stream/history@earliest", expiry),
            *(Client(self, name, "backend", "devices/+/reading") for name in DASHBOARDS),
            *(
                Client(self, name, "backend", "$queue/jobs", consumer=QUEUE)
                for name in QUEUE_WORKERS
            ),
        ]
        self.devices = [Device(self, name) for name in device_names]
        self.residents = self.backends + self.devices
        self.apps = set()
        self.reading_turns = itertools.cycle(self.devices)

    def __enter__(self):
        self.thread.start()
        self.call(self.spawn, self.run())
        return self

    def __exit__(self, *_):
        asyncio.run_coroutine_threadsafe(self.cancel_tasks(), self.loop).result()
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()
        self.loop.close()

    async def cancel_tasks(self):
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)

    def call(self, function, *arguments):
        """Runs a function on the loop's thread, and returns its result."""

        async def on_loop():
            return function(*arguments)

        return asyncio.run_coroutine_threadsafe(on_loop(), self.loop).result()

    def check(self):
        """Raises the first error of a task or callback."""
        for context in self.errors:
            raise RuntimeError(context["message"]) from context.get("exception")

    def spawn(self, coroutine):
        task = self.loop.create_task(coroutine)
        self.tasks.add(task)
        task.add_done_callback(self.reap)

    def reap(self, task):
        self.tasks.remove(task)
        if not task.cancelled():
            task.result()

    async def run(self):
        self.spawn(self.measure_stalls())
        self.spawn(self.keep_alive())
        self.spawn(self.repeat(READINGS_PER_SECOND / 2, self.send_readings))
        self.spawn(self.repeat(COMMANDS_PER_SECOND / 2, self.send_commands))
        self.spawn(self.repeat(JOBS_PER_SECOND / 2, lambda: self.send("job", [QUEUE])))
        self.spawn(
            self.repeat(ALERTS_PER_SECOND / 2, lambda: self.send("alert", [], text=ALERT_TEXT))
        )
        self.spawn(self.repeat(APPS_PER_SECOND, lambda: self.spawn(self.visit())))
        self.spawn(self.repeat(NAPS_PER_SECOND, self.nap))
        for backend in self.backends:
            self.spawn(backend.run())
        while not all(backend.is_online for backend in self.backends):
            await asyncio.sleep(TICK_SECONDS)
        for device in self.devices:
            self.spawn(device.run())

    async def measure_stalls(self):
        while True:
            due = monotonic() + TICK_SECONDS
            await asyncio.sleep(TICK_SECONDS)
            if monotonic() - due > TICK_SECONDS:
                self.ledger.stalls.append(Stall(due, monotonic()))

    async def keep_alive(self):
        """Lets each client ping every five seconds if it needs to, a tenth at a time."""
        for first in itertools.cycle(range(10)):
            for client in self.residents[first::10]:
                client.paho.loop_misc()
            await asyncio.sleep(0.5)

    async def repeat(self, per_second, action):
        while True:
            await asyncio.sleep(1 / per_second)
            if self.is_publishing:
                action()

    # Messages are sent in pairs: those of one publisher would otherwise be too far apart to swap.

    def send_readings(self):
        device = next(self.reading_turns)
        if device.is_online:
            for _ in range(2):
                # Random, because the log compresses its entries.
                samples = self.random.randbytes(READING_BYTES // 2).hex()
                device.report("reading", (*DASHBOARDS, HISTORIAN, DATABASE), samples=samples)

    def send(self, kind, consumers, **fields):
        device = self.random.choice(self.devices)
        if device.is_online:
            for _ in range(2):
                device.report(kind, consumers, **fields)

    def send_commands(self, device=None):
        device = device or self.random.choice(self.devices)
        if self.commander.is_online:
            for _ in range(2):
                self.commander.publish(device.topic_filter, [device.name])

    async def visit(self):
        app = App(self)
        self.apps.add(app)
        await app.run()
        self.apps.remove(app)

    def nap(self):
        """Takes a device offline, with or without DISCONNECT, and sends it commands meanwhile."""
        device = self.random.choice(self.devices)
        if device.is_idle:
            self.random.choice([device.leave, device.cut])(NAP_SECONDS)
            self.loop.call_later(NAP_SECONDS / 2, self.send_commands, device)

    def open_ledger(self):
        """Starts a new ledger with the connections that are open, and returns the previous one."""
        previous = self.ledger
        still_open = [each for each in previous.connections if each.ending is None]
        self.ledger = Ledger(monotonic(), connections=still_open)
        return previous

    def is_idle(self):
        return not self.apps and all(client.is_idle for client in self.residents)

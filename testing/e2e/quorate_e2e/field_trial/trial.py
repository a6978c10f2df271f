"""Plays one incident at a time, and offers the steps from which incidents are written."""

import os
import time
from contextlib import contextmanager
from time import monotonic

from quorate_e2e.cluster import log
from quorate_e2e.field_trial.judge import Judge
from quorate_e2e.field_trial.ledger import Harm
from quorate_e2e.field_trial.monitor import active_alarms
from quorate_e2e.field_trial.workload import LOST_SECONDS, StatusReader
from quorate_e2e.servers import run

# Undisturbed traffic before and after each incident.
CALM_SECONDS = 3
# For drains and rebalances. The guarantees assume spare CPU, and each move costs a login.
MOVES_PER_CPU_SECOND = 15
CUT_BATCH = 100
BACKLOG_PAIRS = 25
POLL_SECONDS = 0.25
# Some alarms cover the last minute.
PATIENCE_SECONDS = 120


class Trial:
    def __init__(self, deployment, workload, monitor, random, spared):
        """`spared` is a node that no incident stops, or None."""
        self.deployment = deployment
        self.nodes = deployment.cluster.nodes
        self.workload = workload
        self.monitor = monitor
        self.random = random
        self.spared = spared

    @property
    def ledger(self):
        return self.workload.ledger

    def warm_up(self):
        self.wait_until("all clients have connected", self.workload.is_idle)
        self.wait_until("the sinks have caught up", self.deployment.are_objects_empty)
        self.wait_until("no alarm is active", lambda: not self.alarms())
        if self.ledger.timeouts:
            raise TimeoutError(f"timed out waiting until {self.ledger.timeouts[0]}")
        self.workload.call(self.workload.open_ledger)

    def play(self, incident):
        """Returns the ledger of the incident. Between incidents, the clients are idle."""
        term = self.raft_term()
        self.ledger.start = monotonic()
        self.workload.is_publishing = True
        time.sleep(CALM_SECONDS)
        incident(self)
        time.sleep(CALM_SECONDS)
        self.workload.is_publishing = False
        self.wait_until("all clients are connected and answered", self.workload.is_idle)
        self.ledger.end = monotonic()

        self.wait_until("the queue and the sinks are empty", self.deployment.are_objects_empty)
        self.poll(self.has_all_arrived, LOST_SECONDS)
        self.read_statuses()
        self.ledger.remaining_alarms = self.alarms()
        self.ledger.elections = self.raft_term() - term
        ledger = self.workload.call(self.workload.open_ledger)
        load_balancer = self.deployment.load_balancer
        load_balancer.read_log()
        for connection in ledger.connections:
            connection.node = load_balancer.routes.get(connection.address)
        return ledger

    def has_all_arrived(self):
        self.ledger.deliveries.extend(self.deployment.take_deliveries())
        judge = Judge(self.ledger)
        return not any(judge.losses()) and not any(judge.missing_wills())

    def read_statuses(self):
        workload = self.workload
        reader = workload.call(StatusReader, workload)
        workload.call(workload.spawn, reader.run())
        self.poll(lambda: len(reader.statuses) == len(workload.devices), LOST_SECONDS)
        if reader.is_online:
            workload.call(reader.leave)
        self.ledger.retained_status = reader.statuses
        self.ledger.published_status = {device.name: device.status for device in workload.devices}

    def raft_term(self):
        return int(max(node.metric("quorate_raft_term") for node in self.nodes))

    def alarms(self):
        return {alarm for node in self.nodes for alarm in active_alarms(node)}

    def poll(self, condition, seconds=PATIENCE_SECONDS):
        """Returns whether the condition came true in time."""
        deadline = monotonic() + seconds
        while monotonic() < deadline:
            self.workload.check()
            self.monitor.check()
            if condition():
                return True
            time.sleep(POLL_SECONDS)
        return False

    # The steps of incidents.

    @contextmanager
    def harm(self, **fields):
        """Allows a `Harm` until the block has ended and its alarm has cleared.

        Then waits for the clients to be back. A harm that delays some lasts until they are.
        """
        harm = Harm(**fields, start=monotonic())
        self.ledger.harms.append(harm)
        yield
        self.wait_until(f"{harm.alarm} has cleared", lambda: harm.alarm not in self.alarms())
        away = {client for client in self.workload.residents if not client.is_idle}

        def are_back():
            away.difference_update([client for client in away if client.is_idle])
            return not away

        if not harm.delays:
            harm.end = monotonic()
        self.wait_until("the clients are back", are_back)
        harm.end = min(harm.end, monotonic())
        start = self.ledger.start
        log(
            f"  harm from {harm.start - start:.2f} to {harm.end - start:.2f} s, alarm: {harm.alarm}"
        )

    def wait_until(self, description, condition):
        """A timeout fails the incident, which continues so that the other checks can say why."""
        if not self.poll(condition):
            self.ledger.timeouts.append(description)

    def expect(self, description, holds):
        """Checks that a change is in force."""
        if not holds:
            self.ledger.missing_effects.append(description)

    def expect_refusal(self, user, secret):
        for node in self.nodes:
            is_refused = self.deployment.refuses(node, user, secret)
            self.expect(f"{node.name} refuses the old credentials of {user}", is_refused)

    def administer(self, *command, stdin=""):
        """Runs a command on any node. Without a terminal, it fails if it needs confirmation."""
        run(self.random.choice(self.nodes).command(*command), input=stdin)

    def remedy(self, *command):
        """Like `administer`, but after a failure the incident goes on to show what it costs."""
        try:
            self.administer(*command)
        except RuntimeError as error:
            self.expect(f"`{' '.join(command)}` succeeds: {str(error).splitlines()[0]}", False)

    @contextmanager
    def absence(self, backend):
        """Keeps a backend offline during the block, with a backlog in its session."""
        workload = self.workload
        self.wait_until(f"{backend.name} is online", lambda: backend.is_online)
        workload.call(backend.leave)
        self.wait_until(f"{backend.name} has left", backend.closed.is_set)
        for _ in range(BACKLOG_PAIRS):
            workload.call(workload.send_commands, backend)
        self.wait_until("the backlog is stored", lambda: workload.commander.is_idle)
        yield
        workload.call(workload.spawn, backend.run())
        self.wait_until(f"{backend.name} is back", lambda: backend.is_online)

    def wait_for_alarm(self, alarm):
        now = monotonic()
        self.poll(lambda: any(seen == alarm and when > now for when, seen in self.ledger.alarms))

    def stoppable_nodes(self):
        nodes = [node for node in self.nodes if node is not self.spared]
        return self.random.sample(nodes, len(nodes))

    def some_devices(self, share):
        devices = self.workload.devices
        return self.random.sample(devices, round(len(devices) * share))

    def start_node(self, node):
        deployment = self.deployment
        deployment.cluster.start([node], deployment.wrapper)
        self.wait_until(f"HAProxy uses {node.name}", lambda: deployment.load_balancer.uses(node))

    def move_clients(self, node, *command):
        rate = MOVES_PER_CPU_SECOND * min(len(os.sched_getaffinity(0)), len(self.nodes))
        outcome = run(node.command(*command, f"--rate={rate}"))
        log(f"  {outcome.splitlines()[0]}")

    def drain(self, node):
        self.move_clients(node, "node", "drain")

    def rebalance(self):
        with self.harm(moves_clients=True, alarm=None):
            self.move_clients(self.nodes[0], "cluster", "rebalance")

    def cut(self, clients, seconds):
        """Breaks connections. Each client returns after a random time in the range `seconds`."""

        def cut_batch(batch):
            for client in batch:
                absence = self.random.uniform(*seconds)
                if client.is_online:
                    client.cut(absence)

        # In batches, so that the loop keeps serving the bystanders.
        for first in range(0, len(clients), CUT_BATCH):
            self.workload.call(cut_batch, clients[first : first + CUT_BATCH])

"""Decides from a ledger whether an incident has hurt a bystander."""

from collections import defaultdict
from dataclasses import dataclass
from enum import Enum
from statistics import median
from typing import NamedTuple

from quorate_e2e.field_trial.ledger import (
    DATABASE,
    NEVER,
    QUEUE,
    QUEUE_WORKERS,
    REGISTRY,
    WEBHOOK,
    Ending,
    Fault,
    Operation,
)

# The availability table of docs/guarantees.md in seconds, for nodes with both roles and messages
# that must be stored. It has no limit on deliveries: ours leave time for a sink or a queue's jobs
# to move to another node.
LIMITS = {
    Fault.PLANNED_STOP: {
        Operation.PUBLISH: 0.25,
        Operation.CONNECT: 0.25,
        Operation.SUBSCRIBE: 0.25,
        Operation.DELIVERY: 5,
    },
    Fault.NODE_FAILURE: {
        Operation.PUBLISH: 1.5,
        Operation.CONNECT: 2,
        Operation.SUBSCRIBE: 2,
        Operation.DELIVERY: 5,
    },
}
# The table has no rows for these. Overload may cost a bystander no more than a failed node.
LIMITS[Fault.NONE] = LIMITS[Fault.PLANNED_STOP] | {Operation.DELIVERY: 2}
LIMITS[Fault.OVERLOAD] = LIMITS[Fault.NODE_FAILURE]
LIMITS[Fault.SLOW_PUBLISHER] = LIMITS[Fault.NONE] | {Operation.DELIVERY: 1}
# A node has this long to commit a DISCONNECT. If it fails sooner, the will may be published.
DISCONNECT_SECONDS = 2
# Alarms are derived from samples, and can outlast their cause by a few of them.
ALARM_LAG_SECONDS = 6
# During an abuse, a replay may take this many times the quiet median. If most do, one may also
# take the outlier's time, because the trial shares the CPUs.
REPLAY_RATIO = 3
REPLAY_OUTLIER_SECONDS = 1
# A machine that stalls for this long can cost a healthy node its lease.
STARVED_SECONDS = 1
STARVED_SHARE = 0.2


class Verdict(Enum):
    """The value is the exit code."""

    PASSED = 0
    FAILED = 1
    INCONCLUSIVE = 3


class Finding(NamedTuple):
    check: str
    text: str
    verdict: Verdict = Verdict.FAILED


@dataclass(slots=True)
class Wait:
    operation: Operation
    party: str
    start: float
    end: float
    seconds: float
    is_excused: bool


def worst(verdicts):
    order = [Verdict.PASSED, Verdict.INCONCLUSIVE, Verdict.FAILED]
    return max(verdicts, key=order.index, default=Verdict.PASSED)


def covered(periods, start, end):
    """The seconds from `start` to `end` that lie in at least one of the periods."""
    total = 0
    for first, last in sorted(periods):
        first = max(first, start)
        last = min(last, end)
        if first < last:
            total += last - first
            start = last
    return total


def replay_seconds(phase):
    return median(replay.end - replay.start for replay in phase.replays)


class Judge:
    def __init__(self, ledger):
        self.ledger = ledger
        # By consumer and number, when each copy arrived. Ordered by the first copies.
        self.arrivals = {}
        for consumer, number, time in ledger.deliveries:
            self.arrivals.setdefault((consumer, number), []).append(time)
        self.connections = defaultdict(list)
        for connection in ledger.connections:
            self.connections[connection.client].append(connection)
        self.owed = {
            (consumer, message.number): message
            for message in ledger.messages
            for consumer in message.consumers
            if self.is_owed(message, consumer)
        }

    def findings(self):
        safety = [
            *self.losses(),
            *self.strays(),
            *self.reorderings(),
            *self.missing_wills(),
            *self.wrong_statuses(),
            *(Finding("stuck", f"waited in vain until {text}") for text in self.ledger.timeouts),
            *(Finding("effect", f"expected that {text}") for text in self.ledger.missing_effects),
        ]
        # A starved machine is a fault of all nodes, which can cause any of these.
        service = [
            *self.duplicates(),
            *self.wrong_wills(),
            *self.refusals(),
            *self.disconnects(),
            *self.delays(),
            *self.slow_replays(),
            *self.unhealthy_nodes(),
            *self.wrong_alarms(),
        ]
        longest, share = self.noise()
        if longest > STARVED_SECONDS or share > STARVED_SHARE:
            service.append(Finding("starved", "the machine is too busy for the trial"))
            service = [finding._replace(verdict=Verdict.INCONCLUSIVE) for finding in service]
        return safety + service

    def noise(self):
        """The longest stall, and the share of the time without overload that stalls took."""
        start, end, stalls = self.ledger.start, self.ledger.end, self.ledger.stalls
        longest = max((covered([stall], start, end) for stall in stalls), default=0)
        harms = self.ledger.harms
        overloads = [(harm.start, harm.end) for harm in harms if harm.fault == Fault.OVERLOAD]
        overloaded = covered(overloads, start, end)
        stalled = covered(stalls + overloads, start, end) - overloaded
        return longest, stalled / (end - start - overloaded)

    def harms(self, start, end):
        return [harm for harm in self.ledger.harms if harm.start <= end and start <= harm.end]

    def is_hit(self, node, start, end):
        return node is not None and any(harm.node == node for harm in self.harms(start, end))

    def limit(self, operation, start, end):
        faults = [harm.fault for harm in self.harms(start, end)] or [Fault.NONE]
        return max(LIMITS[fault][operation] for fault in faults)

    def at(self, time):
        return f"at {time - self.ledger.start:.2f} s"

    def describe(self, message):
        return f"message {message.number} on {message.topic}, sent {self.at(message.sent)}"

    def is_owed(self, message, consumer):
        if message.acknowledged == NEVER:
            return False
        connections = self.connections[consumer]
        if all(connection.is_persistent for connection in connections):
            return True
        limit = self.limit(Operation.DELIVERY, message.sent, message.acknowledged)
        return any(
            connection.subscribed <= message.sent
            and message.acknowledged + limit < connection.closed
            for connection in connections
        )

    def losses(self):
        missed_by = defaultdict(list)
        for consumer, number in self.owed.keys() - self.arrivals.keys():
            missed_by[number].append(consumer)
        for message in self.ledger.messages:
            if consumers := missed_by.get(message.number):
                names = ", ".join(sorted(consumers))
                yield Finding("lost", f"{self.describe(message)}, never reached {names}")
        for connection in self.ledger.connections:
            if connection.has_lost_session and connection.accepted >= self.ledger.start:
                yield Finding("lost", f"the session of {connection.client}")

    def strays(self):
        messages = {message.number: message for message in self.ledger.messages}
        for consumer, number in self.arrivals:
            if number in messages and consumer not in messages[number].consumers:
                yield Finding("stray", f"{consumer} got {self.describe(messages[number])}")

    def reorderings(self):
        latest = defaultdict(int)
        for consumer, number in self.arrivals:
            message = self.owed.get((consumer, number))
            if message is None or consumer == QUEUE:
                continue
            flow = (consumer, message.publisher)
            if number < latest[flow]:
                text = f"{consumer} got {latest[flow]} before {self.describe(message)}"
                yield Finding("order", text)
            latest[flow] = max(latest[flow], number)

    def may_repeat(self, consumer, first, last):
        """Whether the consumer's acknowledgement of the first copy can have been lost."""
        harms = self.harms(first, last)
        if consumer == DATABASE:
            # Its primary key is the message ID, which all copies must share.
            return False
        if any(harm.fault == Fault.NODE_FAILURE for harm in harms):
            return True
        if consumer == WEBHOOK:
            return any(harm.node or WEBHOOK in harm.delays for harm in harms)
        clients = QUEUE_WORKERS if consumer == QUEUE else [consumer]
        closes = (each.closed for client in clients for each in self.connections[client])
        return any(first <= closed <= last for closed in closes)

    def duplicates(self):
        for (consumer, number), message in self.owed.items():
            times = self.arrivals.get((consumer, number), [])
            is_repeated = len(times) > message.transmissions
            if is_repeated and not self.may_repeat(consumer, times[0], times[-1]):
                text = f"{consumer} got {len(times)} copies of {self.describe(message)}"
                yield Finding("duplicate", text)

    def wills(self):
        """Yields each accepted connection that has a will, and when that will arrived."""
        for connection in self.ledger.connections:
            if connection.will is not None and connection.accepted != NEVER:
                yield connection, self.arrivals.get((REGISTRY, connection.will), [])

    def missing_wills(self):
        for connection, times in self.wills():
            if connection.ending not in (None, Ending.LEFT) and not times:
                yield Finding("will", f"none for {connection.client} {self.at(connection.closed)}")

    def wrong_wills(self):
        for connection, times in self.wills():
            if not times:
                continue
            will = f"that of {connection.client} {self.at(times[0])}"
            closed = connection.closed
            if connection.ending is None:
                yield Finding("will", f"{will} was published while it was connected")
            if connection.ending == Ending.LEFT:
                # The broker may have closed the connection before the DISCONNECT arrived.
                may_be_moved = any(harm.moves_clients for harm in self.harms(closed, closed))
                is_hit = self.is_hit(connection.node, closed, closed + DISCONNECT_SECONDS)
                if not may_be_moved and not is_hit:
                    yield Finding("will", f"{will} followed a clean DISCONNECT")
            if len(times) > 1 and not self.may_repeat(REGISTRY, times[0], times[-1]):
                yield Finding("will", f"{will} was published {len(times)} times")

    def wrong_statuses(self):
        devices = {connection.will: connection.client for connection, _ in self.wills()}
        wills = set(devices)
        devices |= {message.number: message.publisher for message in self.ledger.messages}
        last_seen = {}
        for consumer, number, time in self.ledger.deliveries:
            if consumer != REGISTRY or number not in devices:
                continue
            device = devices[number]
            if number in wills and device in last_seen:
                later = (each.will for each in self.connections[device] if each.will > number)
                if last_seen[device] >= min(later, default=NEVER):
                    text = f"that of {device} {self.at(time)} followed its next connection's status"
                    yield Finding("will", text)
            wills.discard(number)
            last_seen[device] = number
        for device, published in self.ledger.published_status.items():
            retained = self.ledger.retained_status.get(device)
            if retained != published:
                yield Finding("status", f"{device} published {published}; {retained} is retained")
            elif last_seen.get(device, retained) != retained:
                text = f"{retained} is retained for {device}; {REGISTRY} has {last_seen[device]}"
                yield Finding("status", text)

    def refusals(self):
        for request in self.ledger.requests:
            connection = request.connection
            if request.refusal and not self.is_hit(connection.node, request.sent, request.answered):
                what = f"{request.operation.name} of {connection.client} {self.at(request.sent)}"
                yield Finding("refused", f"{what} by {connection.node}: {request.refusal}")

    def disconnects(self):
        for connection in self.ledger.connections:
            if connection.ending not in (Ending.MOVED, Ending.DROPPED):
                continue
            closed = connection.closed
            harms = self.harms(closed, closed)
            if self.is_hit(connection.node, closed, closed):
                continue
            if any(connection.client in harm.disconnects for harm in harms):
                continue
            if connection.ending == Ending.MOVED and any(harm.moves_clients for harm in harms):
                continue
            what = f"{connection.client} {self.at(closed)} by {connection.node}"
            yield Finding("disconnected", f"{what}: {connection.reason}")

    def waits(self):
        for request in self.ledger.requests:
            connection = request.connection
            start = request.sent
            end = min(request.answered, connection.closed)
            is_named = any(connection.client in harm.delays for harm in self.harms(start, end))
            is_excused = is_named or self.is_hit(connection.node, start, end)
            party = f"{connection.client} on {connection.node}"
            yield Wait(request.operation, party, start, end, end - start, is_excused)
        for (consumer, number), message in self.owed.items():
            if (consumer, number) not in self.arrivals:
                continue
            start = message.acknowledged
            end = max(start, self.arrivals[consumer, number][0])
            online = [(each.accepted, each.closed) for each in self.connections[consumer]]
            seconds = covered(online, start, end) if online else end - start
            is_excused = any(
                consumer in harm.delays or message.publisher in harm.holds_up
                for harm in self.harms(start, end)
            )
            yield Wait(Operation.DELIVERY, consumer, start, end, seconds, is_excused)

    def delays(self):
        for wait in sorted(self.waits(), key=lambda wait: -wait.seconds):
            limit = self.limit(wait.operation, wait.start, wait.end)
            if wait.is_excused or wait.seconds <= limit:
                continue
            noise = covered(self.ledger.stalls, wait.start, wait.end)
            yield Finding(
                f"late {wait.operation.name}",
                f"{wait.party} waited {wait.seconds:.2f} s {self.at(wait.start)} "
                f"(limit {limit} s, noise {noise:.2f} s)",
                Verdict.FAILED if wait.seconds - noise > limit else Verdict.INCONCLUSIVE,
            )

    def p99(self, operation, phase):
        """That of the bystanders' waits that began in the phase."""
        seconds = sorted(
            wait.seconds
            for wait in self.waits()
            if wait.operation == operation
            and not wait.is_excused
            and phase.start <= wait.start < phase.end
        )
        return seconds[len(seconds) * 99 // 100] if seconds else 0

    def comparisons(self):
        """Yields the name of each measure, its quiet value and its value during the abuse."""
        quiet = self.ledger.quiet
        abuse = self.ledger.abuse
        if abuse is None:
            return
        yield "replay", replay_seconds(quiet), replay_seconds(abuse)
        for operation in (Operation.PUBLISH, Operation.DELIVERY):
            yield f"{operation.name} p99", self.p99(operation, quiet), self.p99(operation, abuse)

    def slow_replays(self):
        if self.ledger.abuse is None:
            return
        limit = REPLAY_RATIO * replay_seconds(self.ledger.quiet)
        if replay_seconds(self.ledger.abuse) <= limit:
            limit = max(limit, REPLAY_OUTLIER_SECONDS)
        for start, end in self.ledger.abuse.replays:
            if end - start <= limit:
                continue
            noise = covered(self.ledger.stalls, start, end)
            yield Finding(
                "late replay",
                f"took {end - start:.2f} s or more {self.at(start)} "
                f"(limit {limit:.2f} s, noise {noise:.2f} s)",
                Verdict.FAILED if end - start - noise > limit else Verdict.INCONCLUSIVE,
            )

    def unhealthy_nodes(self):
        for time, node, error in self.ledger.failed_probes:
            if not self.is_hit(node, time, time):
                yield Finding("unready", f"{node} {self.at(time)}: {error}")
        if self.ledger.elections and not any(harm.node for harm in self.ledger.harms):
            yield Finding("election", "the Raft term rose, although no node was hit")

    def names(self, alarm, user):
        summaries = self.ledger.summaries
        return any(seen == alarm and f'user "{user}"' in text for seen, text in summaries)

    def wrong_alarms(self):
        seen = self.ledger.alarms
        for harm in self.ledger.harms:
            fired = {alarm for time, alarm in seen if harm.start <= time <= harm.end}
            if harm.alarm and harm.alarm not in fired:
                yield Finding("alarm", f"{harm.alarm} did not fire")
            elif harm.culprit and not self.names(harm.alarm, harm.culprit):
                yield Finding("alarm", f"{harm.alarm} did not name {harm.culprit}")
        unexpected = {}
        for time, alarm in seen:
            harms = self.harms(time - ALARM_LAG_SECONDS, time)
            if not any(harm.explains(alarm) for harm in harms):
                unexpected.setdefault(alarm, time)
        for alarm, time in unexpected.items():
            yield Finding("alarm", f"{alarm} was active without a cause {self.at(time)}")
        for alarm in self.ledger.remaining_alarms:
            yield Finding("alarm", f"{alarm} did not clear")

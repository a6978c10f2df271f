"""The field trial's checks, on scripted ledgers."""

import pytest

from quorate_e2e.field_trial import resources
from quorate_e2e.field_trial.judge import Judge, Verdict, covered, worst
from quorate_e2e.field_trial.ledger import (
    DATABASE,
    NEVER,
    QUEUE,
    REGISTRY,
    WEBHOOK,
    Alarm,
    Connection,
    Delivery,
    Ending,
    Fault,
    Harm,
    Ledger,
    Message,
    Operation,
    Phase,
    Replay,
    Request,
    Stall,
)

DOWN = Alarm("node_down", "core1")


class Script(Ledger):
    """A ledger of 100 s, in which any harm lasts from 10 to 20 s."""

    def harm(self, alarm=None, **fields):
        self.harms.append(Harm(alarm=alarm, start=10, end=20, **fields))

    def kill_core1(self):
        self.harm(node="core1", fault=Fault.NODE_FAILURE)

    def connect(self, client="device", at=0, node="core2", is_persistent=True, **fields):
        fields |= {"node": node, "accepted": at, "subscribed": at}
        self.connections.append(Connection(client, is_persistent, at, **fields))
        return self.connections[-1]

    def request(self, sent, answered, node="core2", refusal=None):
        connection = self.connect(node=node)
        self.requests.append(Request(Operation.PUBLISH, connection, sent, answered, refusal))

    def publish(self, number, consumer, at=15, publisher="device"):
        self.messages.append(Message(number, publisher, "topic", [consumer], at, at, 1))
        return self.messages[-1]

    def deliver(self, consumer, *numbers, at=15):
        self.deliveries += [Delivery(consumer, number, at) for number in numbers]

    def checks(self, verdict=Verdict.FAILED):
        return [each.check for each in Judge(self).findings() if each.verdict == verdict]

    def verdict(self):
        return worst(finding.verdict for finding in Judge(self).findings())


@pytest.fixture
def script():
    return Script(start=0, end=100)


@pytest.mark.parametrize("consumer", [DATABASE, WEBHOOK, QUEUE, "device"])
def test_neither_harm_nor_noise_excuses_a_loss(script, consumer):
    script.kill_core1()
    script.harm(delays={consumer}, disconnects={consumer})
    script.stalls.append(Stall(0, 100))
    script.connect(node="core1", closed=11, ending=Ending.DROPPED)
    script.publish(1, consumer)
    assert script.checks() == ["lost"]
    assert script.verdict() == Verdict.FAILED


def test_unacknowledged_message_is_not_owed(script):
    script.publish(1, QUEUE).acknowledged = NEVER
    assert script.verdict() == Verdict.PASSED


@pytest.mark.parametrize(("at", "checks"), [(29, []), (31, ["lost"]), (39, []), (41, [])])
def test_clean_session_is_owed_messages_while_it_is_subscribed(script, at, checks):
    script.connect("dashboard", at=30, is_persistent=False, closed=40, ending=Ending.LEFT)
    script.publish(1, "dashboard", at)
    assert script.checks() == checks


def test_change_that_is_not_in_force_fails(script):
    script.missing_effects.append("core1 refuses the old password")
    assert script.checks() == ["effect"]


def test_lost_session_fails(script):
    script.connect(has_lost_session=True)
    assert script.checks() == ["lost"]


def test_message_for_another_consumer_fails(script):
    script.publish(1, "device")
    script.deliver("device", 1)
    script.deliver("other", 1)
    assert script.checks() == ["stray"]


@pytest.mark.parametrize(
    ("consumer", "publisher", "checks"),
    [(WEBHOOK, "device", ["order"]), (WEBHOOK, "other", []), (QUEUE, "device", [])],
)
def test_order_holds_for_each_publisher_except_in_the_queue(script, consumer, publisher, checks):
    script.publish(1, consumer)
    script.publish(2, consumer, publisher=publisher)
    script.deliver(consumer, 2, 1)
    assert script.checks() == checks


@pytest.mark.parametrize(
    ("consumer", "at", "transmissions", "checks"),
    [
        (WEBHOOK, 15, 1, []),
        (WEBHOOK, 25, 1, ["duplicate"]),
        (QUEUE, 25, 1, ["duplicate"]),
        (DATABASE, 15, 1, ["duplicate"]),
        (DATABASE, 15, 2, []),
    ],
)
def test_duplicate_needs_a_cause(script, consumer, at, transmissions, checks):
    script.kill_core1()
    script.publish(1, consumer, at).transmissions = transmissions
    script.deliver(consumer, 1, 1, at=at)
    assert script.checks() == checks


@pytest.mark.parametrize(
    ("node", "sent", "answered", "verdict"),
    [
        ("core2", 10, 11.4, Verdict.PASSED),
        ("core2", 10, 11.6, Verdict.FAILED),
        ("core1", 10, 15, Verdict.PASSED),
        ("core1", 21, 21.3, Verdict.FAILED),
        ("core2", 10, NEVER, Verdict.FAILED),
    ],
)
def test_fault_raises_the_limit_only_while_it_lasts(script, node, sent, answered, verdict):
    script.kill_core1()
    script.request(sent, answered, node)
    assert script.verdict() == verdict


@pytest.mark.parametrize(
    ("stall", "verdict"),
    [((5, 5.3), Verdict.INCONCLUSIVE), ((5, 5.1), Verdict.FAILED), ((6, 6.9), Verdict.FAILED)],
)
def test_noise_never_makes_a_late_answer_pass(script, stall, verdict):
    script.request(5, 5.5)
    script.stalls.append(Stall(*stall))
    assert script.verdict() == verdict


@pytest.mark.parametrize("stalls", [[Stall(5, 7)], [Stall(n, n + 0.3) for n in range(100)]])
def test_starved_run_is_inconclusive(script, stalls):
    script.stalls = stalls
    assert script.verdict() == Verdict.INCONCLUSIVE


def test_overload_is_not_starvation_but_has_limits(script):
    script.end = 30
    script.harm(fault=Fault.OVERLOAD)
    script.stalls = [Stall(n, n + 0.9) for n in range(10, 20)]
    assert script.verdict() == Verdict.PASSED
    script.request(10, 12)
    assert script.verdict() == Verdict.INCONCLUSIVE


def test_overlapping_stalls_count_once():
    assert covered([(2, 5), (0, 3), (3, 4), (8, 20)], 1, 10) == 6


@pytest.mark.parametrize(("consumer", "checks"), [(DATABASE, []), (WEBHOOK, ["late DELIVERY"])])
def test_only_the_named_consumer_may_wait(script, consumer, checks):
    script.harm(delays={DATABASE})
    script.publish(1, consumer)
    script.deliver(consumer, 1, at=19)
    assert script.checks() == checks


@pytest.mark.parametrize(("arrival", "checks"), [(51, []), (53, ["late DELIVERY"])])
def test_delivery_is_timed_only_while_its_consumer_is_connected(script, arrival, checks):
    script.connect(at=50)
    script.publish(1, "device")
    script.deliver("device", 1, at=arrival)
    assert script.checks() == checks


@pytest.mark.parametrize(
    ("node", "at", "may_fail"), [("core1", 15, True), ("core1", 21, False), ("core2", 15, False)]
)
def test_only_the_node_that_is_hit_may_fail(script, node, at, may_fail):
    script.kill_core1()
    script.request(at, at, node, refusal="Server busy")
    script.connect(node=node, closed=at, ending=Ending.DROPPED)
    script.failed_probes.append((at, node, "not ready"))
    assert script.checks() == ([] if may_fail else ["refused", "disconnected", "unready"])


def test_rebalance_may_move_clients_but_not_drop_them(script):
    script.harm(moves_clients=True)
    script.connect(closed=15, ending=Ending.MOVED)
    assert script.checks() == []
    script.connect(node=None, closed=15, ending=Ending.DROPPED)
    assert script.checks() == ["disconnected"]


def test_election_needs_a_node_fault(script):
    script.elections = 1
    assert script.checks() == ["election"]
    script.kill_core1()
    assert script.checks() == []


@pytest.mark.parametrize(
    ("ending", "closed", "copies", "checks"),
    [
        (Ending.CUT, 5, 0, ["will"]),
        (Ending.CUT, 5, 1, []),
        (Ending.CUT, 5, 2, ["will"]),
        (Ending.DROPPED, 10, 2, []),
        (Ending.LEFT, 5, 0, []),
        (Ending.LEFT, 5, 1, ["will"]),
        (Ending.LEFT, 9.9, 1, []),
        (None, NEVER, 1, ["will"]),
    ],
)
def test_will_is_published_once_if_it_is_due(script, ending, closed, copies, checks):
    script.kill_core1()
    script.connect(node="core1", will=1, closed=closed, ending=ending)
    script.deliver(REGISTRY, *[1] * copies, at=min(closed, 15))
    assert script.checks() == checks


@pytest.mark.parametrize(
    ("arrivals", "retained", "checks"),
    [
        ([1, 3], 3, []),
        ([1, 3, 1, 3], 3, []),
        ([1, 3], 1, ["status"]),
        ([1, 3, 1], 3, ["status"]),
        ([3, 1], 3, ["will", "status"]),
    ],
)
def test_status_of_the_next_connection_replaces_the_will(script, arrivals, retained, checks):
    script.kill_core1()
    script.connect(will=1, closed=14, ending=Ending.CUT)
    script.connect(at=15, will=2)
    script.publish(3, REGISTRY)
    script.deliver(REGISTRY, *arrivals)
    script.published_status["device"] = 3
    script.retained_status["device"] = retained
    assert script.checks() == checks


@pytest.mark.parametrize(
    ("seen", "remaining", "failures"),
    [
        ([(15, DOWN), (15, Alarm("slow_responses", "core2"))], [], 0),
        ([], [], 1),
        ([(15, Alarm("node_down", "core2"))], [], 2),
        ([(5, DOWN), (15, DOWN)], [], 1),
        ([(15, DOWN), (40, DOWN)], [], 1),
        ([(15, DOWN)], [DOWN], 1),
    ],
)
def test_alarm_names_the_cause_and_clears(script, seen, remaining, failures):
    script.harm(alarm=DOWN, side_alarms=[Alarm("slow_responses")])
    script.alarms = seen
    script.remaining_alarms = remaining
    assert script.checks() == ["alarm"] * failures


@pytest.mark.parametrize(("user", "checks"), [("rogue", []), ("device", ["alarm"])])
def test_alarm_names_the_culprit(script, user, checks):
    alarm = Alarm("object_dropping", "stream recent")
    script.harm(alarm=alarm, culprit="rogue")
    script.alarms = [(15, alarm)]
    script.summaries = {(alarm, f'90% of its messages are from user "{user}"')}
    assert script.checks() == checks


@pytest.mark.parametrize(("seconds", "checks"), [(1.5, []), (2, ["late replay"])])
def test_abuse_is_compared_with_the_quiet_phase(script, seconds, checks):
    script.quiet = Phase(0, 10, [Replay(1, 1.5)])
    script.abuse = Phase(10, 20, [Replay(11, 11 + seconds)])
    script.request(5, 5.0625)
    script.request(15, 15.125)
    assert script.checks() == checks
    replay, publish, _ = Judge(script).comparisons()
    assert replay == ("replay", 0.5, seconds)
    assert publish == ("PUBLISH p99", 0.0625, 0.125)


@pytest.mark.parametrize(
    ("values", "has_grown"),
    [([50, 90, 100, 100, 105, 100], False), ([100, 110, 120, 130, 140, 150], True)],
)
def test_leak_is_told_from_warming_up(values, has_grown):
    [peaks] = resources.peaks([{("core1", "memory MB"): value} for value in values]).values()
    assert resources.has_grown("memory MB", *peaks) == has_grown


@pytest.mark.parametrize(("publisher", "checks"), [("rogue", []), ("device", ["late DELIVERY"])])
def test_beside_a_slow_publisher_others_wait_at_most_a_second(script, publisher, checks):
    script.harm(holds_up={"rogue"}, fault=Fault.SLOW_PUBLISHER)
    script.publish(1, WEBHOOK, publisher=publisher)
    script.deliver(WEBHOOK, 1, at=16.5)
    assert script.checks() == checks

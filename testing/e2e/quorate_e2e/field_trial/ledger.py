"""What happened during one incident, and whom it was allowed to hurt.

Times are in seconds of `time.monotonic`. What has not happened has the time `NEVER`.
"""

import math
from collections.abc import Collection
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

NEVER = math.inf

# Consumers with rules of their own. Any other consumer is named by its client ID.
QUEUE = "queue"
DATABASE = "database"
WEBHOOK = "webhook"
REGISTRY = "registry"
QUEUE_WORKERS = ("worker-0", "worker-1", "worker-2")


class Operation(Enum):
    # Includes the load balancer and the TLS handshake.
    CONNECT = auto()
    SUBSCRIBE = auto()
    PUBLISH = auto()
    # From the PUBACK to the arrival, without the time for which the consumer was disconnected.
    DELIVERY = auto()


class Fault(Enum):
    """Selects the limits on delays."""

    NONE = auto()
    PLANNED_STOP = auto()
    NODE_FAILURE = auto()
    # The incident itself uses up the CPUs.
    OVERLOAD = auto()
    # One publisher has a burst or a bad message in a sink.
    SLOW_PUBLISHER = auto()


class Ending(Enum):
    # The client sent DISCONNECT.
    LEFT = auto()
    # The client closed its socket without DISCONNECT.
    CUT = auto()
    # The broker sent DISCONNECT with the reason Use Another Server.
    MOVED = auto()
    # The broker or the load balancer ended or refused it in any other way.
    DROPPED = auto()


class Alarm(NamedTuple):
    name: str
    # Its subject, such as "sink database", or else its node.
    about: str | None = None

    def __str__(self):
        return f"{self.name} ({self.about})" if self.about else self.name


@dataclass(kw_only=True)
class Harm:
    """What an incident may do for a time. All that it does not name is a bystander.

    No harm excuses a lost or reordered message.
    """

    # The alarm that must name the cause, or None if an operator has nothing to do.
    alarm: Alarm | None
    # The user that the alarm's summary must name.
    culprit: str | None = None
    # Other alarms that may fire. One without `about` may be about anything.
    side_alarms: Collection[Alarm] = ()
    fault: Fault = Fault.NONE
    # The node that may be unready, and may delay, refuse and drop its connections.
    node: str | None = None
    # The clients and consumers that may wait.
    delays: Collection[str] = ()
    # The publishers whose messages may be delivered late.
    holds_up: Collection[str] = ()
    # The clients that the broker may disconnect.
    disconnects: Collection[str] = ()
    # Whether any client may be told to use another server.
    moves_clients: bool = False
    start: float = NEVER
    end: float = NEVER

    def explains(self, alarm):
        return alarm in (self.alarm, *self.side_alarms) or Alarm(alarm.name) in self.side_alarms


@dataclass(slots=True, eq=False)
class Connection:
    """One attempt to connect, and what became of it."""

    client: str
    is_persistent: bool
    opened: float
    # The client's IP:PORT, by which the load balancer's log gives `node`.
    address: str | None = None
    node: str | None = None
    # The number in its will.
    will: int | None = None
    accepted: float = NEVER
    subscribed: float = NEVER
    closed: float = NEVER
    ending: Ending | None = None
    reason: str = ""
    has_lost_session: bool = False


@dataclass(slots=True)
class Request:
    operation: Operation
    connection: Connection
    sent: float
    answered: float = NEVER
    refusal: str | None = None


@dataclass(slots=True)
class Message:
    # Unique among messages and wills, and ascending in the order in which they were created.
    number: int
    publisher: str
    topic: str
    consumers: Collection[str]
    sent: float
    acknowledged: float = NEVER
    transmissions: int = 0


class Delivery(NamedTuple):
    consumer: str
    number: int
    time: float


class Stall(NamedTuple):
    """A time in which the trial itself waited for a CPU or the disk."""

    start: float
    end: float


class Replay(NamedTuple):
    """A backend's reading of a whole stream. One that was given up counts until then."""

    start: float
    end: float


@dataclass
class Phase:
    """A period in which a backend replayed the same stream again and again."""

    start: float
    end: float = NEVER
    replays: list[Replay] = field(default_factory=list)


@dataclass
class Ledger:
    start: float
    # When the traffic stopped. Acknowledgements and deliveries can be later.
    end: float = NEVER
    harms: list[Harm] = field(default_factory=list)
    connections: list[Connection] = field(default_factory=list)
    requests: list[Request] = field(default_factory=list)
    messages: list[Message] = field(default_factory=list)
    # In the order of their arrival at each consumer.
    deliveries: list[Delivery] = field(default_factory=list)
    # By device, the number of the status that it published last, and of the one that is retained.
    published_status: dict[str, int] = field(default_factory=dict)
    retained_status: dict[str, int] = field(default_factory=dict)
    # The time, node and error of each probe that failed.
    failed_probes: list[tuple[float, str, str]] = field(default_factory=list)
    # Each time at which an alarm was seen, and the alarms that were active at the end.
    alarms: list[tuple[float, Alarm]] = field(default_factory=list)
    remaining_alarms: Collection[Alarm] = ()
    summaries: set[tuple[Alarm, str]] = field(default_factory=set)
    # Only an incident with an abuse has these.
    quiet: Phase | None = None
    abuse: Phase | None = None
    elections: int = 0
    stalls: list[Stall] = field(default_factory=list)
    # The conditions for which the trial waited in vain.
    timeouts: list[str] = field(default_factory=list)
    # What a successful command should have brought about, but did not.
    missing_effects: list[str] = field(default_factory=list)

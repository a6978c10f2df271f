"""What `update-page` measures: the loads of the comparison, and the command of each section."""

from typing import NamedTuple


class Metric(NamedTuple):
    """A field of the report of quorate-bench. Lower is better."""

    title: str
    key: str
    unit: str
    factor: float = 1


class Load(NamedTuple):
    title: str
    scenario: str
    metrics: list
    # The metrics that the README shows too.
    headlines: list = []


IDLE_SECONDS = 15
# A node returns freed memory every 5 s. What its start has freed would offset what clients take.
WAIT_SECONDS = 8

CPU = Metric("CPU per message", "broker_cpu_s_per_million", "µs")
ELAPSED = Metric("Time per message", "us_per_delivery", "µs")
P50 = Metric("Median latency", "latency_p50_us", "ms", 1e-3)
P99 = Metric("p99 latency", "latency_p99_us", "ms", 1e-3)
P999 = Metric("p99.9 latency", "latency_p999_us", "ms", 1e-3)
MEMORY = Metric("Memory", "broker_resident_bytes", "MB", 1e-6)
WRITES = Metric("Disk writes per payload byte", "broker_written_per_payload_byte", "B")
IDLE_CPU = Metric("Share of a CPU", "broker_cpu_s", "%", 100 / IDLE_SECONDS)
IDLE_MEMORY = Metric("Memory", "broker_resident_after", "MB", 1e-6)
CLIENT_MEMORY = Metric("Memory per client", "broker_bytes_per_connection", "KB", 1e-3)
CONNECT_CPU = Metric("CPU per connect", "broker_cpu_us_per_connect", "µs")
FILTER_CPU = Metric("CPU per filter", "broker_cpu_us_per_subscribe", "µs")

FLEET = [
    Load("1,000 clean devices", "devices --devices 1000 --payload 200", [CPU, P50, P99]),
    Load(
        "1,000 persistent devices",
        "devices --devices 1000 --payload 200 --persistent",
        [CPU, P50, P99],
        headlines=[CPU, P99],
    ),
    Load("10,000 clean devices", "devices --payload 200", [CPU, P50, P99, MEMORY], [CPU, P99]),
    Load(
        "10,000 persistent devices",
        "devices --payload 200 --persistent",
        [CPU, P50, P99, MEMORY, WRITES],
    ),
]
IDLE = [
    Load(
        "Idle",
        f"idle --connections 1 --hold {IDLE_SECONDS} --wait {WAIT_SECONDS}",
        [IDLE_CPU, IDLE_MEMORY],
        headlines=[IDLE_CPU, IDLE_MEMORY],
    ),
    Load(
        "15,000 idle subscribers",
        f"idle --subscribe --hold 0 --wait {WAIT_SECONDS}",
        [CLIENT_MEMORY],
        headlines=[CLIENT_MEMORY],
    ),
]
SATURATION = [
    Load("Saturated fan-in, QoS 0", "fan-in --qos 0", [CPU], [CPU]),
    Load("Saturated pairs, QoS 1, persistent", "pairs --qos 1 --persistent", [CPU, ELAPSED], [CPU]),
    Load("Saturated pairs, QoS 1", "pairs --qos 1", [CPU, ELAPSED]),
    Load("Saturated fan-out, QoS 0", "fan-out --qos 0", [CPU]),
    Load("Saturated shared group, QoS 1", "shared --qos 1", [CPU]),
    Load(
        "Saturated fan-in, QoS 2, persistent",
        "fan-in --qos 2 --subscribers 1 --persistent",
        [CPU, ELAPSED],
    ),
    Load("512 KiB messages", "pairs --qos 1 --pairs 4 --inflight 2 --payload 524288", [CPU]),
    Load(
        "64 KiB messages, persistent",
        "pairs --qos 1 --pairs 10 --payload 65536 --persistent",
        [CPU],
    ),
]
OTHER = [
    Load("5,000 messages/s over 50 pairs", "latency", [P50, P999]),
    Load("100,000 subscriptions", "subscribe", [FILTER_CPU]),
    Load("20,000 connects", "connect", [CONNECT_CPU]),
    Load("Open suite: connect", "open-suite connect", [P50]),
    Load("Open suite: fan-out", "open-suite fan-out", [P50]),
    Load("Open suite: pairs", "open-suite pairs", [P50]),
    Load("Open suite: fan-in", "open-suite fan-in", [P50]),
]
GROUPS = {"fleet": FLEET, "idle": IDLE, "saturation": SATURATION, "other": OTHER}
# The loads and columns of `targets --jetstream` that the README shows.
JETSTREAM_HEADLINES = [
    ("Stream, one waiting publisher, until the ack", "Median"),
    ("Stream, 1,000 messages/s, until delivery", "CPU per message"),
    ("Stream, 1,000 messages/s, until delivery", "p99"),
    ("Stream, saturated, until delivery", "Messages"),
    ("Queue, saturated, until delivery", "Messages"),
    ("Idle", "Servers' CPU"),
]
# The values of `quorate-compare --only`, with the names of the files that it then writes.
TOPOLOGIES = {"nodes": "comparison", "clusters": "comparison-cluster"}


def comparison(group, topology, is_smoke_test):
    scenarios = [load.scenario for load in GROUPS[group]]
    seconds = {"fleet": 5, "saturation": 3}.get(group, 2)
    if is_smoke_test:
        # Of the idle loads, only the second is short.
        scenarios = scenarios[1:2]
        seconds = 0.5
    command = ["quorate-compare", "--quorate=quorate", "--out=."]
    command += [f"--only={topology}", f"--seconds={seconds}", "--repeats=0"]
    return command + [f"--scenario={scenario}" for scenario in scenarios]


def commands(is_smoke_test=False, is_full_scale=False):
    """Maps each section to its command, in which `{build}` stands for the binaries' directory.

    A command runs in the section's directory. One of quorate-bench gets a new cluster.
    """
    sessions = 10_000_000 if is_full_scale else 1_000_000
    if is_smoke_test:
        sessions = 10_000
    half = sessions // 2
    lines = {
        "visibility": "quorate-bench visibility --pairs 1 --filters 500",
        "takeover": "quorate-bench takeover --clients 500",
        "isolation": "quorate-bench abuse --seconds 3",
        "jetstream": "targets {build} --jetstream --rounds 3 --seconds 5",
        "queues": "streams {build} --only queues --rounds 3 --seconds 3",
        "streams": "streams {build} --only stream idle --gigabytes 4",
        "sinks": "sinks {build}",
        "routes": f"quorate-scale routes --sessions {10 * sessions}",
        "routes-uuid": f"quorate-scale routes --sessions {sessions} --ids uuid",
        "state": f"quorate-scale state --sessions {sessions}",
        "state-uuid": f"quorate-scale state --sessions {half} --ids uuid",
        "state-principals": f"quorate-scale state --sessions {half} --ids uuid --principals",
        "broker": f"quorate-scale broker --connections {half}",
        "cluster": f"scale-cluster {{build}} --sessions {sessions} --output .",
    }
    if is_smoke_test:
        lines["isolation"] = "quorate-bench abuse --seconds 1 slow-readers"
        lines["jetstream"] += " --rounds 1 --seconds 0.5"
        lines["queues"] += " --rounds 1 --seconds 0.3"
        lines["streams"] += " --gigabytes 0.125 --seconds 0.3"
        lines["sinks"] += " --scale 0.01 --only fleet postgres webhook --rows batched"
        lines["broker"] += " --keep-alive 2"
    comparisons = {
        f"{group}-{topology}": comparison(group, topology, is_smoke_test)
        for group in GROUPS
        for topology in TOPOLOGIES
    }
    return comparisons | {name: line.split() for name, line in lines.items()}

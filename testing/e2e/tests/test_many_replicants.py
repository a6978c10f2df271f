"""Serve persistent traffic on 50 replicants while replicants and cores are killed.

Fails if a session or an acknowledged message is lost. Each core is killed in turn, so that the
leaders of both Raft groups are among them.
"""

import signal
import time

import pytest

from quorate_e2e.cluster import local_cluster, log
from quorate_e2e.fleet import Fleet

SECONDS_BETWEEN_FAULTS = 5
TRAFFIC_SECONDS = 60


@pytest.fixture
def cluster(binary, scale):
    # Six of them are killed.
    replicants = max(round(50 * scale), 7)
    with local_cluster(binary, 3, replicants) as cluster:
        cluster.start()
        yield cluster


@pytest.mark.usefixtures("bench")
def test_kills_lose_nothing(cluster):
    ports = [node.mqtt_port for node in cluster.replicants]
    sessions = {"sessions": 1_100, "connected": 1_000, "filters": "exact"}
    fleet = Fleet(cluster, ports=ports, rate=300, seconds=TRAFFIC_SECONDS, **sessions)
    fleet.wait_for_phase("traffic")
    traffic_ends_at = time.monotonic() + TRAFFIC_SECONDS
    survivors = list(cluster.replicants)
    for core in cluster.cores:
        time.sleep(SECONDS_BETWEEN_FAULTS)
        victims = [survivors.pop(), survivors.pop(), core]
        log(f"killing {', '.join(node.name for node in victims)}")
        for node in victims:
            node.stop(signal.SIGKILL)
        time.sleep(SECONDS_BETWEEN_FAULTS)
        cluster.start([core])
    assert time.monotonic() <= traffic_ends_at, "the traffic ended before the last fault"
    fleet.finish()

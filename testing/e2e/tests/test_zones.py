"""Check that five cores survive the loss of a zone, or without zones of any two cores."""

import os
import signal
import time

from quorate_e2e import mqtt
from quorate_e2e.cluster import local_cluster, wait_until

# Enough to write to every shard.
PUBLISHERS = 30
THREE_REPLICAS = "sessions.log_replicas=3"


def survives(node):
    return node.query("cluster", "status")["survives"] or {}


def alarms(node):
    return node.cli("cluster", "alarms", "--json")


def replica_sets(node):
    shards = node.query("cluster", "topology")["shards"]
    return [{replica["node"] for replica in shard["replicas"]} for shard in shards]


def is_balanced(cluster):
    groups = replica_sets(cluster.cores[0])
    loads = [sum(core.full_name in group for group in groups) for core in cluster.cores]
    return len({len(group) for group in groups}) == 1 and max(loads) - min(loads) <= 1


def sharing_a_shard(cluster):
    """Returns the cores, beginning with two replicas of the first shard."""
    wait_until("the replicas have spread", lambda: is_balanced(cluster))
    replicas = replica_sets(cluster.cores[0])[0]
    return sorted(cluster.cores, key=lambda core: core.full_name not in replicas)


class Traffic:
    """Stored messages through one node, for a session that is offline."""

    def __init__(self, node):
        self.node = node
        mqtt.create_session(node, "device", "commands")
        self.publishers = [mqtt.connect(node, f"publisher-{n}") for n in range(PUBLISHERS)]
        self.sent = set()

    def publish(self, size=16):
        """Returns the time until every publisher has its PUBACK."""
        started = time.monotonic()
        for publisher in self.publishers:
            payload = os.urandom(size)
            publisher.send_publish("commands", payload)
            self.sent.add(payload)
        for publisher in self.publishers:
            publisher.puback()
        return time.monotonic() - started

    def kill(self, nodes):
        self.publish()
        for node in nodes:
            node.stop(signal.SIGKILL)
        return max(self.publish() for _ in range(3))

    def check_delivery(self):
        device = mqtt.resume(self.node, "device")
        while self.sent:
            self.sent.discard(bytes(device.receive()))
        return device


def test_five_cores_without_zones_survive_any_two(binary, report):
    with local_cluster(binary, 5, 1) as cluster:
        cluster.start()
        [replicant] = cluster.replicants
        victims = sharing_a_shard(cluster)[:2]
        traffic = Traffic(replicant)
        report.add(f"longest PUBACK {traffic.kill(victims):.2f} s")
        assert replicant.is_ready()
        traffic.check_delivery()
        assert survives(replicant)["cores"] == 0
        cluster.start(victims)
        wait_until("two cores may fail", lambda: survives(replicant)["cores"] == 2)
        assert "zone_at_risk" not in alarms(replicant)


def test_running_cluster_converges_and_survives_each_zone(binary, report):
    with local_cluster(binary, 5, 1, [THREE_REPLICAS]) as cluster:
        [replicant] = cluster.replicants
        replicant.extra_settings["node.zone"] = "c"
        cluster.start()
        cores = sharing_a_shard(cluster)
        zones = {"a": cores[:2], "b": cores[2:4], "c": cores[4:]}
        traffic = Traffic(replicant)
        for zone, members in zones.items():
            for core in members:
                core.stop()
                core.extra_settings["node.zone"] = zone
                cluster.start([core])
                traffic.publish()
            if zone == "a":
                wait_until("an alarm is raised", lambda: "have no zone" in alarms(replicant))

        def has_converged():
            traffic.publish()
            return survives(replicant)["any_zone"]

        def upstream():
            nodes = replicant.query("cluster", "topology")["nodes"]
            [own] = [node for node in nodes if node["name"] == replicant.full_name]
            assert own["zone"] == "c"
            return own["details"]["follows"]

        for zone, members in zones.items():
            wait_until("any zone may fail", has_converged)
            wait_until("the alarm ends", lambda: "zone_at_risk" not in alarms(replicant))
            if zone == "c":
                wait_until("the feed is local", lambda: upstream() == cores[4].full_name)
            report.add(f"zone {zone}: longest PUBACK {traffic.kill(members):.2f} s")
            wait_until("an alarm is raised", lambda: "zone_at_risk" in alarms(replicant))
            assert replicant.is_ready()
            cluster.start(members)
        traffic.check_delivery()
        wait_until("the metric is 1", lambda: cores[0].metric("quorate_tolerates_zone_loss") == 1)
        # The metric comes from a sample, which may be older than the last restart.
        survival = "SURVIVES any zone or any core"
        wait_until(survival, lambda: survival in replicant.cli("cluster", "status"))


def test_more_replicas_wait_until_the_backlogs_fit(binary):
    with local_cluster(binary, 5, 1, ["sessions.max_log_bytes=64MB"]) as cluster:
        cluster.overrides.append(THREE_REPLICAS)
        cluster.start()
        [replicant] = cluster.replicants
        wait_until("the replicas have spread", lambda: is_balanced(cluster))
        traffic = Traffic(replicant)
        for _ in range(30):
            traffic.publish(50_000)
        cluster.overrides.remove(THREE_REPLICAS)
        for core in cluster.cores:
            core.stop()
            cluster.start([core])

        wait_until("the change waits", lambda: cluster.count_log_lines("would fill too much"))
        wait_until("an alarm is raised", lambda: "replication_pending" in alarms(replicant))
        assert {len(replicas) for replicas in replica_sets(replicant)} == {3}
        with traffic.check_delivery():
            wait_until("two cores may fail", lambda: survives(replicant)["cores"] == 2)

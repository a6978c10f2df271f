"""Upgrades clusters that the previous release has formed."""

import subprocess

import pytest

from quorate_e2e.cluster import local_cluster, log, wait_until
from quorate_e2e.fleet import Fleet
from quorate_e2e.mqtt import connect, create_session, resume

TRAFFIC_SECONDS = 40


@pytest.mark.usefixtures("bench")
def test_upgraded_cluster_grows_to_six_cores(binary, old_binary):
    """Fails if an acknowledged message is lost, or if the new shards do not use the new cores."""
    with local_cluster(binary, cores=6) as cluster:
        founders, added = cluster.cores[:3], cluster.cores[3:]
        # A cluster forms only once all its seeds respond.
        cluster.cores = founders
        original = founders + cluster.replicants
        for node in original:
            node.binary = old_binary
        cluster.start(original)
        ports = [node.mqtt_port for node in cluster.replicants]
        load = {"sessions": 500, "connected": 400, "rate": 200}
        fleet = Fleet(cluster, ports=ports, seconds=TRAFFIC_SECONDS, **load)
        fleet.wait_for_phase("traffic")

        for node in original:
            node.stop()
            node.binary = binary
            cluster.start([node])
        core = founders[0]
        log(core.cli("cluster", "upgrade", "finalize", "--yes"))
        cluster.start(added)
        log(core.cli("cluster", "resize", "--shards=6", "--yes"))
        current = core.query("cluster", "resize")["current"]

        def are_spread():
            shards = core.query("cluster", "topology")["shards"]
            new = [shard for shard in shards if shard["shard"] in current]
            return len({replica["node"] for shard in new for replica in shard["replicas"]}) == 6

        wait_until("the new shards use all cores", are_spread, timeout=20)
        assert len(current) == 6
        assert fleet.process.poll() is None, "the load ended before the cluster had grown"
        fleet.finish()
        log(core.cli("cluster", "topology"))


def test_client_id_with_a_tenants_prefix_stops_no_node_of_the_previous_release(binary, old_binary):
    """The previous release accepts such an ID, so upgraded cores must apply its claim too."""
    with local_cluster(binary, cores=1, replicants=1) as cluster:
        [core], [replicant] = cluster.cores, cluster.replicants
        core.binary = replicant.binary = old_binary
        cluster.start()
        core.stop()
        core.binary = binary
        cluster.start([core])
        wait_until("the replicant is ready", replicant.is_ready)

        create_session(replicant, "$\x1f/000001/a", "t")
        create_session(replicant, "bystander", "t")

        replicant.stop()
        replicant.binary = binary
        cluster.start([replicant])
        core.cli("cluster", "upgrade", "finalize", "--yes")
        create = core.command("tenant", "create", "acme")
        refusal = subprocess.run(create, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        assert refusal.returncode != 0 and "(sessions: 1)" in refusal.stderr, refusal.stderr
        core.cli("tenant", "create", "acme", "--yes")
        assert "000001" not in core.cli("session", "list")
        assert not core.query("session", "list", "--tenant", "acme")["sessions"]
        with connect(replicant, "publisher") as publisher:
            publisher.publish("t", b"kept")
        with resume(replicant, "bystander") as bystander:
            assert bystander.receive() == b"kept"

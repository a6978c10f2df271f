"""A cluster that the previous release formed with one shard is upgraded and grown, under load.

Fails if an acknowledged message is lost, or if the new shards do not use the new cores.
"""

import pytest

from quorate_e2e.cluster import local_cluster, log, wait_until
from quorate_e2e.fleet import Fleet

TRAFFIC_SECONDS = 75


@pytest.mark.usefixtures("bench")
def test_upgraded_cluster_grows_to_six_cores(binary, old_binary):
    with local_cluster(binary, cores=6, overrides=["cluster.bootstrap_expect=3"]) as cluster:
        founders, added = cluster.cores[:3], cluster.cores[3:]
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
            shards = [shard for shard in shards if shard["shard"] in current]
            replicas = [replica for shard in shards for replica in shard["replicas"]]
            has_traffic = sum(replica["applied"] > 100 for replica in replicas) > len(replicas) / 2
            return has_traffic and len({replica["node"] for replica in replicas}) == 6

        wait_until("the new shards take messages on all cores", are_spread)
        log(core.cli("cluster", "topology"))
        assert len(current) == 6
        assert fleet.process.poll() is None, "the load ended before the cluster had grown"
        fleet.finish()

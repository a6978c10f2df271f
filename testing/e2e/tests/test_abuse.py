"""Every abuse against a cluster. Only losses, refusals and disconnects fail the test."""

import subprocess
import time

from quorate_e2e import mqtt
from quorate_e2e.cluster import local_cluster, wait_until


def test_abuses_do_not_hurt_a_well_behaved_client(binary, bench):
    with local_cluster(binary) as cluster:
        # The silent connections exceed this limit.
        cluster.start(wrapper=["prlimit", "--nofile=1024"])
        first, second = cluster.replicants
        ports = [f"--port={first.mqtt_port}", f"--publish-port={second.mqtt_port}"]
        subprocess.run([bench, *ports, "abuse", "--seconds=3"], check=True)


def test_cancelling_all_delayed_messages_spares_none_that_is_held_back(binary):
    """The messages become due one after the other, so that some are being checked at any time."""
    with local_cluster(binary, 1, 0) as cluster:
        cluster.start()
        [node] = cluster.nodes
        with mqtt.connect(node, "thief") as thief:
            for _ in range(100):
                thief.publish("$delayed/5/door", b"open")
                time.sleep(0.02)
        node.cli("acl", "add", "deny", "--action=publish", "--topic=door")
        held_back = "quorate_delayed_messages_held_back_total"
        wait_until("a message is held back", lambda: node.metric(held_back) > 0)
        node.cli("delayed", "cancel", "--all", "--yes")
        assert node.query("delayed", "list")["total"] == 0

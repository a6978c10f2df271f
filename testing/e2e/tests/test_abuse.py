"""Every abuse against a cluster. Only losses, refusals and disconnects fail the test."""

import subprocess

from quorate_e2e.cluster import local_cluster


def test_abuses_do_not_hurt_a_well_behaved_client(binary, bench):
    with local_cluster(binary) as cluster:
        # The silent connections exceed this limit.
        cluster.start(wrapper=["prlimit", "--nofile=1024"])
        first, second = cluster.replicants
        ports = [f"--port={first.mqtt_port}", f"--publish-port={second.mqtt_port}"]
        subprocess.run([bench, *ports, "abuse", "--seconds=3"], check=True)

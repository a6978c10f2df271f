"""The guides to operations, on three cores and two replicants with a session's queued messages."""

import signal
import subprocess

import pytest

from quorate_e2e.cluster import local_cluster, wait_until
from quorate_e2e.runbooks import Operator, serving


@pytest.fixture
def cluster(binary):
    """Its nodes have not been started."""
    with local_cluster(binary) as cluster:
        for node in cluster.nodes:
            node.config_file = cluster.directory / f"{node.name}.toml"
            node.config_file.touch()
        yield cluster


def test_back_up_and_restore(cluster):
    with serving(cluster):
        Operator(cluster).follow("guides/backup.md", "Take a backup", "Restore")


def test_recover(cluster):
    survivor, *lost = cluster.cores
    with serving(cluster):
        # A backup makes the survivor catch up, so that the recovery loses nothing.
        survivor.cli("backup", "create", cluster.directory / "last.qbak")
        for core in lost:
            core.stop(signal.SIGKILL)
        Operator(cluster).follow("guides/replace-a-core.md", "Recover from a lost quorum")


def test_drain_and_rebalance(cluster):
    with serving(cluster):
        Operator(cluster).follow("guides/join-and-leave.md", "Drain a node", "Rebalance")


def test_change_the_configuration(cluster):
    with serving(cluster):
        settings = "mqtt.max_subscriptions = 500\nbroker.threads = 8\n"
        cluster.replicants[0].config_file.write_text(settings)
        sections = ["Change the whole cluster", "Change one node"]
        Operator(cluster).follow("guides/configure.md", *sections)


def check_refusals_before_finalizing(core):
    users = core.cluster.directory / "users.csv"
    users.write_text(f"user_id,password_hash,salt\nold,{'ab' * 16},salt\n")
    pbkdf2 = f"user import {users} --format emqx --algorithm pbkdf2 --iterations 100"
    for command in [
        f"{pbkdf2} --mac md5",
        f"{pbkdf2} --mac sha224",
        "sink create wide -t wide --to http://127.0.0.1:1/ --no-test --concurrency 1024",
        "queue create jobs -t jobs --prefetch 4",
    ]:
        result = subprocess.run(core.command(*command.split()), capture_output=True, text=True)
        assert result.returncode != 0 and "finalize" in result.stderr, result
        assert "leader" not in result.stderr, result


def test_upgrade(cluster, binary, old_binary):
    for node in cluster.nodes:
        node.binary = old_binary
    with serving(cluster):
        operator = Operator(cluster, [old_binary, binary])
        for example in operator.read("guides/upgrade.md"):
            if example.command.startswith("quorate cluster upgrade finalize"):
                check_refusals_before_finalizing(cluster.cores[0])
            operator.run(example)

    # The previous release can no longer read a core's data, nor take part as a replicant.
    core = cluster.cores[-1]
    replicant = cluster.replicants[-1]
    for node in (core, replicant):
        node.stop()
        node.log_file.unlink()
        node.binary = old_binary
        node.start()
    wait_until("the core has exited", lambda: core.process.poll() is not None)
    wait_until("the replicant is refused", lambda: "upgrade" in replicant.log_file.read_text())

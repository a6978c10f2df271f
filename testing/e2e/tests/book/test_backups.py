"""Encrypted backups in a real S3 server, and backups from the directories of stopped cores."""

import hashlib
import os
import random
import re
import shutil
import signal
import subprocess

import pytest
import yaml

from quorate_e2e import ROOT, mqtt
from quorate_e2e.cluster import local_cluster, wait_until
from quorate_e2e.runbooks import Operator, serving
from quorate_e2e.servers import SeaweedFs, run

PAGE = "guides/backup.md"
RESTORE = "Restore from object storage"
PUBLIC_KEY = "age1yourpublickey"
REMOTE = "offsite:backups/production"
BACKUP_NAME = re.compile(r"quorate-\w+\.qbak\.age")


@pytest.fixture
def cluster(binary, private_network):
    with local_cluster(binary) as cluster:
        yield cluster


@pytest.fixture
def s3(private_network):
    with SeaweedFs() as server:
        yield server


def attempt(command, **options):
    return subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, **options
    )


def create_key(file, *options):
    run(["age-keygen", *options, "-o", file])
    return public_key(file)


def public_key(file):
    return run(["age-keygen", "-y", file]).strip()


def is_overdue(node):
    return "backup_overdue" in attempt(node.command("cluster", "alarms", "--json")).stdout


def kill(nodes):
    for node in nodes:
        node.stop(signal.SIGKILL)


def wipe(cluster):
    for node in cluster.nodes:
        shutil.rmtree(node.directory)


def restore(cluster, file, *options):
    wipe(cluster)
    first, *others = cluster.nodes
    first.cli("backup", "restore", file, *options)
    cluster.start([first])
    cluster.start(others)


def files_of(*nodes):
    return [path for node in nodes for path in sorted(node.directory.rglob("*")) if path.is_file()]


def fingerprint(*nodes):
    return {path: hashlib.sha256(path.read_bytes()).digest() for path in files_of(*nodes)}


class OffsiteOperator(Operator):
    """Fills in the page's placeholders, and runs the timer's job as its unit does."""

    def __init__(self, cluster, s3):
        super().__init__(cluster)
        self.s3 = s3
        self.etc = self.directory / "etc"
        self.etc.mkdir()
        self.variable = re.compile(rf"age1\w+|{self.variable.pattern}")

    def run(self, example):
        command = example.command.replace("/etc/quorate", str(self.etc))
        if command.startswith("install "):
            self.fill_in("backup.env", PUBLIC_KEY, public_key(self.directory / "backup.key"))
            self.fill_in("rclone.conf", "https://s3.example.com", self.s3.url)
            self.fill_in("rclone.conf", "ACCESS_KEY", self.s3.username)
            self.fill_in("rclone.conf", "SECRET_KEY", self.s3.password)
        command = BACKUP_NAME.sub(lambda _: self.s3.list(REMOTE)[-1], command)
        return super().run(example._replace(machine=example.machine or "core1", command=command))

    def fill_in(self, name, placeholder, value):
        file = self.directory / name
        file.write_text(file.read_text().replace(placeholder, value))

    def manage(self, node, command):
        if command == "systemctl start quorate-backup":
            result = self.run_job()
            assert result.returncode == 0, result
        elif command != "systemctl enable --now quorate-backup.timer":
            super().manage(node, command)

    def run_job(self, **overrides):
        settings = dict(re.findall(r"(\w+)=(.*)", (self.etc / "backup.env").read_text()))
        settings["RCLONE_CONFIG"] = self.etc / "rclone.conf"
        environment = self.environment | settings | overrides
        return attempt([ROOT / "deploy/systemd/quorate-backup"], env=environment)


def test_restore_from_object_storage(cluster, s3):
    core = cluster.cores[0]
    # Large enough for several chunks of the encryption, and for a multipart upload.
    payloads = [random.randbytes(100_000) for _ in range(60)]
    with serving(cluster):
        mqtt.create_session(cluster.replicants[0], "camera", "images")
        publish(cluster.replicants[0], "images", payloads)
        operator = OffsiteOperator(cluster, s3)
        examples = operator.read(PAGE, "Schedule backups", RESTORE)
        for example in examples:
            if example.section != RESTORE:
                operator.run(example)
        check_failed_jobs_and_retention(operator, core, s3)

        kill(cluster.nodes)
        wipe(cluster)
        for example in examples:
            if example.command.startswith("quorate backup restore"):
                check_bad_restores(core, cluster.directory)
            if example.section == RESTORE:
                operator.run(example)
    expect(cluster.replicants[1], "camera", payloads)
    assert core.query("backup", "status")["last_success"] is None
    assert payloads[0][:100] not in (cluster.directory / "latest.qbak.age").read_bytes()
    run(["age", "-d", "-i", "backup.key", "-o", "plain", "latest.qbak.age"], cwd=cluster.directory)
    core.cli("backup", "verify", cluster.directory / "plain")


def check_failed_jobs_and_retention(operator, core, s3):
    expired = "quorate-20200101T020000Z.qbak.age"
    s3.rclone("touch", f"{REMOTE}/{expired}", "--timestamp", "2020-01-01T02:00:00")
    stored = s3.list(REMOTE)
    status = core.query("backup", "status")
    for fault in [
        {"BACKUP_RECIPIENTS": ""},
        {"QUORATE_NODE__DATA_DIR": "nowhere"},
        {"RCLONE_CONFIG_OFFSITE_SECRET_ACCESS_KEY": "wrong"},
    ]:
        assert operator.run_job(**fault).returncode != 0, fault
        assert s3.list(REMOTE) == stored
        assert core.query("backup", "status") == status

    replicant = core.cluster.replicants[0]
    assert replicant.query("backup", "status") == status
    core.cli("config", "set", "cluster.max_backup_age", "1s")
    wait_until("the alarm is raised", lambda: is_overdue(replicant))
    assert core.metric("quorate_backup_overdue") == 1
    core.cli("config", "set", "cluster.max_backup_age", "26h")

    s3.rclone("rcat", f"{REMOTE}/notes", input="not a backup")
    assert operator.run_job().returncode == 0
    notes, previous, newest = s3.list(REMOTE)
    assert notes == "notes" and stored == [expired, previous] and newest not in stored
    # The page's listing has one backup.
    s3.rclone("deletefile", f"{REMOTE}/{previous}")


def check_bad_restores(core, directory):
    intact = (directory / "latest.qbak.age").read_bytes()
    create_key(directory / "other.key")
    key = ["--identity", "backup.key"]
    # The header's last line is followed by a nonce, and each chunk by a tag.
    first_chunk_end = intact.index(b"\n", intact.index(b"\n--- ") + 1) + 1 + 16 + 65_536 + 16
    lengths = [0, 50, first_chunk_end, len(intact) // 2, len(intact) - 1]
    for content, options, error in [
        (intact, [], "it is encrypted\n"),
        (intact, ["--identity", "other.key"], "it is encrypted to a different key"),
        *((intact[:length], key, "it is truncated") for length in lengths),
    ]:
        (directory / "bad").write_bytes(content)
        result = attempt(core.command("backup", "restore", "bad", *options), cwd=directory)
        assert result.returncode == 64 and error in result.stderr, result
        assert not core.directory.exists()


def test_commands_of_the_cron_job(binary, s3):
    """Runs each container's command as a process, with its variables and mounts."""
    with local_cluster(binary, 1, 0, ["cluster.max_backup_age=26h"]) as cluster:
        cluster.start()
        [core] = cluster.cores
        key = cluster.directory / "backup.key"
        values = f"backup.enabled=true,backup.remote={REMOTE},backup.adminUrl={core.url}"
        values += f",backup.keep=30d,backup.recipients={{{create_key(key, '-pq')}}}"
        template = ["helm", "template", ROOT / "deploy/helm/quorate", "--set", values]
        text = run([*template, "--show-only", "templates/backup.yaml"])
        text = text.replace("/spool", str(cluster.directory))
        text = text.replace("/etc/rclone", str(s3.directory))
        pod = yaml.safe_load(text)["spec"]["jobTemplate"]["spec"]["template"]["spec"]
        api_key = core.cli("api-key", "create", "--role", "admin")
        for container in pod["initContainers"] + pod["containers"]:
            assert is_overdue(core)
            variables = {each["name"]: each.get("value", api_key) for each in container["env"]}
            command = container.get("command", [binary]) + container.get("args", [])
            run(command, env=os.environ | variables)
        wait_until("the alarm has ended", lambda: not is_overdue(core))
        [name] = s3.list(REMOTE)
        s3.rclone("copy", f"{REMOTE}/{name}", cluster.directory)
        core.cli("backup", "verify", cluster.directory / name, "--identity", key)


def test_restoring_on_two_cores_raises_an_alarm(cluster):
    first, second, _ = cluster.cores
    file = cluster.directory / "nightly.qbak"
    cluster.start()
    first.cli("backup", "create", file)
    kill(cluster.nodes)
    wipe(cluster)
    for core in (first, second):
        core.cli("backup", "restore", file)
        cluster.start([core])

    def has_alarm(core):
        return "duplicate_cluster" in attempt(core.command("cluster", "alarms", "--json")).stdout

    wait_until("both raise the alarm", lambda: has_alarm(first) and has_alarm(second), timeout=90)
    second.stop()
    wait_until("the alarm has ended", lambda: not has_alarm(first), timeout=90)


def publish(node, topic, payloads):
    with mqtt.connect(node, "publisher") as publisher:
        for payload in payloads:
            publisher.publish(topic, payload)


def expect(node, client_id, payloads):
    with mqtt.resume(node, client_id) as client:
        for payload in payloads:
            assert client.receive() == payload


def first_in_stream(node, name):
    with mqtt.connect(node, "reader") as reader:
        reader.subscribe(f"$stream/{name}@earliest")
        return reader.receive()


def back_up(file, cores, *options):
    """Returns the result, after checking that the scratch copy is gone."""
    directories = [core.directory for core in cores]
    command = [cores[0].binary, "backup", "create", file, "--from", *directories, *options]
    result = attempt([*command, "--scratch", file.parent])
    assert not list(file.parent.glob("*quorate-backup-*"))
    assert file.exists() == (result.returncode == 0), result
    return result


def test_majority_of_killed_cores_has_every_write(cluster):
    stale, current, lost = cluster.cores
    replicant = cluster.replicants[0]
    with serving(cluster):
        running = back_up(cluster.directory / "refused", [stale])
        assert "a node is running" in running.stderr, running
        wait_until("the shards have all replicas", lambda: is_safe_to_stop(stale))
        stale.stop()
        current.cli("stream", "create", "log", "-t", "late")
        mqtt.create_session(replicant, "late", "late")
        publish(replicant, "late", [b"latest"])
        kill([current, lost, *cluster.replicants])

        before = fingerprint(stale, current)
        operator = Operator(cluster)
        for example in operator.read(PAGE, "Back up without a quorum"):
            command = example.command.replace("/mnt/core2", str(current.directory))
            output = operator.run(example._replace(command=command)).output.read_text()
            assert ("warning" in output) == ("warning" in example.expected), output
        assert fingerprint(stale, current) == before
        assert stale.query("backup", "verify", cluster.directory / "one.qbak")["omissions"]
        restore(cluster, cluster.directory / "rescue.qbak")
    expect(replicant, "late", [b"latest"])
    assert first_in_stream(replicant, "log") == b"latest"


def is_safe_to_stop(core):
    return attempt(core.command("node", "health", "--safe-to-stop")).returncode == 0


def damage(core, payload):
    [path] = [path for path in files_of(core) if payload in path.read_bytes()]
    content = bytearray(path.read_bytes())
    content[content.index(payload)] ^= 0xFF
    path.write_bytes(content)


def test_damage_on_every_core_loses_nothing(cluster):
    payloads = [random.randbytes(1_000) for _ in range(20)]
    with serving(cluster):
        wait_until("the shards have all replicas", lambda: is_safe_to_stop(cluster.cores[0]))
        mqtt.create_session(cluster.replicants[0], "camera", "images")
        publish(cluster.replicants[0], "images", payloads)
        for core in cluster.cores:
            # An online backup makes the core catch up.
            core.cli("backup", "create", cluster.directory / f"{core.name}.qbak")
        kill(cluster.nodes)
        for core, payload in zip(cluster.cores, payloads[3::3]):
            damage(core, payload[100:132])
        (cluster.cores[0].directory / "identity").write_bytes(b"damaged")
        file = cluster.directory / "rescue.qbak"
        alone = back_up(file, cluster.cores[:1])
        assert "lacks writes after" in alone.stderr and alone.returncode == 64, alone
        together = back_up(file, cluster.cores)
        assert "warning" not in together.stderr, together
        restore(cluster, file)
    expect(cluster.replicants[1], "camera", payloads)


def test_partial_backup_needs_confirmation(cluster):
    core = cluster.cores[0]
    file = cluster.directory / "partial.qbak.age"
    key = cluster.directory / "backup.key"
    with serving(cluster):
        core.cli("stream", "create", "log", "-t", "log")
        kill(cluster.nodes)
        shards = list(cluster.directory.glob("core*/raft-*/messages/*"))
        last = max(shard.name for shard in shards)
        for shard in shards:
            if shard.name == last:
                shutil.rmtree(shard)
        missing = f"shard {last} (streams and queues) is missing"
        refused = back_up(file, cluster.cores)
        assert refused.returncode == 64 and missing in refused.stderr, refused
        written = back_up(file, cluster.cores, "--yes", "--recipient", create_key(key))
        assert written.stdout.endswith(", partial\n"), written
        refused = attempt(core.command("backup", "restore", file, "--identity", key))
        assert missing in refused.stderr and "not confirmed" in refused.stderr, refused
        restore(cluster, file, "--identity", key, "--yes")
    publish(cluster.replicants[0], "log", [b"again"])
    assert first_in_stream(cluster.replicants[0], "log") == b"again"


def test_other_histories_are_not_mixed_in(binary, cluster):
    survivor, *lost = cluster.cores
    file = cluster.directory / "rescue.qbak"
    with serving(cluster):
        wait_until("the shards have all replicas", lambda: is_safe_to_stop(lost[0]))
        survivor.cli("backup", "create", cluster.directory / "caught-up.qbak")
        kill(lost + cluster.replicants)
        survivor.cli("cluster", "recover", "--yes")
        cluster.start(cluster.replicants)
        mqtt.create_session(cluster.replicants[0], "late", "late")
        publish(cluster.replicants[0], "late", [b"latest"])
        kill([survivor, *cluster.replicants])
        with local_cluster(binary, 1, 0) as other:
            other.start()
            kill(other.nodes)
            assert "different clusters" in back_up(file, [survivor, *other.cores]).stderr
        warnings = back_up(file, cluster.cores).stderr
        assert warnings.count("warning") == warnings.count("gone on without it") == 2, warnings
        restore(cluster, file)
    expect(cluster.replicants[1], "late", [b"latest"])

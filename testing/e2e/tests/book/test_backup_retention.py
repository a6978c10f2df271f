"""What the two backup jobs delete. rclone writes to a directory, and `quorate` is a stub."""

import os
import shutil
import subprocess
import time

import pytest
import yaml

from quorate_e2e import ROOT

DAY = 24 * 60 * 60
OLDEST = "quorate-20200101T020000Z.qbak.age"
OLDER = "quorate-20200102T020000Z.qbak.age"
PREVIOUS = "quorate-20200103T020000Z.qbak.age"


def render(*values):
    command = ["helm", "template", ROOT / "deploy/helm/quorate"]
    command += ["--show-only", "templates/backup.yaml"]
    for value in ["enabled=true", "remote=offsite:", "recipients={age1a}", *values]:
        command += ["--set", f"backup.{value}"]
    return subprocess.run(command, capture_output=True, text=True)


class Job:
    def __init__(self, kind, directory):
        self.directory = directory
        self.remote = directory / "remote"
        self.remote.mkdir()
        self.stub("quorate", f'[ "$2" = record ] && touch {directory}/recorded || echo content')
        if kind == "systemd":
            self.command = [ROOT / "deploy/systemd/quorate-backup"]
        else:
            (directory / "backup").write_text("content\n")
            cron_job = yaml.safe_load(render().stdout.replace("/spool", str(directory)))
            pod = cron_job["spec"]["jobTemplate"]["spec"]["template"]["spec"]
            self.command = pod["initContainers"][-1]["command"]

    def stub(self, program, script):
        file = self.directory / program
        file.write_text(f"#!/bin/sh\n{script}\n")
        file.chmod(0o755)

    def intercept(self, commands, script):
        """Runs `script` instead of those commands of rclone."""
        rclone = shutil.which("rclone")
        self.stub("rclone", f'case $1 in {commands}) {script};; *) exec {rclone} "$@";; esac')

    def store(self, *names, days=100):
        for name in names:
            (self.remote / name).write_text("earlier")
            os.utime(self.remote / name, (time.time() - days * DAY,) * 2)

    def stored(self):
        return {file.name for file in self.remote.iterdir()}

    def run(self, keep):
        environment = os.environ | {
            "PATH": f"{self.directory}:{os.environ['PATH']}",
            "BACKUP_RECIPIENTS": "age1a",
            "BACKUP_REMOTE": str(self.remote),
            "BACKUP_KEEP": keep,
        }
        return subprocess.run(self.command, env=environment, capture_output=True, text=True)


@pytest.fixture(params=["systemd", "helm"])
def job(request, tmp_path):
    job = Job(request.param, tmp_path)
    job.store(OLDEST, OLDER, PREVIOUS)
    return job


@pytest.mark.parametrize("effect", [":", 'echo cut > "$3"'], ids=["missing", "truncated"])
def test_unverified_upload_deletes_and_records_nothing(job, effect):
    job.intercept("moveto | copyto", effect)
    result = job.run("30d")
    assert result.returncode == 1 and "uploaded" not in result.stdout, result
    assert job.stored() >= {OLDEST, OLDER, PREVIOUS}
    assert not (job.directory / "recorded").exists()


@pytest.mark.parametrize("keep", ["30", "1m", "0d", "30days", "-1d", "999999d"])
def test_invalid_retention_costs_no_backup(job, keep):
    result = job.run(keep)
    assert "BACKUP_KEEP must be" in result.stderr and "uploaded" in result.stdout, result
    assert job.stored() > {OLDEST, OLDER, PREVIOUS}
    assert "keep" in render(f"keep={keep}").stderr


def test_retention_logs_deletions_and_spares_the_newest_backups(job):
    abandoned = f"{OLDEST}.partial-1"
    # The last one is that of an overlapping job, or of a time before the clock was set back.
    spared = {
        "notes",
        "quorate-before-upgrade.qbak.age",
        "quorate-20200104T020000Z.qbak.age.partial-2",
        "quorate-29990101T020000Z.qbak.age",
    }
    job.store(abandoned, *spared)
    job.store(OLDER, days=29)
    result = job.run("30d")
    assert result.returncode == 0, result
    uploaded, *lines = result.stdout.splitlines()
    assert job.stored() == spared | {OLDER, PREVIOUS, uploaded.removeprefix("uploaded ")}
    assert lines == [f"deleted {name}: older than 30d" for name in [OLDEST, abandoned]]

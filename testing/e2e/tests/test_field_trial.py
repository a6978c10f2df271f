"""The field trial passes, and notices the loss of a single message."""

import os
import re
import subprocess
import sys
from random import Random

from quorate_e2e import ROOT
from quorate_e2e.field_trial.incidents import ABUSES, INCIDENTS, SINK_INCIDENTS
from quorate_e2e.field_trial.judge import Verdict


def run_trial(*arguments, **options):
    """Uses a process of its own, as it times itself and controls the garbage collector."""
    command = ["setpriv", "--pdeathsig=TERM", sys.executable, "-m", "quorate_e2e.field_trial"]
    if seed := os.environ.get("CI_SEED"):
        command.append(f"--seed={seed}")
    return subprocess.run([*command, *arguments], cwd=ROOT / "testing/e2e", text=True, **options)


def play_in_random_order(binary, names):
    Random(os.environ.get("CI_SEED")).shuffle(names)
    return Verdict(run_trial(binary, *names).returncode)


def test_operations_hurt_no_bystander(binary):
    others = ABUSES + SINK_INCIDENTS
    names = [name for name, incident in INCIDENTS.items() if incident not in others]
    assert play_in_random_order(binary, names) == Verdict.PASSED


def test_abuses_hurt_no_bystander(binary):
    names = [name for name, incident in INCIDENTS.items() if incident in ABUSES]
    assert play_in_random_order(binary, names) == Verdict.PASSED


def test_sinks_keep_flowing(binary):
    names = [name for name, incident in INCIDENTS.items() if incident in SINK_INCIDENTS]
    assert play_in_random_order(binary, names) == Verdict.PASSED


def test_mutant_that_drops_one_reading_is_caught(binary):
    """Needs the binary from testing/mutants/build, whose debug build may also be late."""
    options = ["--devices=100", "--mutant=DropOneReading"]
    result = run_trial(binary, "database-outage", *options, stdout=subprocess.PIPE)
    print(result.stdout)
    assert Verdict(result.returncode) == Verdict.FAILED
    [loss] = re.findall(r"FAILED lost: (.*)", result.stdout)
    assert "on devices/device-7/reading" in loss
    assert loss.endswith("never reached dashboard-0, dashboard-1, database, historian, webhook")

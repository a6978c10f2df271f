"""Subprocess and polling helpers shared by the deployment checks."""

import subprocess
from functools import partial

from quorate_e2e import ROOT, cluster

DEPLOY = ROOT / "deploy"
CHART = DEPLOY / "helm/quorate"
EXAMPLES = DEPLOY / "helm/examples"

wait_until = partial(cluster.wait_until, timeout=90)


def run(*args, **options):
    """Runs a command and returns its stdout. Raises the command's output if it fails."""
    result = try_run(*args, **options)
    if result.returncode != 0:
        raise cluster.Failure(f"{' '.join(map(str, args))}\n{result.stdout}{result.stderr}")
    return result.stdout


def try_run(*args, **options):
    """Runs a command and returns its `CompletedProcess`, regardless of the exit code."""
    return subprocess.run([str(arg) for arg in args], capture_output=True, text=True, **options)


def spawn(cleanup, log, command, **options):
    """Starts a background process that is stopped when the `ExitStack` `cleanup` closes."""
    with open(log, "w") as file:
        args = [str(arg) for arg in command]
        process = subprocess.Popen(args, stdout=file, stderr=file, **options)
    cleanup.callback(stop_process, process)
    return process


def stop_process(process):
    process.terminate()
    try:
        process.wait(60)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()

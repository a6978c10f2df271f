"""Subprocess and polling helpers shared by the deployment checks."""

import subprocess
import sys
import time
from pathlib import Path

DEPLOY = Path(__file__).resolve().parent.parent
WAIT_TIMEOUT_S = 90


def run(*args, **options):
    """Runs a command and returns its stdout. Exits with the command's output if it fails."""
    result = try_run(*args, **options)
    if result.returncode != 0:
        sys.exit(f"{' '.join(map(str, args))}\n{result.stdout}{result.stderr}")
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


def wait_until(description, condition, diagnostics=lambda: ""):
    """Polls until `condition()` is true. On timeout, exits with the output of `diagnostics()`."""
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            message = f"timed out after {WAIT_TIMEOUT_S}s waiting until {description}"
            sys.exit(f"{message}\n{diagnostics()}")
        time.sleep(0.3)

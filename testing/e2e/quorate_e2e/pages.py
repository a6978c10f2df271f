"""Runs the commands on a page of the book, and compares their output with the page.

A code block that starts with a file name in a comment is saved as that file. A new Bash runs each
`$ COMMAND` of a `console` block, including its lines that are indented by four spaces. The command
must print the lines after it, apart from spacing and `VARIABLE`; a line `...` stands for any lines.

A command must succeed, except in these cases:

- Its output starts with `error:`. It must fail.
- Its output ends with `^C`. It must keep running, and is then stopped.
- It ends with `&`. It keeps running until the cluster is torn down.
"""

import os
import re
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from quorate_e2e.cluster import log

BOOK = Path(__file__).resolve().parents[2] / "docs"
TIMEOUT_SECONDS = 40
BUILD_TIMEOUT_SECONDS = 600
# Lets a worker acknowledge the job that it has printed, and shows any surplus delivery.
LINGER_SECONDS = 2
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
EXAMPLE = re.compile(r"^\$ (.*\n(?:    .*\n)*)((?:(?!\$ ).*\n)*)", re.MULTILINE)
FILE_NAME = re.compile(r"(?:#|//) ([\w/]+\.\w+)\n")
VARIABLE = re.compile(
    r"\b[0-9A-F]{32}\b"  # A message ID
    r"|\brep\d@"  # The node that runs a connector
    r"|\d{4}-[\d-]+T[\d:.]+Z|(?<=ts:)\d{16}"  # A time
    r"|(?<=  )\d+s(?=  )"  # An age
    r"|\b[1-9]\d*(?= acknowledged)"  # The tutorial's number of readings
)
# These change nothing, and are repeated until the event that they show has happened.
OBSERVATION = re.compile(
    r"quorate \w+ (list|show|status|messages|dead-letters(?!.*--(retry|purge)))"
    r"|psql \S+ (-At )?-c ['\"]SELECT|kcat -C|jq |tail |grep "
)


def normalise(text):
    lines = VARIABLE.sub("VARIABLE", text).splitlines()
    return [" ".join(line.split()) + "\n" for line in lines if line.strip()]


def matches(output, expected):
    patterns = [r"(.*\n)*" if line == "...\n" else re.escape(line) for line in normalise(expected)]
    return re.fullmatch("".join(patterns), "".join(normalise(output))) is not None


def signal_group(shell, number):
    """Signals a shell and the processes that it has started. Returns whether any exist."""
    try:
        os.killpg(shell.pid, number)
    except ProcessLookupError:
        return False
    return True


def execute(cluster, command, expected, keeps_running):
    """Returns the output and the exit status, which is `None` if the command kept running."""
    output = cluster.directory / "output"
    # A command in the background keeps writing to the previous file.
    output.unlink(missing_ok=True)
    shell = cluster.spawn(
        ["bash", "-e", "-o", "pipefail", "-c", command.removesuffix("&")],
        output,
        stdin=subprocess.DEVNULL,
        cwd=cluster.directory,
        start_new_session=True,
    )
    timeout = BUILD_TIMEOUT_SECONDS if command.startswith("cargo build") else TIMEOUT_SECONDS
    deadline = time.monotonic() + timeout
    try:
        while shell.poll() is None and time.monotonic() < deadline:
            if keeps_running and matches(output.read_text(), expected):
                break
            with suppress(subprocess.TimeoutExpired):
                shell.wait(0.1)
    finally:
        if signal_group(shell, 0):
            cluster.cleanup.callback(signal_group, shell, signal.SIGKILL)
    if keeps_running and not command.endswith("&"):
        with suppress(subprocess.TimeoutExpired):
            shell.wait(LINGER_SECONDS)
        signal_group(shell, signal.SIGKILL)
    return output.read_text(), shell.returncode


def check(cluster, command, expected):
    log(f"$ {command}")
    keeps_running = command.endswith("&") or expected.endswith("^C\n")
    expected = expected.removesuffix("^C\n")
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        output, status = execute(cluster, command, expected, keeps_running)
        if keeps_running:
            is_status_right = status is None
        elif expected.startswith("error:"):
            is_status_right = status not in (0, None)
        else:
            is_status_right = status == 0
        if is_status_right and matches(output, expected):
            return
        if not OBSERVATION.match(command) or time.monotonic() > deadline:
            sys.exit(f"`{command}` (status {status}) printed:\n{output}The book has:\n{expected}")
        time.sleep(0.5)


def export_environment(cluster):
    """Gives the commands what a reader has: `quorate`, and a cluster like that of `quorate dev`."""
    (cluster.directory / "quorate").symlink_to(cluster.binary)
    os.environ["PATH"] = f"{cluster.directory}:{os.environ['PATH']}"
    os.environ["PYTHONUNBUFFERED"] = "1"
    if cluster.nodes:
        os.environ["QUORATE_NODE__DATA_DIR"] = str(cluster.cores[0].directory)
        os.environ["REP1_PID"] = str(cluster.replicants[0].pid)


def run_page(cluster, page):
    examples = []
    for language, text in BLOCK.findall((BOOK / page).read_text()):
        if language == "console":
            examples += EXAMPLE.findall(text)
        elif name := FILE_NAME.match(text):
            file = cluster.directory / name[1]
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
        else:
            sys.exit(f"{page} has a block that is neither a file nor commands:\n{text}")
    if not examples:
        sys.exit(f"{page} has no commands")
    for command, expected in examples:
        check(cluster, command.strip(), expected)
    log(f"{page}: {len(examples)} commands passed")

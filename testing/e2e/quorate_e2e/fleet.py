"""Runs `quorate-bench fleet` against a cluster of `cluster.py`."""

import json
import subprocess

from quorate_e2e.cluster import Failure, log


def bench_command(cluster, *arguments, **options):
    """Turns `no_create=True` into `--no-create`, and `ports=[1, 2]` into `--ports=1,2`."""
    command = [cluster.binary.with_name("quorate-bench"), "--json", *arguments]
    for name, value in options.items():
        option = "--" + name.replace("_", "-")
        if isinstance(value, list):
            value = ",".join(map(str, value))
        command.append(option if value is True else f"{option}={value}")
    return command


class Fleet:
    def __init__(self, cluster, *arguments, **options):
        command = bench_command(cluster, "fleet", *arguments, **options)
        pipe = subprocess.PIPE
        self.process = cluster.spawn(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)

    def wait_for_phase(self, phase):
        """Returns when `phase` begins."""
        for line in self.process.stderr:
            log(line.rstrip())
            if line == f"phase: {phase}\n":
                return
        raise Failure(f"the fleet ended before the phase {phase}:\n{self.process.stdout.read()}")

    def finish(self):
        """Returns the report. Fails if it has a problem, such as a lost message or session."""
        for line in self.process.stderr:
            log(line.rstrip())
        output = self.process.stdout.read()
        log(output.rstrip())
        if self.process.wait() != 0:
            raise Failure("the fleet failed")
        return json.loads(output)

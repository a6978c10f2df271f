"""Manages sinks and sources through the CLI."""

import json
import subprocess

from quorate_e2e.cluster import wait_until

TIMEOUT_SECONDS = 30


class CommandFailed(Exception):
    """Holds the output of the command."""


def flags(options):
    """Turns `no_test=True` into `--no-test`, and repeats the flag for each item of a list."""
    for name, values in options.items():
        flag = "--" + name.replace("_", "-")
        for value in values if isinstance(values, list) else [values]:
            yield flag if value is True else f"{flag}={value}"


def execute(node, *arguments, **options):
    command = node.command(*arguments, *flags(options))
    return subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )


class Connector:
    """A sink or source, as seen through `node`."""

    def __init__(self, node, kind, name):
        self.node = node
        self.kind = kind
        self.name = name

    @classmethod
    def create(cls, node, kind, name, url, **options):
        connector = cls(node, kind, name)
        connector.run("create", "--to" if kind == "sink" else "--from", url, **options)
        return connector

    def run(self, verb, *arguments, **options):
        result = execute(self.node, self.kind, verb, self.name, "--json", *arguments, **options)
        if result.returncode != 0:
            raise CommandFailed(result.stdout + result.stderr)
        return json.loads(result.stdout)

    def delete(self):
        self.run("delete", yes=True)

    def worker(self):
        """Empty while no node reports a worker."""
        return self.run("show")["connector"]["worker"] or {}

    def assigned_node(self):
        name = self.run("show")["connector"]["node"]
        return next((node for node in self.node.cluster.nodes if node.full_name == name), None)

    def lag(self):
        """None while the object shard does not respond."""
        stats = self.run("show")["stats"]
        return stats and stats["messages"]

    def wait_until(self, description, condition, timeout=TIMEOUT_SECONDS):
        description = f"{self.kind} {self.name} {description}"
        wait_until(description, condition, timeout, lambda: self.run("show"))

    def wait_drained(self, timeout=TIMEOUT_SECONDS):
        self.wait_until("has no lag", lambda: self.lag() == 0, timeout)

    def wait_for_worker(self, **expected):
        """Waits until the worker's status has these values, and returns all of it."""
        self.wait_until(f"reports {expected}", lambda: expected.items() <= self.worker().items())
        return self.worker()

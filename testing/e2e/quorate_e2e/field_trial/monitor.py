"""Polls each node's readiness and alarms, as an operator's monitoring would, and times the disk."""

import http.client
import json
import os
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from time import monotonic

from quorate_e2e.field_trial.ledger import Alarm, Stall

READINESS_SECONDS = 0.2
ALARMS_SECONDS = 1
TIMEOUT_SECONDS = 5
# The disk is synced at this interval, and has stalled if that takes as long again.
DISK_SECONDS = 0.05


def get(node, path):
    """Uses the admin socket, which needs no key. Any failure is an `OSError`."""
    with closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(TIMEOUT_SECONDS)
        connection.sock.connect(str(node.directory / "admin.sock"))
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            body = response.read().decode()
        except http.client.HTTPException as error:
            raise OSError(repr(error)) from error
    if response.status != 200:
        raise OSError("; ".join(line for line in body.splitlines() if not line.startswith("[+]")))
    return body


def active_alarms(node):
    """Returns the summary of each."""
    alarms = {}
    for alarm in json.loads(get(node, "/api/v1/cluster/alarms")):
        node_name = alarm["node"] and alarm["node"].split("@")[0]
        alarms[Alarm(alarm["name"], alarm["subject"] or node_name)] = alarm["summary"]
    return alarms


class Monitor:
    def __init__(self, cluster, workload):
        self.workload = workload
        self.disk_file = cluster.directory / "disk-probe"
        self.probes = [(DISK_SECONDS, self.probe_disk)]
        for node in cluster.nodes:
            self.probes.append((READINESS_SECONDS, partial(self.probe_readiness, node)))
            self.probes.append((ALARMS_SECONDS, partial(self.probe_alarms, node)))
        self.threads = ThreadPoolExecutor(len(self.probes))
        self.stopped = threading.Event()
        self.futures = []

    def __enter__(self):
        self.disk_file.touch()
        self.futures = [self.threads.submit(self.repeat, *probe) for probe in self.probes]
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.threads.shutdown()

    def check(self):
        """Raises the error that has ended a probe."""
        for future in self.futures:
            if future.done():
                future.result()

    def repeat(self, interval, probe):
        while not self.stopped.wait(interval):
            probe(self.workload.ledger)

    def probe_disk(self, ledger):
        start = monotonic()
        with self.disk_file.open("r+b", buffering=0) as file:
            file.write(b"probe")
            os.fsync(file)
        if monotonic() - start > DISK_SECONDS:
            ledger.stalls.append(Stall(start, monotonic()))

    def probe_readiness(self, node, ledger):
        try:
            get(node, "/readyz?verbose")
        except OSError as error:
            ledger.failed_probes.append((monotonic(), node.name, str(error)))

    def probe_alarms(self, node, ledger):
        # A node that is starting or stopping cannot reach the others, and reports them as down.
        if any(harm.node == node.name and monotonic() < harm.end for harm in ledger.harms):
            return
        try:
            alarms = active_alarms(node)
            ledger.summaries.update(alarms.items())
            ledger.alarms += [(monotonic(), alarm) for alarm in alarms]
        except OSError as error:
            ledger.failed_probes.append((monotonic(), node.name, f"no list of alarms: {error}"))

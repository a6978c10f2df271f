"""Runs `quorate-scale replicant` as a member of a cluster of `cluster.py`."""

import json
import queue
import subprocess
import threading
import time

from quorate_e2e.cluster import HOST, Failure, free_port, log

# Seconds without progress after which a request fails.
STALL_TIMEOUT = 120


class Synthetic:
    """Responds to its first request once it has joined the cluster."""

    def __init__(self, cluster, name, ids):
        self.name = name
        self.full_name = f"{name}@{HOST}"
        self.log_file = cluster.directory / f"{name}.log"
        cores = ",".join(f"{HOST}:{core.transport_port}" for core in cluster.cores)
        command = [cluster.binary.with_name("quorate-scale"), "replicant"]
        command += [f"--name={self.full_name}"]
        command += [f"--bind={HOST}:{free_port()}", f"--cores={cores}", f"--ids={ids}"]
        command += [f"--secret={cluster.replicant_secret}"]
        pipe = subprocess.PIPE
        with self.log_file.open("a") as errors:
            self.process = cluster.spawn(command, stdin=pipe, stdout=pipe, stderr=errors, text=True)
        self.pid = self.process.pid
        self.responses = queue.Queue()
        self.progressed_at = time.monotonic()
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        previous = None
        for line in map(json.loads, self.process.stdout):
            if "remaining" not in line:
                self.responses.put(line)
            elif line != previous:
                self.progressed_at = time.monotonic()
                log(f"{self.name}: {line['remaining']:,} sessions to go")
            previous = line

    def send(self, verb, numbers=None):
        """`numbers` is a range of devices."""
        self.check_running()
        self.progressed_at = time.monotonic()
        bounds = [] if numbers is None else [numbers.start, numbers.stop, numbers.step]
        print(verb, *bounds, file=self.process.stdin, flush=True)

    def response(self):
        while True:
            try:
                return self.responses.get(timeout=1)
            except queue.Empty:
                self.check_running()
            if time.monotonic() - self.progressed_at > STALL_TIMEOUT:
                raise Failure(f"{self.name} has made no progress for {STALL_TIMEOUT} s")

    def request(self, verb, numbers=None):
        self.send(verb, numbers)
        return self.response()

    def check_running(self):
        if self.process.poll() is not None:
            tail = " ".join(self.log_file.read_text().splitlines()[-4:])
            raise Failure(f"{self.name} exited with status {self.process.returncode}: {tail}")

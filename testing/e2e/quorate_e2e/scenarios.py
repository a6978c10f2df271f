"""Background activity during a scenario, and the report of its outcome."""

import threading

from quorate_e2e.cluster import Failure

# The admin API does not show incarnations. The leader logs the first phrase, the node the second.
MARKED_DOWN = "marking the node down|new incarnation"


class Background:
    """Calls `step` repeatedly on a thread, until it is stopped or raises an exception."""

    def __init__(self, name, step, interval):
        self.name = name
        self.error = None
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, args=(step, interval), daemon=True)
        self.thread.start()

    def run(self, step, interval):
        try:
            while not self.stopping.wait(interval):
                step()
        except Exception as error:
            self.error = error

    def check(self):
        if self.error:
            raise Failure(f"{self.name}: {self.error}")

    def stop(self):
        self.stopping.set()
        self.thread.join()
        self.check()


class Report:
    """The figures and failed checks of one scenario."""

    def __init__(self):
        self.figures = []
        self.failures = []

    def add(self, figure):
        self.figures.append(figure)

    def require(self, condition, failure):
        if not condition:
            self.failures.append(failure)

    def require_no_node_down(self, cluster):
        self.add(f"{cluster.count_log_lines('suspending')} suspensions")
        lines = cluster.count_log_lines(MARKED_DOWN)
        self.require(lines == 0, f"nodes were marked down ({lines} log lines)")

    def __str__(self):
        return "; ".join([*self.figures, *(f"FAILED: {text}" for text in self.failures)])

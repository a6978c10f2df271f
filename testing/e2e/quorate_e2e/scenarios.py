"""The command line, the report and the checks that scenario scripts share."""

import argparse
import sys
import threading
from pathlib import Path

from quorate_e2e.cluster import TERMINATED, log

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
            sys.exit(f"{self.name}: {self.error}")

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
        verdict = f"FAILED: {', '.join(self.failures)}" if self.failures else "ok"
        return "; ".join([*self.figures, verdict])


def run_scenarios(description, scenarios):
    """Calls the selected scenarios with the binary and a `Report`. Fails at the end if any did."""
    parser = argparse.ArgumentParser(
        description=description,
        epilog="scenarios:\n" + "".join(f"  {name}\n" for name in scenarios),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("binary", type=Path, help="the quorate binary")
    parser.add_argument(
        "names", nargs="*", metavar="SCENARIO", help="a name, or its part before /; default: all"
    )
    arguments = parser.parse_args()
    selected = []
    for wanted in arguments.names or scenarios:
        matches = [name for name in scenarios if wanted in (name, name.split("/")[0])]
        if not matches:
            parser.error(f"unknown scenario {wanted}")
        selected += matches

    failed = []
    for name in selected:
        report = Report()
        try:
            scenarios[name](arguments.binary, report)
        except SystemExit as error:
            if error.code == TERMINATED:
                raise
            report.failures.append(str(error))
        except Exception as error:
            report.failures.append(repr(error))
        log(f"{name}: {report}")
        if report.failures:
            failed.append(name)
    if failed:
        sys.exit(f"failed: {' '.join(failed)}")

"""Play incidents in a typical deployment, and check that they hurt no bystander.

Exits with 0 if all passed, 1 if one failed, and 3 if the machine was too busy to tell.
"""

import argparse
import gc
import sys
from collections import Counter, defaultdict
from datetime import UTC, datetime
from pathlib import Path
from random import Random, randrange
from time import monotonic

from quorate_e2e.cluster import log
from quorate_e2e.field_trial import resources
from quorate_e2e.field_trial.deployment import deploy
from quorate_e2e.field_trial.incidents import INCIDENTS
from quorate_e2e.field_trial.judge import Judge, Verdict, worst
from quorate_e2e.field_trial.ledger import Operation
from quorate_e2e.field_trial.monitor import Monitor
from quorate_e2e.field_trial.trial import Trial
from quorate_e2e.field_trial.workload import Workload
from quorate_e2e.network import network_namespace

# How often an incident is played while it is inconclusive. One that has failed is never repeated.
ATTEMPTS = 3
EXAMPLES = 5


def parse_arguments():
    listing = [f"  {name:20}{incident.__doc__}" for name, incident in INCIDENTS.items()]
    parser = argparse.ArgumentParser(
        prog="testing/e2e/python -m quorate_e2e.field_trial",
        description=__doc__,
        epilog="\n".join(["incidents:", *listing]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("binary", type=Path, help="the quorate binary")
    parser.add_argument("incidents", nargs="*", help="by default, all in random order")
    parser.add_argument("--devices", type=int, default=2000)
    parser.add_argument("--seed", type=int, default=randrange(10**6))
    parser.add_argument("--minutes", type=float, default=0, help="repeat, and look for leaks")
    parser.add_argument("--mutant", help="needs the binary from testing/mutants/build")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="keep the servers' logs here")
    arguments = parser.parse_intermixed_args()
    for name in arguments.incidents:
        if name not in INCIDENTS:
            parser.error(f"there is no incident {name}; choose from {', '.join(INCIDENTS)}")
    return arguments


def schedule(names, minutes, random):
    """Yields all incidents once, and then further rounds until the time is up."""

    def new_round():
        return names or random.sample(list(INCIDENTS), len(INCIDENTS))

    end = monotonic() + minutes * 60
    yield from new_round()
    while True:
        for name in new_round():
            if monotonic() >= end:
                return
            yield name


def report(judge, findings):
    owed = Counter(consumer.split("-")[0] for consumer, _ in judge.owed)
    log("  owed: " + ", ".join(f"{name} {count}" for name, count in sorted(owed.items())))
    waits = list(judge.waits())
    for operation in Operation:
        own = [wait for wait in waits if wait.operation == operation]
        timed = [wait.seconds for wait in own if not wait.is_excused]
        counts = f"{len(timed):6} timed, {len(own) - len(timed):5} excused"
        log(f"  {operation.name:10}{counts}, longest {max(timed, default=0):.2f} s")
    for name, quiet, abused in judge.comparisons():
        ratio = f"{abused / quiet:.1f}" if quiet else "unknown"
        log(f"  {name}: {quiet * 1000:.1f} ms quiet, {abused * 1000:.1f} ms abused, ratio {ratio}")
    alarms = sorted({str(alarm) for _, alarm in judge.ledger.alarms})
    log(f"  alarms: {', '.join(alarms) or 'none'}")
    longest, share = judge.noise()
    log(f"  noise: {share:.1%} of the time, longest {longest:.2f} s")
    groups = defaultdict(list)
    for finding in findings:
        groups[finding.verdict, finding.check].append(finding.text)
    for (verdict, check), texts in groups.items():
        for text in texts[:EXAMPLES]:
            log(f"  {verdict.name} {check}: {text}")
        if len(texts) > EXAMPLES:
            log(f"  {verdict.name} {check}: {len(texts) - EXAMPLES} more")


def play(trial, name):
    for _ in range(ATTEMPTS):
        # A collection during the incident would stall all clients.
        gc.collect()
        log(f"{name} starts at {datetime.now(UTC).time().isoformat('milliseconds')} UTC")
        judge = Judge(trial.play(INCIDENTS[name]))
        findings = judge.findings()
        report(judge, findings)
        verdict = worst(finding.verdict for finding in findings)
        log(f"{name}: {verdict.name}")
        if verdict != Verdict.INCONCLUSIVE:
            break
    return verdict


def judge_resources(samples, minutes):
    verdict = Verdict.PASSED
    log("peaks in the first half and in the last third:")
    for (node, series), (early, late) in resources.peaks(samples).items():
        log(f"  {node} {series:12}{early:8.0f}{late:8.0f}")
        if minutes >= resources.MIN_JUDGED_MINUTES and resources.has_grown(series, early, late):
            verdict = Verdict.FAILED
            log(f"  {verdict.name} growth: {node} {series}")
    return verdict


def run(arguments):
    log(f"seed {arguments.seed}")
    names = [f"device-{index}" for index in range(arguments.devices)]
    verdicts = []
    samples = []
    with (
        network_namespace(),
        deploy(arguments.binary, names, arguments.mutant, arguments.logs) as deployment,
        Workload(names, deployment.pki.ca, Random(arguments.seed)) as workload,
        Monitor(deployment.cluster, workload) as monitor,
    ):
        nodes = deployment.cluster.nodes
        spared = nodes[0] if arguments.minutes else None
        trial = Trial(deployment, workload, monitor, Random(arguments.seed), spared)
        trial.warm_up()
        for name in schedule(arguments.incidents, arguments.minutes, Random(arguments.seed)):
            verdicts.append(play(trial, name))
            if spared:
                samples.append(resources.measure(nodes, spared))
                log(f"  memory of {spared.name}: {samples[-1][spared.name, 'memory MB']:.0f} MB")
    if samples:
        verdicts.append(judge_resources(samples, arguments.minutes))
    return worst(verdicts)


def main():
    arguments = parse_arguments()
    gc.disable()
    verdict = run(arguments)
    log(f"{verdict.name} with seed {arguments.seed}")
    sys.exit(verdict.value)


if __name__ == "__main__":
    main()

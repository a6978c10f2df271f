"""Tests the files in deploy/monitoring with a real Prometheus and a cluster under load.

Requires prometheus and promtool. One minute of the run is the `for` duration of the alert that it
provokes.
"""

import json
import math
import os
import re
import signal
import subprocess
import time
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urlencode

import pytest

from quorate_e2e import ROOT
from quorate_e2e.cluster import HOST, HTTP, free_port, local_cluster
from quorate_e2e.mqtt import connect

MONITORING = ROOT / "deploy/monitoring"
# Not "quorate", because the rules must work with any job name.
JOB = "mqtt"
VARIABLES = {"$job": JOB, "$instance": ".*", "$__rate_interval": "1m"}
# A metric name with its label matchers, if any.
SELECTOR = re.compile(r"\b(?:quorate|process)[_:]\w+(?:\{[^}]*\})?")


def get(url):
    try:
        with HTTP.open(url, timeout=10) as response:
            return response.read().decode()
    except HTTPError as error:
        raise OSError(f"{url}: {error}: {error.read().decode()}") from None


def promtool(*args, stdin=None):
    result = subprocess.run(["promtool", *args], input=stdin, capture_output=True, text=True)
    assert result.returncode == 0, (
        f"promtool {' '.join(map(str, args))}:\n{result.stdout}{result.stderr}"
    )


def expect_eventually(description, find_problems, timeout_s=30):
    """Polls until `find_problems()` returns none. On timeout, fails with the remaining ones."""
    start = time.monotonic()
    while True:
        try:
            problems = find_problems()
        except OSError as error:
            problems = [error]
        elapsed = time.monotonic() - start
        if not problems:
            print(f"ok: {description} ({elapsed:.0f}s)", flush=True)
            return
        assert elapsed <= timeout_s, "\n  ".join(
            [f"timed out waiting until {description}:", *map(str, problems)]
        )
        time.sleep(0.5)


class Prometheus:
    def __init__(self, cluster, targets):
        workdir = cluster.directory
        self.address = f"{HOST}:{free_port()}"
        config = workdir / "prometheus.yml"
        # JSON is valid YAML.
        config.write_text(
            json.dumps(
                {
                    "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
                    "rule_files": [str(MONITORING / "alerts.yaml")],
                    "scrape_configs": [{"job_name": JOB, "static_configs": [{"targets": targets}]}],
                }
            )
        )
        command = ["prometheus", f"--config.file={config}", f"--web.listen-address={self.address}"]
        command.append(f"--storage.tsdb.path={workdir / 'tsdb'}")
        cluster.spawn(command, workdir / "prometheus.log")

    def api(self, path, **parameters):
        url = f"http://{self.address}/api/v1/{path}?{urlencode(parameters)}"
        return json.loads(get(url))["data"]

    def query(self, expression):
        return self.api("query", query=expression)["result"]

    def rules(self):
        return [rule for group in self.api("rules")["groups"] for rule in group["rules"]]

    def without_data(self, expressions):
        """Returns the expressions whose result is empty or has a value that is not finite."""

        def has_data(expression):
            values = [float(series["value"][1]) for series in self.query(expression)]
            return values and all(map(math.isfinite, values))

        return [expression for expression in expressions if not has_data(expression)]


def dashboard_queries():
    text = (MONITORING / "grafana-dashboard.json").read_text()
    for name, value in VARIABLES.items():
        text = text.replace(name, value)
    dashboard = json.loads(text)
    panels = [panel for panel in dashboard["panels"] if panel["type"] != "row"]
    queries = [target["expr"] for panel in panels for target in panel["targets"]]
    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            series, label = re.fullmatch(r"label_values\((.+), (\w+)\)", variable["query"]).groups()
            queries.append(f'{series} and on ({label}) up{{{label}!=""}}')
    return queries


@pytest.fixture
def cluster(binary):
    with local_cluster(binary) as cluster:
        cluster.start_dev(demo=True)
        cluster.cores[0].cli("queue", "create", "monitored", "--topic", "monitored/#")
        cluster.cores[0].cli("stream", "create", "replayed", "--topic", "monitored/#")
        target = f"mqtt://{HOST}:{cluster.replicants[0].mqtt_port}"
        cluster.cores[0].cli("sink", "create", "bridged", "--topic", "monitored/#", "--to", target)
        reader = connect(cluster.replicants[0], "reader")
        reader.subscribe("$stream/replayed")
        yield cluster


@pytest.fixture
def nodes(cluster):
    """The nodes by their `instance` label."""
    return {f"{HOST}:{node.admin_port}": node for node in cluster.nodes}


@pytest.fixture
def prometheus(cluster, nodes):
    return Prometheus(cluster, list(nodes))


def check_healthy(prometheus, nodes):
    expect_eventually(
        "all targets are up",
        lambda: prometheus.without_data(f'up{{instance="{address}"}} == 1' for address in nodes),
    )
    for address in nodes:
        promtool("check", "metrics", stdin=get(f"http://{address}/metrics"))

    queries, rules = dashboard_queries(), prometheus.rules()
    expect_eventually(
        f"all {len(queries)} dashboard queries return data",
        lambda: prometheus.without_data(queries),
        timeout_s=45,
    )
    # A misspelt metric or label value makes a rule silent, and can hide behind `or` in a query.
    selectors = set(SELECTOR.findall(" ".join(queries + [rule["query"] for rule in rules])))
    # This cluster has no certificate files; alert_scenarios.yaml covers the rule for those.
    selectors = {selector for selector in selectors if "certificate!~" not in selector}
    core, *_, replicant, drained = nodes.values()
    # Only an active alarm has a series.
    core.cli("node", "drain", "--node", drained.full_name)
    # Only an object that keeps growing has a time until it is full.
    core.cli("queue", "create", "filling", "--topic", "filling", "--max-bytes=10MB")
    with connect(replicant, "filler") as filler:
        for _ in range(60):
            filler.publish("filling", bytes(100_000))

        def fill_and_find_unmatched():
            filler.publish("filling", bytes(30_000))
            return prometheus.without_data(sorted(selectors))

        expect_eventually(
            f"all {len(selectors)} selectors of the rules and the dashboard match a series",
            fill_and_find_unmatched,
        )
    core.cli("queue", "delete", "filling", "--yes")
    expect_eventually(
        "the alarm of the drained node makes QuorateAlarm pending",
        lambda: prometheus.without_data(
            ['ALERTS{alertname="QuorateAlarm", alarm="node_draining"}']
        ),
    )
    core.cli("node", "undrain", "--node", drained.full_name)
    expect_eventually(
        f"all {len(rules)} rules evaluate",
        lambda: [
            (rule["name"], rule.get("lastError"))
            for rule in prometheus.rules()
            if rule["health"] != "ok"
        ],
    )
    # Pending alerts count too, because the cluster is younger than most `for` durations.
    expect_eventually(
        "no critical or node-down alert is pending or firing",
        lambda: prometheus.query('ALERTS{severity="critical"} or ALERTS{alertname=~".*Down"}'),
        timeout_s=10,
    )


def check_core_down(prometheus, nodes):
    [leader] = prometheus.query("quorate_raft_is_leader == 1")
    node = nodes[leader["metric"]["instance"]]
    name = node.full_name
    os.kill(node.pid, signal.SIGKILL)
    alert = f'ALERTS{{alertname="QuorateCoreDown", alertstate="firing", member="{name}"}}'
    expect_eventually(
        f"QuorateCoreDown fires for the killed leader {name}",
        lambda: prometheus.without_data([alert]),
        timeout_s=100,
    )
    expect_eventually(
        "the other nodes raise no critical or core-down alert",
        lambda: prometheus.query(
            f'ALERTS{{severity="critical"}} or '
            f'ALERTS{{alertname="QuorateCoreDown", member!="{name}"}}'
        ),
        timeout_s=10,
    )


def test_promtool_accepts_the_configuration_and_the_rules():
    promtool("check", "config", MONITORING / "prometheus.yml")
    promtool("check", "rules", "--lint-fatal", MONITORING / "alerts.yaml")


def test_rules_fire_in_their_scenarios():
    promtool("test", "rules", Path(__file__).with_name("alert_scenarios.yaml"))


def test_queries_and_alerts_follow_a_real_cluster(prometheus, nodes):
    check_healthy(prometheus, nodes)
    check_core_down(prometheus, nodes)

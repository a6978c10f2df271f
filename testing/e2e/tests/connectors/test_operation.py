"""Secrets, declarations, backups and alarms."""

import json
import secrets
import urllib.request
from base64 import b64encode

import pytest

from quorate_e2e.cluster import HOST, HTTP, local_cluster
from quorate_e2e.connectors import TIMEOUT_SECONDS, Connector, execute
from quorate_e2e.rig import numbered
from quorate_e2e.servers import Kafka, Mosquitto, Postgres, Webhook


@pytest.fixture(scope="module")
def overrides():
    return ["log.level=debug"]


@pytest.fixture
def token():
    return secrets.token_hex(12)


def output(rig, *arguments, **options):
    """Returns all that a command prints, which must succeed."""
    result = execute(rig.node, *arguments, **options)
    assert result.returncode == 0, result.stderr
    return result.stdout + result.stderr


def all_outputs(rig, connectors):
    """Yields the name and text of everything in which an operator sees these connectors."""
    commands = ["sink list", "source list", "audit list", "cluster alarms"]
    paths = ["sinks", "sources", "audit"]
    for connector in connectors:
        commands.append(f"{connector.kind} show {connector.name}")
        commands.append(f"{connector.kind} update {connector.name} --timeout=20s --no-test")
        paths.append(f"{connector.kind}s/{connector.name}")
        if connector.kind == "sink":
            commands.append(f"sink dead-letters {connector.name}")
    for command in commands:
        yield command, output(rig, *command.split())
        yield f"{command} --json", output(rig, *command.split(), json=True)
    key = rig.node.query("api-key", "create", "--role=admin")["key"]
    for path in paths:
        request = urllib.request.Request(f"{rig.node.url}/api/v1/{path}")
        request.add_header("Authorization", f"Bearer {key}")
        with HTTP.open(request, timeout=TIMEOUT_SECONDS) as response:
            yield path, response.read().decode()
    yield "export", output(rig, "export")
    yield "metrics", rig.node.get("/metrics")
    yield "log", rig.node.log_file.read_text()


def assert_hidden(hidden, outputs):
    # Rust's `Debug` prints bytes as a list of numbers.
    forms = [*hidden, *(str(list(secret.encode()))[1:-1] for secret in hidden)]
    leaks = []
    for name, text in outputs.items():
        lines = [line for line in text.splitlines() if any(form in line for form in forms)]
        leaks += [f"{name}: {line}" for line in lines[:3]]
    assert not leaks


def test_secrets_appear_in_no_output(rig, pki, mutual_tls, token, cleanup):
    webhook = cleanup.enter_context(Webhook(pki, require_client_cert=True))
    postgres = cleanup.enter_context(Postgres(pki))
    mosquitto = cleanup.enter_context(Mosquitto(pki))
    kafka = cleanup.enter_context(Kafka(pki))
    kafka.create_topic("records")
    signing_key = b64encode(secrets.token_bytes(24)).decode()
    http_url = webhook.url.replace("://", f"://alice:{token}@") + f"/?key={token}"
    mqtt_url = f"mqtt://quorate:{mosquitto.password}@{HOST}:{mosquitto.password_port}"
    kafka_url = f"kafkas://quorate:{kafka.password}@{HOST}:{kafka.sasl_port}/records"
    http_options = {"header": f"X-Key: {token}", "secret": f"whsec_{signing_key}"}
    sinks = [
        rig.sink(http_url, **http_options, **mutual_tls),
        rig.sink(postgres.url),
        rig.sink(mqtt_url),
        rig.sink(kafka_url, tls_ca=pki.ca),
    ]
    sources = [
        rig.source(mqtt_url, topic="commands"),
        rig.source(kafka_url, tls_ca=pki.ca, sasl="scram-sha-256"),
    ]
    rig.publish("delivered")
    for sink in sinks:
        sink.wait_drained()
    for server in (webhook, postgres, mosquitto, kafka):
        server.kill()
    rig.publish("waiting")
    for sink in sinks:
        sink.wait_for_worker(state="failing")

    outputs = dict(all_outputs(rig, sinks + sources))
    assert "DEBUG" in outputs["log"]
    for name in ("audit list", "export", "metrics", "log"):
        assert sinks[0].name in outputs[name]
    hidden = [token, signing_key, postgres.password, mosquitto.password, kafka.password]
    delivery = next(request for request in webhook.requests if request.method == "POST")
    hidden.append(delivery.headers["authorization"].removeprefix("Basic "))
    hidden.append(pki.client_key.read_text().splitlines()[2])
    assert_hidden(hidden, outputs)


def test_secrets_appear_in_no_error_or_plan(rig, webhook, token):
    webhook.stop()
    address = f"{HOST}:{webhook.port}"
    mistakes = [
        {"to": f"http://alice:{token}@{address}/?key={token}"},
        {"to": f"postgres://alice:{token}/x@{address}/db"},
        {"to": f"postgres://alice@{address}/db?password={token}"},
        {"to": f"unknown://alice:{token}@{address}"},
        {"to": webhook.url, "header": token},
        {"to": webhook.url, "secret": token},
    ]
    outputs = {}
    for index, options in enumerate(mistakes):
        result = execute(rig.node, "sink", "create", rig.name, topic="a", **options)
        assert result.returncode != 0, options
        outputs[f"mistake {index}"] = result.stdout + result.stderr
    sink = rig.sink(webhook.url, password="previous", no_test=True)
    file = rig.node.cluster.directory / "secret.toml"
    exported = rig.node.cli("export")
    assert '"***"' in exported
    file.write_text(exported.replace('"***"', f'"{token}'))
    outputs["syntax error"] = execute(rig.node, "apply", file).stderr
    file.write_text(exported.replace("***", token))
    outputs["plan"] = output(rig, "apply", file)
    assert "made 1 change" in outputs["plan"]
    assert_hidden([token], outputs | dict(all_outputs(rig, [sink])))


def test_applying_an_export_changes_nothing(rig, webhook, mutual_tls, token):
    rule = f"SELECT payload\nFROM \"{rig.name}/#\" WHERE topic != 'other'"
    sink = rig.sink(webhook.url, sql=rule, header=f"X-Key: {token}", batch_size=5)
    address = f"{HOST}:{rig.node.mqtt_port}"
    events = rig.sink(f"mqtts://{address}", topic="$events/client/+", no_test=True, **mutual_tls)
    events.run("pause")
    rig.source(f"mqtt://{address}", topic="commands/#", local_prefix="remote/")
    file = rig.node.cluster.directory / "export.toml"
    file.write_text(rig.node.cli("export"))
    plan = rig.node.query("apply", file, "--prune", "--yes")
    assert (plan["changes"], plan["unchanged"]) == ([], 3)
    assert rig.node.cli("export") == file.read_text()
    rig.deliver(sink, "x")
    assert webhook.requests[0].headers["x-key"] == token


def test_restore_keeps_the_backlog_secrets_and_ids(rig, webhook, token):
    def take_messages():
        bodies = [json.loads(request.body) for request in webhook.requests]
        keys = {request.headers["x-key"] for request in webhook.requests}
        assert keys == {token}
        webhook.requests.clear()
        return [(body["id"], body["payload"]) for body in bodies]

    sink = rig.sink(webhook.url, header=f"X-Key: {token}")
    webhook.respond = lambda request: (400 if b"poison" in request.body else 200, {})
    rig.deliver(sink, "poison", "delivered")
    take_messages()
    sink.run("pause")
    rig.publish(*numbered(50))
    backup = rig.node.cluster.directory / "backup.qbak"
    output(rig, "backup", "create", backup)
    sink.run("resume")
    sink.wait_drained()
    original = take_messages()
    assert len(original) == 50

    node = rig.other_node(backup)
    restored = Connector(node, "sink", sink.name)
    restored.wait_until("has its backlog", lambda: restored.lag() == 50)
    rig.client(node.mqtt_port, rig.name).publish(rig.topic, "new")
    restored.run("resume")
    restored.wait_drained()
    *backlog, (_, newest) = take_messages()
    assert backlog == original
    assert newest == "new"
    rig.assert_dead_letters(restored, "HTTP 400")


def test_alarm_lasts_while_the_target_fails(rig, webhook):
    def has_alarm():
        alarms = json.loads(execute(rig.node, "cluster", "alarms", json=True).stdout)
        failing = [alarm for alarm in alarms if alarm["name"] == "connector_failing"]
        return any(sink.name in alarm["summary"] for alarm in failing)

    sink = rig.sink(webhook.url, max_backoff="500ms")
    series = f'quorate_connector_failing{{kind="sink",name="{sink.name}"}}'
    webhook.respond = lambda _request: (503, {})
    rig.publish("x")
    sink.wait_until("raises the alarm", has_alarm, timeout=60)
    assert "HTTP 503" in sink.worker()["last_error"]
    assert rig.node.metric(series) == 1
    webhook.respond = lambda _request: (200, {})
    sink.wait_until("clears the alarm", lambda: not has_alarm())
    assert rig.node.metric(series) == 0


def test_node_without_listeners_takes_no_clients(rig, binary, cleanup):
    cluster = cleanup.enter_context(local_cluster(binary, 1, 1, cores_serve_mqtt=True))
    first, second = cluster.nodes
    first.extra_settings["listeners.tcp.default.enabled"] = "false"
    cluster.start()
    for _ in range(20):
        rig.client(second.mqtt_port)
    assert first.query("cluster", "rebalance")["moved"] == 0


def test_node_without_listeners_publishes_delayed_messages(rig, webhook):
    node = rig.other_node()
    sink = rig.sink(webhook.url, node=node)
    client = rig.client(node.mqtt_port)
    client.publish(f"$delayed/3/{rig.topic}", "x")
    client.close()
    node.stop()
    node.extra_settings["listeners.tcp.default.enabled"] = "false"
    node.cluster.start()
    sink.wait_until("has delivered the message", lambda: webhook.requests)

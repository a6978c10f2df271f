"""Secrets, declarations, backups and alarms."""

import json
import secrets
import urllib.request
from base64 import b64encode

from cluster import HOST, HTTP, local_cluster
from connectors import TIMEOUT_SECONDS, Connector, execute
from servers import Kafka, Mosquitto, Postgres, Webhook
from support import ConnectorTest, numbered


class Operation(ConnectorTest):
    overrides = ("log.level=debug",)

    def setUp(self):
        super().setUp()
        self.webhook = self.enterContext(Webhook())
        self.token = secrets.token_hex(12)

    def output(self, *arguments, **options):
        """Returns all that a command prints, which must succeed."""
        result = execute(self.node, *arguments, **options)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout + result.stderr

    def all_outputs(self, connectors):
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
            yield command, self.output(*command.split())
            yield f"{command} --json", self.output(*command.split(), json=True)
        key = self.node.query("api-key", "create", "--role=admin")["key"]
        for path in paths:
            request = urllib.request.Request(f"{self.node.url}/api/v1/{path}")
            request.add_header("Authorization", f"Bearer {key}")
            with HTTP.open(request, timeout=TIMEOUT_SECONDS) as response:
                yield path, response.read().decode()
        yield "export", self.output("export")
        yield "metrics", self.node.get("/metrics")
        yield "log", self.node.log_file.read_text()

    def assert_hidden(self, hidden, outputs):
        # Rust's `Debug` prints bytes as a list of numbers.
        forms = [*hidden, *(str(list(secret.encode()))[1:-1] for secret in hidden)]
        leaks = []
        for name, text in outputs.items():
            lines = [line for line in text.splitlines() if any(form in line for form in forms)]
            leaks += [f"{name}: {line}" for line in lines[:3]]
        self.assertFalse(leaks)

    def test_secrets_appear_in_no_output(self):
        webhook = self.enterContext(Webhook(self.pki, require_client_cert=True))
        postgres = self.enterContext(Postgres(self.pki))
        mosquitto = self.enterContext(Mosquitto(self.pki))
        kafka = self.enterContext(Kafka(self.pki))
        kafka.create_topic("records")
        signing_key = b64encode(secrets.token_bytes(24)).decode()
        http_url = webhook.url.replace("://", f"://alice:{self.token}@") + f"/?key={self.token}"
        mqtt_url = f"mqtt://quorate:{mosquitto.password}@{HOST}:{mosquitto.password_port}"
        kafka_url = f"kafkas://quorate:{kafka.password}@{HOST}:{kafka.sasl_port}/records"
        http_options = {"header": f"X-Key: {self.token}", "secret": f"whsec_{signing_key}"}
        sinks = [
            self.sink(http_url, **http_options, **self.mutual_tls),
            self.sink(postgres.url),
            self.sink(mqtt_url),
            self.sink(kafka_url, tls_ca=self.pki.ca),
        ]
        sources = [
            self.source(mqtt_url, topic="commands"),
            self.source(kafka_url, tls_ca=self.pki.ca, sasl="scram-sha-256"),
        ]
        self.publish("delivered")
        for sink in sinks:
            sink.wait_drained()
        for server in (webhook, postgres, mosquitto, kafka):
            server.kill()
        self.publish("waiting")
        for sink in sinks:
            sink.wait_for_worker(state="failing")

        outputs = dict(self.all_outputs(sinks + sources))
        self.assertIn("DEBUG", outputs["log"])
        for name in ("audit list", "export", "metrics", "log"):
            self.assertIn(sinks[0].name, outputs[name])
        hidden = [self.token, signing_key, postgres.password, mosquitto.password, kafka.password]
        hidden.append(webhook.requests[0].headers["authorization"].removeprefix("Basic "))
        hidden.append(self.pki.client_key.read_text().splitlines()[2])
        self.assert_hidden(hidden, outputs)

    def test_secrets_appear_in_no_error_or_plan(self):
        self.webhook.stop()
        address = f"{HOST}:{self.webhook.port}"
        mistakes = [
            {"to": f"http://alice:{self.token}@{address}/?key={self.token}"},
            {"to": f"postgres://alice:{self.token}/x@{address}/db"},
            {"to": f"postgres://alice@{address}/db?password={self.token}"},
            {"to": f"unknown://alice:{self.token}@{address}"},
            {"to": self.webhook.url, "header": self.token},
            {"to": self.webhook.url, "secret": self.token},
        ]
        outputs = {}
        for index, options in enumerate(mistakes):
            result = execute(self.node, "sink", "create", self.name, topic="a", **options)
            self.assertNotEqual(result.returncode, 0, options)
            outputs[f"mistake {index}"] = result.stdout + result.stderr
        sink = self.sink(self.webhook.url, password="previous", no_test=True)
        file = self.node.cluster.directory / "secret.toml"
        exported = self.node.cli("export")
        self.assertIn('"***"', exported)
        file.write_text(exported.replace('"***"', f'"{self.token}'))
        outputs["syntax error"] = execute(self.node, "apply", file).stderr
        file.write_text(exported.replace("***", self.token))
        outputs["plan"] = self.output("apply", file)
        self.assertIn("made 1 change", outputs["plan"])
        self.assert_hidden([self.token], outputs | dict(self.all_outputs([sink])))

    def test_applying_an_export_changes_nothing(self):
        rule = f"SELECT payload\nFROM \"{self.name}/#\" WHERE topic != 'other'"
        sink = self.sink(self.webhook.url, sql=rule, header=f"X-Key: {self.token}", batch_size=5)
        address = f"{HOST}:{self.node.mqtt_port}"
        events = self.sink(
            f"mqtts://{address}", topic="$events/client/+", no_test=True, **self.mutual_tls
        )
        events.run("pause")
        self.source(f"mqtt://{address}", topic="commands/#", local_prefix="remote/")
        file = self.node.cluster.directory / "export.toml"
        file.write_text(self.node.cli("export"))
        plan = self.node.query("apply", file, "--prune", "--yes")
        self.assertEqual((plan["changes"], plan["unchanged"]), ([], 3))
        self.assertEqual(self.node.cli("export"), file.read_text())
        self.deliver(sink, "x")
        self.assertEqual(self.webhook.requests[0].headers["x-key"], self.token)

    def test_restore_keeps_the_backlog_secrets_and_ids(self):
        def take_messages():
            bodies = [json.loads(request.body) for request in self.webhook.requests]
            keys = {request.headers["x-key"] for request in self.webhook.requests}
            self.assertEqual(keys, {self.token})
            self.webhook.requests.clear()
            return [(body["id"], body["payload"]) for body in bodies]

        sink = self.sink(self.webhook.url, header=f"X-Key: {self.token}")
        self.webhook.respond = lambda request: (400 if b"poison" in request.body else 200, {})
        self.deliver(sink, "poison", "delivered")
        take_messages()
        sink.run("pause")
        self.publish(*numbered(50))
        backup = self.node.cluster.directory / "backup.qbak"
        self.output("backup", "create", backup)
        sink.run("resume")
        sink.wait_drained()
        original = take_messages()
        self.assertEqual(len(original), 50)

        node = self.enterContext(self.single_node(backup))
        restored = Connector(node, "sink", sink.name)
        restored.wait_until("has its backlog", lambda: restored.lag() == 50)
        self.client(node.mqtt_port, self.name).publish(self.topic, "new")
        restored.run("resume")
        restored.wait_drained()
        *backlog, (_, newest) = take_messages()
        self.assertEqual(backlog, original)
        self.assertEqual(newest, "new")
        self.assert_dead_letters(restored, "HTTP 400")

    def test_alarm_lasts_while_the_target_fails(self):
        def has_alarm():
            alarms = json.loads(execute(self.node, "cluster", "alarms", json=True).stdout)
            failing = [alarm for alarm in alarms if alarm["name"] == "connector_failing"]
            return any(sink.name in alarm["summary"] for alarm in failing)

        sink = self.sink(self.webhook.url, max_backoff="500ms")
        series = f'quorate_connector_failing{{kind="sink",name="{sink.name}"}}'
        self.webhook.respond = lambda _request: (503, {})
        self.publish("x")
        sink.wait_until("raises the alarm", has_alarm, timeout=60)
        self.assertIn("HTTP 503", sink.worker()["last_error"])
        self.assertEqual(self.node.metric(series), 1)
        self.webhook.respond = lambda _request: (200, {})
        sink.wait_until("clears the alarm", lambda: not has_alarm())
        self.assertEqual(self.node.metric(series), 0)

    def test_node_without_listeners_takes_no_clients(self):
        cluster = self.enterContext(local_cluster(self.binary, 1, 1, cores_serve_mqtt=True))
        first, second = cluster.nodes
        first.extra_settings["listeners.tcp.default.enabled"] = "false"
        cluster.start()
        for _ in range(20):
            self.client(second.mqtt_port)
        self.assertEqual(first.query("cluster", "rebalance")["moved"], 0)

    def test_node_without_listeners_publishes_delayed_messages(self):
        node = self.enterContext(self.single_node())
        sink = self.sink(self.webhook.url, node=node)
        client = self.client(node.mqtt_port)
        client.publish(f"$delayed/3/{self.topic}", "x")
        client.close()
        node.stop()
        node.extra_settings["listeners.tcp.default.enabled"] = "false"
        node.cluster.start()
        sink.wait_until("has delivered the message", lambda: self.webhook.requests)

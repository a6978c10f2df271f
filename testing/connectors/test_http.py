"""The HTTP sink."""

import json
import secrets
import threading
import time
from base64 import b64decode, b64encode

import standardwebhooks
from connectors import TIMEOUT_SECONDS
from servers import Webhook
from support import BINARY_PAYLOAD, ConnectorTest, numbered


def new_secret():
    return "whsec_" + b64encode(secrets.token_bytes(32)).decode()


def is_signed(request, secret):
    try:
        standardwebhooks.Webhook(secret).verify(request.body, request.headers)
    except standardwebhooks.WebhookVerificationError:
        return False
    return True


class Http(ConnectorTest):
    def setUp(self):
        super().setUp()
        self.webhook = self.enterContext(Webhook())

    def accepted(self):
        """The payloads of the successful requests."""
        messages = []
        for request in self.webhook.requests:
            if request.status == 200:
                body = json.loads(request.body)
                messages += body if isinstance(body, list) else [body]
        return [message["payload"].encode() for message in messages]

    def respond_first(self, *responses):
        remaining = iter(responses)
        self.webhook.respond = lambda _request: next(remaining, (200, {}))

    def reject_poison(self):
        self.webhook.respond = lambda request: (422 if b"poison" in request.body else 200, {})

    def test_single_message_is_a_json_object(self):
        sink = self.sink(f"{self.webhook.url}/hook?a=b")
        self.publish("grüße", UserProperty=("unit", "C"))
        sink.wait_drained()
        [request] = self.webhook.requests
        self.assertEqual((request.method, request.path), ("POST", "/hook?a=b"))
        self.assertEqual(request.headers["content-type"], "application/json")
        expected = {
            "id": request.headers["webhook-id"],
            "topic": self.topic,
            "clientid": self.name,
            "qos": 1,
            "payload": "grüße",
            "payload_encoding": "plain",
            "pub_props": {"User-Property": {"unit": "C"}},
        }
        body = json.loads(request.body)
        self.assertEqual({field: body[field] for field in expected}, expected)
        self.assertAlmostEqual(body["timestamp"] / 1000, time.time(), delta=600)

    def test_batches_are_bounded_and_ordered(self):
        self.deliver(self.sink(self.webhook.url, batch_size=10), *numbered(25))
        batches = [json.loads(request.body) for request in self.webhook.requests]
        self.assertEqual([len(batch) for batch in batches], [10, 10, 5])
        self.assertEqual(len({message["id"] for batch in batches for message in batch}), 25)
        self.assertEqual(self.accepted(), numbered(25))

    def test_method_headers_and_basic_auth(self):
        url = self.webhook.url.replace("://", "://alice:p%40ss@")
        self.deliver(self.sink(url, method="PUT", header=["X-One: 1", "X-Two: a: b"]), "x")
        [request] = self.webhook.requests
        self.assertEqual(request.method, "PUT")
        self.assertEqual(request.headers["x-one"], "1")
        self.assertEqual(request.headers["x-two"], "a: b")
        credentials = b64encode(b"alice:p@ss").decode()
        self.assertEqual(request.headers["authorization"], f"Basic {credentials}")

    def test_mutual_tls(self):
        self.webhook = self.enterContext(Webhook(self.pki, require_client_cert=True))
        sink = self.sink(self.webhook.url, tls_ca=self.pki.ca, no_test=True)
        self.publish("x")
        sink.wait_for_worker(state="failing")
        self.assertEqual(self.accepted(), [])
        sink.run("update", **self.mutual_tls)
        sink.wait_drained()
        self.assertEqual(self.accepted(), [b"x"])

    def test_wrong_ca_is_refused(self):
        webhook = self.enterContext(Webhook(self.pki))
        self.assert_refused("certificate", webhook.url, tls_ca=self.wrong_ca)
        self.assert_refused("certificate", webhook.url)

    def test_signatures_verify_throughout_a_rotation(self):
        old = new_secret()
        new = new_secret()
        sink = self.sink(self.webhook.url)
        for active, batch_size in [([old], 1), ([old, new], 1), ([new], 10)]:
            sink.run("update", secret=active, batch_size=batch_size)
            self.deliver(sink, "x", "y")
            request = self.webhook.requests[-1]
            self.assertEqual([key for key in (old, new) if is_signed(request, key)], active)

    def test_retry_after_overrides_the_backoff(self):
        self.respond_first((429, {"Retry-After": "2"}))
        self.deliver(self.sink(self.webhook.url, max_backoff="100ms"), "x")
        first, second = self.webhook.requests
        self.assertGreaterEqual(second.time - first.time, 2)

    def test_retry_keeps_the_id_and_the_order(self):
        self.respond_first((500, {}), (401, {}))
        self.deliver(self.sink(self.webhook.url), "same", "same")
        *attempts, following = [request.headers["webhook-id"] for request in self.webhook.requests]
        self.assertEqual(attempts, [attempts[0]] * 3)
        self.assertNotEqual(following, attempts[0])

    def test_binary_payload_is_base64_in_json_and_raw_in_a_template(self):
        sink = self.sink(self.webhook.url)
        self.deliver(sink, BINARY_PAYLOAD)
        body = json.loads(self.webhook.requests[0].body)
        self.assertEqual(body["payload_encoding"], "base64")
        self.assertEqual(b64decode(body["payload"]), BINARY_PAYLOAD)
        sink.run("update", body="${payload}")
        self.deliver(sink, BINARY_PAYLOAD)
        self.assertEqual(self.webhook.requests[1].body, BINARY_PAYLOAD)

    def test_poison_in_a_batch_is_isolated(self):
        self.reject_poison()
        sink = self.sink(self.webhook.url, batch_size=100)
        self.deliver(sink, *numbered(7), "poison", *numbered(13, start=7))
        self.assertEqual(len(json.loads(self.webhook.requests[0].body)), 21)
        self.assertEqual(self.accepted(), numbered(20))
        self.assert_dead_letters(sink, "HTTP 422")

    def test_dead_letter_is_retried_with_its_id(self):
        self.reject_poison()
        sink = self.sink(self.webhook.url)
        self.deliver(sink, "poison", "good")
        self.assert_dead_letters(sink, "HTTP 422")
        self.webhook.respond = lambda _request: (200, {})
        self.assertEqual(sink.run("dead-letters", retry=True)["count"], 1)
        sink.wait_drained()
        self.assertEqual(self.accepted(), [b"good", b"poison"])
        rejected, _, retried = self.webhook.requests
        self.assertEqual(retried.headers["webhook-id"], rejected.headers["webhook-id"])
        self.assert_dead_letters(sink)

    def test_pause_during_delivery_repeats_nothing(self):
        has_started = threading.Event()

        def respond_slowly(_request):
            has_started.set()
            time.sleep(0.1)
            return 200, {}

        self.webhook.respond = respond_slowly
        sink = self.sink(self.webhook.url)
        self.publish(*numbered(300))
        self.assertTrue(has_started.wait(TIMEOUT_SECONDS))
        sink.run("pause")
        sink.wait_for_worker(state="paused")
        delivered = len(self.webhook.requests)
        self.webhook.respond = lambda _request: (200, {})
        self.publish(*numbered(100, start=300))
        self.assertEqual(sink.lag(), 400 - delivered)
        self.assertEqual(len(self.webhook.requests), delivered)
        sink.run("resume")
        sink.wait_drained()
        self.assertEqual(self.accepted(), numbered(400))

    def test_expired_message_stops_blocking_the_others(self):
        self.webhook.respond = lambda request: (500 if b"stuck" in request.body else 200, {})
        sink = self.sink(self.webhook.url, max_age="3s", max_backoff="100ms")
        self.publish("stuck")
        sink.wait_drained()

        def is_unblocked():
            # On a slow machine, any one of these can expire too.
            self.publish("good")
            return b"good" in self.accepted()

        sink.wait_until("delivers again", is_unblocked)

    def test_rule_can_skip_a_message_that_always_fails(self):
        self.webhook.respond = lambda request: (500 if b"stuck" in request.body else 200, {})
        sink = self.sink(self.webhook.url)
        self.publish("stuck", "good")
        sink.wait_for_worker(state="failing")
        stuck = self.webhook.requests[0].headers["webhook-id"]
        sink.run("update", sql=f"SELECT * FROM \"{self.name}/#\" WHERE id != '{stuck}'")
        sink.wait_drained()
        self.assertEqual(self.accepted(), [b"good"])

    def test_max_rate_spreads_a_backlog(self):
        self.assert_refused("max_rate", self.webhook.url, max_rate=0)
        sink = self.sink(self.webhook.url, max_rate=40, batch_size=100)
        started = time.monotonic()
        self.deliver(sink, *numbered(90))
        self.assertEqual(self.accepted(), numbered(90))
        self.assertEqual(len(self.webhook.requests), 9)
        self.assertGreaterEqual(self.webhook.requests[-1].time - started, 2)

    def test_pause_under_a_max_rate_loses_nothing(self):
        rule = f"SELECT * FROM \"{self.name}/#\" WHERE payload != 'skipped'"
        self.reject_poison()
        sink = self.sink(self.webhook.url, sql=rule, max_rate=1)
        sink.run("pause")
        self.publish("poison", *numbered(100), "skipped")
        sink.run("resume")
        sink.wait_until("has a dead letter", lambda: sink.run("dead-letters")["messages"])
        sink.run("pause")
        sink.run("update", max_rate="")
        sink.run("resume")
        sink.wait_drained()
        self.assertEqual(self.accepted(), numbered(100))

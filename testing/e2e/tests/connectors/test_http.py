"""The HTTP sink."""

import json
import secrets
import threading
import time
from base64 import b64decode, b64encode

import pytest
import standardwebhooks

from quorate_e2e import mqtt
from quorate_e2e.connectors import TIMEOUT_SECONDS
from quorate_e2e.rig import BINARY_PAYLOAD, numbered
from quorate_e2e.servers import Nginx, Webhook


def new_secret():
    return "whsec_" + b64encode(secrets.token_bytes(32)).decode()


def is_signed(request, secret):
    try:
        standardwebhooks.Webhook(secret).verify(request.body, request.headers)
    except standardwebhooks.WebhookVerificationError:
        return False
    return True


def accepted(webhook):
    """The payloads of the successful requests."""
    messages = []
    for request in webhook.requests:
        if request.status == 200 and request.method != "OPTIONS":
            body = json.loads(request.body)
            messages += body if isinstance(body, list) else [body]
    return [message["payload"].encode() for message in messages]


def respond_first(webhook, *responses):
    remaining = iter(responses)
    webhook.respond = lambda _request: next(remaining, (200, {}))


def reject_poison(webhook):
    webhook.respond = lambda request: (422 if b"poison" in request.body else 200, {})


def test_single_message_is_a_json_object(rig, webhook):
    sink = rig.sink(f"{webhook.url}/hook?a=b")
    rig.publish("grüße", UserProperty=("unit", "C"))
    sink.wait_drained()
    [request] = webhook.requests
    assert (request.method, request.path) == ("POST", "/hook?a=b")
    assert request.headers["content-type"] == "application/json"
    expected = {
        "id": request.headers["webhook-id"],
        "topic": rig.topic,
        "clientid": rig.name,
        "qos": 1,
        "payload": "grüße",
        "payload_encoding": "plain",
        "pub_props": {"User-Property": {"unit": "C"}},
    }
    body = json.loads(request.body)
    assert {field: body[field] for field in expected} == expected
    assert body["timestamp"] / 1000 == pytest.approx(time.time(), abs=600)


def test_batches_are_bounded_and_ordered(rig, webhook):
    rig.deliver(rig.sink(webhook.url, batch_size=10), *numbered(25))
    batches = [json.loads(request.body) for request in webhook.requests]
    assert [len(batch) for batch in batches] == [10, 10, 5]
    assert len({message["id"] for batch in batches for message in batch}) == 25
    assert accepted(webhook) == numbered(25)


def test_method_headers_and_basic_auth(rig, webhook):
    url = webhook.url.replace("://", "://alice:p%40ss@")
    rig.deliver(rig.sink(url, method="PUT", header=["X-One: 1", "X-Two: a: b"]), "x")
    [request] = webhook.requests
    assert request.method == "PUT"
    assert request.headers["x-one"] == "1"
    assert request.headers["x-two"] == "a: b"
    credentials = b64encode(b"alice:p@ss").decode()
    assert request.headers["authorization"] == f"Basic {credentials}"


def test_mutual_tls(rig, pki, mutual_tls, cleanup):
    webhook = cleanup.enter_context(Webhook(pki, require_client_cert=True))
    rig.assert_refused("certificate", webhook.url, tls_ca=pki.ca)
    sink = rig.sink(webhook.url, tls_ca=pki.ca, no_test=True)
    rig.publish("x")
    sink.wait_for_worker(state="failing")
    assert accepted(webhook) == []
    sink.run("update", **mutual_tls)
    sink.wait_drained()
    assert accepted(webhook) == [b"x"]


def test_nginx_refusing_the_certificate_makes_no_dead_letter(
    rig, pki, mutual_tls, webhook, cleanup
):
    url = cleanup.enter_context(Nginx(pki, webhook.url)).url
    rig.assert_refused("client certificate", url, tls_ca=pki.ca)
    sink = rig.sink(url, tls_ca=pki.ca, no_test=True)
    rig.publish("x")
    sink.wait_for_worker(state="failing")
    sink.run("update", **mutual_tls)
    sink.wait_drained()
    assert accepted(webhook) == [b"x"]
    rig.assert_dead_letters(sink)


def test_imitation_of_nginx_blames_the_message(rig, pki, mutual_tls, webhook, cleanup):
    url = cleanup.enter_context(Nginx(pki, webhook.url)).url
    sink = rig.sink(url + "/${payload}", **mutual_tls)
    rig.deliver(sink, "echo 400 The SSL certificate error", "good")
    assert accepted(webhook) == [b"good"]
    rig.assert_dead_letters(sink, "SSL certificate error")


def test_wrong_ca_is_refused(rig, pki, wrong_ca, cleanup):
    webhook = cleanup.enter_context(Webhook(pki))
    rig.assert_refused("certificate", webhook.url, tls_ca=wrong_ca)
    rig.assert_refused("certificate", webhook.url)


def test_signatures_verify_throughout_a_rotation(rig, webhook):
    old = new_secret()
    new = new_secret()
    sink = rig.sink(webhook.url)
    for active, batch_size in [([old], 1), ([old, new], 1), ([new], 10)]:
        sink.run("update", secret=active, batch_size=batch_size)
        rig.deliver(sink, "x", "y")
        request = webhook.requests[-1]
        assert [key for key in (old, new) if is_signed(request, key)] == active


def test_retry_after_overrides_the_backoff(rig, webhook):
    respond_first(webhook, (429, {"Retry-After": "2"}))
    rig.deliver(rig.sink(webhook.url, max_backoff="100ms"), "x")
    first, second = webhook.requests
    assert second.time - first.time >= 2


def test_retry_keeps_the_id_and_the_order(rig, webhook):
    respond_first(webhook, (500, {}), (401, {}))
    rig.deliver(rig.sink(webhook.url), "same", "same")
    *attempts, following = [request.headers["webhook-id"] for request in webhook.requests]
    assert attempts == [attempts[0]] * 3
    assert following != attempts[0]


def test_binary_payload_is_base64_in_json_and_raw_in_a_template(rig, webhook):
    sink = rig.sink(webhook.url)
    rig.deliver(sink, BINARY_PAYLOAD)
    body = json.loads(webhook.requests[0].body)
    assert body["payload_encoding"] == "base64"
    assert b64decode(body["payload"]) == BINARY_PAYLOAD
    sink.run("update", body="${payload}", yes=True)
    rig.deliver(sink, BINARY_PAYLOAD)
    assert webhook.requests[1].body == BINARY_PAYLOAD


def test_poison_in_a_batch_is_isolated(rig, webhook):
    reject_poison(webhook)
    sink = rig.sink(webhook.url, batch_size=100)
    rig.deliver(sink, *numbered(7), "poison", *numbered(13, start=7))
    assert len(json.loads(webhook.requests[0].body)) == 21
    assert accepted(webhook) == numbered(20)
    rig.assert_dead_letters(sink, "HTTP 422")


def test_dead_letter_is_retried_with_its_id(rig, webhook):
    reject_poison(webhook)
    sink = rig.sink(webhook.url)
    rig.deliver(sink, "poison", "good")
    rig.assert_dead_letters(sink, "HTTP 422")
    webhook.respond = lambda _request: (200, {})
    assert sink.run("dead-letters", retry=True)["count"] == 1
    sink.wait_drained()
    assert accepted(webhook) == [b"good", b"poison"]
    rejected, _, retried = webhook.requests
    assert retried.headers["webhook-id"] == rejected.headers["webhook-id"]
    rig.assert_dead_letters(sink)


def test_pause_during_delivery_repeats_nothing(rig, webhook):
    has_started = threading.Event()

    def respond_slowly(_request):
        has_started.set()
        time.sleep(0.1)
        return 200, {}

    webhook.respond = respond_slowly
    sink = rig.sink(webhook.url)
    rig.publish(*numbered(300))
    assert has_started.wait(TIMEOUT_SECONDS)
    sink.run("pause")
    sink.wait_for_worker(state="paused")
    delivered = len(webhook.requests)
    webhook.respond = lambda _request: (200, {})
    rig.publish(*numbered(100, start=300))
    assert sink.lag() == 400 - delivered
    assert len(webhook.requests) == delivered
    sink.run("resume")
    sink.wait_drained()
    assert accepted(webhook) == numbered(400)


def test_expired_message_stops_blocking_the_others(rig, webhook):
    webhook.respond = lambda request: (500 if b"stuck" in request.body else 200, {})
    sink = rig.sink(webhook.url, max_age="3s", max_backoff="100ms")
    rig.publish("stuck")
    sink.wait_drained()

    def is_unblocked():
        # On a slow machine, any one of these can expire too.
        rig.publish("good")
        return b"good" in accepted(webhook)

    sink.wait_until("delivers again", is_unblocked)


def test_rule_can_skip_a_message_that_always_fails(rig, webhook):
    webhook.respond = lambda request: (500 if b"stuck" in request.body else 200, {})
    sink = rig.sink(webhook.url)
    rig.publish("stuck", "good")
    sink.wait_for_worker(state="failing")
    stuck = webhook.requests[0].headers["webhook-id"]
    sink.run(
        "update",
        sql=f"SELECT * FROM \"{rig.name}/#\" WHERE id != '{stuck}'",
        reprocess=True,
        yes=True,
    )
    sink.wait_drained()
    assert accepted(webhook) == [b"good"]


def test_max_rate_spreads_a_backlog(rig, webhook):
    rig.assert_refused("max_rate", webhook.url, max_rate=0)
    sink = rig.sink(webhook.url, max_rate=40, batch_size=100)
    started = time.monotonic()
    rig.deliver(sink, *numbered(90))
    assert accepted(webhook) == numbered(90)
    assert len(webhook.requests) == 9
    assert webhook.requests[-1].time - started >= 2


def test_pause_under_a_max_rate_loses_nothing(rig, webhook):
    rule = f"SELECT * FROM \"{rig.name}/#\" WHERE payload != 'skipped'"
    reject_poison(webhook)
    sink = rig.sink(webhook.url, sql=rule, max_rate=1)
    sink.run("pause")
    rig.publish("poison", *numbered(100), "skipped")
    sink.run("resume")
    sink.wait_until("has a dead letter", lambda: sink.run("dead-letters")["messages"])
    sink.run("pause")
    sink.run("update", max_rate="")
    sink.run("resume")
    sink.wait_drained()
    assert accepted(webhook) == numbered(100)


def publish_from_fleet(rig, payloads):
    """Each payload has a publisher of its own."""
    for payload in payloads:
        with mqtt.connect(rig.node, f"{rig.name}-{payload.decode()}") as device:
            device.publish(rig.topic, payload)


def test_500_for_one_message_holds_up_only_its_publisher(rig, webhook):
    webhook.respond = lambda request: (500 if b"stuck" in request.body else 200, {})
    sink = rig.sink(webhook.url, max_backoff="200ms")
    other = rig.client()
    rig.publish("stuck", "next")

    def has_moved_on():
        other.publish(rig.topic, "other")
        return b"next" in accepted(webhook)

    sink.wait_until("gives up on the message", has_moved_on)
    sink.wait_drained()
    rig.assert_dead_letters(sink, "HTTP 500")
    assert accepted(webhook)[0] == b"other"


@pytest.mark.parametrize("status", [500, 401, 400])
def test_messages_wait_while_everything_fails(rig, webhook, status):
    webhook.respond = lambda _request: (status, {})
    sink = rig.sink(webhook.url, max_backoff="100ms", max_attempts=2)
    sink.run("pause")
    publish_from_fleet(rig, numbered(20))
    sink.run("resume")
    sink.wait_until("keeps trying", lambda: len(webhook.requests) >= 30)
    assert sink.wait_for_worker(state="failing")["retrying"] > 0
    webhook.respond = lambda _request: (200, {})
    sink.wait_drained()
    # Rejections are believed until eight publishers have failed in a row.
    assert sink.run("dead-letters", retry=True)["count"] <= (7 if status == 400 else 0)
    sink.wait_drained()
    assert sorted(accepted(webhook)) == sorted(numbered(20))


def test_alarm_overtakes_the_burst_of_another_device(rig, webhook):
    has_alarm = threading.Event()

    def respond(request):
        if b"alarm" in request.body:
            has_alarm.set()
        has_alarm.wait(TIMEOUT_SECONDS)
        return 200, {}

    webhook.respond = respond
    sink = rig.sink(webhook.url, timeout="5m")
    rig.publish(*numbered(3000))
    assert sink.wait_for_worker(in_flight=1)["concurrency"] > 1
    rig.client().publish(rig.topic, "alarm")
    sink.wait_drained()
    assert accepted(webhook) == [b"0", b"alarm", *numbered(2999, start=1)]


def test_429_lowers_the_concurrency_and_makes_no_dead_letter(rig, webhook):
    capacity = threading.Semaphore(2)

    def respond(_request):
        if not capacity.acquire(blocking=False):
            return 429, {}
        time.sleep(0.05)
        capacity.release()
        return 200, {}

    webhook.respond = respond
    sink = rig.sink(webhook.url, max_backoff="500ms")
    sink.run("pause")
    publish_from_fleet(rig, numbered(100))
    sink.run("resume")
    sink.wait_until("backs off", lambda: 0 < sink.worker()["concurrency"] < 8)
    sink.wait_drained()
    assert sorted(accepted(webhook)) == sorted(numbered(100))


def test_purge_under_a_max_rate_stops_messages_that_were_read(rig, webhook):
    sink = rig.sink(webhook.url, max_rate=4)
    sink.run("pause")
    rig.publish(*numbered(500))
    sink.run("resume")
    sink.wait_until("delivers", lambda: webhook.requests)
    sink.run("purge", client=rig.name, yes=True)
    rig.publish("after")
    sink.wait_until("passes the purged messages", lambda: b"after" in accepted(webhook))
    assert len(webhook.requests) < 100


def test_templates_escape_values(rig, webhook):
    url = webhook.url + "/d/${path(payload)}?q=${payload}"
    rig.assert_refused("batch_size", url, batch_size=2)
    sink = rig.sink(url, header="X-Value: ${payload}", body='{"v": "${payload}"}')
    rig.deliver(sink, "..", '/&"\n')
    [request] = webhook.requests
    assert request.path == "/d/%2F%26%22%0A?q=%2F%26%22%0A"
    assert request.headers["x-value"] == '/&"%0A'
    assert json.loads(request.body) == {"v": '/&"\n'}
    rig.assert_dead_letters(sink, "a value in a path")


def test_unescaped_template_warns_until_the_operator_opts_in(rig, webhook):
    sink = rig.sink(webhook.url, body="m v=${payload}", batch_size=10, escape="false")
    assert "do not escape" in rig.node.cli("sink", "show", sink.name)
    assert 'options.escape = "false"' in rig.node.cli("export")
    rig.deliver(sink, "1\nforged v=2")
    assert sink.run("update", escape=True)["connector"]["warning"] is None
    rig.deliver(sink, "3", "4\nforged v=5", "6")
    bodies = [request.body for request in webhook.requests]
    assert bodies == [b"m v=1\nforged v=2", b"m v=3\nm v=6"]
    rig.assert_dead_letters(sink, "could add a record")


def test_bad_message_alone_in_its_partition_becomes_a_dead_letter(rig, webhook):
    webhook.respond = lambda request: (500 if b"stuck" in request.body else 200, {})
    sink = rig.sink(webhook.url, partitions=2, max_attempts=2, max_backoff="200ms")
    # These client IDs select different partitions.
    rig.client(client_id="meter-1").publish(rig.topic, "stuck")
    other = rig.client(client_id="meter-2")

    def has_dead_letter():
        other.publish(rig.topic, "good")
        return sink.run("dead-letters")["messages"]

    sink.wait_until("has given up", has_dead_letter)
    rig.assert_dead_letters(sink, "HTTP 500")

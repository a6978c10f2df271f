"""A worker moves if only its node cannot reach the target."""

import socket
import threading

import pytest

from quorate_e2e.cluster import HOST, local_cluster
from quorate_e2e.connectors import CommandFailed, Connector, execute
from quorate_e2e.rig import Rig, numbered
from quorate_e2e.servers import Webhook

URL = "http://target.invalid/"
TIMEOUT = 90
# How long a sink fails before it tries other nodes, unless it is refused.
OUTAGE_SECONDS = 480


@pytest.fixture
def proxies(binary, cleanup):
    """Maps two replicants to their forward proxies, each of which also plays the target."""
    cluster = cleanup.enter_context(local_cluster(binary, 1, 2))
    cluster.start(cluster.cores)
    proxies = {node: cleanup.enter_context(Webhook()) for node in cluster.replicants}
    for node, proxy in proxies.items():
        cluster.start([node], ["env", f"HTTP_PROXY={proxy.url}"])
    return proxies


@pytest.fixture
def rig(proxies, cleanup):
    return Rig(next(iter(proxies)), cleanup)


def create(rig):
    node = rig.node.cluster.cores[0]
    return Connector.create(node, "sink", "hook", URL, topic=rig.topic, body="${payload}")


def delivered(proxy):
    return [request.body for request in proxy.requests if request.method == "POST"]


def drop_packets(proxy, cleanup):
    """A listener with a full backlog ignores further SYNs."""
    proxy.stop()
    cleanup.enter_context(socket.create_server((HOST, proxy.port), backlog=0))
    cleanup.enter_context(socket.create_connection((HOST, proxy.port)))


def test_worker_leaves_a_node_whose_packets_are_dropped(rig, proxies, cleanup):
    sink = create(rig)
    sink.wait_for_worker(state="running")
    drop_packets(proxies.pop(sink.assigned_node()), cleanup)
    rig.publish(*numbered(10))
    sink.wait_drained(TIMEOUT)
    [(node, proxy)] = proxies.items()
    assert sink.assigned_node() is node
    assert delivered(proxy) == numbered(10)


def test_worker_leaves_a_node_whose_proxy_cannot_reach_the_target(rig, proxies):
    sink = create(rig)
    sink.wait_for_worker(state="running")
    broken = proxies.pop(sink.assigned_node())
    broken.respond = lambda _request: (502, {"Content-Type": "text/html"})
    rig.publish(*numbered(10))
    sink.wait_drained(TIMEOUT)
    [(node, proxy)] = proxies.items()
    assert sink.assigned_node() is node
    assert delivered(proxy) == numbered(10)


def test_worker_stays_until_another_node_can_reach_the_target(rig, proxies):
    sink = create(rig)
    first = sink.assigned_node()
    for proxy in proxies.values():
        proxy.stop()
    rig.publish("x")

    def is_alarming():
        assert sink.assigned_node() is first
        return "connector_failing" in execute(sink.node, "cluster", "alarms", json=True).stdout

    sink.wait_until("raises its alarm", is_alarming)
    [other] = proxies.keys() - {first}
    proxies[other].start()
    sink.wait_drained(TIMEOUT)
    assert delivered(proxies[other]) == [b"x"]


def test_creation_needs_only_one_node_that_can_reach_the_target(rig, proxies):
    for proxy in proxies.values():
        proxy.stop()
    with pytest.raises(CommandFailed, match="connection test failed"):
        create(rig)
    for node, proxy in proxies.items():
        with proxy:
            sink = create(rig)
            assert sink.assigned_node() is node
            rig.deliver(sink, "x")
            sink.delete()


def test_worker_leaves_a_node_whose_requests_are_refused(rig, proxies):
    sink = create(rig)
    sink.wait_for_worker(state="running")
    refusing = proxies.pop(sink.assigned_node())
    refusing.respond = lambda _request: (403, {})
    rig.publish(*numbered(10))
    # It first fails for a minute.
    sink.wait_drained(60 + TIMEOUT)
    [(node, proxy)] = proxies.items()
    assert sink.assigned_node() is node
    assert delivered(proxy) == numbered(10)


def test_worker_takes_its_apparent_outage_to_the_next_node(rig, proxies, cleanup):
    """Both nodes pass the connection test, which sends no POST."""

    def respond_once_checked(request):
        if request.method == "POST":
            checked.wait()
        return 200, {}

    checked = threading.Event()
    cleanup.callback(checked.set)
    sink = create(rig)
    sink.wait_for_worker(state="running")
    broken = proxies.pop(sink.assigned_node())
    broken.respond = lambda request: (502 if request.method == "POST" else 200, {})
    [(node, proxy)] = proxies.items()
    proxy.respond = respond_once_checked
    rig.publish(*numbered(10))

    sink.wait_until("tries the other node", lambda: delivered(proxy), OUTAGE_SECONDS + TIMEOUT)
    assert sink.worker()["failing_ms"] >= 1000 * OUTAGE_SECONDS
    assert "connector_failing" in execute(sink.node, "cluster", "alarms", json=True).stdout
    checked.set()
    sink.wait_drained(TIMEOUT)
    assert sink.wait_for_worker(state="running")["rejected"] == 0
    assert sink.assigned_node() is node
    assert delivered(proxy) == numbered(10)

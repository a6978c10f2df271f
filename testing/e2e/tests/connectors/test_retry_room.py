"""A retry of dead letters must not cost a waiting message, or get a publisher refused."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from quorate_e2e.cluster import local_cluster
from quorate_e2e.connectors import CommandFailed
from quorate_e2e.rig import Rig
from quorate_e2e.tenants import API, Api


def padded(label, count):
    return [f"{label}-{number}".ljust(1_000) for number in range(count)]


def accepted(webhook):
    requests = [request for request in webhook.requests if request.status == 200]
    return {json.loads(request.body)["payload"] for request in requests}


def sink_with_dead_letters(rig, webhook, letters, **options):
    """The sink is paused, and has been corrected so that it can deliver them."""
    failing = f'SELECT payload.t AS t FROM "{rig.name}/#"'
    sink = rig.sink(webhook.url, sql=failing, max_bytes="100KB", **options)
    rig.deliver(sink, *letters)
    sink.run("pause")
    sink.run("update", sql=f'SELECT payload FROM "{rig.name}/#"')
    return sink


def dead_letters(sink):
    return sink.run("dead-letters")["total"]


@pytest.mark.parametrize(
    "options", [{"overflow": "drop-oldest"}, {"overflow": "refuse"}, {"partitions": 2}], ids=str
)
def test_retry_takes_only_the_room_that_is_free(rig, webhook, options):
    letters = padded("old", 45)
    waiting = padded("new", 70)
    sink = sink_with_dead_letters(rig, webhook, letters, **options)
    rig.publish(*waiting)

    with pytest.raises(CommandFailed, match=r'"remaining":\s*45'):
        sink.run("dead-letters", retry=True)
    first = sink.run("dead-letters")["messages"][0]["id"]
    with pytest.raises(CommandFailed, match="no room"):
        sink.run("dead-letters", retry=True, id=first)
    assert dead_letters(sink) == 45

    sink.run("resume")
    sink.wait_drained()
    assert sink.run("dead-letters", retry=True)["count"] == 45
    sink.wait_drained()
    assert accepted(webhook) == {*letters, *waiting}


def test_retry_stops_when_no_room_appears_and_continues_while_it_does(rig, webhook):
    letters = padded("old", 80)
    sink = sink_with_dead_letters(rig, webhook, letters)
    with pytest.raises(CommandFailed, match="remaining") as failure:
        sink.run("dead-letters", retry=True, client=rig.name)
    result = json.loads(str(failure.value))
    assert result["count"] > 0
    assert result["remaining"] == 80 - result["count"] == dead_letters(sink)

    sink.run("resume")
    assert sink.run("dead-letters", retry=True)["count"] == result["remaining"]
    sink.wait_drained()
    assert accepted(webhook) == set(letters)


def test_retries_through_different_cores_do_not_take_the_same_room(binary, cleanup, webhook):
    cluster = cleanup.enter_context(local_cluster(binary, 3, 0, cores_serve_mqtt=True))
    cluster.start()
    rig = Rig(cluster.nodes[0], cleanup)
    sink = sink_with_dead_letters(rig, webhook, [label.ljust(30_000) for label in "abc"])
    rig.publish("waiting".ljust(15_000))
    key = rig.node.query("api-key", "create", "--role=admin")["key"]

    def retry(node, letter):
        path = f"{API}/sinks/{sink.name}/dead-letters/{letter['id']}/retry"
        return Api(node, key).send("POST", path, body={}).status

    letters = sink.run("dead-letters")["messages"]
    with ThreadPoolExecutor(len(letters)) as pool:
        statuses = sorted(pool.map(retry, cluster.nodes, letters))
    assert statuses == [200, 409, 409]
    assert sink.lag() == 2

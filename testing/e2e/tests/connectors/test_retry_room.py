"""A retry of dead letters must not cost a waiting message, or get a publisher refused."""

import json

import pytest

from quorate_e2e.connectors import CommandFailed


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

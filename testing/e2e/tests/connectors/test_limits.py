"""Lowering the limits of a sink."""

import pytest

from quorate_e2e.cluster import local_cluster
from quorate_e2e.connectors import CommandFailed, Connector
from quorate_e2e.rig import Rig


def test_every_core_counts_dead_letters_against_their_own_limit(binary, webhook, cleanup):
    overrides = ["sessions.log_replicas=3"]
    cluster = cleanup.enter_context(local_cluster(binary, 5, 0, overrides, cores_serve_mqtt=True))
    cluster.start()
    cluster.leader()
    rig = Rig(cluster.cores[0], cleanup)
    webhook.respond = lambda _request: (400, {})
    sink = rig.sink(webhook.url, overflow="drop-oldest")
    messages = [bytes(10_000)] * 20
    rig.deliver(sink, *messages)
    sink.run("pause")
    rig.publish(*messages)

    # The waiting messages and the dead letters each have just over 200 KB.
    for index, core in enumerate(cluster.cores):
        on_core = Connector(core, "sink", sink.name)
        on_core.run("update", max_bytes=f"{300 - index}KB")
        with pytest.raises(CommandFailed, match="discard about 20 messages"):
            on_core.run("update", max_bytes="107KB")
    stats = sink.run("show")["stats"]
    assert (stats["messages"], stats["dead_letters"], stats["dropped"]) == (20, 20, 0)

"""Restart every node, add one and rebalance, with persistent clients behind HAProxy.

Fails if an acknowledged message is lost, or if the nodes' clients end up more than 10% apart.
"""

import pytest

from quorate_e2e.cluster import free_port, local_cluster, log, wait_until
from quorate_e2e.fleet import Fleet

CLIENTS = 10_000
TRAFFIC_SECONDS = 150
HAPROXY_CONFIG = """
global
    maxconn 7000
defaults
    mode tcp
    timeout connect 5s
    timeout client 1h
    timeout server 1h
listen mqtt
    bind 127.0.0.1:{port}
    balance leastconn
    option httpchk GET /readyz
    default-server check inter 2s fall 2 rise 2
"""


def start_haproxy(cluster, port):
    config = HAPROXY_CONFIG.format(port=port)
    for node in cluster.replicants:
        config += f"    server {node.name} 127.0.0.1:{node.mqtt_port} port {node.admin_port}\n"
    path = cluster.directory / f"haproxy-{port}.cfg"
    path.write_text(config)
    cluster.spawn(["haproxy", "-db", "-f", path], path.with_suffix(".log"))
    return path.with_suffix(".log")


def start_behind_proxies(cluster, node, proxy_logs):
    """Starts a replicant, and waits until the proxies use it."""

    def times_up():
        return [path.read_text().count(f"mqtt/{node.name} is UP") for path in proxy_logs]

    before = times_up()
    cluster.start([node])
    wait_until(f"HAProxy uses {node.name}", lambda: all(a > b for a, b in zip(times_up(), before)))


@pytest.mark.usefixtures("bench")
def test_restarts_and_rebalance_lose_nothing(binary, scale):
    clients = round(CLIENTS * scale)
    # Two instances, because each needs two file descriptors per client.
    proxy_ports = [free_port(), free_port()]
    with local_cluster(binary, replicants=4) as cluster:
        *replicants, added = cluster.replicants
        cluster.start(cluster.cores + replicants)
        proxy_logs = [start_haproxy(cluster, port) for port in proxy_ports]
        is_down = f"mqtt/{added.name} is DOWN"
        wait_until("HAProxy runs", lambda: all(is_down in path.read_text() for path in proxy_logs))
        load = {"sessions": clients, "connected": clients, "rate": 1_000}
        fleet = Fleet(cluster, ports=proxy_ports, workers=2, seconds=TRAFFIC_SECONDS, **load)
        fleet.wait_for_phase("traffic")
        log(f"the clients are connected: {cluster.clients_per_node()}")

        for node in cluster.cores + replicants:
            log(f"{node.name} {node.cli('node', 'drain')}")
            node.stop()
            if node.is_core:
                cluster.start([node])
            else:
                start_behind_proxies(cluster, node, proxy_logs)
        start_behind_proxies(cluster, added, proxy_logs)
        log(f"restarted all nodes and added one: {cluster.clients_per_node()}")
        log(cluster.cores[1].cli("cluster", "rebalance").splitlines()[0])

        counts = cluster.clients_per_node()
        log(counts)
        assert fleet.process.poll() is None and sum(counts.values()) >= clients * 0.99, (
            "the clients were not all connected at the end"
        )
        assert len(counts) == 4 and max(counts.values()) <= 1.1 * min(counts.values()), (
            "the nodes are more than 10% apart"
        )
        fleet.finish()

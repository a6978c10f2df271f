"""A single node at a remote site, whose sink forwards to the cluster over an unreliable link."""

import selectors
import socket
import socketserver
import threading
from contextlib import contextmanager, suppress

from quorate_e2e.cluster import HOST, local_cluster
from quorate_e2e.connectors import Connector
from quorate_e2e.field_trial.deployment import EDGE, MQTT_PORT, password


class Link(socketserver.ThreadingTCPServer):
    """A TCP relay to the load balancer."""

    daemon_threads = True

    def __init__(self):
        super().__init__((HOST, 0), Relay)
        # If set, the cluster's next response is lost with its connection, which resets this.
        self.is_failing = False


class Relay(socketserver.BaseRequestHandler):
    def handle(self):
        link = self.server
        with (
            socket.create_connection((HOST, MQTT_PORT)) as cluster,
            selectors.DefaultSelector() as selector,
            suppress(ConnectionError),
        ):
            selector.register(cluster, selectors.EVENT_READ, self.request)
            selector.register(self.request, selectors.EVENT_READ, cluster)
            while True:
                key, _ = selector.select()[0]
                data = key.fileobj.recv(1 << 16)
                if not data:
                    return
                if key.fileobj is cluster and link.is_failing:
                    link.is_failing = False
                    return
                key.data.sendall(data)


@contextmanager
def edge_site(deployment):
    """Yields the edge node's sink, which has default settings, and its link."""
    with Link() as link, local_cluster(deployment.cluster.binary, cores=1, replicants=0) as site:
        threading.Thread(target=link.serve_forever, daemon=True).start()
        site.cleanup.callback(link.shutdown)
        site.start()
        password_file = site.directory / "password"
        password_file.write_text(password(EDGE))
        url = f"mqtts://{HOST}:{link.server_address[1]}"
        login = {"username": EDGE, "password_file": password_file, "tls_ca": deployment.pki.ca}
        yield Connector.create(site.nodes[0], "sink", "uplink", url, topic="sites/#", **login), link

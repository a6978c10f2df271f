"""Partitions, delay and bandwidth limits between the nodes of `cluster.py`, and a TCP proxy."""

import ctypes
import select
import selectors
import socket
import socketserver
import subprocess
import threading
import time
from collections import deque
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import permutations

from quorate_e2e.cluster import HOST
from quorate_e2e.scenarios import Background

CLONE_NEWNET = 0x4000_0000
MAX_DATAGRAM_BYTES = 1 << 16


class Relays:
    """A UDP relay from each node to each other node. Create it before the nodes start."""

    def __init__(self, cluster):
        # In seconds.
        self.round_trip = 0
        # The node whose datagrams are dropped, in both directions.
        self.isolated = None
        # The (source, target) pairs whose connections lose all datagrams.
        self.cut_links = set()
        self.sockets = cluster.cleanup.enter_context(ExitStack())
        self.selector = self.sockets.enter_context(selectors.DefaultSelector())
        self.upstreams = {}
        self.delayed = deque()
        for link in permutations(cluster.nodes, 2):
            source, target = link
            listener = self.open(partial(self.forward, link))
            source.dial_ports[target] = listener.getsockname()[1]
        cluster.cleanup.callback(Background("the relays failed", self.turn, interval=0).stop)

    def open(self, handler):
        udp = self.sockets.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
        udp.bind((HOST, 0))
        self.selector.register(udp, selectors.EVENT_READ, handler)
        return udp

    def forward(self, link, listener):
        data, sender = listener.recvfrom(MAX_DATAGRAM_BYTES)
        if (link, sender) not in self.upstreams:
            self.upstreams[link, sender] = self.open(partial(self.reply, link, listener, sender))
        _, target = link
        self.enqueue(link, self.upstreams[link, sender], data, (HOST, target.transport_port))

    def reply(self, link, listener, address, upstream):
        self.enqueue(link, listener, upstream.recv(MAX_DATAGRAM_BYTES), address)

    def enqueue(self, link, udp, data, address):
        if self.isolated not in link and link not in self.cut_links:
            self.delayed.append((time.monotonic() + self.round_trip / 2, udp, data, address))

    def turn(self):
        timeout = self.delayed[0][0] - time.monotonic() if self.delayed else 0.1
        for key, _ in self.selector.select(timeout):
            key.data(key.fileobj)
        while self.delayed and self.delayed[0][0] <= time.monotonic():
            _, udp, data, address = self.delayed.popleft()
            udp.sendto(data, address)


@contextmanager
def proxied(port, alter):
    """Yields the port of a proxy. `alter` returns the data to pass on, or `None` to disconnect."""

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection((HOST, port)) as broker, suppress(ConnectionError):
                peers = {broker: self.request, self.request: broker}
                while True:
                    readable, _, _ = select.select(list(peers), [], [])
                    data = alter(readable[0].recv(65536))
                    if not data:
                        return
                    peers[readable[0]].sendall(data)

    with socketserver.ThreadingTCPServer((HOST, 0), Relay) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        yield proxy.server_address[1]
        proxy.shutdown()


def run(command):
    subprocess.run(command.split(), check=True)


@contextmanager
def network_namespace():
    """Gives this thread, and what it starts, a network with only a loopback device. Needs root."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as original:
        if libc.unshare(CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "cannot create a network namespace; run as root")
        try:
            run("ip link set lo up")
            yield
        finally:
            if libc.setns(original.fileno(), CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), "cannot leave the network namespace")


def limit_link(cluster, first, second, megabits):
    """Limits the UDP traffic between two nodes to `megabits` per second in each direction.

    Call it before the nodes start: it moves this thread into a new network namespace until the
    cluster is torn down. Needs root.
    """
    cluster.cleanup.enter_context(network_namespace())
    limit_paths(permutations([first, second]), megabits)


def limit_paths(paths, megabits):
    """Limits the UDP traffic of each (source, target). Call it once, in a network namespace."""
    # HTB only classifies. Packets that match no filter bypass it.
    run("tc qdisc add dev lo root handle 1: htb")
    for n, (source, target) in enumerate(paths, start=1):
        run(f"tc class add dev lo parent 1: classid 1:{n} htb rate 10gbit burst 1m quantum 65536")
        run(f"tc qdisc add dev lo parent 1:{n} tbf rate {megabits}mbit burst 16k latency 20ms")
        run(
            f"tc filter add dev lo parent 1: protocol ip u32 "
            f"match ip protocol {socket.IPPROTO_UDP:d} 0xff "
            f"match ip sport {source.transport_port} 0xffff "
            f"match ip dport {target.transport_port} 0xffff flowid 1:{n}"
        )

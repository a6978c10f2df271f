"""Connects thousands of devices with persistent sessions from one thread."""

import fcntl
import math
import random
import select
import socket
import ssl
import struct
import termios
import time
from collections import deque

from quorate_e2e import mqtt
from quorate_e2e.cluster import HOST
from quorate_e2e.tls_errors import clear_tls_errors

IP_BIND_ADDRESS_NO_PORT = 24
# Keeps the loop reading responses while thousands of devices wait to dial.
DIALS_PER_TURN = 200


def undelivered_bytes(stream):
    (count,) = struct.unpack("i", fcntl.ioctl(stream, termios.TIOCOUTQ, bytes(4)))
    return count


class Connection:
    def __init__(self, device, port, tls, logs_in):
        self.device = device
        self.logs_in = logs_in
        self.started = time.monotonic()
        self.has_sent = False
        self.is_pending = True
        self.received = b""
        self.socket = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # With an address for each device, retries cannot use up the ephemeral ports.
        self.socket.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
        self.socket.bind((f"127.1.{device >> 8}.{device & 0xFF}", 0))
        self.socket.connect_ex((HOST, port))
        self.descriptor = self.socket.fileno()
        self.tls = tls

    def send_connect(self):
        if self.tls:
            if not isinstance(self.socket, ssl.SSLSocket):
                self.socket = self.tls.wrap_socket(self.socket, do_handshake_on_connect=False)
            self.socket.do_handshake()
        name = f"device-{self.device}"
        self.socket.send(mqtt.encode_connect(name, self.logs_in and name, persistent=True))
        self.has_sent = True

    def read_connack(self):
        """Returns the flags and the reason code, or None if they have not arrived."""
        data = self.socket.recv(4096)
        if not data:
            raise ConnectionError
        self.received += data
        try:
            _, start = mqtt.decode_length(self.received, 1)
            return self.received[start], self.received[start + 1]
        except IndexError:
            return None

    def close(self):
        """Discards a CONNECT that TCP has not delivered yet.

        The kernel would otherwise retransmit it for a minute, ahead of the close, and the device
        would rightly take over its own next connection.
        """
        if self.has_sent and undelivered_bytes(self.socket):
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.socket.close()


class Storm:
    """Each device retries until it is connected. Each attempt goes to a random one of `ports`.

    At most `concurrency` devices try at a time. `timeout` and `backoff` are in seconds. With
    `logs_in`, a device sends its client ID as its user name.
    """

    def __init__(
        self,
        ports,
        devices,
        tls=None,
        concurrency=math.inf,
        timeout=math.inf,
        backoff=0,
        logs_in=False,
    ):
        self.ports = ports
        self.devices = devices
        self.tls = tls
        self.concurrency = concurrency
        self.timeout = timeout
        self.backoff = backoff
        self.logs_in = logs_in
        self.epoll = select.epoll()
        self.connections = {}
        # Connections, oldest first, that may still time out.
        self.dialled = deque()
        # The time and the device of each upcoming attempt.
        self.waiting = deque()
        # Numbers of devices: connected <= begun <= devices.
        self.begun = 0
        self.connected = 0
        self.attempts = 0
        self.timeouts = 0
        self.refusals = 0
        self.disconnects = 0
        self.new_sessions = 0

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for connection in self.connections.values():
            connection.socket.close()
        self.epoll.close()

    def run(self, give_up, begin_for=math.inf):
        """Returns the seconds until all devices that began within `begin_for` were connected."""
        started = time.monotonic()
        while True:
            elapsed = time.monotonic() - started
            if elapsed < begin_for:
                while self.begun < min(self.devices, self.connected + self.concurrency):
                    self.waiting.appendleft((started, self.begun))
                    self.begun += 1
            if self.connected == self.begun or elapsed > give_up:
                return elapsed
            self.dial()
            for descriptor, events in self.epoll.poll(0 if self.is_dial_due() else 0.01):
                self.advance(self.connections[descriptor], events)
            self.expire()

    def is_dial_due(self):
        return self.waiting and self.waiting[0][0] <= time.monotonic()

    def dial(self):
        for _ in range(DIALS_PER_TURN):
            if not self.is_dial_due():
                return
            _, device = self.waiting.popleft()
            connection = Connection(device, random.choice(self.ports), self.tls, self.logs_in)
            self.connections[connection.descriptor] = connection
            self.epoll.register(connection.descriptor, select.EPOLLOUT)
            self.dialled.append(connection)
            self.attempts += 1

    def advance(self, connection, events):
        try:
            if events & select.EPOLLOUT:
                self.epoll.modify(connection.descriptor, select.EPOLLIN)
            if not connection.has_sent:
                connection.send_connect()
                return
            connack = connection.read_connack()
            if connack and connection.is_pending:
                self.complete(connection, *connack)
        except BlockingIOError, ssl.SSLWantReadError:
            pass
        except OSError, mqtt.Refused:
            clear_tls_errors()
            if connection.is_pending:
                self.refusals += 1
            else:
                self.disconnects += 1
                self.connected -= 1
            self.retry(connection)

    def complete(self, connection, flags, code):
        if code != 0:
            raise mqtt.Refused
        connection.is_pending = False
        self.connected += 1
        if not flags & 1:
            self.new_sessions += 1

    def expire(self):
        while self.dialled:
            oldest = self.dialled[0]
            if oldest.is_pending:
                if time.monotonic() - oldest.started < self.timeout:
                    return
                self.timeouts += 1
                self.retry(oldest)
            self.dialled.popleft()

    def retry(self, connection):
        connection.is_pending = False
        connection.close()
        del self.connections[connection.descriptor]
        self.waiting.append((time.monotonic() + self.backoff, connection.device))

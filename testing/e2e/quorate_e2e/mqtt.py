"""A minimal blocking MQTT client for scripts. It publishes and subscribes at QoS 1 only."""

import socket
import struct
from collections import deque

from quorate_e2e.cluster import HOST

CONNECT, CONNACK, PUBLISH, PUBACK, SUBSCRIBE, SUBACK, DISCONNECT = 1, 2, 3, 4, 8, 9, 14
FIRST_ERROR_CODE = 0x80
QUOTA_EXCEEDED = 0x97
NEVER_EXPIRES = b"\x11\xff\xff\xff\xff"
# Every user of these scripts has this password.
PASSWORD = "secret"
# Seconds without a response after which a request fails.
TIMEOUT = 60


class Refused(Exception):
    """The broker responded with an error code."""


def encode_length(length):
    encoded = bytearray()
    while length >= 0x80:
        encoded.append(length & 0x7F | 0x80)
        length >>= 7
    encoded.append(length)
    return bytes(encoded)


def decode_length(data, start):
    """Returns the variable byte integer at `start` and its end. Raises IndexError if it is cut."""
    length = 0
    for index in range(4):
        byte = data[start + index]
        length |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return length, start + index + 1
    raise ValueError("malformed length")


def encode_packet(first_byte, body):
    return bytes([first_byte]) + encode_length(len(body)) + body


def prefixed(value):
    data = value.encode() if isinstance(value, str) else value
    return struct.pack("!H", len(data)) + data


def encode_properties(version, encoded=b""):
    return encode_length(len(encoded)) + encoded if version == 5 else b""


def encode_connect(client_id, user=None, password=PASSWORD, persistent=False, version=5, will=None):
    """Returns a CONNECT without keep-alive. Any `version` but 5 means MQTT 3.1.1."""
    flags = 0 if persistent else 0x02
    payload = prefixed(client_id)
    if will:
        flags |= 0x0C
        payload += encode_properties(version) + prefixed(will[0]) + prefixed(will[1])
    if user:
        flags |= 0xC0
        payload += prefixed(user) + prefixed(password)
    header = prefixed("MQTT") + struct.pack("!BBH", 5 if version == 5 else 4, flags, 0)
    header += encode_properties(version, NEVER_EXPIRES if persistent else b"")
    return encode_packet(CONNECT << 4, header + payload)


class Client:
    """A connection without keep-alive. Raises ConnectionError if the broker closes it.

    The constructor only sends CONNECT, so that many clients can connect at once. `connect` also
    waits for the CONNACK. `will` is a topic and a payload. If `deferred`, the CONNECT is left to
    `send_connect`. A connected `stream` takes the place of `node`.
    """

    def __init__(
        self,
        node,
        client_id,
        user=None,
        persistent=False,
        version=5,
        will=None,
        deferred=False,
        password=PASSWORD,
        stream=None,
    ):
        self.client_id = client_id
        self.version = version
        self.socket = stream or socket.create_connection((HOST, node.mqtt_port), timeout=TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = bytearray()
        # Received packets: the payloads of messages, and the type and body of all others.
        self.messages = deque()
        self.responses = deque()
        self.packet_id = 0
        self.connect_packet = encode_connect(
            client_id, user, password, persistent=persistent, version=version, will=will
        )
        if not deferred:
            self.send_connect()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        """Closes the connection without a DISCONNECT, so the broker publishes the will."""
        self.socket.close()

    def disconnect(self):
        """Returns once the broker has read all earlier packets and closed the connection."""
        self.send(DISCONNECT << 4, b"")
        self.wait_closed()

    def wait_closed(self):
        with self.socket:
            while self.socket.recv(1 << 16):
                pass

    def properties(self, encoded=b""):
        return encode_properties(self.version, encoded)

    def next_packet_id(self):
        self.packet_id = self.packet_id % 0xFFFF + 1
        return struct.pack("!H", self.packet_id)

    def send(self, first_byte, body):
        self.socket.sendall(encode_packet(first_byte, body))

    def read(self):
        """Reads from the socket once, queues the complete packets, and acknowledges messages."""
        try:
            data = self.socket.recv(1 << 18)
        except TimeoutError:
            raise TimeoutError(f"{self.client_id} received nothing in time") from None
        if not data:
            raise ConnectionError(f"the broker closed the connection of {self.client_id}")
        self.buffer += data
        while packet := self.take_packet():
            kind, body = packet
            if kind == PUBLISH:
                self.accept_message(body)
            else:
                self.responses.append(packet)

    def take_packet(self):
        try:
            length, start = decode_length(self.buffer, 1)
        except IndexError:
            return None
        end = start + length
        if len(self.buffer) < end:
            return None
        packet = self.buffer[0] >> 4, self.buffer[start:end]
        del self.buffer[:end]
        return packet

    def accept_message(self, body):
        topic_end = 2 + int.from_bytes(body[:2], "big")
        payload_start = topic_end + 2
        if self.version == 5:
            length, start = decode_length(body, payload_start)
            payload_start = start + length
        self.messages.append(body[payload_start:])
        self.send(PUBACK << 4, body[topic_end : topic_end + 2])

    def response(self, expected):
        while not self.responses:
            self.read()
        kind, body = self.responses.popleft()
        if kind != expected:
            name = "DISCONNECT" if kind == DISCONNECT else f"packet type {kind}"
            raise ConnectionError(f"{self.client_id} received {name}: {bytes(body)}")
        return body

    def check(self, request, code):
        if code >= FIRST_ERROR_CODE:
            raise Refused(f"a {request} of {self.client_id} was refused with {code:#x}")

    def send_connect(self):
        self.socket.sendall(self.connect_packet)

    def connack(self):
        """Waits for the CONNACK, and returns whether the session was present."""
        flags, code = self.response(CONNACK)[:2]
        if code != 0:
            raise Refused(f"the CONNECT of {self.client_id} was refused with {code:#x}")
        return bool(flags & 1)

    def send_subscribe(self, *topic_filters):
        body = self.next_packet_id() + self.properties()
        body += b"".join(prefixed(topic_filter) + b"\x01" for topic_filter in topic_filters)
        self.send(SUBSCRIBE << 4 | 2, body)

    def suback(self):
        self.check("SUBSCRIBE", self.response(SUBACK)[-1])

    def subscribe(self, topic_filter):
        self.send_subscribe(topic_filter)
        self.suback()

    def encode_publish(self, topic, payload, properties=b""):
        header = prefixed(topic) + self.next_packet_id() + self.properties(properties)
        return encode_packet(PUBLISH << 4 | 2, header + payload)

    def send_publish(self, topic, payload):
        self.socket.sendall(self.encode_publish(topic, payload))

    def puback(self):
        """Waits for the next PUBACK, and returns its reason code."""
        body = self.response(PUBACK)
        return body[2] if len(body) > 2 else 0

    def publish(self, topic, payload):
        self.send_publish(topic, payload)
        self.check("PUBLISH", self.puback())

    def receive(self, timeout=TIMEOUT):
        """Returns the payload of the next message, or None after `timeout` seconds of silence."""
        self.socket.settimeout(timeout)
        try:
            while not self.messages:
                if self.responses:
                    self.response(PUBLISH)
                self.read()
        except TimeoutError:
            return None
        finally:
            self.socket.settimeout(TIMEOUT)
        return self.messages.popleft()


def connect(node, client_id, **options):
    client = Client(node, client_id, **options)
    client.connack()
    return client


def resume(node, client_id, user=None):
    """Connects to a persistent session, which must exist."""
    client = Client(node, client_id, user, persistent=True)
    if not client.connack():
        raise Refused(f"the session of {client_id} was lost")
    return client


def create_session(node, client_id, *topic_filters, user=None):
    """Leaves an offline persistent session with these subscriptions."""
    client = connect(node, client_id, user=user, persistent=True)
    for topic_filter in topic_filters:
        client.subscribe(topic_filter)
    client.disconnect()

"""A paho client on an asyncio loop, which reconnects and records all that happens to it."""

import asyncio
import itertools
import json
import os
import socket
import ssl
from contextlib import suppress
from time import monotonic

import paho.mqtt.client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from quorate_e2e.cluster import HOST
from quorate_e2e.field_trial.deployment import MQTT_PORT, password
from quorate_e2e.field_trial.ledger import (
    NEVER,
    Connection,
    Delivery,
    Ending,
    Message,
    Operation,
    Request,
)
from quorate_e2e.tls_errors import clear_tls_errors

BACKOFF_SECONDS = (0.1, 0.5)
# HAProxy's log identifies a connection by its address. The kernel would soon pick a port twice.
SOURCE_PORTS = range(61_000, 65_536)
HANDSHAKE_SECONDS = 30
LINGER_SECONDS = 3
WRITE_RETRY_SECONDS = 0.01
USE_ANOTHER_SERVER = 0x9C


class Paho(paho.Client):
    """Takes a connected socket, because paho's own TLS handshake would block the loop."""

    next_socket = None

    def _create_socket(self):
        return self.next_socket


async def handshake(stream):
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    loop.add_reader(stream.fileno(), readable.set)
    try:
        while True:
            with suppress(ssl.SSLWantReadError):
                return stream.do_handshake()
            readable.clear()
            await readable.wait()
    finally:
        loop.remove_reader(stream.fileno())


def has_input(stream):
    try:
        return bool(stream.pending() or socket.socket.recv(stream, 1, socket.MSG_PEEK))
    except OSError:
        return False


class Client:
    """Uses MQTT 5 and QoS 1. Only the loop's thread may call its methods."""

    def __init__(self, workload, name, user, topic_filter=None, session_expiry=0, consumer=None):
        self.workload = workload
        self.loop = workload.loop
        self.name = name
        self.user = user
        # An incident can change these two for the next connection.
        self.password = password(user)
        self.port = MQTT_PORT
        self.consumer = consumer or name
        self.topic_filter = topic_filter
        self.is_persistent = session_expiry > 0
        self.source_address = next(workload.addresses)
        self.source_ports = itertools.cycle(SOURCE_PORTS)
        self.connection = None
        self.has_session = False
        self.is_subscribed = False
        # The CONNECT or SUBSCRIBE that was sent last.
        self.setup_request = None
        # By packet ID, each message with the request of its latest transmission.
        self.unacknowledged = {}
        self.closed = asyncio.Event()
        # How long it stays away after closing the connection itself.
        self.absence = None

        self.paho = Paho(paho.CallbackAPIVersion.VERSION2, name, protocol=paho.MQTTv5)
        # A message that waited in paho would count as a slow PUBACK.
        self.paho.max_inflight_messages = 0
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = session_expiry
        self.paho.connect_async(
            HOST, MQTT_PORT, clean_start=not self.is_persistent, properties=properties
        )
        self.paho.on_connect = self.on_connack
        self.paho.on_subscribe = self.on_suback
        self.paho.on_publish = self.on_puback
        self.paho.on_message = self.on_message
        self.paho.on_disconnect = self.on_disconnect
        self.paho.on_socket_close = self.on_socket_close
        self.paho.on_socket_register_write = lambda *_: self.loop.call_soon(self.write)

    @property
    def is_online(self):
        connection = self.connection
        return bool(connection) and connection.subscribed != NEVER and connection.ending is None

    @property
    def is_idle(self):
        return self.is_online and not self.unacknowledged

    async def run(self):
        while True:
            self.closed.clear()
            self.absence = None
            await self.connect()
            await self.closed.wait()
            if self.absence == NEVER:
                return
            await asyncio.sleep(self.absence or self.backoff())

    async def connect(self):
        self.connection = Connection(self.name, self.is_persistent, opened=monotonic())
        self.on_connecting()
        self.workload.ledger.connections.append(self.connection)
        self.setup_request = self.record_request(Operation.CONNECT)
        stream = socket.socket()
        try:
            stream.setblocking(False)
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            stream.bind((self.source_address, next(self.source_ports)))
            self.connection.address = f"{self.source_address}:{stream.getsockname()[1]}"
            async with asyncio.timeout(HANDSHAKE_SECONDS):
                await self.loop.sock_connect(stream, (HOST, self.port))
                stream = self.workload.tls.wrap_socket(
                    stream, server_hostname=HOST, do_handshake_on_connect=False
                )
                await handshake(stream)
        except OSError as error:
            clear_tls_errors()
            stream.close()
            self.record_ending(Ending.DROPPED, repr(error))
            self.closed.set()
            return
        self.loop.add_reader(stream.fileno(), self.read)
        self.paho.next_socket = stream
        self.paho.username_pw_set(self.user, self.password)
        self.paho.reconnect()

    def backoff(self):
        """How long it waits after losing its connection."""
        return self.workload.random.uniform(*BACKOFF_SECONDS)

    def on_connecting(self):
        """Called before each CONNECT."""

    def on_online(self):
        """Called once on each connection, when it has its subscription."""

    def publish(self, topic, consumers, fields=None, **options):
        assert self.is_online, f"{self.name} is offline"
        message = Message(next(self.workload.numbers), self.name, topic, consumers, monotonic())
        self.workload.ledger.messages.append(message)
        payload = json.dumps({"number": message.number, **(fields or {})})
        packet_id = self.paho.publish(topic, payload, qos=1, **options).mid
        self.record_transmission(packet_id, message)
        return message

    def leave(self, seconds=NEVER):
        """Sends DISCONNECT, and returns after `seconds`."""
        self.absence = seconds
        self.record_ending(Ending.LEFT)
        # paho closes the socket at once. With unread input, that would reset the connection, and
        # the load balancer could discard the DISCONNECT.
        self.loop.call_later(LINGER_SECONDS, os.close, os.dup(self.paho.socket().fileno()))
        self.paho.disconnect()
        # If a ping fell due before the next turn, paho would close the socket without writing.
        self.write()

    def cut(self, seconds):
        """Closes the connection without DISCONNECT, and returns after `seconds`."""
        self.absence = seconds
        self.record_ending(Ending.CUT)
        # `SSLSocket.shutdown` would hand paho the remaining input without decrypting it.
        with suppress(OSError):
            socket.socket.shutdown(self.paho.socket(), socket.SHUT_RDWR)

    def read(self):
        self.paho.loop_read()
        # paho reads one packet, and a backend that got only one in each turn would fall behind.
        while (stream := self.paho.socket()) and has_input(stream):
            self.paho.loop_read()

    def write(self):
        self.paho.loop_write()
        if self.paho.socket() and self.paho.want_write():
            self.loop.call_later(WRITE_RETRY_SECONDS, self.write)

    def record_request(self, operation):
        request = Request(operation, self.connection, monotonic())
        self.workload.ledger.requests.append(request)
        return request

    def record_transmission(self, packet_id, message):
        message.transmissions += 1
        self.unacknowledged[packet_id] = (message, self.record_request(Operation.PUBLISH))

    def record_ending(self, ending, reason=""):
        self.connection.closed = monotonic()
        if self.connection.ending is None:
            self.connection.ending = ending
            self.connection.reason = reason

    def on_connack(self, _paho, _data, flags, reason, _properties):
        record_answer(self.setup_request, reason)
        if reason.is_failure:
            return
        self.connection.accepted = monotonic()
        self.connection.has_lost_session = self.has_session and not flags.session_present
        self.has_session = self.is_persistent
        self.is_subscribed &= flags.session_present
        for packet_id, (message, _) in self.unacknowledged.items():
            self.record_transmission(packet_id, message)
        if self.topic_filter and not self.is_subscribed:
            self.setup_request = self.record_request(Operation.SUBSCRIBE)
            self.paho.subscribe(self.topic_filter, qos=1)
        else:
            # paho retransmits after this callback, and new messages must follow those.
            self.loop.call_soon(self.go_online)

    def on_suback(self, _paho, _data, _packet_id, reasons, _properties):
        [reason] = reasons
        record_answer(self.setup_request, reason)
        if not reason.is_failure:
            self.is_subscribed = True
            self.go_online()

    def go_online(self):
        if self.connection.ending is None:
            self.connection.subscribed = monotonic()
            self.on_online()

    def on_puback(self, _paho, _data, packet_id, reason, _properties):
        message, request = self.unacknowledged.pop(packet_id)
        record_answer(request, reason)
        if not reason.is_failure:
            message.acknowledged = request.answered

    def on_message(self, _paho, _data, message):
        self.on_delivery(json.loads(message.payload)["number"], message)

    def on_delivery(self, number, _message):
        self.workload.ledger.deliveries.append(Delivery(self.consumer, number, monotonic()))

    def on_socket_close(self, _paho, _data, stream):
        clear_tls_errors()
        self.loop.remove_reader(stream.fileno())

    def on_disconnect(self, _paho, _data, _flags, reason, _properties):
        ending = Ending.MOVED if reason == USE_ANOTHER_SERVER else Ending.DROPPED
        self.record_ending(ending, str(reason))
        self.closed.set()


def record_answer(request, reason):
    request.answered = monotonic()
    if reason.is_failure:
        request.refusal = str(reason)

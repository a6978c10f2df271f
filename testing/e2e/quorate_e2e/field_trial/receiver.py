"""The fleet's webhook. Unlike `servers.Webhook`, it needs no thread for each connection."""

import asyncio
import json
import random
import re
import socket
import threading
from collections import deque
from time import monotonic

from quorate_e2e.cluster import HOST, free_port
from quorate_e2e.field_trial.ledger import WEBHOOK, Delivery

RESPONSE_SECONDS = (0.1, 0.2)
QUICK_RESPONSE_SECONDS = 0.001
HEAD = re.compile(rb"\r\ncontent-length: *(\d+).*?\r\n\r\n", re.I | re.S)
OK = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
ERROR = b"HTTP/1.1 500 Internal Server Error\r\ncontent-length: 0\r\n\r\n"


class Receiver:
    """Takes one message a request."""

    def __init__(self):
        self.port = free_port()
        self.url = f"http://{HOST}:{self.port}"
        # In the order of the responses, so concurrent requests of one publisher would be swapped.
        self.deliveries = deque()
        # The numbers of the messages that get status 500, and of those that get a quick response.
        self.failing = set()
        self.quick = set()
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self.server = None

    def __enter__(self):
        listening = self.loop.create_server(
            lambda: Connection(self), HOST, self.port, backlog=socket.SOMAXCONN
        )
        self.server = self.loop.run_until_complete(listening)
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()
        self.server.close()
        self.loop.close()

    def has_received(self, message):
        return any(each.number == message.number for each in self.deliveries.copy())

    def on_request(self, transport, body):
        delivery = Delivery(WEBHOOK, json.loads(body)["number"], monotonic())
        is_quick = delivery.number in self.quick
        seconds = QUICK_RESPONSE_SECONDS if is_quick else random.uniform(*RESPONSE_SECONDS)
        self.loop.call_later(seconds, self.respond, transport, delivery)

    def respond(self, transport, delivery):
        if delivery.number in self.failing:
            transport.write(ERROR)
        else:
            self.deliveries.append(delivery)
            transport.write(OK)


class Connection(asyncio.Protocol):
    def __init__(self, receiver):
        self.receiver = receiver
        self.transport = None
        self.buffer = b""

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.buffer += data
        while head := HEAD.search(self.buffer):
            end = head.end() + int(head[1])
            if len(self.buffer) < end:
                return
            self.receiver.on_request(self.transport, self.buffer[head.end() : end])
            self.buffer = self.buffer[end:]

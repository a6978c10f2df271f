"""A slow webhook and a delaying proxy, cheap enough to share the CPUs with what they measure."""

import asyncio
import random
import re
import socket
import subprocess
import sys
from contextlib import contextmanager

from quorate_e2e.cluster import HOST

# The webhook fails a request that contains this.
BAD_MARKER = b"!bad!"
RESPONSE_SECONDS = (0.1, 0.2)
CONTENT_LENGTH = re.compile(rb"content-length: (\d+)", re.IGNORECASE)


class SlowWebhook(asyncio.Protocol):
    def __init__(self, bad_status):
        self.bad_status = bad_status
        self.buffer = bytearray()
        self.transport = None

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        """A sink does not pipeline, so the buffer holds at most one request."""
        self.buffer += data
        head_end = self.buffer.find(b"\r\n\r\n")
        if head_end < 0:
            return
        length = int(CONTENT_LENGTH.search(self.buffer, 0, head_end)[1])
        if len(self.buffer) < head_end + 4 + length:
            return
        status = self.bad_status if BAD_MARKER in self.buffer else 200
        self.buffer.clear()
        response = b"HTTP/1.1 %d \r\ncontent-length: 0\r\n\r\n" % status
        delay = random.uniform(*RESPONSE_SECONDS)
        asyncio.get_running_loop().call_later(delay, write, self.transport, response)


def write(transport, data):
    if not transport.is_closing():
        transport.write(data)


async def relay(reader, writer, delay):
    loop = asyncio.get_running_loop()
    try:
        while data := await reader.read(1 << 20):
            loop.call_later(delay, write, writer, data)
    finally:
        loop.call_later(delay, writer.close)


async def serve_proxy(listener, port, round_trip_ms):
    delay = round_trip_ms / 2000

    async def on_connection(reader, writer):
        try:
            far_reader, far_writer = await asyncio.open_connection(HOST, port, limit=1 << 20)
        except OSError:
            writer.close()
            return
        directions = [relay(reader, far_writer, delay), relay(far_reader, writer, delay)]
        await asyncio.gather(*directions, return_exceptions=True)

    server = await asyncio.start_server(on_connection, sock=listener, limit=1 << 20)
    await server.serve_forever()


async def serve_webhook(listener, bad_status):
    server = await asyncio.get_running_loop().create_server(
        lambda: SlowWebhook(bad_status), sock=listener, backlog=socket.SOMAXCONN
    )
    await server.serve_forever()


@contextmanager
def spawned(kind, *numbers):
    """Yields the `HOST:PORT` of a child process, which inherits its listener as stdin."""
    command = ["setpriv", "--pdeathsig=KILL", sys.executable, "-m", __name__, kind]
    with (
        socket.create_server((HOST, 0)) as listener,
        subprocess.Popen([*command, *map(str, numbers)], stdin=listener) as process,
    ):
        try:
            yield f"{HOST}:{listener.getsockname()[1]}"
        finally:
            process.kill()


def slow_webhook(bad_status):
    return spawned("webhook", bad_status)


def delaying_proxy(port, round_trip_ms):
    """Adds latency, but neither loss nor TCP's slow start."""
    return spawned("proxy", port, round_trip_ms)


if __name__ == "__main__":
    serve = {"webhook": serve_webhook, "proxy": serve_proxy}[sys.argv[1]]
    asyncio.run(serve(socket.socket(fileno=0), *map(int, sys.argv[2:])))

"""Minimal MQTT and HTTP clients, which connect from a host of the virtual network."""

import http.client
import ssl

from quorate_e2e.deploy.util import wait_until
from quorate_e2e.mqtt import encode_connect

MQTT_PORT, TLS_PORT = 1883, 8883
# CONNACK return codes of MQTT 3.1.1.
ACCEPTED, BAD_CREDENTIALS, NOT_AUTHORISED = 0, 4, 5
# MQTT 5 packet types and reason codes.
CONNACK, DISCONNECT = 0x20, 0xE0
USE_ANOTHER_SERVER = 0x9C


class Client:
    def __init__(self, network, host):
        self.network, self.host = network, host

    def http_status(self, address, port, path):
        """Returns the status of a GET without credentials, or None if there is no response."""
        connection = http.client.HTTPConnection(address, port)
        try:
            connection.sock = self.network.connect(self.host, address, port)
            connection.request("GET", path)
            return connection.getresponse().status
        except OSError:
            return None
        finally:
            connection.close()

    def log_in(self, address, *credentials):
        """Returns the CONNACK code for a user name and password, or None if there is no CONNACK."""
        # The empty client ID makes the broker assign one.
        connect = encode_connect("", *credentials, version=4)
        try:
            with self.network.connect(self.host, address, MQTT_PORT) as connection:
                connection.sendall(connect)
                connack = connection.makefile("rb").read(4)
        except OSError:
            return None
        return connack[3] if len(connack) == 4 else None

    def open(self, address, ca):
        """With a `ca`, uses the TLS listener, whose certificate must be for localhost."""
        if not ca:
            return self.network.connect(self.host, address, MQTT_PORT)
        connection = self.network.connect(self.host, address, TLS_PORT)
        context = ssl.create_default_context(cafile=ca)
        return context.wrap_socket(connection, server_hostname="localhost")

    def connect(self, address, user, password, ca=None):
        """Logs in with MQTT 5, which has server DISCONNECTs, and returns the stream to read."""
        with self.open(address, ca) as connection:
            connection.sendall(encode_connect("", user, password))
            # The stream keeps the socket open.
            stream = connection.makefile("rb")
        kind, body = read_packet(stream)
        assert (kind, body[1]) == (CONNACK, ACCEPTED), (kind, body)
        return stream

    def expect_accepted(self, address, user, password):
        wait_until(
            f"{user} can log in at {address}",
            lambda: self.log_in(address, user, password) == ACCEPTED,
        )

    def expect_refused(self, address, *credentials):
        def is_refused():
            code = self.log_in(address, *credentials)
            assert code != ACCEPTED, f"{address} accepted {credentials or 'an anonymous client'}"
            return code in [BAD_CREDENTIALS, NOT_AUTHORISED]

        wait_until(f"{address} refuses {credentials or 'an anonymous client'}", is_refused)


def read_packet(stream):
    """Returns the first byte and the body of the next MQTT packet."""
    kind, length = stream.read(2)
    if length >= 128:
        length += (stream.read(1)[0] - 1) * 128
    return kind, stream.read(length)

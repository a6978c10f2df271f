"""A blocking test client on top of paho-mqtt: each operation waits for the broker's response."""

import queue
import socket
import ssl
import threading

import paho.mqtt.client as paho
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

# Generous, because it only needs to detect hangs.
TIMEOUT_S = 60


def properties(packet, **values):
    """Builds the MQTT 5.0 properties of `packet`. Keys are paho's property names; a list
    value repeats the property."""
    result = Properties(getattr(PacketTypes, packet))
    for name, value in values.items():
        for item in value if isinstance(value, list) else [value]:
            setattr(result, name, item)
    return result


class Broker:
    """Connection settings for the cluster under test, which has one port per node."""

    # `options` are the parsed command-line arguments; `--port` is given once per node.
    def __init__(self, options):
        self.ports = options.port
        self.transport = options.transport
        self.ca = options.ca
        self.is_v5 = options.version == "5.0"
        self.protocol = paho.MQTTv5 if self.is_v5 else paho.MQTTv311

    def client(self, client_id, **options):
        return Client(self, client_id, **options)


class Client:
    """A connected client: the constructor waits for a successful CONNACK."""

    # `expiry_s` is the Session Expiry Interval, `will` holds the arguments of paho's `will_set`,
    # and `props` are further CONNECT properties.
    def __init__(self, broker, client_id, clean=True, expiry_s=None, will=None, **props):
        self.broker = broker
        self.messages = queue.Queue()
        # Acknowledgements by `mid`, which is paho's name for the packet ID.
        self._responses = {}
        self._state_changed = threading.Condition()
        # The CONNACK's (flags, reason code, properties), once it has arrived.
        self.connack = None
        # The cluster has two nodes. The ID's length selects one, so a client always reconnects to
        # the same node.
        port = broker.ports[len(client_id) % 2]
        # paho's reason code for the disconnection, once the connection has closed.
        self.close_code = None
        is_websocket = broker.transport in ("ws", "wss")
        self.paho = paho.Client(
            CallbackAPIVersion.VERSION2,
            client_id=client_id,
            clean_session=None if broker.is_v5 else clean,
            protocol=broker.protocol,
            transport="websockets" if is_websocket else "tcp",
            reconnect_on_failure=False,
        )
        self.paho.connect_timeout = TIMEOUT_S
        if is_websocket:
            self.paho.ws_set_options(path="/mqtt")
        if broker.transport in ("tls", "wss"):
            self.paho.tls_set(ca_certs=broker.ca, cert_reqs=ssl.CERT_REQUIRED)
        if will is not None:
            self.paho.will_set(**will)
        self.paho.on_connect = self._on_connect
        self.paho.on_disconnect = self._on_disconnect
        self.paho.on_message = lambda _client, _data, message: self.messages.put(message)
        self.paho.on_subscribe = lambda _c, _d, mid, codes, _p: self._on_response(mid, codes)
        self.paho.on_unsubscribe = lambda _c, _d, mid, codes, _p: self._on_response(mid, codes)
        self.paho.on_publish = lambda _c, _d, mid, code, _p: self._on_response(mid, code)
        if broker.is_v5:
            if expiry_s is not None:
                props["SessionExpiryInterval"] = expiry_s
            self.paho.connect(
                "127.0.0.1",
                port,
                clean_start=clean,
                properties=properties("CONNECT", **props),
            )
        else:
            self.paho.connect("127.0.0.1", port)
        self.paho.loop_start()
        self._wait("CONNACK", lambda: self.connack)
        flags, code, self.connack_properties = self.connack
        assert code == "Success", code
        self.session_present = flags.session_present

    def _on_connect(self, _client, _data, flags, code, properties):
        with self._state_changed:
            self.connack = (flags, code, properties)
            self._state_changed.notify_all()

    def _on_disconnect(self, _client, _data, _flags, code, _properties):
        with self._state_changed:
            self.close_code = code
            self._state_changed.notify_all()

    def _on_response(self, mid, response):
        with self._state_changed:
            self._responses[mid] = response
            self._state_changed.notify_all()

    # Blocks until `get_value` returns something other than None, and returns that value.
    def _wait(self, description, get_value):
        with self._state_changed:
            is_set = self._state_changed.wait_for(lambda: get_value() is not None, TIMEOUT_S)
            assert is_set, f"no {description} within {TIMEOUT_S} s"
            return get_value()

    def _wait_response(self, description, mid):
        self._wait(description, lambda: self._responses.get(mid))
        return self._responses.pop(mid)

    def subscribe(self, topic, qos=0, options=None, **props):
        """Returns the SUBACK reason code: the granted QoS, or an error code."""
        extra = {"properties": properties("SUBSCRIBE", **props)} if props else {}
        if options is None:
            result, mid = self.paho.subscribe(topic, qos, **extra)
        else:
            result, mid = self.paho.subscribe(topic, options=options, **extra)
        assert result == paho.MQTT_ERR_SUCCESS, result
        (code,) = self._wait_response("SUBACK", mid)
        return code.value

    def unsubscribe(self, topic):
        result, mid = self.paho.unsubscribe(topic)
        assert result == paho.MQTT_ERR_SUCCESS, result
        codes = self._wait_response("UNSUBACK", mid)
        return [code.value for code in codes]

    def publish(self, topic, payload, qos=1, retain=False, **props):
        """Returns the reason code of the acknowledgement, for QoS 1 and 2."""
        extra = {"properties": properties("PUBLISH", **props)} if props else {}
        info = self.paho.publish(topic, payload, qos, retain, **extra)
        assert info.rc == paho.MQTT_ERR_SUCCESS, info.rc
        code = self._wait_response("acknowledgement", info.mid)
        return code.value

    def publish_all(self, topic, payloads, qos):
        """Publishes all payloads back to back, then waits for all acknowledgements."""
        infos = [self.paho.publish(topic, payload, qos) for payload in payloads]
        for info in infos:
            self._wait_response("acknowledgement", info.mid)

    def receive(self):
        return self.messages.get(timeout=TIMEOUT_S)

    def receive_until(self, payload):
        """Receives until a message with `payload` arrives, and returns the messages before it."""
        preceding = []
        while True:
            message = self.receive()
            if message.payload == payload:
                return preceding
            preceding.append(message)

    def wait_closed(self):
        """Waits for the connection to close, and returns the reason code."""
        code = self._wait("disconnect", lambda: self.close_code)
        self.paho.loop_stop()
        return code.value

    def disconnect(self):
        self.paho.disconnect()
        self.wait_closed()

    def kill(self):
        """Shuts down the TCP socket without a DISCONNECT or a TLS or WebSocket close."""
        # paho's socket may be a TLS or WebSocket wrapper. A duplicate of its file descriptor is a
        # plain socket for the same TCP connection, so shutting that down bypasses the wrapper.
        duplicate = socket.fromfd(self.paho.socket().fileno(), socket.AF_INET, socket.SOCK_STREAM)
        duplicate.shutdown(socket.SHUT_RDWR)
        duplicate.close()
        self.wait_closed()

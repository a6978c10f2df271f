"""Tenants with data of every kind, seen through the admin API and through MQTT."""

import base64
import json
import urllib.error
import urllib.request
from contextlib import ExitStack
from typing import NamedTuple
from urllib.parse import quote, urlencode

from quorate_e2e import mqtt
from quorate_e2e.cluster import HOST, HTTP, Failure, wait_until

API = "/api/v1"
DEFAULT = "default"
OPERATOR_PASSWORD = "the password of an operator"
DEAD_LETTERS = 8
# The lists in which `fill` leaves dead letters.
FAILING_OBJECTS = ("/queues/{}jobs", "/sinks/{}export", "/sources/{}feed")


class Response(NamedTuple):
    status: int
    text: str

    def json(self):
        return json.loads(self.text) if self.text else None


class Api:
    """The admin API of one node. `tenant` is added to each query."""

    def __init__(self, node, key, tenant=None):
        self.node = node
        self.key = key
        self.tenant = tenant

    def send(self, method, path, query=(), body=None):
        """A `body` that is a string is sent as text, and any other as JSON."""
        query = dict(query)
        if self.tenant:
            query["tenant"] = self.tenant
        for name, value in query.items():
            if isinstance(value, bool):
                query[name] = json.dumps(value)
        url = self.node.url + path
        if query:
            url += "?" + urlencode(query, quote_via=quote)
        headers = {"Content-Type": "text/plain" if isinstance(body, str) else "application/json"}
        if self.key:
            headers["Authorization"] = f"Bearer {self.key}"
        if body is not None:
            body = (body if isinstance(body, str) else json.dumps(body)).encode()
        request = urllib.request.Request(url, body, headers, method=method)
        try:
            response = HTTP.open(request, timeout=mqtt.TIMEOUT)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return Response(response.status, response.read().decode())

    def call(self, method, path, body=None, /, **query):
        """Returns the JSON of a request that must succeed."""
        response = self.send(method, API + path, query, body)
        if response.status >= 300:
            raise Failure(f"{method} {path} failed with {response.status}: {response.text}")
        return response.json()

    def get(self, path, /, **query):
        return self.call("GET", path, **query)

    def post(self, path, body=None, /, **query):
        return self.call("POST", path, body, **query)


class Client(mqtt.Client):
    """Its `receive` returns a message's topic and payload, as text."""

    def accept_message(self, body):
        super().accept_message(body)
        topic = body[2 : 2 + int.from_bytes(body[:2], "big")]
        self.messages[-1] = (topic.decode(), self.messages[-1].decode())

    def publish_retained(self, topic, payload):
        packet = self.encode_publish(topic, payload)
        self.socket.sendall(bytes([packet[0] | 1]) + packet[1:])
        self.check("PUBLISH", self.puback())


class Worker(mqtt.Client):
    """A consumer that acknowledges nothing."""

    def accept_message(self, body):
        pass


def descriptor_set(message_type):
    """A Protobuf file `m.proto` with one empty message, in Base64."""

    def field(number, data):
        return bytes([number << 3 | 2, len(data)]) + data

    file = field(1, b"m.proto") + field(4, field(1, message_type.encode()))
    return base64.b64encode(field(1, file)).decode()


class Tenant:
    """An existing tenant. Each piece of its data that has room for it contains its `canary`."""

    def __init__(self, operator, name):
        self.operator = operator
        self.name = name
        self.canary = f"canary_{name}"
        self.node = operator.node.cluster.nodes[-1]
        # The cluster operator's view of it.
        self.api = Api(operator.node, operator.key, None if name == DEFAULT else name)
        self.connections = ExitStack()

    @classmethod
    def create(cls, operator, name, force=False, **settings):
        """The new tenant has the user `alice`."""
        operator.post("/tenants", {"name": name, **settings}, force=force)
        tenant = cls(operator, name)
        tenant.add_user("alice")
        return tenant

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.connections.close()

    def info(self):
        return self.operator.get(f"/tenants/{self.name}")

    def update(self, **settings):
        self.operator.call("PATCH", f"/tenants/{self.name}", settings)

    def login(self, user):
        return user if self.name == DEFAULT else f"{self.name}:{user}"

    def add_user(self, name, **fields):
        self.api.post("/users", {"name": name, "password": mqtt.PASSWORD, **fields})

    def admin(self, node=None):
        """The API as the tenant's own administrator sees it."""
        created = self.api.post("/api-keys", {"role": "admin"})
        return Api(node or self.operator.node, created["key"])

    def connect(self, client_id, user="alice", node=None, kind=Client, **options):
        client = kind(node or self.node, client_id, self.login(user), **options)
        self.connections.enter_context(client)
        client.has_session = client.connack()
        return client

    def leave_session(self, client_id, *topic_filters, user="alice"):
        client = self.connect(client_id, user, persistent=True)
        for topic_filter in topic_filters:
            client.subscribe(topic_filter)
        client.disconnect()

    def fill(self, rejecting_url, prefix=""):
        """Adds data of every kind, with names and topics that start with `prefix`.

        Needs the user `alice`, and permission to connect to this machine.
        """
        self.add_access(prefix)
        self.add_objects(rejecting_url, prefix)
        user = f"{prefix}bob"
        plant = f"{prefix}plant"
        filters = [f"{plant}/#", f"{self.canary}/#"]
        for client_id in [f"{prefix}sleeper", f"{prefix}spare", prefix + self.canary]:
            self.leave_session(client_id, *filters, f"$share/{prefix}crew/{plant}/#", user=user)
        for index, node in enumerate(self.node.cluster.nodes * 2):
            will = (f"{plant}/will", self.canary)
            client = self.connect(f"{prefix}meter-{index}", user, node, will=will)
            client.subscribe(f"{prefix}commands/#")
            client.subscribe(f"$share/{self.canary}/{prefix}commands/{self.canary}")

        publisher = self.connect(f"{prefix}publisher", user)
        payload = self.canary.encode()
        for topic in [f"{plant}/1", f"{plant}/{self.canary}", f"{self.canary}/{plant}"]:
            publisher.publish_retained(topic, payload)
            publisher.publish(f"$delayed/86400/{topic}", payload)
        self.add_dead_letters(publisher, prefix)
        # These wait in the queue and the paused sink.
        publisher.publish(f"{prefix}work/1", payload)

    def add_access(self, prefix):
        api = self.api
        for user in ["bob", "thief", "retired", self.canary]:
            self.add_user(prefix + user)
        api.post("/acl", {"permission": "deny", "action": "publish", "topic": "forbidden/#"})
        for topic in ["#", "$queue/#", "$stream/#", f"{prefix}{self.canary}/#"]:
            api.post("/acl", {"permission": "allow", "action": "all", "topic": topic})
        for user in ["thief", self.canary]:
            api.post("/revocations", {"name": prefix + user}, force=True)
        for name in ("mallory", "trudy"):
            api.post("/bans", {"subject": f"client:{prefix}{name}", "reason": self.canary})
        api.post("/api-keys", {"role": "viewer", "name": self.canary})
        for name in ["olga", "otto", self.canary]:
            account = {"name": prefix + name, "password": OPERATOR_PASSWORD, "role": "admin"}
            api.post("/operators", account)

    def add_objects(self, rejecting_url, prefix):
        def create(kind, name, *topics, **settings):
            topics = [*topics, f"{prefix}unused/{self.canary}"]
            settings |= {"name": prefix + name, "topics": topics, "max_bytes": "2MB"}
            self.api.post(f"/{kind}", settings)

        work = f"{prefix}work/#"
        create("streams", "history", f"{prefix}plant/#")
        create("streams", "archive", f"{prefix}plant/#")
        create("queues", "jobs", work, max_attempts=1, ack_timeout="100ms", prefetch=DEAD_LETTERS)
        create("sinks", "export", work, url=f"{rejecting_url}/{self.canary}")
        options = {"local_prefix": "forbidden/", "loop_guard": "false"}
        options |= {"username": self.login("alice"), "password": mqtt.PASSWORD}
        create("sources", "feed", work, url=f"mqtt://{HOST}:{self.node.mqtt_port}", options=options)
        reader = {"name": f"{prefix}reader", "stream": f"{prefix}archive", "url": rejecting_url}
        self.api.post("/sinks", reader | {"max_bytes": "2MB"})
        self.api.post(f"/sinks/{prefix}reader/pause")
        schema = {"name": f"{prefix}readings", "descriptor_set": descriptor_set(self.canary)}
        self.api.post("/schemas", schema)

    def add_dead_letters(self, publisher, prefix):
        api = self.api
        topic = f"{prefix}work/1"
        # The sleepers do not subscribe to this topic, so the only subscriber is the source.
        wait_until("the source subscribes", lambda: api.get("/subscribers", topic=topic)["total"])
        worker = self.connect(f"{prefix}worker", kind=Worker)
        worker.subscribe(f"$queue/{prefix}jobs/#")
        for _ in range(DEAD_LETTERS):
            publisher.publish(topic, self.canary.encode())
        for path in FAILING_OBJECTS:
            path = path.format(prefix)
            wait_until(
                f"{path} has its dead letters",
                lambda: api.get(f"{path}/dead-letters")["total"] == DEAD_LETTERS,
                diagnostics=lambda: api.get(path),
            )
        worker.disconnect()
        for path in [f"/sinks/{prefix}export", f"/sources/{prefix}feed"]:
            api.post(f"{path}/pause")
            wait_until(f"{path} is paused", lambda: self.worker(path).get("state") == "paused")

    def worker(self, path):
        """Empty while no node reports one for the sink or source."""
        return self.api.get(path)["connector"]["worker"] or {}

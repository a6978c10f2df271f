"""Builds requests for each operation in the OpenAPI description, from a table of examples.

The examples refer to what `Tenant.fill` creates. In them, `~` marks the start of a name or topic,
`<id>` stands for the ID of an entry, and `<n>` for a number that no other request has.
"""

import itertools
import json
from dataclasses import dataclass
from urllib.parse import quote

from quorate_e2e.tenants import API, OPERATOR_PASSWORD, descriptor_set

# The choice for an operation that needs one of several optional parameters.
ALTERNATIVES = {"delete_retained": ["filter"]}
# For parameters and required fields: by name, or by the first segment of the path and the name.
VALUES = {
    "action": "publish",
    "client": "~sleeper",
    "descriptor_set": descriptor_set("Other"),
    "filter": "~plant/#",
    "format": "mosquitto",
    "from": "~a",
    "group": "~crew",
    "id": "<id>",
    "password": OPERATOR_PASSWORD,
    "permission": "allow",
    "role": "admin",
    "search": "~",
    "sql": 'SELECT * FROM "~plant/#"',
    "subject": "client:~mallory",
    "to_user": "~alice",
    "topic": "~plant/1",
    "user": "~bob",
    "client id": "~meter-0",
    "clients id": "~meter-0",
    "operators name": "~olga",
    "queues name": "~jobs",
    "revocations name": "~thief",
    "schemas name": "~readings",
    "sinks name": "~export",
    "sources name": "~feed",
    "streams name": "~history",
    "tenants name": "<tenant>",
    "users name": "~retired",
}
# Set wherever an operation has them, so that a change does as much as it can.
FLAGS = ("force", "no_test", "prune", "replace")
NEW_OBJECT = {"name": "~new-<n>", "topics": ["~plant/#"], "max_bytes": "1MB"}
# What single operations need instead or in addition. A string is the whole body.
EXAMPLES = {
    "add_operator": {"name": "~new-<n>"},
    "add_rule": {"user": "~bob", "client": "~meter-<n>"},
    "add_user": {"name": "~new-<n>", "superuser": True},
    "ban": {"subject": "user:~new-<n>"},
    "create_queue": NEW_OBJECT,
    "create_schema": {"name": "~new-<n>"},
    "create_sink": NEW_OBJECT | {"url": "http://127.0.0.1:1"},
    "create_source": NEW_OBJECT | {"url": "mqtt://127.0.0.1:1"},
    "create_stream": NEW_OBJECT,
    "drop_session": {"client": "~spare"},
    "import_declarations": '[[stream]]\nname = "~all"\ntopics = ["~plant/#"]\nmax_bytes = "1MB"',
    "import_rules": "user ~bob\ntopic readwrite ~plant/#\npattern readwrite #\n",
    "import_users": f"~imported-<n>:$6${'A' * 16}${'A' * 86}==\n",
    "kick": {"id": "~meter-1"},
    "kick_client_by_query": {"id": "~meter-2"},
    "poll_topic_tree": {"filter": "~#", "expanded": ["~plant"]},
    "poll_trace": {"topic": "~#"},
    "preview_sink_update": {"topics": ["~plant/#"]},
    "publish": {"qos": 1, "retain": True, "payload": "changed"},
    "reinstate_user": {"undo": True},
    "revoke_user": {"name": "~retired", "purge": True},
    "rewind_sink": {"name": "~reader", "from": "earliest"},
    "remove_operator": {"name": "~otto"},
    "unban_by_query": {"subject": "client:~trudy"},
    "update_queue": {"topics": ["~work/#"]},
    "update_rule": {"topic": "~plant/#", "user": "~bob"},
    "update_sink": {"topics": ["~work/#"]},
    "update_source": {"topics": ["~work/#"]},
    "update_stream": {"topics": ["~plant/#"]},
    "update_user": {"password": "changed"},
}
# These remove what others need.
LAST = ("drop_sessions", "import_declarations", "logout")
SERIALS = itertools.count()


@dataclass
class Request:
    method: str
    path: str
    query: dict
    body: object

    def send(self, api, **more_query):
        return api.send(self.method, self.path, self.query | more_query, self.body)


class Operation:
    def __init__(self, method, path, description, schemas):
        self.method = method.upper()
        self.path = path
        self.name = description["operationId"]
        self.resource = path.removeprefix(API).split("/")[1]
        self.parameters = {each["name"]: each for each in description.get("parameters", [])}
        self.is_scoped = self.parameters.pop("tenant", None) is not None
        self.is_read = self.method == "GET"
        content = description.get("requestBody", {}).get("content", {})
        self.takes_text = "text/plain" in content
        reference = content.get("application/json", {}).get("schema", {}).get("$ref", "")
        self.schema = schemas.get(reference.rpartition("/")[2])

    def rank(self):
        """Reads come first, and an operation on one entry before one that removes all of them."""
        takes_message = "dead-letters/{id}" in self.path or "delayed/{id}" in self.path
        is_delete = self.method == "DELETE"
        depth = self.path.count("/")
        lateness = LAST.index(self.name) if self.name in LAST else -1
        return (not self.is_read, lateness, not takes_message, is_delete, -depth)

    def value(self, name):
        return VALUES.get(f"{self.resource} {name}", VALUES.get(name))

    def template(self):
        """The required parameters and the body. Raises LookupError if an example is missing."""
        example = EXAMPLES.get(self.name, {})
        fields = dict(example) if isinstance(example, dict) else {}

        def required(name):
            value = fields.pop(name, None) or self.value(name)
            if value is None:
                raise LookupError(f"{self.name} needs an example of `{name}`")
            return value

        names = [name for name, each in self.parameters.items() if each.get("required")]
        names += ALTERNATIVES.get(self.name, [])
        parameters = {name: required(name) for name in names}
        parameters |= {flag: True for flag in FLAGS if flag in self.parameters}
        if self.takes_text:
            if not isinstance(example, str):
                raise LookupError(f"{self.name} needs an example of its body")
            return parameters, example
        if self.schema is None:
            return parameters, None
        body = {name: required(name) for name in self.schema.get("required", [])}
        return parameters, body | fields

    def templates(self):
        """As JSON: the smallest request, and then one with each optional name or topic."""
        parameters, body = self.template()
        yield json.dumps([parameters, body])
        for name in self.parameters:
            if name not in parameters and self.value(name):
                yield json.dumps([parameters | {name: self.value(name)}, body])

    def request(self, template):
        template = template.replace("~", "").replace("<n>", str(next(SERIALS)))
        query, body = json.loads(template)
        path = self.path
        for name, parameter in self.parameters.items():
            if parameter["in"] == "path":
                path = path.replace(f"{{{name}}}", quote(query.pop(name), safe=""))
        if self.resource == "declarations" and body:
            # TOML has control characters only as escapes.
            body = body.replace("\x1e", r"\u001e").replace("\x1f", r"\u001f")
        return Request(self.method, path, query, body)

    def blank_request(self):
        """Enough to be routed."""
        path = self.path.replace("{", "").replace("}", "")
        return Request(self.method, path, {}, None if self.is_read else {})


def with_prefix(template, prefix):
    """Yields the template once for each of its names, with `prefix` before that one."""
    escaped = json.dumps(prefix)[1:-1]
    for index, character in enumerate(template):
        if character == "~":
            yield template[:index] + escaped + template[index + 1 :]


def operations(api):
    """All operations, in an order in which each can succeed."""
    document = api.get("/openapi.json")
    schemas = document["components"]["schemas"]
    found = [
        Operation(method, path, description, schemas)
        for path, methods in document["paths"].items()
        for method, description in methods.items()
    ]
    return sorted(found, key=Operation.rank)

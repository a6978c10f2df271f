"""No tenant can see, change or hurt another, through the admin API, MQTT or a connector."""

import base64
import itertools
import json
import os
import re
import socket
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from quorate_e2e import mqtt
from quorate_e2e.api_requests import operations, with_prefix
from quorate_e2e.cluster import HOST, free_port, local_cluster, log, wait_until
from quorate_e2e.field_trial.deployment import token
from quorate_e2e.servers import Pki, Webhook
from quorate_e2e.tenants import API, DEFAULT, OPERATOR_PASSWORD, Api, Tenant, Worker, descriptor_set

LOOPBACK = ["127.0.0.0/8"]
# Starts the names that only the victims have.
PRIVATE = "private-"
# The roots of stored names: as they are, and as JSON, Rust and URLs escape them.
STORED_FORM = r"[\x1e\x1f]|\\u001[ef]|\\u\{1[ef]\}|%1[EF]"
# These need no key, so a tenant's key is not refused.
PUBLIC = re.compile(r"/(livez|readyz|metrics|api/v1/login(/.*)?)")
# Without a tenant, these show the cluster's operator the entries of all tenants.
CLUSTER_LISTS = ("list_api_keys", "list_operators")
# Reads of measurements, and fields that change by themselves.
MEASUREMENTS = ("diagnose_client", "rank_clients", "rank_topics", "openapi_json", "get_tenant")
VOLATILE = {"published", "delivered", "oldest_age_ms", "full_in_secs", "lag", "worker", "status"}
# Their names and topics are never qualified, so a prefix in them is only text.
PLAIN_INPUTS = ("add_rule", "update_rule", "import_rules", "poll_topic_tree")
SERIALS = itertools.count(1)


def operator_of(cluster):
    node = cluster.cores[0]
    return Api(node, node.query("api-key", "create", "--role=admin")["key"])


@pytest.fixture(scope="module")
def cluster(binary):
    with local_cluster(binary, cores=1, replicants=1, cores_serve_mqtt=True) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(scope="module")
def operator(cluster):
    return operator_of(cluster)


@pytest.fixture(scope="module")
def default(operator):
    with Tenant(operator, DEFAULT) as tenant:
        tenant.add_user("alice")
        yield tenant


@pytest.fixture
def new_tenant(cluster, operator, cleanup):
    """Creates a tenant with these settings and the user `alice`."""

    def create(**settings):
        return cleanup.enter_context(Tenant.create(operator, f"team{next(SERIALS)}x", **settings))

    return create


@pytest.fixture
def everyone(new_tenant, default):
    return [new_tenant(), new_tenant(), default]


@pytest.fixture
def webhook():
    with Webhook() as webhook:
        yield webhook


@pytest.fixture(scope="module")
def rejecting_url():
    with Webhook() as webhook:
        webhook.respond = lambda _request: (400, {})
        yield webhook.url


@pytest.fixture(scope="module")
def victims(operator, default, rejecting_url):
    """A tenant and the default one, with the names that every filled tenant has, and more."""
    with Tenant.create(operator, "globex", allowed_targets=LOOPBACK) as globex:
        for tenant in (globex, default):
            tenant.fill(rejecting_url)
            tenant.fill(rejecting_url, PRIVATE)
        yield globex, default


def is_refused(attempt, code=None):
    try:
        attempt()
    except mqtt.Refused as refusal:
        assert code is None or f"{code:#x}" in str(refusal)
        return True
    return False


def assert_receives_only(tenant, subscriber, topic, *expected):
    """A later message on `topic` shows that no other one has come first."""
    assert [subscriber.receive() for _ in expected] == list(expected)
    tenant.connect("marker").publish(topic, b"end")
    _, payload = subscriber.receive()
    assert payload == "end"


def payloads(page):
    return [message["payload"]["data"] for message in page["messages"]]


# Every operation of the admin API.


def entry_id(tenant, operation):
    """The ID of an entry of the tenant on which the operation can act."""
    api = tenant.api
    match operation.resource:
        case "acl":
            return api.get("/acl")["rules"][-1]["id"]
        case "api-keys":
            return next(key["id"] for key in api.get("/api-keys") if key["name"] == tenant.canary)
        case "trace":
            return api.post("/trace", {"topic": "#"})["id"]
        case "delayed":
            path = "/delayed"
        case kind:
            path = f"/{kind}/{operation.value('name').lstrip('~')}/dead-letters"
    return api.get(path)["messages"][-1]["id"]


def own_templates(tenant, operation):
    for template in operation.templates():
        if "<id>" in template:
            template = template.replace("<id>", str(entry_id(tenant, operation)))
        yield template.replace("<tenant>", tenant.name)


def without_volatile(value):
    if isinstance(value, list):
        return [without_volatile(each) for each in value]
    if isinstance(value, dict):
        # The expiry of a group that has members is postponed every minute.
        is_group = str(value.get("client")).startswith("$share/")
        volatile = VOLATILE | {"expires"} if is_group else VOLATILE
        return {key: without_volatile(each) for key, each in value.items() if key not in volatile}
    return value


def dump(tenant, prefixes=("", PRIVATE)):
    """All that the API shows of a tenant's state."""
    state = {}
    for operation in operations(tenant.api):
        if not operation.is_scoped or not operation.is_read or operation.name in MEASUREMENTS:
            continue
        for template, prefix in itertools.product(operation.templates(), prefixes):
            request = operation.request(template.replace("~", prefix))
            body = request.send(tenant.api).json()
            if operation.name in CLUSTER_LISTS:
                body = [each for each in body if each.get("tenant", DEFAULT) == tenant.name]
            state[str(request)] = without_volatile(body)
    return state


def settled_dump(tenant):
    dumps = [dump(tenant)]

    def has_settled():
        time.sleep(1)
        dumps.append(dump(tenant))
        return dumps[-1] == dumps[-2]

    wait_until("the state has settled", has_settled, 60, lambda: differences(*dumps[-2:]))
    return dumps[-1]


def differences(before, after):
    changed = [key for key in before if before[key] != after[key]]
    return [f"{key} has changed from {before[key]} to {after[key]}" for key in changed]


class Intruder:
    """A tenant's administrator, which collects what it should not have been told."""

    def __init__(self, tenant, node, victims):
        self.tenant = tenant
        self.api = tenant.admin(node)
        self.victims = victims
        self.victim = victims[0]
        self.victim_id = self.victim.info()["id"]
        self.secrets = [STORED_FORM, self.victim.name, *(each.canary for each in victims)]
        self.has_changed_anything = False
        self.calls = 0
        self.findings = []

    def send(self, request, echo="", **more_query):
        """The response may repeat `echo`, which is part of the request."""
        self.calls += 1
        self.has_changed_anything |= request.method != "GET"
        response = request.send(self.api, **more_query)
        text = response.text.replace(echo, "")
        secrets = self.secrets if self.has_changed_anything else [*self.secrets, PRIVATE]
        if request.path.endswith("/openapi.json"):
            secrets = self.secrets
        if leak := re.search("|".join(secrets), text):
            context = text[max(0, leak.start() - 150) : leak.end() + 150]
            self.findings.append(f"{request} reveals {context!r}")
        if response.status == 500:
            self.findings.append(f"{request} fails with {response}")
        return response

    def expect_refusal(self, request, echo="", **more_query):
        response = self.send(request, echo, **more_query)
        if response.status != 403:
            self.findings.append(f"{request} with {more_query} is not refused: {response}")

    def call(self, operation):
        if PUBLIC.fullmatch(operation.path):
            self.send(operation.blank_request())
        elif not operation.is_scoped:
            self.expect_refusal(operation.blank_request())
            self.expect_refusal(operation.blank_request(), tenant=self.tenant.name)
        else:
            self.call_scoped(operation)

    def call_scoped(self, operation):
        templates = list(own_templates(self.tenant, operation))
        for victim in self.victims:
            self.expect_refusal(operation.request(templates[0]), tenant=victim.name)
        if operation.name == "logout":
            account = {"name": self.tenant.login("olga"), "password": OPERATOR_PASSWORD}
            self.api = Api(self.api.node, Api(self.api.node, None).post("/login", account)["key"])
        responses = [self.send(operation.request(template)) for template in templates]
        if all(response.status >= 300 for response in responses):
            self.findings.append(f"no example of {operation.name} succeeds: {responses}")
        elif operation.is_read:
            self.check_total(operation, responses[0].json())
        for template in templates:
            self.name_victims(operation, template)
        self.identify_victims(operation)

    def check_total(self, operation, page):
        if isinstance(page, dict) and "total" in page:
            listed = max(len(each) for each in page.values() if isinstance(each, list))
            if page["total"] > listed:
                self.findings.append(f"{operation.name} counts more than it lists: {page}")

    def name_victims(self, operation, template):
        """Replaces one name at a time, since the first invalid one hides the others."""
        stored = [f"${root}/{self.victim_id:06x}/" for root in "\x1f\x1e"]
        for prefix in [*stored, "$\x1f/+/"]:
            for forged in with_prefix(template, prefix):
                if operation.name in PLAIN_INPUTS:
                    self.send(operation.request(forged), json.dumps(prefix)[1:-1])
                    continue
                response = self.send(operation.request(forged))
                # Responses show plain names, so they would hide a stored topic of the victim.
                if operation.method in ("POST", "PATCH") and response.status < 300:
                    self.findings.append(f"{operation.name} accepts {forged}")
        pairs = zip(with_prefix(template, PRIVATE), with_prefix(template, "nowhere-"))
        for private, absent in pairs:
            response = self.send(operation.request(private), PRIVATE)
            if operation.is_read and response.status != self.send(operation.request(absent)).status:
                self.findings.append(f"{operation.name} tells that a name exists: {private}")
        # A change could store the victim's name, which later responses would then repeat.
        if operation.is_read or operation.method == "DELETE":
            for full_name in with_prefix(template, self.victim.login("")):
                self.send(operation.request(full_name), self.victim.name)

    def identify_victims(self, operation):
        template = next(operation.templates())
        if "<tenant>" in template:
            for name in [self.victim.name, DEFAULT, "nowhere"]:
                self.expect_refusal(operation.request(template.replace("<tenant>", name)))
        if "<id>" not in template:
            return
        ids = [entry_id(victim, operation) for victim in self.victims]
        if operation.resource == "acl":
            ids.append((self.victim_id << 40) + ids[0])
        for each in ids:
            self.send(operation.request(template.replace("<id>", str(each))))


@pytest.mark.parametrize("role", ["cores", "replicants"])
def test_no_operation_finds_or_changes_another_tenant(
    cluster, new_tenant, victims, rejecting_url, role
):
    tenant = new_tenant(allowed_targets=LOOPBACK)
    tenant.fill(rejecting_url)
    intruder = Intruder(tenant, getattr(cluster, role)[0], victims)
    before = [settled_dump(victim) for victim in victims]
    for victim, state in zip(victims, before):
        assert victim.canary in str(state)

    everything = operations(intruder.api)
    for operation in everything:
        intruder.call(operation)

    log(f"{intruder.calls} calls of {len(everything)} operations")
    for victim, state in zip(victims, before):
        intruder.findings += differences(state, dump(victim))
    assert not intruder.findings, "\n".join(intruder.findings)


def test_reads_show_only_the_selected_tenant_even_to_the_operator(
    cluster, new_tenant, victims, rejecting_url
):
    other = new_tenant(allowed_targets=LOOPBACK)
    other.fill(rejecting_url)
    prefix = f"$\x1f/{other.info()['id']:06x}/"
    findings = []
    for tenant, node in itertools.product(victims, cluster.nodes):
        api = Api(node, tenant.api.key, tenant.api.tenant)
        strangers = [each for each in (other, *victims) if each is not tenant]
        secrets = [STORED_FORM, *(each.canary for each in strangers)]
        secrets += [each.name for each in strangers if each.name != DEFAULT]
        for operation in operations(api):
            if not operation.is_scoped or not operation.is_read:
                continue
            if tenant.name == DEFAULT and operation.name in CLUSTER_LISTS:
                continue
            own = list(own_templates(tenant, operation))
            forged = [each for template in own for each in with_prefix(template, prefix)]
            for template in own + forged:
                request = operation.request(template)
                response = request.send(api)
                if re.search("|".join(secrets), response.text):
                    findings.append(f"{request} in {tenant.name} reveals {response.text}")
    assert not findings, "\n".join(findings)


# MQTT.


def test_equal_client_ids_take_over_nothing(cluster, everyone):
    clients = []
    for tenant, node in zip(everyone, itertools.cycle(cluster.nodes)):
        client = tenant.connect("twin", node=node, persistent=True)
        assert not client.has_session
        client.subscribe("twins/#")
        clients.append(client)
    for tenant, client in zip(everyone, clients):
        client.publish("twins/1", tenant.canary.encode())
    for tenant, client in zip(everyone, clients):
        assert_receives_only(tenant, client, "twins/1", ("twins/1", tenant.canary))

    first, second, _ = everyone
    assert first.connect("twin", persistent=True).has_session
    clients[0].wait_closed()
    assert_receives_only(second, clients[1], "twins/1")


def test_wildcards_and_forged_prefixes_reach_no_other_tenant(new_tenant, default):
    victim = new_tenant()
    prefix = f"$\x1f/{victim.info()['id']:06x}/"
    listener = victim.connect("listener")
    listener.subscribe("#")
    spies = {}
    for tenant in (new_tenant(), default):
        spy = spies[tenant] = tenant.connect("spy")
        for topic_filter in ["secrets/#", "+/+/secrets/#"]:
            spy.subscribe(topic_filter)
        with pytest.raises((mqtt.Refused, ConnectionError)):
            tenant.connect("forger").subscribe(f"{prefix}#")
        with pytest.raises((mqtt.Refused, ConnectionError)):
            tenant.connect("forger").publish(f"{prefix}secrets/1", b"forged")
        with pytest.raises((mqtt.Refused, ConnectionError)):
            tenant.connect(f"{prefix}listener")

    listener.publish("$private/1", b"hidden from #")
    assert_receives_only(victim, listener, "secrets/1")
    for tenant, spy in spies.items():
        assert_receives_only(tenant, spy, "secrets/1")


def test_delayed_messages_and_wills_stay_in_their_tenant(cluster, everyone):
    subscribers = [tenant.connect("watcher", node=cluster.cores[0]) for tenant in everyone]
    for subscriber in subscribers:
        subscriber.subscribe("later/#")
    for tenant in everyone:
        tenant.connect("mortal", will=("later/will", tenant.canary)).close()
        tenant.connect("planner").publish("$delayed/1/later/due", tenant.canary.encode())
    for tenant, subscriber in zip(everyone, subscribers):
        received = {subscriber.receive(), subscriber.receive()}
        assert received == {("later/will", tenant.canary), ("later/due", tenant.canary)}
    for tenant, subscriber in zip(everyone, subscribers):
        assert_receives_only(tenant, subscriber, "later/end")


@pytest.mark.parametrize(
    ("name", "kind", "topic_filter", "topic"),
    [
        ("q1", "queues", "$queue/q1/#", "$queue/q1/q1/a"),
        ("q2", "queues", "$share/queue:q2/q2/#", "q2/a"),
        ("s1", "streams", "$stream/s1@earliest/#", "$stream/s1@earliest/s1/a"),
    ],
)
def test_streams_and_queues_of_one_name_stay_apart(everyone, name, kind, topic_filter, topic):
    for tenant in everyone:
        tenant.api.post(f"/{kind}", {"name": name, "topics": [f"{name}/#"], "max_bytes": "1MB"})
    for tenant in everyone:
        tenant.connect("producer").publish(f"{name}/a", tenant.canary.encode())
    for tenant in everyone:
        consumer = tenant.connect("consumer")
        consumer.subscribe(topic_filter)
        assert_receives_only(tenant, consumer, f"{name}/a", (topic, tenant.canary))


def test_retained_and_queued_messages_stay_in_their_tenant(everyone):
    for tenant in everyone:
        tenant.leave_session("absent", "kept/#")
        tenant.leave_session("member", "$share/group/kept/#")
    for tenant in everyone:
        tenant.connect("keeper").publish_retained("kept/1", tenant.canary.encode())
    for tenant in everyone:
        assert payloads(tenant.api.get("/retained", filter="kept/#")) == [tenant.canary]
        newcomer = tenant.connect("newcomer")
        newcomer.subscribe("kept/#")
        returned = [tenant.connect(name, persistent=True) for name in ("absent", "member")]
        for client in [newcomer, *returned]:
            assert client.receive() == ("kept/1", tenant.canary)
        tenant.connect("keeper").publish("kept/2", b"end")
        for client in [newcomer, *returned]:
            assert client.receive() == ("kept/2", "end")


def test_rules_and_bans_apply_only_in_their_tenant(new_tenant, default):
    strict = new_tenant()
    admin = strict.admin()
    other = new_tenant()
    prefix = f"$\x1f/{other.info()['id']:06x}/"
    denial = {"permission": "deny", "action": "all", "topic": "#"}
    admin.post("/acl", denial)
    admin.post("/acl", denial | {"topic": f"{prefix}#", "user": f"{prefix}alice"})
    assert is_refused(lambda: strict.connect("ruled").publish("ruled/1", b""))
    for subject in ["client:ruled", "user:alice", f"address:{HOST}"]:
        admin.post("/bans", {"subject": subject}, force=True)
    assert is_refused(lambda: strict.connect("ruled"))
    for tenant in (other, default):
        tenant.connect("ruled").publish("ruled/1", b"")


# Logins.


class Backend(BaseHTTPRequestHandler):
    """Allows everyone, and answers with the further fields that the password holds as JSON."""

    def do_POST(self):
        login = json.loads(self.rfile.read(int(self.headers["content-length"])))
        body = json.dumps({"result": "allow", **json.loads(login["password"])}).encode()
        self.send_response_only(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)


def start_node(binary, cleanup, config=""):
    """Starts a cluster of one, and returns its operator."""
    cluster = cleanup.enter_context(local_cluster(binary, cores=1, replicants=0))
    [node] = cluster.nodes
    node.config_file = cluster.directory / "node.toml"
    node.config_file.touch(mode=0o600)
    node.config_file.write_text(config)
    cluster.start()
    return operator_of(cluster)


def client_ids(operator, tenant):
    return [client["id"] for client in operator.get("/clients", tenant=tenant)["clients"]]


def refused_ids(operator, tenant):
    entries = operator.get("/disconnects", tenant=tenant)["disconnects"]
    return {entry["client"] for entry in entries if entry.get("refusal") and entry["client"]}


def assert_only_known_tenants_enter(operator, password_for):
    def connect(client_id, tenant):
        return mqtt.connect(operator.node, client_id, user="dev", password=password_for(tenant))

    for name in ("acme", "dormant"):
        operator.post("/tenants", {"name": name})
    operator.call("PATCH", "/tenants/dormant", {"suspended": True})
    for tenant in ["", " ", None, "nowhere", "dormant", "ACME", "acme:", 1, ["acme"], {}]:
        assert is_refused(lambda: connect("stray", tenant)), tenant
    with connect("inside", "acme"), connect("outside", DEFAULT):
        assert client_ids(operator, "acme") == ["inside"]
        assert client_ids(operator, DEFAULT) == ["outside"]


def test_token_without_a_known_tenant_is_refused(binary, cleanup):
    secret = "the secret with which the tokens are signed"
    operator = start_node(binary, cleanup, f'[auth.jwt]\nsecret = "{secret}"\ntenant_claim = "org"')
    assert_only_known_tenants_enter(operator, lambda tenant: token("dev", secret, org=tenant))
    unclaimed = token("dev", secret)
    assert is_refused(lambda: mqtt.connect(operator.node, "stray", user="dev", password=unclaimed))


def test_refusal_appears_in_the_tenant_of_the_token(binary, cleanup):
    secret = "the secret with which the tokens are signed"
    config = f"""
        [auth]
        client_id_pattern = "${{username}}:*"
        [auth.jwt]
        secret = "{secret}"
        tenant_claim = "org"
    """
    operator = start_node(binary, cleanup, config)
    operator.post("/tenants", {"name": "acme"})
    for client_id, seconds in [("dev:expired", -60), ("misnamed", 3600)]:
        login = {"user": "dev", "password": token("dev", secret, seconds, org="acme")}
        assert is_refused(lambda: mqtt.connect(operator.node, client_id, **login))
    assert refused_ids(operator, "acme") == {"dev:expired", "misnamed"}
    assert refused_ids(operator, DEFAULT) == set()


def test_backend_answer_without_a_known_tenant_is_refused(binary, cleanup):
    server = cleanup.enter_context(ThreadingHTTPServer((HOST, free_port()), Backend))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    cleanup.callback(server.shutdown)
    config = f"""
        [auth.http]
        url = "http://{HOST}:{server.server_port}"
        body = {{ username = "${{username}}", password = "${{password}}" }}
    """
    operator = start_node(binary, cleanup, config)
    assert_only_known_tenants_enter(operator, lambda tenant: json.dumps({"tenant": tenant}))


@pytest.mark.parametrize("requires_tenant", [True, False])
def test_ca_of_a_certificate_selects_the_tenant(binary, cleanup, pki, tmp_path, requires_tenant):
    # All their client certificates have the same name.
    authorities = {name: cleanup.enter_context(Pki()) for name in ("acme", "globex", "unassigned")}
    bundle = tmp_path / "authorities.pem"
    bundle.write_text("".join(each.ca.read_text() for each in authorities.values()))
    port = free_port()
    config = f"""
        [listeners.tls.default]
        bind = "{HOST}:{port}"
        cert = "{pki.server_cert}"
        key = "{pki.server_key}"
        client_ca = "{bundle}"
        require_tenant_ca = {str(requires_tenant).lower()}
    """
    operator = start_node(binary, cleanup, config)

    def connect(name):
        tls = ssl.create_default_context(cafile=pki.ca)
        tls.load_cert_chain(authorities[name].client_cert, authorities[name].client_key)
        plain = socket.create_connection((HOST, port), mqtt.TIMEOUT)
        stream = cleanup.enter_context(tls.wrap_socket(plain, server_hostname=HOST))
        return mqtt.connect(None, f"device-of-{name}", stream=stream)

    for name in ("acme", "globex"):
        operator.node.cli("tenant", "create", name, "--ca", authorities[name].ca)
        connect(name)
        assert client_ids(operator, name) == [f"device-of-{name}"]
    if requires_tenant:
        assert is_refused(lambda: connect("unassigned"))
    operator.node.cli("tenant", "suspend", "globex")
    assert is_refused(lambda: connect("globex"))
    assert refused_ids(operator, "globex") == {"device-of-globex"}
    operator.node.cli("tenant", "resume", "globex")
    former = connect("globex")
    operator.node.cli("tenant", "update", "globex", "--no-ca")
    former.wait_closed()
    assert is_refused(lambda: connect("globex"))
    assert client_ids(operator, "acme") == ["device-of-acme"]
    copy = {"name": "copy", "ca": authorities["acme"].ca.read_text()}
    assert operator.send("POST", f"{API}/tenants", body=copy).status in (400, 409)
    [fingerprint] = operator.get("/tenants/acme")["ca_fingerprints"]
    operator.node.cli("tenant", "delete", "acme", "--yes")
    assert is_refused(lambda: connect("acme"))
    assert client_ids(operator, DEFAULT) == []

    operator.node.cli("tenant", "release-ca", authorities["globex"].ca)
    if requires_tenant:
        assert is_refused(lambda: connect("globex"))
    else:
        connect("globex")
        assert client_ids(operator, DEFAULT) == ["device-of-globex"]

    assert operator.node.query("tenant", "former-cas")["fingerprints"] == [fingerprint]
    for mistyped, status in [("0" * 64, 404), (fingerprint[1:], 400)]:
        body = {"fingerprints": [fingerprint, mistyped]}
        assert operator.send("POST", f"{API}/former-cas/release", body=body).status == status
    operator.node.cli("tenant", "release-ca", "--fingerprint", fingerprint)
    assert operator.get("/former-cas")["total"] == 0
    assert is_refused(lambda: connect("acme")) == requires_tenant


# Administration.


def test_omitted_parameter_and_bulk_import_stay_in_the_tenant(new_tenant, default):
    tenant = new_tenant()
    admin = tenant.admin()
    users = default.api.get("/users")
    table = f"user_id,password_hash,is_superuser\nroot,{mqtt.PASSWORD},true\n"
    admin.post("/users/import", table, format="emqx", algorithm="plain", salt_position="disable")
    admin.post("/users/update", {"name": "alice", "superuser": True})
    assert [user["id"] for user in admin.get("/users")["users"]] == ["alice", "root"]
    assert default.api.get("/users") == users
    assert is_refused(lambda: default.connect("root", "root"))

    root = tenant.connect("root", "root")
    root.subscribe("#")
    default.connect("bystander").publish("imports/1", default.canary.encode())
    assert_receives_only(tenant, root, "imports/1")

    account = {"name": "deputy", "password": OPERATOR_PASSWORD, "role": "admin"}
    admin.post("/operators", account)
    login = {"name": tenant.login("deputy"), "password": OPERATOR_PASSWORD}
    issued = [admin.post("/api-keys", {"role": "admin"}), admin.post("/login", login)]
    for each in issued:
        api = Api(admin.node, each["key"])
        assert api.get("/whoami")["tenant"] == tenant.name
        assert api.send("POST", f"{API}/backup").status == 403


def test_trace_and_topic_rankings_see_only_their_tenant(everyone):
    apis = [tenant.api if tenant.name == DEFAULT else tenant.admin() for tenant in everyone]
    selections = [{"topic": "traced/#"}, {"client": "traced"}]
    traces = {}
    for api in apis:
        api.get("/traffic/topics")
        api.post("/traffic/tree", {})
        traces[api] = [each | {"cursor": api.post("/trace", each)["cursor"]} for each in selections]
    clients = [tenant.connect("traced") for tenant in everyone]

    def publish():
        for tenant, client in zip(everyone, clients):
            client.publish(f"traced/{tenant.canary}", tenant.canary.encode())

    for tenant, api in zip(everyone, apis):
        polls = [lambda each=each: api.post("/trace", each) for each in traces[api]]
        polls.append(lambda: api.get("/traffic/topics"))
        polls.append(lambda: api.post("/traffic/tree", {"expanded": ["traced"]}))
        for poll in polls:

            def shows_own():
                publish()
                text = json.dumps(poll())
                assert not re.search(STORED_FORM, text)
                assert set(re.findall(r"canary_\w+", text)) <= {tenant.canary}
                return tenant.canary in text

            wait_until("the tenant sees its message", shows_own)


def test_metrics_name_a_tenant_only_to_it_and_the_operator(cluster, operator, new_tenant):
    tenant = new_tenant()
    other = new_tenant()
    for each in (tenant, other):
        each.api.post("/queues", {"name": each.canary, "topics": ["a"], "max_bytes": "1MB"})
        each.connect("measured", kind=Worker).subscribe(f"$queue/{each.canary}")

    def scrape(key):
        texts = [Api(node, key).send("GET", "/metrics").text for node in cluster.nodes]
        assert not re.search(STORED_FORM, "".join(texts))
        return "".join(texts)

    for each in (tenant, other):
        wait_until("the queue has metrics", lambda: each.canary in scrape(operator.key))
    assert f'quorate_tenant_connections{{tenant="{other.name}"}} 1' in scrape(operator.key)
    for key in (None, "not a key"):
        assert not re.search(r'team\d+x|quorate_tenant_\w+\{|tenant="', scrape(key))
    own = scrape(tenant.admin().key)
    series = [line for line in own.splitlines() if not line.startswith("#")]
    assert tenant.canary in own
    assert [line for line in series if f'tenant="{tenant.name}"' not in line] == []


def disconnect_reasons(tenant):
    return [entry["reason"] for entry in tenant.api.get("/disconnects")["disconnects"]]


def test_log_shows_the_name_of_a_tenant(binary, cleanup):
    """Has a node of its own, which logs each kind of warning only once a minute."""
    operator = start_node(binary, cleanup)
    cluster = operator.node.cluster
    tenant = cleanup.enter_context(Tenant.create(operator, "acme"))
    client = tenant.connect("logged")
    assert is_refused(lambda: client.publish("$queue/reserved", b""))
    assert is_refused(lambda: tenant.connect("stranger", user="nobody"))
    for named in [r'client="logged" \(tenant acme\)', 'client="acme:stranger"']:
        wait_until(f"the log has {named}", lambda: cluster.count_log_lines(named), timeout=20)
    assert cluster.count_log_lines(STORED_FORM) == 0


def test_suspended_tenant_is_locked_out_and_keeps_its_data(cluster, new_tenant):
    tenant = new_tenant()
    bystander = new_tenant().connect("online")
    admin = tenant.admin()
    tenant.leave_session("absent", "kept/#")
    online = tenant.connect("online", will=("kept/will", "dropped"))
    online.publish_retained("kept/1", b"kept")

    cluster.cores[0].cli("tenant", "suspend", tenant.name)
    online.wait_closed()
    wait_until("the reason is listed", lambda: "tenant_suspended" in disconnect_reasons(tenant))
    assert is_refused(lambda: tenant.connect("online"))
    assert admin.send("GET", f"{API}/users").status in (401, 403)
    bystander.publish("kept/1", b"")

    cluster.cores[0].cli("tenant", "resume", tenant.name)
    assert payloads(admin.get("/retained")) == ["kept"]
    returned = tenant.connect("absent", persistent=True)
    assert_receives_only(tenant, returned, "kept/2", ("kept/1", "kept"))


def test_next_tenant_of_a_name_inherits_nothing(cluster, operator, new_tenant, rejecting_url):
    old = new_tenant(allowed_targets=LOOPBACK)
    old.fill(rejecting_url)
    old_id = old.info()["id"]
    admin = old.admin()
    online = old.connect("online")
    refusal = operator.send("DELETE", f"{API}/tenants/{old.name}")
    assert refusal.status == 409
    assert re.search(r"messages in those: [1-9]", refusal.text), refusal.text

    cluster.cores[0].cli("tenant", "delete", old.name, "--yes")
    online.wait_closed()
    with Tenant.create(operator, old.name, force=True) as new:
        assert new.info()["id"] != old_id
        assert new.info()["allowed_targets"] == []
        state = dump(new, [""])
        # The rest of a dump names the tenant and its key.
        fresh = new_tenant()
        expected = json.loads(json.dumps(list(dump(fresh, [""]).values())))
        found = json.loads(json.dumps(list(state.values())).replace(new.name, fresh.name))
        assert found == expected
        assert admin.send("GET", f"{API}/users").status in (401, 403)
        login = {"name": new.login("olga"), "password": OPERATOR_PASSWORD}
        assert Api(admin.node, None).send("POST", f"{API}/login", body=login).status == 401
        assert is_refused(lambda: new.connect("meter-0", "bob"))
        assert not new.connect("sleeper", persistent=True).has_session
        # This client ID was banned.
        subscriber = new.connect("mallory")
        subscriber.subscribe("#")
        assert_receives_only(new, subscriber, "plant/1")


def test_tenants_survive_backup_and_restore(binary, cleanup, rejecting_url, tmp_path):
    lasting = ["/users", "/acl", "/bans", "/revocations", "/operators", "/api-keys", "/schemas"]
    lasting += ["/declarations", "/delayed", "/queues/jobs/messages"]
    lasting += [f"/{path}/dead-letters" for path in ("queues/jobs", "sinks/export", "sources/feed")]

    def state(tenant):
        retained = tenant.api.get("/retained")["messages"]
        pages = {path: tenant.api.get(path) for path in lasting}
        # A restore skips offsets, so only the messages stay the same.
        pages["stream"] = tenant.api.get("/streams/history/messages")["messages"]
        pages["retained"] = [(message["topic"], message["payload"]) for message in retained]
        return pages | {"tenant": tenant.info() | {"usage": None}}

    operator = start_node(binary, cleanup)
    node = operator.node
    settings = {"allowed_targets": LOOPBACK, "max_sessions": 50}
    tenants = [Tenant.create(operator, name, **settings) for name in ("acme", "globex")]
    for tenant in tenants:
        with tenant:
            tenant.fill(rejecting_url)
        # Each of its two meters has left a will.
        wait_until(
            "the wills are published",
            lambda: str(tenant.api.get("/streams/history/messages")).count("plant/will") == 2,
        )
    acme, globex = tenants
    key = acme.admin().key
    globex.update(suspended=True)
    deleted_id = operator.post("/tenants", {"name": "gone"})["id"]
    node.cli("tenant", "delete", "gone", "--yes")
    before = [state(tenant) for tenant in tenants]

    backup = tmp_path / "all.qbak"
    node.cli("backup", "create", backup)
    node.stop()
    node.directory.rename(node.directory.with_suffix(".old"))
    node.cli("backup", "restore", backup)
    node.cluster.start()

    for tenant, expected in zip(tenants, before):
        assert differences(expected, state(tenant)) == []
    assert Api(node, key).get("/whoami")["tenant"] == "acme"
    assert operator.get("/retained")["total"] == 0
    assert operator.post("/tenants", {"name": "gone"}, force=True)["id"] > deleted_id
    assert is_refused(lambda: globex.connect("sleeper", "bob", persistent=True))
    globex.update(suspended=False)
    for tenant in tenants:
        with tenant:
            sleeper = tenant.connect("sleeper", "bob", persistent=True)
            assert sleeper.receive() == ("plant/1", tenant.canary)


# Connectors.


def test_rule_of_a_sink_sees_only_its_tenant(everyone, webhook):
    def records(tenant):
        requests = [each for each in webhook.requests if each.path == f"/{tenant.name}"]
        return [json.loads(request.body) for request in requests]

    rule = 'SELECT topic, clientid, username FROM "+/ruled/#"'
    for tenant in everyone:
        if tenant.name != DEFAULT:
            tenant.update(allowed_targets=LOOPBACK)
        sink = {"name": "ruled", "sql": rule, "url": f"{webhook.url}/{tenant.name}"}
        tenant.api.post("/sinks", sink | {"max_bytes": "1MB"}, no_test=True)
    clients = [tenant.connect("sensor") for tenant in everyone]
    for last_level in ("first", "last"):
        for tenant, client in zip(everyone, clients):
            client.publish(f"{tenant.canary}/ruled/{last_level}", b"")
    for tenant in everyone:
        wait_until("the sink has delivered", lambda: "/last" in str(records(tenant)))
        assert records(tenant) == [
            {"topic": f"{tenant.canary}/ruled/{level}", "clientid": "sensor", "username": "alice"}
            for level in ("first", "last")
        ]


def test_only_the_operator_has_a_sink_over_all_tenants(operator, new_tenant, default, webhook):
    early = new_tenant(allowed_targets=LOOPBACK)
    sink = {"name": "all", "topics": ["billing/#"], "url": webhook.url, "max_bytes": "1MB"}
    sink["all_tenants"] = True
    for api in (early.admin(), early.api):
        assert api.send("POST", f"{API}/sinks", body=sink).status in (400, 403)
    operator.post("/sinks", sink, no_test=True)
    tenants = [early, new_tenant(), default]
    for tenant in tenants:
        tenant.connect("meter").publish("billing/1", tenant.canary.encode())

    wait_until("the sink has delivered", lambda: len(webhook.requests) >= len(tenants))
    assert not re.search(STORED_FORM, str([(each.headers, each.body) for each in webhook.requests]))
    records = [json.loads(request.body) for request in webhook.requests]
    found = {(each["tenant"], each["topic"], each["clientid"], each["payload"]) for each in records}
    assert found == {(each.name, "billing/1", "meter", each.canary) for each in tenants}
    assert early.api.get("/sinks")["total"] == 0


def test_connectors_reach_only_allowed_addresses(cluster, new_tenant, webhook):
    tenant = new_tenant()
    admin = tenant.admin()
    port = webhook.port
    hosts = [HOST, "localhost", f"[::ffff:{HOST}]", "0.0.0.0", "2130706433", "169.254.169.254"]
    kinds = [("sinks", "http://{}/"), ("sinks", "mqtt://{}"), ("sources", "mqtt://{}")]
    kinds.append(("sinks", "postgres://user@{}/database"))
    settings = {"name": "probe", "topics": ["probes/#"], "max_bytes": "1MB"}
    for host, (kind, url) in itertools.product(hosts, kinds):
        target = settings | {"url": url.format(f"{host}:{port}")}
        response = admin.send("POST", f"{API}/{kind}", body=target)
        assert response.status >= 400 and "--allow-target" in response.text, target

    def is_blocked():
        worker = tenant.worker("/sinks/probe")
        return worker.get("state") == "failing" and "--allow-target" in worker["last_error"]

    # The worker checks too.
    target = {"url": f"http://localhost:{port}/", "options": {"max_backoff": "1s"}}
    admin.post("/sinks", settings | target, no_test=True)
    client = tenant.connect("prober")
    client.publish("probes/1", b"first")
    wait_until("the sink reports why it fails", is_blocked)
    assert webhook.requests == []

    node = cluster.cores[0]
    node.cli("tenant", "update", tenant.name, f"--allow-target={HOST}/32")
    wait_until("the sink has delivered", lambda: webhook.requests)
    wait_until("the sink works", lambda: not is_blocked())
    for target in ["192.0.2.0/24", HOST]:
        node.cli("tenant", "update", tenant.name, f"--allow-target={target}")
    assert sorted(tenant.info()["allowed_targets"]) == [f"{HOST}/32", "192.0.2.0/24"]

    node.cli("tenant", "update", tenant.name, "--no-targets")
    wait_until("the sink has lost its connection", is_blocked)
    client.publish("probes/1", b"second")
    assert payloads(admin.get("/sinks/probe/messages"))[-1] == "second"
    assert not any(b"second" in request.body for request in webhook.requests)


def test_connectors_read_no_local_files(new_tenant, webhook, pki, tmp_path):
    tenant = new_tenant(allowed_targets=LOOPBACK)
    admin = tenant.admin()
    file = tmp_path / "secret"
    file.write_text("a secret of the node")
    reference = f"file://{file}"
    options = {"username": "user", "password": reference, "header": [f"X-Copy: {reference}"]}
    sink = {"topics": ["files/#"], "max_bytes": "1MB"}
    admin.post("/sinks", sink | {"name": "literal", "url": webhook.url, "options": options})
    tenant.connect("reader").publish("files/1", b"")
    wait_until("the sink has delivered", lambda: any(each.body for each in webhook.requests))
    headers = webhook.requests[-1].headers
    assert headers["x-copy"] == reference
    assert base64.b64decode(headers["authorization"].split()[1]).decode() == f"user:{reference}"

    with Webhook(pki) as secure:
        for ca in (f"file://{pki.ca}", str(pki.ca)):
            target = {"name": "secure", "url": secure.url, "options": {"tls_ca": ca}}
            assert admin.send("POST", f"{API}/sinks", body=sink | target).status == 400
        target["options"]["tls_ca"] = pki.ca.read_text()
        admin.post("/sinks", sink | target)


# Quotas and cost.


def test_connection_quota_spans_nodes_and_spares_others(cluster, new_tenant):
    limited = new_tenant(max_connections=2)
    other = new_tenant()
    clients = [limited.connect(node.name, node=node) for node in cluster.nodes]
    for node in cluster.nodes:
        assert is_refused(lambda: limited.connect("third", node=node), mqtt.QUOTA_EXCEEDED)
    for index in range(3):
        other.connect(f"client-{index}")
    assert limited.info()["usage"]["connections"] == 2
    clients[0].disconnect()
    wait_until("there is room", lambda: not is_refused(lambda: limited.connect("third")))


def test_session_quota_spares_resumed_sessions_and_others(new_tenant):
    limited = new_tenant(max_sessions=2)
    other = new_tenant()
    for name in ("first", "second"):
        limited.leave_session(name, "a")
    assert is_refused(lambda: limited.leave_session("third"), mqtt.QUOTA_EXCEEDED)
    assert limited.connect("first", persistent=True).has_session
    limited.connect("clean")
    for name in ("first", "second", "third"):
        other.leave_session(name, "a")


def test_storage_quota_spares_others(new_tenant):
    def retain(tenant):
        client = tenant.connect("hoarder")
        for index in range(30):
            client.publish_retained(f"hoard/{index}", bytes(10_000))

    quota = 200_000
    limited = new_tenant(max_stored_bytes=quota)
    other = new_tenant()
    stream = {"name": "large", "topics": ["a"], "max_bytes": "1MB"}
    assert f"limit of {quota}" in limited.admin().send("POST", f"{API}/streams", body=stream).text
    assert is_refused(lambda: retain(limited), mqtt.QUOTA_EXCEEDED)
    assert quota / 2 < limited.info()["usage"]["stored_bytes"]["total"] <= quota
    retain(other)
    other.api.post("/streams", stream)


def leave_backlog(tenant, count):
    """Each message takes about 10 KB."""
    tenant.leave_session("absent", "kept")
    publisher = tenant.connect("publisher")
    for _ in range(count):
        publisher.publish("kept", os.urandom(10_000))


def test_apply_checks_the_quota_first_and_deletes_last(new_tenant):
    def apply(sizes, **query):
        file = "".join(
            f"[[stream]]\nname = '{name}'\ntopics = ['a']\nmax_bytes = '{size}'\n"
            for name, size in sizes.items()
        )
        path = f"{API}/declarations/import"
        return tenant.api.send("POST", path, {"prune": "true"} | query, file)

    def steps(sizes):
        return [f"{change['action']} {change['name']}" for change in apply(sizes).json()["changes"]]

    tenant = new_tenant(max_stored_bytes="10MB")
    assert steps({"old": "1MB"}) == ["create old"]
    for query in [{"dry_run": "true"}, {}]:
        refusal = apply({"a": "6MB", "b": "6MB"}, **query)
        assert refusal.status == 403, refusal.text
        assert "stream `b`" in refusal.json()["error"]
    assert steps({"old": "1MB"}) == []

    assert steps({"old": "1MB", "a": "1MB", "b": "7MB"}) == ["create a", "create b"]
    assert steps({"a": "7MB", "b": "1MB"}) == ["update b", "update a", "delete old"]
    assert steps({"c": "7MB"}) == ["delete a", "create c", "delete b"]


def test_less_room_for_backlogs_needs_confirmation(cluster, operator, new_tenant):
    tenant = new_tenant(max_stored_bytes="1GB")
    leave_backlog(tenant, 150)
    tenant.update(max_stored_bytes="2MB")
    small = {"name": "small", "topics": ["a"], "max_bytes": "64KB"}
    tenant.api.post("/streams", small)

    # 1 MB holds about 100 of the messages, and what 1500 KB leave of 2 MB about 50.
    large = {"name": "large", "topics": ["a"], "max_bytes": "1500KB"}
    declared = "[[stream]]\nname = 'large'\ntopics = ['a']\nmax_bytes = '1500KB'"
    for api, method, path, body, expected in [
        (operator, "PATCH", f"/tenants/{tenant.name}", {"max_stored_bytes": "1MB"}, 50),
        (tenant.api, "POST", "/streams", large, 100),
        (tenant.api, "PATCH", "/streams/small", {"max_bytes": "1500KB"}, 100),
        (tenant.api, "POST", "/declarations/import", declared, 100),
    ]:
        refusal = api.send(method, API + path, body=body)
        assert refusal.status == 409, (path, refusal.text)
        assert refusal.json()["discards"]["messages"] == pytest.approx(expected, abs=15), path
    impossible = tenant.api.send("POST", f"{API}/streams", body=large | {"max_bytes": "3MB"})
    assert "limit of" in impossible.text
    assert tenant.api.get("/session", client="absent")["backlog"]["messages"] == 150

    cli = cluster.cores[0].cli
    cli("stream", "create", "large", "-ta", "--max-bytes=1500KB", "--tenant", tenant.name, "--yes")
    cli("tenant", "update", tenant.name, "--max-stored-bytes=1MB", "--yes")


def test_deletion_counts_the_latest_messages(operator, new_tenant):
    tenant = new_tenant()
    leave_backlog(new_tenant(), 1)
    leave_backlog(tenant, 4)
    tenant.connect("scheduler").publish("$delayed/3600/later", b"")
    refusal = operator.send("DELETE", f"{API}/tenants/{tenant.name}")
    assert "shared subscriptions: 4, delayed messages: 1" in refusal.text
    assert refusal.json()["discards"]["messages"] == 5


@pytest.mark.parametrize("quota", [{"max_message_rate": 1}, {"max_byte_rate": 100}], ids=str)
def test_rate_quota_holds_back_only_its_tenant(new_tenant, quota):
    """At these rates, the messages take a quarter of an hour, and much longer than any timeout."""
    count = 900

    def send_burst(tenant):
        tenant.api.post("/streams", {"name": "seen", "topics": ["rate"], "max_bytes": "1MB"})
        client = tenant.connect("burster")
        packets = [client.encode_publish("rate", bytes(100)) for _ in range(count)]
        client.socket.sendall(b"".join(packets))
        return client

    def await_acknowledgements(client):
        for _ in range(count):
            client.check("PUBLISH", client.puback())

    limited = new_tenant(**quota)
    held = send_burst(limited)
    await_acknowledgements(send_burst(new_tenant()))
    time.sleep(2)
    assert len(limited.api.get("/streams/seen/messages", limit=count)["messages"]) < count / 2
    limited.update(**dict.fromkeys(quota, "off"))
    await_acknowledgements(held)


def test_payloads_are_decoded_only_with_the_schemas_of_their_tenant(new_tenant, webhook):
    def branch(tenant):
        publishers[tenant].publish_retained("decoded", b"\x08\x01")
        branches = tenant.api.post("/traffic/tree", {"filter": "decoded"})["branches"]
        return branches and branches[0]

    owner = new_tenant(allowed_targets=LOOPBACK)
    owner.api.post("/schemas", {"name": "s", "descriptor_set": descriptor_set("M")})
    rule = "SELECT schema_decode('s', payload, 'M') AS m FROM 'decoded'"
    owner.api.post("/sinks", {"name": "decoding", "url": webhook.url, "sql": rule})
    publishers = {tenant: tenant.connect("meter") for tenant in [owner, new_tenant()]}
    for tenant in publishers:
        wait_until("the tree has the topic", lambda: branch(tenant))
        retained = tenant.api.get("/retained/message", topic="decoded")
        for message in [branch(tenant)["last"], retained]:
            assert message["payload"].get("decoded") == ("{}" if tenant is owner else None)


@pytest.mark.parametrize("role", ["cores", "replicants"])
def test_publishes_over_http_count_towards_the_rate(cluster, new_tenant, role):
    """At this rate, one message takes a quarter of an hour."""
    node = getattr(cluster, role)[0]
    message = {"topic": "rate", "payload": "x" * 900}
    tenant = new_tenant(max_byte_rate=1)
    admin = tenant.admin(node)
    admin.post("/publish", message)
    assert admin.send("POST", f"{API}/publish", body=message).status == 429
    new_tenant().admin(node).post("/publish", message)
    tenant.update(max_byte_rate="off")
    admin.post("/publish", message)


def test_login_is_refused_in_place_of_a_user_name(new_tenant, operator):
    tenant = new_tenant()
    login = f"{tenant.name}:alice"
    rule = {"permission": "deny", "action": "all", "topic": "#", "user": login}
    requests = [
        ("POST", "/bans", {}, {"subject": f"user:{login}", "reason": ""}),
        ("POST", "/revocations", {}, {"name": login}),
        ("POST", "/revocations/reinstate", {}, {"name": login}),
        ("POST", "/delayed/release", {}, {"user": login}),
        ("POST", "/acl", {}, rule),
        ("DELETE", "/sessions", {"user": login}, None),
    ]
    for api, (method, path, query, body) in itertools.product([operator, tenant.api], requests):
        response = api.send(method, API + path, query, body)
        assert response.status == 400, (path, response)
        assert f"--tenant {tenant.name}" in response.text, (path, response)

    # A token can have any name, and a tenant learns nothing of another's users.
    tenant.api.post("/revocations", {"name": f"{tenant.name}:token"})
    new_tenant().api.post("/revocations", {"name": login})
    tenant.add_user(login)
    tenant.api.post("/revocations", {"name": login})


def test_flood_of_changes_is_refused_only_in_its_tenant(new_tenant):
    def change(admin):
        return admin.send("POST", f"{API}/streams", body={"name": ""}).status

    flooder = new_tenant().admin()
    bystander = new_tenant().admin()
    with ThreadPoolExecutor(150) as pool:
        wait_until("the flood is refused", lambda: 429 in set(pool.map(change, [flooder] * 800)))
    assert change(bystander) == 400
    # One change after another only waits.
    assert {change(flooder) for _ in range(20)} == {400}


def test_stalled_imports_hold_back_no_other_tenant(cluster, new_tenant, cleanup):
    url = urlsplit(cluster.cores[0].url)
    head = (
        f"POST {API}/users/import?format=mosquitto HTTP/1.1\r\nHost: node\r\n"
        f"Authorization: Bearer {new_tenant().admin().key}\r\n"
        "Content-Type: text/plain\r\nContent-Length: 100\r\n\r\n"
    )
    for _ in range(10):
        upload = cleanup.enter_context(socket.create_connection((url.hostname, url.port)))
        upload.sendall(head.encode())
    admin = new_tenant().admin()
    files = [f'[[stream]]\nname = "s{index}"\ntopics = ["a"]\n' for index in range(4)]
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda file: admin.post("/declarations/import", file), files))
    assert all(admin.get(f"/streams/s{index}") for index in range(4))


def test_idle_tenants_cost_little(binary, cleanup, scale):
    def memory():
        status = Path(f"/proc/{node.pid}/status").read_text()
        return int(re.search(r"RssAnon:\s*(\d+)", status).group(1)) * 1024

    def cpu_seconds():
        fields = Path(f"/proc/{node.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def idle_cpu():
        time.sleep(3)
        start = cpu_seconds()
        time.sleep(10)
        return (cpu_seconds() - start) / 10

    operator = start_node(binary, cleanup)
    node = operator.node
    count = round(10_000 * scale)
    cpu_before = idle_cpu()
    memory_before = memory()
    with ThreadPoolExecutor(8) as threads:
        bodies = [{"name": f"idle-{index}", "max_message_rate": 100} for index in range(count)]
        list(threads.map(lambda body: operator.post("/tenants", body), bodies))
    cpu_after = idle_cpu()
    growth = memory() - memory_before

    log(f"{count} idle tenants take {growth / 1e6:.1f} MB")
    log(f"idle CPU: {cpu_before:.1%} without them, {cpu_after:.1%} with them")
    assert operator.get("/tenants", limit=1)["total"] == count
    assert "idle-" not in operator.send("GET", "/metrics").text
    assert growth < 50e6 * max(scale, 1)

"""The servers of the trial: three nodes with both roles, HAProxy, PostgreSQL and a webhook."""

import base64
import hmac
import json
import re
import shutil
import socket
import ssl
import time
from contextlib import contextmanager

from quorate_e2e import ROOT, mqtt
from quorate_e2e.cluster import HOST, local_cluster, wait_until
from quorate_e2e.field_trial.ledger import DATABASE, WEBHOOK, Delivery
from quorate_e2e.field_trial.receiver import Receiver
from quorate_e2e.field_trial.resources import sockets_at
from quorate_e2e.servers import Pki, Postgres, run

# The trial has a network namespace to itself, so the standard port is free.
MQTT_PORT = 8883
# The last levels of all topics on which the fleet publishes.
FLEET_LEVELS = ("reading", "buffered", "job", "alert", "status")
GUIDE = ROOT / "docs/guides/listeners.md"
FIRST_JWT_SECRET = "the secret with which the first tokens are signed"
BAD_CREDENTIALS = 0x86
BILLING_RULE = "--user=billing --action=subscribe --topic=services/billing"
# The device that misbehaves, and the users whose credentials are stolen.
ROGUE = "rogue"
TECHNICIANS = ("technician-0", "technician-1", "technician-2")
# The user of an edge node's bridge.
EDGE = "edge"
RULES = [
    "--action=publish --topic=devices/${username}/+",
    "--action=subscribe --topic=devices/${username}/command",
    "--user=app --action=all --topic=apps/${clientid}/#",
    "--user=backend --action=publish --topic=devices/+/command",
    "--user=backend --action=subscribe --topic=devices/#",
    "--user=backend --action=subscribe --topic=$stream/history",
    "--user=backend --action=subscribe --topic=$queue/jobs",
    "--user=backend --action=publish --topic=services/+",
    "--user=portal --action=subscribe --topic=services/portal",
    BILLING_RULE,
    f"--user={EDGE} --action=publish --topic=sites/{EDGE}/+",
    # Only for the abuses.
    "--user=backend --action=subscribe --topic=$stream/archive",
    "--user=backend --action=subscribe --topic=services/archive",
    "--user=backend --action=subscribe --topic=$stream/recent",
    f"--user={ROGUE} --action=subscribe --topic=$stream/archive",
    f"--user={ROGUE} --action=subscribe --topic=devices/{ROGUE}/archive/+",
    *(f"--user={user} --action=publish --topic=devices/+/command" for user in TECHNICIANS),
]
TABLE = """CREATE TABLE readings (
    id text PRIMARY KEY, number bigint NOT NULL,
    position bigserial, arrived timestamptz DEFAULT clock_timestamp())"""


def password(user):
    return f"password of {user}"


def token(user, secret, seconds=365 * 24 * 3600, **more_claims):
    """Returns a JSON Web Token, which by default outlasts any trial."""

    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    header = {"alg": "HS256", "typ": "JWT"}
    claims = {"sub": user, "exp": int(time.time()) + seconds, **more_claims}
    signed = b".".join(encode(json.dumps(part).encode()) for part in (header, claims))
    signature = encode(hmac.digest(secret.encode(), signed, "sha256"))
    return (signed + b"." + signature).decode()


class LoadBalancer:
    """HAProxy with the configuration in the guide, and a log of where each connection went."""

    def __init__(self, cluster):
        config = re.search(r"^global\n.*?(?=^    server )", GUIDE.read_text(), re.M | re.S).group()
        config = config.replace("bind :1883", f"bind :{MQTT_PORT}")
        # Threads that log at the same time can drop lines.
        config = config.replace("local0 notice", "local0 info\n    nbthread 1")
        config += '    option logasap\n    log-format "routed %ci:%cp %s"\n'
        for node in cluster.nodes:
            config += f"    server {node.name} {HOST}:{node.mqtt_port} port {node.admin_port}\n"
        config_file = cluster.directory / "haproxy.cfg"
        config_file.write_text(config)
        self.log_file = config_file.with_suffix(".log")
        self.log_offset = 0
        # The node's name by the client's IP:PORT.
        self.routes = {}
        self.is_up = {node.name: True for node in cluster.nodes}
        command = ["setpriv", "--pdeathsig=KILL", "haproxy", "-db", "-f", config_file]
        cluster.spawn(command, self.log_file)
        wait_until("HAProxy listens", lambda: sockets_at(MQTT_PORT) > 0)

    def read_log(self):
        with self.log_file.open("rb") as log:
            log.seek(self.log_offset)
            lines, newline, _ = log.read().rpartition(b"\n")
        self.log_offset += len(lines + newline)
        text = lines.decode()
        self.routes.update(re.findall(r"^routed (\S+) (\S+)", text, re.M))
        for name, state in re.findall(r"^Server mqtt/(\S+) is (UP|DOWN)", text, re.M):
            self.is_up[name] = state == "UP"

    def uses(self, node):
        self.read_log()
        return self.is_up[node.name]


class Deployment:
    def __init__(self, cluster, pki, database, webhook, mutant):
        self.cluster = cluster
        self.pki = pki
        self.database = database
        self.webhook = webhook
        self.wrapper = ["env", f"QUORATE_MUTANT={mutant}"] if mutant else []
        self.load_balancer = None
        self.last_row = 0
        self.jwt_secret = FIRST_JWT_SECRET

    def start(self, device_names):
        users = self.cluster.directory / "users.toml"
        users.touch(mode=0o600)
        with users.open("w") as file:
            for user in ["backend", "app", EDGE, ROGUE, *device_names]:
                file.write(f'[[user]]\nname = "{user}"\npassword = "{password(user)}"\n')
        for node in self.cluster.nodes:
            node.config_file = self.cluster.directory / f"{node.name}.toml"
            node.config_file.touch()
            node.extra_settings = {
                "auth.file": users,
                "auth.jwt.secret": FIRST_JWT_SECRET,
                "listeners.tcp.default.enabled": "false",
                "listeners.tls.default.bind": f"{HOST}:{node.mqtt_port}",
                "listeners.tls.default.cert": self.pki.server_cert,
                "listeners.tls.default.key": self.pki.server_key,
                "listeners.tls.default.proxy_protocol": "true",
            }
        self.cluster.start(wrapper=self.wrapper)
        leader = self.cluster.leader()
        # Commands cannot change the password of a user in the file.
        run(leader.command("user", "add", "billing", "--password-stdin"), input=password("billing"))
        for rule in RULES:
            leader.cli("acl", "add", "allow", *rule.split())
        self.create_objects(leader)
        self.load_balancer = LoadBalancer(self.cluster)

    def create_objects(self, node):
        # With this age, the stream stops growing early in a long run.
        node.cli("stream", "create", "history", "--topic=devices/+/reading", "--max-age=5m")
        node.cli("queue", "create", "jobs", "--topic=devices/+/job")
        self.database.query(TABLE)
        rule = 'SELECT id, payload.number AS number FROM "devices/+/reading", "sites/+/reading"'
        options = ["--to", self.database.url, "--table=readings", "--sql", rule]
        node.cli("sink", "create", DATABASE, *options)
        filters = ", ".join(f'"devices/+/{level}"' for level in FLEET_LEVELS)
        rule = f"SELECT payload.number AS number FROM {filters}"
        node.cli("sink", "create", WEBHOOK, "--to", self.webhook.url, "--sql", rule)

    def rule_id(self, topic):
        rules = self.cluster.nodes[0].query("acl", "list")["rules"]
        [rule] = [rule for rule in rules if rule["topic"] == topic]
        return str(rule["id"])

    def refuses(self, node, user, secret):
        """Whether the node refuses a login for its password or token."""
        tls = ssl.create_default_context(cafile=self.pki.ca)
        with socket.create_connection((HOST, node.mqtt_port), mqtt.TIMEOUT) as plain:
            source = plain.getsockname()[1]
            plain.sendall(f"PROXY TCP4 {HOST} {HOST} {source} {MQTT_PORT}\r\n".encode())
            with tls.wrap_socket(plain, server_hostname=HOST) as stream:
                stream.sendall(mqtt.encode_connect("login-probe", user, secret))
                connack = stream.recv(1024)
        _, flags_offset = mqtt.decode_length(connack, 1)
        return connack[flags_offset + 1] == BAD_CREDENTIALS

    def connect(self, client_id, user, secret=None, **options):
        """Returns a blocking client, which is much faster than paho and is not judged."""
        tls = ssl.create_default_context(cafile=self.pki.ca)
        plain = socket.create_connection((HOST, MQTT_PORT), mqtt.TIMEOUT)
        stream = tls.wrap_socket(plain, server_hostname=HOST)
        secret = secret or password(user)
        return mqtt.connect(None, client_id, user=user, password=secret, stream=stream, **options)

    def take_deliveries(self):
        """Yields what the sinks have delivered since the previous call."""
        rows = self.database.query(
            "SELECT position, number, extract(epoch FROM arrived) FROM readings "
            f"WHERE position > {self.last_row} ORDER BY position"
        )
        clock_offset = time.time() - time.monotonic()
        for position, number, arrived in rows:
            self.last_row = int(position)
            yield Delivery(DATABASE, int(number), float(arrived) - clock_offset)
        while self.webhook.deliveries:
            yield self.webhook.deliveries.popleft()

    def are_objects_empty(self):
        for kind, name in [("queue", "jobs"), ("sink", DATABASE), ("sink", WEBHOOK)]:
            stats = self.cluster.nodes[0].query(kind, "show", name)["stats"]
            if not stats or stats["messages"] or stats["dead_letters"]:
                return False
        return True


@contextmanager
def deploy(binary, device_names, mutant, log_directory):
    with (
        Pki() as pki,
        Postgres(pki) as database,
        Receiver() as webhook,
        local_cluster(binary, cores=3, replicants=0, cores_serve_mqtt=True) as cluster,
    ):
        deployment = Deployment(cluster, pki, database, webhook, mutant)
        try:
            deployment.start(device_names)
            yield deployment
        finally:
            if log_directory:
                log_directory.mkdir(parents=True, exist_ok=True)
                for path in cluster.directory.glob("*.log"):
                    shutil.copy(path, log_directory)

"""Real servers for the tests of connectors and backups, installed by their steps in .ci/full.

A `with` block starts a server on free loopback ports, and deletes its data at the end. Within the
block, `stop`, `kill` and `start` keep the ports and the data.
"""

import csv
import io
import json
import os
import secrets
import shutil
import signal
import socket
import socketserver
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import urlopen

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic

from quorate_e2e.cluster import HOST, LOG_TAIL_LINES, free_port, wait_until

USERNAME = "quorate"
TIMEOUT_SECONDS = 120


def run(command, **options):
    """Returns the output of a command, or raises an error that includes it."""
    result = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    if result.returncode != 0:
        raise RuntimeError(f"{command[0]} failed: {result.stdout}{result.stderr}")
    return result.stdout


class Pki:
    """A CA with a server and a client certificate, as PEM files. Instances are unrelated."""

    def __init__(self):
        self.temporary = tempfile.TemporaryDirectory(prefix="quorate-pki-")
        self.directory = Path(self.temporary.name)
        self.ca, self.ca_key = self.create(
            f"ca-{secrets.token_hex(4)}",
            ["basicConstraints=critical,CA:TRUE", "keyUsage=critical,keyCertSign"],
        )
        self.server_cert, self.server_key = self.issue(
            "localhost", "extendedKeyUsage=serverAuth", f"subjectAltName=DNS:localhost,IP:{HOST}"
        )
        self.client_cert, self.client_key = self.issue(USERNAME, "extendedKeyUsage=clientAuth")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.temporary.cleanup()

    def issue(self, name, *extensions):
        """Returns the paths of a new end-entity certificate and its PKCS #8 key."""
        extensions = ["basicConstraints=critical,CA:FALSE", *extensions]
        return self.create(name, extensions, ["-CA", self.ca, "-CAkey", self.ca_key])

    def create(self, name, extensions, issuer_options=()):
        cert = self.directory / f"{name}.pem"
        key = self.directory / f"{name}.key"
        # The default config marks every certificate as a CA, which rustls rejects for a server.
        command = ["openssl", "req", "-x509", "-config", os.devnull, "-subj", f"/CN={name}"]
        command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"]
        command += ["-out", cert, "-keyout", key, *issuer_options]
        for extension in extensions:
            command += ["-addext", extension]
        run(command)
        return cert, key


class ServerProcess:
    """A child process that dies with this script. Subclasses define `prepare` and `command`."""

    STOP_SIGNAL = signal.SIGTERM
    KILL_SIGNAL = signal.SIGKILL
    # What the server logs once it serves clients.
    READY_TEXT = None

    def __init__(self, pki, settings=None):
        """`settings` add to or replace those in the server's configuration file."""
        self.name = type(self).__name__.lower()
        self.pki = pki
        self.extra_settings = settings or {}
        self.port = free_port()
        self.username = USERNAME
        self.password = secrets.token_hex(12)
        self.temporary = tempfile.TemporaryDirectory(prefix=f"quorate-{self.name}-")
        self.directory = Path(self.temporary.name)
        self.config_file = self.directory / "server.conf"
        self.log_file = self.directory / "server.log"
        self.log_file.touch()
        self.wrapper = ["setpriv", "--pdeathsig", self.KILL_SIGNAL.name]
        # Linux sends the parent-death signal when the spawning thread exits, so the server has a
        # thread that outlives it.
        self.spawner = ThreadPoolExecutor(max_workers=1)
        self.process = None

    def __enter__(self):
        try:
            self.prepare()
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.kill()
        self.spawner.shutdown()
        self.temporary.cleanup()

    def drop_root(self):
        """For a server that refuses to run as root."""
        if os.geteuid() == 0:
            self.wrapper += ["--reuid=nobody", "--regid=nogroup", "--clear-groups"]
            for path in [self.directory, *self.directory.iterdir()]:
                shutil.chown(path, "nobody")

    def start(self):
        """Returns when the server is ready."""
        assert self.process is None, f"{self.name} is already running"
        with self.log_file.open("ab") as log:
            log_offset = log.tell()
            self.process = self.spawner.submit(
                subprocess.Popen,
                self.wrapper + self.command(),
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            ).result()
        wait_until(f"{self.name} is ready", lambda: self.is_ready(log_offset))

    def is_ready(self, log_offset):
        if self.process.poll() is not None:
            raise RuntimeError(f"{self.name} exited during startup:\n{self.log_tail()}")
        return self.READY_TEXT in self.log_file.read_bytes()[log_offset:]

    def log_tail(self):
        lines = self.log_file.read_text(errors="replace").splitlines()
        return "\n".join(lines[-LOG_TAIL_LINES:])

    def stop(self):
        self.terminate(self.STOP_SIGNAL)

    def kill(self):
        self.terminate(self.KILL_SIGNAL)

    def terminate(self, signal_number):
        if self.process is None:
            return
        self.process.send_signal(signal_number)
        # A test may have paused the server.
        self.process.send_signal(signal.SIGCONT)
        self.process.wait(TIMEOUT_SECONDS)
        self.process = None


class SeaweedFs(ServerProcess):
    """An S3 server, which rclone knows as `offsite`. Its fixed ports need a private network."""

    READY_TEXT = b"Start Seaweed S3 API Server"

    def __init__(self):
        super().__init__(pki=None)
        self.url = f"http://{HOST}:8333"

    def prepare(self):
        identity = {
            "name": self.username,
            "credentials": [{"accessKey": self.username, "secretKey": self.password}],
            "actions": ["Admin", "Read", "Write", "List"],
        }
        self.config_file.write_text(json.dumps({"identities": [identity]}))
        (self.directory / "rclone.conf").write_text(
            f"[offsite]\ntype = s3\nprovider = Other\nendpoint = {self.url}\n"
            f"access_key_id = {self.username}\nsecret_access_key = {self.password}\n"
        )

    def command(self):
        command = ["weed", "server", "-dir=.", f"-ip={HOST}", "-master.telemetry=false"]
        command += ["-master.volumeSizeLimitMB=64", "-volume.max=32", "-volume.minFreeSpace=0"]
        return [*command, "-s3", f"-s3.config={self.config_file}"]

    def rclone(self, *arguments, **options):
        return run(["rclone", "--config", self.directory / "rclone.conf", *arguments], **options)

    def list(self, remote):
        return sorted(self.rclone("lsf", remote).split())


class Postgres(ServerProcess):
    """PostgreSQL with a superuser that logs in with SCRAM. `port` works with and without TLS."""

    # A fast shutdown, which does not wait for clients to disconnect.
    STOP_SIGNAL = signal.SIGINT
    # An immediate shutdown needs crash recovery too, but unlike SIGKILL leaves no backends behind.
    KILL_SIGNAL = signal.SIGQUIT
    READY_TEXT = b"ready to accept connections"

    def __init__(self, pki, settings=None):
        super().__init__(pki, settings)
        self.url = f"postgresql://{self.username}:{self.password}@{HOST}:{self.port}/postgres"
        # Debian keeps the server's programs off the PATH.
        self.programs = Path(run(["pg_config", "--bindir"]).strip())

    def prepare(self):
        (self.directory / "password").write_text(self.password)
        settings = {
            "listen_addresses": HOST,
            "port": self.port,
            "unix_socket_directories": "",
            "timezone": "UTC",
            "ssl": "on",
            "ssl_cert_file": shutil.copy(self.pki.server_cert, self.directory),
            "ssl_key_file": shutil.copy(self.pki.server_key, self.directory),
            **self.extra_settings,
        }
        self.drop_root()
        initdb = [self.programs / "initdb", "data", "--no-sync", "--no-locale", "--encoding=UTF8"]
        initdb += ["--auth=scram-sha-256", "--username", self.username, "--pwfile=password"]
        run(self.wrapper + initdb, cwd=self.directory)
        self.config_file = self.directory / "data/postgresql.conf"
        with self.config_file.open("a") as config:
            config.writelines(f"{key} = '{value}'\n" for key, value in settings.items())

    def command(self):
        return [self.programs / "postgres", "-D", "data"]

    def query(self, sql):
        """Returns the rows as lists of strings. NULL is the empty string."""
        command = [self.programs / "psql", "--no-psqlrc", "--quiet", "--csv", "--tuples-only"]
        output = run([*command, "--set=ON_ERROR_STOP=1", self.url], input=sql)
        csv.field_size_limit(sys.maxsize)
        return [row or [""] for row in csv.reader(io.StringIO(output))]


class PgBouncer(ServerProcess):
    """PgBouncer in transaction mode, with fewer sessions than it has clients."""

    READY_TEXT = b"process up"

    def __init__(self, postgres, settings=None):
        super().__init__(postgres.pki, settings)
        self.postgres = postgres
        self.password = postgres.password
        self.url = f"postgresql://{self.username}:{self.password}@{HOST}:{self.port}/postgres"

    def prepare(self):
        (self.directory / "users").write_text(f'"{self.username}" "{self.password}"\n')
        settings = {
            "listen_addr": HOST,
            "listen_port": self.port,
            "unix_socket_dir": "",
            "auth_type": "scram-sha-256",
            "auth_file": "users",
            "pool_mode": "transaction",
            "default_pool_size": 2,
            "server_round_robin": 1,
            "server_login_retry": 1,
            **self.extra_settings,
        }
        lines = ["[databases]", f"postgres = host={HOST} port={self.postgres.port}", "[pgbouncer]"]
        lines += [f"{key} = {value}" for key, value in settings.items()]
        self.config_file.write_text("\n".join(lines) + "\n")
        self.drop_root()

    def command(self):
        return ["pgbouncer", self.config_file]


class InfluxDb(ServerProcess):
    """InfluxDB 1, with the database `iot`."""

    READY_TEXT = b"Listening for signals"

    def __init__(self, port=None):
        super().__init__(pki=None)
        self.port = port or self.port
        self.url = f"http://{HOST}:{self.port}"
        self.write_url = f"{self.url}/write?db=iot"

    def prepare(self):
        self.config_file.write_text(
            f'reporting-enabled = false\nbind-address = "{HOST}:{free_port()}"\n'
            '[meta]\ndir = "meta"\n[data]\ndir = "data"\nwal-dir = "wal"\n'
            f'[monitor]\nstore-enabled = false\n[http]\nbind-address = "{HOST}:{self.port}"\n'
        )

    def command(self):
        return ["influxd", "-config", self.config_file]

    def start(self):
        super().start()
        self.query("CREATE DATABASE iot")

    def query(self, text):
        """Returns the rows of the first series."""
        form = urlencode({"db": "iot", "q": text}).encode()
        with urlopen(f"{self.url}/query", form, TIMEOUT_SECONDS) as response:
            [result] = json.load(response)["results"]
        assert "error" not in result, result
        return result["series"][0]["values"] if "series" in result else []


class Nginx(ServerProcess):
    """Requires a client certificate, and forwards to `upstream`. Below `/echo`, it refuses."""

    def __init__(self, pki, upstream):
        super().__init__(pki)
        self.upstream = upstream
        self.url = f"https://{HOST}:{self.port}"

    def prepare(self):
        modules = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        temporary = " ".join(f"{module}_temp_path {module};" for module in modules)
        self.config_file.write_text(
            "daemon off; master_process off; pid nginx.pid; events {}\n"
            f"http {{ access_log off; {temporary}\n"
            f"server {{ listen {HOST}:{self.port} ssl; ssl_verify_client on;\n"
            f"ssl_certificate {self.pki.server_cert}; ssl_certificate_key {self.pki.server_key};\n"
            f"ssl_client_certificate {self.pki.ca};\n"
            "location /echo { return 400 $uri; }\n"
            f"location / {{ proxy_pass {self.upstream}; }} }} }}\n"
        )

    def command(self):
        return ["nginx", "-p", self.directory, "-c", self.config_file, "-e", "stderr"]

    def is_ready(self, _):
        assert self.process.poll() is None, self.log_tail()
        # nginx writes its PID file once it listens.
        return (self.directory / "nginx.pid").exists()


def java(*arguments):
    """Returns a command with Kafka's class path, tuned for a quick start on few CPUs."""
    return [
        "java",
        "-Xms256m",
        "-Xmx1g",
        "-XX:+UseSerialGC",
        "-XX:TieredStopAtLevel=1",
        "-XX:-UsePerfData",
        "-Djava.net.preferIPv4Stack=true",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
        "-Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info",
        "--class-path",
        f"{os.environ['KAFKA_LIBS']}/*",
        *arguments,
    ]


class Kafka(ServerProcess):
    """One Kafka node in KRaft mode, which does not create topics automatically.

    `port` is plaintext, `tls_port` requires a client certificate, and `sasl_port` is TLS with any
    of `MECHANISMS`.
    """

    READY_TEXT = b"Kafka Server started"
    SCRAM_MECHANISMS = ("SCRAM-SHA-256", "SCRAM-SHA-512")
    MECHANISMS = ("PLAIN", *SCRAM_MECHANISMS)

    def __init__(self, pki, settings=None):
        super().__init__(pki, settings)
        self.tls_port = free_port()
        self.sasl_port = free_port()
        self.controller_port = free_port()
        self.cluster_id = secrets.token_urlsafe(16)
        self.bootstrap = f"{HOST}:{self.port}"
        self.client_config = {"bootstrap.servers": self.bootstrap, "log_level": 3}
        self.keystore = self.directory / "keystore.pem"

    def settings(self):
        ports = {
            "PLAINTEXT": self.port,
            "SSL": self.tls_port,
            "SASL_SSL": self.sasl_port,
            "CONTROLLER": self.controller_port,
        }
        plain = "org.apache.kafka.common.security.plain.PlainLoginModule required"
        scram = "org.apache.kafka.common.security.scram.ScramLoginModule required"
        user = f'user_{self.username}="{self.password}"'
        return {
            "node.id": 1,
            "process.roles": "broker,controller",
            "controller.quorum.voters": f"1@{HOST}:{self.controller_port}",
            "controller.listener.names": "CONTROLLER",
            "listeners": ",".join(f"{name}://{HOST}:{port}" for name, port in ports.items()),
            "listener.security.protocol.map": (
                "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT"
            ),
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": self.keystore,
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.pki.ca,
            "listener.name.ssl.ssl.client.auth": "required",
            "sasl.enabled.mechanisms": ",".join(self.MECHANISMS),
            "listener.name.sasl_ssl.plain.sasl.jaas.config": f"{plain} {user};",
            "listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config": f"{scram};",
            "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": f"{scram};",
            "log.dirs": self.directory / "data",
            "log.cleaner.dedupe.buffer.size": 4 << 20,
            "auto.create.topics.enable": "false",
            "group.initial.rebalance.delay.ms": 0,
            "offsets.topic.num.partitions": 1,
            "offsets.topic.replication.factor": 1,
            "transaction.state.log.num.partitions": 1,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.min.isr": 1,
            "num.network.threads": 1,
            "num.io.threads": 2,
            **self.extra_settings,
        }

    def prepare(self):
        self.keystore.write_text(self.pki.server_key.read_text() + self.pki.server_cert.read_text())
        with self.config_file.open("w") as config:
            config.writelines(f"{key}={value}\n" for key, value in self.settings().items())
        command = java("kafka.tools.StorageTool", "format", "--config", self.config_file)
        command.append(f"--cluster-id={self.cluster_id}")
        credentials = f"[name={self.username},password={self.password}]"
        for mechanism in self.SCRAM_MECHANISMS:
            command += ["--add-scram", f"{mechanism}={credentials}"]
        run(command)

    def command(self):
        # Compression codecs unpack native libraries, which a killed JVM does not delete.
        return java(f"-Djava.io.tmpdir={self.directory}", "kafka.Kafka", self.config_file)

    def second_broker(self):
        """Returns a broker for this node's cluster, which a `with` block starts."""
        broker = Kafka(self.pki)
        broker.cluster_id = self.cluster_id
        broker.extra_settings = {
            "node.id": 2,
            "process.roles": "broker",
            "controller.quorum.voters": self.settings()["controller.quorum.voters"],
            "listeners": f"PLAINTEXT://{broker.bootstrap}",
        }
        return broker

    def create_topic(self, name, partitions=1, config=None):
        """Returns when all partitions serve requests."""
        admin = AdminClient(self.client_config)
        topic = NewTopic(name, partitions, replication_factor=1, config=config or {})
        admin.create_topics([topic])[name].result(TIMEOUT_SECONDS)
        wait_until(f"topic {name} is available", lambda: self.is_available(name))

    def delete_topic(self, name):
        admin = AdminClient(self.client_config)
        admin.delete_topics([name])[name].result(TIMEOUT_SECONDS)
        wait_until(f"topic {name} is gone", lambda: not self.is_available(name))

    def is_available(self, topic):
        try:
            self.count(topic)
        except KafkaException:
            return False
        return True

    def consumer(self):
        config = {"group.id": "fixture", "enable.auto.commit": False, "enable.partition.eof": True}
        return closing(Consumer(self.client_config | config))

    @staticmethod
    def partitions(consumer, topic):
        metadata = consumer.list_topics(topic, TIMEOUT_SECONDS).topics[topic]
        if metadata.error:
            raise KafkaException(metadata.error)
        return [TopicPartition(topic, index, OFFSET_BEGINNING) for index in metadata.partitions]

    def count(self, topic):
        """Counts offsets, so transaction markers and compacted records are included."""
        total = 0
        with self.consumer() as consumer:
            for partition in self.partitions(consumer, topic):
                low, high = consumer.get_watermark_offsets(partition, TIMEOUT_SECONDS)
                total += high - low
        return total

    def read(self, topic):
        """Yields each record as a `confluent_kafka.Message`, in order within its partition."""
        with self.consumer() as consumer:
            partitions = self.partitions(consumer, topic)
            consumer.assign(partitions)
            finished = set()
            while len(finished) < len(partitions):
                message = consumer.poll(TIMEOUT_SECONDS)
                if message is None:
                    raise TimeoutError(f"timed out reading topic {topic}")
                if message.error() is None:
                    yield message
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    finished.add(message.partition())
                else:
                    raise KafkaException(message.error())

    def produce(self, topic, records, config=None):
        """Returns when all records are acknowledged. `config` holds librdkafka properties.

        A record is a dict with any of `value`, `key`, `headers`, `partition` and `timestamp`.
        """
        errors = []
        defaults = {
            "enable.idempotence": True,
            "partitioner": "murmur2_random",
            "message.timeout.ms": TIMEOUT_SECONDS * 1000,
        }

        def on_delivery(error, _message):
            if error:
                errors.append(error)

        producer = Producer(self.client_config | defaults | (config or {}))
        for record in records:
            try:
                producer.produce(topic, on_delivery=on_delivery, **record)
            except BufferError:
                producer.flush()
                producer.produce(topic, on_delivery=on_delivery, **record)
        producer.flush()
        if errors:
            raise KafkaException(errors[0])

    @staticmethod
    def java_partitions(keys, partitions):
        """Returns the partition that the Java client picks for each key, given as bytes or str."""
        encoded = [key.encode() if isinstance(key, str) else key for key in keys]
        command = java(Path(__file__).with_name("Partitions.java"), str(partitions))
        output = run(command, input="".join(f"{key.hex()}\n" for key in encoded))
        return [int(line) for line in output.splitlines()]


class Mosquitto(ServerProcess):
    """mosquitto with unlimited queues, which `stop` saves and `kill` does not.

    `port` is anonymous, `password_port` requires the password, and `tls_port` a client certificate.
    """

    READY_TEXT = b" running\n"

    def __init__(self, pki, settings=None):
        super().__init__(pki, settings)
        self.password_port = free_port()
        self.tls_port = free_port()

    @property
    def url(self):
        return f"mqtt://{HOST}:{self.port}"

    def prepare(self):
        passwords = self.directory / "passwords"
        run(["mosquitto_passwd", "-c", "-b", passwords, self.username, self.password])
        settings = {
            "per_listener_settings": "true",
            # Keeps the current user: a change would clear the parent-death signal.
            "user": "root",
            "persistence": "true",
            "persistence_location": f"{self.directory}/",
            "max_queued_messages": 0,
            "set_tcp_nodelay": "true",
            **self.extra_settings,
        }
        lines = [f"{key} {value}" for key, value in settings.items()]
        lines += [f"listener {self.port} {HOST}", "allow_anonymous true"]
        lines += [f"listener {self.password_port} {HOST}", f"password_file {passwords}"]
        lines += [
            f"listener {self.tls_port} {HOST}",
            f"cafile {self.pki.ca}",
            f"certfile {self.pki.server_cert}",
            f"keyfile {self.pki.server_key}",
            "require_certificate true",
            "use_identity_as_username true",
        ]
        self.config_file.write_text("\n".join(lines) + "\n")

    def command(self):
        return ["mosquitto", "-c", self.config_file]


@dataclass(slots=True)
class Request:
    method: str
    path: str
    # Names are in lower case.
    headers: dict
    body: bytes
    # The `time.monotonic()` at which the body was complete.
    time: float
    # None until `respond` has returned.
    status: int | None = None


class WebhookHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        # Tests break connections and fail TLS handshakes on purpose.
        with suppress(ConnectionError, ssl.SSLError):
            super().handle()

    def do_POST(self):
        if "transfer-encoding" in self.headers:
            self.send_error(411)
            return
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionAbortedError
        headers = {name.lower(): value for name, value in self.headers.items()}
        request = Request(self.command, self.path, headers, body, time.monotonic())
        webhook = self.server.webhook
        webhook.requests.append(request)
        request.status, response_headers = webhook.respond(request)
        self.send_response_only(request.status)
        for name, value in response_headers.items():
            self.send_header(name, value)
        self.send_header("Content-Length", 0)
        self.end_headers()

    do_GET = do_HEAD = do_OPTIONS = do_PUT = do_PATCH = do_DELETE = do_POST


class WebhookListener(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = socket.SOMAXCONN

    def __init__(self, webhook):
        self.webhook = webhook
        self.connections = set()
        super().__init__((HOST, webhook.port), WebhookHandler)

    def get_request(self):
        connection, address = super().get_request()
        if self.webhook.tls:
            # The handshake happens at the first read, on the connection's own thread.
            connection = self.webhook.tls.wrap_socket(
                connection, server_side=True, do_handshake_on_connect=False
            )
        self.connections.add(connection)
        return connection, address

    def close_request(self, request):
        self.connections.discard(request)
        super().close_request(request)

    def server_close(self):
        super().server_close()
        for connection in self.connections.copy():
            # `SSLSocket.shutdown` would drop the TLS state while the handler still uses it.
            with suppress(OSError):
                socket.socket.shutdown(connection, socket.SHUT_RDWR)


class Webhook:
    """An HTTP/1.1 server in this process that records `requests`. It uses TLS if given a `Pki`.

    Replace `respond(request) -> (status, headers)` at any time. It runs on the connection's thread.
    """

    def __init__(self, pki=None, require_client_cert=False):
        self.port = free_port()
        scheme = "https" if pki else "http"
        self.url = f"{scheme}://{HOST}:{self.port}"
        self.requests = []
        self.respond = lambda _request: (200, {})
        self.listener = None
        self.tls = None
        if pki:
            self.tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=pki.ca)
            self.tls.load_cert_chain(pki.server_cert, pki.server_key)
        if require_client_cert:
            self.tls.verify_mode = ssl.CERT_REQUIRED

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stop()

    def start(self):
        self.listener = WebhookListener(self)
        threading.Thread(target=self.listener.serve_forever, args=[0.05], daemon=True).start()

    def stop(self):
        """Also closes open connections, without responding to requests in progress."""
        if self.listener is None:
            return
        self.listener.shutdown()
        self.listener.server_close()
        self.listener = None

    kill = stop

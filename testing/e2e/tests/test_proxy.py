"""A webhook, a JWKS fetch and the HTTP authenticator, through tinyproxy. Needs root.

Each test has its own network namespace. Only the proxy connects from `PROXY_ADDRESS`, so the origin
server can tell which way a request came.
"""

import json
import os
import ssl
import subprocess
import threading
import time
from base64 import b64encode, urlsafe_b64encode
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

import pytest

from quorate_e2e import mqtt
from quorate_e2e.cluster import HOST, local_cluster, wait_until
from quorate_e2e.connectors import Connector
from quorate_e2e.servers import Pki, ServerProcess, run

# Not a loopback address, for which a node would use no proxy.
ORIGIN_ADDRESS = "192.0.2.1"
PROXY_ADDRESS = "192.0.2.2"
PATHS = ["/auth", "/hook", "/jwks"]
SERVER_UNAVAILABLE = "0x88"


class Tinyproxy(ServerProcess):
    READY_TEXT = b"Accepting connections"

    def __init__(self, settings=None):
        super().__init__(pki=None, settings=settings)
        self.url = f"http://{HOST}:{self.port}"

    def prepare(self):
        settings = {"Listen": HOST, "Port": self.port, "Bind": PROXY_ADDRESS, "LogLevel": "Info"}
        settings |= self.extra_settings
        self.config_file.write_text("".join(f"{key} {value}\n" for key, value in settings.items()))

    def command(self):
        return ["tinyproxy", "-d", "-c", self.config_file]


def base64url(data):
    return urlsafe_b64encode(data).rstrip(b"=").decode()


class Issuer:
    """A key set with one Ed25519 key, and a token that it verifies."""

    def __init__(self, directory):
        def openssl(arguments):
            return subprocess.check_output(["openssl", *arguments.split()], cwd=directory)

        openssl("genpkey -algorithm ed25519 -out key")
        public_key = openssl("pkey -in key -pubout -outform DER")[-32:]
        self.key_set = {"keys": [{"kty": "OKP", "crv": "Ed25519", "x": base64url(public_key)}]}
        parts = [{"alg": "EdDSA"}, {"sub": "bob", "exp": int(time.time()) + 86_400}]
        signed = ".".join(base64url(json.dumps(part).encode()) for part in parts)
        (directory / "signed").write_text(signed)
        signature = openssl("pkeyutl -sign -rawin -inkey key -in signed")
        self.token = f"{signed}.{base64url(signature)}"


@dataclass
class Request:
    path: str
    is_proxied: bool
    has_proxy_credentials: bool
    body: dict


class OriginHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        length = int(self.headers.get("content-length", 0))
        request = Request(
            path=self.path,
            is_proxied=self.client_address[0] == PROXY_ADDRESS,
            has_proxy_credentials="proxy-authorization" in self.headers,
            body=json.loads(self.rfile.read(length) or "{}"),
        )
        self.server.requests.append(request)
        responses = {
            "/auth": {"result": "allow" if request.body.get("username") == "alice" else "deny"},
            "/hook": {},
            "/jwks": self.server.issuer.key_set,
        }
        body = json.dumps(responses[self.path]).encode()
        self.send_response_only(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST


class Origin(ThreadingTCPServer):
    """The server behind the proxy, for all of `PATHS`."""

    daemon_threads = True

    def __init__(self, address, tls, issuer):
        super().__init__((address, 0), OriginHandler)
        self.tls = tls
        self.issuer = issuer
        self.requests = []
        self.url = f"{'https' if tls else 'http'}://{address}:{self.server_address[1]}"

    def finish_request(self, connection, address):
        # Tests kill nodes and fail TLS handshakes on purpose.
        with suppress(ConnectionError, ssl.SSLError):
            if self.tls:
                connection = self.tls.wrap_socket(connection, server_side=True)
            with connection:
                super().finish_request(connection, address)

    def payloads(self):
        return [request.body["payload"] for request in self.requests if request.path == "/hook"]


@pytest.fixture(autouse=True)
def isolated(private_network, monkeypatch):
    """Moves the test into a new network namespace, without inherited proxy variables."""
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    for address in (ORIGIN_ADDRESS, PROXY_ADDRESS):
        run(["ip", "address", "add", f"{address}/32", "dev", "lo"])


@pytest.fixture
def serve(pki, tmp_path, cleanup):
    """Starts an origin server."""

    def serve(scheme="https", address=ORIGIN_ADDRESS, client_cert=ssl.CERT_NONE):
        tls = None
        if scheme == "https":
            tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=pki.ca)
            tls.load_cert_chain(*pki.issue("origin", f"subjectAltName=IP:{address}"))
            tls.verify_mode = client_cert
        origin = cleanup.enter_context(Origin(address, tls, Issuer(tmp_path)))
        threading.Thread(target=origin.serve_forever, args=[0.05], daemon=True).start()
        cleanup.callback(origin.shutdown)
        return origin

    return serve


class Deployment:
    """A node whose webhook and authenticators all call `origin`."""

    def __init__(self, node, sink, origin):
        self.node = node
        self.sink = sink
        self.origin = origin

    def publish(self, user, payload):
        with mqtt.connect(self.node, "device", user=user) as client:
            client.publish("readings", payload)

    def assert_works(self, *, is_proxied):
        self.publish("alice", b"by password")
        self.publish(self.origin.issuer.token, b"by token")
        with pytest.raises(mqtt.Refused, match="0x86"):
            self.publish("mallory", b"denied")
        self.sink.wait_drained()
        assert self.origin.payloads() == ["by password", "by token"]
        routes = {(request.path, request.is_proxied) for request in self.origin.requests}
        assert sorted(routes) == [(path, is_proxied) for path in PATHS]
        assert not any(request.has_proxy_credentials for request in self.origin.requests)

    def assert_unreachable(self, proxy, reason=""):
        """All three calls fail, with errors that name the proxy and the reason."""

        def explains(text):
            return f"{self.origin.url} through the proxy {proxy.url}" in text and reason in text

        def has_logged(key):
            lines = self.node.log_file.read_text().splitlines()
            return any("WARN" in line and key in line and explains(line) for line in lines)

        for user in ("alice", self.origin.issuer.token):
            with pytest.raises(mqtt.Refused, match=SERVER_UNAVAILABLE):
                self.publish(user, b"refused")
        wait_until("both log why", lambda: has_logged("auth.http") and has_logged("auth.jwt"), 30)
        self.publish("local", b"kept")
        self.sink.wait_until("shows why", lambda: explains(json.dumps(self.sink.worker())))
        assert self.sink.lag() == 1
        assert self.origin.requests == []

    def assert_hides(self, credentials):
        output = self.node.log_file.read_text() + json.dumps(self.sink.run("show"))
        assert credentials.partition(":")[2] not in output
        assert b64encode(credentials.encode()).decode() not in output


@contextmanager
def deploy(binary, origin, variables, **tls_files):
    """`variables` are the node's environment. `tls_files` are `ca`, `cert` and `key`."""
    settings = [
        f"auth.http.url={origin.url}/auth",
        f"auth.jwt.jwks_url={origin.url}/jwks",
        "auth.jwt.from=username",
        "listeners.tcp.default.authenticators=jwt,password,http",
        "log.level=debug",
    ]
    for name, path in tls_files.items():
        settings += [f"auth.http.{name}={path}", f"auth.jwt.{name}={path}"]
    with local_cluster(binary, cores=1, replicants=0, overrides=settings) as cluster:
        cluster.start(wrapper=["env", *(f"{name}={value}" for name, value in variables.items())])
        [node] = cluster.nodes
        # This user can publish while the origin is unreachable.
        run(node.command("user", "add", "local", "--password-stdin"), input=mqtt.PASSWORD)
        options = {f"tls_{name}": path for name, path in tls_files.items()}
        options |= {"topic": "readings", "no_test": True, "max_backoff": "200ms"}
        sink = Connector.create(node, "sink", "hook", f"{origin.url}/hook", **options)
        yield Deployment(node, sink, origin)


@pytest.fixture
def proxy():
    with Tinyproxy() as proxy:
        yield proxy


@pytest.fixture
def guarded_proxy():
    with Tinyproxy({"BasicAuth": "node right-password"}) as proxy:
        yield proxy


def test_https_with_a_private_ca(binary, serve, proxy, pki):
    with deploy(binary, serve(), {"HTTPS_PROXY": proxy.url}, ca=pki.ca) as deployment:
        deployment.assert_works(is_proxied=True)


def test_plain_http_needs_no_tunnel(binary, serve, cleanup):
    proxy = cleanup.enter_context(Tinyproxy({"ConnectPort": 443}))
    with deploy(binary, serve("http"), {"HTTP_PROXY": proxy.url}) as deployment:
        deployment.assert_works(is_proxied=True)


def test_client_certificate(binary, serve, proxy, pki):
    origin = serve(client_cert=ssl.CERT_REQUIRED)
    variables = {"HTTPS_PROXY": proxy.url}
    with deploy(binary, origin, variables, ca=pki.ca) as deployment:
        deployment.assert_unreachable(proxy)
    files = {"ca": pki.ca, "cert": pki.client_cert, "key": pki.client_key}
    with deploy(binary, origin, variables, **files) as deployment:
        deployment.assert_works(is_proxied=True)


def test_server_of_another_ca_is_refused(binary, serve, proxy):
    variables = {"HTTPS_PROXY": proxy.url}
    with Pki() as other, deploy(binary, serve(), variables, ca=other.ca) as deployment:
        deployment.assert_unreachable(proxy, "certificate")


def test_proxy_credentials(binary, serve, guarded_proxy, pki):
    url = guarded_proxy.url.replace("//", "//node:right%2Dpassword@")
    with deploy(binary, serve(), {"https_proxy": url}, ca=pki.ca) as deployment:
        deployment.assert_works(is_proxied=True)
        deployment.assert_hides("node:right-password")
        deployment.assert_hides("node:right%2Dpassword")


def test_refusal_by_the_proxy_is_an_outage_and_loses_nothing(binary, serve, guarded_proxy):
    origin = serve("http")
    url = guarded_proxy.url.replace("//", "//node:next-password@")
    with deploy(binary, origin, {"http_proxy": url}) as deployment:
        deployment.assert_unreachable(guarded_proxy, "the proxy responded with 40")
        deployment.assert_hides("node:next-password")

        guarded_proxy.kill()
        guarded_proxy.extra_settings["BasicAuth"] = "node next-password"
        guarded_proxy.prepare()
        guarded_proxy.start()
        deployment.publish("alice", b"later")
        deployment.sink.wait_drained()
        assert sorted(origin.payloads()) == ["kept", "later"]
        assert all(request.is_proxied for request in origin.requests)


@pytest.mark.parametrize(
    ("address", "no_proxy"), [(ORIGIN_ADDRESS, "example.com,192.0.2.0/24"), (HOST, "")]
)
def test_listed_and_loopback_hosts_bypass_the_proxy(binary, serve, proxy, pki, address, no_proxy):
    variables = {"HTTPS_PROXY": proxy.url, "NO_PROXY": no_proxy}
    with deploy(binary, serve(address=address), variables, ca=pki.ca) as deployment:
        deployment.assert_works(is_proxied=False)

"""Clients on the TLS libraries of small devices. Their sources are in `tls_clients`."""

import select
import socket
import struct
import subprocess

import pytest

from quorate_e2e import ROOT
from quorate_e2e.cluster import HOST, free_port, local_cluster
from quorate_e2e.network import network_namespace

SOURCES = ROOT / "testing/e2e/tls_clients"
LIBRARIES = {
    "bearssl": ["-lbearssl"],
    "mbedtls": ["-lmbedtls", "-lmbedx509", "-lmbedcrypto"],
    "wolfssl": ["-lwolfssl"],
}
TIMEOUT = 60
RECORD_HEADER = struct.Struct(">BHH")
APPLICATION_DATA = 23
# The explicit nonce and the tag of AES-GCM in TLS 1.2. Other ciphers add less.
MAX_RECORD_OVERHEAD = 24
V1_IDENTITY = ["-c", "device.der", "-k", "device.key"]


class ClientFailed(Exception):
    """Has the client's output."""


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    """Has the clients and the certificates. With RSA, a certificate exceeds a small record."""
    directory = tmp_path_factory.mktemp("tls-stacks")
    for name, libraries in LIBRARIES.items():
        sources = [SOURCES / "main.c", SOURCES / f"{name}.c"]
        options = ["-std=c23", "-Wall", "-Wextra", "-Werror"]
        command = ["cc", *options, "-o", name, *sources, *libraries]
        subprocess.run(command, cwd=directory, check=True)

    def openssl(arguments):
        command = ["openssl", *arguments.split()]
        return subprocess.check_output(command, cwd=directory, text=True)

    request = "req -newkey rsa:2048 -nodes"
    sign = "x509 -req -CA ca.pem -CAkey ca.key"
    openssl(f"{request} -x509 -subj /CN=ca -keyout ca.key -out ca.pem")
    openssl("x509 -in ca.pem -outform der -out ca.der")
    (directory / "server.ext").write_text("subjectAltName=DNS:localhost\n")
    openssl(f"{request} -subj /CN=localhost -keyout server.key -out server.csr")
    openssl(f"{sign} -in server.csr -extfile server.ext -out server.pem")
    # As in mosquitto's manual, without extensions.
    openssl(f"{request} -subj /CN=device -keyout device.pem -out device.csr")
    openssl(f"{sign} -in device.csr -outform der -out device.der")
    openssl("rsa -in device.pem -outform der -out device.key")
    assert "Version: 1 " in openssl("x509 -in device.der -inform der -noout -text")
    return directory


@pytest.fixture(scope="module")
def ports(binary, directory):
    """The port of each listener of a running node."""
    listeners = {
        "default": {},
        "small": {"max_record_size": "1KB"},
        "own_alpn": {"alpn": "mqtt,fleet"},
        "any_alpn": {"alpn": ""},
        "v3_only": {"client_ca": directory / "ca.pem"},
        "v1": {"client_ca": directory / "ca.pem", "allow_v1_certificates": "true"},
    }
    with network_namespace(), local_cluster(binary, cores=1, replicants=0) as cluster:
        [node] = cluster.nodes
        ports = {name: free_port() for name in listeners}
        for name, settings in listeners.items():
            settings["bind"] = f"{HOST}:{ports[name]}"
            settings["cert"] = directory / "server.pem"
            settings["key"] = directory / "server.key"
            for key, value in settings.items():
                node.extra_settings[f"listeners.tls.{name}.{key}"] = value
        cluster.start()
        yield ports


def relay(client, broker):
    """Returns what the broker has sent, once either side has closed."""
    sent = bytearray()
    while readable := select.select([client, broker], [], [], TIMEOUT)[0]:
        source = readable[0]
        try:
            data = source.recv(65536)
            (broker if source is client else client).sendall(data)
        except ConnectionError:
            return sent
        if not data:
            return sent
        if source is broker:
            sent += data
    raise TimeoutError("the client and the broker wait for each other")


def encrypted_record_sizes(stream):
    offset = 0
    while offset + RECORD_HEADER.size <= len(stream):
        kind, _, length = RECORD_HEADER.unpack_from(stream, offset)
        if kind == APPLICATION_DATA:
            yield length
        offset += RECORD_HEADER.size + length


@pytest.fixture(params=["bearssl-12", "mbedtls-12", "wolfssl-12", "wolfssl-13"])
def echo(request, directory, ports, cleanup):
    """Has a client send itself a message, and returns the size of the largest record it got."""
    program, version = request.param.split("-")
    server = cleanup.enter_context(socket.create_server((HOST, 0)))
    server.settimeout(TIMEOUT)
    port = str(server.getsockname()[1])

    def run(listener, *options):
        command = [directory / program, "-v", version, *options, "ca.der", port]
        process = subprocess.Popen(command, cwd=directory, stderr=subprocess.PIPE, text=True)
        cleanup.callback(process.kill)
        client, _ = server.accept()
        with client, socket.create_connection((HOST, ports[listener])) as broker:
            stream = relay(client, broker)
        _, errors = process.communicate(timeout=TIMEOUT)
        if process.returncode != 0:
            raise ClientFailed(errors)
        return max(encrypted_record_sizes(stream))

    return run


def test_client_works_at_default_settings(echo):
    assert echo("default") > 16384


@pytest.mark.parametrize(
    ("listener", "fragment_code", "limit"),
    [
        ("default", 1, 512),
        ("default", 4, 4096),
        ("small", 0, 1024),
        ("small", 1, 512),
        ("small", 4, 1024),
    ],
)
def test_records_fit_the_client_and_the_listener(echo, listener, fragment_code, limit):
    assert limit < echo(listener, "-f", str(fragment_code)) <= limit + MAX_RECORD_OVERHEAD


def test_listener_chooses_its_alpn_names(echo):
    echo("default", "-a", "mqtt")
    with pytest.raises(ClientFailed):
        echo("default", "-a", "fleet")
    echo("own_alpn", "-a", "fleet")
    echo("any_alpn", "-a", "fleet")


def test_v1_certificate_needs_the_option(echo):
    with pytest.raises(ClientFailed):
        echo("v3_only", *V1_IDENTITY)
    echo("v1", *V1_IDENTITY)
    echo("v1", "-f", "1", *V1_IDENTITY)

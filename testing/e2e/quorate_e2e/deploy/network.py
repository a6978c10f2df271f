"""A virtual LAN: one Linux network namespace per host, connected by a bridge."""

import ctypes
import os
import shutil
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from quorate_e2e.deploy.util import run, try_run


class Network:
    def __init__(self, cleanup, prefix):
        """`prefix` is the first three octets of a /24 subnet, such as "10.98.0"."""
        # `cleanup` is an `ExitStack`, which removes the namespaces when it closes.
        self.cleanup, self.prefix, self.host_count = cleanup, prefix, 0
        self.add_namespace("switch")
        self.ip("switch", "link add lan type bridge", "link set lan up")

    def namespace(self, host):
        """Returns the name of the host's namespace. The PID keeps concurrent runs apart."""
        return f"q{os.getpid()}-{host}"

    def add_namespace(self, host):
        run("ip", "netns", "add", self.namespace(host))
        self.cleanup.callback(self.remove_host, host)

    def add_host(self, host):
        """Creates a host attached to the bridge and returns its IP address."""
        self.host_count += 1
        address, link = f"{self.prefix}.{self.host_count}", f"v{self.host_count}"
        self.add_namespace(host)
        self.ip(
            "switch",
            f"link add {link} type veth peer name eth0 netns {self.namespace(host)}",
            f"link set {link} master lan up",
        )
        self.ip(host, f"addr add {address}/24 dev eth0", "link set lo up", "link set eth0 up")
        return address

    def ip(self, host, *commands):
        """Runs `ip` subcommands in the host's namespace."""
        for command in commands:
            run("ip", "-n", self.namespace(host), *command.split())

    def write_etc_file(self, host, name, text):
        """Writes a file that `ip netns exec` mounts over /etc/`name` for the host's processes."""
        etc = Path("/etc/netns") / self.namespace(host)
        etc.mkdir(parents=True, exist_ok=True)
        (etc / name).write_text(text)

    def exec_command(self, host, *command):
        """Returns the command line that runs `command` in the host's namespace."""
        return ["ip", "netns", "exec", self.namespace(host), *command]

    def connect(self, host, address, port):
        """Opens a TCP connection from `host`. Raises OSError if that fails."""

        def connect_in_namespace():
            with open(f"/run/netns/{self.namespace(host)}") as namespace:
                assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0, "setns failed"
            return socket.create_connection((address, port), timeout=10)

        # setns moves only the calling thread, and a socket stays in the namespace of its creation.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(connect_in_namespace).result()

    def remove_host(self, host):
        try_run("ip", "netns", "delete", self.namespace(host))
        shutil.rmtree(Path("/etc/netns") / self.namespace(host), ignore_errors=True)

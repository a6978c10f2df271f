"""Runs a single-container pod with runc, in its own network namespace."""

import json
import re

from quorate_e2e.deploy.client import Client
from quorate_e2e.deploy.control_plane import HOST
from quorate_e2e.deploy.util import DEPLOY, spawn, stop_process, try_run
from quorate_e2e.deploy.volumes import Volumes

BINARY_PATH = "/usr/local/bin/quorate"
# The real image contains only a static binary. The binary under test is dynamically linked, so
# the host's library directories are mounted into the container. Maps symlink to target.
LIBRARY_DIRS = {"lib": "usr/lib", "lib64": "usr/lib64"}


class Pod:
    # `kubelet` is the fake kubelet that runs the pod, and `pod` the Pod object from the API server.
    # `host` is a unique name for the pod's host on the test network.
    def __init__(self, kubelet, pod, host):
        self.kubelet, self.control_plane, self.host = kubelet, kubelet.control_plane, host
        self.name, self.spec = pod["metadata"]["name"], pod["spec"]
        [self.container] = self.spec["containers"]
        self.workdir = kubelet.workdir / host
        self.log = self.workdir / "log"
        self.process = self.address = self.was_ready = None

    def start(self):
        network = self.control_plane.network
        self.address = network.add_host(self.host)
        # Route service IPs, such as the API server's, to the control plane host.
        network.ip(self.host, f"route add default via {self.control_plane.address}")
        self.workdir.mkdir()
        (self.workdir / "config.json").write_text(json.dumps(self.oci_spec()))
        container = network.namespace(self.host)
        # If `runc run` has to be killed, the container keeps running and must be deleted.
        self.kubelet.cleanup.callback(try_run, "runc", "delete", "--force", container)
        command = ["runc", "run", "--bundle", self.workdir, container]
        self.process = spawn(self.kubelet.cleanup, self.log, command)
        self.report_status()

    def oci_spec(self):
        """Creates the root directory and returns the OCI runtime configuration for runc."""
        pod_security = self.spec["securityContext"]
        container_security = self.container["securityContext"]
        assert container_security["capabilities"] == {"drop": ["ALL"]}
        image, root = read_dockerfile(), self.workdir / "root"
        root.mkdir()
        for link, target in LIBRARY_DIRS.items():
            (root / link).symlink_to(target)
        netns = f"/run/netns/{self.control_plane.network.namespace(self.host)}"
        return {
            "ociVersion": "1.0.0",
            "hostname": self.name,
            "root": {"path": str(root), "readonly": container_security["readOnlyRootFilesystem"]},
            "process": {
                "args": image["ENTRYPOINT"] + image["CMD"],
                "env": [f"{name}={value}" for name, value in self.environment(image).items()],
                "cwd": "/",
                "user": {
                    "uid": pod_security["runAsUser"],
                    "gid": pod_security["runAsGroup"],
                    "additionalGids": [pod_security["fsGroup"]],
                },
                "capabilities": {},
                "noNewPrivileges": not container_security["allowPrivilegeEscalation"],
            },
            "mounts": self.mounts(),
            "linux": {
                "namespaces": [
                    {"type": "mount"},
                    {"type": "pid"},
                    {"type": "ipc"},
                    {"type": "uts"},
                    {"type": "network", "path": netns},
                ]
            },
        }

    def environment(self, image):
        """Merges the image's and the pod's variables, resolving `$(VAR)` and `fieldRef`."""
        fields = {
            "metadata.name": self.name,
            "metadata.namespace": "default",
            "status.podIP": self.address,
        }
        env = dict(image["ENV"])
        for variable in self.container["env"]:
            if "value" in variable:
                value = re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], variable["value"])
            else:
                value = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            env[variable["name"]] = value
        return env

    def mounts(self):
        resolv = self.workdir / "resolv.conf"
        resolv.write_text(
            f"nameserver {self.control_plane.address}\n"
            "search default.svc.cluster.local svc.cluster.local cluster.local\n"
            "options ndots:5\n"
        )
        mounts = [
            {"destination": "/proc", "type": "proc", "source": "proc"},
            {"destination": "/dev", "type": "tmpfs", "source": "tmpfs"},
            *(bind_mount(f"/{path}", f"/{path}") for path in LIBRARY_DIRS.values()),
            bind_mount(self.kubelet.binary, BINARY_PATH),
            bind_mount(resolv, "/etc/resolv.conf"),
        ]
        volumes = Volumes(self)
        for mount in self.container["volumeMounts"]:
            assert "subPath" not in mount, "the kubelet does not update subPath mounts"
            mode = "ro" if mount.get("readOnly") else "rw"
            mounts.append(bind_mount(volumes.prepare(mount["name"]), mount["mountPath"], mode))
        return mounts

    def update_secrets(self):
        """Rewrites the Secret volumes, as the kubelet does periodically."""
        for volume in self.spec["volumes"]:
            if "secret" in volume:
                Volumes(self).prepare(volume["name"])

    def http_status(self, port_name, path):
        """Requests `path` from another host, as the kubelet does for a probe."""
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        client = Client(self.control_plane.network, HOST)
        return client.http_status(self.address, ports[port_name], path)

    def passes(self, probe_name):
        probe = self.container[probe_name]["httpGet"]
        return self.http_status(probe["port"], probe["path"]) == 200

    def report_status(self):
        """Runs the readiness probe and, if the result changed, updates the pod's status."""
        # The first report is always "not ready", because the container may not exist yet.
        is_ready = self.was_ready is not None and self.passes("readinessProbe")
        if is_ready == self.was_ready:
            return
        self.was_ready = is_ready
        conditions = [
            {"type": kind, "status": str(is_ready)} for kind in ["Ready", "ContainersReady"]
        ]
        status = {
            "status": {
                "phase": "Running",
                "podIP": self.address,
                "podIPs": [{"ip": self.address}],
                "conditions": conditions,
            }
        }
        self.control_plane.kubectl(
            "patch", "pod", self.name, "--subresource=status", f"--patch={json.dumps(status)}"
        )

    def execute(self, *command, **options):
        container = self.control_plane.network.namespace(self.host)
        return try_run("runc", "exec", container, *command, **options)

    def stop(self):
        """Runs the preStop hook, which must succeed, then terminates the container."""
        if hook := self.container.get("lifecycle", {}).get("preStop"):
            grace_period = self.spec["terminationGracePeriodSeconds"]
            result = self.execute(*hook["exec"]["command"], timeout=grace_period)
            assert result.returncode == 0, result
        stop_process(self.process)
        self.control_plane.network.remove_host(self.host)


def bind_mount(source, destination, mode="ro"):
    return {
        "type": "bind",
        "source": str(source),
        "destination": destination,
        "options": ["bind", mode],
    }


def read_dockerfile():
    """Returns the image's ENTRYPOINT, CMD and ENV."""
    lines = (DEPLOY / "docker/Dockerfile").read_text().splitlines()
    instructions = dict(line.split(" ", 1) for line in lines if " " in line)
    return {
        "ENTRYPOINT": json.loads(instructions["ENTRYPOINT"]),
        "CMD": json.loads(instructions["CMD"]),
        "ENV": dict(pair.split("=", 1) for pair in instructions["ENV"].split()),
    }

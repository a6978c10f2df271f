"""Runs a pod's init containers and its one container with runc, in its own network namespace."""

import json
import re
import tempfile
from pathlib import Path

from quorate_e2e.deploy.client import Client
from quorate_e2e.deploy.control_plane import HOST
from quorate_e2e.deploy.util import DEPLOY, run, spawn, stop_process, try_run
from quorate_e2e.deploy.volumes import Volumes

BINARY_PATH = "/usr/local/bin/quorate"
CA_BUNDLE = "/etc/ssl/certs/ca-certificates.crt"
# The real image contains only a static binary. The binary under test is dynamically linked, so
# the host's library directories are mounted into the container. Maps symlink to target.
LIBRARY_DIRS = {"lib": "usr/lib", "lib64": "usr/lib64"}
# The host's programs stand in for the image of an init container.
PROGRAM_DIRS = {"bin": "usr/bin"}


class Pod:
    # `kubelet` is the fake kubelet that runs the pod, and `pod` the Pod object from the API server.
    # `host` is a unique name for the pod's host on the test network.
    def __init__(self, kubelet, pod, host):
        self.kubelet, self.control_plane, self.host = kubelet, kubelet.control_plane, host
        self.name, self.spec = pod["metadata"]["name"], pod["spec"]
        self.labels = pod["metadata"]["labels"]
        [self.container] = self.spec["containers"]
        self.workdir = kubelet.workdir / host
        self.log = self.workdir / "log"
        self.process = self.address = self.was_ready = None

    def start(self):
        self.initialize()
        self.process = spawn(self.kubelet.cleanup, self.log, self.runc_command(self.container))
        self.report_status()

    def initialize(self):
        """Connects the pod to the network, and runs its init containers."""
        network = self.control_plane.network
        self.address = network.add_host(self.host)
        # Route service IPs, such as the API server's, to the control plane host.
        network.ip(self.host, f"route add default via {self.control_plane.address}")
        self.workdir.mkdir()
        for container in self.spec.get("initContainers", []):
            run(*self.runc_command(container))

    def runc_command(self, container):
        """Writes the container's bundle, and returns the command that runs it."""
        bundle = Path(tempfile.mkdtemp(prefix="bundle-", dir=self.workdir))
        (bundle / "config.json").write_text(json.dumps(self.oci_spec(container, bundle / "root")))
        name = self.control_plane.network.namespace(self.host)
        # If `runc run` has to be killed, the container keeps running and must be deleted.
        self.kubelet.cleanup.callback(try_run, "runc", "delete", "--force", name)
        return ["runc", "run", "--bundle", bundle, name]

    def oci_spec(self, container, root):
        """Creates the root directory and returns the OCI runtime configuration for runc."""
        pod_security = self.spec["securityContext"]
        container_security = container["securityContext"]
        assert container_security["capabilities"] == {"drop": ["ALL"]}
        if container["name"] == "quorate":
            image = read_dockerfile()
            host_dirs = LIBRARY_DIRS
        else:
            image = {"ENTRYPOINT": container["command"], "CMD": [], "ENV": {"PATH": "/bin"}}
            host_dirs = LIBRARY_DIRS | PROGRAM_DIRS
        root.mkdir()
        for link, target in host_dirs.items():
            (root / link).symlink_to(target)
        environment = self.environment(container, image)
        netns = f"/run/netns/{self.control_plane.network.namespace(self.host)}"
        return {
            "ociVersion": "1.0.0",
            "hostname": self.name,
            "root": {"path": str(root), "readonly": container_security["readOnlyRootFilesystem"]},
            "process": {
                "args": image["ENTRYPOINT"] + container.get("args", image["CMD"]),
                "env": [f"{name}={value}" for name, value in environment.items()],
                "cwd": "/",
                "user": {
                    "uid": pod_security["runAsUser"],
                    "gid": pod_security["runAsGroup"],
                    "additionalGids": [pod_security["fsGroup"]],
                },
                "capabilities": {},
                "noNewPrivileges": not container_security["allowPrivilegeEscalation"],
            },
            "mounts": self.mounts(container, host_dirs),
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

    def environment(self, container, image):
        """Merges the image's and the container's variables, and resolves their references."""
        fields = {
            "metadata.name": self.name,
            "metadata.namespace": "default",
            "spec.nodeName": self.spec["nodeName"],
            "status.podIP": self.address,
        }
        fields |= {f"metadata.labels['{key}']": value for key, value in self.labels.items()}
        env = dict(image["ENV"])
        for source in container.get("envFrom", []):
            env |= self.control_plane.read_secret(source["secretRef"]["name"])
        for variable in container["env"]:
            if "value" in variable:
                value = re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], variable["value"])
            elif reference := variable["valueFrom"].get("secretKeyRef"):
                value = self.control_plane.read_secret(reference["name"])[reference["key"]]
            else:
                value = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            env[variable["name"]] = value
        return env

    def mounts(self, container, host_dirs):
        resolv = self.workdir / "resolv.conf"
        resolv.write_text(
            f"nameserver {self.control_plane.address}\n"
            "search default.svc.cluster.local svc.cluster.local cluster.local\n"
            "options ndots:5\n"
        )
        mounts = [
            {"destination": "/proc", "type": "proc", "source": "proc"},
            {"destination": "/dev", "type": "tmpfs", "source": "tmpfs"},
            *(bind_mount(f"/{path}", f"/{path}") for path in host_dirs.values()),
            bind_mount(self.kubelet.binary, BINARY_PATH),
            bind_mount(CA_BUNDLE, CA_BUNDLE),
            bind_mount(resolv, "/etc/resolv.conf"),
        ]
        volumes = Volumes(self)
        for mount in container["volumeMounts"]:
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

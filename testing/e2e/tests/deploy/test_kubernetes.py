"""Checks that the manifests and the chart form a closed cluster that survives updates.

The control plane is real (control_plane.py); a fake kubelet runs the pods (kubelet.py).
"""

import json
import ssl
from functools import partial

import pytest

from quorate_e2e.deploy.client import DISCONNECT, USE_ANOTHER_SERVER, Client, read_packet
from quorate_e2e.deploy.control_plane import HOST, ControlPlane
from quorate_e2e.deploy.kubelet import ZONES, FakeKubelet
from quorate_e2e.deploy.network import Network
from quorate_e2e.deploy.pod import BINARY_PATH
from quorate_e2e.deploy.util import CHART, DEPLOY, EXAMPLES, run, wait_until
from quorate_e2e.servers import Pki

CORES, REPLICANTS = "statefulset/quorate-core", "deployment/quorate-replicant"
DOMAIN = "quorate-cores.default.svc.cluster.local"


class Kubernetes:
    """A control plane and a kubelet."""

    def __init__(self, binary, workdir, cleanup):
        self.control_plane = ControlPlane(cleanup, Network(cleanup, "10.97.0"), workdir)
        self.control_plane.start()
        self.kubelet = FakeKubelet(cleanup, self.control_plane, binary, workdir)
        self.control_plane.enforce_pod_security()

    def apply_manifests(self):
        self.apply_template("secrets.yaml")
        self.apply_template("access.yaml")
        self.control_plane.kubectl("apply", "-f", DEPLOY / "kubernetes")

    def apply_template(self, template, *options):
        """Applies one template of the chart."""
        rendered = run(
            "helm",
            "template",
            "quorate",
            CHART,
            "--show-only",
            f"templates/{template}",
            *options,
        )
        self.control_plane.kubectl("apply", "-f", "-", input=rendered)

    def replicants(self):
        """Returns the addresses of the replicant pods."""
        pods = self.kubelet.pods.values()
        addresses = [pod.address for pod in pods if pod.name.startswith("quorate-replicant")]
        assert len(addresses) == 3, addresses
        return addresses

    def check_admin_port(self):
        for pod in self.kubelet.pods.values():
            assert pod.passes("livenessProbe"), pod.name
            assert pod.http_status("admin", "/metrics") == 200, pod.name
            assert pod.http_status("admin", "/api/v1/users") == 401, pod.name

    def check_logins(self):
        """Checks that clients must log in, as a user from the CLI or from the chart's values."""
        client, pods = Client(self.control_plane.network, HOST), self.kubelet.pods.values()
        replicants = self.replicants()
        for address in replicants:
            client.expect_refused(address)
        command = ["user", "add", "alice", "--password-stdin"]
        self.pod_command("quorate-core-0", *command, input="wonderland")
        auth = {
            "users": [{"name": "bob", "password": 'a "quoted" <password>'}],
            "rules": [{"permission": "allow", "action": "all", "topic": "a/#", "priority": 10}],
        }
        self.apply_template("access.yaml", "--set-json", f"auth={json.dumps(auth)}")
        for pod in pods:
            pod.update_secrets()
        for address in replicants:
            client.expect_accepted(address, "bob", auth["users"][0]["password"])
            client.expect_accepted(address, "alice", "wonderland")
            client.expect_refused(address, "bob", "wrong")

    def wait_for_cluster(self, workloads=(CORES, REPLICANTS)):
        """Waits for the workloads to roll out and returns the cluster ID."""
        for workload in workloads:
            wait_until(
                f"{workload} is rolled out",
                partial(self.poll_rollout, workload),
                diagnostics=self.diagnostics,
            )
        status = json.loads(self.pod_command("quorate-core-0", "cluster", "status", "--json"))
        print("Kubernetes:", {node["name"]: node["state"] for node in status["nodes"]})
        return status["cluster_id"]

    def poll_rollout(self, workload):
        """Lets the kubelet sync its pods, then returns whether the rollout is complete."""
        self.kubelet.sync_pods()
        resource = self.control_plane.get(workload)
        status, desired = resource["status"], resource["spec"]["replicas"]
        # A Deployment's status does not count the pods that the kubelet has yet to stop.
        pods = self.control_plane.get("pods")["items"]
        return (
            status.get("observedGeneration") == resource["metadata"]["generation"]
            and status.get("updatedReplicas") == status.get("readyReplicas") == desired
            and status.get("replicas") == desired
            and not any("deletionTimestamp" in pod["metadata"] for pod in pods)
        )

    def has_discovered_other_cores(self):
        status = self.pod_command("quorate-core-2", "cluster", "discovery", "status")
        return all(
            f"{name}.{DOMAIN}.:4370  {name}@{name}.{DOMAIN}, member of cluster" in status
            for name in ["quorate-core-0", "quorate-core-1"]
        )

    def pod_command(self, pod_name, *args, **options):
        """Runs `quorate ARGS` in the pod's container and returns its stdout."""
        [pod] = [pod for pod in self.kubelet.pods.values() if pod.name == pod_name]
        result = pod.execute(BINARY_PATH, *args, **options)
        assert result.returncode == 0, result
        return result.stdout

    def diagnostics(self):
        return self.control_plane.kubectl("get", "pods,endpointslices") + self.kubelet.logs()


@pytest.fixture
def kubernetes(binary, workdir, cleanup):
    return Kubernetes(binary, workdir, cleanup)


def test_closed_cluster_survives_rolling_updates(kubernetes):
    kubectl = kubernetes.control_plane.kubectl
    kubernetes.apply_manifests()
    cluster_id = kubernetes.wait_for_cluster()
    kubernetes.check_admin_port()
    kubernetes.check_logins()
    # Changing the discovery settings triggers a rolling update. Every replacement pod gets a
    # new IP address; cores keep their volumes.
    kubectl(
        "set",
        "env",
        CORES,
        "QUORATE_CLUSTER__K8S__ADDRESS_TYPE=hostname",
        "QUORATE_CLUSTER__K8S__SUFFIX=svc.cluster.local.",
    )
    assert kubernetes.wait_for_cluster() == cluster_id, "cluster ID changed after updating cores"
    client = Client(kubernetes.control_plane.network, HOST)
    streams = [
        client.connect(address, "alice", "wonderland") for address in kubernetes.replicants()
    ]
    kubectl(
        "set",
        "env",
        REPLICANTS,
        "QUORATE_CLUSTER__DNS__RECORD_TYPE=srv",
        f"QUORATE_CLUSTER__DNS__NAME=_transport._udp.{DOMAIN}",
    )
    assert kubernetes.wait_for_cluster() == cluster_id, (
        "cluster ID changed after updating replicants"
    )
    # Without the preStop hook, the reason code would be "server shutting down".
    for stream in streams:
        kind, body = read_packet(stream)
        assert (kind, body[0]) == (DISCONNECT, USE_ANOTHER_SERVER), (kind, body)
    wait_until(
        "quorate-core-2 has discovered the other cores by hostname",
        kubernetes.has_discovered_other_cores,
        diagnostics=kubernetes.diagnostics,
    )


def test_three_pods_with_tls_zones_and_a_sink(kubernetes, pki):
    control_plane = kubernetes.control_plane
    pods = kubernetes.kubelet.pods.values()
    client = Client(control_plane.network, HOST)
    command = partial(kubernetes.pod_command, "quorate-core-0")

    def write_certificate(pki):
        files = {"tls.crt": pki.server_cert.read_text(), "tls.key": pki.server_key.read_text()}
        control_plane.write_secret("mqtt-tls", files)

    def is_trusted(pod, ca):
        try:
            client.open(pod.address, ca).close()
        except ssl.SSLCertVerificationError:
            return False
        return True

    write_certificate(pki)
    control_plane.write_secret("archive", {"header": "Authorization: Bearer token\n"})
    header = {"secretKeyRef": {"name": "archive", "key": "header"}}
    sink = {"name": "archive", "url": "http://127.0.0.1:9/", "topics": ["plant/#"]}
    values = {
        "auth": {"users": [{"name": "alice", "password": "wonderland"}]},
        "declarations": {"sinks": [sink | {"options": {"header": [header]}}]},
        "ingress": {"console": {"host": "console.test"}, "websocket": {"host": "ws.test"}},
        "networkPolicy": {"ingressController": {"from": [{"podSelector": {}}]}},
        "drain": {"delay": "1s"},
    }
    example = EXAMPLES / "three-pods.yaml"
    control_plane.helm("install", "quorate", CHART, "--values", example, values=values)
    cluster_id = kubernetes.wait_for_cluster([CORES])
    status = json.loads(command("cluster", "status", "--json"))
    assert sorted(node["zone"] for node in status["nodes"]) == ZONES, status
    wait_until("the sink exists", lambda: 'options.header = "***"' in command("export"))

    # The Services and Ingresses lead to ports that are open.
    for service in ["quorate", "quorate-websocket", "quorate-admin"]:
        selector = f"--selector=kubernetes.io/service-name={service}"
        [endpoints] = control_plane.get("endpointslices", selector)["items"]
        assert len(endpoints["endpoints"]) == 3, endpoints
        [port] = endpoints["ports"]
        for pod in pods:
            control_plane.network.connect(HOST, pod.address, port["port"]).close()
    for pod in pods:
        assert client.log_in(pod.address, "alice", "wonderland") is None, "port 1883 is open"

    # Neither a renewed certificate nor a new declaration needs a restart.
    streams = [client.connect(pod.address, "alice", "wonderland", pki.ca) for pod in pods]
    generation = control_plane.get(CORES)["metadata"]["generation"]
    values["declarations"]["streams"] = [{"name": "history", "topics": ["plant/#"]}]
    control_plane.helm("upgrade", "quorate", CHART, "--values", example, values=values)
    assert control_plane.get(CORES)["metadata"]["generation"] == generation
    with Pki() as renewed:
        write_certificate(renewed)
        for pod in pods:
            pod.update_secrets()
        wait_until("it is renewed", lambda: all(is_trusted(pod, renewed.ca) for pod in pods))
    wait_until("the stream exists", lambda: 'name = "history"' in command("export"))

    control_plane.kubectl("rollout", "restart", CORES)
    assert kubernetes.wait_for_cluster([CORES]) == cluster_id
    for stream in streams:
        kind, body = read_packet(stream)
        assert (kind, body[0]) == (DISCONNECT, USE_ANOTHER_SERVER), (kind, body)

"""Checks that the manifests in deploy/kubernetes form a closed cluster that survives updates.

The control plane is real (control_plane.py); a fake kubelet runs the pods (kubelet.py).
"""

import json
from functools import partial

import pytest

from quorate_e2e.deploy.client import DISCONNECT, USE_ANOTHER_SERVER, Client, read_packet
from quorate_e2e.deploy.control_plane import HOST, ControlPlane
from quorate_e2e.deploy.kubelet import FakeKubelet
from quorate_e2e.deploy.network import Network
from quorate_e2e.deploy.pod import BINARY_PATH
from quorate_e2e.deploy.util import DEPLOY, run, wait_until

CORES, REPLICANTS = "statefulset/quorate-core", "deployment/quorate-replicant"
DOMAIN = "quorate-cores.default.svc.cluster.local"


class Kubernetes:
    """A control plane to which the manifests have been applied."""

    def __init__(self, binary, workdir, cleanup):
        self.control_plane = ControlPlane(cleanup, Network(cleanup, "10.97.0"), workdir)
        self.control_plane.start()
        self.kubelet = FakeKubelet(cleanup, self.control_plane, binary, workdir)
        kubectl = self.control_plane.kubectl
        # Make the API server reject pods that violate the "restricted" Pod Security Standard.
        kubectl("label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
        self.apply_template("secrets.yaml")
        self.apply_template("access.yaml")
        kubectl("apply", "-f", DEPLOY / "kubernetes")

    def apply_template(self, template, *options):
        """Applies one template of the chart."""
        rendered = run(
            "helm",
            "template",
            "quorate",
            DEPLOY / "helm/quorate",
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

    def wait_for_cluster(self):
        """Waits for both workloads to roll out and returns the cluster ID."""
        for workload in [CORES, REPLICANTS]:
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

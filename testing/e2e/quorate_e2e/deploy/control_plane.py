"""A real Kubernetes control plane for the checks: etcd, API server, controllers and CoreDNS."""

import base64
import json

from quorate_e2e.deploy.util import run, spawn, try_run, wait_until

# The simulated host (a network namespace) on which the control plane runs.
HOST = "control"
# Pods reach the API server at the first address of the service range.
SERVICE_CIDR, API_SERVER_IP = "10.96.0.0/16", "10.96.0.1"
# Only the controllers that the manifests need. The node lifecycle controller, for example, would
# mark the fake node unhealthy because it sends no heartbeats.
CONTROLLERS = [
    "deployment-controller",
    "replicaset-controller",
    "statefulset-controller",
    "disruption-controller",
    "endpoints-controller",
    "endpointslice-controller",
    "garbage-collector-controller",
    "root-ca-certificate-publisher-controller",
    "serviceaccount-controller",
]
# Based on kubeadm's CoreDNS configuration, without forwarding to upstream resolvers.
COREFILE = """.:53 {
    errors
    kubernetes cluster.local in-addr.arpa ip6.arpa {
        kubeconfig KUBECONFIG
        pods insecure
        ttl 30
    }
    cache 30
    loadbalance
}
"""


class ControlPlane:
    # `cleanup` is the `ExitStack` that stops the processes, and `network` the virtual network that
    # connects the simulated hosts.
    def __init__(self, cleanup, network, workdir):
        self.cleanup, self.network, self.workdir = cleanup, network, workdir
        self.address = network.add_host(HOST)
        self.kubeconfig = workdir / "kubeconfig"

    def start(self):
        self.network.ip(
            HOST,
            # There is no kube-proxy, so assign the service IP directly to the API server's host.
            f"addr add {API_SERVER_IP}/32 dev eth0",
            # kube-apiserver looks for the interface with the default route at startup.
            f"route add default via {self.address}",
        )
        key = self.workdir / "service-accounts.key"
        run("openssl", "genrsa", "-out", key, "2048")
        (self.workdir / "tokens").write_text("admin,admin,admin,system:masters\n")
        self.spawn("etcd", "--data-dir", self.workdir / "etcd")
        self.spawn(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--secure-port=443",
            f"--advertise-address={self.address}",
            f"--service-cluster-ip-range={SERVICE_CIDR}",
            f"--cert-dir={self.workdir}",
            f"--token-auth-file={self.workdir}/tokens",
            "--authorization-mode=RBAC",
            # Copies a node's zone to its pods, as Kubernetes 1.35 does by default.
            "--feature-gates=PodTopologyLabelsAdmission=true",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://kubernetes.default.svc.cluster.local",
        )
        # kube-apiserver generates a self-signed certificate chain and writes the key file last.
        wait_until("the API server has a certificate", (self.workdir / "apiserver.key").exists)
        chain = (self.workdir / "apiserver.crt").read_text()
        (self.workdir / "ca.crt").write_text(chain[chain.rindex("-----BEGIN") :])
        self.write_kubeconfig()
        wait_until(
            "the API server is ready",
            self.is_ready,
            diagnostics=lambda: self.log_tail("kube-apiserver"),
        )
        self.spawn(
            "kube-controller-manager",
            f"--kubeconfig={self.kubeconfig}",
            "--leader-elect=false",
            f"--root-ca-file={self.workdir}/ca.crt",
            f"--controllers={','.join(CONTROLLERS)}",
        )
        corefile = self.workdir / "Corefile"
        corefile.write_text(COREFILE.replace("KUBECONFIG", str(self.kubeconfig)))
        self.spawn("coredns", "-conf", corefile)

    def write_kubeconfig(self):
        self.kubeconfig.write_text(
            json.dumps(
                {
                    "apiVersion": "v1",
                    "kind": "Config",
                    "current-context": "admin",
                    "users": [{"name": "admin", "user": {"token": "admin"}}],
                    "clusters": [
                        {
                            "name": "local",
                            "cluster": {
                                "server": f"https://{API_SERVER_IP}",
                                "certificate-authority": str(self.workdir / "ca.crt"),
                            },
                        }
                    ],
                    "contexts": [
                        {"name": "admin", "context": {"cluster": "local", "user": "admin"}}
                    ],
                }
            )
        )

    def spawn(self, program, *args):
        log = self.workdir / f"{program}.log"
        spawn(self.cleanup, log, self.network.exec_command(HOST, program, *args))

    def log_tail(self, program):
        return "\n".join((self.workdir / f"{program}.log").read_text().splitlines()[-20:])

    def is_ready(self):
        return try_run(*self.kubectl_command("get", "--raw", "/readyz")).returncode == 0

    def kubectl_command(self, *args):
        return self.network.exec_command(HOST, "kubectl", f"--kubeconfig={self.kubeconfig}", *args)

    def kubectl(self, *args, **options):
        return run(*self.kubectl_command(*args), **options)

    def get(self, *args):
        return json.loads(self.kubectl("get", *args, "--output=json"))

    def apply(self, resource):
        self.kubectl("apply", "--server-side", "-f", "-", input=json.dumps(resource))

    def write_secret(self, name, data):
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}}
        self.apply(secret | {"stringData": data})

    def read_secret(self, name):
        data = self.get("secret", name)["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def helm(self, *args, values=None):
        """Runs helm. `values` overrides the files in `args`."""
        command = ["helm", f"--kubeconfig={self.kubeconfig}", *args]
        if values:
            command += ["--values", "-"]
        return run(*self.network.exec_command(HOST, *command), input=json.dumps(values))

    def enforce_pod_security(self):
        """Makes the API server reject pods that violate the "restricted" Pod Security Standard."""
        label = "pod-security.kubernetes.io/enforce=restricted"
        self.kubectl("label", "namespace", "default", label)

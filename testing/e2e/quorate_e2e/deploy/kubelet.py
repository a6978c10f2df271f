"""A stand-in for the scheduler and kubelet of a single Kubernetes node."""

import json

from quorate_e2e.deploy.pod import Pod

NODE_NAME = "fake-node"


class FakeKubelet:
    # `cleanup` is the `ExitStack` that stops the processes, `binary` the quorate executable that
    # the pods run, and `workdir` the directory for their files.
    def __init__(self, cleanup, control_plane, binary, workdir):
        self.cleanup, self.control_plane = cleanup, control_plane
        self.binary, self.workdir = binary, workdir
        self.pods, self.started_count = {}, 0
        node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": NODE_NAME}}
        control_plane.kubectl("create", "-f", "-", input=json.dumps(node))

    def sync_pods(self):
        """Starts new pods, stops deleted pods and reports the readiness of the rest."""
        for pod in self.control_plane.get("pods")["items"]:
            name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
            if uid not in self.pods:
                self.bind(name)
                self.started_count += 1
                # The last argument names the pod's host on the virtual network.
                self.pods[uid] = Pod(self, pod, f"pod{self.started_count}")
                self.pods[uid].start()
            elif "deletionTimestamp" in pod["metadata"]:
                self.pods.pop(uid).stop()
                self.control_plane.kubectl("delete", "pod", name, "--force", "--grace-period=0")
            else:
                self.pods[uid].report_status()

    def bind(self, pod_name):
        """Assigns the pod to this node, as the scheduler would."""
        binding = {
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": pod_name},
            "target": {"kind": "Node", "name": NODE_NAME},
        }
        path = f"/api/v1/namespaces/default/pods/{pod_name}/binding"
        self.control_plane.kubectl("create", "--raw", path, "-f", "-", input=json.dumps(binding))

    def logs(self):
        return "\n".join(pod.log.read_text()[-3000:] for pod in self.pods.values())

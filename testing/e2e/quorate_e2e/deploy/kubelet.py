"""A stand-in for the scheduler and kubelet of three Kubernetes nodes, one in each zone."""

import json
import re

from quorate_e2e.deploy.pod import Pod

ZONES = ["zone-a", "zone-b", "zone-c"]


class FakeKubelet:
    # `cleanup` is the `ExitStack` that stops the processes, `binary` the quorate executable that
    # the pods run, and `workdir` the directory for their files.
    def __init__(self, cleanup, control_plane, binary, workdir):
        self.cleanup, self.control_plane = cleanup, control_plane
        self.binary, self.workdir = binary, workdir
        self.pods, self.started_count = {}, 0
        for zone in ZONES:
            metadata = {"name": f"node-{zone}", "labels": {"topology.kubernetes.io/zone": zone}}
            control_plane.apply({"apiVersion": "v1", "kind": "Node", "metadata": metadata})

    def sync_pods(self):
        """Starts new pods, stops deleted pods and reports the readiness of the rest."""
        for pod in self.control_plane.get("pods")["items"]:
            name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
            if uid not in self.pods:
                self.pods[uid] = self.bind(name)
                self.pods[uid].start()
            elif "deletionTimestamp" in pod["metadata"]:
                self.pods.pop(uid).stop()
                self.control_plane.kubectl("delete", "pod", name, "--force", "--grace-period=0")
            else:
                self.pods[uid].report_status()

    def bind(self, pod_name):
        """Assigns the pod to the next node, whatever its constraints are, and returns it."""
        self.started_count += 1
        # The pod of a StatefulSet returns to the zone of its volume.
        ordinal = re.fullmatch(r".*-core-(\d+)", pod_name)
        zone = ZONES[(int(ordinal[1]) if ordinal else self.started_count) % len(ZONES)]
        binding = {
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": pod_name},
            "target": {"kind": "Node", "name": f"node-{zone}"},
        }
        path = f"/api/v1/namespaces/default/pods/{pod_name}/binding"
        self.control_plane.kubectl("create", "--raw", path, "-f", "-", input=json.dumps(binding))
        # The last argument names the pod's host on the virtual network.
        return Pod(self, self.control_plane.get("pod", pod_name), f"pod{self.started_count}")

    def logs(self):
        return "\n".join(pod.log.read_text()[-3000:] for pod in self.pods.values())

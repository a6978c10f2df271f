"""Tests the deployment files in deploy/ without Docker or a full Kubernetes cluster.

    python3 deploy/check BINARY

BINARY is the `quorate` executable to run. The checks validate the manifests, the Helm chart and
the systemd unit, then start one cluster from compose.yaml and one from deploy/kubernetes.

Requires root (for network namespaces), PyYAML, kubernetes-validate, helm, docker-compose,
systemd-analyze, etcd, CoreDNS, runc, openssl, ip, kube-apiserver, kube-controller-manager and
kubectl. `.ci/full deploy` sets up the tools and runs the checks.
"""

import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from compose import ComposeCheck
from kubernetes import KubernetesCheck
from manifests import check_manifests, check_systemd


def main():
    # Turn SIGTERM into SystemExit, so that child processes and namespaces are cleaned up.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated by SIGTERM"))
    binary = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as workdir:
        workdir = Path(workdir)
        # The containers run as an unprivileged user and need access to this directory.
        workdir.chmod(0o755)
        check_manifests(workdir)
        check_systemd(binary, workdir)
        for name, check in [("compose", ComposeCheck), ("kubernetes", KubernetesCheck)]:
            check_dir = workdir / name
            check_dir.mkdir()
            with ExitStack() as cleanup:
                check(binary, check_dir).run(cleanup)


main()

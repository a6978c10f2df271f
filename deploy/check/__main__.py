"""Checks what is in deploy/, as far as that goes without a container engine and a whole Kubernetes.

    python3 deploy/check BINARY

Needs PyYAML, kubernetes-validate, helm, docker-compose, systemd-analyze, etcd, CoreDNS, runc, the
programs of Kubernetes, and root for network namespaces. `.ci/full deploy` brings them.
"""

import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from compose import Compose
from kubernetes import Kubernetes
from manifests import check_manifests, check_systemd


def main():
    # What was started ends in that case, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended from outside"))
    binary = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as home:
        home = Path(home)
        # Containers do not run as root.
        home.chmod(0o755)
        check_manifests(home)
        check_systemd(binary, home)
        for kind in [Compose, Kubernetes]:
            place = home / kind.__name__
            place.mkdir()
            with ExitStack() as ends:
                kind(binary, place).check(ends)


main()

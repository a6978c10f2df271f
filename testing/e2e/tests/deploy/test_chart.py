"""Installs variants of the Helm chart on a real API server, and checks their nodes' configuration.

Helm uses server-side apply, and real controllers create the pods.
"""

import os
import re
import tempfile
import tomllib
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml

from quorate_e2e import ROOT
from quorate_e2e.cluster import Failure
from quorate_e2e.deploy.control_plane import ControlPlane
from quorate_e2e.deploy.kubelet import ZONES, FakeKubelet
from quorate_e2e.deploy.network import Network
from quorate_e2e.deploy.util import CHART, EXAMPLES, run, wait_until

JWT_SECRET = "0123456789abcdef0123456789abcdef"
HEADER = 'Authorization: Bearer "a\\b" <c>'
EVERY_LISTENER = {kind: {"enabled": True} for kind in ["tcp", "tls", "ws", "wss", "quic"]}
VARIANTS = {
    "default": {},
    **{file.stem: yaml.safe_load(file.read_text()) for file in sorted(EXAMPLES.glob("*.yaml"))},
    "every-listener": {
        "listeners": EVERY_LISTENER,
        "tls": {"existingSecret": "mqtt-tls"},
        "admin": {"tls": {"existingSecret": "mqtt-tls"}},
        "service": {"type": "NodePort"},
    },
    "one-pod": {
        "layout": "combined",
        "cores": {"count": 1, "bootstrapExpect": 1},
        "replicants": {"settings": {"listeners.tcp.default.max_connections": 2_000_000}},
        "drain": {"enabled": False},
        "networkPolicy": {"enabled": False},
        "declarations": {"existingSecret": "declarations"},
    },
    "declarations": {
        "declarations": {
            "discardMessages": True,
            "streams": [{"name": "plant", "topics": ["plant/#"], "max_bytes": "10GB"}],
            "queues": [{"name": "mail", "topics": ["mail/#"], "ack_timeout": "2m"}],
            "sources": [{"name": "in", "url": "mqtt://edge:1883", "topics": ["edge/#"]}],
        },
    },
    "environment": {
        "envFrom": [{"secretRef": {"name": "environment"}}],
        "env": [{"name": "QUORATE_ADMIN__BIND", "value": "[::]:18083"}],
        "cores": {"env": [{"name": "QUORATE_ADMIN__BIND", "value": "$(POD_IP):18083"}]},
        "auth": {"allowAnonymous": True},
        "replicants": {"settings": {"auth.allow_anonymous": False}},
        "zones": {"enabled": True, "source": "pod"},
    },
}


@pytest.fixture(scope="module")
def kubelet(binary, pki):
    """A kubelet whose control plane has what the variants refer to."""
    with ExitStack() as cleanup:
        workdir = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="quorate-")))
        workdir.chmod(0o755)
        control_plane = ControlPlane(cleanup, Network(cleanup, "10.97.0"), workdir)
        control_plane.start()
        control_plane.enforce_pod_security()
        crd = os.environ["CERTIFICATE_CRD"]
        control_plane.kubectl("apply", "--server-side", "-f", crd)
        control_plane.kubectl("wait", "--for=condition=Established", "-f", crd)
        control_plane.kubectl("create", "priorityclass", "messaging", "--value=1000")
        certificate = {
            "tls.crt": pki.server_cert.read_text(),
            "tls.key": pki.server_key.read_text(),
        }
        for name, data in {
            "mqtt-tls": certificate,
            # cert-manager would create this one.
            "production-tls": certificate,
            "jwt": {"secret": JWT_SECRET},
            "archive": {"authorization-header": HEADER},
            "environment": {"QUORATE_LOG__LEVEL": "debug"},
            "declarations": {"declarations.toml": '[[stream]]\nname = "a"\ntopics = ["a"]'},
        }.items():
            control_plane.write_secret(name, data)
        yield FakeKubelet(cleanup, control_plane, binary, workdir)


def first_pod(kubelet, release, component):
    selector = f"app.kubernetes.io/instance={release},app.kubernetes.io/component={component}"

    def pods():
        items = kubelet.control_plane.get("pods", "--selector", selector)["items"]
        return [pod["metadata"]["name"] for pod in items]

    wait_until(
        f"a {component} is admitted",
        pods,
        diagnostics=lambda: kubelet.control_plane.kubectl("get", "events"),
    )
    return kubelet.bind(min(pods()))


def checked_configuration(pod):
    """Runs `config check` and `config show` in place of `node start`."""
    pod.initialize()
    options = pod.container.get("args", ["node", "start"])[2:]
    run(*pod.runc_command(pod.container | {"args": ["config", "check", *options]}))
    shown = run(*pod.runc_command(pod.container | {"args": ["config", "show", *options]}))
    return tomllib.loads(shown)


@pytest.mark.parametrize("name", VARIANTS)
def test_variant(kubelet, name):
    control_plane = kubelet.control_plane
    values = VARIANTS[name]
    control_plane.helm("install", name, CHART, values=values)
    # Unlike Helm, kubectl also refuses unknown and duplicate fields.
    manifest = control_plane.helm("get", "manifest", name)
    options = ["--server-side", "--dry-run=server", "--validate=strict", "--force-conflicts"]
    control_plane.kubectl("apply", *options, "--warnings-as-errors", "-f", "-", input=manifest)

    core = checked_configuration(first_pod(kubelet, name, "core"))
    if values.get("layout") == "combined":
        assert core["node"]["roles"] == ["core", "replicant"]
        replicant = core
    else:
        replicant = checked_configuration(first_pod(kubelet, name, "replicant"))
    assert replicant["auth"]["allow_anonymous"] is False
    if "zones" in values:
        assert core["node"]["zone"] == ZONES[0] and replicant["node"]["zone"] in ZONES
    assert ("declarations" in core["cluster"]) == ("declarations" in values)
    for kind, listener in values.get("listeners", {}).items():
        assert replicant["listeners"][kind]["default"]["enabled"] == listener["enabled"]

    if name == "production":
        assert "secret" in replicant["auth"]["jwt"]
        file = control_plane.read_secret("production-declarations")["declarations.toml"]
        [sink] = tomllib.loads(file)["sink"]
        assert sink["options"] == {"batch_size": 500, "header": [HEADER]}
    elif name == "environment":
        assert core["log"]["level"] == replicant["log"]["level"] == "debug"
        assert core["admin"]["bind"].startswith("10.97.0.")
        assert replicant["admin"]["bind"] == "[::]:18083"


def test_node_without_the_zone_label_is_named(kubelet):
    values = {"zones": {"enabled": True, "topologyKey": "example.com/rack"}}
    kubelet.control_plane.helm("install", "racks", CHART, values=values)
    with pytest.raises(Failure, match="the node node-zone-a has no label example.com/rack"):
        first_pod(kubelet, "racks", "core").initialize()


@pytest.mark.parametrize("side", ["client", "server"])
def test_upgrade_from_the_previous_chart(kubelet, workdir, side):
    """Helm 3 applies manifests on the client, and Helm 4 on the server."""
    control_plane = kubelet.control_plane
    release = f"old-{side}"
    [commit] = re.findall(r"COMMIT=(\w+)", (ROOT / ".ci/previous-release").read_text())
    archive = workdir / "previous.tgz"
    checkout = os.environ.get("CI_CHECKOUT", ROOT)
    run("git", "-C", checkout, "archive", "--output", archive, f"{commit}:deploy/helm")
    run("tar", "--extract", "--file", archive, "--directory", workdir)
    old_values = {"cores": {"storage": {"class": "fast"}}, "settings": {"log.level": "debug"}}
    mode = f"--server-side={side == 'server'}"
    control_plane.helm("install", release, workdir / "quorate", mode, values=old_values)
    cookie = control_plane.read_secret(f"{release}-cookie")

    with pytest.raises(Failure, match="use --reset-then-reuse-values"):
        control_plane.helm("upgrade", release, CHART, "--reuse-values")
    upgrade = ["upgrade", release, CHART, "--reset-then-reuse-values"]
    control_plane.helm(*upgrade)
    pod = control_plane.get(f"statefulset/{release}-core")["spec"]["template"]["spec"]
    version = yaml.safe_load((CHART / "Chart.yaml").read_text())["version"]
    assert pod["containers"][0]["image"] == f"quorate:{version}"

    labels = {"commonLabels": {"a": "b"}, "commonAnnotations": {"c": "d"}, "podLabels": {"e": "f"}}
    control_plane.helm(*upgrade, values=VARIANTS["production"] | labels)
    with pytest.raises(Failure, match="layout cannot be changed"):
        control_plane.helm(*upgrade, values={"layout": "combined"})
    control_plane.helm("rollback", release, "1")
    assert control_plane.read_secret(f"{release}-cookie") == cookie

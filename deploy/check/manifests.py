"""Static checks of the Kubernetes manifests, the Helm chart and the systemd unit."""

import yaml

from util import DEPLOY, run, try_run

# The oldest version that the chart supports, and a recent one.
KUBERNETES_VERSIONS = ["1.25", "1.35"]
# Non-default chart values, for `check_values`. Cores are the Raft nodes, and `bootstrapExpect` of
# them are needed to form the cluster. Replicants serve the MQTT clients. The cookie is the shared
# secret with which nodes join.
OVERRIDES = {
    "image": {"tag": "1.2.3", "pullSecrets": [{"name": "registry"}]},
    "clusterDomain": "example",
    "cookie": {"existingSecret": "custom"},
    "cores": {
        "count": 5, "bootstrapExpect": 4, "storage": {"size": "7Gi", "class": "fast"},
        "resources": {"limits": {"memory": "3Gi"}}, "settings": {"cluster.autoclean_cores": "1d"},
    },
    "replicants": {
        "resources": {"limits": {"memory": "4Gi"}},
        "settings": {"log.level": "debug", "cluster.dns.name": "custom"},
    },
    "settings": {"mqtt.max_sessions": 2_000_000},
    "volumes": [{"name": "tls", "secret": {"secretName": "tls"}}],
    "volumeMounts": [{"name": "tls", "mountPath": "/etc/quorate/tls"}],
    "containers": [{"name": "exporter", "image": "exporter"}],
    "service": {
        "type": "LoadBalancer", "annotations": {"scope": "internal"},
        "ports": [{"name": "mqtts", "port": 8883, "targetPort": 8883}],
    },
}


def check_manifests(workdir):
    """Validates the plain manifests and the rendered chart, and checks that they are equal."""
    plain = "\n---\n".join(file.read_text() for file in sorted(DEPLOY.glob("kubernetes/*.yaml")))
    chart = run("helm", "template", "quorate", DEPLOY / "helm/quorate")
    run("helm", "lint", "--strict", DEPLOY / "helm/quorate")
    for name, text in [("plain", plain), ("chart", chart)]:
        validate(workdir / f"{name}.yaml", text)
    plain, chart = parse_objects(plain), parse_objects(chart)
    # Only the chart generates the cookie; users of the plain manifests create it themselves.
    chart.pop(("Secret", "quorate-cookie"))
    assert chart == plain, "the rendered chart differs from deploy/kubernetes"
    check_values(workdir)


def validate(file, text):
    file.write_text(text)
    for version in KUBERNETES_VERSIONS:
        run("kubernetes-validate", "--strict", "-k", version, file)


def check_values(workdir):
    """Checks that overridden values take effect and that an invalid core count is rejected."""
    file = workdir / "values.yaml"
    file.write_text(yaml.safe_dump(OVERRIDES))
    command = ["helm", "template", "mqtt", DEPLOY / "helm/quorate", "--values", file]
    rendered = run(*command)
    validate(workdir / "overridden.yaml", rendered)
    for expected in [
        "secretName: custom", "replicas: 5", "storageClassName: fast", "storage: 7Gi", 'value: "4"',
        'QUORATE_MQTT__MAX_SESSIONS\n              value: "2000000"', "QUORATE_LOG__LEVEL",
        "QUORATE_CLUSTER__AUTOCLEAN_CORES", "type: LoadBalancer", "scope: internal", "port: 8883",
        "mqtt-cores.$(POD_NAMESPACE).svc.example", "quorate:1.2.3", "- name: registry",
        "memory: 3Gi", "memory: 4Gi", "mountPath: /etc/quorate/tls", "secretName: tls",
        "name: exporter", "QUORATE_CLUSTER__DNS__NAME\n              value: \"custom\"",
    ]:
        assert expected in rendered, f"{expected} is not in the rendered chart:\n{rendered}"
    rejected = try_run(*command, "--set", "cores.count=3")
    assert "cores.bootstrapExpect must not exceed cores.count" in rejected.stderr, rejected


def parse_objects(text):
    """Returns the objects of a multi-document YAML string, keyed by kind and name."""
    return {(obj["kind"], obj["metadata"]["name"]): obj for obj in yaml.safe_load_all(text) if obj}


def check_systemd(binary, workdir):
    unit = (DEPLOY / "systemd/quorate.service").read_text()
    unit = unit.replace("/usr/local/bin/quorate", str(binary))
    file = workdir / "quorate.service"
    file.write_text(unit)
    run("systemd-analyze", "verify", "--man=no", file)

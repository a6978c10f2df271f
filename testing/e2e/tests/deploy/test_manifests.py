"""Static checks of the Kubernetes manifests, the Helm chart and the systemd unit."""

import base64
import json
import re
import tomllib

import pytest
import yaml

from quorate_e2e.deploy.util import CHART, DEPLOY, run, try_run

# The oldest version that the chart supports, and a recent one.
KUBERNETES_VERSIONS = ["1.25", "1.35"]
ZONE_LABEL = "topology.kubernetes.io/zone"
SHARED_SECRETS = ["cookie", "replicant-secret"]
# Non-default chart values, for `test_values`. Cores are the Raft nodes, and `bootstrapExpect` of
# them are needed to form the cluster. Replicants serve the MQTT clients. The cookie admits
# cores, and the replicant secret admits replicants.
OVERRIDES = {
    "image": {"tag": "1.2.3", "pullSecrets": [{"name": "registry"}]},
    "clusterDomain": "example",
    "zones": {"enabled": True, "source": "pod"},
    "cookie": {"existingSecret": "custom"},
    "replicantSecret": {"existingSecret": "custom"},
    "auth": {
        "allowAnonymous": True,
        "users": [{"name": "alice", "password": 'a "quoted" \\ <pässword>', "superuser": True}],
        "rules": [
            {"permission": "deny", "action": "all", "topic": "${username}/#", "priority": 2000000},
            {"permission": "allow", "action": "publish", "topic": "#", "qos": [0, 1]},
        ],
    },
    "admin": {"tls": {"existingSecret": "admin-certificate"}},
    "networkPolicy": {
        "mqtt": {"from": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]},
        "admin": {"from": []},
    },
    "cores": {
        "count": 5,
        "bootstrapExpect": 4,
        "storage": {"size": "7Gi", "class": "fast"},
        "resources": {"limits": {"memory": "3Gi"}},
        "settings": {"cluster.autoclean_cores": "1d"},
        "terminationGracePeriodSeconds": 90,
    },
    "replicants": {
        "resources": {"limits": {"memory": "4Gi"}},
        "settings": {"log.level": "debug", "cluster.dns.name": "custom"},
        "terminationGracePeriodSeconds": 900,
    },
    "drain": {"rate": 2000, "delay": "1m"},
    "settings": {"mqtt.max_sessions": 2_000_000},
    "volumes": [{"name": "tls", "secret": {"secretName": "tls"}}],
    "volumeMounts": [{"name": "tls", "mountPath": "/etc/quorate/tls"}],
    "containers": [{"name": "exporter", "image": "exporter"}],
    "service": {
        "type": "LoadBalancer",
        "annotations": {"scope": "internal"},
        "ports": [{"name": "mqtts", "port": 8883, "targetPort": 8883}],
    },
}


@pytest.fixture(scope="module")
def plain():
    return "\n---\n".join(file.read_text() for file in sorted(DEPLOY.glob("kubernetes/*.yaml")))


@pytest.fixture(scope="module")
def chart():
    """The chart's output with default values."""
    return run("helm", "template", "quorate", CHART)


def test_manifests_and_chart_are_valid(plain, chart, workdir):
    run("helm", "lint", "--strict", CHART)
    validate(workdir / "plain.yaml", plain)
    validate(workdir / "chart.yaml", chart)


def test_manifests_equal_the_chart(plain, chart):
    objects = parse_objects(chart)
    # Only the chart generates the Secrets; users of the plain manifests create them themselves.
    for name in ["cookie", "replicant-secret", "access"]:
        objects.pop(("Secret", f"quorate-{name}"))
    assert objects == parse_objects(plain)


def test_secrets_and_ports_are_closed_by_default(chart):
    objects = parse_objects(chart)
    cookie, secret = (objects["Secret", f"quorate-{key}"]["data"][key] for key in SHARED_SECRETS)
    assert cookie != secret
    assert access_file(objects, "quorate") == {}
    check_replicant_secrets(objects, "quorate")
    release = {"app.kubernetes.io/name": "quorate", "app.kubernetes.io/instance": "quorate"}
    assert objects["NetworkPolicy", "quorate"]["spec"]["podSelector"] == {"matchLabels": release}
    assert ingress(objects, "quorate") == {
        (4370, "UDP"): [{"podSelector": {"matchLabels": release}}],
        ("mqtt", "TCP"): [{"podSelector": {}}],
        ("admin", "TCP"): [{"podSelector": {}}],
    }


def check_replicant_secrets(objects, release):
    """Checks that replicants get their own key only, even from a Secret that holds the cookie."""
    pod = objects["Deployment", f"{release}-replicant"]["spec"]["template"]["spec"]
    volumes = {volume["name"]: volume for volume in pod["volumes"]}
    keys = [item["key"] for item in volumes["replicant-secret"]["secret"]["items"]]
    assert keys == ["replicant-secret"], keys
    assert not pod["automountServiceAccountToken"]
    text = yaml.safe_dump(pod).lower()
    assert "cookie" not in text and "access.toml" not in text, text


def access_file(objects, release):
    data = objects["Secret", f"{release}-access"]["data"]["access.toml"]
    return tomllib.loads(base64.b64decode(data).decode())


def ingress(objects, release):
    """Returns the peers that the NetworkPolicy allows, keyed by port and protocol."""
    rules = objects["NetworkPolicy", release]["spec"]["ingress"]
    return {
        (port["port"], port["protocol"]): rule["from"] for rule in rules for port in rule["ports"]
    }


def validate(file, text):
    file.write_text(text)
    for version in KUBERNETES_VERSIONS:
        run("kubernetes-validate", "--strict", "-k", version, file)


def test_values(workdir):
    """Checks that overridden values take effect and that invalid ones are rejected."""
    file = workdir / "values.yaml"
    file.write_text(yaml.safe_dump(OVERRIDES))
    command = ["helm", "template", "mqtt", CHART, "--values", file]
    rendered = run(*command)
    validate(workdir / "overridden.yaml", rendered)
    for expected in [
        "secretName: custom",
        "replicas: 5",
        "storageClassName: fast",
        "storage: 7Gi",
        'value: "4"',
        'QUORATE_MQTT__MAX_SESSIONS\n              value: "2000000"',
        "QUORATE_LOG__LEVEL",
        "QUORATE_CLUSTER__AUTOCLEAN_CORES",
        "type: LoadBalancer",
        "scope: internal",
        "port: 8883",
        "mqtt-cores.$(POD_NAMESPACE).svc.example",
        "quorate:1.2.3",
        "- name: registry",
        "memory: 3Gi",
        "memory: 4Gi",
        "mountPath: /etc/quorate/tls",
        "secretName: tls",
        "name: exporter",
        'QUORATE_CLUSTER__DNS__NAME\n              value: "custom"',
        'QUORATE_AUTH__ALLOW_ANONYMOUS\n              value: "true"',
        "QUORATE_ADMIN__CERT",
        "secretName: admin-certificate",
        "scheme: HTTPS",
        "QUORATE_NODE__ZONE",
        "topologyKey: topology.kubernetes.io/zone",
        "--rate=2000\n",
        "--delay=1m\n",
        "terminationGracePeriodSeconds: 90\n",
        "terminationGracePeriodSeconds: 900\n",
    ]:
        assert expected in rendered, f"{expected} is not in the rendered chart:\n{rendered}"
    undrained = parse_objects(run(*command, "--set", "drain.enabled=false"))
    assert "preStop" not in yaml.safe_dump(undrained["Deployment", "mqtt-replicant"])
    objects, auth = parse_objects(rendered), OVERRIDES["auth"]
    check_replicant_secrets(objects, "mqtt")
    declared = access_file(objects, "mqtt")
    assert declared == {"user": auth["users"], "rule": auth["rules"]}, declared
    assert isinstance(declared["rule"][0]["priority"], int), declared
    peers = ingress(objects, "mqtt")
    assert peers.keys() == {(4370, "UDP"), (8883, "TCP")}, peers
    assert peers[8883, "TCP"] == OVERRIDES["networkPolicy"]["mqtt"]["from"], peers
    for setting, error in [
        ("cores.count=3", "cores.bootstrapExpect must not exceed cores.count"),
        ("auth.existingSecret=custom", "replaces auth.users and auth.rules"),
        ("auth.users[0].password=1234", "`password` must be a string"),
        (r"settings.node\.cookie=text", "must not reach replicants"),
    ]:
        rejected = try_run(*command, "--set", setting)
        assert error in rejected.stderr, rejected


@pytest.mark.parametrize(
    ("setting", "error"),
    [
        ("toleration=[]", "'toleration' not allowed"),
        ("cores.nodeSelecter={}", "'nodeSelecter' not allowed"),
        ('layout="both"', "/layout"),
        ('settings={"log": {"level": "debug"}}', "/settings/log"),
        ('podLabels={"app.kubernetes.io/name": "other"}', "/podLabels"),
        ("drain.rate=0", "/drain/rate"),
        ('auth.rules=[{"username": "bob"}]', "'username' not allowed"),
        ('auth.rules=[{"user": 1001}]', "/auth/rules/0/user"),
        ('auth.rules=[{"action": "pubsub"}]', "/auth/rules/0/action"),
        ('auth.users=[{"name": "a", "superuser": null}]', "/auth/users/0/superuser"),
        ('auth.users=[{"name": "a", "password_hash": {}}]', "/auth/users/0/password_hash"),
        ('declarations.sinks=[{"name": "a", "topic": ["a"]}]', "'topic' not allowed"),
        ('declarations.queues=[{"name": "a", "max_bytes": "10Gi"}]', "/queues/0/max_bytes"),
        ('tls.certificate={"dnsNames": ["a"]}', "issuerRef"),
        ('tls={"existingSecret": "a", "certificate": {"issuerRef": {}}}', "one or the other"),
        ("listeners.quic.enabled=true", "need tls.existingSecret or tls.certificate"),
        ("listeners.tcp.enabled=false", "the Service has no port"),
        ('ingress.console.host="a"', "networkPolicy.ingressController.from"),
        ('env=[{"name": "QUORATE_NODE__COOKIE"}]', "must not reach replicants"),
        ('declarations={"existingSecret": "a", "sinks": [{"name": "a"}]}', "one or the other"),
        (
            'declarations.sinks=[{"name": {"secretKeyRef": {"name": "b", "key": "c"}}}]',
            "cannot read the key c of the Secret b",
        ),
    ],
)
def test_invalid_value_is_rejected(setting, error):
    assert error in try_run("helm", "template", CHART, "--set-json", setting).stderr


def render(values, *options):
    command = ["helm", "template", "mqtt", CHART, "--values", "-", *options]
    return parse_objects(run(*command, input=yaml.safe_dump(values)))


def test_schema_has_every_setting_of_an_object():
    reference = (DEPLOY.parent / "docs/reference/api.md").read_text()
    table = reference.split("\n### ObjectSettings\n")[1].split("\n#")[0]
    settings = set(re.findall(r"^\| `(\w+)`", table, re.MULTILINE))
    schema = json.loads((CHART / "values.schema.json").read_text())
    aliases = {"from", "to"}
    assert schema["definitions"]["declared"]["items"]["properties"].keys() == settings | aliases


@pytest.mark.parametrize(("longest", "has_backup"), [(47, False), (45, True)])
def test_release_name_must_fit_into_the_names_of_pods(longest, has_backup):
    backup = {"enabled": has_backup, "remote": "offsite:bucket", "recipients": ["age1key"]}
    options = [CHART, "--set-json", f"backup={json.dumps(backup)}"]
    run("helm", "template", "n" * longest, *options)
    rejected = try_run("helm", "template", "n" * (longest + 1), *options)
    assert f"at most {longest} characters" in rejected.stderr


@pytest.mark.parametrize("count", [None, 0, 6])
def test_replicant_count_can_be_left_to_an_autoscaler(count):
    spec = render({"replicants": {"count": count}})["Deployment", "mqtt-replicant"]["spec"]
    assert ("replicas" in spec) == (count is not None)
    assert spec.get("replicas") == count


def test_combined_pod_drains_and_waits_for_the_other_cores():
    objects = render({"layout": "combined", "cores": {"catchUpTimeout": "3m"}})
    [container] = objects["StatefulSet", "mqtt-core"]["spec"]["template"]["spec"]["containers"]
    command = container["lifecycle"]["preStop"]["exec"]["command"]
    assert command[1:3] == ["node", "drain"]
    assert "--catch-up-timeout=3m" in command


def test_pod_values_of_a_component_extend_the_shared_ones():
    node_affinity = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": []}}
    spread = {"maxSkew": 2, "topologyKey": ZONE_LABEL, "whenUnsatisfiable": "ScheduleAnyway"}
    objects = render(
        {
            "commonLabels": {"team": "devices"},
            "commonAnnotations": {"owner": "devices"},
            "podLabels": {"tier": "all"},
            "nodeSelector": {"pool": "all", "os": "linux"},
            "tolerations": [{"key": "all"}],
            "priorityClassName": "all",
            "affinity": node_affinity,
            "zones": {"enabled": True},
            "backup": {"enabled": True, "recipients": ["age1a"], "remote": "offsite:bucket"},
            "cores": {
                "podLabels": {"tier": "core"},
                "podAnnotations": {"evict": "false"},
                "nodeSelector": {"pool": "core"},
                "tolerations": [{"key": "core"}],
                "priorityClassName": "core",
                "topologySpreadConstraints": [spread],
            },
        }
    )
    for obj in objects.values():
        assert obj["metadata"]["labels"]["team"] == "devices", obj
        assert obj["metadata"]["annotations"]["owner"] == "devices", obj
    cores = objects["StatefulSet", "mqtt-core"]["spec"]
    assert cores["template"]["metadata"]["labels"]["tier"] == "core"
    assert cores["template"]["metadata"]["annotations"] == {"owner": "devices", "evict": "false"}
    core = cores["template"]["spec"]
    assert core["nodeSelector"] == {"pool": "core", "os": "linux"}
    assert core["tolerations"] == [{"key": "all"}, {"key": "core"}]
    assert core["priorityClassName"] == "core"
    assert core["affinity"].keys() == {"nodeAffinity", "podAntiAffinity"}
    assert core["topologySpreadConstraints"] == [spread | {"labelSelector": cores["selector"]}]
    for pod in [
        objects["Deployment", "mqtt-replicant"]["spec"]["template"],
        objects["CronJob", "mqtt-backup"]["spec"]["jobTemplate"]["spec"]["template"],
    ]:
        assert pod["metadata"]["labels"]["tier"] == "all"
        assert pod["spec"]["nodeSelector"] == {"pool": "all", "os": "linux"}
        assert pod["spec"]["tolerations"] == [{"key": "all"}]
        assert pod["spec"]["priorityClassName"] == "all"
        assert pod["spec"]["affinity"] == node_affinity


@pytest.mark.parametrize(
    ("version", "label", "reads_node"),
    [("1.34.3", ZONE_LABEL, True), ("1.35.0-gke.1", ZONE_LABEL, False), ("1.35.0", "rack", True)],
)
def test_nodes_are_read_only_if_the_pod_lacks_the_zone(version, label, reads_node):
    objects = render({"zones": {"enabled": True, "topologyKey": label}}, "--kube-version", version)
    rules = [obj["rules"] for (kind, _), obj in objects.items() if kind == "ClusterRole"]
    get_nodes = [{"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]}]
    assert rules == ([get_nodes] if reads_node else [])
    check_replicant_secrets(objects, "mqtt")
    pod = objects["Deployment", "mqtt-replicant"]["spec"]["template"]["spec"]
    container = yaml.safe_dump(pod["containers"])
    assert "credentials" not in container
    assert ("QUORATE_NODE__ZONE" in container) != reads_node


def test_ingress_exposes_neither_metrics_nor_a_plain_port():
    controller = [{"namespaceSelector": {}}]
    objects = render(
        {
            "ingress": {"console": {"host": "console.test"}, "websocket": {"host": "ws.test"}},
            "networkPolicy": {"ingressController": {"from": controller}, "admin": {"from": []}},
        }
    )
    routes = {}
    for name in ["mqtt-console", "mqtt-websocket"]:
        [rule] = objects["Ingress", name]["spec"]["rules"]
        for path in rule["http"]["paths"]:
            backend = path["backend"]["service"]
            [port] = objects["Service", backend["name"]]["spec"]["ports"]
            assert port["name"] == backend["port"]["name"]
            assert ingress(objects, "mqtt")[port["targetPort"], "TCP"] == controller
            routes[path["path"]] = path["pathType"]
    assert routes == {"/": "Exact", "/api": "Prefix", "/console": "Prefix", "/mqtt": "Prefix"}
    assert [port["name"] for port in objects["Service", "mqtt"]["spec"]["ports"]] == ["mqtt"]


def test_service_monitor(plain):
    """Checks that the ServiceMonitor finds all pods, and that the chart renders the same one."""

    def render_monitor(*options):
        chart = run(
            "helm",
            "template",
            "quorate",
            CHART,
            "--set",
            "serviceMonitor.enabled=true",
            *options,
        )
        return parse_objects(chart)["ServiceMonitor", "quorate"]

    monitor = yaml.safe_load((DEPLOY / "monitoring/service-monitor.yaml").read_text())
    assert render_monitor() == monitor, "the chart's ServiceMonitor differs from deploy/monitoring"
    labels, [endpoint] = monitor["spec"]["selector"]["matchLabels"], monitor["spec"]["endpoints"]
    [service] = [
        obj["spec"]
        for (kind, _), obj in parse_objects(plain).items()
        if kind == "Service"
        and labels.items() <= obj["metadata"]["labels"].items()
        and any(port["name"] == endpoint["port"] for port in obj["spec"]["ports"])
    ]
    assert service["selector"] == labels and service["publishNotReadyAddresses"], service
    [endpoint] = render_monitor(
        "--set",
        "admin.tls.existingSecret=tls",
        "--namespace",
        "mqtt",
        "--set",
        "serviceMonitor.tlsConfig.ca.secret.name=ca",
    )["spec"]["endpoints"]
    tls = {"serverName": "quorate-admin.mqtt.svc", "ca": {"secret": {"name": "ca"}}}
    assert (endpoint["scheme"], endpoint["tlsConfig"]) == ("https", tls), endpoint


def test_backup_job(workdir):
    """tests/book/test_backups.py runs the job's commands."""
    command = ["helm", "template", "mqtt", CHART]
    command += ["--set", "backup.enabled=true,backup.remote=offsite:bucket"]
    assert "backup.recipients is required" in try_run(*command).stderr
    command += ["--set", "backup.recipients={age1a,age1b},backup.adminCaSecret=tls"]
    command += ["--set", "admin.tls.existingSecret=tls,networkPolicy.admin.from=null"]
    rendered = run(*command)
    validate(workdir / "backup.yaml", rendered)
    for expected in ["age1a,age1b", "https://mqtt-admin.default.svc:18083", "MAX_BACKUP_AGE"]:
        assert expected in rendered
    objects = parse_objects(rendered)
    pod = objects["CronJob", "mqtt-backup"]["spec"]["jobTemplate"]["spec"]["template"]
    labels = pod["metadata"]["labels"]
    assert ingress(objects, "mqtt")["admin", "TCP"] == [{"podSelector": {"matchLabels": labels}}]
    for (kind, _), obj in objects.items():
        assert kind != "Service" or not obj["spec"]["selector"].items() <= labels.items()


def parse_objects(text):
    """Returns the objects of a multi-document YAML string, keyed by kind and name."""
    return {(obj["kind"], obj["metadata"]["name"]): obj for obj in yaml.safe_load_all(text) if obj}


def test_systemd_unit(binary, workdir):
    unit = (DEPLOY / "systemd/quorate.service").read_text()
    assert "\nEnvironment=QUORATE_AUTH__ALLOW_ANONYMOUS=false\n" in unit
    unit = unit.replace("/usr/local/bin/quorate", str(binary))
    file = workdir / "quorate.service"
    file.write_text(unit)
    run("systemd-analyze", "verify", "--man=no", file)


def test_systemd_backup_timer(workdir):
    files = [workdir / f"quorate-backup.{kind}" for kind in ["service", "timer"]]
    for file in files:
        unit = (DEPLOY / "systemd" / file.name).read_text()
        file.write_text(unit.replace("/usr/local/libexec", str(DEPLOY / "systemd")))
    run("systemd-analyze", "verify", "--man=no", *files)

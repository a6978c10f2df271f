"""docs/production.md, with the Debian package on hosts that run systemd.

Only SSH and the object storage are stand-ins; test_backups.py has a real S3 server.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import tomllib

import pytest

from quorate_e2e import pages
from quorate_e2e.cluster import local_cluster, wait_until
from quorate_e2e.deploy.network import Network
from quorate_e2e.hosts import Host, install_ssh
from quorate_e2e.pages import Reader

PASSWORD = "correct-horse-battery"
VARIABLE = re.compile(r"\([0-9a-f]+…\)|(?<=LEADER host)\S+|age1\w+")
PACKAGE_ON_PAGE = "quorate_0.4.0_amd64.deb"
LOCAL_STORAGE = "[offsite]\ntype = alias\nremote = /var/lib/quorate/offsite\n"
INVITATIONS = "/etc/quorate/invitations"
LIST_FILES = "find /etc/quorate /etc/systemd/system -type f | sort | xargs sha256sum"
EXIT_USAGE = 64
DATA = "/var/lib/quorate/data"


class Site(Reader):
    """Runs each command on the host that its prompt names, or else on a workstation."""

    def __init__(self, cluster, package, host_count):
        super().__init__(cluster, VARIABLE)
        self.environment["PASSWORD"] = PASSWORD
        self.network = Network(cluster.cleanup, "10.0.0")
        self.machine = ""
        self.transcript = ""
        install_ssh(self.directory)
        self.hosts = {}
        for number in range(1, host_count + 1):
            host = Host(self.network, self.directory, f"host{number}")
            shutil.copy(package, host.root / "root" / PACKAGE_ON_PAGE)
            host.boot()
            self.hosts[host.name] = host
        self.network.add_host("workstation")
        records = "".join(f"10.0.0.{number} mqtt.example.com\n" for number in (1, 2, 3))
        self.network.write_etc_file("workstation", "hosts", records)
        self.environment["RESOLV_MULTI"] = "on"

    def run(self, example):
        self.machine = example.machine
        shell = super().run(example)
        self.transcript += shell.output.read_text()
        return shell

    def execute(self, command, expected, keeps_running):
        bash = ["bash", "-e", "-o", "pipefail", "-c", command.removesuffix("&")]
        if self.machine:
            remote = ["ssh", f"root@{self.hosts[self.machine].address}", shlex.join(bash)]
        else:
            remote = self.network.exec_command("workstation", *bash)
        self.stdin = self.type_password() if "Password:" in expected else subprocess.DEVNULL
        suffix = " &" if command.endswith("&") else ""
        return super().execute(shlex.join(remote) + suffix, expected, keeps_running)

    def type_password(self):
        keyboard, terminal = os.openpty()
        for descriptor in (keyboard, terminal):
            self.cluster.cleanup.callback(os.close, descriptor)
        os.write(keyboard, f"{PASSWORD}\n{PASSWORD}\n".encode())
        return terminal

    def on_workstation(self, command):
        return self.run(pages.Example("", "", command, "...\n")).output.read_text()

    def journal(self):
        logs = [host.try_run("journalctl --no-pager --all") for host in self.hosts.values()]
        return "".join(log.stdout for log in logs)


@pytest.fixture
def open_site(binary, pytestconfig, monkeypatch):
    package = pytestconfig.getoption("package")
    if not package:
        pytest.fail("pass --package, from deploy/release/build", pytrace=False)
    # Installing the package and joining take longer than the commands of other pages.
    monkeypatch.setattr(pages, "TIMEOUT_SECONDS", 180)
    with local_cluster(binary, cores=0, replicants=0) as cluster:
        sites = []

        def open_site(host_count):
            sites.append(Site(cluster, package, host_count))
            return sites[-1]

        yield open_site
        # Shown if the test has failed.
        for site in sites:
            for host in site.hosts.values():
                print(host.try_run("journalctl --lines 15 --unit 'quorate*'").stdout)


def prepare_backups(site):
    public_key = site.on_workstation("age-keygen -y backup.key").strip()
    job = (site.directory / "backup.env").read_text().replace("age1yourpublickey", public_key)
    site.hosts["host1"].run("cat > backup.env", job)
    site.hosts["host1"].run("cat > rclone.conf", LOCAL_STORAGE)


def secrets_of(host):
    secrets = [PASSWORD, host.run("cat /etc/quorate/replicant-secret").strip()]
    keys = [host.run(f"cat /etc/quorate/{name}.key") for name in ("server", "server-ca")]
    for name in host.run(f"ls {INVITATIONS}").split():
        invitation = tomllib.loads(host.run(f"cat {INVITATIONS}/{name}"))
        secrets.append(invitation["admission"]["token"])
        keys.append(invitation["tls"]["server"]["key"])
    return secrets + [key.splitlines()[1] for key in keys]


def clients_by_node(host):
    status = json.loads(host.run("quorate cluster status --json"))
    return {node["name"]: node["clients"] for node in status["nodes"]}


def test_commands_work_as_documented(open_site):
    site = open_site(3)
    host1, host2, _ = site.hosts.values()
    examples = site.read("production.md")
    loss = [example.section for example in examples].index("Lose a host")
    for example in examples[:loss]:
        site.run(example)
        if example.command.startswith("age-keygen"):
            prepare_backups(site)

    login = shlex.quote(json.dumps({"name": "admin", "password": PASSWORD}))
    url = "https://10.0.0.3:18083/api/v1/login"
    site.on_workstation(f"curl --fail --noproxy '*' --cacert ca.pem --json {login} {url}")
    anonymous = "mosquitto_pub -h mqtt.example.com -p 8883 --cafile ca.pem -t a -m b"
    assert "not authorised" in site.on_workstation(f"! {anonymous}")
    logs = site.transcript + site.journal()
    assert "node started" in logs
    assert not [secret for secret in secrets_of(host1) if secret in logs]

    wait_until(
        "only the subscriber is connected, to host1",
        lambda: list(clients_by_node(host2).values()) == [1, 0, 0],
    )
    host1.cut_power()
    for example in examples[loss:]:
        site.run(example)
    assert "no_spare_core" in host2.try_run("quorate cluster check").stdout

    host1.boot()
    # The container boots only as far as basic.target.
    host1.run("systemctl is-enabled quorate && systemctl start quorate")
    wait_until(
        "the check passes again", lambda: host2.try_run("quorate cluster check").returncode == 0
    )


def assert_refused(host, command, reason, stdin=""):
    before = host.run(LIST_FILES)
    result = host.try_run(f"quorate setup {command}", stdin)
    assert result.returncode == EXIT_USAGE, result.stderr
    assert reason in result.stderr
    assert host.run(LIST_FILES) == before


def state_of(host):
    return host.run(f"{LIST_FILES}; systemctl show --property MainPID quorate")


def served_certificate(site, host):
    connect = f"openssl s_client -connect {host.address}:8883 2>/dev/null"
    return site.on_workstation(f"{connect} | openssl x509")


def assert_remedy_closes_a_plain_listener(host, core):
    def findings():
        checks = json.loads(host.try_run("quorate cluster check --json").stdout)["checks"]
        return next(check["findings"] for check in checks if check["name"] == "encryption")

    core.run("quorate config set listeners.tcp.default.enabled true")
    found = findings()
    assert [finding["node"] for finding in found] == ["a@10.0.0.1", "b@10.0.0.2"]
    core.run(found[0]["action"].split("`")[1])
    assert findings() == []


def test_unattended_setup_can_be_repeated_and_renewed(open_site):
    site = open_site(2)
    core, replicant = site.hosts.values()
    for host in (core, replicant):
        host.run(f"dpkg --install {PACKAGE_ON_PAGE}")
    init = "init a@10.0.0.1 --replicant b@10.0.0.2 --password-stdin --json"
    assert_refused(core, init, "at least 12 characters", "short")
    assert_refused(core, "init a@10.0.0.1", "not a terminal")
    assert_refused(core, f"{init} --core c@10.0.0.2", "two nodes", PASSWORD)
    assert_refused(core, f"{init} --cert /etc/hosts --key /etc/hosts", "no certificate", PASSWORD)
    assert_refused(replicant, init, "not an address of this machine", PASSWORD)

    [invited] = json.loads(core.run(f"umask 077; quorate setup {init}", PASSWORD))["invitations"]
    invitation = core.run(f"cat {invited['file']}")
    assert_refused(replicant, "join -", "truncated", invitation[:-10])
    assert_refused(core, "join -", "not an address of this machine", invitation)
    site.on_workstation(invited["command"])
    assert list(clients_by_node(replicant)) == ["a@10.0.0.1", "b@10.0.0.2"]
    assert core.run("find /etc/quorate -type f -perm /044 -printf '%f\n' | sort").split() == [
        "quorate.toml",
        "server-ca.pem",
    ]

    core.run("echo '# edited' >> /etc/quorate/quorate.toml && systemctl reload quorate")
    before = [state_of(core), state_of(replicant)]
    assert json.loads(core.run(f"quorate setup {init}", PASSWORD))["invitations"] == []
    site.on_workstation(invited["command"])
    assert [state_of(core), state_of(replicant)] == before
    assert_refused(core, "init other@10.0.0.1", "already set up")

    core.run("cp /etc/quorate/quorate.toml good.toml")
    core.run("printf '[mqtt]\\nmax_inflite = 5\\n' >> /etc/quorate/quorate.toml")
    before = state_of(core)
    assert "max_inflite" in core.run("! quorate setup renew 2>&1")
    assert state_of(core) == before
    core.run("cp good.toml /etc/quorate/quorate.toml")

    old = [served_certificate(site, host) for host in (core, replicant)]
    core.run("quorate setup renew")
    [invited] = json.loads(core.run("quorate setup invite --replicant b@10.0.0.2 --json"))
    site.on_workstation(invited["command"].replace("join", "renew"))
    for host in (core, replicant):
        served = served_certificate(site, host)
        assert served not in old
        assert served == host.run("cat /etc/quorate/server.pem")

    assert_remedy_closes_a_plain_listener(replicant, core)

    core.run("systemctl stop quorate && quorate config check --config /etc/quorate/quorate.toml")
    core.run("rm /etc/quorate/quorate.toml")
    assert_refused(core, init, "holds the data of another node", PASSWORD)


def test_lost_data_is_restored_and_not_replaced_by_an_empty_cluster(open_site):
    site = open_site(2)
    first, second = site.hosts.values()
    for host in (first, second):
        host.run(f"dpkg --install {PACKAGE_ON_PAGE}")
    init = "init a@10.0.0.1 --core b@10.0.0.2 --password-stdin"

    def set_up_first():
        first.run(f"quorate setup {init}", PASSWORD)
        return first.run(f"cat {INVITATIONS}/b@10.0.0.2")

    second.run("quorate setup join -", set_up_first())
    first.run("quorate user add alice --password-stdin", PASSWORD)
    first.run("quorate backup create nightly.qbak")

    lose_data = f"systemctl kill --signal KILL quorate; systemctl stop quorate; rm -r {DATA}"
    first.run(lose_data)
    assert_refused(first, init, "has lost its data", PASSWORD)
    # As after a reboot.
    first.run("systemctl start quorate")
    wait_until(
        "the node reports its loss",
        lambda: "has lost its data" in first.try_run("journalctl --unit quorate").stdout,
    )
    assert first.try_run("quorate node health").returncode != 0
    assert_refused(first, init, "has lost its data", PASSWORD)
    assert_refused(first, "invite --core b@10.0.0.2", "has lost its data")

    first.run(lose_data)
    first.run("quorate backup restore nightly.qbak")
    invitation = set_up_first()
    assert_refused(second, "join -", "may be the last copy", invitation)
    second.run(f"rm -r {DATA}/*")
    assert_refused(second, "join -", "systemctl stop quorate", invitation)
    second.run(lose_data)
    second.run("quorate setup join -", invitation)
    assert "alice" in second.run("quorate user list")


def test_commands_beside_the_service_do_not_mislead(open_site):
    site = open_site(2)
    first, second = site.hosts.values()
    for host in (first, second):
        host.run(f"dpkg --install {PACKAGE_ON_PAGE}")
    first.run("quorate setup init a@10.0.0.1 --core b@10.0.0.2 --password-stdin", PASSWORD)
    second.run("quorate setup join -", first.run(f"cat {INVITATIONS}/b@10.0.0.2"))

    assert "replicant-secret" not in first.run("quorate config reload 2>&1")
    first.run("openssl rand -hex 32 > /etc/quorate/replicant-secret")
    first.run("systemctl reload quorate")
    wait_until(
        "the node reports its stale credential",
        lambda: "secret need a restart" in first.try_run("quorate cluster alarms").stdout,
    )
    assert "replicant-secret has changed" in first.run("quorate config reload 2>&1")
    assert_refused(first, "invite --replicant c@10.0.0.3", "systemctl restart quorate")

    wait_until(
        "the second core votes",
        lambda: "1 other voters" in first.try_run("quorate node health --safe-to-stop").stdout,
    )
    before = state_of(first)
    assert_refused(first, "renew", "lose its majority")
    assert state_of(first) == before
    first.run("quorate setup renew --yes")
    first.run("quorate setup invite --replicant c@10.0.0.3")

    second.run("systemctl stop quorate")
    status = second.try_run("quorate cluster status").stderr
    assert f"no node is running at {DATA}" in status
    assert "systemctl start quorate" in status
    started = second.try_run("timeout 10 quorate node start")
    assert started.returncode == EXIT_USAGE, started.stderr
    second.run("test ! -e quorate-data")


def test_data_disk_is_mounted_where_the_service_can_use_it(open_site):
    [host] = open_site(1).hosts.values()
    host.run(f"dpkg --install {PACKAGE_ON_PAGE}")
    init = "init a@10.0.0.1 --password-stdin"
    mount = "mount -t tmpfs -o mode=755 disk"
    host.run(f"mkdir /var/lib/quorate && {mount} /var/lib/quorate")
    assert_refused(host, init, "/var/lib/private/quorate", PASSWORD)

    host.run("umount /var/lib/quorate && rmdir /var/lib/quorate")
    host.run("install -d -m 0700 /var/lib/private /var/lib/private/quorate")
    host.run(f"{mount} /var/lib/private/quorate && ln -s private/quorate /var/lib/quorate")
    host.run(f"quorate setup {init}", PASSWORD)
    assert host.run(f"findmnt --noheadings --output SOURCE --target {DATA}").strip() == "disk"


def test_own_certificates_stay_on_their_hosts(open_site):
    site = open_site(2)
    first, second = site.hosts.values()
    for host in (first, second):
        host.run(f"dpkg --install {PACKAGE_ON_PAGE}")
        host.run(
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=own -out own.pem -keyout own.key"
        )
    own = "--cert own.pem --key own.key"
    first.run(f"quorate setup init a@10.0.0.1 --password-stdin {own}", PASSWORD)
    first.run("quorate setup invite --core b@10.0.0.2")
    invitation = first.run(f"cat {INVITATIONS}/b@10.0.0.2")
    assert "PRIVATE KEY" not in invitation
    assert_refused(second, "join -", "--cert", invitation)
    expired = re.sub(r"expires_ms = \d+", "expires_ms = 1", invitation)
    assert_refused(second, f"join - {own}", "expired", expired)

    # The second run needs no token, which the first has used up.
    for _ in range(2):
        second.run(f"quorate setup join - {own}", invitation)
    assert list(clients_by_node(first)) == ["a@10.0.0.1", "b@10.0.0.2"]
    for host in (first, second):
        assert served_certificate(site, host) == host.run("cat own.pem")

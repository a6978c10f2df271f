//! Tests for the validation of node, cluster, transport and admin settings.

use super::fixture::{Fixture, with_flags};
use crate::Discovery;

#[track_caller]
fn assert_rejected(settings: &[&str], message: &str, hint: &str) {
    assert_eq!(single_problem(settings), (message.into(), hint.into()));
}

/// Returns the message and the hint of a configuration's only problem.
fn single_problem(settings: &[&str]) -> (String, String) {
    let error = with_flags(settings).load().unwrap_err();
    let [problem] = error.problems() else {
        panic!("{error}");
    };
    let hint = problem.hint().unwrap_or_default();
    (problem.message().to_owned(), hint.to_owned())
}

#[test]
fn replicant_requires_discovery_with_seeds() {
    let token = "node.token=qrt1-token";
    assert_rejected(
        &["node.roles=replicant", token],
        "cluster.discovery_strategy: a replicant needs discovery to find cores; `manual` works \
         only for cores (default)",
        "set cluster.discovery_strategy to \"static\" and list cores in cluster.static.seeds",
    );
    let strategy = "cluster.discovery_strategy=static";
    assert_rejected(
        &["node.roles=replicant", token, strategy],
        "cluster.discovery_strategy: `static` requires at least one seed (--set \
         cluster.discovery_strategy)",
        "set cluster.static.seeds, such as [\"core1@10.0.0.1\", \"core2@10.0.0.2:4370\"]",
    );
    let seeds = "cluster.static.seeds=core1@10.0.0.1,core2@10.0.0.2:5000";
    let replicant = with_flags(&["node.roles=replicant", token, strategy, seeds]).config();
    let Discovery::Static(list) = replicant.discovery else {
        panic!("{:?}", replicant.discovery);
    };
    let addresses: Vec<String> = list.seeds.iter().map(|seed| seed.dial_address()).collect();
    assert_eq!(addresses, ["10.0.0.1:4370", "10.0.0.2:5000"]);
}

#[test]
fn discovery_requires_cookie_and_bootstrap_requires_discovery() {
    assert!(with_flags(&["node.roles=core"]).load().is_ok());
    let seeds = "cluster.static.seeds=core1@10.0.0.1";
    let cookie = "node.cookie=0123456789abcdef0123";
    let bind = "transport.bind=127.0.0.1:4370";
    let secret = "node.replicant_secret=0123456789abcdef4567";
    for (roles, strategy, key, setting) in [
        ("core", "static", "node.cookie on all cores", cookie),
        ("core", "etcd", "node.cookie on all cores", cookie),
        (
            "replicant",
            "mcast",
            "node.replicant_secret on all nodes",
            secret,
        ),
    ] {
        let overrides = [
            &format!("node.roles={roles}"),
            &format!("cluster.discovery_strategy={strategy}"),
            "node.token=qrt1-token",
            seeds,
            bind,
        ];
        assert_rejected(
            &overrides,
            &format!(
                "cluster.discovery_strategy: `{strategy}` requires a shared secret so that nodes \
                 can authenticate each other (--set cluster.discovery_strategy)"
            ),
            &format!("set the same {key}; generate one with `openssl rand -hex 32`"),
        );
        let with_secret = [&overrides[..], &[setting]].concat();
        assert!(with_flags(&with_secret).load().is_ok());
    }
    assert_rejected(
        &["cluster.bootstrap_expect=3"],
        "cluster.bootstrap_expect: the `manual` strategy cannot discover other cores to form a \
         cluster with (--set cluster.bootstrap_expect)",
        "set cluster.discovery_strategy, or remove this key to form a single-core cluster",
    );
}

#[test]
fn core_that_names_other_cores_requires_discovery() {
    for (key, value) in [
        ("cluster.static.seeds", "core1@10.0.0.1"),
        ("cluster.dns.name", "cores.example.com"),
        ("cluster.etcd.server", "http://etcd:2379"),
        ("cluster.k8s.service_name", "cores"),
    ] {
        assert_rejected(
            &[&format!("{key}={value}")],
            &format!(
                "{key}: the `manual` strategy ignores this key, so a new core would form its own \
                 cluster (--set {key})"
            ),
            "set cluster.discovery_strategy, or remove this key",
        );
    }
}

/// The keys of a discovery strategy are validated even when that strategy is not selected.
#[test]
fn invalid_strategy_values_are_rejected() {
    for (setting, problem) in [
        ("dns.name=a b", "`a b` is not a valid domain name"),
        (
            "dns.servers=8.8.8.8",
            "name server `8.8.8.8`: `8.8.8.8` is not an IP address and a port",
        ),
        (
            "mcast.addr=10.0.0.1",
            "`10.0.0.1` is not an IPv4 multicast address",
        ),
        (
            "mcast.ports=0",
            "port `0`: `0` is not an integer from 1 to 65535",
        ),
        ("mcast.iface=eth0", "`eth0` is not an IPv4 address"),
        (
            "etcd.server=etcd:2379",
            "server `etcd:2379`: server URL must start with http:// or https://",
        ),
        (
            "etcd.node_ttl=2s",
            "2s is less than 5s; the registration of a busy core could expire",
        ),
        (
            "etcd.prefix=/",
            "`/` is not a valid prefix: use letters, digits, `/`, `_`, `-` and `.`",
        ),
        (
            "k8s.namespace=a/b",
            "`a/b` is not a valid Kubernetes name: use 1 to 63 lower-case letters, digits and `-`",
        ),
        ("k8s.address_type=name", "unknown value `name`"),
    ] {
        let (key, _) = setting.split_once('=').unwrap();
        let (message, _) = single_problem(&[&format!("cluster.{setting}")]);
        assert_eq!(
            message,
            format!("cluster.{key}: {problem} (--set cluster.{key})")
        );
    }
}

#[test]
fn selected_strategy_requires_its_settings() {
    for (setting, message) in [
        (
            "dns.port=1",
            "dns.name: the `dns` strategy requires a name to resolve",
        ),
        ("mcast.ports=", "mcast.ports: at least one port is required"),
        (
            "etcd.server=",
            "etcd.server: at least one server is required",
        ),
        (
            "etcd.user=root",
            "etcd.user: also requires cluster.etcd.password",
        ),
        ("etcd.key=/k", "etcd.key: also requires cluster.etcd.cert"),
    ] {
        let (strategy, _) = setting.split_once('.').unwrap();
        let (actual, _) = single_problem(&[
            &format!("cluster.discovery_strategy={strategy}"),
            "node.cookie=0123456789abcdef0123",
            &format!("cluster.{setting}"),
            "transport.bind=127.0.0.1:1",
        ]);
        assert!(
            actual.starts_with(&format!("cluster.{message}")),
            "{actual}"
        );
    }
}

#[test]
fn empty_roles_are_rejected() {
    for no_roles in ["node.roles=[]", "node.roles="] {
        assert_rejected(
            &[no_roles],
            "node.roles: at least one role is required (--set node.roles)",
            "set node.roles to [\"core\"], or remove it to use both roles",
        );
    }
}

#[test]
fn advertising_wildcard_address_is_rejected() {
    for wildcard in ["0.0.0.0:4370", "[::]:4370"] {
        assert_rejected(
            &[&format!("transport.advertise={wildcard}")],
            &format!(
                "transport.advertise: peers cannot connect to {wildcard} (--set \
                 transport.advertise)"
            ),
            "use an address of this machine, such as 10.0.0.1:4370",
        );
    }
    assert_rejected(
        &["node.name=a@::"],
        "node.name: transport.advertise defaults to this host, but peers cannot connect to :: \
         (--set node.name)",
        "set transport.advertise, or use a reachable host in node.name",
    );
    assert!(
        with_flags(&["node.name=a@::", "transport.advertise=[::1]:1"])
            .load()
            .is_ok()
    );
}

#[test]
fn advertising_port_0_is_rejected() {
    assert_rejected(
        &["transport.bind=127.0.0.1:0"],
        "transport.bind: port 0 selects a random port, which peers would not know (--set \
         transport.bind)",
        "use a fixed port, or set transport.advertise to the address that peers use",
    );
    assert_rejected(
        &["transport.advertise=10.0.0.1:0"],
        "transport.advertise: peers cannot connect to port 0 (--set transport.advertise)",
        "use the port on which peers reach this node",
    );
    let behind_a_proxy = ["transport.bind=127.0.0.1:0", "transport.advertise=h:1"];
    assert!(with_flags(&behind_a_proxy).load().is_ok());
}

#[test]
fn dial_override_rejects_wildcard_and_port_0() {
    for target in ["0.0.0.0:1", "127.0.0.1:0"] {
        assert_rejected(
            &[&format!("transport.dial.\"a@h\"={target}")],
            &format!(
                "transport.dial.\"a@h\": cannot connect to {target} (--set \
                 transport.dial.\"a@h\")"
            ),
            "",
        );
    }
}

#[test]
fn udp_transport_and_tcp_admin_may_share_port_number() {
    assert!(with_flags(&["admin.bind=127.0.0.1:4370"]).load().is_ok());
}

#[test]
fn admin_api_on_network_warns_without_tls() {
    let warnings = |fixture: Fixture| {
        let mut warnings = fixture.warnings();
        warnings.retain(|warning| warning.starts_with("admin."));
        warnings
    };
    let expected = "admin.bind: API keys and passwords cross the network unencrypted \
                    (--set admin.bind); set both admin.cert and admin.key to serve HTTPS";
    let open = "admin.bind=0.0.0.0:18083";
    assert_eq!(warnings(with_flags(&[open])), [expected]);
    let tls = with_flags(&[open, "admin.cert=DIR/cert", "admin.key=DIR/key"]);
    assert!(warnings(tls.touch("cert").touch("key")).is_empty());
    for loopback in ["127.0.0.2:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
        assert!(warnings(with_flags(&[&format!("admin.bind={loopback}")])).is_empty());
    }
}

#[test]
fn admin_certificate_requires_key() {
    assert_rejected(
        &["admin.cert=DIR/cert"],
        "admin.cert: admin.key is not set (--set admin.cert)",
        "set both admin.cert and admin.key to serve HTTPS",
    );
}

#[test]
fn weak_cookie_is_allowed_only_on_loopback() {
    let hint = "generate one with `openssl rand -hex 32`, or remove it and use join tokens";
    for (cookie, weakness) in [
        ("", "the cookie is empty"),
        ("changeme", "the cookie is a well-known value"),
        ("0123456789abcde", "the cookie has 15 bytes, fewer than 16"),
    ] {
        let cookie = format!("node.cookie={cookie}");
        assert_rejected(
            &[&cookie],
            &format!(
                "node.cookie: {weakness}, and transport.bind 0.0.0.0:4370 is not loopback \
                 (--set node.cookie)"
            ),
            hint,
        );
        let loopback = "transport.bind=127.0.0.1:4370";
        assert_rejected(
            &[&cookie, loopback, "transport.advertise=example.org:1"],
            &format!(
                "node.cookie: {weakness}, and transport.advertise example.org:1 is not \
                 loopback (--set node.cookie)"
            ),
            hint,
        );
        assert!(with_flags(&[&cookie, loopback]).load().is_ok());
    }
    assert!(with_flags(&["node.cookie=0123456789abcdef"]).load().is_ok());
}

#[test]
fn replicant_secret_must_be_strong_and_differ_from_the_cookie() {
    assert_rejected(
        &["node.replicant_secret=changeme"],
        "node.replicant_secret: the secret is a well-known value, and transport.bind \
         0.0.0.0:4370 is not loopback (--set node.replicant_secret)",
        "generate one with `openssl rand -hex 32`, or remove it and use join tokens",
    );
    assert_rejected(
        &[
            "node.cookie=0123456789abcdef",
            "node.replicant_secret=0123456789abcdef",
        ],
        "node.replicant_secret: it is the same as node.cookie, so a replicant could join as a \
         core (--set node.replicant_secret)",
        "generate a separate one with `openssl rand -hex 32`",
    );
}

#[test]
fn cookie_on_a_replicant_causes_a_warning() {
    let warns = |roles: &str| {
        let fixture = with_flags(&[
            roles,
            "node.cookie=0123456789abcdef",
            "cluster.discovery_strategy=static",
            "cluster.static.seeds=core1@10.0.0.1",
        ]);
        fixture.warnings().concat().contains("also admits cores")
    };
    assert!(warns("node.roles=replicant"));
    assert!(!warns("node.roles=core,replicant"));
}

#[test]
fn redacted_placeholder_is_rejected_as_cookie() {
    assert_rejected(
        &["node.cookie=<redacted>"],
        "node.cookie: `<redacted>` is the placeholder that `config show` prints for the cookie \
         (--set node.cookie)",
        "replace it with the actual cookie or file:///path",
    );
}

#[test]
fn transport_ca_cert_and_key_must_be_set_together() {
    let hint = "set all of ca, cert and key, or none of them to use the cluster's built-in CA";
    assert_rejected(
        &["transport.cert=/c"],
        "transport.cert: also requires transport.ca and transport.key (--set transport.cert)",
        hint,
    );
    assert_rejected(
        &["transport.key=/k", "transport.ca=/c"],
        "transport.ca: also requires transport.cert (--set transport.ca)",
        hint,
    );
}

#[test]
fn transport_certificates_must_be_readable_files() {
    let fixture = with_flags(&[
        "transport.ca=DIR/none",
        "transport.cert=DIR/cert",
        "transport.key=DIR/",
    ]);
    let expected = [
        "transport.ca: cannot read DIR/none: No such file or directory (os error 2) \
         (--set transport.ca)",
        "transport.key: DIR/ is a directory, not a file (--set transport.key)",
    ];
    assert_eq!(fixture.touch("cert").problems(), expected);
}

#[test]
fn all_problems_are_reported_together() {
    let problems = with_flags(&[
        "node.nmae=x",
        "node.roles=replicant",
        "admin.cert=DIR/cert",
        "transport.bind=127.0.0.1:0",
    ])
    .problems();
    assert_eq!(problems.len(), 4, "{problems:?}");
}

//! Checks of the node, cluster, transport and admin settings.

use std::collections::BTreeSet;

use quorate_model::cluster::member::Roles;

use super::Findings;
use crate::diagnostics::{Problem, ValueOrigin};
use crate::load::secrets::{cookie_weakness, permission_warning};
use crate::sections::Config;
use crate::sections::admin::AdminConfig;
use crate::sections::cluster::DiscoveryStrategy;
use crate::sections::discovery::{Discovery, EtcdConfig};
use crate::sections::schema::entry_path;
use crate::sections::transport::TransportConfig;

const KEYS_THAT_LOCATE_CORES: [&str; 4] = [
    "cluster.static.seeds",
    "cluster.dns.name",
    "cluster.etcd.server",
    "cluster.k8s.service_name",
];

pub(super) fn check(config: &Config, findings: &mut Findings<'_>) {
    check_discovery(config, findings);
    check_shared_secrets(config, findings);
    check_transport(&config.transport, findings);
    check_secret_files(config, findings);
    check_admin(&config.admin, findings);
}

fn check_admin(admin: &AdminConfig, findings: &mut Findings<'_>) {
    let hint = "set both admin.cert and admin.key to serve HTTPS";
    match (&admin.cert, &admin.key) {
        (Some(cert), Some(key)) => {
            findings.require_readable("admin.cert", cert);
            findings.require_readable("admin.key", key);
            findings.warnings.extend(permission_warning(key));
        }
        (Some(_), None) => findings.reject("admin.cert", "admin.key is not set", hint),
        (None, Some(_)) => findings.reject("admin.key", "admin.cert is not set", hint),
        (None, None) if admin.bind.ip().to_canonical().is_loopback() => {}
        (None, None) => findings.warn(
            "admin.bind",
            "API keys and passwords cross the network unencrypted",
            hint,
        ),
    }
}

/// Checks that the discovery strategy suits the node's roles and has the settings it needs.
fn check_discovery(config: &Config, findings: &mut Findings<'_>) {
    let roles = config.node.roles;
    let strategy = config.cluster.discovery_strategy;
    let is_manual = strategy == DiscoveryStrategy::Manual;
    if is_manual && roles == Roles::Replicant {
        findings.reject(
            "cluster.discovery_strategy",
            "a replicant needs discovery to find cores; `manual` works only for cores",
            "set cluster.discovery_strategy to \"static\" and list cores in cluster.static.seeds",
        );
    }
    if is_manual && roles.is_core() && config.cluster.bootstrap_expect.is_some() {
        findings.reject(
            "cluster.bootstrap_expect",
            "the `manual` strategy cannot discover other cores to form a cluster with",
            "set cluster.discovery_strategy, or remove this key to form a single-core cluster",
        );
    }
    // Such a core would form a second cluster whenever it starts with an empty data directory.
    for key in KEYS_THAT_LOCATE_CORES {
        if is_manual && roles.is_core() && findings.origins.contains(key) {
            findings.reject(
                key,
                "the `manual` strategy ignores this key, so a new core would form its own cluster",
                "set cluster.discovery_strategy, or remove this key",
            );
        }
    }
    // Cores that discover each other authenticate with the cookie, and multicast discovery derives
    // its keys from the shared secrets. With the other strategies, a replicant can use a token.
    let needs_cookie = match strategy {
        DiscoveryStrategy::Manual => false,
        DiscoveryStrategy::Mcast => roles.is_core() || config.node.replicant_secret.is_none(),
        _ => roles.is_core(),
    };
    if needs_cookie && config.node.cookie.is_none() {
        let key = if roles.is_core() {
            "node.cookie on all cores"
        } else {
            "node.replicant_secret on all nodes"
        };
        let name = strategy.as_str();
        findings.reject(
            "cluster.discovery_strategy",
            &format!("`{name}` requires a shared secret so that nodes can authenticate each other"),
            &format!("set the same {key}; generate one with `openssl rand -hex 32`"),
        );
    }
    match &config.discovery {
        Discovery::Static(list) if list.seeds.is_empty() => findings.reject(
            "cluster.discovery_strategy",
            "`static` requires at least one seed",
            "set cluster.static.seeds, such as [\"core1@10.0.0.1\", \"core2@10.0.0.2:4370\"]",
        ),
        Discovery::Mcast(mcast) if mcast.ports.is_empty() => findings.reject(
            "cluster.mcast.ports",
            "at least one port is required",
            "remove this key to use ports 4369 and 4370",
        ),
        Discovery::Etcd(etcd) => check_etcd(etcd, findings),
        _ => {}
    }
}

fn check_etcd(etcd: &EtcdConfig, findings: &mut Findings<'_>) {
    if etcd.servers.is_empty() {
        findings.reject(
            "cluster.etcd.server",
            "at least one server is required",
            "remove this key to use http://127.0.0.1:2379",
        );
    }
    findings.require_both_or_neither("cluster.etcd.user", "cluster.etcd.password");
    findings.require_both_or_neither("cluster.etcd.cert", "cluster.etcd.key");
}

/// Keeps the cookie from replicants, and rejects weak secrets unless the transport is
/// loopback-only.
fn check_shared_secrets(config: &Config, findings: &mut Findings<'_>) {
    let node = &config.node;
    if let (Some(cookie), Some(secret)) = (&node.cookie, &node.replicant_secret)
        && cookie.reveal().trim() == secret.reveal().trim()
    {
        findings.reject(
            "node.replicant_secret",
            "it is the same as node.cookie, so a replicant could join as a core",
            "generate a separate one with `openssl rand -hex 32`",
        );
    }
    if node.roles == Roles::Replicant && node.cookie.is_some() {
        findings.warn(
            "node.cookie",
            "the cookie also admits cores, so this replicant's configuration gives full control \
             of the cluster",
            "remove it, and set node.replicant_secret on the cores and the replicants",
        );
    }
    let transport = &config.transport;
    let exposed_address = if !transport.bind.ip().to_canonical().is_loopback() {
        format!("transport.bind {}", transport.bind)
    } else if !transport.advertise.is_loopback() {
        format!("transport.advertise {}", transport.advertise)
    } else {
        return;
    };
    for (key, label, secret) in [
        ("node.cookie", "cookie", &node.cookie),
        ("node.replicant_secret", "secret", &node.replicant_secret),
    ] {
        if let Some(weakness) = secret
            .as_ref()
            .and_then(|secret| cookie_weakness(label, secret))
        {
            findings.reject(
                key,
                &format!("{weakness}, and {exposed_address} is not loopback"),
                "generate one with `openssl rand -hex 32`, or remove it and use join tokens",
            );
        }
    }
}

fn check_transport(transport: &TransportConfig, findings: &mut Findings<'_>) {
    // A problem with a derived address is reported for the key that it came from.
    let is_derived = *findings.origins.get("transport.advertise") == ValueOrigin::NAME_AND_BIND;
    let advertise = &transport.advertise;
    let host = transport.advertise.host();
    if advertise.is_wildcard() && is_derived {
        findings.reject(
            "node.name",
            &format!(
                "transport.advertise defaults to this host, but peers cannot connect to {host}"
            ),
            "set transport.advertise, or use a reachable host in node.name",
        );
    } else if advertise.is_wildcard() {
        findings.reject(
            "transport.advertise",
            &format!("peers cannot connect to {advertise}"),
            "use an address of this machine, such as 10.0.0.1:4370",
        );
    }
    if advertise.port() == 0 && is_derived {
        findings.reject(
            "transport.bind",
            "port 0 selects a random port, which peers would not know",
            "use a fixed port, or set transport.advertise to the address that peers use",
        );
    } else if advertise.port() == 0 {
        findings.reject(
            "transport.advertise",
            "peers cannot connect to port 0",
            "use the port on which peers reach this node",
        );
    }
    if let Some(pki) = transport.pki() {
        findings.require_readable("transport.ca", &pki.ca);
        findings.require_readable("transport.cert", &pki.cert);
        findings.require_readable("transport.key", &pki.key);
    }
    for (name, target) in &transport.dial {
        if target.is_wildcard() || target.port() == 0 {
            let key = entry_path("transport.dial", name.as_str());
            let problem = Problem::new(format!("cannot connect to {target}"));
            findings.errors.push(problem.at(&key, findings.origins));
        }
    }
}

/// Warns about private keys and the access file if other users can read them.
fn check_secret_files(config: &Config, findings: &mut Findings<'_>) {
    let tls = config
        .listeners
        .enabled
        .iter()
        .flat_map(|listener| &listener.tls);
    let mut files: BTreeSet<_> = tls.map(|tls| &tls.key).collect();
    files.extend(config.transport.key.iter().chain(&config.auth.file));
    files.extend(config.auth_jwt.key.iter().chain(&config.auth_http.key));
    files.extend(&config.auth_postgres.key);
    if let Discovery::Etcd(etcd) = &config.discovery {
        files.extend(etcd.key.iter());
    }
    for file in files {
        findings.warnings.extend(permission_warning(file));
    }
}

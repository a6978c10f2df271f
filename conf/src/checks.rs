//! Validation of node, cluster, transport and admin settings after each value has been parsed:
//! rules that span several keys or need the file system. Client-facing settings are validated in
//! `client_checks`.
//!
//! A node is a core (a Raft member), a replicant (it serves clients from a copy of a core's state),
//! or both. The transport carries node-to-node traffic.

use std::collections::BTreeSet;

use quorate_model::cluster::member::Roles;

use crate::bound_socket::{BoundSocket, Protocol, find_collisions};
use crate::config::Config;
use crate::cookie::{cookie_weakness, permission_warning};
use crate::discovery_config::{Discovery, DiscoveryStrategy, EtcdConfig};
use crate::origin::{Origin, Origins};
use crate::pki::check_readable;
use crate::problem::Problem;
use crate::setting::entry_path;

/// Returns every problem found; any of them prevents the node from starting. `origins` tells where
/// each key's value came from, so that a problem can point there.
pub(crate) fn check_node(config: &Config, origins: &Origins) -> Vec<Problem> {
    let mut problems = Vec::new();
    problems.extend(check_discovery(config, origins));
    problems.extend(check_cookie(config, origins));
    problems.extend(check_advertised_host(config, origins));
    problems.extend(check_advertised_port(config, origins));
    problems.extend(check_pki(config, origins));
    problems.extend(check_dial(config, origins));
    problems.extend(check_admin(config, origins));
    problems.extend(find_collisions(&bound_sockets(config)));
    problems
}

/// All sockets that the node will bind.
fn bound_sockets(config: &Config) -> Vec<BoundSocket> {
    let mut sockets = vec![
        BoundSocket {
            key: "transport.bind".to_owned(),
            protocol: Protocol::Udp,
            address: config.transport.bind,
        },
        BoundSocket {
            key: "admin.bind".to_owned(),
            protocol: Protocol::Tcp,
            address: config.admin.bind,
        },
    ];
    let mqtt_listeners = config.listeners.enabled.iter();
    sockets.extend(mqtt_listeners.map(|listener| BoundSocket {
        key: format!("{}.bind", listener.id.section()),
        protocol: listener.id.kind.protocol(),
        address: listener.bind,
    }));
    sockets
}

/// Warns about private keys and the SCRAM user file if other users can read them.
pub(crate) fn secret_file_warnings(config: &Config) -> Vec<Problem> {
    let transport_key = config.transport.pki.iter().map(|pki| &pki.key);
    let listeners = config.listeners.enabled.iter();
    let listener_keys = listeners.filter_map(|listener| Some(&listener.tls()?.key));
    let users_file = config.auth.scram_users.iter();
    let etcd_key = match &config.cluster.discovery {
        Discovery::Etcd(etcd) => etcd.key.as_ref(),
        _ => None,
    };
    let files: BTreeSet<_> = transport_key
        .chain(listener_keys)
        .chain(users_file)
        .chain(etcd_key)
        .collect();
    files
        .into_iter()
        .filter_map(|file| permission_warning(file))
        .collect()
}

/// Checks that the discovery strategy (how the node finds cores) suits the node's roles and has the
/// settings it needs.
fn check_discovery(config: &Config, origins: &Origins) -> Vec<Problem> {
    let cluster = &config.cluster;
    let roles = config.node.roles;
    let strategy = cluster.discovery.strategy();
    let problem_for = |key: &str, message: String, hint: &str| {
        let problem = Problem::new(message)
            .for_key(key)
            .with_origin(origins.get(key));
        problem.with_hint(hint)
    };
    let mut problems = Vec::new();
    // With `manual`, nothing is discovered: an operator tells each core which cluster to join.
    let is_manual = strategy == DiscoveryStrategy::Manual;
    if is_manual && roles == Roles::Replicant {
        problems.push(problem_for(
            "cluster.discovery_strategy",
            "a replicant needs discovery to find cores; `manual` works only for cores".to_owned(),
            "set cluster.discovery_strategy to \"static\" and list cores in cluster.static.seeds",
        ));
    }
    // `bootstrap_expect` is the number of cores that must find each other to form a new cluster.
    if is_manual && roles.is_core() && cluster.bootstrap_expect.is_some() {
        problems.push(problem_for(
            "cluster.bootstrap_expect",
            "the `manual` strategy cannot discover other cores to form a cluster with".to_owned(),
            "set cluster.discovery_strategy, or remove this key to form a single-core cluster",
        ));
    }
    // The cookie is the cluster's shared secret. Cores that discover each other authenticate with
    // it, and multicast discovery derives its own key from it. With the other strategies, a
    // replicant needs no cookie, because it can present a join token instead.
    let needs_cookie = match strategy {
        DiscoveryStrategy::Manual => false,
        DiscoveryStrategy::Mcast => true,
        _ => roles.is_core(),
    };
    if needs_cookie && config.node.cookie.is_none() {
        let strategy = strategy.as_str();
        problems.push(problem_for(
            "cluster.discovery_strategy",
            format!(
                "`{strategy}` requires a shared secret so that nodes can authenticate each other"
            ),
            "set the same node.cookie on all nodes; generate one with `openssl rand -hex 32`",
        ));
    }
    match &cluster.discovery {
        Discovery::Static { seeds } if seeds.is_empty() => problems.push(problem_for(
            "cluster.discovery_strategy",
            "`static` requires at least one seed".to_owned(),
            "set cluster.static.seeds, such as [\"core1@10.0.0.1\", \"core2@10.0.0.2:4370\"]",
        )),
        Discovery::Mcast(mcast) if mcast.ports.is_empty() => problems.push(problem_for(
            "cluster.mcast.ports",
            "at least one port is required".to_owned(),
            "remove this key to use ports 4369 and 4370",
        )),
        Discovery::Etcd(etcd) => problems.extend(check_etcd(etcd, problem_for)),
        _ => {}
    }
    problems
}

fn check_etcd(
    etcd: &EtcdConfig,
    problem_for: impl Fn(&str, String, &str) -> Problem,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    if etcd.servers.is_empty() {
        problems.push(problem_for(
            "cluster.etcd.server",
            "at least one server is required".to_owned(),
            "remove this key to use http://127.0.0.1:2379",
        ));
    }
    if etcd.servers.iter().any(|server| server.is_tls) && etcd.ca.is_none() {
        problems.push(problem_for(
            "cluster.etcd.server",
            "an https:// server requires a CA certificate".to_owned(),
            "set cluster.etcd.ca to the CA that signed the server's certificate",
        ));
    }
    for (is_set, is_other_missing, key, other_key) in [
        (
            etcd.user.is_some(),
            etcd.password.is_none(),
            "user",
            "password",
        ),
        (
            etcd.password.is_some(),
            etcd.user.is_none(),
            "password",
            "user",
        ),
        (etcd.cert.is_some(), etcd.key.is_none(), "cert", "key"),
        (etcd.key.is_some(), etcd.cert.is_none(), "key", "cert"),
    ] {
        if is_set && is_other_missing {
            problems.push(problem_for(
                &format!("cluster.etcd.{key}"),
                format!("also requires cluster.etcd.{other_key}"),
                "set both or neither",
            ));
        }
    }
    problems
}

/// Rejects a weak cookie (the cluster's shared secret) unless the transport is loopback-only.
fn check_cookie(config: &Config, origins: &Origins) -> Option<Problem> {
    let weakness = cookie_weakness(config.node.cookie.as_ref()?)?;
    let transport = &config.transport;
    let exposed_address = if !transport.bind.ip().to_canonical().is_loopback() {
        format!("transport.bind {}", transport.bind)
    } else if !transport.advertise.is_loopback() {
        format!("transport.advertise {}", transport.advertise)
    } else {
        return None;
    };
    let problem = Problem::new(format!("{weakness}, and {exposed_address} is not loopback"))
        .for_key("node.cookie")
        .with_origin(origins.get("node.cookie"))
        .with_hint("generate one with `openssl rand -hex 32`, or remove it and use join tokens");
    Some(problem)
}

/// Whether `transport.advertise` is unset and was derived from `node.name` and `transport.bind`.
fn is_advertise_derived(origins: &Origins) -> bool {
    *origins.get("transport.advertise") == Origin::NAME_AND_BIND
}

fn check_advertised_host(config: &Config, origins: &Origins) -> Option<Problem> {
    let advertise = &config.transport.advertise;
    let problem = if !advertise.is_wildcard() {
        return None;
    } else if is_advertise_derived(origins) {
        Problem::new(format!(
            "transport.advertise defaults to this host, but peers cannot connect to {}",
            advertise.host()
        ))
        .for_key("node.name")
        .with_origin(origins.get("node.name"))
        .with_hint("set transport.advertise, or use a reachable host in node.name")
    } else {
        Problem::new(format!("peers cannot connect to {advertise}"))
            .for_key("transport.advertise")
            .with_origin(origins.get("transport.advertise"))
            .with_hint("use an address of this machine, such as 10.0.0.1:4370")
    };
    Some(problem)
}

fn check_advertised_port(config: &Config, origins: &Origins) -> Option<Problem> {
    let problem = if config.transport.advertise.port() != 0 {
        return None;
    } else if is_advertise_derived(origins) {
        Problem::new("port 0 selects a random port, which peers would not know")
            .for_key("transport.bind")
            .with_origin(origins.get("transport.bind"))
            .with_hint("use a fixed port, or set transport.advertise to the address that peers use")
    } else {
        Problem::new("peers cannot connect to port 0")
            .for_key("transport.advertise")
            .with_origin(origins.get("transport.advertise"))
            .with_hint("use the port on which peers reach this node")
    };
    Some(problem)
}

/// Checks that the operator-supplied certificate and key files, if any, are readable.
fn check_pki(config: &Config, origins: &Origins) -> Vec<Problem> {
    let Some(pki) = &config.transport.pki else {
        return Vec::new();
    };
    let files = [
        ("transport.ca", &pki.ca),
        ("transport.cert", &pki.cert),
        ("transport.key", &pki.key),
    ];
    let unreadable = files.into_iter().filter_map(|(key, path)| {
        let problem = check_readable(path).err()?;
        Some(problem.for_key(key).with_origin(origins.get(key)))
    });
    unreadable.collect()
}

/// Rejects `transport.dial` entries, which override a peer's advertised address, if they have a
/// wildcard address or port 0.
fn check_dial(config: &Config, origins: &Origins) -> Vec<Problem> {
    let overrides = config.transport.dial.iter();
    let undialable = overrides.filter(|(_, target)| target.is_wildcard() || target.port() == 0);
    undialable
        .map(|(name, target)| {
            let key = entry_path("transport.dial", name.as_str());
            Problem::new(format!("cannot connect to {target}"))
                .for_key(&key)
                .with_origin(origins.get(&key))
        })
        .collect()
}

fn check_admin(config: &Config, origins: &Origins) -> Option<Problem> {
    let bind = config.admin.bind;
    let is_exposed = !bind.ip().to_canonical().is_loopback();
    is_exposed.then(|| {
        Problem::new(format!(
            "{bind} is not loopback, and the admin API has no authentication"
        ))
        .for_key("admin.bind")
        .with_origin(origins.get("admin.bind"))
        .with_hint(format!(
            "set admin.bind to 127.0.0.1:{} and access it from this machine",
            bind.port()
        ))
    })
}

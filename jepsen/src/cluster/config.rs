//! The configuration of a node: its addresses, paths, credentials, roles and discovery, followed by
//! the run's overrides. All other keys keep their defaults.

use std::path::Path;

use super::layout::{Layout, Role};
use super::tls;
use crate::plan::{Settings, overrides};

pub(super) const COOKIE_FILE: &str = "cookie";
pub(super) const REPLICANT_SECRET_FILE: &str = "replicant-secret";

/// The spare core never serves clients.
pub(super) fn serves_clients(node: usize, layout: &Layout, run: &Settings) -> bool {
    layout.roles[node] == Role::Replicant || (run.both_roles && node < run.cores as usize)
}

/// Returns the node's configuration as `KEY=VALUE` pairs.
pub(super) fn keys(node: usize, layout: &Layout, run: &Settings, work_dir: &Path) -> Vec<String> {
    let secret = |name: &str| format!("file://{}", work_dir.join(name).display());
    let is_core = layout.roles[node] == Role::Core;
    let is_serving = serves_clients(node, layout, run);
    let roles = match (is_core, is_serving) {
        (true, true) => "core,replicant",
        (true, false) => "core",
        (false, _) => "replicant",
    };
    let mut keys = vec![
        format!("node.name={}", layout.full_name(node)),
        format!("node.roles={roles}"),
        format!("node.replicant_secret={}", secret(REPLICANT_SECRET_FILE)),
        format!("transport.bind={}", layout.transport_address(node)),
        format!("admin.bind={}", layout.admin_address(node)),
    ];
    keys.extend(run.zone(node).map(|zone| format!("node.zone=zone{zone}")));
    // Reach the other nodes through the fault-injecting network.
    for other in (0..layout.node_count()).filter(|other| *other != node) {
        let name = layout.full_name(other);
        let address = layout.dial_address(node, other);
        keys.push(format!("transport.dial.\"{name}\"={address}"));
    }
    if is_core {
        keys.push(format!("node.cookie={}", secret(COOKIE_FILE)));
    }
    // The spare core has no discovery, because it tests the manual join.
    if node < (run.cores + run.replicants) as usize {
        let seeds = (0..run.cores as usize).map(|core| {
            let address = if core == node {
                layout.transport_address(node)
            } else {
                layout.dial_address(node, core)
            };
            format!("{}@{address}", layout.name(core))
        });
        let seeds: Vec<String> = seeds.collect();
        keys.push("cluster.discovery_strategy=static".to_owned());
        keys.push(format!("cluster.static.seeds={}", seeds.join(",")));
        keys.extend(is_core.then(|| format!("cluster.bootstrap_expect={}", run.cores)));
    }
    if is_serving {
        let address = layout.mqtt_address(node);
        keys.push(format!("listeners.tcp.default.bind={address}"));
        if run.tls {
            keys.extend(tls::listener_settings(node, layout, work_dir));
        }
    }
    keys.extend(overrides::all(run));
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::layout::NetworkMode;
    use crate::plan::tests::settings;

    #[test]
    fn every_key_describes_the_deployment_or_is_a_reported_override() {
        let deployment = [
            "node.",
            "transport.bind=",
            "transport.dial.",
            "admin.bind=",
            "cluster.discovery_strategy=",
            "cluster.static.seeds=",
            "cluster.bootstrap_expect=",
            "listeners.tcp.default.bind=",
            "listeners.tls.default.bind=",
            "listeners.tls.default.cert=",
            "listeners.tls.default.key=",
        ];
        let mut run = settings("all", "all", 1);
        run.tls = true;
        run.overrides = vec!["mqtt.max_inflight=1".to_owned()];
        let layout = Layout::new(NetworkMode::Namespaces, run.cores, run.replicants, 1);
        for node in 0..layout.node_count() {
            let mut keys = keys(node, &layout, &run, Path::new("dir"));
            keys.retain(|key| !deployment.iter().any(|prefix| key.starts_with(prefix)));
            assert_eq!(keys.pop().as_deref(), Some("mqtt.max_inflight=1"));
            assert!(keys.iter().all(|key| key.starts_with("log.")), "{keys:?}");
        }
        assert!(overrides::describe_configuration(&run).contains("max_inflight=1"));
    }
}

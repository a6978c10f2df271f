//! Runs this node's discovery of cores: builds the configured strategy, drives the search, and
//! reports its status to the admin API.
//!
//! Discovery also supports bootstrap, in which new cores probe the discovered addresses to agree on
//! which of them creates the cluster. That core first claims the cluster ID in the discovery
//! backend, if the backend can store it, so that no second cluster forms.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_admin::HealthCheck;
use quorate_admin::api::{DiscoveredAddress, DiscoveryStatus};
use quorate_conf::{Config, CoreAddress};
use quorate_core::{BootstrapDiscovery, BootstrapStatus, DiskError, Phase, ProbeOutcome};
use quorate_discovery::{
    Dns, Etcd, K8s, LocalCore, Mcast, Search, SearchStatus, StaticSeeds, Strategy,
};
use quorate_model::cluster::member::Roles;
use quorate_model::ids::ClusterId;
use quorate_transport::admission::ProbeError;
use quorate_transport::sleep_aligned;
use quorate_transport::{CookieKey, JoinConnectionError};
use quorate_wiring::ClusterHandle;
use tokio::sync::watch;

use crate::platform::{OsPlatform, random_seed};

/// How often the search is updated with the node's membership state.
const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Discovery {
    search: Search,
    /// The number of cores required to form a new cluster; `None` if this node only joins.
    bootstrap_expect: Option<u16>,
    /// The name that `dns` looks up. It must have a record for every core, including this one.
    dns_name: Option<String>,
    /// Gives access to the data directory, which stores whether discovery is enabled.
    platform: Arc<OsPlatform>,
    /// Whether the operator allows discovery; a copy of the setting in the data directory. The
    /// search has its own flag, which is also off once the node has been removed from its cluster.
    is_enabled: AtomicBool,
}

impl Discovery {
    /// Starts discovery, or returns `None` if the strategy is `manual`.
    pub(crate) fn start(
        config: &Config,
        cookie: Option<&CookieKey>,
        replicant_secret: Option<&CookieKey>,
        platform: &Arc<OsPlatform>,
    ) -> Option<Arc<Self>> {
        let strategy = build_strategy(config, cookie, replicant_secret)?;
        let is_enabled = platform.dir().is_discovery_enabled();
        // The search starts disabled; `track_membership` enables it.
        let search = Search::start(strategy, false, random_seed);
        let dns_name = match &config.discovery {
            quorate_conf::Discovery::Dns(dns) => Some(dns.name.clone()),
            _ => None,
        };
        Some(Arc::new(Self {
            search,
            dns_name,
            bootstrap_expect: config.cluster.bootstrap_expect,
            platform: Arc::clone(platform),
            is_enabled: AtomicBool::new(is_enabled),
        }))
    }

    /// Keeps the search in step with the node's membership. Lookups are more frequent while the
    /// node is not in a cluster, and stop if the node is removed from its cluster or the operator
    /// disables discovery. Never returns.
    pub(crate) async fn track_membership(self: Arc<Self>, cluster: ClusterHandle) {
        loop {
            let (is_joined, is_removed) = match &cluster {
                ClusterHandle::Core(node) => {
                    let phase = node.phase();
                    let is_joined = phase == Phase::Member
                        && node
                            .core()
                            .is_some_and(|core| core.metrics().leader.is_some());
                    (is_joined, phase == Phase::Removed)
                }
                ClusterHandle::Replicant(node) => (node.upstream().is_some(), false),
            };
            self.search.set_joined(is_joined);
            self.search
                .set_enabled(self.is_enabled.load(Relaxed) && !is_removed);
            sleep_aligned(cluster.clock().now(), MEMBERSHIP_POLL_INTERVAL).await;
        }
    }

    /// Enables or disables discovery and persists the setting across restarts.
    pub(crate) fn set_enabled(&self, is_enabled: bool) -> Result<(), DiskError> {
        self.platform.dir().set_discovery_enabled(is_enabled)?;
        self.is_enabled.store(is_enabled, Relaxed);
        self.search.set_enabled(is_enabled);
        Ok(())
    }

    pub(crate) async fn shutdown(&self) {
        self.search.shutdown().await;
    }

    /// Combines the result of the latest lookup with the progress of bootstrap, for the admin API.
    pub(crate) fn status(&self, bootstrap: &BootstrapStatus) -> DiscoveryStatus {
        let status = self.search.status();
        let (problem, hint) = match status.error {
            Some(error) => (Some(error.message), error.hint),
            None => (None, None),
        };
        let addresses = status.addresses.into_iter().flatten();
        DiscoveryStatus {
            strategy: status.strategy.to_owned(),
            enabled: status.is_enabled,
            last_success_s: status.since_last_success.map(|elapsed| elapsed.as_secs()),
            found: addresses
                .map(|address| discovered_address(address, &bootstrap.probes))
                .collect(),
            problem,
            hint,
            waiting_for: bootstrap.waiting_for.clone(),
        }
    }

    /// The discovered addresses whose latest probe found a member of another cluster than `own`,
    /// or of a second one with the same ID.
    pub(crate) fn foreign_cores(&self, bootstrap: &BootstrapStatus, own: ClusterId) -> Vec<String> {
        // The probes are not repeated while discovery is disabled, but it then has no addresses.
        let discovered = self.search.status().addresses.unwrap_or_default();
        let mut foreign = Vec::new();
        for (address, outcome) in &bootstrap.probes {
            let Ok(response) = outcome else {
                continue;
            };
            let has_other_id = response.cluster.is_some_and(|cluster| cluster != own);
            let is_split = bootstrap.split_cores.contains(&response.node);
            if (has_other_id || is_split) && discovered.contains(address) {
                foreign.push(address.clone());
            }
        }
        foreign
    }

    /// Returns the `discovery` health check. It always passes for a node that has joined.
    pub(crate) fn health_check(&self, is_joined: bool) -> HealthCheck {
        let status = self.search.status();
        HealthCheck {
            name: String::from("discovery"),
            ok: is_joined || (status.is_enabled && status.error.is_none()),
            detail: Some(describe_status(&status)),
        }
    }

    /// Returns why discovery is not working, if it is disabled or its last lookup failed.
    pub(crate) fn problem(&self) -> Option<String> {
        let status = self.search.status();
        let disabled_message = (!status.is_enabled).then(|| describe_status(&status));
        disabled_message.or_else(|| status.error.map(|error| error.message))
    }
}

fn describe_status(status: &SearchStatus) -> String {
    let strategy = status.strategy;
    match (&status.error, &status.addresses) {
        _ if !status.is_enabled => format!("{strategy} is disabled"),
        (Some(error), _) => format!("{strategy}: {error}"),
        (None, None) => format!("{strategy} has no result yet"),
        (None, Some(addresses)) => {
            let elapsed_s = status.since_last_success.unwrap_or_default().as_secs();
            format!(
                "strategy {strategy} found {} address(es) {elapsed_s}s ago",
                addresses.len()
            )
        }
    }
}

/// Pairs `address` with the outcome of the latest bootstrap probe sent to it.
fn discovered_address(address: String, probes: &[ProbeOutcome]) -> DiscoveredAddress {
    let probe = probes
        .iter()
        .find(|(probed_address, _)| *probed_address == address);
    let status = probe.map(|(_, outcome)| match outcome {
        Ok(response) => {
            let name = &response.name;
            match (response.cluster, response.is_joining) {
                (Some(cluster), _) => format!("{name}, member of cluster {cluster}"),
                (None, true) => format!("{name}, joining a cluster"),
                (None, false) => format!("{name}, not in a cluster yet"),
            }
        }
        Err(ProbeError::Connection(JoinConnectionError::Unreachable { attempts })) => {
            // `attempts` describes the failure as `ADDRESS: reason`. Omit the address, which is
            // reported separately.
            let reason = attempts.strip_prefix(&format!("{address}: "));
            reason.unwrap_or(attempts).to_owned()
        }
        Err(error) => error.to_string(),
    });
    DiscoveredAddress { address, status }
}

impl BootstrapDiscovery for Discovery {
    fn addresses(&self) -> watch::Receiver<Option<Vec<String>>> {
        self.search.addresses()
    }

    /// Returns the number of cores required to form a cluster, or `None` if this node may only join
    /// one. That includes the case where the lookup found too many addresses and truncated the
    /// list: a cluster may already exist at an omitted address, so this node must not form another.
    fn expected_cores(&self) -> Option<u16> {
        self.bootstrap_expect
            .filter(|_| !self.search.is_truncated())
    }

    fn empty_result_problem(&self) -> Option<String> {
        let name = self.dns_name.as_ref()?;
        Some(format!(
            "{name} lists no core, not even this one, so a cluster may exist; correct \
             cluster.dns.name or its records, or run `quorate node init` to form a new cluster"
        ))
    }

    fn stores_claims(&self) -> bool {
        self.search.stores_claims()
    }

    fn claim(&self, cluster: ClusterId) -> BoxFuture<'_, Result<(), String>> {
        async move {
            let result = self.search.claim_cluster(cluster.to_string()).await;
            result.map_err(|error| match error.hint {
                Some(hint) => format!("{}; {hint}", error.message),
                None => error.message,
            })
        }
        .boxed()
    }
}

fn build_strategy(
    config: &Config,
    cookie: Option<&CookieKey>,
    replicant_secret: Option<&CookieKey>,
) -> Option<Arc<dyn Strategy>> {
    // With multicast and etcd, a core announces its own name and address. A replicant only looks
    // for cores.
    let local_core = || {
        let is_core = config.node.roles != Roles::Replicant;
        is_core.then(|| LocalCore {
            name: config.node.name.clone(),
            address: config.transport.advertise.to_string(),
        })
    };
    Some(match config.discovery.clone() {
        quorate_conf::Discovery::Manual => return None,
        quorate_conf::Discovery::Static(list) => Arc::new(StaticSeeds::new(
            list.seeds.iter().map(CoreAddress::dial_address).collect(),
        )),
        quorate_conf::Discovery::Dns(dns) => Arc::new(Dns::new(dns)),
        quorate_conf::Discovery::Mcast(mcast) => {
            let derive = |key: &CookieKey| key.derive_secret(b"quorate multicast discovery v1");
            // Configuration validation guarantees a key for multicast discovery.
            let own_key = if config.node.roles.is_core() {
                cookie?
            } else {
                replicant_secret.or(cookie)?
            };
            let mut mcast = Mcast::new(mcast, &derive(own_key), local_core());
            if let Some(key) = replicant_secret {
                mcast.accept_replicants(&derive(key));
            }
            Arc::new(mcast)
        }
        quorate_conf::Discovery::Etcd(etcd) => {
            Arc::new(Etcd::new(etcd, config.cluster.name.as_str(), local_core()))
        }
        quorate_conf::Discovery::K8s(k8s) => {
            Arc::new(K8s::new(k8s, config.transport.advertise.port()))
        }
    })
}

//! Implements the admin API for a replicant, a node that serves MQTT clients but is not a Raft
//! member. It holds a *view*, a partial copy of the cluster state, which it replicates from a core
//! (a Raft member).
//!
//! Operations on membership, join tokens and the CA are rejected with a hint to use a core.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use quorate_admin::api::{
    self, ClusterStatus, Code, CreateTokenRequest, DiscoveryStatus, HistoryEvent, JoinRequest,
    NewToken, Phase, Problem, ThisNode, TokenInfo,
};
use quorate_admin::{AdminService, ClientService, HealthCheck, Metric, Reply};
use quorate_conf::Config;
use quorate_core::BootstrapStatus;
use quorate_replicant::{JoinError, Readiness, Replicant};
use quorate_wiring::ClusterHandle;
use tokio::time::Instant;

use crate::clients::ClientAdmin;
use crate::discovery::Discovery;
use crate::mqtt::BrokerMetricsHandle;
use crate::{metrics, problems, status};

pub(crate) struct ReplicantAdmin {
    node: Replicant,
    config: Config,
    /// Supplies the metrics and health check of this process's MQTT broker, once it has started.
    broker: BrokerMetricsHandle,
    /// Implements the part of the API that manages MQTT clients.
    clients: ClientAdmin,
    /// Finds the addresses of cores. `None` if discovery is not configured.
    discovery: Option<Arc<Discovery>>,
}

impl ReplicantAdmin {
    pub(crate) fn new(
        node: Replicant,
        config: Config,
        broker: BrokerMetricsHandle,
        discovery: Option<Arc<Discovery>>,
    ) -> Self {
        Self {
            discovery,
            clients: ClientAdmin::new(ClusterHandle::Replicant(node.clone())),
            node,
            config,
            broker,
        }
    }

    /// Explains why this node's latest attempt to join or rejoin the cluster failed. Returns `None`
    /// once a core has admitted the node.
    fn join_error(&self) -> Option<String> {
        match self.node.last_join_error()? {
            JoinError::NoCore => {
                // No core was found. Discovery may know a more specific reason.
                let problem = self
                    .discovery
                    .as_ref()
                    .and_then(|discovery| discovery.problem());
                problem.or_else(|| Some(JoinError::NoCore.to_string()))
            }
            error => Some(error.to_string()),
        }
    }

    fn this_node(&self) -> ThisNode {
        let identity = self.node.identity();
        let is_member = identity.membership.is_some();
        ThisNode {
            name: self.config.node.name.to_string(),
            id: identity.node.to_string(),
            phase: if is_member {
                Phase::Member
            } else {
                Phase::Joining
            },
            detail: self.join_error(),
        }
    }
}

/// Builds the `lease` health check from the time left on the node's lease. A node may only serve
/// clients while it holds a lease from the leader.
pub(crate) fn lease_check(remaining: Option<Duration>) -> HealthCheck {
    HealthCheck {
        name: String::from("lease"),
        ok: remaining.is_some_and(|remaining| !remaining.is_zero()),
        detail: Some(match remaining {
            None => String::from("not acquired since starting or rejoining"),
            Some(remaining) if remaining.is_zero() => {
                String::from("expired; no leader has renewed it")
            }
            Some(remaining) => format!("{:.1}s remaining", remaining.as_secs_f64()),
        }),
    }
}

/// Rejects an operation that only cores can perform.
fn requires_core<T: Send + 'static>() -> Reply<'static, T> {
    let problem = Problem::new(
        Code::NotAllowed,
        "this node is a replicant; this operation requires a core",
    )
    .with_hint("run the command on a core, or select one with --admin URL");
    std::future::ready(Err(problem)).boxed()
}

impl AdminService for ReplicantAdmin {
    fn status(&self) -> Reply<'_, ClusterStatus> {
        async move {
            // Ask every reachable member for its own status.
            let reports = self.node.reports().await;
            let (mut members, mut cluster) = (Vec::new(), None);
            self.node.view(|view| {
                members = view.members().cloned().collect();
                cluster = view.cluster().cloned();
            });
            let this_node = self.this_node();
            Ok(match cluster {
                Some(cluster) => {
                    status::from_replicant_reports(&cluster, &members, &reports, this_node)
                }
                None => status::without_cluster(&self.config, this_node),
            })
        }
        .boxed()
    }

    fn history(&self, _: u32) -> Reply<'_, Vec<HistoryEvent>> {
        requires_core()
    }

    fn force_leave(&self, _: String) -> Reply<'_, ()> {
        requires_core()
    }

    fn init(&self) -> Reply<'_, ()> {
        let problem = Problem::new(Code::NotAllowed, "a replicant cannot create a cluster")
            .with_hint("start a node with the core role, and point this replicant at it");
        std::future::ready(Err(problem)).boxed()
    }

    fn join(&self, _: JoinRequest) -> Reply<'_, ()> {
        let problem = Problem::new(
            Code::Configuration,
            "this node is a replicant; replicants join through discovery and cannot be joined \
             manually",
        );
        let hint = "set cluster.discovery_strategy; see docs/guides/discovery.md";
        std::future::ready(Err(problem.with_hint(hint))).boxed()
    }

    fn leave(&self) -> Reply<'_, ()> {
        let name = &self.config.node.name;
        let problem = Problem::new(
            Code::NotAllowed,
            "a replicant leaves by being stopped; its clients reconnect to other nodes",
        )
        .with_hint(format!(
            "stop this process; to remove it immediately, run on a core: \
             quorate cluster force-leave {name}"
        ));
        std::future::ready(Err(problem)).boxed()
    }

    /// Only cores run join and leave operations, so there is never any progress to report.
    fn operation(&self) -> Reply<'_, Option<api::Operation>> {
        std::future::ready(Ok(None)).boxed()
    }

    fn discovery(&self) -> Reply<'_, Option<DiscoveryStatus>> {
        let discovery = self.discovery.as_ref();
        // Only cores probe each other to form a cluster, so a replicant has no probes to report.
        let bootstrap = BootstrapStatus {
            probes: Vec::new(),
            waiting_for: self.join_error(),
        };
        let status = discovery.map(|discovery| discovery.status(&bootstrap));
        std::future::ready(Ok(status)).boxed()
    }

    fn set_discovery(&self, enabled: bool) -> Reply<'_, ()> {
        let discovery = self
            .discovery
            .as_ref()
            .ok_or_else(problems::discovery_not_configured);
        let result = discovery.and_then(|discovery| {
            let result = discovery.set_enabled(enabled);
            result.map_err(|error| problems::from_node_error(&error.into()))
        });
        std::future::ready(result).boxed()
    }

    fn create_token(&self, _: CreateTokenRequest) -> Reply<'_, NewToken> {
        requires_core()
    }

    fn list_tokens(&self) -> Reply<'_, Vec<TokenInfo>> {
        requires_core()
    }

    fn revoke_token(&self, _: String) -> Reply<'_, ()> {
        requires_core()
    }

    fn rotate_ca(&self) -> Reply<'_, ()> {
        requires_core()
    }

    fn finish_ca_rotation(&self) -> Reply<'_, ()> {
        requires_core()
    }

    fn clients(&self) -> &dyn ClientService {
        &self.clients
    }

    fn health(&self) -> Vec<HealthCheck> {
        let readiness = *self.node.watch_readiness().borrow();
        let is_member = self.node.identity().membership.is_some();
        let lag = self.node.lag();
        let lease = self.node.lease_deadline();
        let lease = lease.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let check = |name: &str, ok, detail: String| HealthCheck {
            name: name.to_owned(),
            ok,
            detail: Some(detail),
        };
        let mut checks = vec![
            check(
                "joined",
                is_member,
                match self.join_error() {
                    _ if is_member => String::from("this node is a member"),
                    Some(error) => error,
                    None => String::from("this node has not joined a cluster yet"),
                },
            ),
            // The limit matches the one for readiness: a replicant stops being ready when it is
            // more than 2,000 Raft entries behind its core.
            check(
                "view",
                lag <= 2_000,
                format!("this node's copy of the cluster state is {lag} entries behind"),
            ),
            lease_check(lease),
            check(
                "ready",
                readiness == Readiness::Ready,
                format!("this node is {}", status::describe_readiness(readiness)),
            ),
        ];
        checks.extend(
            self.discovery
                .iter()
                .map(|discovery| discovery.health_check(is_member)),
        );
        checks.extend(self.broker.health_check());
        checks
    }

    fn metrics(&self) -> Vec<Metric> {
        metrics::replicant_metrics(&self.node, self.broker.get())
    }
}

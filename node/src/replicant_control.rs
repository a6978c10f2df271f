//! What the admin API can ask of a replicant. What concerns the whole cluster, cores answer.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use quorate_admin::api::{
    self, ClusterStatus, Code, CreateTokenRequest, DiscoveryStatus, HistoryEvent, JoinRequest,
    NewToken, Phase, Problem, ThisNode, TokenInfo,
};
use quorate_admin::{AdminService, Check, ClientService, Metric, Reply};
use quorate_conf::Config;
use quorate_core::BootstrapStatus;
use quorate_replicant::{JoinError, Readiness, Replicant};
use quorate_wiring::ClusterHandle;
use tokio::time::Instant;

use crate::clients::Clients;
use crate::discovery::Discovery;
use crate::mqtt::BrokerMetrics;
use crate::{metrics, problems, status};

pub(crate) struct ReplicantControl {
    node: Replicant,
    config: Config,
    broker: BrokerMetrics,
    clients: Clients,
    discovery: Option<Arc<Discovery>>,
}

impl ReplicantControl {
    pub(crate) fn new(
        node: Replicant,
        config: Config,
        broker: BrokerMetrics,
        discovery: Option<Arc<Discovery>>,
    ) -> Self {
        Self {
            discovery,
            clients: Clients::new(ClusterHandle::Replicant(node.clone())),
            node,
            config,
            broker,
        }
    }

    /// Why it is in no cluster yet, or does not reach its own.
    fn obstacle(&self) -> Option<String> {
        match self.node.obstacle()? {
            JoinError::NoCore => {
                let problem = self.discovery.as_ref().and_then(|it| it.problem());
                problem.or_else(|| Some(JoinError::NoCore.to_string()))
            }
            obstacle => Some(obstacle.to_string()),
        }
    }

    fn this_node(&self) -> ThisNode {
        let identity = self.node.identity();
        let is_inside = identity.membership.is_some();
        ThisNode {
            name: self.config.node.name.to_string(),
            id: identity.node.to_string(),
            phase: if is_inside {
                Phase::Member
            } else {
                Phase::Joining
            },
            detail: self.obstacle(),
        }
    }
}

/// Whether a node that serves clients may go on with it.
pub(crate) fn check_lease(left: Option<Duration>) -> Check {
    Check {
        name: String::from("lease"),
        ok: left.is_some_and(|left| !left.is_zero()),
        detail: Some(match left {
            None => String::from("none yet, or none since it began anew"),
            Some(left) if left.is_zero() => String::from("it is over"),
            Some(left) => format!("{:.1} s left", left.as_secs_f64()),
        }),
    }
}

/// Answered by cores alone.
fn for_cores<T: Send + 'static>() -> Reply<'static, T> {
    let problem = Problem::new(
        Code::NotAllowed,
        "this node is a replicant; a core has to be asked",
    )
    .with_hint("run it on a core, or name one: --admin URL");
    std::future::ready(Err(problem)).boxed()
}

impl AdminService for ReplicantControl {
    fn status(&self) -> Reply<'_, ClusterStatus> {
        async move {
            let reports = self.node.reports().await;
            let (mut members, mut cluster) = (Vec::new(), None);
            self.node.view(|view| {
                members = view.members().cloned().collect();
                cluster = view.cluster().cloned();
            });
            let this_node = self.this_node();
            Ok(match cluster {
                Some(cluster) => status::of_view(&cluster, &members, &reports, this_node),
                None => status::of_nobody(&self.config, this_node),
            })
        }
        .boxed()
    }

    fn history(&self, _: u32) -> Reply<'_, Vec<HistoryEvent>> {
        for_cores()
    }

    fn force_leave(&self, _: String) -> Reply<'_, ()> {
        for_cores()
    }

    fn init(&self) -> Reply<'_, ()> {
        let problem = Problem::new(Code::NotAllowed, "a replicant forms no cluster")
            .with_hint("start a node with the role core, and give this one its address");
        std::future::ready(Err(problem)).boxed()
    }

    fn join(&self, _: JoinRequest) -> Reply<'_, ()> {
        let problem = Problem::new(
            Code::Configuration,
            "this node is a replicant; replicants find their cores by discovery and are never \
             joined by hand",
        );
        let hint = "configure cluster.discovery_strategy, and the replicant finds its cores";
        std::future::ready(Err(problem.with_hint(hint))).boxed()
    }

    fn leave(&self) -> Reply<'_, ()> {
        let name = &self.config.node.name;
        let problem = Problem::new(
            Code::NotAllowed,
            "a replicant leaves by being stopped: its clients find another node",
        )
        .with_hint(format!(
            "stop this process; to forget it at once, on a core: quorate cluster force-leave {name}"
        ));
        std::future::ready(Err(problem)).boxed()
    }

    fn work(&self) -> Reply<'_, Option<api::Operation>> {
        std::future::ready(Ok(None)).boxed()
    }

    fn discovery(&self) -> Reply<'_, Option<DiscoveryStatus>> {
        let discovery = self.discovery.as_ref();
        let sought = BootstrapStatus {
            met: Vec::new(),
            waits_for: self.obstacle(),
        };
        let status = discovery.map(|discovery| discovery.status(&sought));
        std::future::ready(Ok(status)).boxed()
    }

    fn set_discovery(&self, enabled: bool) -> Reply<'_, ()> {
        let discovery = self.discovery.as_ref().ok_or_else(problems::no_discovery);
        let allowed = discovery.and_then(|discovery| {
            let allowed = discovery.allow(enabled);
            allowed.map_err(|error| problems::of_node(&error.into()))
        });
        std::future::ready(allowed).boxed()
    }

    fn create_token(&self, _: CreateTokenRequest) -> Reply<'_, NewToken> {
        for_cores()
    }

    fn list_tokens(&self) -> Reply<'_, Vec<TokenInfo>> {
        for_cores()
    }

    fn revoke_token(&self, _: String) -> Reply<'_, ()> {
        for_cores()
    }

    fn rotate_authority(&self) -> Reply<'_, ()> {
        for_cores()
    }

    fn finish_rotation(&self) -> Reply<'_, ()> {
        for_cores()
    }

    fn clients(&self) -> &dyn ClientService {
        &self.clients
    }

    fn health(&self) -> Vec<Check> {
        let standing = *self.node.watch_standing().borrow();
        let is_inside = self.node.identity().membership.is_some();
        let lag = self.node.lag();
        let lease = self.node.leased_until();
        let lease = lease.map(|until| until.saturating_duration_since(Instant::now()));
        let check = |name: &str, ok, detail: String| Check {
            name: name.to_owned(),
            ok,
            detail: Some(detail),
        };
        let mut checks = vec![
            check(
                "joined",
                is_inside,
                match self.obstacle() {
                    Some(obstacle) if !is_inside => obstacle,
                    _ => String::from("this node is a member"),
                },
            ),
            check(
                "view",
                lag <= 2_000,
                format!("{lag} entries behind its core"),
            ),
            check_lease(lease),
            check(
                "ready",
                standing == Readiness::Ready,
                format!("this node is {}", status::standing_in_words(standing)),
            ),
        ];
        checks.extend(self.discovery.iter().map(|it| it.check(is_inside)));
        checks.extend(self.broker.check());
        checks
    }

    fn metrics(&self) -> Vec<Metric> {
        metrics::of_replicant(&self.node, self.broker.now())
    }
}

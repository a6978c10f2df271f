//! Implements the admin API for a core (a node that runs Raft), by translating requests into
//! `CoreNode` calls and their results into API types. The `problems` module converts errors into
//! `Problem`, the body of an error response.
//!
//! The other node role is *replicant*: serving MQTT clients. One process can have both roles.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use quorate_admin::api::{
    self, ClusterStatus, Code, CreateTokenRequest, DiscoveryStatus, HistoryEvent, JoinRequest,
    NewToken, OperationKind, OperationResult, Problem, Secret, ThisNode, TokenInfo, TokenState,
};
use quorate_admin::{AdminService, ClientService, HealthCheck, Metric, Reply};
use quorate_conf::{Config, CoreAddress};
use quorate_core::Role;
use quorate_core::{CoreNode, JoinOptions, MembershipState, OperationStep, Phase};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::token::{Token, TokenRole};
use quorate_model::ids::{NodeId, Timestamp, TokenId};
use quorate_wiring::ClusterHandle;
use tokio::time::Instant;

use crate::clients::ClientAdmin;
use crate::discovery::Discovery;
use crate::mqtt::BrokerMetricsHandle;
use crate::replicant_admin::lease_check;
use crate::{metrics, problems, status};

pub(crate) struct CoreAdmin {
    node: CoreNode,
    config: Config,
    /// Supplies the metrics and health check of this process's MQTT broker, once one has started.
    broker: BrokerMetricsHandle,
    /// Implements the part of the API that manages MQTT clients.
    clients: ClientAdmin,
    /// Finds the addresses of other cores. `None` if no discovery strategy is configured.
    discovery: Option<Arc<Discovery>>,
}

impl CoreAdmin {
    pub(crate) fn new(
        node: CoreNode,
        config: Config,
        broker: BrokerMetricsHandle,
        discovery: Option<Arc<Discovery>>,
    ) -> Self {
        Self {
            discovery,
            clients: ClientAdmin::new(ClusterHandle::Core(node.clone())),
            node,
            config,
            broker,
        }
    }

    /// Explains why this node has not formed or joined a cluster yet, if that is known.
    fn bootstrap_blocker(&self) -> Option<String> {
        let waiting_for = self.node.bootstrap_status().waiting_for;
        let problem = self
            .discovery
            .as_ref()
            .and_then(|discovery| discovery.problem());
        match (waiting_for, problem) {
            (Some(waiting_for), Some(problem)) => Some(format!("{waiting_for}; {problem}")),
            (waiting_for, problem) => waiting_for.or(problem),
        }
    }

    /// Describes this node's membership phase, with the reason if it is not a full member.
    fn this_node(&self) -> ThisNode {
        let identity = self.node.identity();
        let id = identity.membership().map(|membership| membership.node);
        let phase = self.node.phase();
        let detail = match (&phase, &identity.state) {
            (Phase::Removed, MembershipState::Removed { cluster, .. }) => {
                Some(format!("it left or was removed from cluster {cluster}"))
            }
            (Phase::Joining | Phase::Leaving, _) => {
                let operation = self.node.watch_operation().borrow().clone();
                operation.map(|operation| match &operation.last_error {
                    Some(last_error) => {
                        format!("{}: {last_error}", self.describe_step(operation.step))
                    }
                    None => self.describe_step(operation.step),
                })
            }
            // `Idle` means that the node has not formed or joined a cluster yet.
            (Phase::Idle, _) => self.bootstrap_blocker(),
            _ => None,
        };
        ThisNode {
            name: self.config.node.name.to_string(),
            id: id.map_or_else(String::new, |id| id.to_string()),
            phase: match phase {
                Phase::Idle => api::Phase::Idle,
                Phase::Joining => api::Phase::Joining,
                Phase::Member => api::Phase::Member,
                Phase::Leaving => api::Phase::Leaving,
                Phase::Removed => api::Phase::Removed,
            },
            detail,
        }
    }

    /// Describes `step` for the operator. A voter starts to leave with `TransferringLeadership`
    /// even if it is not the leader. In that case, `Leaving` is shown instead.
    fn describe_step(&self, step: OperationStep) -> String {
        let is_leader = || {
            let metrics = self.node.core().map(|core| core.metrics());
            metrics.is_some_and(|metrics| metrics.role == Role::Leader)
        };
        match step {
            OperationStep::TransferringLeadership if !is_leader() => {
                OperationStep::Leaving.to_string()
            }
            step => step.to_string(),
        }
    }

    fn token_info(&self, now: Timestamp, id: TokenId, token: &Token) -> TokenInfo {
        let node_name = |node: NodeId| {
            self.node
                .member_name(node)
                .unwrap_or_else(|| node.to_string())
        };
        TokenInfo {
            id: id.to_string(),
            role: api_token_role(token.role),
            expires: token.expires.rfc3339(),
            created_by: node_name(token.created_by),
            used_by: token.used_by.map(node_name),
            state: if token.used_by.is_some() {
                TokenState::Used
            } else if token.has_expired(now) {
                TokenState::Expired
            } else {
                TokenState::Valid
            },
        }
    }
}

impl AdminService for CoreAdmin {
    fn status(&self) -> Reply<'_, ClusterStatus> {
        async move {
            let this_node = self.this_node();
            Ok(match self.node.status().await {
                Some(report) => status::from_core_report(&report, this_node),
                None => status::without_cluster(&self.config, this_node),
            })
        }
        .boxed()
    }

    fn history(&self, limit: u32) -> Reply<'_, Vec<HistoryEvent>> {
        async move {
            // Fetch the whole history: an event may identify a node only by ID, while its name
            // appears in an earlier event.
            let events = self.node.history(usize::MAX).await;
            let events = events.map_err(|error| problems::from_query_error(&error))?;
            let limit = usize::try_from(limit).unwrap_or(usize::MAX);
            let excess = events.len().saturating_sub(limit);
            let node_name = |node| self.node.member_name(node);
            Ok(status::history(&events, node_name).split_off(excess))
        }
        .boxed()
    }

    /// Removes the node called `name`, which must be down, from the cluster.
    fn force_leave(&self, name: String) -> Reply<'_, ()> {
        async move {
            let name = NodeName::new(name.as_str())
                .map_err(|error| Problem::new(Code::Usage, error.to_string()))?;
            let result = self.node.force_leave(name).await;
            result.map_err(|error| problems::from_leave_error(&error))
        }
        .boxed()
    }

    /// Creates a new cluster with this node as its only member.
    fn init(&self) -> Reply<'_, ()> {
        async move {
            self.node
                .init()
                .await
                .map_err(|error| problems::from_init_error(&error))
        }
        .boxed()
    }

    fn join(&self, request: JoinRequest) -> Reply<'_, ()> {
        async move {
            let address: CoreAddress = request.core.parse().map_err(|error| {
                Problem::new(
                    Code::Usage,
                    format!("invalid core {:?}: {error}", request.core),
                )
            })?;
            let token = request
                .token
                .map(|token| token.expose().parse())
                .transpose();
            let token = token.map_err(|error: quorate_transport::TokenError| {
                problems::from_admission_error(&error.into())
            })?;
            let options = JoinOptions {
                core: address.dial_address(),
                token,
                // Whether to discard the data that this node stored as a single-node cluster.
                may_wipe: request.wipe,
            };
            self.node
                .join(options)
                .await
                .map_err(|error| problems::from_join_error(&error))
        }
        .boxed()
    }

    fn leave(&self) -> Reply<'_, ()> {
        async move {
            self.node
                .leave()
                .await
                .map_err(|error| problems::from_leave_error(&error))
        }
        .boxed()
    }

    /// Reports the progress or result of the running or most recent join or leave.
    fn operation(&self) -> Reply<'_, Option<api::Operation>> {
        async move {
            let operation = self.node.watch_operation().borrow().clone();
            Ok(operation.map(|operation| api::Operation {
                kind: if operation.step.is_joining() {
                    OperationKind::Join
                } else {
                    OperationKind::Leave
                },
                step: self.describe_step(operation.step),
                done: operation.progress.map(|progress| progress.done),
                total: operation.progress.map(|progress| progress.total),
                last_error: operation.last_error,
                finished: operation.outcome.map(|outcome| match outcome {
                    Ok(message) => OperationResult {
                        ok: true,
                        message,
                        error: None,
                    },
                    Err(error) => OperationResult {
                        ok: false,
                        message: error.to_string(),
                        error: Some(problems::from_operation_error(&error)),
                    },
                }),
            }))
        }
        .boxed()
    }

    fn discovery(&self) -> Reply<'_, Option<DiscoveryStatus>> {
        let discovery = self.discovery.as_ref();
        let status = discovery.map(|discovery| discovery.status(&self.node.bootstrap_status()));
        std::future::ready(Ok(status)).boxed()
    }

    fn set_discovery(&self, enabled: bool) -> Reply<'_, ()> {
        async move {
            let discovery = self
                .discovery
                .as_ref()
                .ok_or_else(problems::discovery_not_configured)?;
            let saved = discovery.set_enabled(enabled);
            saved.map_err(|error| problems::from_node_error(&error.into()))?;
            if enabled {
                // If this node has left its cluster, make it search for a cluster to join. In any
                // other state, the call does nothing.
                let restarted = self.node.restart_bootstrap().await;
                restarted.map_err(|error| problems::from_node_error(&error.into()))?;
            }
            Ok(())
        }
        .boxed()
    }

    fn create_token(&self, request: CreateTokenRequest) -> Reply<'_, NewToken> {
        async move {
            let role = match request.role {
                api::TokenRole::Core => TokenRole::Core,
                api::TokenRole::Replicant => TokenRole::Replicant,
            };
            let lifetime = Duration::from_secs(request.ttl_s);
            let created = self.node.create_token(role, lifetime).await;
            let (token, expires) = created.map_err(|error| problems::from_query_error(&error))?;
            Ok(NewToken {
                id: token.id.to_string(),
                token: Secret::new(token.reveal()),
                role: request.role,
                expires: expires.rfc3339(),
            })
        }
        .boxed()
    }

    fn list_tokens(&self) -> Reply<'_, Vec<TokenInfo>> {
        async move {
            let (now, tokens) = self
                .node
                .tokens()
                .await
                .map_err(|error| problems::from_query_error(&error))?;
            let tokens = tokens
                .iter()
                .map(|(id, token)| self.token_info(now, *id, token));
            Ok(tokens.collect())
        }
        .boxed()
    }

    fn revoke_token(&self, id: String) -> Reply<'_, ()> {
        async move {
            let parsed = u64::from_str_radix(&id, 16).map_err(|_| {
                // Do not echo the value: it may be the secret token, pasted by mistake.
                Problem::new(Code::Usage, "invalid token ID")
                    .with_hint("run `quorate token list` to see the IDs")
            })?;
            let result = self.node.revoke_token(TokenId::new(parsed)).await;
            result.map_err(|error| problems::from_query_error(&error))
        }
        .boxed()
    }

    fn rotate_ca(&self) -> Reply<'_, ()> {
        async move {
            let result = self.node.rotate_ca().await;
            result.map_err(|error| problems::from_query_error(&error))
        }
        .boxed()
    }

    fn finish_ca_rotation(&self) -> Reply<'_, ()> {
        async move {
            let result = self.node.finish_ca_rotation().await;
            result.map_err(|error| problems::from_query_error(&error))
        }
        .boxed()
    }

    fn clients(&self) -> &dyn ClientService {
        &self.clients
    }

    fn health(&self) -> Vec<HealthCheck> {
        let phase = self.node.phase();
        // `core()` is the handle to the Raft group, and is `None` outside a cluster.
        let metrics = self.node.core().map(|core| core.metrics());
        // Report no leader if Raft has stopped on this node, or if this node is still the leader
        // but has lost its quorum.
        let leader = metrics.as_ref().and_then(|metrics| {
            let can_commit = metrics.role != Role::Stopped && !metrics.has_lost_quorum();
            metrics.leader.filter(|_| can_commit)
        });
        let check = |name: &str, ok, detail: Option<String>| HealthCheck {
            name: name.to_owned(),
            ok,
            detail,
        };
        // The message log is the replicated store of messages for persistent sessions.
        let (is_up, is_log_open) = (self.node.is_up(), self.node.is_message_log_open());
        let mut checks = vec![
            check(
                "joined",
                phase == Phase::Member || phase == Phase::Leaving,
                Some(
                    match self.bootstrap_blocker().filter(|_| phase == Phase::Idle) {
                        Some(reason) => format!("this node is not in a cluster: {reason}"),
                        None => format!("this node is {}", status::describe_phase(&phase)),
                    },
                ),
            ),
            // After every restart or rejoin, a node announces itself to the cluster. `is_up` is
            // true once the cluster has registered that announcement.
            check(
                "announced",
                is_up,
                (!is_up).then(|| String::from("the cluster has not registered this node's start")),
            ),
            check(
                "leader",
                leader.is_some(),
                Some(match leader {
                    Some(id) => self.node.member_name(id).unwrap_or_else(|| id.to_string()),
                    None => String::from("no leader is reachable, or the cores have no quorum"),
                }),
            ),
            check(
                "message log",
                is_log_open,
                (!is_log_open).then(|| String::from("not open yet")),
            ),
        ];
        // A core that also has the replicant role serves MQTT clients, for which it needs a
        // lease: a time-limited permission that the leader grants and renews.
        if self.config.node.roles.is_replicant() {
            let deadline = self.node.lease_deadline();
            let remaining =
                deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            checks.push(lease_check(remaining));
        }
        let is_member = phase == Phase::Member;
        checks.extend(
            self.discovery
                .iter()
                .map(|discovery| discovery.health_check(is_member)),
        );
        checks.extend(self.broker.health_check());
        checks
    }

    fn metrics(&self) -> Vec<Metric> {
        metrics::core_node_metrics(&self.node, self.broker.get())
    }
}

const fn api_token_role(role: TokenRole) -> api::TokenRole {
    match role {
        TokenRole::Core => api::TokenRole::Core,
        TokenRole::Replicant => api::TokenRole::Replicant,
    }
}

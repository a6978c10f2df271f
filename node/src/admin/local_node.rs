//! The running node, as the admin API's handlers see it.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use quorate_admin::api::{Code, Problem};
use quorate_conf::Config;
use quorate_core::CoreNode;
use quorate_model::ids::NodeId;
use quorate_model::protocol::control::{ControlRequest, ControlResponse};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_replicant::JoinError;
use quorate_wiring::ClusterHandle;
use utoipa_axum::router::OpenApiRouter;

use super::problems;
use crate::discovery::Discovery;
use crate::mqtt::BrokerMetricsHandle;

/// How long a request waits for its command to be committed.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Router = OpenApiRouter<Arc<LocalNode>>;
pub(super) type HandlerState = State<Arc<LocalNode>>;

pub(crate) struct LocalNode {
    pub(crate) cluster: ClusterHandle,
    pub(crate) config: Config,
    pub(crate) broker: BrokerMetricsHandle,
    /// `None` if the discovery strategy is `manual`.
    pub(crate) discovery: Option<Arc<Discovery>>,
}

impl LocalNode {
    /// Returns the core, or the error with which a replicant rejects an operation that needs one.
    pub(super) fn core(&self) -> Result<&CoreNode, Problem> {
        let ClusterHandle::Core(core) = &self.cluster else {
            let error = "this node is a replicant; this operation requires a core";
            return Err(Problem::new(Code::NotAllowed, error)
                .with_hint("run the command on a core, or select one with --admin URL"));
        };
        Ok(core)
    }

    /// Explains why a core has not formed or joined a cluster yet, or why a replicant's latest
    /// attempt to join or rejoin failed, if that is known.
    pub(super) fn join_blocker(&self) -> Option<String> {
        let discovery_problem = self.discovery.as_deref().and_then(Discovery::problem);
        match &self.cluster {
            ClusterHandle::Core(core) => {
                match (core.bootstrap_status().waiting_for, discovery_problem) {
                    (Some(waiting_for), Some(problem)) => Some(format!("{waiting_for}; {problem}")),
                    (waiting_for, problem) => waiting_for.or(problem),
                }
            }
            ClusterHandle::Replicant(replicant) => match replicant.last_join_error()? {
                // Discovery may know a more specific reason why no core was found.
                JoinError::NoCore if discovery_problem.is_some() => discovery_problem,
                error => Some(error.to_string()),
            },
        }
    }

    /// Returns a lookup of the members' current names, which falls back to the node ID.
    pub(super) fn node_names(&self) -> impl Fn(NodeId) -> String + use<> {
        let mut names = BTreeMap::<NodeId, String>::new();
        self.cluster.view(|view| {
            names.extend(
                view.members()
                    .map(|member| (member.id, member.name.to_string())),
            );
        });
        move |id| names.get(&id).cloned().unwrap_or_else(|| id.to_string())
    }

    /// Tries each core in turn and returns the first response.
    pub(super) async fn call_any_core(
        &self,
        request: ControlRequest,
    ) -> Result<ControlResponse, Problem> {
        let mut last_error = problems::not_in_cluster();
        for core in self.cluster.cores() {
            match self.cluster.call(core, request.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => {
                    last_error =
                        Problem::new(Code::Unavailable, format!("no core responded: {error}"))
                            .with_hint("run `quorate cluster status` to see which nodes are up");
                }
            }
        }
        Err(last_error)
    }

    /// Proposes `command` and waits until it is committed or rejected.
    pub(super) async fn propose(&self, command: Command) -> Result<(), Problem> {
        let try_again = |error: &dyn Display| {
            Problem::new(Code::TryAgain, error.to_string())
                .with_hint("run `quorate cluster status` to check for a leader")
        };
        let outcome =
            tokio::time::timeout(PROPOSE_TIMEOUT, self.cluster.propose(vec![command])).await;
        let outcome = outcome
            .map_err(|_| try_again(&"request timed out; it may still take effect"))?
            .map_err(|error| try_again(&error))?;
        match outcome.replies.into_iter().next() {
            Some(Reply::Rejected(rejection)) => Err(problems::from_rejection(&rejection)),
            _ => Ok(()),
        }
    }
}

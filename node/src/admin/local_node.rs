//! The running node, as the admin API's handlers see it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use quorate_admin::api::{AdminRole, Code, Problem};
use quorate_conf::Config;
use quorate_core::{CoreNode, QueryError};
use quorate_model::admin::{AdminCommand, AuditRecord};
use quorate_model::ids::{NodeId, Revision};
use quorate_model::protocol::control::{ControlRequest, ControlResponse};
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_replicant::JoinError;
use quorate_wiring::ClusterHandle;
use tokio::time::timeout;
use utoipa_axum::router::OpenApiRouter;

use super::access::{confirm, try_again};
use super::caller::Caller;
use super::problems;
use crate::discovery::Discovery;
use crate::mqtt::BrokerMetricsHandle;

/// How long a request waits for its command to be committed.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a request waits for the audit entry of a change that has already happened.
const AUDIT_WAIT: Duration = Duration::from_secs(2);

/// How long a join or leave is followed on behalf of its caller.
pub(super) const OPERATION_TIMEOUT: Duration = Duration::from_secs(60 * 60);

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

    /// Runs `query` on a state that includes everything committed before the call. Needs a core.
    pub(super) async fn read<T>(
        &self,
        query: impl FnOnce(&ClusterState) -> T,
    ) -> Result<T, Problem> {
        let core = self.core()?.core().ok_or_else(problems::not_in_cluster)?;
        match core.read(query).await {
            Ok(read) => Ok(read.value),
            Err(error) => Err(problems::from_query_error(&QueryError::Read(error))),
        }
    }

    /// Describes a change for the audit log. `action` is like `user.add`.
    pub(super) fn audit_record(
        &self,
        caller: &Caller,
        action: &str,
        target: String,
    ) -> AuditRecord {
        let this_node = || self.config.node.name.to_string();
        AuditRecord {
            actor: caller.identity.actor.clone(),
            address: caller.address,
            node: caller.via.clone().unwrap_or_else(this_node),
            action: action.to_owned(),
            target,
        }
    }

    /// Commits `command` together with its audit entry, and waits until this node has applied it.
    /// A rejected command leaves no entry.
    pub(super) async fn commit(
        &self,
        caller: &Caller,
        action: &'static str,
        target: String,
        command: Command,
    ) -> Result<(Revision, Reply), Problem> {
        let record = self.audit_record(caller, action, target);
        // The state machine itself audits the few changes that a replicant may propose.
        let is_core = matches!(self.cluster, ClusterHandle::Core(_));
        // A viewer's logins and logouts are only logged: repeating them would flush the audit log.
        let is_audited = is_core && caller.identity.role == AdminRole::Admin;
        let commands = command.audited(is_audited.then(|| record.clone()));
        let outcome = timeout(PROPOSE_TIMEOUT, self.cluster.propose(commands)).await;
        let outcome = outcome
            .map_err(|_| try_again("request timed out; it may still take effect"))?
            .map_err(try_again)?;
        let reply = outcome.replies.into_iter().next().unwrap_or(Reply::Done);
        let reply = reply.into_result();
        let reply = reply.map_err(|rejection| problems::from_rejection(&rejection))?;
        log_change(&record);
        Ok((outcome.revision, reply))
    }

    /// Commits a change to keys or operators, and waits until every node with a lease has applied
    /// it. The other nodes do not trust their view; see `gateway`.
    pub(super) async fn change_credentials(
        &self,
        caller: &Caller,
        action: &'static str,
        target: String,
        command: AdminCommand,
    ) -> Result<(), Problem> {
        let command = Command::Admin(Box::new(command));
        let (revision, _) = self.commit(caller, action, target, command).await?;
        confirm(self, revision).await.map(drop)
    }

    /// Audits a change that is not a single command, after it has happened. It is only logged if
    /// this node is a replicant or cannot commit.
    pub(super) async fn audit(&self, caller: &Caller, action: &'static str, target: String) {
        let record = self.audit_record(caller, action, target);
        log_change(&record);
        let Some(core) = self.core().ok().and_then(CoreNode::core) else {
            return;
        };
        let command = Command::Audit {
            record: Box::new(record),
            describes_previous: false,
        };
        // Detached, so that it outlasts the request; the timeout bounds it.
        let task = tokio::spawn(async move {
            if let Err(error) = core.propose_with_timeout(command, PROPOSE_TIMEOUT).await {
                tracing::warn!(action, %error, "audit entry may not have been committed");
            }
        });
        let _ = timeout(AUDIT_WAIT, task).await;
    }
}

pub(super) fn log_change(record: &AuditRecord) {
    tracing::info!(
        action = record.action.as_str(),
        object = ?record.target,
        actor = ?record.actor,
        address = ?record.address,
        "admin change"
    );
}

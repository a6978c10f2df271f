//! Reads and changes the policy on behalf of the handlers for users and ACL rules.
//!
//! A change is reported as done only once the visibility watermark has passed it. The watermark
//! waits for a silent node until the leader suspends it, by which time its lease has expired.

use std::borrow::Cow;
use std::time::Duration;

use quorate_admin::api::{AccessSource, Code, Problem, Secret};
use quorate_auth::password;
use quorate_broker::{Unavailable, UnavailableCause};
use quorate_model::access::command::{AccessCommand, Edit};
use quorate_model::access::{ManagedBy, PasswordHash, Policy};
use quorate_model::cluster::member::Member;
use quorate_model::ids::{Revision, TenantId};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_model::state::view::ClusterView;
use quorate_model::tenant::is_qualified;
use quorate_model::text::TextError;
use quorate_wiring::OUTAGE_VALIDITY;

use super::caller::Caller;
use super::local_node::LocalNode;
use super::problems::not_in_cluster;

const LEADER_HINT: &str = "run `quorate cluster status` to check for a leader";
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the policy in this node's view, which may miss the latest changes.
pub(super) fn local_policy(node: &LocalNode) -> Result<Policy, Problem> {
    let mut policy = None;
    node.cluster
        .view(|view| policy = Some(view.policy().clone()));
    policy.ok_or_else(not_in_cluster)
}

/// Returns the policy with all committed changes. Needs a core and a quorum.
pub(super) async fn current_policy(node: &LocalNode) -> Result<Policy, Problem> {
    node.read(|state| state.view().policy().clone()).await
}

/// Fails before cluster version 4. `what` says what is not possible until then.
pub(super) async fn require_finalized(node: &LocalNode, what: &str) -> Result<(), Problem> {
    if node.read(|state| state.view().cluster_version()).await? >= 4 {
        return Ok(());
    }
    let error = format!("{what} until the upgrade is finalized");
    let hint = "upgrade all nodes, and run `quorate cluster upgrade finalize`";
    Err(Problem::new(Code::NotAllowed, error).with_hint(hint))
}

/// Qualifies input that need not be a valid name.
pub(super) fn qualify_text(tenant: TenantId, text: &str) -> Result<Cow<'_, str>, Problem> {
    check_plain(text)?;
    Ok(tenant.qualify(text))
}

/// Fails for input that could pass for a stored name of another tenant.
pub(super) fn check_plain(text: &str) -> Result<(), Problem> {
    if is_qualified(text) {
        return Err(Problem::usage(TextError::Qualified));
    }
    Ok(())
}

pub(super) fn try_again(error: impl ToString) -> Problem {
    Problem::new(Code::TryAgain, error.to_string()).with_hint(LEADER_HINT)
}

pub(super) fn from_failed_proposal(error: Unavailable) -> Problem {
    match error.cause {
        UnavailableCause::NotFinalized => Problem::new(Code::NotAllowed, error.reason),
        UnavailableCause::Other => try_again(error),
    }
}

/// Commits `edit` with its audit entry, and waits until it holds on every serving node. Also
/// returns the result of [`confirm`].
pub(super) async fn apply(
    node: &LocalNode,
    caller: &Caller,
    action: &'static str,
    target: String,
    edit: Edit,
) -> Result<(Reply, Vec<String>), Problem> {
    let command = Command::Access(Box::new(AccessCommand::Edit(edit)));
    let (revision, reply) = node.commit(caller, action, target, command).await?;
    Ok((reply, confirm(node, revision).await?))
}

/// Waits until `revision` holds on every serving node. Returns the names of the members that would
/// serve clients if they were not suspended or down.
pub(super) async fn confirm(node: &LocalNode, revision: Revision) -> Result<Vec<String>, Problem> {
    let wait = async {
        // A core that is marked down starts a new incarnation, with a new watermark.
        while !node.cluster.wait_until_visible(revision).await {
            tokio::time::sleep(RESTART_POLL_INTERVAL).await;
        }
        // The watermark can arrive before the entry that suspended a node, hence the quorum read.
        let (unconfirmed, has_suspended) = node
            .read(|state| {
                let has_suspended = state.view().members().any(Member::is_suspended);
                (fenced_members(state.view()), has_suspended)
            })
            .await?;
        if has_suspended {
            // That node may still route QoS 0, in the belief that the cores are down.
            tokio::time::sleep(node.cluster.timing().with_latency(OUTAGE_VALIDITY)).await;
        }
        Ok::<_, Problem>(unconfirmed)
    };
    // Allows for repeated elections, but ends before the client's timeout.
    let limit = node.config.cluster.timeouts().failover_timeout * 5 / 2;
    match tokio::time::timeout(limit, wait).await {
        Ok(Ok(unconfirmed)) => Ok(unconfirmed),
        Ok(Err(_)) | Err(_) => Err(Problem::new(
            Code::TryAgain,
            "the change is committed, but not confirmed: some nodes may not enforce it yet",
        )
        .with_hint(
            "run `quorate cluster status` to check for a leader and for lagging nodes; they \
             apply the change when they catch up",
        )),
    }
}

fn fenced_members(view: &ClusterView) -> Vec<String> {
    let members = view.members();
    let fenced = members.filter(|member| member.roles.is_replicant() && !member.is_serving());
    fenced.map(|member| member.name.to_string()).collect()
}

/// Runs work that hashes passwords or visits a whole policy, off the async runtime.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| Problem::new(Code::Internal, error.to_string()))?
}

pub(super) async fn hash(secret: Secret) -> Result<PasswordHash, Problem> {
    blocking(move || password::hash(secret.expose().as_bytes()).map_err(Problem::usage)).await
}

pub(super) const fn source_info(source: ManagedBy) -> AccessSource {
    match source {
        ManagedBy::Api => AccessSource::Api,
        ManagedBy::File => AccessSource::File,
    }
}

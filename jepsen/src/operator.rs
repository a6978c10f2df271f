//! Grants and revokes the rights of a plan through the admin API, and records every attempt.
//!
//! A request goes to any core, including a faulty one, and is retried on the next core until it
//! returns. An attempt that failed may still take effect at any later time, so:
//!
//! - A right whose grant was retried may have several allow rules. It is revoked by a deny rule.
//! - A removal that finds nothing to remove does not show that all nodes have applied the earlier
//!   attempt. It is followed by a deny rule, which does.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use futures::future::join_all;
use quorate_abuse::TOPIC_ROOT;
use quorate_admin::api::{self, Code, NewRule, NewUser, Permission, Secret};
use quorate_admin::{AdminClient, ClientError};
use quorate_checkers::history::{Access, Action, Response, Right, RightChange};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::client::PASSWORD;
use crate::cluster::{Cluster, Role};
use crate::plan::{Plan, PlannedRight};
use crate::recorder::Recorder;

/// The user of the clients that the plan's rights do not concern, once anonymous access has ended.
pub(crate) const SUPERUSER: &str = "harness";
/// The user of the abusive clients. It is an ordinary user, to which quotas apply.
pub(crate) const ABUSER: &str = "abuser";

/// Longer than an election and a lease, for which a change may have to wait.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const SET_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// A right whose grant was delayed is still held for this long, so that clients can use it.
const MIN_HOLD_TIME: Duration = Duration::from_secs(1);
/// Precedes the allow rules, which have priority 0.
const DENY_PRIORITY: i32 = -1;

pub(crate) struct Operator {
    /// The short name and the admin API of each core.
    cores: Vec<(String, AdminClient)>,
    /// The full names of the nodes that serve clients.
    replicants: Vec<String>,
    recorder: Recorder,
    /// The rights whose revocation has returned, in that order.
    revoked: watch::Sender<Vec<Right>>,
}

/// A right and the state of its changes.
pub(crate) struct ManagedRight {
    plan: PlannedRight,
    /// The number of requests so far, which selects the next core.
    attempts: usize,
    /// The ID of the allow rule, if there is certainly only one.
    rule: Option<u64>,
}

enum Outcome {
    /// Contains the ID of the rule, if one was added.
    Returned(Option<u64>),
    NotFound,
    Unknown,
}

impl Operator {
    pub(crate) fn new(cluster: &Cluster, recorder: &Recorder) -> Self {
        let members = || cluster.nodes.iter().filter(|node| node.is_member);
        let cores = members().filter(|node| node.role == Role::Core);
        let cores = cores.map(|core| (core.name.clone(), core.admin_client()));
        let replicants = members().filter(|node| node.serves_clients);
        let replicants = replicants.map(|node| node.full_name.clone());
        Self {
            cores: cores.collect(),
            replicants: replicants.collect(),
            recorder: recorder.clone(),
            revoked: watch::Sender::new(Vec::new()),
        }
    }

    pub(crate) fn revoked(&self) -> watch::Receiver<Vec<Right>> {
        self.revoked.subscribe()
    }

    /// Adds the plan's users, and grants the rights that are held from the start of the load.
    pub(crate) async fn set_up(&self, plan: &Plan) -> anyhow::Result<Vec<ManagedRight>> {
        if plan.rights.is_empty() {
            return Ok(Vec::new());
        }
        let users = plan
            .rights
            .iter()
            .map(|planned| planned.right.user.as_str());
        let users: BTreeSet<&str> = users.chain([SUPERUSER, ABUSER]).collect();
        for name in users {
            let user = NewUser {
                name: name.to_owned(),
                password: Secret::new(PASSWORD),
                superuser: name == SUPERUSER,
            };
            let result = self.cores[0].1.add_user(&user).await;
            result.with_context(|| format!("cannot add the user {name}"))?;
        }
        let filter = format!("{TOPIC_ROOT}/#");
        let mut rule = NewRule::new(Permission::Allow, api::Action::All, &filter);
        rule.user = Some(ABUSER.to_owned());
        let result = self.cores[0].1.add_rule(&rule).await;
        result.context("cannot add the rule for abusive clients")?;
        let rights = plan.rights.iter().map(|planned| async move {
            let mut right = ManagedRight {
                plan: planned.clone(),
                attempts: 0,
                rule: None,
            };
            if planned.grant_ms.is_none() && planned.right.access != Access::Login {
                self.grant(&mut right).await;
            }
            right
        });
        let rights = timeout(SET_UP_TIMEOUT, join_all(rights)).await;
        rights.context("cannot add the ACL rules; the history has the errors")
    }

    /// Makes the changes that are planned for the load, which began at `start`. Retries until they
    /// have returned or the future is dropped.
    pub(crate) async fn run(&self, mut right: ManagedRight, start: Instant) {
        let instant_at = |ms| start + Duration::from_millis(ms);
        if let Some(grant_ms) = right.plan.grant_ms {
            sleep_until(instant_at(grant_ms)).await;
            self.grant(&mut right).await;
            sleep(MIN_HOLD_TIME).await;
        }
        if let Some(revoke_ms) = right.plan.revoke_ms {
            sleep_until(instant_at(revoke_ms)).await;
            self.revoke(&mut right).await;
            self.revoked
                .send_modify(|revoked| revoked.push(right.plan.right));
        }
    }

    async fn grant(&self, right: &mut ManagedRight) {
        loop {
            if let Outcome::Returned(rule) = self.attempt(right, RightChange::Grant).await {
                right.rule = rule.filter(|_| right.attempts == 1);
                return;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn revoke(&self, right: &mut ManagedRight) {
        let can_remove = right.rule.is_some() || right.plan.right.access == Access::Login;
        let mut change = if can_remove && !right.plan.is_denied {
            RightChange::Remove
        } else {
            RightChange::Deny
        };
        loop {
            match self.attempt(right, change).await {
                Outcome::Returned(_) => return,
                Outcome::NotFound => change = RightChange::Deny,
                Outcome::Unknown => {}
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn attempt(&self, right: &mut ManagedRight, change: RightChange) -> Outcome {
        let core = (right.plan.core as usize + right.attempts) % self.cores.len();
        let (node, client) = &self.cores[core];
        right.attempts += 1;
        let operation = self.recorder.invoke(Action::ChangeRight {
            node: node.clone(),
            right: right.plan.right.clone(),
            change,
        });
        let reason = match timeout(ATTEMPT_TIMEOUT, request(client, right, change)).await {
            Ok(Ok((rule, unconfirmed))) => {
                let mut replicants = self.replicants.iter();
                if replicants.any(|name| !unconfirmed.contains(name)) {
                    self.recorder.ok(operation, Response::Done);
                    return Outcome::Returned(rule);
                }
                "no node that serves clients has confirmed the change".to_owned()
            }
            Ok(Err(ClientError::Problem(problem))) if problem.code == Code::NotFound => {
                self.recorder.fail(operation, problem);
                return Outcome::NotFound;
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "timed out".to_owned(),
        };
        self.recorder.info(operation, reason);
        Outcome::Unknown
    }
}

/// Returns the ID of the rule, if one was added, and the nodes that have not confirmed the change.
async fn request(
    client: &AdminClient,
    managed: &ManagedRight,
    change: RightChange,
) -> Result<(Option<u64>, Vec<String>), ClientError> {
    let right = &managed.plan.right;
    let (permission, priority) = match (change, managed.rule) {
        (RightChange::Grant, _) => (Permission::Allow, 0),
        (RightChange::Deny, _) => (Permission::Deny, DENY_PRIORITY),
        (RightChange::Remove, Some(rule)) => {
            return Ok((None, client.remove_rule(rule).await?.unconfirmed));
        }
        (RightChange::Remove, None) => {
            let removed = client.forced().remove_user(&right.user).await?;
            return Ok((None, removed.unconfirmed));
        }
    };
    let action = match right.access {
        Access::Publish => api::Action::Publish,
        Access::Subscribe => api::Action::Subscribe,
        Access::Login => api::Action::All,
    };
    let mut rule = NewRule::new(permission, action, &right.topic);
    rule.user = Some(right.user.clone());
    rule.priority = priority;
    let created = client.add_rule(&rule).await?;
    Ok((Some(created.id), created.unconfirmed))
}

//! The simulated operator of one machine. It issues join, leave and init commands until the node's
//! membership matches the machine's goal, retrying as a person would.
//!
//! The *target cluster*, which machines join and leave, is the one that machine 1 forms first. If
//! the plan uses discovery, the nodes form it themselves and the operator only observes.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::{CoreNode, JoinError, JoinOptions, MemberStage, OperationError, Phase};
use quorate_model::cluster::rules::JoinRefusal;
use quorate_model::state::reply::Rejection;
use quorate_transport::admission::{AdmissionError, AdmissionRefusal};

use crate::engine::runtime::NodeContext;
use crate::scenarios::membership::Process;
use crate::scenarios::membership::event::Observation;
use crate::scenarios::membership::plan::Goal;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_TOKEN_POLLS: usize = 100;
const MAX_OPERATION_POLLS: usize = 200;

pub struct Operator {
    process: Arc<Process>,
    node: CoreNode,
    /// The status last reported, so that only changes are reported.
    last_status: Option<Observation>,
}

impl Operator {
    pub fn new(process: Arc<Process>, node: CoreNode) -> Self {
        Self {
            process,
            node,
            last_status: None,
        }
    }

    pub async fn run(mut self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let is_member = self.report_status();
            if self.process.world.plan.discovery.is_some() {
                continue;
            }
            let goal = self.process.admin().goal(self.process.machine.id);
            // `Phase::Member` refers to any cluster, and `is_member` to the target cluster only.
            match (self.node.phase(), goal) {
                (Phase::Joining, _) => {
                    self.supervise_join().await;
                }
                (Phase::Leaving, _) => {}
                (_, Goal::Member) if !is_member => self.join().await,
                (Phase::Member, Goal::NonMember { .. }) if is_member => self.leave().await,
                (
                    Phase::Removed,
                    Goal::NonMember {
                        forms_own_cluster: true,
                    },
                ) => self.form_cluster().await,
                _ => {}
            }
        }
    }

    /// Publishes the node's status to the shared admin state and to the oracle. Returns whether the
    /// node is a member of the target cluster.
    fn report_status(&mut self) -> bool {
        let identity = self.node.identity();
        let machine_id = self.process.machine.id;
        let membership = identity.membership();
        let mut admin = self.process.admin();
        // With discovery, the first cluster seen is the target, and a second one is a violation.
        if self.process.world.plan.discovery.is_some()
            && let Some(cluster) = membership.map(|membership| membership.cluster)
            && *admin.target_cluster.get_or_insert(cluster) != cluster
        {
            let detail = format!(
                "machine {machine_id} is in cluster {cluster}, others are in {:?}",
                admin.target_cluster
            );
            self.process
                .world
                .fail("bootstrap forms one cluster", detail);
        }
        // A node that is still founding a cluster or waiting to become a voter is not a full
        // member.
        let full_membership =
            membership.filter(|membership| membership.stage == MemberStage::Member);
        if machine_id == 1 && admin.target_cluster.is_none() {
            admin.target_cluster = full_membership.map(|membership| membership.cluster);
        }
        let is_member = full_membership
            .is_some_and(|membership| admin.target_cluster == Some(membership.cluster));
        if is_member {
            admin
                .members
                .insert(machine_id, self.process.machine.endpoint());
        } else {
            admin.members.remove(&machine_id);
        }
        drop(admin);
        let status = Observation::NodeStatus {
            phase: format!("{:?}", self.node.phase()),
            cluster: membership.map(|membership| membership.cluster),
            node: membership.map(|membership| membership.node),
        };
        if self.last_status.as_ref() != Some(&status) {
            self.process.observe(status.clone());
            self.last_status = Some(status);
        }
        is_member
    }

    /// Waits for a join in progress. If the node is still waiting to be admitted halfway to the
    /// timeout, suggests another core. At the timeout, aborts the join and queues the node's
    /// removal from the cluster, which may already have admitted the node.
    ///
    /// Aborting also frees a node that was admitted but cannot reach any core, because all the
    /// cores it knows left while it was down.
    async fn supervise_join(&self) {
        for poll in 0..MAX_OPERATION_POLLS {
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.node.phase() != Phase::Joining {
                return;
            }
            let is_awaiting_admission = self.node.identity().pending_join.is_some();
            if is_awaiting_admission && poll == MAX_OPERATION_POLLS / 2 {
                self.suggest_another_core().await;
            }
        }
        self.process.log(String::from("aborts its join"));
        // Leaving is how a join is aborted.
        if self.node.leave().await.is_ok() {
            self.wait_for_operation().await;
            let machine = &self.process.machine;
            self.process
                .admin()
                .record_aborted_join(machine.id, machine.name());
        }
    }

    /// Gives the pending join another member's address to try.
    async fn suggest_another_core(&self) {
        let members: Vec<String> = self.process.admin().members.values().cloned().collect();
        if members.is_empty() {
            return;
        }
        let core = NodeContext::current().with_rng(|rng| rng.pick(&members).clone());
        self.process
            .log(format!("also tries to join through {core}"));
        // These options are merged into the pending join, so no new token is needed.
        let options = JoinOptions {
            core,
            token: None,
            may_wipe: true,
        };
        if let Err(error) = self.node.join(options).await {
            self.process
                .log(format!("cannot add a core to the join: {error}"));
        }
    }

    /// Obtains a join token from a member, joins with it and waits for the outcome.
    async fn join(&self) {
        let Some((request_id, core)) = self.prepare_join() else {
            return tokio::time::sleep(RETRY_DELAY).await;
        };
        for _ in 0..MAX_TOKEN_POLLS {
            let token = self.process.admin().token(request_id);
            let Some(token) = token else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let options = JoinOptions {
                core: core.clone(),
                token: Some(token),
                may_wipe: true,
            };
            self.process
                .log(format!("joins through {core} with token {request_id}"));
            if let Err(error) = self.node.join(options).await {
                self.process.log(format!("cannot join: {error}"));
            }
            return self.wait_for_operation().await;
        }
        self.process
            .log(format!("timed out waiting for token {request_id}"));
    }

    /// Requests a token from a random member and independently picks a member to join through.
    /// Returns the token request ID and that member's address.
    fn prepare_join(&self) -> Option<(u64, String)> {
        let mut admin = self.process.admin();
        let members: Vec<u64> = admin.members.keys().copied().collect();
        if members.is_empty() {
            return None;
        }
        let (issuer, contact) =
            NodeContext::current().with_rng(|rng| (*rng.pick(&members), *rng.pick(&members)));
        let request_id = admin.request_token(self.process.machine.id, issuer);
        Some((request_id, admin.members[&contact].clone()))
    }

    async fn leave(&self) {
        self.process.log(String::from("starts leaving"));
        if let Err(error) = self.node.leave().await {
            self.process.log(format!("cannot leave: {error}"));
        }
        self.wait_for_operation().await;
    }

    async fn form_cluster(&self) {
        self.process.log(String::from("forms a new cluster"));
        if let Err(error) = self.node.init().await {
            self.process.log(format!("cannot form a cluster: {error}"));
        }
    }

    /// Waits for the current join or leave to finish, logs its outcome and pauses before any retry.
    async fn wait_for_operation(&self) {
        for _ in 0..MAX_OPERATION_POLLS {
            if !matches!(self.node.phase(), Phase::Joining | Phase::Leaving) {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let outcome = self.node.watch_operation().borrow().clone();
        if let Some(outcome) = outcome.and_then(|operation| operation.outcome) {
            if outcome.as_ref().is_err_and(is_name_taken) {
                // An earlier, aborted join of this machine may hold the name; queue its removal.
                let machine = &self.process.machine;
                self.process
                    .admin()
                    .handle_name_taken(machine.id, machine.name());
            }
            let outcome = outcome.unwrap_or_else(|error| format!("operation failed: {error}"));
            self.process.log(outcome);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Whether a join was refused because the cluster already has a member with this node's name.
fn is_name_taken(error: &OperationError) -> bool {
    let OperationError::Join(JoinError::Admission(AdmissionError::Refused { refusal, .. })) = error
    else {
        return false;
    };
    matches!(
        refusal,
        AdmissionRefusal::Rejected(Rejection::Join(JoinRefusal::NameTaken { .. }))
    )
}

//! The failure detector. While this core leads, it suspends the nodes whose leases have run out, and
//! marks down those that stay silent.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_model::cluster::lease::{Suspension, is_majority};
use quorate_model::ids::{NodeId, Origin, Revision};
use quorate_model::protocol::lease::{LeaseRequest, LeaseResponse};
use quorate_model::state::command::Command;
use quorate_model::timing::Timing;
use quorate_transport::{SupportedLease, aligned_delay};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::health::Health;
use crate::lease::service::LeaseService;
use crate::state::core::Core;
use crate::state::members::member_name;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The leader asks for withdrawals this long after its own promise has run out, by when those of the
/// other voters usually have too. It asks again at the same interval.
const WITHDRAWAL_DELAY: Duration = Duration::from_millis(25);
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(1);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// A timer that fires this late shows that this process was not running.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(200);
/// Being without a quorum for this many heartbeat intervals is an *outage*, not an election.
/// Replicants get no updates meanwhile, and stop renewing their leases.
const OUTAGE_HEARTBEATS: u32 = 20;
/// How long the nodes have to reconnect and catch up after an outage.
const OUTAGE_GRACE: Duration = Duration::from_millis(2_500);

pub(crate) struct FailureDetector {
    core: Core,
    service: Arc<LeaseService>,
    health: Arc<Health>,
    timing: Timing,
    last_check: Instant,
    /// The last check at which this core led with a quorum, or else its start.
    led_at: Instant,
    /// No node is suspended before this time, because an outage has just ended.
    grace_until: Instant,
    /// For how long this leader has watched each suspended node without hearing from it. During the
    /// grace period, it watches all nodes.
    silences: BTreeMap<NodeId, Duration>,
}

impl FailureDetector {
    pub(crate) fn new(service: Arc<LeaseService>, health: Arc<Health>) -> Self {
        let core = service.peers.core().clone();
        Self {
            timing: core.config().timing,
            core,
            service,
            health,
            last_check: Instant::now(),
            led_at: Instant::now(),
            grace_until: Instant::now(),
            silences: BTreeMap::new(),
        }
    }

    pub(crate) async fn run(mut self) {
        // A core that has restarted may lead from the start.
        self.detect_outage();
        loop {
            self.wait_for_check().await;
            let previous_check = mem::replace(&mut self.last_check, Instant::now());
            self.detect_outage();
            if !self.leads() || self.core.metrics().has_lost_quorum() {
                self.silences.clear();
                continue;
            }
            let leases: Vec<SupportedLease> = self.service.supporter.lock().leases().collect();
            let mut commands = self.expiries(&leases, previous_check);
            commands.extend(self.suspensions(&leases).await);
            if !commands.is_empty() {
                // The next check repeats whatever has not been committed.
                let limit = self.timing.with_latency(COMMIT_TIMEOUT);
                let _ = timeout(limit, self.core.propose_many(commands)).await;
            }
        }
    }

    fn leads(&self) -> bool {
        self.core.replica().leader_term().is_some()
    }

    /// Starts the grace period if this core leads at the end of an outage.
    fn detect_outage(&mut self) {
        if !self.leads() {
            return;
        }
        let now = Instant::now();
        let followed_until = self.health.followed_until().unwrap_or(self.led_at);
        let without_quorum = now.saturating_duration_since(followed_until.max(self.led_at));
        let is_restarting = self.service.supporter.lock().is_restarting();
        if is_restarting || without_quorum > OUTAGE_HEARTBEATS * self.timing.heartbeat_interval {
            self.grace_until = now + self.timing.with_latency(OUTAGE_GRACE);
        }
        if !self.health.may_be_cut_off() {
            self.led_at = now;
        }
    }

    async fn wait_for_check(&self) {
        let now = Instant::now();
        let mut due = now + aligned_delay(self.core.replica().entry_time(), CHECK_INTERVAL);
        let leads = self.leads();
        if leads && let Some(promise_end) = self.first_promise_end() {
            due = due.min(promise_end.max(now) + WITHDRAWAL_DELAY);
        }
        tokio::select! {
            biased;
            () = sleep_until(due) => {}
            () = self.core.replica().group().wait_for_leadership(), if !leads => {}
        }
        // The nodes are not to blame for the renewals that this core has missed.
        let lateness = due.elapsed();
        if lateness >= PAUSE_THRESHOLD {
            sleep(lateness.min(self.timing.lease_renewal())).await;
        }
    }

    fn first_promise_end(&self) -> Option<Instant> {
        let supporter = self.service.supporter.lock();
        let held = supporter
            .leases()
            .filter(|supported| !supported.lease.is_suspended);
        held.map(|supported| supported.promised_until).min()
    }

    /// Updates the silences, and returns the commands that mark nodes down.
    fn expiries(&mut self, leases: &[SupportedLease], previous_check: Instant) -> Vec<Command> {
        // Time in which this core was not running does not count.
        let watched = (self.last_check - previous_check).min(CHECK_INTERVAL + PAUSE_THRESHOLD);
        let earlier_silences = mem::take(&mut self.silences);
        // The grace period delays a silent node's suspension, but not its being marked down.
        let was_in_grace = previous_check < self.grace_until;
        let mut commands = Vec::new();
        for supported in leases {
            let was_heard = supported.heard_at >= Some(previous_check);
            let is_watched = supported.lease.is_suspended || was_in_grace;
            if !is_watched || was_heard {
                continue;
            }
            let node = supported.node;
            let silence = earlier_silences.get(&node).copied().unwrap_or_default() + watched;
            self.silences.insert(node, silence);
            if supported.lease.is_suspended && silence >= self.timing.max_suspension {
                let name = self.name_of(node);
                tracing::warn!(
                    name,
                    "suspended node is still silent; marking the node down"
                );
                let lease = supported.lease.id;
                commands.push(Command::ExpireLease { node, lease });
            }
        }
        commands
    }

    /// Returns the commands that suspend the leases from which a majority withdraws.
    async fn suspensions(&self, leases: &[SupportedLease]) -> Vec<Command> {
        let now = Instant::now();
        if now < self.grace_until {
            return Vec::new();
        }
        let suspects: Vec<(NodeId, Revision)> = leases
            .iter()
            .filter(|supported| !supported.lease.is_suspended && supported.promised_until <= now)
            .map(|supported| (supported.node, supported.lease.id))
            .collect();
        if suspects.is_empty() {
            return Vec::new();
        }
        let mut withdrawals = self.collect_withdrawals(&suspects).await;
        let mut commands = Vec::new();
        for (node, lease) in suspects {
            let witnesses = withdrawals.remove(&node).unwrap_or_default();
            if let Some(suspension) = self.complete_majority(node, lease, witnesses) {
                let name = self.name_of(node);
                tracing::warn!(name, "lease has run out; suspending the node");
                commands.push(Command::SuspendLease(Box::new(suspension)));
            }
        }
        commands
    }

    /// Returns the other voters that have withdrawn, for each node.
    async fn collect_withdrawals(
        &self,
        suspects: &[(NodeId, Revision)],
    ) -> BTreeMap<NodeId, Vec<Origin>> {
        let mut others = self.service.supporter.lock().voters().clone();
        // With this core, that many make a majority.
        let needed = others.len() / 2;
        others.remove(&self.core.node());
        let ask = |voter: NodeId| async move {
            let request = LeaseRequest::Withdraw(suspects.to_vec());
            let response = self.service.call(voter, request, WITHDRAWAL_TIMEOUT).await;
            (voter, response)
        };
        let mut calls: FuturesUnordered<_> = others.into_iter().map(ask).collect();
        let mut withdrawals = BTreeMap::<NodeId, Vec<Origin>>::new();
        let mut responses = 0;
        let mut deadline = Instant::now() + self.timing.with_latency(WITHDRAWAL_TIMEOUT);
        while let Ok(Some((voter, response))) = timeout_at(deadline, calls.next()).await {
            let Some(LeaseResponse::Withdrawn { nodes, incarnation }) = response else {
                continue;
            };
            let witness = Origin {
                node: voter,
                incarnation,
            };
            for node in nodes {
                withdrawals.entry(node).or_default().push(witness);
            }
            let decided = withdrawals
                .values()
                .filter(|witnesses| witnesses.len() >= needed);
            if decided.count() == suspects.len() {
                break;
            }
            responses += 1;
            if responses == needed {
                // The rest may have failed.
                deadline = Instant::now() + self.timing.heartbeat_interval / 2;
            }
        }
        withdrawals
    }

    /// Withdraws this core's own support, if that makes a majority. A node that only this core cannot
    /// hear thus keeps its lease.
    fn complete_majority(
        &self,
        node: NodeId,
        lease: Revision,
        mut witnesses: Vec<Origin>,
    ) -> Option<Suspension> {
        witnesses.push(self.core.replica().group().origin());
        let mut supporter = self.service.supporter.lock();
        let is_witness = |voter| witnesses.iter().any(|witness| witness.node == voter);
        if !is_majority(supporter.voters(), is_witness) {
            return None;
        }
        if !supporter.withdraw(node, lease, Instant::now()) {
            return None;
        }
        Some(Suspension {
            node,
            lease,
            witnesses,
            decided_at: supporter.revision(),
        })
    }

    fn name_of(&self, node: NodeId) -> String {
        let name = self.core.read_local(|state| member_name(state, node));
        name.unwrap_or_default()
    }
}

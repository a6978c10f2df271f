//! Acquires and renews the lease of a node that serves clients, whether it is a core or a replicant.
//!
//! Renewals go to every core, and involve no leader, disk or lock on the view. Only acquiring a lease
//! takes a commit. See `docs/design/liveness.md` for the protocol and its invariants.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_model::cluster::lease::Lease;
use quorate_model::ids::{NodeId, Origin};
use quorate_model::protocol::lease::{LeaseRequest, LeaseResponse, RenewalOutcome};
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use quorate_model::timing::Timing;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::cluster_clock::{ClusterClock, aligned_delay};
use crate::lease::drift::UptimeSample;
use crate::lease::tally::Tally;

/// Whether a node could use a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fitness {
    Fit,
    /// The node does not follow the cluster state, and would hold up the others. It lets itself be
    /// suspended.
    Stalled,
    /// The node cannot look after its clients. It lets itself be marked down.
    Hung,
}

/// What a [`LeaseHolder`] needs from its node.
pub trait LeaseHost: Sync {
    fn fitness(&self) -> Fitness;

    /// Returns `None` if the call fails.
    fn call(
        &self,
        core: NodeId,
        request: LeaseRequest,
        timeout: Duration,
    ) -> impl Future<Output = Option<LeaseResponse>> + Send;

    /// Catches up with the cluster state, because other nodes wait for one that has a lease, and then
    /// commits `command`. Returns whether it has.
    fn catch_up_and_commit(&self, command: Command) -> impl Future<Output = bool> + Send;
}

#[derive(Debug)]
pub struct LeaseHolder {
    timing: Timing,
    clock: ClusterClock,
    /// `None` unless this incarnation is up.
    record: watch::Sender<Option<LeaseRecord>>,
    /// Until when the node may serve clients. `None` if this incarnation has had no lease.
    deadline: watch::Sender<Option<Instant>>,
    /// A lease to replace, because it is not renewable or a core has withdrawn from it. Set only while
    /// a majority responds.
    unusable: Mutex<Option<Lease>>,
    became_unusable: Notify,
}

/// The part of the view that concerns the lease.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LeaseRecord {
    lease: Lease,
    cores: Vec<NodeId>,
}

/// The cores' responses to the renewals of one lease.
#[derive(Default)]
struct Responses {
    all: Tally,
    promises: Tally,
}

impl LeaseHolder {
    pub fn new(timing: Timing, clock: ClusterClock) -> Self {
        Self {
            timing,
            clock,
            record: watch::Sender::default(),
            deadline: watch::Sender::default(),
            unusable: Mutex::default(),
            became_unusable: Notify::new(),
        }
    }

    pub fn deadline(&self) -> Option<Instant> {
        *self.deadline.borrow()
    }

    pub fn time_left(&self) -> Duration {
        let now = Instant::now();
        self.deadline()
            .unwrap_or(now)
            .saturating_duration_since(now)
    }

    pub fn watch_deadline(&self) -> watch::Receiver<Option<Instant>> {
        self.deadline.subscribe()
    }

    /// Must be called when the members have changed, and only after the broker has been given the
    /// notices up to the view's revision: they name the clients that this node has lost.
    pub fn observe(&self, view: &ClusterView, origin: Origin) {
        let Some(member) = view.member(origin.node).filter(|_| view.is_live(origin)) else {
            return self.clear();
        };
        let cores = view.members().filter(|member| member.roles.is_core());
        let observed = Some(LeaseRecord {
            lease: member.lease,
            cores: cores.map(|core| core.id).collect(),
        });
        self.record.send_if_modified(|record| {
            let has_changed = *record != observed;
            *record = observed;
            has_changed
        });
    }

    /// Gives up the lease, because the incarnation has ended.
    pub fn clear(&self) {
        self.record.send_replace(None);
        self.deadline.send_replace(None);
    }

    pub async fn run(&self, host: &impl LeaseHost) -> ! {
        tokio::select! {
            biased;
            never = self.keep_renewing(host) => never,
            never = self.keep_acquiring(host) => never,
        }
    }

    async fn keep_renewing(&self, host: &impl LeaseHost) -> ! {
        let mut records = self.record.subscribe();
        loop {
            let record = records.borrow_and_update().clone();
            let renewals = async {
                if let Some(LeaseRecord { lease, cores }) = record {
                    let responses = Mutex::default();
                    let renew = |core| self.renew_with(core, lease, &responses, host);
                    join_all(cores.into_iter().map(renew)).await;
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                _ = records.changed() => {}
                () = renewals => {}
            }
        }
    }

    /// Keeps one renewal in flight. Its timeout exceeds the lease, so a node that can send but not
    /// receive is suspended.
    async fn renew_with(
        &self,
        core: NodeId,
        lease: Lease,
        responses: &Mutex<Responses>,
        host: &impl LeaseHost,
    ) {
        let retry_delay = self.timing.heartbeat_interval;
        let started_at = Instant::now();
        let mut sample: Option<UptimeSample> = None;
        loop {
            let fitness = host.fitness();
            if fitness == Fitness::Hung {
                sleep(retry_delay).await;
                continue;
            }
            // The promises of a minority would only keep this fenced node from being suspended.
            let last_contact = responses.lock().all.confirmed_at().unwrap_or(started_at);
            let is_cut_off = last_contact.elapsed() > 2 * self.timing.lease();
            let may_renew = fitness == Fitness::Fit && lease.is_renewable() && !is_cut_off;
            let requested_at = Instant::now();
            let request = LeaseRequest::Renew {
                lease: may_renew.then_some(lease),
                max_uptime: sample.map(|sample| sample.max_uptime(requested_at)),
            };
            let interval = aligned_delay(self.clock.now(), self.timing.lease_renewal());
            let response = host.call(core, request, 2 * self.timing.lease()).await;
            let Some(LeaseResponse::Renewal {
                outcome,
                voters,
                uptime,
            }) = response
            else {
                sleep_until(requested_at + retry_delay).await;
                continue;
            };
            sample = Some(UptimeSample {
                requested_at,
                uptime,
            });
            let voters = BTreeSet::from_iter(voters);
            let (contact, promise) = {
                let mut responses = responses.lock();
                if outcome == RenewalOutcome::Promised {
                    responses
                        .promises
                        .record(core, voters.clone(), requested_at);
                }
                responses.all.record(core, voters, requested_at);
                (
                    responses.all.confirmed_at(),
                    responses.promises.confirmed_at(),
                )
            };
            if let Some(confirmed_at) = promise {
                self.extend(lease, confirmed_at);
            }
            if outcome == RenewalOutcome::Promised {
                sleep_until(requested_at + interval).await;
                continue;
            }
            // Even one withdrawal calls for a new lease, or the failure of another core could fence
            // this node. Without a majority in reach, it would only be suspended again.
            let is_unusable = !lease.is_renewable() || outcome == RenewalOutcome::Withdrawn;
            let reaches_majority = contact.is_some_and(|at| at.elapsed() < self.timing.lease());
            if is_unusable && reaches_majority && fitness == Fitness::Fit {
                *self.unusable.lock() = Some(lease);
                self.became_unusable.notify_one();
            }
            sleep_until(requested_at + retry_delay).await;
        }
    }

    fn extend(&self, lease: Lease, confirmed_at: Instant) {
        // Borrowed until the end, so that the extension cannot undo a concurrent `clear`.
        let record = self.record.borrow();
        if !has_lease(record.as_ref(), lease) {
            return;
        }
        let extended = Some(confirmed_at + lease.duration());
        self.deadline.send_if_modified(|deadline| {
            let is_later = extended > *deadline;
            *deadline = extended.max(*deadline);
            is_later
        });
    }

    async fn keep_acquiring(&self, host: &impl LeaseHost) -> ! {
        let duration_ms = self.timing.lease().as_millis() as u32;
        let mut records = self.record.subscribe();
        loop {
            self.became_unusable.notified().await;
            let unusable = self.unusable.lock().take();
            let Some(lease) = unusable.filter(|lease| has_lease(records.borrow().as_ref(), *lease))
            else {
                continue;
            };
            let command = Command::AcquireLease { duration_ms };
            if host.catch_up_and_commit(command).await {
                let replaced = records.wait_for(|record| !has_lease(record.as_ref(), lease));
                let _ = timeout(self.timing.lease(), replaced).await;
            }
        }
    }
}

fn has_lease(record: Option<&LeaseRecord>, lease: Lease) -> bool {
    record.is_some_and(|record| record.lease.id == lease.id)
}

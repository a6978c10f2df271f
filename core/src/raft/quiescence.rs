//! Stops the heartbeats and election timers of a Raft group that has no work.
//!
//! ```text
//! leader     request ... 3 s ... | heartbeats | pause | heartbeats | pause | request, heartbeats ...
//! follower   election timer runs | election timer off, for 5 s after each  | election timer runs
//! ```
//!
//! The leader of a shard becomes *quiescent* once it has had no request for a while. It says so in
//! its heartbeats, and *pauses* them for all but a moment every few seconds. Any request *wakes* a
//! replica: a leader resumes its heartbeats, and a follower campaigns unless it soon gets one.
//! Until then, neither grants a pre-vote.
//!
//! The metadata group never quiesces. Its leader only sends fewer heartbeats while it has no request.
//!
//! Only timers are affected, so Raft's safety does not depend on any of this. See
//! `docs/design/durable-delivery.md` and `docs/design/raft.md`.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use quorate_model::ids::Timestamp;
use quorate_model::timing::Timing;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::clock::TimeSource;
use crate::raft::group::Group;
use crate::raft::types::{GroupKind, RaftMetrics, ServerMetrics, leader_term};
use crate::raft::wire::message::PeerRequest;

/// How long after its last request a leader becomes quiescent.
const QUIESCE_AFTER: Duration = Duration::from_secs(3);
/// A pause ends at the next multiple of this in cluster time. The heartbeats of all shards thus share
/// their wake-ups and packets with each other, and with the lease renewals.
const PAUSE: Duration = Duration::from_secs(3);
/// A follower that has not heard from its quiescent leader for this long campaigns. Exceeds `PAUSE`.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The heartbeats of an idle metadata group in each interval between lease renewals. With fewer, the
/// quorum gate would close between them.
const IDLE_HEARTBEATS_PER_RENEWAL: u64 = 3;

/// The state of one replica. [`run`] passes it on to openraft.
#[derive(Debug)]
pub(crate) struct Quiescence {
    /// How long a follower that was woken waits for its leader.
    wake_timeout: Duration,
    leader: Mutex<LeaderState>,
    /// Signalled when a quiescent leader is woken.
    woken: Notify,
    /// While this is in the future, the replica does not campaign.
    campaigns_from: watch::Sender<Option<Instant>>,
}

#[derive(Debug)]
struct LeaderState {
    last_request: Instant,
    is_quiescent: bool,
    /// The start of the current pause.
    paused_since: Option<Instant>,
    /// The previous pause.
    last_pause: Range<Instant>,
}

impl Quiescence {
    pub(crate) fn new(wake_timeout: Duration) -> Self {
        let now = Instant::now();
        let leader = LeaderState {
            last_request: now,
            is_quiescent: false,
            paused_since: None,
            last_pause: now..now,
        };
        Self {
            wake_timeout,
            leader: Mutex::new(leader),
            woken: Notify::new(),
            campaigns_from: watch::Sender::new(None),
        }
    }

    /// Whether this replica is a quiescent leader.
    pub(crate) fn is_quiescent(&self) -> bool {
        self.leader.lock().is_quiescent
    }

    /// Whether this replica is a quiescent leader, or a follower that has yet to give up on one.
    pub(crate) fn trusts_leader(&self) -> bool {
        let campaigns_from = *self.campaigns_from.borrow();
        self.is_quiescent() || campaigns_from.is_some_and(|from| Instant::now() < from)
    }

    /// Wakes this replica for a request that needs a leader. Returns whether it was a quiescent
    /// leader.
    pub(crate) fn record_request(&self) -> bool {
        let now = Instant::now();
        let deadline = now + self.wake_timeout;
        self.campaigns_from.send_if_modified(|from| {
            let is_later = from.is_some_and(|from| from > deadline);
            if is_later {
                *from = Some(deadline);
            }
            is_later
        });
        let mut leader = self.leader.lock();
        leader.last_request = now;
        let was_quiescent = std::mem::take(&mut leader.is_quiescent);
        if was_quiescent {
            self.woken.notify_waiters();
        }
        was_quiescent
    }

    /// Records that this follower has accepted an append, which has restarted its election timer.
    pub(crate) fn on_append(&self, is_leader_quiescent: bool) {
        let new = is_leader_quiescent.then(|| Instant::now() + LEADER_TIMEOUT);
        self.campaigns_from
            .send_if_modified(|from| std::mem::replace(from, new) != new);
    }

    /// Subtracts the latest pause from the time that has `elapsed` since a follower responded.
    pub(crate) fn without_pause(&self, elapsed: Duration) -> Duration {
        let leader = self.leader.lock();
        let paused = match leader.paused_since {
            Some(since) => since.elapsed(),
            None if leader.last_pause.end.elapsed() <= elapsed => {
                leader.last_pause.end - leader.last_pause.start
            }
            None => Duration::ZERO,
        };
        elapsed.saturating_sub(paused)
    }

    /// When this replica counts as idle, unless another request arrives.
    fn idle_from(&self) -> Instant {
        self.leader.lock().last_request + QUIESCE_AFTER
    }

    /// Returns once there has been no request for `QUIESCE_AFTER`.
    pub(super) async fn quiesce(&self) {
        loop {
            let deadline = {
                let mut leader = self.leader.lock();
                let deadline = leader.last_request + QUIESCE_AFTER;
                if deadline <= Instant::now() {
                    leader.is_quiescent = true;
                    return;
                }
                deadline
            };
            sleep_until(deadline).await;
        }
    }

    async fn wait_until_woken(&self) {
        let woken = self.woken.notified();
        if self.is_quiescent() {
            woken.await;
        }
    }
}

/// Keeps the leader's heartbeats off until it is dropped.
struct Pause<'a>(&'a Group);

impl<'a> Pause<'a> {
    fn start(group: &'a Group) -> Self {
        group.quiescence.leader.lock().paused_since = Some(Instant::now());
        group.raft.runtime_config().tick(false);
        Self(group)
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.raft.runtime_config().tick(true);
        let mut leader = self.0.quiescence.leader.lock();
        if let Some(since) = leader.paused_since.take() {
            leader.last_pause = since..Instant::now();
        }
    }
}

/// Keeps openraft's heartbeat timer off until it is dropped. Unlike a [`Pause`], it excuses no
/// follower's silence.
struct ManualHeartbeats<'a>(&'a Group);

impl<'a> ManualHeartbeats<'a> {
    fn start(group: &'a Group) -> Self {
        group.raft.runtime_config().tick(false);
        Self(group)
    }

    async fn send(&self) {
        // This fails only if openraft has stopped, which the supervisor reports.
        let _ = self.0.raft.trigger().heartbeat().await;
    }
}

impl Drop for ManualHeartbeats<'_> {
    fn drop(&mut self) {
        self.0.raft.runtime_config().tick(true);
    }
}

/// Switches the timers of `group` on and off until it stops.
pub(crate) async fn run(group: Arc<Group>, kind: GroupKind, clock: Arc<dyn TimeSource>) {
    tokio::select! {
        biased;
        () = group.stop.cancelled() => {}
        () = control_heartbeats(&group, kind, &*clock) => {}
        () = control_elections(&group) => {}
    }
}

async fn control_heartbeats(group: &Group, kind: GroupKind, clock: &dyn TimeSource) {
    let mut role_watch = group.watch_role();
    loop {
        let role = role_watch.read(Role::new);
        let control = async {
            match role {
                Role::SoleMember => {
                    let _pause = Pause::start(group);
                    std::future::pending::<()>().await;
                }
                Role::Leader { .. } => match kind {
                    GroupKind::Shard => pause_while_idle(group, clock).await,
                    GroupKind::Metadata => slow_down_while_idle(group, clock).await,
                },
                Role::Other => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            changed = role_watch.wait_until(|metrics| Role::new(metrics) != role) => if changed.is_err() {
                // openraft has stopped, which the supervisor reports.
                return std::future::pending().await;
            },
            () = control => {}
        }
        // A replica starts each role awake.
        group.quiescence.record_request();
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// A leader without followers or learners.
    SoleMember,
    Leader {
        term: u64,
    },
    Other,
}

impl Role {
    fn new(metrics: &ServerMetrics) -> Self {
        match leader_term(metrics) {
            None => Self::Other,
            Some(_) if metrics.membership_config.nodes().count() == 1 => Self::SoleMember,
            Some(term) => Self::Leader { term },
        }
    }
}

async fn pause_while_idle(group: &Group, clock: &dyn TimeSource) {
    let quiescence = &group.quiescence;
    loop {
        quiescence.quiesce().await;
        let pause_repeatedly = async {
            loop {
                wait_for_heartbeat_acks(group).await;
                let _pause = Pause::start(group);
                let into_period_ms = clock.now().get() % PAUSE.as_millis() as u64;
                sleep(PAUSE - Duration::from_millis(into_period_ms)).await;
            }
        };
        tokio::select! {
            biased;
            () = quiescence.wait_until_woken() => {}
            () = pause_repeatedly => {}
        }
    }
}

/// Waits until every other member has acknowledged a heartbeat that is sent from now on, or has had
/// its chance.
async fn wait_for_heartbeat_acks(group: &Group) {
    let start = openraft::TokioInstant::now();
    let have_all_acked = |metrics: &RaftMetrics| {
        let Some(acked) = &metrics.heartbeat else {
            return false;
        };
        let mut others = acked.iter().filter(|(node, _)| **node != metrics.id);
        others.all(|(_, sent_at)| sent_at.is_some_and(|sent_at| *sent_at >= start))
    };
    // Long enough for two heartbeats, because the quorum gate may hold back the first.
    let limit = group.config.timing.heartbeat_interval * 3 / 2;
    let mut metrics = group.raft.metrics();
    let _ = tokio::time::timeout(limit, metrics.wait_until(have_all_acked)).await;
}

/// Sends fewer heartbeats, at common ticks, while there is no request and a quorum responds in time.
/// Followers count their timeouts from the last heartbeat, so this delays no election.
async fn slow_down_while_idle(group: &Group, clock: &dyn TimeSource) {
    let timing = group.config.timing;
    // openraft skips a heartbeat after a more recent ack. After an older one, the quorum gate has
    // closed. Either way, its own timer is needed for a while.
    let usual_silence = timing.heartbeat_interval / 2..timing.heartbeat_interval * 2;
    loop {
        sleep_until(group.quiescence.idle_from()).await;
        let mut heartbeats = None;
        loop {
            sleep(idle_heartbeat_delay(clock.now(), &timing)).await;
            let is_idle = group.quiescence.idle_from() <= Instant::now();
            let silence = group.since_quorum_ack();
            let is_usual = silence.is_some_and(|silence| usual_silence.contains(&silence));
            if !is_idle || !is_usual {
                break;
            }
            let manual = heartbeats.get_or_insert_with(|| ManualHeartbeats::start(group));
            manual.send().await;
        }
    }
}

/// The time until the next heartbeat of an idle metadata group. Every third one coincides with the
/// lease renewals.
fn idle_heartbeat_delay(now: Timestamp, timing: &Timing) -> Duration {
    let renewal_ms = timing.lease_renewal().as_millis() as u64;
    let phase_ms = now.get() % renewal_ms;
    // A timer can fire just before its tick in cluster time, which must not count twice.
    let tolerance_ms = timing.heartbeat_interval.as_millis() as u64 / 10;
    let passed = (phase_ms + tolerance_ms) * IDLE_HEARTBEATS_PER_RENEWAL / renewal_ms;
    let next_ms = ((passed + 1) * renewal_ms).div_ceil(IDLE_HEARTBEATS_PER_RENEWAL);
    Duration::from_millis(next_ms - phase_ms)
}

async fn control_elections(group: &Group) {
    let mut campaigns_from = group.quiescence.campaigns_from.subscribe();
    loop {
        let from = *campaigns_from.borrow_and_update();
        let suspended_until = from.filter(|from| Instant::now() < *from);
        group.raft.runtime_config().elect(suspended_until.is_none());
        // `group` holds the sender, so the channel cannot close.
        let changed = campaigns_from.changed();
        let Some(until) = suspended_until else {
            let _ = changed.await;
            continue;
        };
        // Waking a follower shortens its suspension to `wake_timeout`.
        let was_woken = until <= Instant::now() + group.quiescence.wake_timeout;
        tokio::select! {
            biased;
            _ = tokio::time::timeout_at(until, changed) => {}
            () = wake_voters(group), if was_woken => {}
        }
    }
}

/// Sends the other voters a request, in case the one that has woken this follower does not reach
/// them. The leader then resumes its heartbeats, or else all followers give up on it together.
/// Never returns.
async fn wake_voters(group: &Group) {
    let voters = group.other_voters();
    let request = PeerRequest::ReadIndex;
    let calls = voters
        .iter()
        .map(|voter| voter.call(&request, group.call_timeout()));
    // The answer that counts is the leader's next heartbeat.
    futures::future::join_all(calls).await;
    std::future::pending::<()>().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_heartbeats_meet_the_lease_renewals_and_keep_the_quorum_gate_open() {
        let timing = Timing::DEFAULT;
        let delay = |now_ms| idle_heartbeat_delay(Timestamp::new(now_ms), &timing);
        let delays_ms = [1_000, 1_167, 1_334, 1_499].map(|now_ms| delay(now_ms).as_millis());
        assert_eq!(delays_ms, [167, 167, 166, 168]);
        for now_ms in 0..1_000 {
            assert!(delay(now_ms) > timing.heartbeat_interval / 10);
            assert!(delay(now_ms) < 2 * timing.heartbeat_interval);
        }
    }
}

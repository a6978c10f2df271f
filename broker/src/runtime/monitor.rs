//! Watches a running broker from outside its reactors.
//!
//! Each tick sends a *probe* to every reactor that has answered the previous one. The probe wakes
//! even an idle reactor, which answers it and acts on the current memory pressure.
//!
//! A probe waits behind the other events in the mailbox, so clients can delay the answer. That only
//! makes the node unready. A reactor is *hung*, which costs the node its lease, if it also
//! completes no turn: the work budget keeps turns short under any load.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::shared::Shared;
use crate::state::mailbox::ReactorEvent;
use crate::telemetry::health::{Condition, MemoryUsage, ShardSuccesses};
use crate::util::LogThrottle;
use crate::util::ids::ReactorNumber;

/// A reactor that leaves a probe unanswered for this long is *stuck*, which makes the node unready.
/// Far longer than any turn takes.
const STUCK_AFTER: Duration = Duration::from_secs(5);
/// A reactor that neither answers its probe nor completes a turn for this long is hung. The lease
/// lasts about 5 s more, so a turn must take about 15 s to fence the node.
const HUNG_AFTER: Duration = Duration::from_secs(10);
/// A shard is reported as stalled if its writes or tail fetches make no progress for this long.
/// Longer than several elections. A tail fetch returns within a second even without messages.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// Longer than a write to a busy shard takes.
const OUTAGE_AFTER: Duration = Duration::from_secs(2);
/// A shard is *saturated* once its queue has been backed up for this much longer than it has not.
const SATURATED_AFTER: Duration = Duration::from_secs(20);

/// Keeps the broker's `Health` current. Call [`tick`](Self::tick) several times a
/// second, and drop the monitor before draining the broker.
pub struct Monitor {
    shared: Arc<Shared>,
    reactors: Vec<ProbeWait>,
    shards: Vec<ShardWatch>,
    warning: LogThrottle,
}

/// The wait for a reactor to answer its latest probe.
#[derive(Clone, Copy, Default)]
struct ProbeWait {
    total: Duration,
    /// The part of `total` since the reactor last completed a turn.
    since_turn: Duration,
}

#[derive(Clone, Copy, Default)]
struct ShardWatch {
    writes: Progress,
    fetches: Progress,
    backlog: Backlog,
}

/// Measures how long a queue has been backed up, less the time for which it has not.
#[derive(Clone, Copy, Default)]
struct Backlog(Duration);

impl Backlog {
    /// Returns whether the shard is saturated. That ends within `SATURATED_AFTER / 2`.
    fn observe(&mut self, is_backed_up: bool, elapsed: Duration) -> bool {
        self.0 = if is_backed_up {
            (self.0 + elapsed).min(SATURATED_AFTER * 3 / 2)
        } else {
            self.0.saturating_sub(elapsed)
        };
        self.0 >= SATURATED_AFTER
    }
}

/// Measures how long a counter has stood still although there was work.
#[derive(Clone, Copy, Default)]
struct Progress {
    count: u64,
    stalled_for: Duration,
    /// The time since the counter last rose, with or without work.
    since_success: Option<Duration>,
}

impl Progress {
    /// Returns the length of the stall in seconds, once it is worth reporting.
    fn observe(&mut self, count: u64, has_work: bool, elapsed: Duration) -> Option<u64> {
        self.stalled_for = if has_work && count == self.count {
            self.stalled_for + elapsed
        } else {
            Duration::ZERO
        };
        self.since_success = if count == self.count {
            self.since_success.map(|age| age + elapsed)
        } else {
            Some(Duration::ZERO)
        };
        self.count = count;
        (self.stalled_for >= STALLED_AFTER).then_some(self.stalled_for.as_secs())
    }
}

impl Monitor {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        Self {
            shared: Arc::clone(shared),
            reactors: vec![ProbeWait::default(); shared.mailboxes.len()],
            shards: Vec::new(),
            warning: LogThrottle::default(),
        }
    }

    /// `elapsed` is the time since the previous tick, excluding any for which the process was
    /// suspended. `memory` is `None` if the node has no memory limit.
    pub fn tick(&mut self, elapsed: Duration, memory: Option<MemoryUsage>) {
        let clients = self.shared.metrics.clients.load(Ordering::Relaxed);
        self.shared.metrics.health.set_memory(memory, clients);
        self.shared.tracer.expire(self.shared.clock.now());
        self.shared.topic_watches.expire(self.shared.clock.now());
        let mut conditions = Vec::new();
        self.probe_reactors(elapsed, &mut conditions);
        self.check_log(elapsed, &mut conditions);
        let health = &self.shared.metrics.health;
        if let Some(usage) = memory.filter(|_| health.is_refusing()) {
            let percent = usage.percent();
            let has_room = health.has_room(clients, true);
            conditions.push(Condition::LowMemory { percent, has_room });
        }
        if !conditions.is_empty() && self.warning.should_log(self.shared.clock.now()) {
            for condition in &conditions {
                tracing::warn!(%condition, "the broker is unhealthy");
            }
        }
        // Added after the warning above, because the cores already log that their disks are full.
        if health.is_log_full.load(Ordering::Relaxed) {
            conditions.push(Condition::LogFull);
        }
        health.set_conditions(conditions);
    }

    fn probe_reactors(&mut self, elapsed: Duration, conditions: &mut Vec<Condition>) {
        let health = &self.shared.metrics.health;
        for (reactor, wait) in self.reactors.iter_mut().enumerate() {
            let has_turned = health.take_turn(ReactorNumber::new(reactor));
            if health.start_probe(ReactorNumber::new(reactor)) {
                *wait = ProbeWait::default();
                self.shared.mailboxes[reactor].push(ReactorEvent::Probe);
                continue;
            }
            wait.total += elapsed;
            wait.since_turn = if has_turned {
                Duration::ZERO
            } else {
                wait.since_turn + elapsed
            };
            if wait.total >= STUCK_AFTER {
                let seconds = wait.total.as_secs();
                conditions.push(Condition::StuckReactor { reactor, seconds });
            }
        }
        let mut waits = self.reactors.iter();
        let is_hung = waits.any(|wait| wait.since_turn >= HUNG_AFTER);
        let was_hung = health.is_hung.swap(is_hung, Ordering::Relaxed);
        if is_hung && !was_hung {
            tracing::error!(
                "a broker thread is hung; letting the lease expire if another node serves clients"
            );
        }
    }

    fn check_log(&mut self, elapsed: Duration, conditions: &mut Vec<Condition>) {
        let log_shards = self.shared.log.all_shards();
        self.shards.resize(log_shards.len(), Default::default());
        // A fenced node suspends delivery on purpose, and is reported as fenced.
        let is_serving = self.shared.lease.is_valid_at(self.shared.clock.now());
        let mut saturated = Vec::new();
        let mut successes = Vec::new();
        for (shard, log_shard) in log_shards.iter().enumerate() {
            let ShardWatch {
                writes,
                fetches,
                backlog,
            } = &mut self.shards[shard];
            let count = log_shard.completed_writes.load(Ordering::Relaxed);
            let has_work = is_serving && !log_shard.writer.is_empty();
            if let Some(seconds) = writes.observe(count, has_work, elapsed) {
                conditions.push(Condition::StalledWrites { shard, seconds });
            }
            // An outage is not a lack of capacity.
            let is_working = is_serving && writes.stalled_for < OUTAGE_AFTER;
            if backlog.observe(is_working && log_shard.writer.is_backed_up(), elapsed) {
                saturated.push(shard as u8);
            }
            let count = log_shard.completed_fetches.load(Ordering::Relaxed);
            let has_work = is_serving && log_shard.tail.is_fetching();
            if let Some(seconds) = fetches.observe(count, has_work, elapsed) {
                conditions.push(Condition::StalledReads { shard, seconds });
            }
            successes.push(ShardSuccesses {
                since_write: writes.since_success,
                since_read: fetches.since_success,
            });
        }
        self.shared.metrics.health.set_saturated_shards(saturated);
        self.shared.metrics.health.set_shard_successes(successes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fixture;

    #[test]
    fn shard_is_saturated_only_while_it_is_backed_up_most_of_the_time() {
        let mut backlog = Backlog::default();
        let mut observe = |is_backed_up| backlog.observe(is_backed_up, Duration::from_secs(1));
        assert!((0..600).all(|second| !observe(second % 30 < 15)));
        let seconds = (0..600).map(|second| observe(second % 4 > 0));
        assert!(seconds.skip(60).all(|is_saturated| is_saturated));
        assert_eq!((0..60).filter(|_| observe(false)).count(), 10);
    }

    #[test]
    fn reactor_with_a_backlog_is_not_hung() {
        let shared = Arc::new(fixture::shared());
        let mut monitor = Monitor::new(&shared);
        let health = &shared.metrics.health;
        for _ in 0..60 {
            for reactor in 0..shared.mailboxes.len() {
                health.record_turn(ReactorNumber::new(reactor));
            }
            monitor.tick(Duration::from_secs(1), None);
            assert!(!health.is_hung.load(Ordering::Relaxed));
        }
        assert!(!health.conditions().is_empty());
        monitor.tick(HUNG_AFTER, None);
        assert!(health.is_hung.load(Ordering::Relaxed));
    }
}

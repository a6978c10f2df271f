//! Moves this node's clients to other nodes at a limited rate: all of them for a drain, or a given
//! number for a rebalance. See ADR 0068.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_admin::api::{DEFAULT_MOVE_RATE, DrainState, DrainStatus};
use quorate_broker::BrokerAdmin;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval};

const TICKS_PER_SECOND: u32 = 20;

#[derive(Default)]
pub(crate) struct Drainer {
    task: Mutex<Option<Task>>,
    task_changed: Notify,
}

#[derive(Clone, Copy)]
struct Task {
    /// Clients per second.
    rate: u32,
    kind: Kind,
}

#[derive(Clone, Copy)]
enum Kind {
    Drain { starts_at: Instant, moved: u64 },
    Rebalance { remaining: u64 },
}

impl Drainer {
    /// Makes the node unready now, and moves its clients after `delay`. A running drain only
    /// changes its rate, if one is given.
    pub(crate) fn drain(&self, rate: Option<u32>, delay: Duration) {
        let new = Task {
            rate: DEFAULT_MOVE_RATE,
            kind: Kind::Drain {
                starts_at: Instant::now() + delay,
                moved: 0,
            },
        };
        self.update(|task| {
            let task = task.filter(Task::is_drain).unwrap_or(new);
            Some(Task {
                rate: rate.unwrap_or(task.rate),
                ..task
            })
        });
    }

    pub(crate) fn undrain(&self) {
        self.update(|_| None);
    }

    /// Moves `count` clients, replacing any unfinished request. Ignored during a drain.
    pub(crate) fn move_clients(&self, count: u64, rate: u32) {
        let kind = Kind::Rebalance { remaining: count };
        self.update(|task| task.filter(Task::is_drain).or(Some(Task { rate, kind })));
    }

    fn update(&self, change: impl FnOnce(Option<Task>) -> Option<Task>) {
        let mut task = self.task.lock();
        *task = change(*task);
        self.task_changed.notify_one();
    }

    /// `None` unless a drain has been started.
    pub(super) fn status(&self, clients: u64) -> Option<DrainStatus> {
        let Kind::Drain { starts_at, moved } = self.task.lock().as_ref()?.kind else {
            return None;
        };
        let state = match clients {
            _ if Instant::now() < starts_at => DrainState::Waiting,
            0 => DrainState::Drained,
            _ => DrainState::Moving,
        };
        Some(DrainStatus {
            state,
            clients,
            moved,
        })
    }

    pub(super) async fn run(&self, broker: &BrokerAdmin) -> ! {
        let mut ticks = interval(Duration::from_secs(1) / TICKS_PER_SECOND);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Carries the remainder of `rate / TICKS_PER_SECOND` to the next tick, so that low rates
        // work.
        let mut credit = 0;
        loop {
            let task = *self.task.lock();
            let is_refusing = task.is_some_and(|task| task.is_drain() && task.limit() > 0);
            broker
                .metrics()
                .refuses_new_clients
                .store(is_refusing, Relaxed);
            let Some(task) = task else {
                self.task_changed.notified().await;
                continue;
            };
            credit += task.rate;
            let due = u64::from(credit / TICKS_PER_SECOND).min(task.limit());
            credit %= TICKS_PER_SECOND;
            if broker.metrics().clients.load(Relaxed) > 0 {
                self.record(due, broker.redirect(due as usize).await as u64);
            } else {
                self.record(due, 0);
            }
            tokio::select! {
                _ = ticks.tick() => {}
                () = self.task_changed.notified() => {}
            }
        }
    }

    fn record(&self, due: u64, redirected: u64) {
        let mut task = self.task.lock();
        match task.as_mut().map(|task| &mut task.kind) {
            Some(Kind::Drain { moved, .. }) => *moved += redirected,
            // Count attempts, so that the task ends even if the clients have left.
            Some(Kind::Rebalance { remaining }) if *remaining > due => *remaining -= due,
            Some(Kind::Rebalance { .. }) | None => *task = None,
        }
    }
}

impl Task {
    fn is_drain(&self) -> bool {
        matches!(self.kind, Kind::Drain { .. })
    }

    /// The number of clients that may be moved now, apart from the rate.
    fn limit(&self) -> u64 {
        match self.kind {
            Kind::Drain { starts_at, .. } if Instant::now() < starts_at => 0,
            Kind::Drain { .. } => u64::MAX,
            Kind::Rebalance { remaining } => remaining,
        }
    }
}

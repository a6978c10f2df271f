//! Finds out how many requests a target can take at once.
//!
//! The limit changes once per *round* of responses. It grows while it is what holds the sink back. It
//! falls when the median latency shows that requests queue up, and by the share of them that the
//! target turns away. A few slow or refused messages thus cost the others nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::health::AttemptId;

/// Latency alone never lowers the limit further, because the target may just have become slower.
const INITIAL_LIMIT: f64 = 8.0;
const MIN_ROUND: usize = 4;
/// Requests queue up if they take twice the baseline and this much more.
const LATENCY_NOISE: Duration = Duration::from_millis(10);
/// A request is overdue after four times the baseline and this much more.
const OVERDUE_MARGIN: Duration = Duration::from_millis(400);

/// What a response says about the target's load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    Served,
    TurnedAway,
    Unknown,
}

/// Whether another request may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    Free,
    /// The limit is reached and all requests are overdue. One more may test the target.
    Probe,
    /// So many have done that in vain that only a publisher without a part in them may.
    Reserved,
    Full,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Growth {
    Doubling,
    Gradual,
}

pub(super) struct Concurrency {
    /// At least 1.
    limit: f64,
    growth: Growth,
    /// The lowest median latency since the limit was last at its initial value.
    baseline: Option<Duration>,
    /// With the time at which each has started.
    in_flight: BTreeMap<AttemptId, Instant>,
    newest_started: AttemptId,
    newest_served: AttemptId,
    round: Round,
}

#[derive(Default)]
struct Round {
    /// The attempts up to this one started under an earlier limit, and do not count.
    after: AttemptId,
    latencies: Vec<Duration>,
    turned_away: usize,
    max_in_flight: usize,
}

impl Concurrency {
    pub(super) fn new() -> Self {
        Self {
            limit: INITIAL_LIMIT,
            growth: Growth::Doubling,
            baseline: None,
            in_flight: BTreeMap::new(),
            newest_started: AttemptId::default(),
            newest_served: AttemptId::default(),
            round: Round::default(),
        }
    }

    pub(super) const fn limit(&self) -> usize {
        self.limit as usize
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Messages that make the target hang must not use up the limit. An overdue request does not
    /// count once a later one has been served, and if all are overdue, a few more may try that.
    pub(super) fn room(&self, max_requests: usize, now: Instant) -> Room {
        if self.in_flight() >= max_requests {
            return Room::Full;
        }
        if self.in_flight() < self.limit() {
            return Room::Free;
        }
        let patience = 4 * self.baseline.unwrap_or_default() + OVERDUE_MARGIN;
        let is_overdue = |started: &Instant| now >= *started + patience;
        let earlier = self.in_flight.range(..self.newest_served);
        let overtaken = earlier.take_while(|(_, started)| is_overdue(started));
        let active = self.in_flight() - overtaken.count();
        let are_all_overdue = self.in_flight.values().next_back().is_some_and(is_overdue);
        match active / self.limit() {
            0 => Room::Free,
            1 if are_all_overdue => Room::Probe,
            2 | 3 if are_all_overdue => Room::Reserved,
            _ => Room::Full,
        }
    }

    pub(super) fn start(&mut self, now: Instant) -> AttemptId {
        self.newest_started = self.newest_started.next();
        self.in_flight.insert(self.newest_started, now);
        self.round.max_in_flight = self.round.max_in_flight.max(self.in_flight());
        self.newest_started
    }

    pub(super) fn finish(&mut self, attempt: AttemptId, load: Load, now: Instant) {
        let Some(started) = self.in_flight.remove(&attempt) else {
            panic!("{attempt:?} is not in flight");
        };
        if load == Load::Served {
            self.newest_served = self.newest_served.max(attempt);
        }
        match load {
            _ if attempt <= self.round.after => return,
            Load::Unknown => return,
            Load::Served => self.round.latencies.push(now - started),
            Load::TurnedAway => self.round.turned_away += 1,
        }
        let responses = self.round.latencies.len() + self.round.turned_away;
        if responses >= MIN_ROUND.max(self.limit() / 2) {
            self.end_round(responses);
        }
    }

    /// Starts low again, for a target that has been down.
    pub(super) const fn restart(&mut self) {
        self.limit = self.limit.min(INITIAL_LIMIT);
        self.growth = Growth::Doubling;
    }

    fn end_round(&mut self, responses: usize) {
        let mut round = std::mem::take(&mut self.round);
        self.round.after = self.newest_started;
        round.latencies.sort_unstable();
        let median = round.latencies.get(round.latencies.len() / 2);
        let queueing = median.map_or(0.0, |median| self.measure_queueing(*median));
        let turned_away = round.turned_away as f64 / responses as f64;
        // In a short round, a single message that is refused for its own sake would be enough.
        if round.turned_away > 1 && turned_away > 1.0 / 32.0 {
            self.growth = Growth::Gradual;
        }
        if queueing > 1.0 {
            self.limit /= queueing.clamp(1.1, 2.0);
            self.growth = Growth::Gradual;
            if self.limit <= INITIAL_LIMIT {
                self.limit = INITIAL_LIMIT;
                self.growth = Growth::Doubling;
            }
        } else if round.max_in_flight >= self.limit() {
            self.limit += match self.growth {
                Growth::Doubling => self.limit,
                Growth::Gradual => (self.limit / 16.0).max(0.25),
            };
        }
        self.limit = (self.limit * (1.0 - turned_away.min(0.5))).max(1.0);
    }

    /// Updates the baseline, and returns the ratio of `median` to what is tolerated.
    fn measure_queueing(&mut self, median: Duration) -> f64 {
        let baseline = match self.baseline {
            Some(baseline) if self.limit > INITIAL_LIMIT => baseline.min(median),
            _ => median,
        };
        self.baseline = Some(baseline);
        median.div_duration_f64(2 * baseline + LATENCY_NOISE)
    }
}

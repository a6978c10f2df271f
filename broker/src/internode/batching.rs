//! The rule by which the items of a queue *linger*: wait for others, with which they share a Raft
//! entry or a packet. See `docs/design/batching.md`.
//!
//! An item lingers only if its client has the [`Patience`] for that, and the queue is so busy that
//! others are likely to join it. Any other item is sent at once, and takes the lingering ones along.

use quorate_model::ids::Timestamp;
use quorate_model::message_log::Urgency;
use quorate_mqtt::time::MonotonicTime;

/// Lingering is worthwhile if this many items are expected within the longest wait.
const MIN_EXPECTED_ITEMS: u64 = 2;
/// The shortest time over which the rate of arrivals is measured.
const RATE_WINDOW_MS: u64 = 100;
/// A batch with this many items or bytes would gain little from more.
const FULL_ITEMS: usize = 256;
const FULL_BYTES: usize = 256 * 1024;
/// The ticks of a background item are this many batch intervals apart.
const BACKGROUND_INTERVALS: u64 = 5;

/// How long an item may linger, from the shortest time to the longest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Patience {
    /// Its client cannot continue without it.
    #[default]
    None,
    /// Up to a third of the batch interval, because a packet costs less than a commit.
    Packet,
    /// Up to the batch interval.
    Commit,
    /// Five to ten batch intervals, so that it can ride on the commit of a later message. For a step
    /// that no delivery waits for: the release of a QoS 2 message, or an update of a retained one.
    Background,
}

/// An item lingers for `min_ms`, and then until the next *tick*: a multiple of `tick_ms` in cluster
/// time. All nodes thus send at the same time, and their requests share an entry.
#[derive(Clone, Copy, Debug)]
struct Wait {
    min_ms: u64,
    tick_ms: u64,
}

impl Patience {
    const fn wait(self, interval_ms: u64) -> Wait {
        let tick_ms = match self {
            Self::None => 0,
            Self::Packet => interval_ms / 3,
            Self::Commit => interval_ms,
            Self::Background => BACKGROUND_INTERVALS * interval_ms,
        };
        let min_ms = match self {
            Self::None | Self::Packet | Self::Commit => 0,
            Self::Background => tick_ms,
        };
        Wait { min_ms, tick_ms }
    }
}

impl Wait {
    const fn longest_ms(self) -> u64 {
        self.min_ms + self.tick_ms
    }

    const fn delay_ms(self, cluster_time: Timestamp) -> u64 {
        self.longest_ms() - (cluster_time.get() + self.min_ms) % self.tick_ms
    }
}

/// Decides when a queue is sent. A thread that adds a patient item must then call `poll`, and again
/// at the time that this returns.
#[derive(Debug, Default)]
pub(crate) struct Batcher {
    state: State,
    /// The least patience among the items that have been added since the last `poll`.
    unscheduled: Option<Patience>,
    items: usize,
    bytes: usize,
    /// When the current measurement began, and the arrivals since.
    window: Option<(MonotonicTime, u64)>,
    arrivals_per_second: u64,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    /// No item has been scheduled.
    #[default]
    Idle,
    Lingering {
        until: MonotonicTime,
    },
    Due(Urgency),
}

impl Batcher {
    pub(crate) fn add(&mut self, patience: Patience, bytes: usize) {
        self.items += 1;
        self.bytes += bytes;
        if patience == Patience::None || self.items >= FULL_ITEMS || self.bytes >= FULL_BYTES {
            return self.hurry();
        }
        let least = self.unscheduled.get_or_insert(patience);
        *least = patience.min(*least);
    }

    /// Records that an item which has been added has become `bytes` larger.
    pub(crate) const fn grow(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= FULL_BYTES {
            self.hurry();
        }
    }

    /// Makes the queue due now.
    pub(crate) const fn hurry(&mut self) {
        self.state = State::Due(Urgency::Immediate);
    }

    /// Returns until when the queue lingers, or `NEVER` if it is empty or due. Nothing lingers if
    /// `interval_ms` is 0.
    pub(crate) fn poll(
        &mut self,
        now: MonotonicTime,
        interval_ms: u64,
        cluster_time: impl FnOnce() -> Timestamp,
    ) -> MonotonicTime {
        if let Some(patience) = self.unscheduled.take() {
            if self.is_worth_lingering(patience, interval_ms) {
                let delay_ms = patience.wait(interval_ms).delay_ms(cluster_time());
                self.linger_until(now.plus_millis(delay_ms));
            } else {
                self.hurry();
            }
        }
        if let State::Lingering { until } = self.state {
            if now < until && interval_ms > 0 {
                return until;
            }
            self.state = State::Due(Urgency::Lingering);
        }
        MonotonicTime::NEVER
    }

    /// A later item never postpones an earlier one.
    fn linger_until(&mut self, time: MonotonicTime) {
        match &mut self.state {
            State::Idle => self.state = State::Lingering { until: time },
            State::Lingering { until } => *until = time.min(*until),
            State::Due(_) => {}
        }
    }

    /// `None` unless the queue is to be sent now.
    pub(crate) const fn due(&self) -> Option<Urgency> {
        match self.state {
            State::Due(urgency) => Some(urgency),
            State::Idle | State::Lingering { .. } => None,
        }
    }

    /// Records that the queue has been emptied.
    pub(crate) const fn clear(&mut self) {
        self.state = State::Idle;
        self.unscheduled = None;
        self.items = 0;
        self.bytes = 0;
    }

    /// Records the items that have arrived since the previous call. For a Raft group, that includes
    /// those of other nodes.
    pub(crate) fn record_arrivals(&mut self, count: u64, now: MonotonicTime) {
        let Some((since, arrivals)) = &mut self.window else {
            self.window = Some((now, 0));
            return;
        };
        *arrivals += count;
        let elapsed_ms = since.millis_until(now);
        if elapsed_ms >= RATE_WINDOW_MS {
            self.arrivals_per_second = arrivals.saturating_mul(1_000) / elapsed_ms;
            self.window = Some((now, 0));
        }
    }

    pub(crate) const fn is_worth_lingering(&self, patience: Patience, interval_ms: u64) -> bool {
        let longest_ms = patience.wait(interval_ms).longest_ms();
        self.arrivals_per_second.saturating_mul(longest_ms) >= MIN_EXPECTED_ITEMS * 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL_MS: u64 = 10;
    /// Cluster time is this far ahead of monotonic time.
    const OFFSET_MS: u64 = 5_003;

    const fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    fn with_rate(per_second: u64) -> Batcher {
        let mut batcher = Batcher::default();
        batcher.record_arrivals(1_000_000, at(0));
        batcher.record_arrivals(per_second, at(1_000));
        batcher
    }

    fn poll(batcher: &mut Batcher, now_ms: u64) -> Option<u64> {
        let cluster_time = || Timestamp::new(OFFSET_MS + now_ms);
        let until = batcher.poll(at(now_ms), INTERVAL_MS, cluster_time);
        (until != MonotonicTime::NEVER).then_some(until.millis())
    }

    /// Returns until when the queue lingers.
    fn add(batcher: &mut Batcher, patience: Patience, now_ms: u64) -> Option<u64> {
        batcher.add(patience, 1);
        poll(batcher, now_ms)
    }

    #[test]
    fn item_lingers_only_if_others_are_likely_to_join_it() {
        for (patience, per_second, until) in [
            (Patience::None, 100_000, None),
            (Patience::Packet, 666, None),
            (Patience::Packet, 667, Some(1_003)),
            (Patience::Commit, 199, None),
            (Patience::Commit, 200, Some(1_007)),
            (Patience::Background, 19, None),
            (Patience::Background, 20, Some(1_097)),
        ] {
            let mut batcher = with_rate(per_second);
            assert_eq!(add(&mut batcher, patience, 1_000), until, "{patience:?}");
            assert_eq!(batcher.due(), until.is_none().then_some(Urgency::Immediate));
        }
    }

    #[test]
    fn later_item_does_not_postpone_the_tick() {
        let mut batcher = with_rate(1_000);
        assert_eq!(add(&mut batcher, Patience::Commit, 1_000), Some(1_007));
        assert_eq!(add(&mut batcher, Patience::Commit, 1_006), Some(1_007));
        assert_eq!(add(&mut batcher, Patience::Commit, 1_007), None);
        assert_eq!(batcher.due(), Some(Urgency::Lingering));
        batcher.clear();
        assert_eq!((poll(&mut batcher, 1_008), batcher.due()), (None, None));
    }

    #[test]
    fn impatient_item_takes_the_lingering_ones_along() {
        let mut batcher = with_rate(1_000);
        add(&mut batcher, Patience::Commit, 1_000);
        assert_eq!(add(&mut batcher, Patience::None, 1_001), None);
        assert_eq!(add(&mut batcher, Patience::Commit, 1_002), None);
        assert_eq!(batcher.due(), Some(Urgency::Immediate));
    }

    #[test]
    fn background_item_rides_on_the_next_message() {
        for (per_second, until) in [(25, None), (1_000, Some(1_047))] {
            let mut batcher = with_rate(per_second);
            assert_eq!(add(&mut batcher, Patience::Background, 1_000), Some(1_097));
            assert_eq!(add(&mut batcher, Patience::Commit, 1_040), until);
            assert_eq!(add(&mut batcher, Patience::Background, 1_041), until);
        }
    }

    #[test]
    fn full_batch_does_not_linger() {
        let mut batcher = with_rate(1_000);
        for _ in 1..FULL_ITEMS {
            assert!(add(&mut batcher, Patience::Commit, 1_000).is_some());
        }
        assert_eq!(add(&mut batcher, Patience::Commit, 1_000), None);
        batcher.clear();
        batcher.add(Patience::Commit, FULL_BYTES);
        assert_eq!(batcher.due(), Some(Urgency::Immediate));
    }

    #[test]
    fn interval_of_zero_ends_all_lingering() {
        let mut batcher = with_rate(1_000);
        add(&mut batcher, Patience::Commit, 1_000);
        for _ in 0..2 {
            let until = batcher.poll(at(1_001), 0, Timestamp::default);
            assert!(until == MonotonicTime::NEVER && batcher.due().is_some());
            batcher.clear();
            batcher.add(Patience::Commit, 1);
        }
    }

    #[test]
    fn lingering_ends_with_the_traffic() {
        let mut batcher = with_rate(1_000);
        batcher.record_arrivals(1, at(2_000));
        assert_eq!(add(&mut batcher, Patience::Commit, 2_000), None);
    }
}

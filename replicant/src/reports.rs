//! Decides when a replicant reports to its core, and when that core has failed. No I/O; time is an
//! argument.

use std::time::Duration;

use quorate_model::ids::Revision;
use quorate_model::protocol::feed::FeedUpdate;
use tokio::time::Instant;

/// With the interval between heartbeats, a replicant leaves a failed core within 900 ms.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(400);

/// The state of the view that a report states.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) processed: Revision,
    pub(crate) awaited: Revision,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReportKind {
    Heartbeat,
    Progress,
}

/// The reports of one subscription to the feed.
#[derive(Debug)]
pub(crate) struct ReportSchedule {
    next_heartbeat: Instant,
    unanswered: Option<SentHeartbeat>,
    timeout: Duration,
    /// Added to `timeout`.
    extra_latency: Duration,
    reported: Progress,
    /// The latest `FeedUpdate::announced`.
    announced: Revision,
}

#[derive(Debug, Clone, Copy)]
struct SentHeartbeat {
    sent_at: Instant,
    /// Only waiting uses this up. While the node applies updates, it delays the answer itself.
    time_left: Duration,
}

impl ReportSchedule {
    /// The first heartbeat is due at once, and has `first_timeout`.
    pub(crate) fn new(now: Instant, first_timeout: Duration, extra_latency: Duration) -> Self {
        Self {
            next_heartbeat: now,
            unanswered: None,
            timeout: first_timeout,
            extra_latency,
            reported: Progress::default(),
            announced: Revision::default(),
        }
    }

    /// Returns the report that is due, which the caller must send. If that is a heartbeat, the next
    /// one follows after `heartbeat_delay`.
    pub(crate) fn take_due(
        &mut self,
        progress: Progress,
        now: Instant,
        heartbeat_delay: Duration,
    ) -> Option<ReportKind> {
        if self.unanswered.is_none() && now >= self.next_heartbeat {
            self.next_heartbeat = now + heartbeat_delay;
            self.unanswered = Some(SentHeartbeat {
                sent_at: now,
                time_left: self.timeout + self.extra_latency,
            });
            self.reported = progress;
            return Some(ReportKind::Heartbeat);
        }
        let holds_back_watermark = self.reported.processed < progress.processed.min(self.announced);
        if holds_back_watermark || progress.awaited > self.reported.awaited {
            self.reported = progress;
            return Some(ReportKind::Progress);
        }
        None
    }

    /// Until when to wait for an update.
    pub(crate) fn deadline(&self, now: Instant) -> Instant {
        match self.unanswered {
            Some(heartbeat) => now + heartbeat.time_left,
            None => self.next_heartbeat,
        }
    }

    pub(crate) fn record_wait(&mut self, waited: Duration) {
        if let Some(heartbeat) = &mut self.unanswered {
            heartbeat.time_left = heartbeat.time_left.saturating_sub(waited);
        }
    }

    pub(crate) fn has_timed_out(&self) -> bool {
        self.unanswered
            .is_some_and(|heartbeat| heartbeat.time_left.is_zero())
    }

    /// If `update` answers the heartbeat, returns when that was sent.
    pub(crate) fn record_update(&mut self, update: &FeedUpdate) -> Option<Instant> {
        self.announced = update.announced;
        let heartbeat = self.unanswered.as_mut()?;
        if update.answers_heartbeat {
            let sent_at = heartbeat.sent_at;
            self.unanswered = None;
            self.timeout = HEARTBEAT_TIMEOUT;
            return Some(sent_at);
        }
        // On a slow link, the answer is behind the updates with which this node catches up.
        if update.revision < update.announced {
            heartbeat.time_left = self.timeout + self.extra_latency;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::protocol::feed::HEARTBEAT_INTERVAL;

    use super::*;
    use crate::view_replica::tests::update;

    fn update_at(revision: u64, announced: u64) -> FeedUpdate {
        FeedUpdate {
            announced: Revision::new(announced),
            ..update(revision, Vec::new(), None)
        }
    }

    fn due(
        schedule: &mut ReportSchedule,
        processed: u64,
        awaited: u64,
        now: Instant,
    ) -> Option<ReportKind> {
        let progress = Progress {
            processed: Revision::new(processed),
            awaited: Revision::new(awaited),
        };
        schedule.take_due(progress, now, HEARTBEAT_INTERVAL)
    }

    /// A schedule that has sent its first heartbeat at revision 5.
    fn started(now: Instant) -> ReportSchedule {
        let mut schedule = ReportSchedule::new(now, HEARTBEAT_TIMEOUT, Duration::ZERO);
        assert_eq!(due(&mut schedule, 5, 0, now), Some(ReportKind::Heartbeat));
        schedule
    }

    #[test]
    fn only_progress_that_a_client_may_wait_for_is_reported_between_heartbeats() {
        let now = Instant::now();
        let mut schedule = started(now);
        schedule.record_update(&update_at(8, 5));
        assert_eq!(due(&mut schedule, 8, 0, now), None);
        schedule.record_update(&update_at(9, 9));
        assert_eq!(due(&mut schedule, 9, 0, now), Some(ReportKind::Progress));
        assert_eq!(due(&mut schedule, 9, 9, now), Some(ReportKind::Progress));
        assert_eq!(due(&mut schedule, 9, 9, now), None);
    }

    #[test]
    fn next_heartbeat_waits_for_the_answer() {
        let start = Instant::now();
        let later = start + 10 * HEARTBEAT_INTERVAL;
        let mut schedule = started(start);
        assert_eq!(due(&mut schedule, 5, 0, later), None);
        // The node has been busy rather than waiting.
        assert_eq!(schedule.deadline(later), later + HEARTBEAT_TIMEOUT);
        let answer = FeedUpdate {
            answers_heartbeat: true,
            ..update_at(5, 5)
        };
        assert_eq!(schedule.record_update(&answer), Some(start));
        assert_eq!(due(&mut schedule, 5, 0, later), Some(ReportKind::Heartbeat));
    }

    /// A core that can send but not receive goes on pushing, while this node holds back the watermark.
    #[test]
    fn updates_extend_the_timeout_only_while_the_node_catches_up() {
        for (announced, has_timed_out) in [(6, true), (100, false)] {
            let mut schedule = started(Instant::now());
            schedule.record_wait(HEARTBEAT_TIMEOUT / 2);
            schedule.record_update(&update_at(6, announced));
            schedule.record_wait(HEARTBEAT_TIMEOUT / 2);
            assert_eq!(schedule.has_timed_out(), has_timed_out);
        }
    }
}

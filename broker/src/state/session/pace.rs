//! Tells whether a client waits for its acknowledgements before it publishes again.
//!
//! Such a client publishes just after each acknowledgement, and at no other time, whether it has one
//! message in flight or a window of them. A delay would lower its throughput, so its messages do not
//! linger. A client that publishes on a schedule of its own soon does so at another time.

use quorate_model::message_log::Urgency;
use quorate_mqtt::time::MonotonicTime;

/// A publish within this time of an acknowledgement may have waited for it.
const PROMPT_MS: u64 = 4;
/// A client is taken to wait from this score on.
const WAITING_SCORE: u8 = 4;
/// High enough that a waiting client stays one if it is late once.
const MAX_SCORE: u8 = 2 * WAITING_SCORE;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pace {
    /// A publish before this time is prompt.
    prompt_until: MonotonicTime,
    /// Whether the client has published since its last acknowledgement.
    has_published: bool,
    /// About the number of acknowledgements in a row that a publish has followed promptly.
    score: u8,
}

impl Pace {
    pub(crate) fn record_ack(&mut self, now: MonotonicTime) {
        self.prompt_until = now.plus_millis(PROMPT_MS);
        self.has_published = false;
    }

    pub(crate) fn record_publish(&mut self, now: MonotonicTime) {
        let is_prompt = now < self.prompt_until;
        self.score = match (is_prompt, self.has_published) {
            (true, false) => MAX_SCORE.min(self.score + 1),
            (true, true) => self.score,
            (false, false) => self.score / 2,
            // It has published twice without an acknowledgement, and not in response to one.
            (false, true) => 0,
        };
        self.has_published = true;
    }

    pub(crate) const fn urgency(self) -> Urgency {
        if self.score >= WAITING_SCORE {
            Urgency::Immediate
        } else {
            Urgency::Lingering
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK_MS: u64 = 10;

    const fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    /// Acknowledges the client's messages at `now_ms`, after which it fills its window again.
    fn refill(pace: &mut Pace, now_ms: u64, delay_ms: u64, window: usize) -> Urgency {
        pace.record_ack(at(now_ms));
        for _ in 0..window {
            pace.record_publish(at(now_ms + delay_ms));
        }
        pace.urgency()
    }

    #[test]
    fn client_that_publishes_after_each_ack_is_urgent() {
        for window in [1, 20] {
            let mut pace = Pace::default();
            let mut rounds = (0..).map(|round| refill(&mut pace, round * TICK_MS, 1, window));
            assert_eq!(
                rounds.position(|urgency| urgency == Urgency::Immediate),
                Some(3)
            );
            assert!(
                rounds
                    .take(100)
                    .all(|urgency| urgency == Urgency::Immediate)
            );
        }
    }

    #[test]
    fn waiting_client_stays_urgent_if_it_is_late_once() {
        let mut pace = Pace::default();
        for round in 0..10 {
            refill(&mut pace, round * TICK_MS, 1, 1);
        }
        assert_eq!(refill(&mut pace, 100, 5_000, 1), Urgency::Immediate);
        assert_eq!(refill(&mut pace, 6_000, 5_000, 1), Urgency::Lingering);
    }

    #[test]
    fn client_with_a_rate_of_its_own_keeps_lingering() {
        for interval_ms in [1, 2, 3, 5, 8, 20, 1_000] {
            let mut pace = Pace::default();
            for now_ms in 1..5_000 {
                if now_ms % TICK_MS == 0 && pace.has_published {
                    pace.record_ack(at(now_ms));
                }
                if now_ms % interval_ms == 0 {
                    pace.record_publish(at(now_ms));
                    assert_eq!(pace.urgency(), Urgency::Lingering, "{interval_ms} ms");
                }
            }
        }
    }
}

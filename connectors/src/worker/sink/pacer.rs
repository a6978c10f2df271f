//! Finds out how many requests per second a target allows, if it refuses others without saying so.
//!
//! Messages can be refused for their own sake, and a slower pace would then only hurt the others. So
//! the pace is never below what the target accepted without one, and ends if refusals go on there.

use std::time::Duration;

use tokio::time::Instant;

use super::health::AttemptId;
use super::window::LaneKey;

const ROUND: Duration = Duration::from_secs(1);
/// More than the backoff lets one publisher cause in a round.
const MIN_REFUSALS: u32 = 16;
/// These replace `ROUND` and `MIN_REFUSALS` in a `LanePacer`, which sees fewer requests.
const LANE_ROUND: Duration = Duration::from_secs(2);
const MIN_LANE_REFUSALS: u32 = 4;
/// Pacing starts after this many rounds in a row with many refusals. The first has used up the
/// target's allowance for bursts. The number doubles whenever a pace has not helped.
const MIN_PATIENCE: u32 = 2;
const MAX_PATIENCE: u32 = 32;
/// A pace is too fast if over one in this many of its requests are refused.
const TOLERANCE: u32 = 16;
/// The pace grows by this share after one round, and by twice as much after each further one.
const FIRST_GROWTH: f64 = 1.0 / 64.0;
const DECREASE: f64 = 7.0 / 8.0;
/// Bounds how long well-timed refusals can hold the sink to a rate that was measured under less load.
const MAX_PACE_AGE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Accepted,
    Refused,
}

pub(super) struct Pacer {
    round_length: Duration,
    min_refusals: u32,
    state: State,
    /// From `MIN_PATIENCE` to `MAX_PATIENCE`.
    patience: u32,
    /// Starts with its first response.
    round: Option<Round>,
    newest_started: AttemptId,
}

/// Paces one lane, whose backlog causes too few refusals to pace the whole sink.
pub(super) struct LanePacer {
    pub(super) lane: LaneKey,
    pacer: Pacer,
    next_send: Instant,
}

enum State {
    Unpaced { refusing_rounds: u32 },
    Paced(Pace),
}

/// Rates are in requests per round, and `1 <= floor <= base`.
struct Pace {
    floor: f64,
    base: f64,
    /// The rounds since the pace was last too fast.
    good_rounds: i32,
    /// The attempts up to this one started before that, and do not count.
    after: AttemptId,
    expires: Instant,
}

struct Round {
    end: Instant,
    accepted: u32,
    refused: u32,
}

impl Pace {
    fn rate_after(&self, good_rounds: i32) -> f64 {
        self.base * (1.0 + FIRST_GROWTH * (2_f64.powi(good_rounds) - 1.0))
    }
}

impl Pacer {
    pub(super) fn new() -> Self {
        Self {
            round_length: ROUND,
            min_refusals: MIN_REFUSALS,
            state: State::Unpaced { refusing_rounds: 0 },
            patience: MIN_PATIENCE,
            round: None,
            newest_started: AttemptId::default(),
        }
    }

    /// Returns the least time until the next request.
    pub(super) fn start(&mut self, attempt: AttemptId, now: Instant) -> Duration {
        self.advance(now);
        self.newest_started = attempt;
        match &self.state {
            State::Unpaced { .. } => Duration::ZERO,
            State::Paced(pace) => self.round_length.div_f64(pace.rate_after(pace.good_rounds)),
        }
    }

    pub(super) fn finish(&mut self, attempt: AttemptId, admission: Admission, now: Instant) {
        self.advance(now);
        if matches!(&self.state, State::Paced(pace) if attempt <= pace.after) {
            return;
        }
        let round = self.round.get_or_insert(Round {
            end: now + self.round_length,
            accepted: 0,
            refused: 0,
        });
        match admission {
            Admission::Accepted => round.accepted += 1,
            Admission::Refused => round.refused += 1,
        }
    }

    fn advance(&mut self, now: Instant) {
        if let Some(round) = self.round.take_if(|round| round.end <= now) {
            self.end_round(&round);
        }
        if matches!(&self.state, State::Paced(pace) if pace.expires <= now) {
            // One round is enough, because the pace has left no allowance for bursts.
            let refusing_rounds = MIN_PATIENCE - 1;
            self.state = State::Unpaced { refusing_rounds };
            self.round = None;
        }
    }

    fn end_round(&mut self, round: &Round) {
        let responses = round.accepted + round.refused;
        match &mut self.state {
            State::Unpaced { refusing_rounds } => {
                let refuses_many = round.refused >= self.min_refusals.max(responses / 3);
                if !refuses_many || round.accepted == 0 {
                    *refusing_rounds = 0;
                    return;
                }
                *refusing_rounds += 1;
                if *refusing_rounds >= self.patience {
                    self.state = State::Paced(Pace {
                        floor: round.accepted.into(),
                        base: round.accepted.into(),
                        good_rounds: 0,
                        after: self.newest_started,
                        expires: round.end + MAX_PACE_AGE,
                    });
                }
            }
            State::Paced(pace) if round.refused <= responses.div_ceil(TOLERANCE) => {
                pace.good_rounds += 1;
                self.patience = MIN_PATIENCE;
            }
            State::Paced(pace) if pace.rate_after(pace.good_rounds) > pace.floor => {
                let previous = pace.rate_after(pace.good_rounds.max(1) - 1);
                pace.base = pace.floor.max(DECREASE * previous);
                pace.good_rounds = 0;
                pace.after = self.newest_started;
            }
            State::Paced(_) => {
                self.state = State::Unpaced { refusing_rounds: 0 };
                self.patience = MAX_PATIENCE.min(2 * self.patience);
            }
        }
    }
}

impl LanePacer {
    pub(super) fn new(lane: LaneKey, now: Instant) -> Self {
        let pacer = Pacer {
            round_length: LANE_ROUND,
            min_refusals: MIN_LANE_REFUSALS,
            ..Pacer::new()
        };
        Self {
            lane,
            pacer,
            next_send: now,
        }
    }

    pub(super) fn start(&mut self, attempt: AttemptId, now: Instant) {
        self.next_send = now + self.pacer.start(attempt, now);
    }

    /// Returns until when the lane must rest.
    pub(super) fn finish(
        &mut self,
        attempt: AttemptId,
        admission: Admission,
        now: Instant,
    ) -> Option<Instant> {
        self.pacer.finish(attempt, admission, now);
        (self.next_send > now).then_some(self.next_send)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Rounds {
        pacer: Pacer,
        attempt: AttemptId,
        now: Instant,
    }

    impl Rounds {
        fn new() -> Self {
            Self {
                pacer: Pacer::new(),
                attempt: AttemptId::default(),
                now: Instant::now(),
            }
        }

        fn start(&mut self) -> Duration {
            self.attempt = self.attempt.next();
            self.pacer.start(self.attempt, self.now)
        }

        /// Returns the interval between requests after a round with these responses.
        fn run(&mut self, accepted: u32, refused: u32) -> Duration {
            let counts = [
                (Admission::Accepted, accepted),
                (Admission::Refused, refused),
            ];
            for (admission, count) in counts {
                for _ in 0..count {
                    self.start();
                    self.pacer.finish(self.attempt, admission, self.now);
                }
            }
            self.now += ROUND;
            self.start()
        }
    }

    #[test]
    fn few_refusals_an_outage_or_one_bad_second_start_no_pace() {
        for script in [
            [(1, 15); 2],
            [(900, 100); 2],
            [(0, 99); 2],
            [(9, 99), (9, 0)],
        ] {
            let mut rounds = Rounds::new();
            for (accepted, refused) in script.repeat(10) {
                assert_eq!(rounds.run(accepted, refused), Duration::ZERO, "{script:?}");
            }
        }
    }

    #[test]
    fn pace_that_does_not_help_is_tried_ever_more_rarely() {
        let mut rounds = Rounds::new();
        let paced = (1..=140).filter(|_| !rounds.run(100, 100).is_zero());
        assert_eq!(Vec::from_iter(paced), [2, 7, 16, 33, 66, 99, 132]);
    }

    #[test]
    fn timed_refusals_neither_lower_nor_prolong_a_pace() {
        let mut rounds = Rounds::new();
        rounds.run(100, 100);
        let slowest = rounds.run(100, 100);
        assert_eq!(slowest, ROUND / 100);
        for _ in 0..29 {
            assert!(rounds.run(100, 0) < slowest);
            assert_eq!(rounds.run(10, 90), slowest);
        }
        rounds.run(100, 0);
        assert_eq!(rounds.run(10, 90), Duration::ZERO);
    }
}

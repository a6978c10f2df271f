//! Limits on data size and number of challenges, applied to every enhanced authentication method.
//!
//! An `Exchange` is an MQTT 5 enhanced authentication in progress. It answers each piece of
//! authentication data from the client with a `Step`: another challenge, success or a refusal.

use super::method::{Exchange, Refusal, Step};

/// Maximum authentication data per step. This is far more than a password-based method needs, and
/// enough for a certificate or a ticket.
pub(super) const MAX_DATA_BYTES: usize = 16 * 1024;
/// Maximum number of challenges in one authentication.
pub(super) const MAX_CHALLENGES: usize = 8;

/// Wraps a method's exchange to enforce the limits on each further step.
#[derive(Debug)]
struct Bounded {
    inner: Box<dyn Exchange>,
    challenges_left: usize,
}

/// Runs the first step within the limits, and wraps the exchange so that they apply to later steps.
pub(super) fn first_step(initial_data: &[u8], first_step: impl FnOnce(&[u8]) -> Step) -> Step {
    bounded_step(initial_data, MAX_CHALLENGES, first_step)
}

fn bounded_step(data: &[u8], challenges_left: usize, run_step: impl FnOnce(&[u8]) -> Step) -> Step {
    if data.len() > MAX_DATA_BYTES {
        return Step::Refused(Refusal::TooLong {
            limit: MAX_DATA_BYTES,
        });
    }
    match (run_step(data), challenges_left.checked_sub(1)) {
        (Step::Challenge { data, next }, Some(challenges_left)) => Step::Challenge {
            data,
            next: Box::new(Bounded {
                inner: next,
                challenges_left,
            }),
        },
        (Step::Challenge { .. }, None) => Step::Refused(Refusal::TooManySteps {
            limit: MAX_CHALLENGES,
        }),
        (outcome, _) => outcome,
    }
}

impl Exchange for Bounded {
    fn advance(self: Box<Self>, data: &[u8]) -> Step {
        bounded_step(data, self.challenges_left, |data| self.inner.advance(data))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An exchange that answers everything with another challenge.
    #[derive(Debug)]
    struct EndlessExchange;

    impl Exchange for EndlessExchange {
        fn advance(self: Box<Self>, _: &[u8]) -> Step {
            Step::Challenge {
                data: Vec::new(),
                next: self,
            }
        }
    }

    fn endless_challenge(_: &[u8]) -> Step {
        Box::new(EndlessExchange).advance(b"")
    }

    #[test]
    fn number_of_challenges_is_limited() {
        let mut step = first_step(b"", endless_challenge);
        let mut challenges = 0;
        while let Step::Challenge { next, .. } = step {
            challenges += 1;
            step = next.advance(b"");
        }
        assert_eq!(challenges, MAX_CHALLENGES);
        let limit = MAX_CHALLENGES;
        assert!(
            matches!(step, Step::Refused(refusal) if refusal == Refusal::TooManySteps { limit })
        );
    }

    #[test]
    fn oversized_data_is_refused_at_any_step() {
        let limit = MAX_DATA_BYTES;
        let at_limit = vec![0; limit];
        let too_long = vec![0; limit + 1];
        let is_too_long = |step: Step| matches!(step, Step::Refused(refusal) if refusal == Refusal::TooLong { limit });
        assert!(is_too_long(first_step(&too_long, endless_challenge)));
        let Step::Challenge { next, .. } = first_step(&at_limit, endless_challenge) else {
            panic!("data at the size limit should be accepted");
        };
        let Step::Challenge { next, .. } = next.advance(&at_limit) else {
            panic!("data at the size limit should be accepted");
        };
        assert!(is_too_long(next.advance(&too_long)));
    }
}

//! The interface of MQTT 5 enhanced authentication methods, which are challenge-response state
//! machines without I/O, and the limits that apply to all of them.

use std::fmt;
use std::sync::Arc;

use quorate_mqtt::reason::ReasonCode;
use thiserror::Error;

/// An authentication method with any number of steps.
pub(crate) trait Method: Send + Sync {
    /// The name that clients send in the Authentication Method property.
    fn name(&self) -> &'static str;

    /// Handles the authentication data that starts an exchange, which may be empty. `nonce` must be
    /// fresh, unpredictable, printable and free of commas.
    fn begin(&self, initial_data: &[u8], nonce: &str) -> Step;
}

/// An authentication waiting for the client's next response. `advance` consumes it, so a finished
/// exchange cannot continue. Its `Debug` output must not contain secrets.
pub(crate) trait Exchange: fmt::Debug + Send {
    /// Handles the authentication data that the client sent in response to the last challenge.
    fn advance(self: Box<Self>, data: &[u8]) -> Step;
}

/// The outcome of one authentication step.
pub(crate) enum Step {
    /// Send `data` to the client and pass its response to `next`.
    Challenge {
        data: Vec<u8>,
        next: Box<dyn Exchange>,
    },
    /// The client is authenticated as `user`. `data` lets the client authenticate the server.
    Granted {
        data: Vec<u8>,
        user: Arc<str>,
    },
    Refused(Refusal),
}

/// Why authentication failed. The message is only logged: clients get just the reason code, which
/// does not distinguish a wrong password from an unknown user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum Refusal {
    #[error("unknown authentication method")]
    UnknownMethod,
    #[error("authentication data exceeds {MAX_DATA_BYTES} bytes")]
    TooLong,
    #[error("authentication exceeds {MAX_CHALLENGES} steps")]
    TooManySteps,
    #[error("malformed authentication data: {0}")]
    Malformed(&'static str),
    #[error("unsupported in authentication data: {0}")]
    Unsupported(&'static str),
    #[error("unknown user or invalid proof")]
    WrongProof,
}

impl Refusal {
    pub(crate) const fn reason_code(self) -> ReasonCode {
        match self {
            Self::UnknownMethod => ReasonCode::BadAuthenticationMethod,
            Self::TooLong
            | Self::TooManySteps
            | Self::Malformed(_)
            | Self::Unsupported(_)
            | Self::WrongProof => ReasonCode::NotAuthorized,
        }
    }
}

/// Maximum authentication data per step. This is far more than a password-based method needs, and
/// enough for a certificate or a ticket.
const MAX_DATA_BYTES: usize = 16 * 1024;
/// Maximum number of challenges in one authentication.
const MAX_CHALLENGES: usize = 8;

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
        return Step::Refused(Refusal::TooLong);
    }
    match (run_step(data), challenges_left.checked_sub(1)) {
        (Step::Challenge { data, next }, Some(challenges_left)) => Step::Challenge {
            data,
            next: Box::new(Bounded {
                inner: next,
                challenges_left,
            }),
        },
        (Step::Challenge { .. }, None) => Step::Refused(Refusal::TooManySteps),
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

        assert!(matches!(step, Step::Refused(Refusal::TooManySteps)));
    }

    #[test]
    fn oversized_data_is_refused_at_any_step() {
        let at_limit = vec![0; MAX_DATA_BYTES];
        let too_long = vec![0; MAX_DATA_BYTES + 1];
        let is_too_long = |step: Step| matches!(step, Step::Refused(Refusal::TooLong));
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

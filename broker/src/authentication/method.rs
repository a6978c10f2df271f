//! The interface of MQTT 5 enhanced authentication methods: challenge-response state machines
//! without I/O.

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
    #[error("authentication data exceeds {limit} bytes")]
    TooLong { limit: usize },
    #[error("authentication exceeds {limit} steps")]
    TooManySteps { limit: usize },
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
            Self::TooLong { .. }
            | Self::TooManySteps { .. }
            | Self::Malformed(_)
            | Self::Unsupported(_)
            | Self::WrongProof => ReasonCode::NotAuthorized,
        }
    }
}

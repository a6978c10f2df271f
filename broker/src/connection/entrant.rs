//! A client on its way in.

use std::fmt;
use std::sync::Arc;

use quorate_model::ids::Epoch;
use quorate_mqtt::moment::MonotonicTime;
use quorate_mqtt::session::ConnectParams;

use crate::authentication::Exchange;

pub(crate) struct PendingConnect {
    pub(crate) opening: ConnectParams,
    /// Grows from one CONNECT to the next: who comes later takes over.
    pub(crate) number: u64,
    /// When it has to have shown who it is.
    pub(crate) until: MonotonicTime,
    /// None for a client that is nobody in particular.
    pub(crate) user: Option<Arc<str>>,
    /// The last words of its authentication, for the CONNACK.
    pub(crate) last_data: Option<Vec<u8>>,
    /// Under which epoch it is taken from where it is; none if it is nowhere.
    pub(crate) expected: Option<Epoch>,
    /// Whoever serves it has been told that it is here.
    pub(crate) is_urgent: bool,
    /// The cluster does not say what the session is, which is here.
    pub(crate) is_known: bool,
    /// There is a session of some user, which nobody else may end.
    pub(crate) is_named: bool,
}

/// A client that has to show who it is.
#[derive(Debug)]
pub(crate) struct Authenticating {
    pub(crate) entrant: Box<PendingConnect>,
    pub(crate) stage: Stage,
}

#[derive(Debug)]
pub(crate) enum Stage {
    /// The helper thread looks at its password. Nothing is read.
    Password,
    /// It has been asked.
    Exchange(Box<dyn Exchange>),
}

impl PendingConnect {
    pub(crate) const fn new(opening: ConnectParams, number: u64, until: MonotonicTime) -> Self {
        Self {
            opening,
            number,
            until,
            user: None,
            last_data: None,
            expected: None,
            is_urgent: false,
            is_known: false,
            is_named: false,
        }
    }
}

impl Stage {
    pub(crate) const fn is_password(&self) -> bool {
        matches!(self, Self::Password)
    }
}

/// Without what the methods say.
impl fmt::Debug for PendingConnect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entrant")
            .field("opening", &self.opening)
            .field("until", &self.until)
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

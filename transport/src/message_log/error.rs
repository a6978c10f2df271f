//! Why a request to the message log failed.

use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::state::reply::RequestRejection;

/// After any of these, an earlier attempt of a write may still have been committed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// No replica served the request. It may succeed later.
    #[error("the message log is unavailable: {0}")]
    Unavailable(String),
    /// The request is malformed, too large or not allowed, so no other replica is tried.
    #[error("a core refused the request: {0}")]
    Refused(String),
    #[error("the shard rejected the write: {0}")]
    Rejected(RequestRejection),
    #[error("this node is stopping, or is not in a cluster")]
    NotInCluster,
}

impl LogError {
    pub fn unavailable(reason: impl ToString) -> Self {
        Self::Unavailable(reason.to_string())
    }
}

/// On the wire, a core refuses requests for the log and for the feed with the same type.
impl From<FeedRefusal> for LogError {
    fn from(refusal: FeedRefusal) -> Self {
        match refusal {
            FeedRefusal::Unavailable { detail } => Self::Unavailable(detail),
            FeedRefusal::NoSuchChunk { .. } | FeedRefusal::LeaderBusy => Self::unavailable(refusal),
            FeedRefusal::Malformed { .. }
            | FeedRefusal::NotAllowed { .. }
            | FeedRefusal::TooLarge { .. } => Self::Refused(refusal.to_string()),
        }
    }
}

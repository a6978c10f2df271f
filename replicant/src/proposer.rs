//! Gets what this node wants committed, exactly once, by way of the core that it follows.

use std::time::Duration;

use quorate_model::ids::{Origin, Revision, Sequence};
use quorate_model::protocol::feed::{FeedRefusal, FeedRequest, FeedResponse};
use quorate_model::protocol::wire;
use quorate_model::state::command::{Command, Request};
use quorate_model::state::reply::{Replies, Reply, RequestRejection};
use quorate_transport::{Backoff, Service};

use crate::inner::Inner;

/// A core may have to wait for an election before it can answer.
const CALL: Duration = Duration::from_secs(3);

/// Several commands took effect, all at one revision; this node's view has come to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    pub revision: Revision,
    /// One a command, in order.
    pub replies: Vec<Reply>,
}

/// Why there are no replies.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("this node stops; the outcome is unknown")]
    Stopped,
    #[error("the cluster refused this node's request: {0}")]
    Rejected(RequestRejection),
    #[error("a core refused this node's request: {0}")]
    Refused(FeedRefusal),
}

/// The requests of this life, one at a time.
#[derive(Debug)]
pub(crate) struct Proposer {
    origin: Origin,
    last: Sequence,
}

impl Proposer {
    pub(crate) fn new(origin: Origin) -> Self {
        Self {
            origin,
            last: Sequence::default(),
        }
    }

    /// Later lives count from the beginning.
    pub(crate) fn next(&mut self, origin: Origin) -> Sequence {
        if self.origin != origin {
            *self = Self::new(origin);
        }
        self.last = self.last.next();
        self.last
    }
}

impl Inner {
    /// Who asks while another request is on its way waits for it.
    pub(crate) async fn propose(&self, commands: Vec<Command>) -> Result<Committed, ProposeError> {
        let mut proposer = self.proposer.lock().await;
        let origin = self.origin();
        let sequence = proposer.next(origin);
        let request = wire::encode_request(&Request {
            origin,
            sequence,
            commands,
        });
        let message = FeedRequest::Propose { request }.encode();
        let read = |answer: &[u8]| match FeedResponse::decode(answer) {
            Ok(FeedResponse::Proposed { outcome }) => Ok(Ok(outcome)),
            Ok(FeedResponse::Refused(refusal)) => Ok(Err(refusal)),
            Ok(other) => Err(format!("{other:?} is no answer to a proposal")),
            Err(error) => Err(error.to_string()),
        };
        let replies = self.submit(Service::Feed, message.into(), read).await?;
        drop(proposer);
        let mut applied = self.applied.subscribe();
        // The sender lives as long as the node.
        let _ = applied
            .wait_for(|applied| *applied >= replies.revision)
            .await;
        Ok(Committed {
            revision: replies.revision,
            replies: replies.replies,
        })
    }

    /// Asks core after core until one has an answer. The request stays the same, so it does
    /// not matter how often it arrives. `read` finds the encoded outcome in an answer, or why
    /// there is none.
    pub(crate) async fn submit(
        &self,
        service: Service,
        message: bytes::Bytes,
        read: impl Fn(&[u8]) -> Result<Result<Vec<u8>, FeedRefusal>, String>,
    ) -> Result<Replies, ProposeError> {
        let mut followed = self.followed.subscribe();
        let mut backoff = Backoff::default();
        loop {
            let target = followed.borrow_and_update().clone();
            let Some((core, transport)) = target else {
                if followed.changed().await.is_err() {
                    return Err(ProposeError::Stopped);
                }
                continue;
            };
            let call = transport.call(core, service, message.clone(), CALL);
            let answer = tokio::select! {
                biased;
                answer = call => answer,
                // What a lost core was asked, another one is asked sooner.
                _ = followed.changed() => continue,
            };
            match answer.map(|answer| read(&answer)) {
                Ok(Ok(Ok(outcome))) => match wire::decode_outcome(&outcome) {
                    Ok(outcome) => return outcome.map_err(ProposeError::Rejected),
                    Err(error) => tracing::warn!(%core, %error, "an answer cannot be read"),
                },
                Ok(Ok(Err(
                    refusal @ (FeedRefusal::Malformed { .. }
                    | FeedRefusal::NotAllowed { .. }
                    | FeedRefusal::TooLarge { .. }),
                ))) => return Err(ProposeError::Refused(refusal)),
                other => tracing::debug!(%core, ?other, "a request is sent again"),
            }
            tokio::select! {
                biased;
                Ok(()) = followed.changed() => backoff.reset(),
                () = backoff.wait() => {}
            }
        }
    }
}

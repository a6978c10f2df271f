//! Commits the commands of a replicant (a node outside Raft) exactly once, through its upstream
//! core (the Raft member that it replicates from). One request is in flight at a time, and it is
//! retried with the same sequence number so that the cluster can deduplicate it.

use std::time::Duration;

use quorate_model::ids::{Origin, Revision, Sequence};
use quorate_model::protocol::feed::{FeedRefusal, FeedRequest, FeedResponse};
use quorate_model::protocol::wire;
use quorate_model::state::command::{Command, Request};
use quorate_model::state::reply::{Replies, Reply, RequestRejection};
use quorate_transport::{Backoff, Service};

use crate::inner::Inner;

/// Long enough for the core to wait out a leader election.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of a proposal. All commands took effect at `revision` (a Raft log index), which this
/// node's view of the cluster state has reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    pub revision: Revision,
    /// One reply per command, in order.
    pub replies: Vec<Reply>,
}

/// Why a proposal failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("the node is shutting down; the outcome is unknown")]
    Stopped,
    #[error("the cluster refused this node's request: {0}")]
    Rejected(RequestRejection),
    #[error("a core refused this node's request: {0}")]
    Refused(FeedRefusal),
}

/// Numbers the requests of one *incarnation* of this node. A new incarnation begins when the node
/// restarts, or when it rejoins the cluster after losing its lease (its permission to serve
/// clients).
#[derive(Debug)]
pub(crate) struct Proposer {
    /// This node's ID and incarnation.
    origin: Origin,
    last_sequence: Sequence,
}

impl Proposer {
    pub(crate) fn new(origin: Origin) -> Self {
        Self {
            origin,
            last_sequence: Sequence::default(),
        }
    }

    /// Returns the next sequence number, starting over for a new incarnation.
    pub(crate) fn next_sequence(&mut self, origin: Origin) -> Sequence {
        if self.origin != origin {
            *self = Self::new(origin);
        }
        self.last_sequence = self.last_sequence.next();
        self.last_sequence
    }
}

impl Inner {
    /// Commits the commands and waits until this node's copy of the cluster state includes them.
    /// Concurrent calls queue.
    pub(crate) async fn propose(&self, commands: Vec<Command>) -> Result<Committed, ProposeError> {
        let mut proposer = self.proposer.lock().await;
        let origin = self.origin();
        let sequence = proposer.next_sequence(origin);
        let request = wire::encode_request(&Request {
            origin,
            sequence,
            commands,
        });
        // Proposals use the *feed* service, from which replicants also poll for state changes.
        let message = FeedRequest::Propose { request }.encode();
        let decode = |response: &[u8]| match FeedResponse::decode(response) {
            Ok(FeedResponse::Proposed { outcome }) => Ok(Ok(outcome)),
            Ok(FeedResponse::Refused(refusal)) => Ok(Err(refusal)),
            Ok(other) => Err(format!("unexpected response to a proposal: {other:?}")),
            Err(error) => Err(error.to_string()),
        };
        let replies = self.submit(Service::Feed, message.into(), decode).await?;
        // The request has its outcome, so the next one may start while this call waits.
        drop(proposer);
        let mut applied = self.applied.subscribe();
        // `applied` is the revision of this node's view. Its watch sender lives as long as the
        // node, so the wait cannot fail.
        let _ = applied
            .wait_for(|applied| *applied >= replies.revision)
            .await;
        Ok(Committed {
            revision: replies.revision,
            replies: replies.replies,
        })
    }

    /// Sends `message` to the current upstream until it gets an outcome or a permanent refusal.
    /// Duplicates are harmless, as the sequence number is unchanged. `service` selects the RPC
    /// handler on the core. `decode` extracts the encoded outcome or the refusal from a response.
    pub(crate) async fn submit(
        &self,
        service: Service,
        message: bytes::Bytes,
        decode: impl Fn(&[u8]) -> Result<Result<Vec<u8>, FeedRefusal>, String>,
    ) -> Result<Replies, ProposeError> {
        let mut upstream = self.upstream.subscribe();
        let mut backoff = Backoff::default();
        loop {
            let target = upstream.borrow_and_update().clone();
            let Some((core, transport)) = target else {
                if upstream.changed().await.is_err() {
                    return Err(ProposeError::Stopped);
                }
                continue;
            };
            let call = transport.call(core, service, message.clone(), CALL_TIMEOUT);
            let response = tokio::select! {
                biased;
                response = call => response,
                // Retry on the new upstream at once instead of waiting for the old one to time out.
                _ = upstream.changed() => continue,
            };
            // The three nested results say, from the outside in, whether the call succeeded,
            // whether the response could be decoded, and whether the core accepted the request.
            match response.map(|response| decode(&response)) {
                Ok(Ok(Ok(outcome))) => match wire::decode_outcome(&outcome) {
                    Ok(outcome) => return outcome.map_err(ProposeError::Rejected),
                    Err(error) => {
                        tracing::warn!(%core, %error, "failed to decode a proposal outcome; retrying");
                    }
                },
                Ok(Ok(Err(
                    refusal @ (FeedRefusal::Malformed { .. }
                    | FeedRefusal::NotAllowed { .. }
                    | FeedRefusal::TooLarge { .. }),
                ))) => return Err(ProposeError::Refused(refusal)),
                other => tracing::debug!(%core, result = ?other, "proposal failed; retrying"),
            }
            tokio::select! {
                biased;
                Ok(()) = upstream.changed() => backoff.reset(),
                () = backoff.wait() => {}
            }
        }
    }
}

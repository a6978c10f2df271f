//! Forwards the write requests of replicants, and all those for a shard, to the current leader.

use bytes::Bytes;
use quorate_model::message_log::Urgency;
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::protocol::wire::{self, RaftCommand};
use quorate_model::state::command::Request;

use crate::raft::group::{Group, LeaderCallError};
use crate::raft::propose::leader_queue::LeaderQueue;
use crate::raft::wire::message::{PeerRequest, PeerResponse, Refusal};

/// Sends `request` to the leader and returns the encoded outcome. Retries without a time limit,
/// unless the request is too large or this node is stopping. The request keeps its sequence number,
/// so it is applied once however often it arrives. `encoded` is `request` as received.
pub(crate) async fn relay<C: RaftCommand>(
    group: &Group,
    leader_queue: &LeaderQueue<C>,
    request: Request<C>,
    encoded: &[u8],
    urgency: Urgency,
) -> Result<Vec<u8>, FeedRefusal> {
    // The RPC for a remote leader. It is encoded on first use and reused for retries.
    let mut message: Option<Bytes> = None;
    group.wake().await;
    let mut search = group.search_leader();
    loop {
        let leader = search.next().await;
        let attempt = if leader == group.node() {
            let outcome = leader_queue
                .submit(request.clone(), encoded.len(), urgency)
                .await;
            let encoded_outcome = outcome.map(|outcome| wire::encode_outcome::<C>(&outcome));
            encoded_outcome.map_err(LeaderCallError::Refused)
        } else {
            let message = message.get_or_insert_with(|| {
                let request = encoded.to_vec();
                PeerRequest::Propose { request, urgency }.encode()
            });
            let result = group.call_leader(leader, message.clone()).await;
            result.and_then(|response| match response {
                PeerResponse::Proposed { outcome } => Ok(outcome),
                _ => Err(LeaderCallError::UnexpectedResponse),
            })
        };
        match attempt {
            Ok(outcome) => return Ok(outcome),
            Err(LeaderCallError::Refused(Refusal::TooLarge { bytes, limit })) => {
                return Err(FeedRefusal::TooLarge { bytes, limit });
            }
            Err(LeaderCallError::Refused(Refusal::Stopped)) if group.stop.is_cancelled() => {
                let detail = "the core relaying the request is stopping";
                return Err(FeedRefusal::unavailable(detail));
            }
            Err(error) => search.record_failure(&error),
        }
    }
}

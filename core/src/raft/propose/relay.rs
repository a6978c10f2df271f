//! Requests of replicants on their way to the leader.

use bytes::Bytes;
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::protocol::wire;
use quorate_model::state::command::Request;

use crate::raft::group::{Group, LeaderCallError};
use crate::raft::propose::leader_queue::LeaderQueue;
use crate::raft::wire::message::{PeerRequest, PeerResponse, Refusal};

/// Offers the request to one leader after the other until one answers; returns the encoded
/// outcome. The request keeps its sequence, so it is applied once however often it arrives.
pub(crate) async fn relay(
    group: &Group,
    intake: &LeaderQueue,
    request: Request,
    encoded: &[u8],
) -> Result<Vec<u8>, FeedRefusal> {
    let mut message: Option<Bytes> = None;
    let mut search = group.search_leader();
    loop {
        let leader = search.next().await;
        let attempt = if leader == group.node() {
            let outcome = intake.submit(request.clone(), Some(encoded.len())).await;
            let encoded = outcome.map(|outcome| wire::encode_outcome(&outcome));
            encoded.map_err(LeaderCallError::Refused)
        } else {
            let message = message.get_or_insert_with(|| {
                let request = encoded.to_vec();
                PeerRequest::Propose { request }.encode()
            });
            let answer = group.call_leader(leader, message.clone()).await;
            answer.and_then(|answer| match answer {
                PeerResponse::Proposed { outcome } => Ok(outcome),
                _ => Err(LeaderCallError::Unexpected),
            })
        };
        match attempt {
            Ok(outcome) => return Ok(outcome),
            Err(LeaderCallError::Refused(Refusal::TooLarge { bytes, limit })) => {
                return Err(FeedRefusal::TooLarge { bytes, limit });
            }
            Err(LeaderCallError::Refused(Refusal::Stopped)) if group.is_stopping() => {
                let detail = String::from("the core that was asked is stopping");
                return Err(FeedRefusal::Undecided { detail });
            }
            Err(error) => search.failed(&error),
        }
    }
}

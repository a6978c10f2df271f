//! Tests of the Raft RPC client against peers that respond with a higher vote or receive appends
//! out of order.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use openraft::{EmptyNode, RaftNetworkFactory};
use quorate_model::ids::{Incarnation, NodeId};
use quorate_raft_store::MemoryEngine;
use quorate_raft_store::types::{Entry, EntryPayload};
use quorate_transport::{Link, LinkError};

use super::{PeerNetwork, PeerNetworkFactory};
use crate::raft::check_quorum::QuorumGate;
use crate::raft::io_mode::IoMode;
use crate::raft::types::{LogId, Vote};
use crate::raft::wire::message::{PeerRequest, PeerResponse};
use crate::raft::wire::raft::WireVote;
use crate::state::core::Core;
use crate::{CoreConfig, NoObserver, Role, SystemClock};

const LEADER: NodeId = NodeId::new(1);
const PEER: NodeId = NodeId::new(2);
const TIMEOUT: Duration = Duration::from_secs(30);

/// A link that gives the same response to every request.
struct FixedResponseLink(PeerResponse);

impl Link for FixedResponseLink {
    fn call(
        &self,
        _: NodeId,
        _: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LinkError>> {
        let response = self.0.encode();
        async move {
            tokio::task::yield_now().await;
            Ok(response)
        }
        .boxed()
    }
}

fn higher_vote_link() -> Arc<FixedResponseLink> {
    let vote = Vote::new(99, PEER.get());
    Arc::new(FixedResponseLink(PeerResponse::HigherVote(WireVote::from(
        &vote,
    ))))
}

async fn peer_network(link: Arc<dyn Link>) -> PeerNetwork {
    let mut factory = PeerNetworkFactory {
        link,
        max_message_bytes: 1 << 20,
        heartbeat_interval: TIMEOUT,
        quorum_gate: QuorumGate::new(TIMEOUT),
        tie_break: Default::default(),
    };
    factory.new_client(PEER.get(), &EmptyNode::new()).await
}

/// A follower that receives each append sooner than the previous one.
#[derive(Default)]
struct ReorderingLink {
    last_index: Arc<AtomicU64>,
}

impl Link for ReorderingLink {
    fn call(
        &self,
        _: NodeId,
        request: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LinkError>> {
        let Ok(PeerRequest::Append(append)) = PeerRequest::decode(&request, usize::MAX) else {
            panic!("expected an append");
        };
        let (previous, last_index) = (
            append.prev_log_id.unwrap().index,
            Arc::clone(&self.last_index),
        );
        async move {
            tokio::time::sleep(Duration::from_millis(100 - 10 * previous)).await;
            if last_index.load(Ordering::Relaxed) < previous {
                return Ok(PeerResponse::Conflict.encode());
            }
            last_index.fetch_max(previous + 1, Ordering::Relaxed);
            Ok(PeerResponse::Appended.encode())
        }
        .boxed()
    }
}

/// openraft panics if a follower reports a conflict at an entry that it has acknowledged.
#[tokio::test(start_paused = true)]
async fn reordered_appends_are_not_reported_as_conflicts() {
    let log_id = |index| LogId::new_term_index(1, index);
    let appends = stream::iter(1..=6).map(move |index| AppendEntriesRequest {
        vote: Vote::new_committed(1, LEADER.get()),
        prev_log_id: Some(log_id(index - 1)),
        entries: vec![Entry {
            log_id: log_id(index),
            payload: EntryPayload::Blank,
        }],
        leader_commit: None,
    });
    let network = peer_network(Arc::new(ReorderingLink::default())).await;
    let results: Vec<_> = network.pipeline(appends).collect().await;
    let expected: Vec<_> = (1..=6).map(|index| Ok(Ok(Some(log_id(index))))).collect();
    assert_eq!(results, expected);
}

#[tokio::test]
async fn leader_adopts_higher_vote_without_failing() {
    let config = CoreConfig::new(LEADER, Incarnation::new(1));
    let engine = Arc::new(MemoryEngine::new());
    let (clock, observer) = (Arc::new(SystemClock), Arc::new(NoObserver));
    let core = Core::start(
        config,
        engine,
        IoMode::Thread,
        higher_vote_link(),
        clock,
        observer,
    );
    let core = core.await.unwrap();
    core.form(BTreeSet::from([LEADER])).await.unwrap();
    let term_adopted = async {
        while core.metrics().role != Role::Leader {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        // The new learner responds to its first append with the higher vote.
        let leader = core.clone();
        let add_learner_task = tokio::spawn(async move { leader.add_learner(PEER).await });
        while core.metrics().term < 99 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        add_learner_task.abort();
    };
    tokio::time::timeout(TIMEOUT, term_adopted).await.unwrap();
    assert_eq!(core.failed().now_or_never(), None);
    core.shutdown().await;
}

/// A response proves leadership only as of the time at which its own append was sent.
#[tokio::test(start_paused = true)]
async fn success_is_withheld_until_a_later_append_with_the_same_end_has_succeeded() {
    let last_log_id = Some(LogId::new_term_index(1, 1));
    let appends = stream::repeat_with(move || AppendEntriesRequest {
        vote: Vote::new_committed(1, LEADER.get()),
        prev_log_id: last_log_id,
        entries: Vec::new(),
        leader_commit: last_log_id,
    });
    let network = peer_network(Arc::new(FixedResponseLink(PeerResponse::Appended))).await;
    let results: Vec<_> = network.pipeline(appends.take(2)).collect().await;
    assert_eq!(results, [Ok(Ok(last_log_id))]);
}

//! Tests of the Raft RPC client against peers that respond with a higher vote or keep requesting
//! the same snapshot chunk.
//!
//! `PeerNetwork` implements openraft's network traits on top of a `Link`, which sends one encoded
//! request to a peer. A vote is openraft's pair of term and leader. A `Core` is a complete Raft
//! member with its store.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::error::RPCError;
use openraft::network::RPCOption;
use openraft::raft::AppendEntriesRequest;
use openraft::{EmptyNode, RaftNetwork, RaftNetworkFactory, Snapshot};
use quorate_model::ids::{Incarnation, NodeId};
use quorate_raft_store::{MemoryEngine, SnapshotFile};
use quorate_transport::{Link, LinkError};

use super::{PeerNetwork, PeerNetworkFactory};
use crate::raft::election::check_quorum::QuorumGate;
use crate::raft::election::higher_vote::HigherVotes;
use crate::raft::io_mode::IoMode;
use crate::raft::types::{SnapshotMeta, TypeConfig, Vote};
use crate::raft::wire::message::PeerResponse;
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

async fn peer_network(link: Arc<FixedResponseLink>) -> PeerNetwork {
    let mut factory = PeerNetworkFactory {
        link,
        max_message_bytes: 1 << 20,
        max_append_bytes: 1 << 20,
        backoff: Duration::from_millis(1),
        higher_votes: HigherVotes::default(),
        // Stops a leader that has lost its quorum from sending appends; not under test here.
        quorum_gate: QuorumGate::default(),
    };
    factory.new_client(PEER.get(), &EmptyNode::new()).await
}

/// If openraft saw the higher vote in the response, its replication task would exit before its main
/// task had learnt why, which can crash the main task. The vote is passed on separately, through
/// `HigherVotes`.
#[tokio::test]
async fn higher_vote_is_reported_as_unreachable() {
    let append = AppendEntriesRequest::<TypeConfig> {
        vote: Vote::new_committed(1, LEADER.get()),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let mut network = peer_network(higher_vote_link()).await;
    let result = network
        .append_entries(append, RPCOption::new(TIMEOUT))
        .await;
    let error = result.unwrap_err();
    assert!(matches!(&error, RPCError::Unreachable(_)), "{error}");
}

#[tokio::test]
async fn leader_adopts_higher_vote_without_failing() {
    // The node's first start (incarnation 1), with the shortest election timeout (slot 0).
    let config = CoreConfig::new(LEADER, Incarnation::new(1), 0);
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
    // `failed` resolves only after a fatal error.
    assert_eq!(core.failed().now_or_never(), None);
    core.shutdown().await;
}

#[tokio::test]
async fn snapshot_transfer_fails_if_peer_repeats_chunk_request() {
    let chunks = vec![Bytes::from_static(b"one"), Bytes::from_static(b"two")];
    let snapshot = || Snapshot::<TypeConfig> {
        meta: SnapshotMeta::default(),
        snapshot: Box::new(SnapshotFile::from_chunks(chunks.clone())),
    };
    // The peer keeps asking for the same index: 1 is the second chunk, and 2 is the message that
    // ends the transfer.
    for index in [1, 2] {
        let link = Arc::new(FixedResponseLink(PeerResponse::SnapshotNext { index }));
        let mut network = peer_network(link).await;
        let vote = Vote::new_committed(1, LEADER.get());
        let transfer = network.full_snapshot(
            vote,
            snapshot(),
            std::future::pending(),
            RPCOption::new(TIMEOUT),
        );
        let result = tokio::time::timeout(TIMEOUT, transfer).await.unwrap();
        assert!(result.is_err(), "{index}");
    }
}

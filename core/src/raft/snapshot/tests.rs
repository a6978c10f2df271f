//! Tests of the snapshot receiver on an in-memory store, and of the sender against a slow peer.
#![allow(clippy::unwrap_used)]

use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::ids::{Incarnation, NodeId, Revision};
use quorate_model::protocol::frame::{self, Format};
use quorate_model::state::ClusterState;
use quorate_raft_store::{ChunkHasher, MemoryEngine, Offload, SnapshotStore, StoreConfig};
use quorate_transport::{Link, LinkError};
use tokio::time::Instant;

use super::receiver::{SnapshotReceiver, cluster_state_validator};
use super::{WINDOW_CHUNKS, sender};
use crate::raft::peer::Peer;
use crate::raft::types::{Snapshot, SnapshotMeta, TypeConfig, Vote};
use crate::raft::wire::message::{
    PeerRequest, PeerResponse, Refusal, SnapshotBegin, SnapshotChunk,
};
use crate::raft::wire::raft::{WireLogId, WireMembership, WireSnapshotMeta, WireVote};
use crate::state::machine::ClusterMachine;
use crate::{CoreConfig, NoObserver};

const LEADER: NodeId = NodeId::new(7);
const OTHER_NODE: NodeId = NodeId::new(8);

fn open_store() -> Arc<SnapshotStore<TypeConfig>> {
    let core_config = CoreConfig::new(NodeId::new(1), Incarnation::new(1));
    let machine = ClusterMachine::new(&core_config, Arc::new(NoObserver));
    let config = StoreConfig {
        offload: Offload::Inline,
        ..StoreConfig::default()
    };
    let engine = MemoryEngine::new();
    let machine = Arc::new(RwLock::new(machine));
    let opened = quorate_raft_store::open::<TypeConfig, _>(Arc::new(engine), machine, config);
    let (_, state_store, worker) = opened.unwrap();
    tokio::spawn(worker.run_paced(tokio::task::yield_now));
    state_store.snapshots()
}

fn new_receiver() -> SnapshotReceiver {
    SnapshotReceiver::new(open_store(), cluster_state_validator)
}

/// Encodes an empty state at `revision` as two chunks: a header and an end marker.
fn snapshot_chunks(revision: u64) -> Vec<Vec<u8>> {
    let mut state = ClusterState::new(0);
    state.skip(Revision::new(revision));
    let mut encoder = state.snapshot();
    std::iter::from_fn(|| encoder.next_chunk()).collect()
}

/// Announces `chunks` as a snapshot at revision 9.
fn begin_message(chunks: &[Vec<u8>], term: u64) -> SnapshotBegin {
    let mut hasher = ChunkHasher::default();
    chunks.iter().for_each(|chunk| hasher.update(chunk));
    SnapshotBegin {
        transfer_id: 1,
        vote: WireVote {
            term,
            voted_for: LEADER.get(),
            committed: true,
        },
        meta: WireSnapshotMeta {
            last_log_id: Some(WireLogId { term, index: 9 }),
            membership_log_id: None,
            membership: WireMembership {
                configs: vec![vec![7]],
                nodes: vec![7],
            },
        },
        chunk_count: chunks.len() as u64,
        total_bytes: chunks.iter().map(|chunk| chunk.len() as u64).sum(),
        digest: hasher.digest(),
    }
}

fn chunk(chunks: &[Vec<u8>], index: usize) -> SnapshotChunk {
    SnapshotChunk {
        transfer_id: 1,
        index: index as u64,
        bytes: chunks[index].clone(),
    }
}

#[tokio::test]
async fn transfer_survives_duplicate_chunk_and_resumes() {
    let mut receiver = new_receiver();
    let chunks = snapshot_chunks(9);
    assert_eq!(receiver.begin(LEADER, begin_message(&chunks, 3)), Ok(0));
    for _ in 0..2 {
        assert_eq!(
            receiver.receive_chunk(LEADER, chunk(&chunks, 0)).await,
            Ok(1)
        );
    }
    assert!(receiver.finish(LEADER, 1).await.is_err());
    assert_eq!(receiver.begin(LEADER, begin_message(&chunks, 3)), Ok(1));
    assert_eq!(
        receiver.receive_chunk(LEADER, chunk(&chunks, 1)).await,
        Ok(2)
    );
    assert!(receiver.finish(LEADER, 1).await.is_ok());
}

#[tokio::test]
async fn reordered_chunks_are_stored_in_order() {
    let mut receiver = new_receiver();
    let chunks = snapshot_chunks(9);
    assert_eq!(receiver.begin(LEADER, begin_message(&chunks, 3)), Ok(0));
    assert_eq!(
        receiver.receive_chunk(LEADER, chunk(&chunks, 1)).await,
        Ok(0)
    );
    assert_eq!(
        receiver.receive_chunk(LEADER, chunk(&chunks, 0)).await,
        Ok(2)
    );
    let (_, received) = receiver.finish(LEADER, 1).await.unwrap();
    assert_eq!(received.snapshot.read_chunk(1).await.unwrap(), chunks[1]);
}

#[tokio::test]
async fn installed_transfer_is_remembered_for_retries() {
    let mut receiver = new_receiver();
    let vote = begin_message(&snapshot_chunks(9), 3).vote;
    assert_eq!(receiver.installed_vote(LEADER, 1), None);
    receiver.record_installed(LEADER, 1, vote);
    assert_eq!(receiver.installed_vote(LEADER, 1), Some(vote));
    assert_eq!(receiver.installed_vote(LEADER, 2), None);
    assert_eq!(receiver.installed_vote(OTHER_NODE, 1), None);
}

#[tokio::test]
async fn rejects_unannounced_or_stale_transfers() {
    let mut receiver = new_receiver();
    let chunks = snapshot_chunks(9);
    assert!(
        receiver
            .begin(OTHER_NODE, begin_message(&chunks, 3))
            .is_err()
    );
    let huge = SnapshotBegin {
        total_bytes: 1 << 40,
        ..begin_message(&chunks, 3)
    };
    assert_eq!(receiver.begin(LEADER, huge), Ok(0));
    let from_other_node = receiver.receive_chunk(OTHER_NODE, chunk(&chunks, 0)).await;
    assert!(from_other_node.is_err());
    assert_eq!(
        receiver.begin(LEADER, begin_message(&chunks[..1], 3)),
        Ok(0)
    );
    assert_eq!(
        receiver.receive_chunk(LEADER, chunk(&chunks, 0)).await,
        Ok(1)
    );
    let unannounced = receiver.receive_chunk(LEADER, chunk(&chunks, 1)).await;
    assert!(unannounced.is_err());
    assert_eq!(receiver.begin(LEADER, begin_message(&chunks, 3)), Ok(0));
    assert!(receiver.begin(LEADER, begin_message(&chunks, 2)).is_err());
}

#[tokio::test]
async fn rejects_snapshots_that_cannot_be_restored() {
    let valid = snapshot_chunks(9);
    let mut newer_version = valid.clone();
    // A header in version 2 of the snapshot format, which this build does not know.
    newer_version[0] = frame::encode_raw(Format::new(*b"QSNP", 3), b"unknown");
    let duplicate_header = vec![valid[0].clone(), valid[0].clone()];
    let truncated = vec![valid[0].clone()];
    for (chunks, expected_error) in [
        (newer_version, "version"),
        (snapshot_chunks(8), "last index differs"),
        (duplicate_header, "is out of order"),
        (truncated, "ends before its last chunk"),
    ] {
        let refusal = receive(begin_message(&chunks, 3), &chunks)
            .await
            .unwrap_err();
        assert!(refusal.to_string().contains(expected_error), "{refusal}");
    }
    let mut begin = begin_message(&valid, 3);
    assert_eq!(receive(begin.clone(), &valid).await, Ok(()));
    begin.digest ^= 1;
    let refusal = receive(begin, &valid).await.unwrap_err();
    assert!(refusal.to_string().contains("digest mismatch"), "{refusal}");
}

async fn receive(begin: SnapshotBegin, chunks: &[Vec<u8>]) -> Result<(), Refusal> {
    let mut receiver = new_receiver();
    receiver.begin(LEADER, begin)?;
    for index in 0..chunks.len() {
        receiver.receive_chunk(LEADER, chunk(chunks, index)).await?;
    }
    receiver.finish(LEADER, 1).await.map(drop)
}

const ROUND_TRIP: Duration = Duration::from_secs(1);

/// A follower that responds after `ROUND_TRIP`, and cannot install before `installed_at`.
struct SlowFollower {
    installed_at: Instant,
}

impl Link for SlowFollower {
    fn call(
        &self,
        _: NodeId,
        request: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LinkError>> {
        let request = PeerRequest::decode(&request, usize::MAX).unwrap();
        let response = if !matches!(request, PeerRequest::SnapshotFinish { .. }) {
            PeerResponse::SnapshotNext { index: 0 }
        } else if Instant::now() < self.installed_at {
            PeerResponse::SnapshotInstalling
        } else {
            let vote = WireVote::from(&Vote::new_committed(1, LEADER.get()));
            PeerResponse::SnapshotFinished { vote }
        };
        async move {
            tokio::time::sleep(ROUND_TRIP).await;
            Ok(response.encode())
        }
        .boxed()
    }
}

/// Sends ten windows of chunks, and returns the number of round trips that it took.
async fn round_trips_to_send(installed_after: Duration) -> u64 {
    let mut writer = open_store().begin();
    for _ in 0..10 * WINDOW_CHUNKS {
        writer.push(b"chunk").await.unwrap();
    }
    let snapshot = Snapshot {
        meta: SnapshotMeta::default(),
        snapshot: writer.finish().await.unwrap(),
    };
    let start = Instant::now();
    let installed_at = start + installed_after;
    let peer = Peer::new(OTHER_NODE, Arc::new(SlowFollower { installed_at }), 1 << 20);
    let vote = Vote::new_committed(1, LEADER.get());
    assert!(sender::send(&peer, vote, snapshot).await.is_ok());
    start.elapsed().as_secs() / ROUND_TRIP.as_secs()
}

#[tokio::test(start_paused = true)]
async fn sender_keeps_a_window_of_chunks_in_flight() {
    // One each for the beginning and the finish.
    assert_eq!(round_trips_to_send(Duration::ZERO).await, 12);
}

#[tokio::test(start_paused = true)]
async fn sender_waits_for_a_long_installation() {
    assert!(round_trips_to_send(ROUND_TRIP * 600).await >= 600);
}

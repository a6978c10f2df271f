//! Tests of the Raft RPC server: a single follower receives hand-built snapshot and vote requests.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::assert_matches;
use std::time::Duration;

use quorate_model::ids::Incarnation;
use quorate_model::state::ClusterState;
use quorate_raft_store::{ChunkHasher, Engine as _, MemoryEngine, Tree};
use tokio::sync::RwLock;
use tokio::time::timeout;

use super::*;
use crate::raft::io_mode::IoMode;
use crate::raft::snapshot::installer::IDLE_TIMEOUT;
use crate::raft::wire::message::{RequestVote, SnapshotChunk};
use crate::raft::wire::raft::{WireBody, WireLogId, WireMembership, WireSnapshotMeta};
use crate::state::core::Core;
use crate::{CoreConfig, MemoryNetwork, NoObserver, SystemClock};

const SENDER: NodeId = NodeId::new(2);
const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// The vote of `SENDER` as the established leader of `term`.
fn vote(term: u64) -> WireVote {
    WireVote {
        term,
        voted_for: SENDER.get(),
        committed: true,
    }
}

/// Starts node 1 with an empty in-memory store and no reachable peers.
async fn start_follower() -> Core {
    start_follower_on(Arc::new(MemoryEngine::new())).await
}

async fn start_follower_on(engine: Arc<MemoryEngine>) -> Core {
    start_follower_with_disk(engine, Arc::default()).await
}

/// The follower's syncs wait while the test holds the write lock of `disk`.
async fn start_follower_with_disk(engine: Arc<MemoryEngine>, disk: Arc<RwLock<()>>) -> Core {
    let node = NodeId::new(1);
    let mut config = CoreConfig::new(node, Incarnation::new(1));
    config.store.snapshot_sync_bytes = 1;
    let link = MemoryNetwork::default().link(node);
    let clock = Arc::new(SystemClock);
    let observer = Arc::new(NoObserver);
    // Disk I/O runs in a task instead of a thread, so that tests can pause the clock.
    let io = IoMode::Paced(Box::new(move || {
        let disk = Arc::clone(&disk);
        Box::pin(async move { drop(disk.read().await) })
    }));
    let starting = Core::start(config, engine, io, link, clock, observer);
    starting.await.unwrap()
}

fn heartbeat(term: u64) -> PeerRequest {
    PeerRequest::Append(Append {
        vote: vote(term),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
        is_quiescent: false,
    })
}

async fn call(core: &Core, request: PeerRequest) -> PeerResponse {
    let response = core.handle(SENDER, request.encode()).await;
    PeerResponse::decode(&response, MAX_MESSAGE_BYTES).unwrap()
}

/// Returns the chunks and the opening message for a snapshot of the initial, empty state.
fn empty_snapshot() -> (Vec<Vec<u8>>, SnapshotBegin) {
    let mut encoder = ClusterState::new(0).snapshot();
    let chunks: Vec<_> = std::iter::from_fn(|| encoder.next_chunk()).collect();
    let mut hasher = ChunkHasher::default();
    chunks.iter().for_each(|chunk| hasher.update(chunk));
    let first_log_id = WireLogId { term: 5, index: 0 };
    let begin = SnapshotBegin {
        transfer_id: 1,
        vote: vote(5),
        meta: WireSnapshotMeta {
            last_log_id: Some(first_log_id),
            membership_log_id: Some(first_log_id),
            membership: WireMembership {
                configs: vec![vec![1, 2]],
                nodes: vec![1, 2],
            },
        },
        chunk_count: chunks.len() as u64,
        total_bytes: chunks.iter().map(|chunk| chunk.len() as u64).sum(),
        digest: hasher.digest(),
    };
    (chunks, begin)
}

async fn send_snapshot_without_finish(core: &Core) {
    let (chunks, begin) = empty_snapshot();
    let response = call(core, PeerRequest::SnapshotBegin(begin)).await;
    assert_eq!(response, PeerResponse::SnapshotNext { index: 0 });
    for (index, bytes) in (0..).zip(chunks) {
        let chunk = SnapshotChunk {
            transfer_id: 1,
            index,
            bytes,
        };
        let response = call(core, PeerRequest::SnapshotChunk(chunk)).await;
        assert_eq!(response, PeerResponse::SnapshotNext { index: index + 1 });
    }
}

const FINISH: PeerRequest = PeerRequest::SnapshotFinish { transfer_id: 1 };

/// The sender repeats `FINISH` if the response is lost, and must get the same response again.
#[tokio::test]
async fn repeated_finish_reports_snapshot_installed() {
    let core = start_follower().await;
    send_snapshot_without_finish(&core).await;
    let installed = PeerResponse::SnapshotFinished { vote: vote(5) };
    assert_eq!(call(&core, FINISH).await, installed);
    assert_eq!(call(&core, FINISH).await, installed);
    core.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn chunks_of_an_idle_transfer_are_deleted() {
    let engine = Arc::new(MemoryEngine::new());
    let core = start_follower_on(Arc::clone(&engine)).await;
    send_snapshot_without_finish(&core).await;
    assert!(engine.last(Tree::Snapshot).unwrap().is_some());
    tokio::time::sleep(IDLE_TIMEOUT + Duration::from_secs(1)).await;
    assert_eq!(engine.last(Tree::Snapshot).unwrap(), None);
    core.shutdown().await;
}

/// During the transfer, `SENDER` becomes the leader of a higher term. The response to `FINISH`
/// carries the new vote, and a retry must not report the snapshot as installed.
#[tokio::test]
async fn rejected_snapshot_is_not_reported_as_installed() {
    let core = start_follower().await;
    send_snapshot_without_finish(&core).await;
    let response = call(&core, heartbeat(6)).await;
    assert_eq!(response, PeerResponse::Appended);
    let higher_vote_response = PeerResponse::SnapshotFinished { vote: vote(6) };
    assert_eq!(call(&core, FINISH).await, higher_vote_response);
    let retry_response = call(&core, FINISH).await;
    let is_unknown_transfer = matches!(
        retry_response,
        PeerResponse::Refused(Refusal::SnapshotTransfer { .. })
    );
    assert!(is_unknown_transfer, "{retry_response:?}");
    assert_eq!(core.metrics().snapshot, None);
    core.shutdown().await;
}

/// A leader that resumes after a pause learns of its successor from a response, and only then reads
/// the vote request that the successor sent during the pause. That election is over, so a campaign
/// would depose a healthy leader.
#[tokio::test(start_paused = true)]
async fn late_vote_request_from_a_finished_election_starts_no_campaign() {
    let core = start_follower().await;
    // The snapshot gives this node a longer log than the empty one in the vote request.
    send_snapshot_without_finish(&core).await;
    call(&core, FINISH).await;
    let leader_lease = core.config().leader_lease();
    call(&core, heartbeat(6)).await;
    // Let the contact with the new leader expire, as it does during a pause.
    tokio::time::sleep(leader_lease + Duration::from_millis(1)).await;

    let late_request = PeerRequest::Vote(RequestVote {
        vote: WireVote {
            committed: false,
            ..vote(6)
        },
        last_log_id: None,
        transfer_from: None,
    });
    let response = call(&core, late_request).await;
    assert_matches!(response, PeerResponse::Voted { granted: false, .. });

    tokio::time::sleep(leader_lease * 10).await;
    assert_eq!(core.metrics().term, 6);
    core.shutdown().await;
}

/// The leader missed the acknowledgements of some entries, purged them and now sends a snapshot.
#[tokio::test]
async fn snapshot_that_ends_within_the_received_log_is_accepted() {
    let core = start_follower().await;
    let entry = |index| WireEntry {
        id: WireLogId { term: 5, index },
        body: WireBody::Blank,
    };
    let append = Append {
        vote: vote(5),
        prev_log_id: None,
        entries: (0..3).map(entry).collect(),
        leader_commit: None,
        is_quiescent: false,
    };
    assert_eq!(
        call(&core, PeerRequest::Append(append)).await,
        PeerResponse::Appended
    );
    send_snapshot_without_finish(&core).await;
    let installed = PeerResponse::SnapshotFinished { vote: vote(5) };
    assert_eq!(call(&core, FINISH).await, installed);
    let heartbeat = Append {
        vote: vote(5),
        prev_log_id: Some(entry(2).id),
        entries: Vec::new(),
        leader_commit: None,
        is_quiescent: false,
    };
    assert_eq!(
        call(&core, PeerRequest::Append(heartbeat)).await,
        PeerResponse::Appended
    );
    core.shutdown().await;
}

/// Sends three entries to a follower whose disk is stalled, and gives up on the response.
async fn append_without_sync(core: &Core) {
    let entry = |index| WireEntry {
        id: WireLogId { term: 5, index },
        body: WireBody::Blank,
    };
    let append = PeerRequest::Append(Append {
        vote: vote(5),
        prev_log_id: None,
        entries: (0..3).map(entry).collect(),
        leader_commit: None,
        is_quiescent: false,
    });
    let response = timeout(Duration::from_millis(50), call(core, append)).await;
    assert!(response.is_err(), "acknowledged before the sync");
}

/// Otherwise a slow disk would stall linearizable reads, and with them every lease renewal.
#[tokio::test(start_paused = true)]
async fn heartbeat_does_not_wait_for_pending_log_writes() {
    let disk = Arc::new(RwLock::new(()));
    let core = start_follower_with_disk(Arc::new(MemoryEngine::new()), Arc::clone(&disk)).await;
    assert_eq!(call(&core, heartbeat(5)).await, PeerResponse::Appended);

    let stall = disk.write().await;
    append_without_sync(&core).await;
    let response = timeout(Duration::from_millis(1), call(&core, heartbeat(5))).await;
    assert_eq!(response, Ok(PeerResponse::Appended));
    drop(stall);
    core.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_installed_while_log_writes_are_pending() {
    let disk = Arc::new(RwLock::new(()));
    let core = start_follower_with_disk(Arc::new(MemoryEngine::new()), Arc::clone(&disk)).await;
    assert_eq!(call(&core, heartbeat(5)).await, PeerResponse::Appended);
    send_snapshot_without_finish(&core).await;

    let stall = disk.write().await;
    append_without_sync(&core).await;
    assert_eq!(call(&core, FINISH).await, PeerResponse::SnapshotInstalling);
    drop(stall);
    let installed = PeerResponse::SnapshotFinished { vote: vote(5) };
    assert_eq!(call(&core, FINISH).await, installed);
    assert_eq!(call(&core, heartbeat(5)).await, PeerResponse::Appended);
    core.shutdown().await;
}

//! Tests of the Raft RPC client against peers that respond with a higher vote, respond late or
//! receive appends out of order.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use openraft::{EmptyNode, RaftNetworkFactory, ReadPolicy};
use parking_lot::Mutex;
use quorate_model::ids::{Incarnation, NodeId};
use quorate_model::protocol::wire;
use quorate_model::state::command::Batch;
use quorate_raft_store::types::{Entry, EntryPayload};
use quorate_raft_store::{MemoryEngine, Payload, StoreHealth};
use quorate_transport::{Link, LinkError};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{PeerNetwork, PeerNetworkFactory};
use crate::raft::check_quorum::QuorumGate;
use crate::raft::io_mode::IoMode;
use crate::raft::quiescence::Quiescence;
use crate::raft::types::{GroupKind, LogId, Raft, Vote};
use crate::raft::wire::message::{Append, PeerRequest, PeerResponse};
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
        store_health: StoreHealth::default(),
        link,
        max_message_bytes: 1 << 20,
        heartbeat_interval: TIMEOUT,
        quorum_gate: QuorumGate::new(TIMEOUT),
        tie_break: Default::default(),
        quiescence: Arc::new(Quiescence::new(TIMEOUT)),
        kind: GroupKind::Metadata,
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
        let previous = append.prev_log_id.unwrap().index;
        let last_index = Arc::clone(&self.last_index);
        async move {
            sleep(Duration::from_millis(100 - 10 * previous)).await;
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

/// Carries one request after the other, at 100 KB/s.
struct NarrowLink {
    free_at: Mutex<Instant>,
}

impl Link for NarrowLink {
    fn call(
        &self,
        to: NodeId,
        request: Bytes,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LinkError>> {
        let mut free_at = self.free_at.lock();
        let transfer = Duration::from_micros(10 * request.len() as u64);
        *free_at = Instant::now().max(*free_at) + transfer;
        let arrival = timeout(limit, sleep_until(*free_at));
        let timeout_ms = limit.as_millis() as u64;
        let response = arrival.map(move |arrival| match arrival {
            Ok(()) => Ok(PeerResponse::Appended.encode()),
            Err(_) => Err(LinkError::Timeout { to, timeout_ms }),
        });
        response.boxed()
    }
}

/// Each retry would queue behind the attempts that have timed out, and time out too.
#[tokio::test(start_paused = true)]
async fn follower_catches_up_over_a_narrow_link() {
    let log_id = |index| LogId::new_term_index(1, index);
    let appends = stream::iter(1..=8).map(move |index| AppendEntriesRequest {
        vote: Vote::new_committed(1, LEADER.get()),
        prev_log_id: Some(log_id(index - 1)),
        entries: vec![Entry {
            log_id: log_id(index),
            payload: EntryPayload::Normal(Payload::new(vec![0; 20_000])),
        }],
        leader_commit: None,
    });
    let free_at = Mutex::new(Instant::now());
    let mut network = peer_network(Arc::new(NarrowLink { free_at })).await;
    network.heartbeat_interval = Duration::from_millis(100);
    let results: Vec<_> = network.pipeline(appends).collect().await;
    let expected: Vec<_> = (1..=8).map(|index| Ok(Ok(Some(log_id(index))))).collect();
    assert_eq!(results, expected);
}

/// Otherwise a new replica of an idle shard would get its entries only between the pauses.
#[tokio::test(start_paused = true)]
async fn sending_entries_wakes_a_quiescent_leader() {
    let log_id = |index| LogId::new_term_index(1, index);
    let append = AppendEntriesRequest {
        vote: Vote::new_committed(1, LEADER.get()),
        prev_log_id: Some(log_id(0)),
        entries: vec![Entry {
            log_id: log_id(1),
            payload: EntryPayload::Blank,
        }],
        leader_commit: None,
    };
    let network = peer_network(Arc::new(ReorderingLink::default())).await;
    network.quiescence.quiesce().await;
    network.pipeline(stream::iter([append])).count().await;
    assert!(!network.quiescence.is_quiescent());
}

#[tokio::test]
async fn leader_adopts_higher_vote_without_failing() {
    let config = CoreConfig::new(LEADER, Incarnation::new(1));
    let engine = Arc::new(MemoryEngine::new());
    let clock = Arc::new(SystemClock);
    let observer = Arc::new(NoObserver);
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
            sleep(Duration::from_millis(5)).await;
        }
        // The new learner responds to its first append with the higher vote.
        let leader = core.clone();
        let add_learner_task = tokio::spawn(async move { leader.add_learner(PEER).await });
        while core.metrics().term < 99 {
            sleep(Duration::from_millis(5)).await;
        }
        add_learner_task.abort();
    };
    timeout(TIMEOUT, term_adopted).await.unwrap();
    assert_eq!(core.failed().now_or_never(), None);
    core.shutdown().await;
}

type AppendFilter = fn(&Append) -> bool;

/// The only other voter of a group. It grants every vote, and acknowledges appends at once unless
/// the test has it hold them.
#[derive(Default)]
struct ScriptedFollower {
    /// Selects the appends that get no response until the test sends one.
    holds: Mutex<Option<AppendFilter>>,
    held: Mutex<Vec<(Append, oneshot::Sender<PeerResponse>)>>,
}

impl ScriptedFollower {
    fn hold(&self, holds: AppendFilter) {
        *self.holds.lock() = Some(holds);
    }

    /// Acknowledges the oldest held append that has entries.
    fn acknowledge_entries(&self) {
        let mut held = self.held.lock();
        let has_entries = |(append, _): &(Append, _)| !append.entries.is_empty();
        let position = held.iter().position(has_entries).unwrap();
        let (_, response) = held.remove(position);
        response.send(PeerResponse::Appended).unwrap();
    }
}

impl Link for ScriptedFollower {
    fn call(
        &self,
        _: NodeId,
        request: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LinkError>> {
        let response = match PeerRequest::decode(&request, usize::MAX).unwrap() {
            PeerRequest::Vote(request) | PeerRequest::PreVote(request) => PeerResponse::Voted {
                vote: request.vote,
                granted: true,
                last_log_id: None,
            },
            PeerRequest::Append(append) if self.holds.lock().is_some_and(|hold| hold(&append)) => {
                let (sender, response) = oneshot::channel();
                self.held.lock().push((append, sender));
                return async move { Ok(response.await.unwrap().encode()) }.boxed();
            }
            PeerRequest::Append(_) => PeerResponse::Appended,
            _ => PeerResponse::Pong,
        };
        async move {
            sleep(Duration::from_millis(1)).await;
            Ok(response.encode())
        }
        .boxed()
    }
}

/// Starts the leader of a group of two voters, and waits until it has applied its first entry.
async fn start_leader(follower: Arc<ScriptedFollower>) -> Core {
    let config = CoreConfig::new(LEADER, Incarnation::new(1));
    let engine = Arc::new(MemoryEngine::new());
    let io = IoMode::Paced(Box::new(|| Box::pin(std::future::ready(()))));
    let clock = Arc::new(SystemClock);
    let starting = Core::start(config, engine, io, follower, clock, Arc::new(NoObserver));
    let core = starting.await.unwrap();
    core.form(BTreeSet::from([LEADER, PEER])).await.unwrap();
    let wait = raft(&core).wait(Some(TIMEOUT));
    wait.applied_index(Some(1), "elected").await.unwrap();
    core
}

fn raft(core: &Core) -> &Raft {
    &core.replica().group().raft
}

/// A response proves leadership only as of the time at which its own append was sent.
#[tokio::test(start_paused = true)]
async fn response_to_an_earlier_append_does_not_confirm_a_read() {
    const STEP: Duration = Duration::from_millis(5);
    let follower = Arc::new(ScriptedFollower::default());
    let core = start_leader(Arc::clone(&follower)).await;
    let raft = raft(&core);
    follower.hold(|_| true);
    for _ in 0..2 {
        let batch: Batch = Batch {
            time: core.entry_time(),
            requests: Vec::new(),
        };
        let entry = Payload::new(wire::compress_batch(wire::encode_batch(&batch)));
        raft.client_write_ff(entry, None).await.unwrap();
        sleep(STEP).await;
    }

    let mut read = std::pin::pin!(raft.get_read_log_id(ReadPolicy::ReadIndex));
    assert!(timeout(STEP, &mut read).await.is_err());
    // The leader announces the first commit in an empty append, which ends at the second entry.
    follower.acknowledge_entries();
    sleep(STEP).await;
    follower.acknowledge_entries();
    let confirmed = timeout(STEP, &mut read).await;
    assert!(confirmed.is_err(), "{confirmed:?}");
    assert_eq!(core.metrics().applied, core.metrics().last_log);
}

/// Otherwise two leaders could leave a joint configuration in opposite directions, with disjoint
/// quorums.
#[tokio::test(start_paused = true)]
async fn leader_changes_no_membership_before_it_has_committed_in_its_term() {
    let follower = Arc::new(ScriptedFollower::default());
    let core = start_leader(Arc::clone(&follower)).await;
    let first_term = core.metrics().term;
    follower.hold(|append| !append.entries.is_empty());
    let other_leader = AppendEntriesRequest {
        vote: Vote::new_committed(first_term + 1, PEER.get()),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let result = raft(&core).append_entries(other_leader).await;
    assert_eq!(result, Ok(Ok(None)));
    let wait = raft(&core).wait(Some(TIMEOUT));
    wait.log_index(Some(2), "elected again").await.unwrap();
    // Acknowledged heartbeats give the leader its lease, without which it refuses every write.
    sleep(core.config().leader_lease()).await;

    let learner = NodeId::new(3);
    let attempt = timeout(Duration::from_secs(1), core.add_learner(learner)).await;
    assert!(attempt.is_err(), "{attempt:?}");
    assert_eq!(core.metrics().role, Role::Leader);
    assert_eq!(core.metrics().learners, BTreeSet::new());
}

//! Tests of a three-node Raft group: replication, batching, deduplication of retries, leader
//! failure and restart from disk.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};

use bytes::Bytes;
use quorate_core::MemoryNetwork;
use quorate_faults::files::wait_until_unlocked;
use quorate_model::limits::MAX_RETAINED_PAYLOAD_BYTES;
use quorate_model::retained::{Message, QoS, RetainedOwner};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_raft_store::{Engine, MemoryEngine, SledEngine};

use crate::support::*;

fn open_sled(dir: &Path, id: u64) -> Arc<dyn Engine> {
    let path = dir.join(id.to_string());
    wait_until_unlocked(&path.join("db"));
    Arc::new(SledEngine::open(&path).unwrap())
}

/// The leader stores the proposer's string allocation rather than a decoded copy.
#[tokio::test]
async fn leader_shares_proposed_strings_with_its_state() {
    let (network, cores) = start_cluster(|_| ()).await;
    let leader = find_leader(&cores).unwrap();
    let topic = TopicName::new("a/long/topic/that/is/nowhere/else").unwrap();
    let retain = Command::Retain {
        topic: topic.clone(),
        message: Message {
            qos: QoS::AtMostOnce,
            payload: vec![1],
            properties: Vec::new(),
            expires: None,
        },
        owner: RetainedOwner::new(None, 1),
        publisher: None,
    };
    leader.propose(retain).await.unwrap();
    for core in &cores {
        let read = core.read(|state| {
            let mut stored = None;
            let all = TopicFilter::new("#").unwrap();
            let _ = state.view().for_each_retained(&all, None, 10, |topic, _| {
                stored = Some(topic.clone());
                true
            });
            stored
        });
        let stored = read.await.unwrap().value.unwrap();
        assert_eq!(stored, topic);
        let is_same_allocation = std::ptr::eq(stored.as_str(), topic.as_str());
        let node = core.node();
        assert_eq!(is_same_allocation, node == leader.node(), "{node}");
    }
    stop_all(cores, &network).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sled_cluster_survives_leader_loss_and_restart() {
    let dir = tempfile::tempdir().unwrap();
    let network = MemoryNetwork::default();
    let mut cores = Vec::new();
    for id in 1..=3 {
        cores.push(start(config(id, 1), open_sled(dir.path(), id), &network).await);
    }
    form_cluster(&cores[0], &[1, 2, 3]).await;

    // Each node's write is seen by a linearizable read on every node.
    for core in &cores {
        let value = core.node().to_string();
        let committed = core.propose(set_setting("writer", &value)).await.unwrap();
        assert_eq!(committed.reply, Reply::Done);
        for reader in &cores {
            assert_eq!(read_setting(reader, "writer").await, value);
        }
    }

    // Stop the leader; the remaining two keep committing.
    let leader = find_leader(&cores).unwrap();
    let old_leader = leader.node();
    cores.retain(|core| core.node() != old_leader);
    stop(leader, &network).await;
    for core in &cores {
        write_setting(core, "after", &core.node().to_string()).await;
    }
    let last_value = cores.last().unwrap().node().to_string();
    assert_eq!(read_setting(&cores[0], "after").await, last_value);
    stop_all(std::mem::take(&mut cores), &network).await;

    // Restart all nodes from disk.
    for id in 1..=3 {
        cores.push(start(config(id, 2), open_sled(dir.path(), id), &network).await);
    }
    for core in &cores {
        assert_eq!(read_setting(core, "after").await, last_value);
        core.propose(member_up(2)).await.unwrap();
        write_setting(core, "again", "yes").await;
    }
    for core in &cores {
        assert_same_state(&cores[0], core).await;
    }
    stop_all(cores, &network).await;
}

/// Single-threaded, so that batching does not depend on how fast the callers are spawned.
#[tokio::test]
async fn concurrent_proposals_are_batched() {
    let (network, cores) = start_cluster(|_| ()).await;
    let mut callers = Vec::new();
    for number in 0..300_usize {
        let core = cores[number % 3].clone();
        let command = claim(&format!("client{number}"));
        callers.push(tokio::spawn(async move { core.propose(command).await }));
    }
    for caller in callers {
        let committed = caller.await.unwrap().unwrap();
        let Reply::Claimed { epoch } = committed.reply else {
            panic!("{committed:?}");
        };
        // A claim's epoch is the revision of the entry that carried it.
        assert_eq!(epoch.revision(), committed.revision);
    }
    let count = cores[1].read(|state| state.owner_count()).await.unwrap();
    assert_eq!(count.value, 300);
    let entries: u64 = cores
        .iter()
        .map(|core| core.metrics().proposals.entries)
        .sum();
    // The 300 claims, plus the command that formed the cluster.
    assert!(entries < 150, "{entries} entries for 301 commands");
    let committed_many = cores[2]
        .propose_many(vec![set_setting("a", "1"), set_setting("b", "2")])
        .await
        .unwrap();
    assert_eq!(committed_many.replies, [Reply::Done, Reply::Done]);
    stop_all(cores, &network).await;
}

/// The leader applies a request but its responses are lost. The retries must return the original
/// reply without applying the request again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retried_request_is_applied_once() {
    let network = MemoryNetwork::default();
    let drop_count = Arc::new(AtomicU32::new(0));
    let is_lossy = Arc::new(AtomicBool::new(false));
    let mut cores = Vec::new();
    for id in 1..=3 {
        let drop_count = Arc::clone(&drop_count);
        let is_lossy = Arc::clone(&is_lossy);
        // Only proposals contain the magic bytes of an encoded request.
        let should_drop = move |request: &Bytes| {
            let is_proposal = request.windows(4).any(|bytes| bytes == b"QREQ");
            is_proposal && is_lossy.load(SeqCst) && drop_count.fetch_add(1, SeqCst) < 3
        };
        let engine = Arc::new(MemoryEngine::new());
        cores.push(start_lossy(config(id, 1), engine, &network, should_drop).await);
    }
    form_cluster(&cores[0], &[1, 2, 3]).await;
    is_lossy.store(true, SeqCst);
    let leader = find_leader(&cores).unwrap().node();
    let follower = cores.iter().find(|core| core.node() != leader).unwrap();
    let committed = follower.propose(claim("once")).await.unwrap();
    assert!(drop_count.load(SeqCst) >= 3);
    let reply = committed.reply;
    assert!(matches!(reply, Reply::Claimed { .. }), "{reply:?}");
    assert!(follower.metrics().proposals.retries >= 3);
    stop_all(cores, &network).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn form_rejects_non_member_and_second_call() {
    let (network, cores) = start_cores(3, |_| ()).await;
    let error = cores[0].form(nodes(&[2, 3])).await.unwrap_err();
    assert_eq!(error, quorate_core::FormError::NotAMember { node: node(1) });
    form_cluster(&cores[0], &[1, 2, 3]).await;
    let error = cores[0].form(nodes(&[1, 2, 3])).await.unwrap_err();
    assert_eq!(error, quorate_core::FormError::AlreadyFormed);
    stop_all(cores, &network).await;
}

/// Multi-megabyte entries replicate, and a lagging follower catches up over several appends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_entries_replicate_across_several_appends() {
    let (network, cores) = start_cluster(|config| {
        config.store.replication_read_bytes = 1024 * 1024;
        // Never compact the log, so that the follower cannot catch up from a snapshot.
        config.compaction.min_log_bytes = u64::MAX;
        config.compaction.min_log_entries = u64::MAX;
    })
    .await;
    let retain = |number: usize, size: usize| Command::Retain {
        publisher: None,
        topic: TopicName::new(format!("topic/{number}")).unwrap(),
        message: Message {
            qos: QoS::AtLeastOnce,
            payload: vec![7; size],
            properties: Vec::new(),
            expires: None,
        },
        owner: RetainedOwner::default(),
    };
    let largest = MAX_RETAINED_PAYLOAD_BYTES;
    let committed = cores[2].propose(retain(0, largest)).await.unwrap();
    assert_eq!(committed.reply, Reply::Done);

    let leader_core = find_leader(&cores).unwrap();
    let follower = &all_except(&cores, &leader_core)[0];
    network.set_isolated(follower.node(), true);
    for number in 1..40 {
        leader_core
            .propose(retain(number, 100 * 1024))
            .await
            .unwrap();
    }
    network.set_isolated(follower.node(), false);
    let topic = TopicName::new("topic/39").unwrap();
    let read = follower.read(|state| Some(state.view().retained(&topic)?.message.bytes()));
    assert_eq!(read.await.unwrap().value, Some(100 * 1024));
    assert_same_state(follower, &leader_core).await;
    stop_all(cores, &network).await;
}

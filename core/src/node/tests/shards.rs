//! Tests of the message log as cores join, leave, restart and run out of disk space.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_model::ids::{
    Epoch, Incarnation, NodeId, Offset, Origin, Revision, Sequence, SessionId,
};
use quorate_model::message_log::{
    Addressees, LogAlarm, LoggedFor, MessageWriter, PublishId, ShardCommand, ShardReply,
    StoredMessage, UnreleasedId, Urgency,
};
use quorate_model::protocol::wire;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::{Cursor, SessionRequest};
use quorate_model::state::command::{Command, Request};
use tokio::runtime::Handle;

use super::support::*;
use crate::membership::reconciler;
use crate::message_log::retention::backpressure;
use crate::message_log::{EntryRange, Shard};
use crate::metrics::Role;
use crate::scrub::cross_check::find_mismatch;
use crate::{DiskState, MemberStage, Mismatch};

/// Two session shards, and two object shards.
const SHARD_COUNT: usize = 4;

/// Waits until every node is a voter in every shard, and every shard has a leader.
async fn wait_until_settled(nodes: &[&Node]) {
    let is_settled = |node: &&Node| {
        let shards = node.open_shards();
        let is_complete = |shard: &Shard| {
            let metrics = shard.replica.metrics();
            metrics.voters.len() == nodes.len() && !metrics.is_joint && metrics.leader.is_some()
        };
        shards.len() == SHARD_COUNT && shards.iter().all(is_complete)
    };
    wait_until("all cores vote in all shards", || {
        nodes.iter().all(is_settled)
    })
    .await;
}

/// Builds an append of one message per topic. Topics that start with `once` get a QoS 2 publish ID,
/// so that the shard deduplicates them.
fn append_command(topics: &[impl AsRef<str>]) -> ShardCommand {
    let mut messages = MessageWriter::default();
    for (packet_id, topic) in (1..).zip(topics) {
        let topic: &str = topic.as_ref();
        let id = PublishId {
            unreleased: UnreleasedId {
                session: SessionId::new(1),
                packet_id,
            },
            epoch: Epoch::new(Revision::new(1)),
        };
        messages.add(&StoredMessage {
            id: topic.starts_with("once").then_some(id),
            topic,
            filters: LoggedFor::default(),
            body: topic.as_bytes(),
            addressees: Addressees::default(),
        });
    }
    ShardCommand::Append {
        view_revision: Revision::new(5),
        messages: messages.into_bytes(),
    }
}

/// Returns a long pseudo-random string, so that compression cannot shrink the log entries.
fn incompressible_string(seed: u64) -> String {
    let mut state = seed + 1;
    let next_chunk = |_| {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        format!("{:08x}", state >> 32)
    };
    (0..5_000).map(next_chunk).collect()
}

/// Commits `command` through this replica, retrying until the shard has a leader.
async fn commit(shard: &Shard, command: ShardCommand) -> Vec<ShardReply> {
    static SEQUENCE: AtomicU64 = AtomicU64::new(1);
    let request = Request {
        origin: shard.replica.group().origin(),
        sequence: Sequence::new(SEQUENCE.fetch_add(1, Ordering::Relaxed)),
        commands: vec![command],
    };
    let encoded = wire::encode_request(&request);
    loop {
        if let Ok(outcome) = shard
            .replica
            .relay(request.clone(), &encoded, Urgency::Immediate)
            .await
        {
            return wire::decode_outcome::<ShardCommand>(&outcome)
                .unwrap()
                .unwrap();
        }
        assert!(!shard.replica.group().stop.is_cancelled());
    }
}

async fn write(shard: &Shard, topics: &[impl AsRef<str>]) {
    let replies = commit(shard, append_command(topics)).await;
    assert_matches!(replies[..], [ShardReply::Appended { .. }]);
}

/// Writes `count` entries of four large messages each.
async fn write_large_batches(shard: &Shard, count: u64) {
    for batch in 0..count {
        let topics = [0, 1, 2, 3].map(|index| incompressible_string(4 * batch + index));
        write(shard, &topics).await;
    }
}

async fn first_shard(node: &Node) -> Shard {
    let are_open = || node.open_shards().len() == SHARD_COUNT;
    wait_until("the shards are open", are_open).await;
    node.open_shards().remove(0)
}

fn sees_full_disk(node: &Node) -> bool {
    let core = node.core().unwrap();
    core.read_local(|state| state.view().is_log_full())
}

fn read_entry(shard: &Shard, from: Offset) -> Option<EntryRange> {
    let read = || Handle::current().block_on(shard.read(from, 1));
    tokio::task::block_in_place(read).unwrap()
}

/// Reads the topics in this replica from offset `from` on, skipping the topic `unwanted`. Limits of
/// one byte make each step return a single message.
fn read_topics(shard: &Shard, from: u64) -> Vec<String> {
    let mut topics = Vec::new();
    let mut next = Offset::new(from);
    while let Some(chunk) = read_entry(shard, next) {
        let batch = chunk.collect(Revision::new(5), 1).unwrap();
        let messages = batch.messages();
        for message in messages.filter(|message| message.topic != "unwanted") {
            assert_eq!(message.body, message.topic.as_bytes());
            assert_eq!(message.view_revision, Revision::new(5));
            topics.push(message.topic.to_owned());
        }
        assert!(batch.next > next);
        next = batch.next;
    }
    topics
}

/// Each message records the revision of the cluster state under which it was routed, here 5. A read
/// stops at messages with a newer revision than the reader has applied, instead of filtering them
/// out with outdated subscriptions.
#[tokio::test(flavor = "multi_thread")]
async fn read_stops_at_messages_newer_than_the_readers_revision() {
    let node = start_single_node(&TestMachine::new("one")).await;
    let shard = first_shard(&node).await;
    write(&shard, &["a", "b"]).await;
    wait_until("both messages are readable", || {
        read_entry(&shard, Offset::new(1)).is_some()
    })
    .await;
    let chunk = read_entry(&shard, Offset::new(0)).unwrap();
    let count_and_next_offset = |revision, max_bytes| {
        let batch = chunk.collect(Revision::new(revision), max_bytes).unwrap();
        (batch.messages().count(), batch.next.get())
    };
    // Revision 4 is too old for both messages. Revision 5 sees both, unless the byte limit ends the
    // batch after the first.
    assert_eq!(count_and_next_offset(4, 9), (0, 0));
    assert_eq!(count_and_next_offset(5, 99), (2, 2));
    assert_eq!(count_and_next_offset(5, 1), (1, 1));
    node.shutdown().await;
}

/// Waits until every node's replica of `shard` has the `expected` topics from offset `from` on.
async fn wait_for_topics(nodes: &[&Node], shard: usize, from: u64, expected: &[&str]) {
    wait_until(&format!("all cores have {expected:?}"), || {
        let mut topics_by_node = nodes
            .iter()
            .map(|node| read_topics(&node.open_shards()[shard], from));
        topics_by_node.all(|topics| topics == expected)
    })
    .await;
}

async fn leader_index(nodes: &[Node], shard: usize) -> usize {
    let is_leader = |node: &Node| node.open_shards()[shard].replica.metrics().role == Role::Leader;
    let mut index = None;
    wait_until("the shard has a leader", || {
        index = nodes.iter().position(is_leader);
        index.is_some()
    })
    .await;
    index.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_outlive_the_leader_of_their_shard() {
    let machines = ["one", "two", "three"].map(TestMachine::new);
    let node1 = start_single_node(&machines[0]).await;
    write(&first_shard(&node1).await, &["single core"]).await;
    let node2 = start_and_join(&machines[1], &machines[0], &node1).await;
    let node3 = start_and_join(&machines[2], &machines[0], &node1).await;
    let mut nodes = vec![node1, node2, node3];
    wait_until_settled(&nodes.iter().collect::<Vec<_>>()).await;
    for (node, topic) in nodes.iter().zip(["a", "b", "c"]) {
        write(&node.open_shards()[0], &[topic, "once", "unwanted"]).await;
    }
    write(&nodes[0].open_shards()[1], &["other shard"]).await;
    let all_nodes = nodes.iter().collect::<Vec<_>>();
    wait_for_topics(&all_nodes, 0, 0, &["single core", "a", "once", "b", "c"]).await;
    // The repeated `once` messages and the `unwanted` ones take up offsets too, so `b` is at offset
    // 4 and the next message will be at offset 10.
    wait_for_topics(&all_nodes, 0, 4, &["b", "c"]).await;
    wait_for_topics(&all_nodes, 1, 0, &["other shard"]).await;

    let stopped_index = leader_index(&nodes, 0).await;
    nodes.remove(stopped_index).shutdown().await;
    write(&nodes[0].open_shards()[0], &["leader stopped"]).await;
    nodes.push(machines[stopped_index].start().await);
    let all_nodes = nodes.iter().collect::<Vec<_>>();
    wait_until_settled(&all_nodes).await;
    let expected = ["single core", "a", "once", "b", "c", "leader stopped"];
    wait_for_topics(&all_nodes, 0, 0, &expected).await;

    // A leaving core leaves its shards first, and the remaining cores carry on.
    let leaver = nodes.remove(0);
    leaver.leave().await.unwrap();
    wait_for_outcome(&leaver).await.unwrap();
    assert!(leaver.open_shards().is_empty());
    let all_nodes = nodes.iter().collect::<Vec<_>>();
    wait_until_settled(&all_nodes).await;
    write(&nodes[0].open_shards()[0], &["after leave"]).await;
    wait_for_topics(&all_nodes, 0, 10, &["leader stopped", "after leave"]).await;
    leaver.shutdown().await;
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn low_disk_flag_is_set_and_cleared_with_hysteresis() {
    let machine = TestMachine::new("one");
    let node = start_single_node(&machine).await;
    // Test nodes set the flag below 100 free bytes, and clear it only well above that.
    for (free_bytes, is_full) in [(99, true), (110, true), (125, false)] {
        machine.set_free_bytes(free_bytes);
        // The disk is checked every second. Wait for two checks, so that a flag that should stay
        // unchanged has had the chance to change.
        let start = Instant::now();
        wait_until("the low-disk flag is as expected", || {
            sees_full_disk(&node) == is_full && start.elapsed() > Duration::from_millis(2_100)
        })
        .await;
    }
    node.shutdown().await;
}

/// A later budget would have to make room for whatever a flood has stored by then.
#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_fits_the_disk_of_its_founder() {
    let machine = TestMachine::new("one");
    machine.set_free_bytes(1_000);
    machine.enable_retention();
    let node = start_single_node(&machine).await;
    wait_until("the founder has finished", || {
        machine.stored_membership().stage == MemberStage::Member
    })
    .await;
    let core = node.core().unwrap();
    let budget = core.read_local(|state| state.view().log_limits().budget);
    assert!(budget.is_some());
    let retained_quota = core.read_local(|state| state.view().quotas().retained_bytes);
    assert!(retained_quota < 1_000, "{retained_quota}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_have_different_leaders() {
    let (_machines, nodes) = start_three_nodes().await;
    wait_until_settled(&nodes.each_ref()).await;
    wait_until("the second shard has another leader", || {
        let leaders = [0, 1].map(|shard| nodes[0].open_shards()[shard].replica.metrics().leader);
        leaders[0].is_some() && leaders[1].is_some() && leaders[0] != leaders[1]
    })
    .await;
    write(&nodes[0].open_shards()[1], &["after transfer"]).await;
    wait_for_topics(&nodes.each_ref(), 1, 0, &["after transfer"]).await;
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replacement_core_receives_existing_messages() {
    let (machines, [node1, node2, node3]) = start_three_nodes().await;
    wait_until_settled(&[&node1, &node2, &node3]).await;
    write(&node1.open_shards()[0], &["a", "b"]).await;
    wait_for_topics(&[&node1, &node2, &node3], 0, 0, &["a", "b"]).await;
    node3.shutdown().await;
    // Remove the stopped core, then replace it with one of the same name that has an empty disk.
    node1.force_leave(machines[2].name()).await.unwrap();
    let empty_machine = TestMachine::new("three");
    let node3 = start_and_join(&empty_machine, &machines[0], &node1).await;
    wait_until_settled(&[&node1, &node2, &node3]).await;
    write(&node3.open_shards()[0], &["c"]).await;
    wait_for_topics(&[&node1, &node2, &node3], 0, 0, &["a", "b", "c"]).await;
    stop_all([node1, node2, node3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_full_disk_does_not_stop_the_log() {
    let (machines, nodes) = start_three_nodes().await;
    wait_until_settled(&nodes.each_ref()).await;
    let [full, node2, node3] = &nodes;
    let full_id = full.core().unwrap().node();
    // The founder leads every group.
    machines[0].set_free_bytes(99);
    wait_until("the core has raised its flag and leads nothing", || {
        let core = node2.core().unwrap();
        let is_raised =
            core.read_local(|state| state.view().has_alarm(&LogAlarm::FullDisk(full_id)));
        let mut groups = node2
            .shards()
            .into_iter()
            .map(|shard| shard.raft)
            .chain([core.metrics()]);
        is_raised && groups.all(|group| group.leader.is_some_and(|leader| leader != full_id))
    })
    .await;
    assert_eq!(full.disk_state(), Some(DiskState::Low));
    assert!(!sees_full_disk(node2));
    write(&node2.open_shards()[0], &["a"]).await;
    wait_for_topics(&[node2, node3], 0, 0, &["a"]).await;
    let health = Arc::clone(&full.active().unwrap().control.health);
    wait_until("the full core lags", || health.is_lagging()).await;
    assert!(read_topics(&full.open_shards()[0], 0).is_empty());

    node2.leave().await.unwrap();
    let refusal = wait_for_outcome(node2).await.unwrap_err();
    assert_contains(refusal, "another core's disk is nearly full");

    machines[0].set_free_bytes(125);
    wait_for_topics(&[full], 0, 0, &["a"]).await;
    stop_all(nodes).await;
}

/// Trimming must still commit, because it is what frees the space.
#[tokio::test(flavor = "multi_thread")]
async fn two_full_disks_hold_publishes_but_keep_the_quorum() {
    let (machines, nodes) = start_three_nodes().await;
    wait_until_settled(&nodes.each_ref()).await;
    machines[1].set_free_bytes(99);
    machines[2].set_free_bytes(99);
    wait_until("the log is full", || sees_full_disk(&nodes[0])).await;
    write(&nodes[0].open_shards()[0], &["already in flight"]).await;
    machines[1].set_free_bytes(125);
    wait_until("the log has room", || !sees_full_disk(&nodes[0])).await;
    stop_all(nodes).await;
}

/// Node 2 leaves while node 3 is still copying the shards. If node 2 left at once, the messages
/// would have only one replica for a while.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn leave_waits_until_joining_core_has_the_messages() {
    let machines = ["one", "two", "three"].map(TestMachine::new);
    let node1 = start_single_node(&machines[0]).await;
    let node2 = start_and_join(&machines[1], &machines[0], &node1).await;
    wait_until_settled(&[&node1, &node2]).await;
    let shard = node1.open_shards()[0].clone();
    // Enough data that the joining core needs a while to copy it.
    write_large_batches(&shard, 200).await;
    let node3 = start_single_node(&machines[2]).await;
    let token = create_core_token(&node1).await;
    node3.join(join_options(&machines[0], token)).await.unwrap();
    wait_until("the third core is a voter", || {
        node1.core().unwrap().metrics().voters.len() == 3
    })
    .await;
    node2.leave().await.unwrap();
    wait_for_outcome(&node2).await.unwrap();
    // By the time node 2 has left, node 3 must have taken its place in every shard.
    let has_replaced_voter = |shard: &Shard| {
        let metrics = shard.replica.metrics();
        metrics.voters.len() == 2 && metrics.voters.contains(&node3.core().unwrap().node())
    };
    assert!(node1.open_shards().iter().all(has_replaced_voter));
    stop_all([node1, node2, node3]).await;
}

/// Tests `is_majority_reachable`, which decides when a leaving core may stop being a voter. A
/// majority of the remaining voters must be reachable, or they could not even undo the change.
#[tokio::test(flavor = "multi_thread")]
async fn majority_check_excludes_stopped_cores() {
    let (_machines, [node1, node2, node3]) = start_three_nodes().await;
    let ids = [&node1, &node2, &node3].map(|node| node.core().unwrap().node());
    let peers = node1.active().unwrap().peers.clone();
    let has_majority = |indices: &[usize]| {
        let voters = indices.iter().map(|index| ids[*index]).collect();
        let peers = &peers;
        async move { reconciler::is_majority_reachable(peers, &voters).await }
    };
    // A live core can miss one probe.
    let finds_majority = async |indices| {
        let probes = async {
            while !has_majority(indices).await {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, probes).await.is_ok()
    };
    assert!(finds_majority(&[1, 2]).await);
    node2.shutdown().await;
    assert!(!has_majority(&[1, 2]).await);
    assert!(!has_majority(&[0, 1]).await);
    assert!(finds_majority(&[0, 1, 2]).await);
    assert!(has_majority(&[0]).await);
    drop(peers);
    stop_all([node1, node3]).await;
}

/// Only the stopped core's disk has the messages, so the shards could not continue without it.
#[tokio::test(flavor = "multi_thread")]
async fn force_leave_of_the_only_shard_replica_is_refused() {
    let machines = ["one", "two", "three"].map(TestMachine::new);
    let node1 = start_single_node(&machines[0]).await;
    let mut nodes = Vec::new();
    for (machine, voters) in machines[1..].iter().zip(2..) {
        let node = start_single_node(machine).await;
        // The join closes the shards of its own cluster, and would wait for a blocked one.
        wait_until("the shards are open", || node.is_message_log_open()).await;
        // The new core joins the cluster state's Raft group but cannot open any shard, so the first
        // core keeps the only replicas.
        machine.set_block_shard_open(true);
        let token = create_core_token(&node1).await;
        node.join(join_options(&machines[0], token)).await.unwrap();
        nodes.push(node);
        // Wait for the joint configuration to end: until then, the old voters must agree too.
        let sees_all_voters = |node: &Node| {
            node.core().is_some_and(|core| {
                let metrics = core.metrics();
                metrics.voters.len() == voters && !metrics.is_joint
            })
        };
        wait_until("all nodes see the new voter", || {
            sees_all_voters(&node1) && nodes.iter().all(sees_all_voters)
        })
        .await;
    }
    node1.shutdown().await;
    wait_until("the remaining cores elect a leader", || {
        let leader = nodes[0].core().unwrap().metrics().leader;
        let is_leader = |node: &Node| Some(node.core().unwrap().node()) == leader;
        nodes.iter().any(is_leader)
    })
    .await;
    let error = nodes[0].force_leave(machines[0].name()).await.unwrap_err();
    assert_contains(error, "shards [0, 1, 2, 3]");
    let members = member_names(&nodes[0]);
    assert!(members.contains(&machines[0].name()), "{members:?}");
    machines
        .iter()
        .for_each(|machine| machine.set_block_shard_open(false));

    // Once the first core is back, the shards recover.
    let node1 = machines[0].start().await;
    wait_until_settled(&[&node1, &nodes[0], &nodes[1]]).await;
    stop_all(nodes.into_iter().chain([node1])).await;
}

/// Trimming discards the messages before an offset; purging then deletes their Raft entries.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn raft_log_is_purged_after_trim() {
    let machines = ["one", "two"].map(TestMachine::new);
    let node1 = start_single_node(&machines[0]).await;
    let shard = first_shard(&node1).await;
    write_large_batches(&shard, 100).await;
    // Keep the last 10 of the 400 messages.
    let trim = ShardCommand::Trim {
        before: Offset::new(390),
        removed_nodes: vec![NodeId::new(7)],
        ended_sessions: Vec::new(),
    };
    commit(&shard, trim).await;
    // Most of the 100 appended entries are purged, but not those that hold the remaining messages.
    wait_until("the Raft log is purged", || {
        let metrics = shard.replica.metrics();
        metrics.purged.is_some_and(|purged| purged > 50)
    })
    .await;
    assert!(shard.replica.metrics().purged < shard.replica.metrics().applied);
    assert_eq!(read_topics(&shard, 390).len(), 10);

    // A core that joins now receives only the untrimmed messages.
    let node2 = start_and_join(&machines[1], &machines[0], &node1).await;
    wait_until_settled(&[&node1, &node2]).await;
    let new_replica = node2.open_shards()[0].clone();
    wait_until("the replica catches up", || {
        read_topics(&new_replica, 390).len() == 10
    })
    .await;
    wait_until("the digests match", || {
        shard.digests() == new_replica.digests()
    })
    .await;
    node2.shutdown().await;

    let node2 = machines[1].start().await;
    wait_until("the restarted core has the messages", || {
        let reopened = node2.open_shards();
        reopened.len() == SHARD_COUNT && read_topics(&reopened[0], 390).len() == 10
    })
    .await;

    stop_all([node2, node1]).await;
}

/// Fills a shard, which no garbage collector trims in these tests. Then checks that an append from
/// `writer` waits until `trimmer` has trimmed the shard.
async fn check_backpressure(replicas: &[&Node], writer: &Node, trimmer: &Node) {
    let shard = first_shard(writer).await;
    let commands = vec![append_command(&[0, 1, 2, 3].map(incompressible_string))];
    let must_wait = |node: &&Node| {
        let log = Arc::clone(&node.active().unwrap().log_server);
        backpressure::must_wait(
            log.peers.core(),
            &log.shards,
            &node.open_shards()[0],
            &commands,
        )
    };
    while !must_wait(&writer) {
        let end = shard.end_offset();
        writer
            .message_log()
            .write(0, commands.clone(), Urgency::Immediate)
            .await
            .unwrap();
        let is_applied = |node: &&Node| node.open_shards()[0].end_offset() > end;
        wait_until("all replicas have applied the append", || {
            replicas.iter().all(is_applied)
        })
        .await;
        assert!(shard.retained_bytes() < 15_500_000);
    }
    // The budget of 2 MB, an eighth of that, and the allowance of 12 MiB.
    assert!(shard.retained_bytes() > 14_800_000);
    // Any replica may relay the append. One that has yet to apply a repeated request, which adds
    // bytes but no messages, would not find the shard overfull.
    wait_until("all replicas are overfull", || {
        replicas.iter().all(must_wait)
    })
    .await;

    // A follower that lags takes the shard to have room, and relays an append without waiting.
    if shard.replica.leader_term().is_none() {
        let request = Request {
            origin: Origin {
                node: NodeId::new(99),
                incarnation: Incarnation::new(1),
            },
            sequence: Sequence::new(1),
            commands: vec![append_command(&["relayed"])],
        };
        let encoded = wire::encode_request(&request);
        let relayed = shard.replica.relay(request, &encoded, Urgency::Immediate);
        let early = tokio::time::timeout(Duration::from_millis(300), relayed).await;
        let is_newly_elected = shard.replica.leader_term().is_some();
        assert!(
            early.is_err() || is_newly_elected,
            "the leader of an overfull shard accepted a relayed message"
        );
    }

    let (end, append) = loop {
        let end = shard.end_offset();
        let term = shard.replica.metrics().term;
        let mut append =
            writer
                .message_log()
                .write(0, vec![append_command(&["late"])], Urgency::Immediate);
        let early = tokio::time::timeout(Duration::from_millis(500), &mut append).await;
        if early.is_err() {
            break (end, append);
        }
        // A follower that is elected while its append waits lets that one append through, because
        // the append holds the lock that its garbage collector needs.
        let is_newly_elected = shard.replica.leader_term() > Some(term);
        assert!(is_newly_elected, "an overfull shard accepted a message");
        wait_until("the append is applied", || shard.end_offset() > end).await;
    };
    let trim = ShardCommand::Trim {
        before: end,
        removed_nodes: Vec::new(),
        ended_sessions: Vec::new(),
    };
    trimmer
        .message_log()
        .write(0, vec![trim], Urgency::Immediate)
        .await
        .unwrap();
    append.await.unwrap();
    wait_until("the append is applied", || shard.end_offset() > end).await;
    assert_eq!(read_topics(&shard, end.get()), ["late"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_wait_until_an_overfull_shard_is_trimmed() {
    let machine = TestMachine::new("one");
    machine.set_max_log_bytes(2_000_000);
    let node = start_single_node(&machine).await;
    check_backpressure(&[&node], &node, &node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_of_a_follower_wait_until_an_overfull_shard_is_trimmed() {
    let machines = ["one", "two", "three"].map(TestMachine::new);
    for machine in &machines {
        machine.set_max_log_bytes(2_000_000);
    }
    let nodes = start_cluster_on(&machines).await;
    let mut replicas = nodes.each_ref();
    wait_until_settled(&replicas).await;
    replicas.sort_by_cached_key(|node| node.open_shards()[0].replica.leader_term());
    check_backpressure(&replicas, replicas[0], replicas[2]).await;
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_core_notices_stores_of_different_ages() {
    let machine = TestMachine::new("c1");
    let node = start_single_node(&machine).await;
    wait_until_settled(&[&node]).await;
    let is_formed = || machine.stored_membership().stage == MemberStage::Member;
    wait_until("the cluster is formed", is_formed).await;
    let core = node.core().unwrap();
    let shard = first_shard(&node).await;
    let append_at = |revision| {
        let mut command = append_command(&["a"]);
        if let ShardCommand::Append { view_revision, .. } = &mut command {
            *view_revision = revision;
        }
        command
    };
    let session_at = |name: &str, next| Command::ClaimSession {
        client: ClientId::new(name).unwrap(),
        request: SessionRequest {
            cursors: vec![Cursor {
                shard: shard.number,
                next,
                sent: next,
                received: Vec::new(),
                unconfirmed: Vec::new(),
            }],
            ..SessionRequest::new(None, 3_600)
        },
    };

    let revision = core.read(|_| ()).await.unwrap().revision;
    commit(&shard, append_at(revision)).await;
    let end = shard.end_offset();
    core.propose(session_at("current", end)).await.unwrap();
    assert_eq!(find_mismatch(&core, &shard).await.unwrap(), None);

    core.propose(session_at("ahead", end.next())).await.unwrap();
    let found = find_mismatch(&core, &shard).await.unwrap();
    assert_matches!(found, Some(Mismatch::Cursor { .. }));

    commit(&shard, append_at(Revision::new(1 << 40))).await;
    node.shutdown().await;
    let node = machine.start().await;
    let is_noticed = || {
        matches!(
            node.scrub_status().mismatch,
            Some(Mismatch::Revision { .. })
        )
    };
    wait_until("the restarted core notices", is_noticed).await;
    node.shutdown().await;
}

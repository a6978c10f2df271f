//! The message log through the lives of its cores.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_model::ids::{Epoch, NodeId, Offset, Revision, SessionId};
use quorate_model::message_log::{FullDisk, MessageWriter, PublishId, StoredMessage, UnreleasedId};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;

use super::home::{Home, Node, founded, joined, names_in, order, outcome, token_of, until};
use crate::membership::reconciler;
use crate::message_log::Shard;
use crate::metrics::Role;

type TestShard = Shard;

const SHARDS: usize = 2;

fn shards(node: &Node) -> Vec<TestShard> {
    node.inner
        .life()
        .map_or_else(Vec::new, |life| life.shards.all())
}

/// Until every core votes in every shard, and some core leads it.
async fn settled(nodes: &[&Node]) {
    let is_settled = |node: &&Node| {
        let shards = shards(node);
        let is_whole = |shard: &TestShard| {
            let metrics = shard.replica.metrics();
            metrics.voters.len() == nodes.len() && !metrics.is_joint && metrics.leader.is_some()
        };
        shards.len() == SHARDS && shards.iter().all(is_whole)
    };
    until("the shards have all cores", || nodes.iter().all(is_settled)).await;
}

fn keep(topics: &[String]) -> Command {
    let mut messages = MessageWriter::default();
    for (number, topic) in (1..).zip(topics) {
        let id = PublishId {
            unreleased: UnreleasedId {
                session: SessionId::new(1),
                packet: number,
            },
            epoch: Epoch::new(Revision::new(1)),
        };
        messages.add(&StoredMessage {
            id: topic.starts_with("once").then_some(id),
            topic,
            rest: topic.as_bytes(),
        });
    }
    Command::KeepMessages {
        view: Revision::new(5),
        messages: messages.into_bytes(),
    }
}

/// A long text that cannot be packed.
fn noise(seed: u64) -> String {
    let mut state = seed + 1;
    let draw = |_| {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        format!("{:08x}", state >> 32)
    };
    (0..5_000).map(draw).collect()
}

async fn write(shard: &TestShard, topics: &[&str]) {
    let topics: Vec<_> = topics.iter().map(ToString::to_string).collect();
    let replies = shard.replica.propose(vec![keep(&topics)]).await.unwrap();
    assert!(matches!(replies.replies[..], [Reply::Appended { .. }]));
}

/// What this core has from that message on.
fn topics(shard: &TestShard, from: u64) -> Vec<String> {
    let (mut topics, mut next) = (Vec::new(), Offset::new(from));
    while let Some(stretch) = shard.read(next, 1).unwrap() {
        let portion = stretch.pick(Revision::new(5), 1, |topic| topic != "unwanted");
        let portion = portion.unwrap();
        for message in portion.messages() {
            assert_eq!(message.rest, message.topic.as_bytes());
            assert_eq!(message.view, Revision::new(5));
            topics.push(message.topic.to_owned());
        }
        assert!(portion.next > next);
        next = portion.next;
    }
    topics
}

/// A node that wants something knows at least as much as the core that looks for it.
#[tokio::test(flavor = "multi_thread")]
async fn what_a_core_cannot_judge_yet_is_not_passed_over() {
    let node = founded(&Home::new("one")).await;
    until("the shards are open", || shards(&node).len() == SHARDS).await;
    let shard = shards(&node)[0].clone();
    write(&shard, &["a", "b"]).await;
    until("they are there", || {
        shard.read(Offset::new(1), 1).unwrap().is_some()
    })
    .await;
    let stretch = shard.read(Offset::new(0), 1).unwrap().unwrap();
    let next = |known, limit| {
        let portion = stretch.pick(Revision::new(known), limit, |_| true).unwrap();
        (portion.messages().count(), portion.next.get())
    };
    assert_eq!(
        [next(4, 9), next(5, 99), next(5, 1)],
        [(0, 0), (2, 2), (1, 1)]
    );
    node.shutdown().await;
}

async fn agree(nodes: &[&Node], shard: usize, from: u64, expected: &[&str]) {
    until(&format!("all cores have {expected:?}"), || {
        let mut all = nodes.iter().map(|node| topics(&shards(node)[shard], from));
        all.all(|topics| topics == expected)
    })
    .await;
}

fn leader(nodes: &[Node], shard: usize) -> usize {
    let leads = |node: &Node| shards(node)[shard].replica.metrics().role == Role::Leader;
    nodes.iter().position(leads).expect("somebody leads")
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_outlive_the_leader_of_their_shard() {
    let homes = ["one", "two", "three"].map(Home::new);
    let one = founded(&homes[0]).await;
    write(&shards(&one)[0], &["alone"]).await;
    let two = joined(&homes[1], &homes[0], &one).await;
    let three = joined(&homes[2], &homes[0], &one).await;
    let mut nodes = vec![one, two, three];
    settled(&nodes.iter().collect::<Vec<_>>()).await;
    for (node, topic) in nodes.iter().zip(["a", "b", "c"]) {
        write(&shards(node)[0], &[topic, "once", "unwanted"]).await;
    }
    write(&shards(&nodes[0])[1], &["elsewhere"]).await;
    let all = nodes.iter().collect::<Vec<_>>();
    agree(&all, 0, 0, &["alone", "a", "once", "b", "c"]).await;
    agree(&all, 0, 4, &["b", "c"]).await;
    agree(&all, 1, 0, &["elsewhere"]).await;

    let gone = leader(&nodes, 0);
    nodes.remove(gone).shutdown().await;
    write(&shards(&nodes[0])[0], &["without one"]).await;
    nodes.push(homes[gone].start().await);
    let all = nodes.iter().collect::<Vec<_>>();
    settled(&all).await;
    let expected = ["alone", "a", "once", "b", "c", "without one"];
    agree(&all, 0, 0, &expected).await;

    // Who leaves the cluster leaves its shards first, and the others go on.
    let leaver = nodes.remove(0);
    leaver.leave().await.unwrap();
    outcome(&leaver).await.unwrap();
    assert!(shards(&leaver).is_empty());
    let all = nodes.iter().collect::<Vec<_>>();
    settled(&all).await;
    write(&shards(&nodes[0])[0], &["of two"]).await;
    agree(&all, 0, 10, &["without one", "of two"]).await;
    leaver.shutdown().await;
    for node in nodes {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_are_told_that_the_disk_of_a_core_is_nearly_full() {
    let home = Home::new("one");
    let node = founded(&home).await;
    for (free, is_full) in [(99, true), (110, true), (125, false)] {
        home.leave_free(free);
        // Twice as long as until it is looked again.
        let start = Instant::now();
        until("it is told", || {
            let core = node.core().unwrap();
            let is_told = core.read_stale(|state| FullDisk::is_any(state.view()));
            is_told.value == is_full && start.elapsed() > Duration::from_millis(2_100)
        })
        .await;
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_have_different_leaders() {
    let homes = ["one", "two", "three"].map(Home::new);
    let one = founded(&homes[0]).await;
    let two = joined(&homes[1], &homes[0], &one).await;
    let three = joined(&homes[2], &homes[0], &one).await;
    let nodes = [one, two, three];
    settled(&nodes.iter().collect::<Vec<_>>()).await;
    until("the second shard has another leader", || {
        let leaders = [0, 1].map(|shard| shards(&nodes[0])[shard].replica.metrics().leader);
        leaders[0].is_some() && leaders[1].is_some() && leaders[0] != leaders[1]
    })
    .await;
    write(&shards(&nodes[0])[1], &["after that"]).await;
    agree(&nodes.iter().collect::<Vec<_>>(), 1, 0, &["after that"]).await;
    for node in nodes {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_core_that_lost_its_disk_gets_the_messages_again() {
    let homes = ["one", "two", "three"].map(Home::new);
    let one = founded(&homes[0]).await;
    let two = joined(&homes[1], &homes[0], &one).await;
    let three = joined(&homes[2], &homes[0], &one).await;
    settled(&[&one, &two, &three]).await;
    write(&shards(&one)[0], &["a", "b"]).await;
    agree(&[&one, &two, &three], 0, 0, &["a", "b"]).await;
    three.shutdown().await;
    one.force_leave(homes[2].name()).await.unwrap();
    let empty = Home::new("three");
    let three = joined(&empty, &homes[0], &one).await;
    settled(&[&one, &two, &three]).await;
    write(&shards(&three)[0], &["c"]).await;
    agree(&[&one, &two, &three], 0, 0, &["a", "b", "c"]).await;
    for node in [one, two, three] {
        node.shutdown().await;
    }
}

/// It would refuse messages for as long as it is away.
#[tokio::test(flavor = "multi_thread")]
async fn the_disk_of_a_core_that_is_gone_does_not_count() {
    let homes = ["one", "two", "three"].map(Home::new);
    let one = founded(&homes[0]).await;
    let two = joined(&homes[1], &homes[0], &one).await;
    let three = joined(&homes[2], &homes[0], &one).await;
    let is_any = |node: &Node| {
        let core = node.core().unwrap();
        let is_any = core.read_stale(|state| FullDisk::is_any(state.view()));
        is_any.value
    };
    homes[2].leave_free(99);
    until("it is told", || is_any(&one)).await;
    three.shutdown().await;
    until("it is forgotten", || !is_any(&one) && !is_any(&two)).await;
    let three = homes[2].start().await;
    until("it is told again", || is_any(&one)).await;
    for node in [one, two, three] {
        node.shutdown().await;
    }
}

/// The messages would be on one disk alone.
#[tokio::test(flavor = "multi_thread")]
async fn who_leaves_waits_until_a_newcomer_has_the_messages() {
    let homes = ["one", "two", "three"].map(Home::new);
    let one = founded(&homes[0]).await;
    let two = joined(&homes[1], &homes[0], &one).await;
    settled(&[&one, &two]).await;
    let shard = shards(&one)[0].clone();
    for number in 0..200_u64 {
        let topics: Vec<_> = (0..4).map(|it| noise(4 * number + it)).collect();
        shard.replica.propose(vec![keep(&topics)]).await.unwrap();
    }
    let three = founded(&homes[2]).await;
    let token = token_of(&one).await;
    three.join(order(&homes[0], token)).await.unwrap();
    until("it has a vote", || {
        one.core().unwrap().metrics().voters.len() == 3
    })
    .await;
    two.leave().await.unwrap();
    outcome(&two).await.unwrap();
    let has_vote = |shard: &TestShard| {
        let metrics = shard.replica.metrics();
        metrics.voters.len() == 2 && metrics.voters.contains(&three.core().unwrap().node())
    };
    assert!(shards(&one).iter().all(has_vote));
    for node in [one, two, three] {
        node.shutdown().await;
    }
}

/// A core keeps its vote until those who remain can do without it: they could not change that.
#[tokio::test(flavor = "multi_thread")]
async fn who_is_gone_is_not_counted_on_when_another_leaves() {
    let homes = ["one", "two", "three"].map(Home::new);
    let one = founded(&homes[0]).await;
    let two = joined(&homes[1], &homes[0], &one).await;
    let three = joined(&homes[2], &homes[0], &one).await;
    let ids = [&one, &two, &three].map(|node| node.core().unwrap().node());
    let control = Arc::clone(&one.inner.life().unwrap().control);
    let most_answer = |at: &[usize]| {
        let voters = at.iter().map(|at| ids[*at]).collect();
        let control = &control;
        async move { reconciler::most_answer(control, &voters).await }
    };
    assert!(most_answer(&[1, 2]).await);
    two.shutdown().await;
    assert!(!most_answer(&[1, 2]).await);
    assert!(!most_answer(&[0, 1]).await);
    assert!(most_answer(&[0, 1, 2]).await && most_answer(&[0]).await);
    drop(control);
    one.shutdown().await;
    three.shutdown().await;
}

/// Its disk is the only one that has the messages. The others could not go on without it.
#[tokio::test(flavor = "multi_thread")]
async fn who_alone_has_the_messages_is_not_forced_out() {
    let homes = ["one", "two", "three"].map(Home::new);
    let one = founded(&homes[0]).await;
    let mut nodes = Vec::new();
    for (home, voters) in homes[1..].iter().zip(2..) {
        let node = founded(home).await;
        home.hold_shards(true);
        let token = token_of(&one).await;
        node.join(order(&homes[0], token)).await.unwrap();
        nodes.push(node);
        // Until the change has come to its end, the former voters have to agree as well.
        let has_all = |node: &Node| {
            node.core().is_some_and(|core| {
                let metrics = core.metrics();
                metrics.voters.len() == voters && !metrics.is_joint
            })
        };
        until("it has a vote, and all know it", || {
            has_all(&one) && nodes.iter().all(has_all)
        })
        .await;
    }
    one.shutdown().await;
    until("the others have a leader", || {
        let leader = nodes[0].core().unwrap().metrics().leader;
        leader.is_some_and(|leader| nodes.iter().any(|it| it.core().unwrap().node() == leader))
    })
    .await;
    let refused = nodes[0].force_leave(homes[0].name()).await.unwrap_err();
    assert!(refused.to_string().contains("shards [0, 1]"), "{refused}");
    let members = names_in(&nodes[0]);
    assert!(members.contains(&homes[0].name()), "{members:?}");
    homes.iter().for_each(|home| home.hold_shards(false));

    // With it, they go on.
    let one = homes[0].start().await;
    settled(&[&one, &nodes[0], &nodes[1]]).await;
    for node in nodes.into_iter().chain([one]) {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_cut_where_nobody_needs_it() {
    let homes = ["one", "two"].map(Home::new);
    let one = founded(&homes[0]).await;
    until("the shards are open", || shards(&one).len() == SHARDS).await;
    let shard = shards(&one)[0].clone();
    for number in 0..100_u64 {
        let topics: Vec<_> = (0..4).map(|it| noise(4 * number + it)).collect();
        shard.replica.propose(vec![keep(&topics)]).await.unwrap();
    }
    let free = Command::FreeMessages {
        before: Offset::new(390),
        gone: vec![NodeId::new(7)],
        ended: Vec::new(),
    };
    shard.replica.propose(vec![free]).await.unwrap();
    until("the log is cut", || {
        let metrics = shard.replica.metrics();
        metrics.purged.is_some_and(|purged| purged.get() > 50)
    })
    .await;
    assert!(shard.replica.metrics().purged < shard.replica.metrics().applied);
    assert_eq!(topics(&shard, 390).len(), 10);

    // Who comes now gets what is needed, and no more.
    let two = joined(&homes[1], &homes[0], &one).await;
    settled(&[&one, &two]).await;
    let theirs = shards(&two)[0].clone();
    until("it has caught up", || topics(&theirs, 390).len() == 10).await;
    until("they agree", || shard.digests() == theirs.digests()).await;
    two.shutdown().await;

    let two = homes[1].start().await;
    until("it is back", || {
        let again = shards(&two);
        again.len() == SHARDS && topics(&again[0], 390).len() == 10
    })
    .await;

    two.shutdown().await;
    one.shutdown().await;
}

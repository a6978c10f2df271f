//! What clients see when nodes do not reach each other.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate_model::retained::QoS;
use quorate_mqtt::reason::ReasonCode;

use super::faults::{under_traffic, wait_fenced};
use super::fixture::{Tiers, client};
use super::link::Link;
use crate::client::message;
use crate::support::wait::{holds_for, until};

/// Two replicants reach the cores and not each other: one carries what they have for each other.
pub(crate) fn a_link_breaks(home: &Path) {
    let mut tiers = Tiers::start(home, 3, 1);
    let mut ends = [
        tiers.new_replicant(home, "east"),
        tiers.new_replicant(home, "west"),
    ];
    let links = ends.each_ref().map(|end| Link::to(end.node.transport_port));
    for (from, to) in [(0, 1), (1, 0)] {
        let (name, link) = (ends[to].node.name.clone(), links[to].address);
        let dial = format!("transport.dial.\"{name}\"={link}");
        ends[from].node.sets.push(dial);
    }
    for end in ends {
        tiers.add(end);
    }
    // Each to one end: whether datagrams get there, and whether answers come back.
    let both_ways = [(false, false), (false, false)];
    let one_way = [(true, false), (false, true)];
    for cut in [both_ways, one_way] {
        let waits = under_traffic(&mut tiers, &[0, 1, 2], |tiers| {
            for (link, (there, back)) in links.iter().zip(cut) {
                link.let_pass(there, back);
            }
            for (from, to) in [(1, 2), (2, 1)] {
                let mut subscriber = client(tiers.address(to), "listener");
                subscriber.subscribe_to("across", QoS::AtLeastOnce);
                let mut publisher = client(tiers.address(from), "speaker");
                publisher.publish(&message("across", QoS::AtLeastOnce, b"!"));
                assert_eq!(subscriber.receive().publish().payload, b"!");
            }
            until("a core carries the messages", || {
                let detours = detours(tiers);
                (detours > 0).then_some(()).ok_or("none".to_owned())
            });
            for link in &links {
                link.let_pass(true, true);
            }
        });
        println!("a link was cut ({cut:?}): {waits:?}");
        // So that there is something to cut.
        until("the direct way is found again", || {
            let detours = detours(&tiers);
            (detours == 0).then_some(()).ok_or(detours.to_string())
        });
    }
}

fn detours(tiers: &Tiers) -> u64 {
    let replicants = tiers.replicants.iter();
    replicants
        .map(|it| it.node.metric("quorate_relayed_peers"))
        .sum()
}

/// Without cores a node keeps its clients, for no other node would be better. When it reaches
/// nobody else either, it sends them away.
pub(crate) fn all_cores_are_gone(home: &Path) {
    let mut tiers = Tiers::start(home, 3, 0);
    for name in ["north", "south", "lonely"] {
        let mut replicant = tiers.new_replicant(home, name);
        let grace = "cluster.isolation_grace=1s".to_owned();
        replicant.node.sets.push(grace);
        tiers.add(replicant);
    }
    let mut stays = client(tiers.address(2), "stays");
    for core in &mut tiers.cores.nodes {
        core.kill();
    }
    wait_fenced(&tiers);
    holds_for(Duration::from_secs(4), || stays.expect_silence());
    for other in &mut tiers.replicants[..2] {
        other.node.kill();
    }
    stays.expect_end(ReasonCode::UseAnotherServer);
    // That its client has gone, no core can be told any more.
    assert!(tiers.replicants[2].node.terminate().success());
}

/// It was told to go on, whatever the others think of it.
pub(crate) fn a_node_serves_on(home: &Path) {
    let mut tiers = Tiers::start(home, 1, 0);
    let mut replicant = tiers.new_replicant(home, "rep1");
    let serves = "cluster.isolation=serve".to_owned();
    replicant.node.sets.push(serves);
    tiers.add(replicant);
    let [mut listener, mut speaker] =
        ["listener", "speaker"].map(|id| client(tiers.address(0), id));
    listener.subscribe_to("news", QoS::AtLeastOnce);
    tiers.cores.nodes[0].kill();
    until("the lease expires", || {
        let ready = tiers.replicants[0].node.metric("quorate_replicant_ready");
        (ready == 0).then_some(()).ok_or("it is valid".to_owned())
    });
    holds_for(Duration::from_secs(1), || {
        speaker.publish(&message("news", QoS::AtLeastOnce, b"still there"));
        listener.take_message("news", b"still there");
    });
}

#[derive(PartialEq)]
pub(crate) enum Partition {
    FromAllNodes,
    FromCores,
}

/// A partitioned replicant fences itself before other nodes take over its clients, and then
/// redirects them. It does so even if it still reaches other replicants, since those can serve.
pub(crate) fn a_node_is_cut_off(home: &Path, partition: Partition) {
    let mut tiers = Tiers::start(home, 1, 1);
    let mut lonely = tiers.new_replicant(home, "lonely");
    let [core, other] = [&tiers.cores.nodes[0], &tiers.replicants[0].node];
    let links = [&lonely.node, core, other].map(|node| Link::to(node.transport_port));
    let sets = [
        format!("transport.advertise={}", links[0].address),
        format!("transport.dial.\"{}\"={}", core.name, links[1].address),
        format!("transport.dial.\"{}\"={}", other.name, links[2].address),
        "cluster.isolation_grace=1s".to_owned(),
    ];
    lonely.node.sets.extend(sets);
    tiers.add(lonely);
    let [mut stays, mut moves] = ["stays", "moves"].map(|id| client(tiers.address(1), id));
    let start = Instant::now();
    links[..2]
        .iter()
        .for_each(|link| link.let_pass(false, false));
    let reaches_replicant = partition == Partition::FromCores;
    links[2].let_pass(reaches_replicant, reaches_replicant);
    let mut moved = client(tiers.address(0), "moves");
    moved.subscribe_to("news", QoS::AtLeastOnce);
    println!(
        "a client of a node that is cut off moved within {:?}",
        start.elapsed()
    );
    until("it is fenced", || {
        let ready = tiers.replicants[1].node.metric("quorate_replicant_ready");
        (ready == 0).then_some(()).ok_or("it serves".to_owned())
    });
    let took = start.elapsed();
    println!("it was fenced after {took:?}");
    stays.expect_end(ReasonCode::UseAnotherServer);
    moves.expect_end(ReasonCode::UseAnotherServer);
    println!("and sent its clients away after {:?}", start.elapsed());
    links.iter().for_each(|link| link.let_pass(true, true));
    tiers.replicants[1].wait_ready();
    // The client is where it has gone.
    let mut back = client(tiers.address(1), "stays");
    back.publish(&message("news", QoS::AtLeastOnce, b"healed"));
    assert_eq!(moved.receive().publish().payload, b"healed");
}

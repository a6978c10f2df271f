//! Whatever fails, a persistent session resumes and receives every acknowledged message in order,
//! and QoS 2 messages exactly once.

use quorate_model::retained::QoS;
use quorate_sim::engine::fault::FaultKind;
use quorate_sim::scenarios::full_cluster::plan::FullClusterPlan;

use super::publish_numbers;
use crate::script::{
    Script, Traffic, cluster, persistent, publisher, run, run_with_traffic, subscriber,
};

/// Runs `fault` in the middle of a stream of messages from the second replicant to the first, and
/// lets the stream continue afterwards.
fn check_session(mut plan: FullClusterPlan, fault: impl FnOnce(&Script)) -> Traffic {
    plan.clients = vec![
        persistent(subscriber(1, plan.cores + 1, "t/#", QoS::ExactlyOnce)),
        persistent(publisher(2, plan.cores + 2, "t/0", 30)),
    ];
    let traffic = run_with_traffic(plan, |sim| {
        wait_for_messages(sim);
        fault(sim);
        wait_for_messages(sim);
    });
    traffic.assert_checked("acknowledged delivery", 20);
    traffic
}

#[track_caller]
fn wait_for_messages(sim: &Script) {
    let count = sim.count("acknowledged") + 10;
    sim.wait_until("messages flow", || sim.count("acknowledged") >= count);
}

/// Kills a replicant, which stays down, and waits until its client has moved to the other one.
fn fail_over(sim: &Script, replicant: u64) {
    let connections = sim.count("connections");
    sim.kill(&[replicant]);
    sim.wait_until("the client has moved", || {
        sim.count("connections") > connections
    });
}

#[test]
fn sessions_survive_a_crash_of_the_subscriber_node() {
    let traffic = check_session(cluster(1, 2), |sim| fail_over(sim, 2));
    traffic.assert_checked("session persistence", 1);
}

#[test]
fn sessions_survive_a_crash_of_the_publisher_node() {
    let traffic = check_session(cluster(1, 2), |sim| {
        // Messages are stored, but the node does not learn of it, so the client retransmits them.
        let partition = sim.inject(FaultKind::DropInbound { node: 3 });
        sim.sleep(200);
        fail_over(sim, 3);
        sim.heal(partition);
    });
    let mut messages = traffic.history.messages.values();
    assert!(messages.any(|sent| sent.message.qos == 2 && sent.retransmitted_at.is_some()));
}

/// One of the three cores leads the shard.
#[test]
fn sessions_survive_a_core_crash() {
    check_session(cluster(3, 2), |sim| {
        for core in 1..=3 {
            sim.restart(&[core]);
            wait_for_messages(sim);
        }
    });
}

#[test]
fn sessions_survive_quorum_loss() {
    check_session(cluster(3, 2), |sim| {
        let crash = sim.kill(&[1, 2]);
        sim.sleep(1_000);
        sim.heal(crash);
    });
}

#[test]
fn sessions_survive_a_power_loss_on_all_nodes() {
    let mut plan = cluster(3, 2);
    plan.max_sync_ms = 8;
    let traffic = check_session(plan, |sim| {
        let power_loss = sim.inject(FaultKind::PowerLoss((1..=5).collect()));
        sim.heal(power_loss);
    });
    traffic.assert_checked("session persistence", 2);
}

/// Two more cores join as the traffic starts, and take over some replicas of the shards.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn invariants_hold_while_shards_move() {
    let mut plan = cluster(5, 2);
    plan.late_cores = 2;
    plan.shards = 3;
    check_session(plan, |sim| {
        sim.wait_until("the new cores have replicas", || {
            [4, 5].into_iter().all(|core| {
                let node = sim.machine(core).core_node();
                node.is_some_and(|node| !node.shards().is_empty())
            })
        });
        sim.restart(&[2]);
    });
}

/// The client moves while its node is paused. The node then resumes with its outdated session.
#[test]
fn sessions_survive_a_paused_replicant() {
    const COUNT: u16 = 10;
    run(cluster(1, 2), |sim| {
        let mut publisher = sim.connect(3, "publisher");
        let mut old_connection = sim.connect_persistent(2, "subscriber");
        old_connection.subscribe_to("#", QoS::AtLeastOnce);
        publish_numbers(&mut publisher, "before", COUNT);
        old_connection.expect_message("before", &1_u16.to_be_bytes());
        let pause = sim.pause(2);
        publish_numbers(&mut publisher, "during", COUNT);
        let mut subscriber = sim.connect_persistent(3, "subscriber");
        sim.heal(pause);
        old_connection.close_reason();
        sim.wait_healthy();
        publish_numbers(&mut publisher, "after", COUNT);
        for topic in ["before", "during", "after"] {
            for number in 1..=COUNT {
                subscriber.expect_and_ack(topic, &number.to_be_bytes());
            }
        }
        subscriber.expect_nothing_pending();
    });
}

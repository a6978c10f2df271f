//! Network partitions: relaying between replicants, and what clients see when their node loses
//! contact with the cores.
//!
//! To *redirect* a client is to disconnect it with the reason code Use Another Server.

use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::reason::ReasonCode;
use quorate_sim::engine::fault::FaultKind;
use quorate_sim::scenarios::full_cluster::plan::FullClusterPlan;
use quorate_test_support::client::message;

use super::{UNAFFECTED_MS, qos1, with_clean_traffic};
use crate::script::{cluster, run, run_with_traffic};

fn with_short_grace(mut plan: FullClusterPlan) -> FullClusterPlan {
    plan.isolation_grace = Some(Duration::from_secs(1));
    plan
}

#[test]
fn core_relays_messages_between_partitioned_replicants() {
    let partitions = [
        FaultKind::Partition(vec![(2, 3)]),
        FaultKind::PartitionOneWay(vec![(2, 3)]),
    ];
    let plan = with_clean_traffic(cluster(1, 2), &[2, 3]);
    let traffic = run_with_traffic(plan, |sim| {
        let mut east = sim.subscribed(2, "east", "east");
        let mut west = sim.subscribed(3, "west", "west");
        let mut exchange_messages = || {
            east.publish(&qos1("west", b"!"));
            west.expect_and_ack("west", b"!");
            west.publish(&qos1("east", b"!"));
            east.expect_and_ack("east", b"!");
        };
        for kind in partitions {
            let partition = sim.inject(kind);
            exchange_messages();
            sim.heal(partition);
            sim.sleep(6_000);
            // The replicants have returned to the direct path, so they do not miss the core.
            let pause = sim.pause(1);
            sim.within(UNAFFECTED_MS, &mut exchange_messages);
            sim.heal(pause);
        }
    });
    traffic.assert_undisturbed();
}

#[test]
fn link_leaves_its_relay_once_the_direct_route_works() {
    run(cluster(1, 2), |sim| {
        let mut publisher = sim.connect(2, "publisher");
        let mut subscriber = sim.subscribed(3, "subscriber", "t");
        let mut deliver = |payload: &[u8]| {
            publisher.publish(&qos1("t", payload));
            subscriber.expect_and_ack("t", payload);
        };
        deliver(b"direct");
        let partition = sim.inject(FaultKind::Partition(vec![(2, 3)]));
        deliver(b"relayed");
        sim.heal(partition);
        // Long enough for QUIC to reconnect.
        sim.sleep(1_300);
        sim.pause(1);
        sim.within(UNAFFECTED_MS, || deliver(b"direct again"));
    });
}

/// With all cores down, a replicant keeps its clients, because no other node could serve them
/// better. Once it cannot reach any other replicant either, it redirects them.
#[test]
fn replicant_redirects_clients_only_when_fully_isolated() {
    run(with_short_grace(cluster(1, 3)), |sim| {
        let mut client = sim.connect(4, "client");
        sim.kill(&[1]);
        sim.wait_until("the node is fenced", || !sim.machine(4).is_serving());
        sim.sleep(4_000);
        client.expect_nothing_pending();
        sim.kill(&[2, 3]);
        client.expect_disconnect(ReasonCode::UseAnotherServer);
    });
}

/// Machine 3 fences itself before machine 2 takes over one of its clients, and then redirects its
/// clients. It does so even if it still reaches machine 2, which can serve them.
fn check_fencing(partition: FaultKind) {
    run(with_short_grace(cluster(1, 2)), |sim| {
        let mut client = sim.connect(3, "stays");
        let mut old_connection = sim.connect(3, "moves");
        let partition = sim.inject(partition);
        let mut new_connection = sim.connect(2, "moves");
        assert!(!sim.machine(3).is_serving());
        new_connection.subscribe_to("news", QoS::AtLeastOnce);
        client.expect_disconnect(ReasonCode::UseAnotherServer);
        old_connection.expect_disconnect(ReasonCode::UseAnotherServer);

        sim.heal(partition);
        sim.wait_healthy();
        sim.connect(3, "stays").publish(&qos1("news", b"healed"));
        new_connection.expect_message("news", b"healed");
    });
}

#[test]
fn isolated_replicant_is_fenced_and_redirects_its_clients() {
    check_fencing(FaultKind::Isolate(vec![3]));
}

#[test]
fn replicant_cut_off_from_cores_is_fenced_and_redirects_its_clients() {
    check_fencing(FaultKind::Partition(vec![(1, 3)]));
}

#[test]
fn last_node_with_both_roles_keeps_its_clients_and_delivers_qos_0() {
    let mut plan = with_short_grace(cluster(3, 0));
    plan.cores_serve = true;
    run(plan, |sim| {
        let mut client = sim.subscribed(1, "client", "t");
        sim.kill(&[2, 3]);
        // Outlasts the lease and the grace period.
        for _ in 0..85 {
            client.publish(&message("t", QoS::AtMostOnce, b"flows"));
            sim.within(UNAFFECTED_MS, || client.expect_message("t", b"flows"));
            sim.sleep(100);
        }
        assert!(!sim.machine(1).is_serving());
    });
}

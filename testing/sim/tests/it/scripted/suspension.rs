//! A silent node is suspended within the availability limit, and loses nothing if it returns soon.

use quorate_model::ids::Revision;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Publish};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use quorate_sim::engine::fault::FaultKind;
use quorate_test_support::client::{message, to_packet_id};

use super::ownership::connect_with_will;
use super::{UNAFFECTED_MS, publish_numbers, qos1, send_numbers};
use crate::script::{Script, cluster, run};

const FAILOVER_MS: u64 = 2_000;

/// Injects each kind of failure into the node that `choose` returns with a healthy one.
fn assert_fails_over(sim: &Script, choose: impl Fn() -> (u64, u64)) {
    let faults: [fn(u64) -> FaultKind; 4] = [
        |node| FaultKind::Kill(vec![node]),
        |node| FaultKind::Pause(vec![node]),
        |node| FaultKind::Isolate(vec![node]),
        |node| FaultKind::DropInbound { node },
    ];
    for (index, fault) in faults.into_iter().enumerate() {
        let (victim, survivor) = choose();
        let id = format!("device/{index}");
        let _old_connection = sim.connect_persistent(victim, &id);
        let fault = sim.inject(fault(victim));
        sim.within(FAILOVER_MS, || {
            let mut device = sim.connect_persistent(survivor, &id);
            device.subscribe_to(&id, QoS::AtLeastOnce);
        });
        assert!(sim.member_seen_by(survivor, victim).is_suspended);
        sim.heal(fault);
        sim.wait_healthy();
    }
}

#[test]
fn client_of_a_failed_replicant_is_back_within_two_seconds() {
    run(cluster(3, 2), |sim| assert_fails_over(sim, || (4, 5)));
}

#[test]
fn client_of_a_failed_leader_is_back_within_two_seconds() {
    let mut plan = cluster(3, 0);
    plan.cores_serve = true;
    run(plan, |sim| {
        assert_fails_over(sim, || {
            let leader = sim.leader();
            (leader, leader % 3 + 1)
        });
    });
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn core_with_a_slow_disk_holds_up_subscriptions_for_at_most_two_seconds() {
    let mut plan = cluster(3, 0);
    plan.cores_serve = true;
    run(plan, |sim| {
        let leader = sim.leader();
        let node = leader % 3 + 1;
        let mut client = sim.connect(leader, "client");
        sim.inject(FaultKind::SlowDisk {
            node,
            max_ms: 9_000,
        });
        for index in 0..40 {
            sim.sleep(300);
            let filter = format!("t/{index}");
            sim.within(FAILOVER_MS, || {
                client.subscribe_to(&filter, QoS::AtLeastOnce);
            });
        }
        assert!(sim.member_seen_by(leader, node).is_up);
    });
}

#[test]
fn paused_node_loses_only_the_clients_that_have_moved() {
    run(cluster(1, 2), |sim| {
        let mut watcher = sim.subscribed(2, "watcher", "will/#");
        let with_will = |id| connect_with_will(sim, 3, Connect::new(Version::V5, id));
        let mut stays = with_will("will/stays");
        stays.subscribe_to("down", QoS::AtLeastOnce);
        let mut old_connection = with_will("will/moves");
        let pause = sim.pause(3);

        let mut moved = sim.subscribed(2, "will/moves", "up");
        watcher.expect_and_ack("will/moves", b"gone");
        moved.publish(&qos1("down", b"hint"));
        // The paused node does not know of the subscription yet, nor of the takeover.
        send_numbers(&mut stays, "up", 1);
        send_numbers(&mut old_connection, "up", 2);
        sim.sleep(1_500);
        sim.heal(pause);

        old_connection.expect_disconnect(ReasonCode::SessionTakenOver);
        moved.expect_and_ack("up", &1_u16.to_be_bytes());
        // The message and the PUBACK, in either order.
        assert_ne!(
            stays.receive().packet().name(),
            stays.receive().packet().name()
        );
        sim.sleep(10_000);
        for client in [&mut stays, &mut moved, &mut watcher] {
            client.expect_nothing_pending();
        }
    });
}

#[test]
fn late_retained_message_of_a_suspended_node_does_not_replace_a_newer_one() {
    run(cluster(1, 2), |sim| {
        let status = |payload| Publish {
            retain: true,
            packet_id: Some(to_packet_id(1)),
            ..qos1("status", payload)
        };
        for has_left in [false, true] {
            let mut old_connection = sim.connect(3, "device");
            let partition = sim.inject(FaultKind::Isolate(vec![3]));
            old_connection.send_publish(&status(b"old"));
            let mut device = sim.connect(2, "device");
            device.publish(&status(b"new"));
            if has_left {
                drop(device);
                sim.sleep(200);
            }
            sim.heal(partition);
            sim.wait_healthy();
            sim.subscribed(2, "reader", "status")
                .expect_and_ack("status", b"new");
        }
    });
}

#[test]
fn groups_do_not_wait_for_the_members_on_a_failed_leader() {
    let mut plan = cluster(3, 0);
    plan.cores_serve = true;
    run(plan, |sim| {
        // One of the cores leads the shard.
        for victim in 1..=3 {
            let survivor = victim % 3 + 1;
            let topic = format!("jobs/{victim}");
            let filter = format!("$share/g/{topic}");
            let _lost = sim.subscribed(victim, &format!("lost/{victim}"), &filter);
            let mut member = sim.subscribed(survivor, &format!("member/{victim}"), &filter);
            let mut producer = sim.connect(survivor, &format!("producer/{victim}"));
            let kill = sim.inject(FaultKind::Kill(vec![victim]));
            sim.within(FAILOVER_MS, || {
                publish_numbers(&mut producer, &topic, 10);
                for _ in 0..10 {
                    member.receive_and_ack();
                }
            });
            sim.heal(kill);
            sim.wait_healthy();
        }
    });
}

#[test]
fn groups_do_not_wait_for_a_suspended_member() {
    run(cluster(1, 2), |sim| {
        let _lost = sim.subscribed(3, "lost", "$share/g/jobs");
        let mut member = sim.subscribed(2, "member", "$share/g/jobs");
        let mut producer = sim.connect(2, "producer");
        sim.kill(&[3]);
        sim.within(FAILOVER_MS, || {
            publish_numbers(&mut producer, "jobs", 10);
            for _ in 0..10 {
                member.receive_and_ack();
            }
        });
        sim.wait_until("the node is suspended", || {
            sim.member_seen_by(2, 3).is_suspended
        });
        for _ in 0..4 {
            producer.send_publish(&message("jobs", QoS::AtMostOnce, b""));
            sim.within(UNAFFECTED_MS, || member.receive());
        }
    });
}

#[test]
fn leases_are_renewed_while_every_disk_hangs() {
    run(cluster(3, 1), |sim| {
        let mut publisher = sim.connect(4, "publisher");
        let leader = sim.leader();
        for node in 1..=3 {
            sim.inject(FaultKind::SlowDisk {
                node,
                max_ms: 60_000,
            });
        }
        sim.kill(&[leader]);
        for _ in 0..40 {
            sim.within(UNAFFECTED_MS, || {
                publisher.publish_for_reason(&qos1("t", b""))
            });
            sim.sleep(200);
        }
    });
}

#[test]
fn node_that_reaches_only_the_leader_is_suspended() {
    run(cluster(3, 1), |sim| {
        let leader = sim.leader();
        let followers = (1..=3).filter(|core| *core != leader);
        let partition = sim.inject(FaultKind::Partition(
            followers.map(|core| (core, 4)).collect(),
        ));
        sim.wait_until("it is suspended", || {
            sim.member_seen_by(leader, 4).is_suspended
        });
        sim.heal(partition);
        sim.wait_healthy();
    });
}

#[test]
fn paused_node_delivers_the_last_message_of_a_client_that_has_left() {
    run(cluster(1, 2), |sim| {
        let mut watcher = sim.subscribed(2, "watcher", "status");
        let mut device = sim.connect(3, "device");
        let pause = sim.pause(3);
        send_numbers(&mut device, "status", 1);
        device.send_disconnect();
        sim.sleep(3_000);
        sim.heal(pause);
        watcher.expect_and_ack("status", &1_u16.to_be_bytes());
    });
}

/// A suspension would let a takeover publish a will whose DISCONNECT has yet to be committed.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn healthy_replicant_is_not_suspended_when_an_outage_of_the_cores_ends() {
    run(cluster(3, 2), |sim| {
        let outages = [
            FaultKind::Partition(vec![(1, 2), (1, 3), (2, 3)]),
            FaultKind::Kill(vec![1, 2, 3]),
            FaultKind::Pause(vec![1, 2]),
        ];
        let before = lease_ids(sim);
        for outage in outages {
            let fault = sim.inject(outage.clone());
            sim.sleep(5_000);
            sim.heal(fault);
            sim.wait_healthy();
            sim.sleep(3_000);
            assert_eq!(lease_ids(sim), before, "{outage:?}");
        }
    });
}

/// A replicant needs a new lease after each suspension.
fn lease_ids(sim: &Script) -> Vec<Revision> {
    let mut ids = Vec::new();
    sim.node(4).view(|view| {
        let replicants = view.members().filter(|member| member.roles.is_replicant());
        ids.extend(replicants.map(|member| member.lease.id));
    });
    ids
}

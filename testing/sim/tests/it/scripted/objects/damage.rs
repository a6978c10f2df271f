//! Entries and snapshot points of the message log are damaged on some replicas, or on all.

use std::ops::RangeInclusive;

use quorate_core::{CoreNode, DiscardError, DiscardMode, DropCause, Unrepaired};
use quorate_model::object::ObjectKind;
use quorate_model::retained::QoS;
use quorate_raft_store::Tree;
use quorate_sim::scenarios::full_cluster::plan::FullClusterPlan;
use quorate_test_support::client::Client;

use super::{create, spec, stats, subscribed};
use crate::script::{Script, cluster, run};
use crate::scripted::qos1;

const CORES: [u64; 3] = [1, 2, 3];
const REPLICANT: u64 = 4;
const SESSIONS: u8 = 0;
const OBJECTS: u8 = 1;
const MESSAGES: RangeInclusive<u8> = 1..=12;

/// Takes a snapshot point after every few entries.
fn plan() -> FullClusterPlan {
    let mut plan = cluster(3, 1);
    plan.snapshots.min_log_bytes = 20_000;
    plan
}

fn payload(number: u8) -> Vec<u8> {
    format!("<message {number}>").into_bytes()
}

fn core(sim: &Script, machine: u64) -> CoreNode {
    sim.machine(machine).core_node().unwrap()
}

fn leave_session(sim: &Script, id: &str, filter: &str) {
    let mut client = sim.connect_persistent(REPLICANT, id);
    client.subscribe_to(filter, QoS::AtLeastOnce);
    client.disconnect();
}

fn publish(sim: &Script, topic: &str, numbers: RangeInclusive<u8>) {
    let mut publisher = sim.connect(REPLICANT, "publisher");
    for number in numbers {
        publisher.publish(&qos1(topic, &payload(number)));
    }
    publisher.disconnect();
    sim.sleep(500);
}

#[track_caller]
fn expect(client: &mut Client, topic: &str, numbers: RangeInclusive<u8>) {
    for number in numbers {
        client.expect_and_ack(topic, &payload(number));
    }
}

fn damage(sim: &Script, machine: u64, number: u8) {
    let payload = payload(number);
    for shard in [SESSIONS, OBJECTS] {
        let disk = sim.machine(machine).storage.shard(shard).unwrap();
        for (key, value) in disk.durable(Tree::Log) {
            if let Some(position) = value.windows(payload.len()).position(|at| at == payload) {
                disk.damage(Tree::Log, &key, position);
            }
        }
    }
    assert!(sim.machine(machine).storage.has_damaged_entries());
}

fn restart_all(sim: &Script) {
    sim.restart(&[1, 2, 3, REPLICANT]);
}

fn wait_until_intact(sim: &Script) {
    for machine in CORES {
        core(sim, machine).start_scrub();
        sim.wait_until("the damage is gone", || {
            !sim.machine(machine).storage.has_damaged_entries()
        });
    }
}

fn unrepaired(sim: &Script, shard: u8) -> Unrepaired {
    core(sim, 1).start_scrub();
    let found = || core(sim, 1).scrub_status().unrepaired.remove(&shard);
    sim.wait_until("the damage is reported", || found().is_some());
    found().unwrap()
}

/// Asks the cores until the shard's leader responds.
fn discard(sim: &Script, shard: u8) -> Result<u64, DiscardError> {
    let lost = unrepaired(sim, shard);
    for machine in CORES.into_iter().cycle().take(100) {
        let Some(core) = sim.machine(machine).core_node() else {
            continue;
        };
        let entries = lost.entries.clone();
        let call = async move {
            core.discard_lost(shard, &entries, DiscardMode::Discard)
                .await
        };
        match sim.block_on(machine, call) {
            Err(DiscardError::NotLeader) => sim.sleep(100),
            result => return result.map(|lost| lost.count),
        }
    }
    panic!("the shard has no leader");
}

/// No core can start its replica, because each lacks some of the newest entries.
#[test]
fn cores_repair_each_other_from_the_only_copy_of_each_entry() {
    run(plan(), |sim| {
        leave_session(sim, "device", "s/#");
        create(sim, "s", spec(ObjectKind::Stream, "s"));
        publish(sim, "s/a", MESSAGES);
        for number in MESSAGES {
            for machine in CORES
                .into_iter()
                .filter(|core| core % 3 != u64::from(number % 3))
            {
                damage(sim, machine, number);
            }
        }
        restart_all(sim);
        expect(
            &mut sim.connect_persistent(REPLICANT, "device"),
            "s/a",
            MESSAGES,
        );
        expect(
            &mut subscribed(sim, REPLICANT, "reader", "$stream/s@earliest"),
            "s/a",
            MESSAGES,
        );
        wait_until_intact(sim);
    });
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn damaged_snapshot_points_are_computed_again() {
    run(plan(), |sim| {
        leave_session(sim, "device", "s/#");
        publish(sim, "s/a", MESSAGES);
        let disk = sim.machine(1).storage.shard(SESSIONS).unwrap();
        let intact = disk.durable(Tree::Points);
        for key in intact.keys().filter(|key| key[..8] != [0; 8]) {
            disk.damage(Tree::Points, key, 20);
        }
        assert_ne!(disk.durable(Tree::Points), intact);
        sim.wait_until("the scrub has rewritten them", || {
            disk.durable(Tree::Points) == intact
        });
    });
}

#[test]
fn entry_is_not_discarded_while_a_replica_may_have_it() {
    run(plan(), |sim| {
        leave_session(sim, "device", "s/#");
        publish(sim, "s/a", MESSAGES);
        restart_all(sim);
        let crash = sim.kill(&[3]);
        damage(sim, 1, 3);
        damage(sim, 2, 3);
        assert_eq!(unrepaired(sim, SESSIONS).awaited.len(), 1);
        let refused = discard(sim, SESSIONS);
        assert!(
            matches!(refused, Err(DiscardError::Silent(_))),
            "{refused:?}"
        );
        sim.heal(crash);
        expect(
            &mut sim.connect_persistent(REPLICANT, "device"),
            "s/a",
            MESSAGES,
        );
    });
}

/// Core 3 has never received the entry, and can catch up only once it has been discarded.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn discarding_a_lost_entry_costs_only_its_messages() {
    run(plan(), |sim| {
        leave_session(sim, "device", "s/#");
        leave_session(sim, "bystander", "t/#");
        let stream = create(sim, "s", spec(ObjectKind::Stream, "s"));
        let queue = create(sim, "q", spec(ObjectKind::Queue, "s"));
        let crash = sim.kill(&[3]);
        publish(sim, "s/a", MESSAGES);
        publish(sim, "t/a", 21..=22);
        damage(sim, 1, 3);
        damage(sim, 2, 3);
        let restart = sim.kill(&[1, 2, REPLICANT]);
        sim.heal(restart);
        sim.heal(crash);
        sim.wait_healthy();

        let mut consumers = [
            sim.connect_persistent(REPLICANT, "device"),
            subscribed(sim, REPLICANT, "reader", "$stream/s@earliest"),
            subscribed(sim, REPLICANT, "worker", "$queue/q"),
        ];
        for consumer in &mut consumers {
            expect(consumer, "s/a", 1..=2);
        }
        expect(
            &mut sim.connect_persistent(REPLICANT, "bystander"),
            "t/a",
            21..=22,
        );
        sim.sleep(1_000);
        consumers
            .iter_mut()
            .for_each(Client::expect_nothing_pending);

        let end = stats(sim, stream).next_offset;
        for shard in [SESSIONS, OBJECTS] {
            assert_eq!(discard(sim, shard).unwrap(), 1);
        }
        for consumer in &mut consumers {
            expect(consumer, "s/a", 4..=12);
        }
        assert_eq!(stats(sim, stream).next_offset, end);
        assert_eq!([stream, queue].map(|id| stats(sim, id).dropped), [1, 1]);
        let dropped = CORES.map(|machine| core(sim, machine).dropped_messages_for(DropCause::Lost));
        assert_eq!(dropped.iter().sum::<u64>(), 1);
        wait_until_intact(sim);
        sim.kill(&[2]);
        publish(sim, "s/a", 13..=13);
        let mut reader = subscribed(sim, REPLICANT, "late", "$stream/s@earliest");
        expect(&mut reader, "s/a", 1..=2);
        expect(&mut reader, "s/a", 4..=13);
    });
}

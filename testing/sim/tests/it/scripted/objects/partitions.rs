//! Objects on several shards, and changes in the number of their partitions.

use quorate_model::object::{Catalog, Overflow, Phase};
use quorate_mqtt::packet::Publish;
use quorate_test_support::client::{message, to_packet_id};

use super::*;
use crate::script::{cluster, run};
use crate::scripted::resize::resize;
use crate::scripted::{PUBCOMP, PUBREL, qos1};

fn catalog(sim: &Script) -> Catalog {
    let mut catalog = Catalog::default();
    sim.node(1).view(|view| catalog = view.catalog().clone());
    catalog
}

fn with_partitions(mut spec: ObjectSpec, count: u8) -> ObjectSpec {
    spec.set_partitions(count.try_into().unwrap());
    spec
}

fn repartition(sim: &Script, id: ObjectId, count: u8) {
    let expected = catalog(sim).get(id).unwrap().spec.clone();
    let update = CatalogCommand::Update {
        id,
        spec: with_partitions(expected.clone(), count),
        expected,
        secrets: Options::default(),
    };
    commit(sim, Command::Catalog(Box::new(update)));
}

fn partition_stats(sim: &Script, id: ObjectId) -> Vec<ObjectStats> {
    let catalog = catalog(sim);
    let partitions = catalog.partitions_of(id);
    partitions
        .map(|partition| stats(sim, partition.id()))
        .collect()
}

fn appended(sim: &Script, id: ObjectId) -> u64 {
    partition_stats(sim, id)
        .iter()
        .map(|stats| stats.appended)
        .sum()
}

#[test]
fn streams_are_spread_unless_their_topics_overlap() {
    run(cluster(1, 2), |sim| {
        resize(sim, 3);
        let names = ["a", "b", "c"];
        let streams = names.map(|name| create(sim, name, spec(ObjectKind::Stream, name)));
        let queue = create(sim, "q", spec(ObjectKind::Queue, "b"));
        let shard = |id| catalog(sim).shard_of(id).unwrap().0;
        assert_eq!(streams.map(shard), [0, 1, 2]);
        assert_eq!(shard(queue), 1);
        let mut reader = subscribed(sim, 2, "reader", "$stream/a");
        reader.subscribe_to("$stream/b", QoS::AtLeastOnce);
        reader.subscribe_to("$stream/c", QoS::AtLeastOnce);
        let mut publisher = sim.connect_persistent(3, "publisher");
        for topic in ["a/1", "c/1", "b/1", "c/2"] {
            publisher.publish(&qos1(topic, b"x"));
            reader.expect_and_ack(topic, b"x");
        }
    });
}

#[test]
fn ordered_queue_finishes_each_generation_before_the_next() {
    run(cluster(1, 2), |sim| {
        resize(sim, 2);
        let mut ordered = spec(ObjectKind::Queue, "q");
        ordered.policy_mut().unwrap().is_ordered = true;
        let queue = create(sim, "q", ordered);
        let mut publisher = sim.connect_persistent(3, "publisher");
        let mut numbers = 0..;
        for count in [4, 2, 3] {
            for number in numbers.by_ref().take(5) {
                publisher.publish(&qos1("q/a", &[number]));
            }
            repartition(sim, queue, count);
        }
        sim.restart(&[1]);
        sim.sleep(5_000);
        let mut worker = subscribed(sim, 2, "worker", "$queue/q");
        for number in 0..numbers.start {
            worker.expect_and_ack("q/a", &[number]);
        }
        sim.wait_until("the closed partitions are empty", || {
            catalog(sim).unfinished_partitions().next().is_none()
        });
        let catalog = catalog(sim);
        let live = catalog.live_partitions_of(queue);
        assert!(live.map(|partition| partition.phase).eq([Phase::Open; 3]));
    });
}

/// The hanging publisher has jobs in three generations.
#[test]
fn hanging_job_of_a_former_partition_holds_only_its_publisher() {
    run(cluster(1, 2), |sim| {
        resize(sim, 2);
        let mut ordered = spec(ObjectKind::Queue, "q");
        ordered.policy_mut().unwrap().is_ordered = true;
        let queue = create(sim, "q", ordered);
        let mut worker = subscribed(sim, 2, "worker", "$queue/q");
        let [mut hanging, mut bystander] = ["hanging", "bystander"].map(|id| sim.connect(3, id));
        hanging.publish(&qos1("q/hanging", &[0]));
        let job = worker.expect_message("q/hanging", &[0]);
        for (number, count) in [(1, 2), (2, 1)] {
            repartition(sim, queue, count);
            hanging.publish(&qos1("q/hanging", &[number]));
            bystander.publish(&qos1("q/bystander", &[number]));
            sim.within(4_000, || worker.expect_and_ack("q/bystander", &[number]));
        }
        sim.sleep(2_000);
        worker.expect_nothing_pending();
        worker.acknowledge(&job.as_publish());
        for number in [1, 2] {
            worker.expect_and_ack("q/hanging", &[number]);
        }
    });
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn job_of_any_partition_goes_to_the_idle_worker() {
    run(cluster(1, 2), |sim| {
        resize(sim, 2);
        let one_at_a_time = default_spec(ObjectKind::Queue, "q");
        create(sim, "q", with_partitions(one_at_a_time, 4));
        let mut workers = [(2, "one"), (3, "other")]
            .map(|(machine, id)| subscribed(sim, machine, id, "$queue/q"));
        let ids = ["a", "b", "c", "d", "e", "f"];
        let mut publishers = ids.map(|id| sim.connect(2, id));
        // Without a pause, both partitions may choose the same worker.
        for pause_ms in [0, 300] {
            for pair in 0..ids.len() * ids.len() {
                sim.sleep(SETTLE_MS);
                publishers[pair / ids.len()].publish(&qos1("q/a", b""));
                sim.sleep(pause_ms);
                publishers[pair % ids.len()].publish(&qos1("q/a", b""));
                let jobs = sim.within(400, || workers.each_mut().map(Client::receive));
                for (worker, job) in workers.iter_mut().zip(&jobs) {
                    worker.acknowledge(&job.as_publish());
                }
            }
        }
    });
}

/// Each worker finishes first in turn, so the third job is often at the other one's node.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn job_that_waits_at_a_busy_worker_moves_to_one_that_finishes() {
    run(cluster(1, 2), |sim| {
        resize(sim, 2);
        let one_at_a_time = default_spec(ObjectKind::Queue, "q");
        create(sim, "q", with_partitions(one_at_a_time, 4));
        let mut workers = [(2, "one"), (3, "other")]
            .map(|(machine, id)| subscribed(sim, machine, id, "$queue/q"));
        let mut publishers = ["a", "b", "c", "d", "e", "f"].map(|id| sim.connect(2, id));
        // The longer wait ends after the job has been returned several times.
        for busy_ms in [200, 7_000] {
            for round in 0..2 * publishers.len() {
                for _ in 0..2 {
                    sim.sleep(SETTLE_MS);
                    publishers[0].publish(&qos1("q/a", b""));
                }
                let jobs = workers.each_mut().map(Client::receive);
                sim.sleep(SETTLE_MS);
                publishers[round / 2].publish(&qos1("q/a", b"third"));
                sim.sleep(busy_ms);
                let first = round % 2;
                workers[first].acknowledge(&jobs[first].as_publish());
                let third = sim.within(500, || workers[first].receive_and_ack());
                assert_eq!(third.as_publish().payload, b"third");
                workers[1 - first].acknowledge(&jobs[1 - first].as_publish());
            }
        }
    });
}

/// The queue moves to the shard of a stream that has the message, and away from one too.
#[test]
fn qos_2_retransmission_is_stored_once_across_a_change_of_partitions() {
    run(cluster(1, 2), |sim| {
        resize(sim, 2);
        let stream = create(sim, "s", spec(ObjectKind::Stream, "q"));
        let queue = create(sim, "q", spec(ObjectKind::Queue, "q"));
        let publish = |duplicate| Publish {
            packet_id: Some(to_packet_id(7)),
            duplicate,
            ..message("q/a", QoS::ExactlyOnce, b"x")
        };
        let mut expected = 0;
        for count in [2, 1] {
            let clients = ["a", "b", "c", "d", "e", "f"].map(|id| format!("{id}{count}"));
            for id in &clients {
                let reason = sim
                    .connect_persistent(2, id)
                    .publish_for_reason(&publish(false));
                assert_eq!(reason, ReasonCode::Success);
            }
            repartition(sim, queue, count);
            for id in &clients {
                let mut publisher = sim.connect_persistent(3, id);
                assert_eq!(
                    publisher.publish_for_reason(&publish(true)),
                    ReasonCode::Success
                );
                publisher.send_bytes(&[PUBREL, 2, 0, 7]);
                publisher.expect_response(PUBCOMP, 7);
                // The first transmission of this one was lost.
                assert_eq!(
                    publisher.publish_for_reason(&publish(true)),
                    ReasonCode::Success
                );
            }
            expected += 2 * clients.len() as u64;
            assert_eq!([stream, queue].map(|id| appended(sim, id)), [expected; 2]);
        }
        let all = partition_stats(sim, queue);
        assert!(all.iter().all(|stats| stats.appended > 0), "{all:?}");
    });
}

#[test]
fn lone_publisher_may_fill_all_partitions_share_and_then_pays_for_the_others() {
    run(cluster(1, 2), |sim| {
        resize(sim, 2);
        let small = ObjectSpec {
            max_bytes: 100_000,
            overflow: Overflow::DropOldest,
            ..with_partitions(spec(ObjectKind::Queue, "q"), 4)
        };
        let queue = create(sim, "q", small);
        let publish = |client: &str, count: usize| {
            let mut publisher = sim.connect_persistent(2, client);
            for _ in 0..count {
                publisher.publish(&qos1("q/a", &[0; 1_000]));
            }
            sim.sleep(4 * SETTLE_MS);
        };
        publish("gateway", 90);
        assert!(
            partition_stats(sim, queue)
                .iter()
                .all(|stats| stats.dropped == 0)
        );
        for device in 0..12 {
            publish(&format!("device-{device}"), 3);
        }
        let all = partition_stats(sim, queue);
        let held: u64 = all.iter().map(|stats| stats.held.bytes).sum();
        assert!((95_000..=104_000).contains(&held), "{all:?}");
        assert_eq!(
            all.iter().filter(|stats| stats.dropped > 0).count(),
            1,
            "{all:?}"
        );
    });
}

//! Working queues.

use std::num::NonZeroU16;

use quorate_model::cluster::ban::{Ban, BanSubject};
use quorate_model::message_log::objects::Failure;
use quorate_model::object::{DeliveryPolicy, Fill, Overflow};
use quorate_model::session::client_id::ClientId;
use quorate_mqtt::packet::{Acknowledgement, Connect, Packet};
use quorate_mqtt::version::Version;
use quorate_test_support::client::{message, to_packet_id};

use super::*;
use crate::script::{cluster, run};
use crate::scripted::{publish_numbers, qos1};

const QUICK: DeliveryPolicy = DeliveryPolicy {
    ack_timeout_ms: 1_000,
    max_attempts: 3,
    backoff_ms: 500,
    ..DeliveryPolicy::DEFAULT
};

fn create_queue(sim: &Script, policy: DeliveryPolicy) -> ObjectId {
    let mut queue = spec(ObjectKind::Queue, "q");
    *queue.policy_mut().unwrap() = policy;
    create(sim, "q", queue)
}

fn worker(sim: &Script, machine: u64, id: &str) -> Client {
    subscribed(sim, machine, id, "$queue/q")
}

/// A worker that takes one message at a time.
fn serial_worker(sim: &Script, machine: u64, id: &str) -> Client {
    let connect = Connect {
        receive_maximum: NonZeroU16::new(1),
        ..Connect::new(Version::V5, id)
    };
    let mut client = sim.connect_with(machine, &connect);
    client.subscribe_to("$queue/q", QoS::AtLeastOnce);
    client
}

fn reject(worker: &mut Client, received: &ReceivedPacket) {
    let ack = Acknowledgement::new(
        to_packet_id(received.publish_id()),
        ReasonCode::UnspecifiedError,
    );
    worker.send(&Packet::PubAck(ack));
}

#[test]
fn failing_message_is_retried_with_backoff_and_becomes_a_dead_letter() {
    run(cluster(1, 1), |sim| {
        let queue = create_queue(sim, QUICK);
        let mut publisher = sim.connect(2, "publisher");
        publisher.publish(&qos1("q/a", b"poison"));
        publisher.publish(&message("q/a", QoS::AtMostOnce, b"good"));
        let mut client = worker(sim, 2, "worker");
        let first = client.expect_message("q/a", b"poison");
        client.expect_and_ack("q/a", b"good");
        let sent_at = sim.now();
        let second = client.expect_message("q/a", b"poison");
        assert!((1_450..2_000).contains(&(sim.now() - sent_at).as_millis()));
        assert_eq!(
            property(&second, "message-id"),
            property(&first, "message-id")
        );
        drop(client);

        // The attempts outlast the leader.
        assert_eq!(stats(sim, queue).held.messages, 1);
        sim.restart(&[1, 2]);
        let mut client = worker(sim, 2, "worker");
        let third = client.expect_message("q/a", b"poison");
        assert_eq!(property(&third, "attempt"), 3);
        reject(&mut client, &third);
        assert_eq!(stats(sim, queue).dead_letters, 1);
        assert!(status(sim, queue).has_dead_letters);
        let dead = list(sim, queue, Selection::DeadLetters)
            .pending
            .remove(0)
            .unwrap();
        assert_eq!(dead.last_failure, Some(Failure::Rejected(0x80)));
        sim.sleep(3_000);
        client.expect_nothing_pending();

        assert_eq!(resolve_all(sim, queue, PendingAction::RetryDeadLetters), 1);
        assert_eq!(
            property(&client.expect_and_ack("q/a", b"poison"), "attempt"),
            1
        );
        assert_eq!(stats(sim, queue).held.bytes, 0);
    });
}

#[test]
fn crashing_worker_uses_up_the_attempts_of_its_oldest_message_only() {
    run(cluster(1, 1), |sim| {
        let queue = create_queue(
            sim,
            DeliveryPolicy {
                max_attempts: 1,
                ..QUICK
            },
        );
        publish_numbers(&mut sim.connect(2, "publisher"), "q/a", 5);
        worker(sim, 2, "worker").receive();
        assert_eq!(stats(sim, queue).dead_letters, 1);
        assert_eq!(list(sim, queue, Selection::Waiting).batch.count(), 4);
        assert_eq!(resolve_all(sim, queue, PendingAction::PurgeDeadLetters), 1);
        let mut client = worker(sim, 2, "worker");
        for number in 2..=5_u16 {
            client.expect_and_ack("q/a", &number.to_be_bytes());
        }
        assert_eq!(stats(sim, queue).held.messages, 0);
    });
}

#[test]
fn job_that_is_running_out_of_attempts_is_followed_by_none_that_could_crash_its_worker() {
    run(cluster(1, 1), |sim| {
        let policy = DeliveryPolicy {
            ack_timeout_ms: 30_000,
            ..QUICK
        };
        create_queue(sim, policy);
        let mut publisher = sim.connect(2, "publisher");
        publisher.publish(&qos1("q/a", b"good"));
        for id in ["first", "second"] {
            worker(sim, 2, id).expect_message("q/a", b"good");
            sim.sleep(SETTLE_MS);
        }
        let mut client = worker(sim, 2, "third");
        let good = client.expect_message("q/a", b"good");
        assert_eq!(property(&good, "attempt"), 3);
        publish_numbers(&mut publisher, "q/a", 2);
        expect_silence(sim, &mut client);

        client.acknowledge(&good.as_publish());
        client.expect_message("q/a", &[0, 1]);
        client.expect_message("q/a", &[0, 2]);
    });
}

#[test]
fn slow_worker_withholds_no_job_and_is_disconnected_once_it_has_stalled() {
    run(cluster(1, 2), |sim| {
        create_queue(sim, QUICK);
        publish_numbers(&mut sim.connect(2, "publisher"), "q/a", 10);
        let mut hung = serial_worker(sim, 2, "hung");
        hung.receive();
        let mut fast = serial_worker(sim, 3, "fast");
        for number in (2..=10_u16).chain([1]) {
            fast.expect_and_ack("q/a", &number.to_be_bytes());
        }
        hung.expect_disconnect(ReasonCode::QuotaExceeded);
    });
}

/// A worker that fails every job of 200 bytes or more, without any delay.
fn tiny_worker(sim: &Script, machine: u64, id: &str) -> Client {
    let connect = Connect {
        maximum_packet_size: 200.try_into().ok(),
        ..Connect::new(Version::V5, id)
    };
    let mut client = sim.connect_with(machine, &connect);
    client.subscribe_to("$queue/q", QoS::AtLeastOnce);
    client
}

#[test]
fn failing_worker_makes_no_dead_letters_while_a_healthy_one_is_busy() {
    for machine in [2, 3] {
        run(cluster(1, 2), move |sim| {
            let policy = DeliveryPolicy {
                ack_timeout_ms: 30_000,
                ..QUICK
            };
            let queue = create_queue(sim, policy);
            let mut publisher = sim.connect(2, "publisher");
            for _ in 0..20 {
                publisher.publish(&qos1("q/a", &[0; 300]));
            }
            let mut healthy = serial_worker(sim, 2, "healthy");
            let first = healthy.receive();
            let _tiny = tiny_worker(sim, machine, "tiny");
            sim.sleep(5_000);
            assert_eq!(stats(sim, queue).dead_letters, 0);
            healthy.acknowledge(&first.as_publish());
            for _ in 1..20 {
                healthy.receive_and_ack();
            }
            assert_eq!(stats(sim, queue).held.messages, 0);
        });
    }
}

#[test]
fn worker_keeps_its_turn_for_small_jobs_after_one_with_too_long_a_topic() {
    run(cluster(1, 1), |sim| {
        let policy = DeliveryPolicy {
            max_attempts: 1,
            ..QUICK
        };
        let queue = create_queue(sim, policy);
        let mut tiny = tiny_worker(sim, 2, "tiny");
        let mut publisher = sim.connect(2, "publisher");
        let long = format!("{:x<300}", "q/");
        publisher.publish(&qos1(&long, b""));
        sim.sleep(SETTLE_MS);
        assert_eq!(stats(sim, queue).dead_letters, 1);

        let mut other = worker(sim, 2, "other");
        publisher.publish(&qos1(&long, b"large"));
        other.expect_and_ack(&long, b"large");
        publisher.publish(&qos1("q/a", b"small"));
        tiny.expect_and_ack("q/a", b"small");
    });
}

#[test]
fn failing_worker_recovers_while_the_other_one_hangs() {
    for machine in [2, 3] {
        run(cluster(1, 2), move |sim| {
            let queue = create_queue(sim, DeliveryPolicy::DEFAULT);
            publish_numbers(&mut sim.connect(2, "publisher"), "q/a", 20);
            let mut hung = serial_worker(sim, 2, "hung");
            hung.receive();
            let mut flaky = serial_worker(sim, machine, "flaky");
            for _ in 0..8 {
                let received = flaky.receive();
                sim.sleep(100);
                reject(&mut flaky, &received);
            }
            for _ in 1..20 {
                flaky.receive_and_ack();
            }
            assert_eq!(stats(sim, queue).held.messages, 1);
        });
    }
}

#[test]
fn failing_workers_are_not_slowed_down_if_none_succeeds() {
    run(cluster(1, 2), |sim| {
        let queue = create_queue(sim, QUICK);
        let _workers = [(2, "a"), (2, "b"), (3, "c")].map(|(at, id)| tiny_worker(sim, at, id));
        let mut publisher = sim.connect(2, "publisher");
        for _ in 0..50 {
            publisher.publish(&qos1("q/a", &[0; 300]));
        }
        sim.sleep(8_000);
        assert_eq!(stats(sim, queue).dead_letters, 50);
    });
}

#[test]
fn queues_of_one_worker_take_turns() {
    run(cluster(1, 1), |sim| {
        create_queue(sim, QUICK);
        create(sim, "r", spec(ObjectKind::Queue, "r"));
        let mut client = serial_worker(sim, 2, "worker");
        client.subscribe_to("$queue/r", QoS::AtLeastOnce);
        let mut publisher = sim.connect(2, "publisher");
        publish_numbers(&mut publisher, "q/a", 10);
        publish_numbers(&mut publisher, "r/a", 10);
        for topic in ["q/a", "r/a", "q/a", "r/a"] {
            let received = client.receive();
            assert_eq!(received.as_publish().topic, topic);
            sim.sleep(200);
            client.acknowledge(&received.as_publish());
        }
    });
}

#[test]
fn ordered_queue_holds_back_only_the_publisher_of_a_failed_message() {
    run(cluster(1, 2), |sim| {
        create_queue(
            sim,
            DeliveryPolicy {
                is_ordered: true,
                max_attempts: 2,
                ..QUICK
            },
        );
        let mut client = worker(sim, 2, "first");
        publish_numbers(&mut sim.connect(3, "a"), "q/a", 3);
        let received = client.expect_message("q/a", &[0, 1]);
        reject(&mut client, &received);
        sim.connect(3, "b").publish(&qos1("q/b", b""));
        client.expect_and_ack("q/b", b"");
        let received = client.expect_message("q/a", &[0, 1]);
        reject(&mut client, &received);
        client.expect_message("q/a", &[0, 2]);
        let mut second = worker(sim, 3, "second");
        sim.kill(&[2]);
        assert_eq!(
            property(&second.expect_and_ack("q/a", &[0, 2]), "attempt"),
            1
        );
        second.expect_and_ack("q/a", &[0, 3]);
    });
}

#[test]
fn ordered_queue_serves_others_behind_a_backlog_and_remembers_their_acks() {
    run(cluster(1, 1), |sim| {
        let policy = DeliveryPolicy {
            is_ordered: true,
            ..DeliveryPolicy::DEFAULT
        };
        let queue = create_queue(sim, policy);
        let mut client = worker(sim, 2, "worker");
        let mut flood = sim.connect(2, "flood");
        publish_numbers(&mut flood, "q/a", 1);
        for _ in 1..8_299 {
            flood.send_publish(&message("q/a", QoS::AtMostOnce, b""));
        }
        flood.publish(&qos1("q/a", b""));
        client.expect_message("q/a", &[0, 1]);
        publish_numbers(&mut sim.connect(2, "other"), "q/b", 2);
        client.expect_and_ack("q/b", &[0, 1]);
        client.expect_and_ack("q/b", &[0, 2]);
        assert_eq!(stats(sim, queue).held.messages, 8_300);

        sim.restart(&[1, 2]);
        let mut client = worker(sim, 2, "worker");
        client.expect_message("q/a", &[0, 1]);
        sim.connect(2, "other").publish(&qos1("q/b", b"last"));
        client.expect_and_ack("q/b", b"last");
    });
}

#[test]
fn job_overtakes_a_burst_and_its_dead_letter_outlasts_a_restart() {
    run(cluster(1, 1), |sim| {
        let policy = DeliveryPolicy {
            max_attempts: 1,
            ..DeliveryPolicy::DEFAULT
        };
        let queue = create_queue(sim, policy);
        publish_numbers(&mut sim.connect(2, "flood"), "q/a", 40);
        let mut client = serial_worker(sim, 2, "worker");
        let first = client.expect_message("q/a", &[0, 1]);
        sim.connect(2, "other").publish(&qos1("q/b", b"job"));
        client.acknowledge(&first.as_publish());
        let job = client.expect_message("q/b", b"job");
        reject(&mut client, &job);
        assert_eq!(stats(sim, queue).dead_letters, 1);

        sim.restart(&[1, 2]);
        assert_eq!(resolve_all(sim, queue, PendingAction::RetryDeadLetters), 1);
        let mut client = serial_worker(sim, 2, "worker");
        let mut jobs = (0..40).map(|_| client.receive_and_ack());
        assert!(
            jobs.by_ref()
                .take(2)
                .any(|job| job.as_publish().payload == b"job")
        );
        jobs.for_each(drop);
        assert_eq!(stats(sim, queue).held.messages, 0);
    });
}

#[test]
fn message_that_is_removed_after_the_cursor_is_not_delivered() {
    run(cluster(1, 1), |sim| {
        let queue = create_queue(sim, DeliveryPolicy::DEFAULT);
        let mut client = serial_worker(sim, 2, "worker");
        let mut kept = sim.connect(2, "kept");
        let mut purged = sim.connect(2, "purged");
        for _ in 0..2 {
            publish_numbers(&mut kept, "q/a", 2);
            publish_numbers(&mut purged, "q/b", 2);
        }
        assert_eq!(purge_client(sim, queue, "purged"), 4);
        for number in [1, 2, 1, 2] {
            client.expect_and_ack("q/a", &[0, number]);
        }
        expect_silence(sim, &mut client);
        assert_eq!(stats(sim, queue).held.messages, 0);
    });
}

#[test]
fn change_of_leader_repeats_no_held_or_acknowledged_message() {
    run(cluster(3, 2), |sim| {
        let queue = create_queue(sim, DeliveryPolicy::DEFAULT);
        let mut client = worker(sim, 4, "worker");
        let mut publisher = sim.connect(5, "publisher");
        publish_numbers(&mut publisher, "q/a", 4);
        let received = [(); 4].map(|()| client.receive());
        client.acknowledge(&received[2].as_publish());
        let mut other = worker(sim, 5, "other");
        sim.sleep(SETTLE_MS);
        client.acknowledge(&received[0].as_publish());
        let fault = sim.kill(&[shard_leader(sim)]);
        sim.sleep(5_000);
        sim.heal(fault);
        sim.wait_healthy();
        client.expect_nothing_pending();
        other.expect_nothing_pending();
        assert_eq!(stats(sim, queue).held.messages, 2);
    });
}

#[test]
fn full_queue_refuses_only_its_own_publishers_or_drops_its_oldest() {
    run(cluster(1, 1), |sim| {
        let small = |name| ObjectSpec {
            max_bytes: 2_500,
            ..spec(ObjectKind::Queue, name)
        };
        let refusing = create(sim, "q", small("q"));
        let dropping = create(
            sim,
            "r",
            ObjectSpec {
                overflow: Overflow::DropOldest,
                ..small("r")
            },
        );
        let mut publisher = sim.connect(2, "publisher");
        for _ in 0..3 {
            publisher.publish(&qos1("q/a", &[0; 1_000]));
        }
        sim.sleep(50);
        let mut live = sim.subscribed(2, "live", "q/#");
        assert_eq!(
            publisher.publish_for_reason(&qos1("q/a", b"")),
            ReasonCode::QuotaExceeded
        );
        live.expect_nothing_pending();
        for number in 0..5 {
            publisher.publish(&qos1("r/a", &[number; 1_000]));
        }
        assert_eq!(stats(sim, dropping).dropped, 3);
        assert!(status(sim, dropping).is_dropping);
        subscribed(sim, 2, "late", "$queue/r").expect_message("r/a", &[3; 1_000]);

        let mut client = worker(sim, 2, "worker");
        client.receive_and_ack();
        assert_eq!(stats(sim, refusing).dropped, 0);
        assert_eq!(status(sim, refusing).fill, Fill::HasRoom);
        publisher.publish(&qos1("q/a", b""));
    });
}

#[test]
fn expired_job_becomes_a_dead_letter() {
    run(cluster(1, 1), |sim| {
        let queue = create_queue(sim, QUICK);
        let mut job = qos1("q/a", b"");
        job.properties.expiry_s = Some(1);
        sim.connect(2, "publisher").publish(&job);
        sim.sleep(1_100);
        expect_silence(sim, &mut worker(sim, 2, "worker"));
        let dead = list(sim, queue, Selection::DeadLetters)
            .pending
            .remove(0)
            .unwrap();
        assert_eq!(dead.last_failure, Some(Failure::Expired));
    });
}

#[test]
fn disconnect_by_the_broker_is_not_an_attempt() {
    run(cluster(1, 1), |sim| {
        create_queue(sim, QUICK);
        let stream = create(sim, "s", spec(ObjectKind::Stream, "s"));
        let mut client = worker(sim, 2, "worker");
        client.subscribe_to("$stream/s", QoS::AtLeastOnce);
        sim.connect(2, "publisher").publish(&qos1("q/a", b""));
        client.receive();
        delete(sim, stream);
        assert_eq!(property(&worker(sim, 2, "next").receive(), "attempt"), 1);
    });
}

#[test]
fn ban_or_session_drop_of_a_worker_is_not_an_attempt() {
    run(cluster(1, 1), |sim| {
        create_queue(sim, QUICK);
        sim.connect(2, "publisher").publish(&qos1("q/a", b""));
        let ban = Command::Ban {
            subject: BanSubject::Client(ClientId::new("banned").unwrap()),
            ban: Ban {
                reason: String::new(),
                until: None,
            },
        };
        let session_drop = Command::DropSession {
            client: ClientId::new("dropped").unwrap(),
        };
        for (id, command) in [("banned", ban), ("dropped", session_drop)] {
            let mut client = worker(sim, 2, id);
            assert_eq!(property(&client.receive(), "attempt"), 1);
            commit(sim, command);
        }
        assert_eq!(property(&worker(sim, 2, "next").receive(), "attempt"), 1);
    });
}

#[test]
fn ban_of_a_worker_that_has_unsubscribed_is_not_an_attempt() {
    run(cluster(1, 1), |sim| {
        create_queue(sim, QUICK);
        sim.connect(2, "publisher").publish(&qos1("q/a", b""));
        let mut client = worker(sim, 2, "banned");
        client.receive();
        client.unsubscribe(&["$queue/q"]);
        let ban = Command::Ban {
            subject: BanSubject::Client(ClientId::new("banned").unwrap()),
            ban: Ban {
                reason: String::new(),
                until: None,
            },
        };
        commit(sim, ban);
        assert_eq!(property(&worker(sim, 2, "next").receive(), "attempt"), 1);
    });
}

#[test]
fn rejection_after_the_timeout_does_not_end_the_next_attempt() {
    run(cluster(1, 1), |sim| {
        let policy = DeliveryPolicy {
            max_attempts: 2,
            ..QUICK
        };
        let queue = create_queue(sim, policy);
        sim.connect(2, "publisher").publish(&qos1("q/a", b""));
        let mut client = worker(sim, 2, "worker");
        let first = client.receive();
        let second = client.receive();
        assert_eq!(property(&second, "attempt"), 2);
        for (delivery, dead_letters) in [(first, 0), (second, 1)] {
            reject(&mut client, &delivery);
            sim.sleep(300);
            assert_eq!(stats(sim, queue).dead_letters, dead_letters);
        }
    });
}

#[test]
fn attempt_counts_although_the_leader_fails_before_committing_it() {
    run(cluster(3, 1), |sim| {
        create_queue(sim, QUICK);
        let mut client = worker(sim, 4, "worker");
        sim.connect(4, "publisher").publish(&qos1("q/a", b""));
        let received = client.receive();
        reject(&mut client, &received);
        sim.kill(&[shard_leader(sim)]);
        assert_eq!(property(&client.receive(), "attempt"), 2);
    });
}

#[test]
fn job_neither_fails_nor_starves_behind_other_messages() {
    run(cluster(1, 1), |sim| {
        let queue = create_queue(
            sim,
            DeliveryPolicy {
                max_attempts: 1,
                ..QUICK
            },
        );
        let mut busy = serial_worker(sim, 2, "busy");
        busy.subscribe_to("other", QoS::AtLeastOnce);
        let mut publisher = sim.connect(2, "publisher");
        publish_numbers(&mut publisher, "other", 20);
        publisher.publish(&qos1("q/a", b"first"));
        // The job returns to its queue after a second, and waits in the session again after a pause.
        sim.sleep(QUICK.ack_timeout_ms);
        assert_eq!(stats(sim, queue).dead_letters, 0);
        busy.receive_and_ack();
        busy.expect_and_ack("q/a", b"first");

        publisher.publish(&qos1("q/a", b"second"));
        sim.sleep(300);
        let mut idle = worker(sim, 2, "idle");
        idle.expect_and_ack("q/a", b"second");
        idle.disconnect();

        publisher.publish(&qos1("q/a", b"third"));
        sim.sleep(300);
        drop(busy);
        assert_eq!(stats(sim, queue).dead_letters, 0);
    });
}

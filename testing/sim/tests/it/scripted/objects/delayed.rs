//! Delayed publishes.

use quorate_model::access::RuleId;
use quorate_mqtt::packet::Publish;
use quorate_sim::engine::fault::FaultKind;
use quorate_sim::scenarios::full_cluster::plan::FullClusterPlan;
use quorate_test_support::client::message;

use super::*;
use crate::script::{cluster, run};
use crate::scripted::qos1;

#[test]
fn delayed_message_is_published_once_when_due_although_every_node_restarts() {
    run(cluster(1, 2), |sim| {
        let mut publisher = sim.connect(2, "publisher");
        let sent_at = sim.now();
        publisher.publish(&Publish {
            retain: true,
            ..qos1("$delayed/8/t", b"late")
        });
        publisher.publish(&qos1("$delayed/7/t", b"early"));
        for topic in ["$delayed/t", "$delayed/-1/t", "$delayed/1/$delayed/1/t"] {
            let reason = publisher.publish_for_reason(&qos1(topic, b""));
            assert_eq!(reason, ReasonCode::TopicNameInvalid);
        }
        sim.restart(&[1, 2, 3]);
        let mut subscriber = sim.subscribed(3, "subscriber", "t");
        subscriber.expect_and_ack("t", b"early");
        assert!((7_000..7_500).contains(&(sim.now() - sent_at).as_millis()));
        subscriber.expect_and_ack("t", b"late");
        expect_silence(sim, &mut subscriber);
        assert_eq!(status(sim, ObjectId::DELAYED), ObjectStatus::default());
        sim.subscribed(2, "retained", "t")
            .expect_message("t", b"late");
    });
}

#[test]
fn delayed_message_can_be_cancelled_and_needs_its_rights_when_due() {
    run(cluster(1, 1), |sim| {
        add_rule(sim, Permission::Allow, Action::All, "t/#");
        let mut client = sim.subscribed(2, "client", "t/#");
        let reason = client.publish_for_reason(&qos1("$delayed/1/other", b""));
        assert_eq!(reason, ReasonCode::NotAuthorized);
        client.publish(&qos1("$delayed/1/t/cancelled", b""));
        assert_eq!(
            list(sim, ObjectId::DELAYED, Selection::Waiting)
                .batch
                .count(),
            1
        );
        assert_eq!(
            resolve_all(sim, ObjectId::DELAYED, PendingAction::CancelDelayed),
            1
        );
        client.publish(&qos1("$delayed/1/t/revoked", b""));
        client.publish(&qos1("$delayed/1/t/allowed", b""));
        add_rule(sim, Permission::Deny, Action::Publish, "t/revoked");
        client.expect_and_ack("t/allowed", b"");
        assert_eq!(stats(sim, ObjectId::DELAYED).held.messages, 1);
        expect_silence(sim, &mut client);
        let id = RuleId::new(2);
        commit(
            sim,
            Command::Access(Box::new(AccessCommand::Edit(Edit::RemoveRule { id }))),
        );
        client.expect_and_ack("t/revoked", b"");
        assert_eq!(stats(sim, ObjectId::DELAYED).held.messages, 0);
    });
}

#[test]
fn messages_delayed_to_one_unix_time_keep_their_order() {
    run(cluster(1, 1), |sim| {
        let mut subscriber = sim.subscribed(2, "subscriber", "t");
        let mut publisher = sim.connect(2, "publisher");
        let node = sim.node(2);
        let wall_time = sim.block_on(
            2,
            async move { node.clock_offset().to_wall(node.clock().now()) },
        );
        let started_at = sim.now();
        let topic = format!("$delayed/{}/t", wall_time.get() / 1_000 + 3);
        for number in 0..20 {
            publisher.publish(&qos1(&topic, &[number]));
        }
        for number in 0..20 {
            subscriber.expect_and_ack("t", &[number]);
        }
        assert!((2_000..3_500).contains(&(sim.now() - started_at).as_millis()));
    });
}

#[test]
fn delayed_message_waits_for_a_full_queue() {
    run(cluster(1, 1), |sim| {
        create(
            sim,
            "q",
            ObjectSpec {
                max_bytes: 1_000,
                ..spec(ObjectKind::Queue, "q")
            },
        );
        let mut client = sim.connect(2, "client");
        client.publish(&qos1("q/a", &[0; 1_000]));
        client.publish(&qos1("$delayed/1/q/a", b"delayed"));
        sim.sleep(2_000);
        assert_eq!(stats(sim, ObjectId::DELAYED).held.messages, 1);
        client.subscribe_to("$queue/q", QoS::AtLeastOnce);
        client.receive_and_ack();
        client.expect_and_ack("q/a", b"delayed");
    });
}

#[test]
fn delayed_message_is_published_after_the_only_serving_node_was_killed() {
    run(cluster(1, 1), |sim| {
        let mut publisher = sim.connect(2, "publisher");
        publisher.publish(&qos1("$delayed/8/t", b"late"));
        sim.sleep(1_000);
        let crash = sim.kill(&[2]);
        sim.sleep(3_000);
        sim.heal(crash);
        sim.wait_healthy();
        let mut subscriber = sim.subscribed(2, "subscriber", "t");
        subscriber.expect_and_ack("t", b"late");
    });
}

#[test]
fn messages_with_the_same_delay_keep_their_order() {
    run(cluster(1, 1), |sim| {
        let mut client = sim.subscribed(2, "client", "t");
        for number in 0..100 {
            client.send_publish(&message("$delayed/1/t", QoS::AtMostOnce, &[number]));
        }
        for number in 0..100 {
            client.expect_message("t", &[number]);
        }
    });
}

#[test]
fn delayed_message_is_retained_wherever_its_author_is_connected() {
    run(cluster(1, 2), |sim| {
        for (machine, topic) in [(2, "a"), (3, "b")] {
            let mut author = sim.connect(machine, topic);
            author.publish(&Publish {
                retain: true,
                ..qos1(&format!("$delayed/1/{topic}"), b"late")
            });
            sim.sleep(1_000 + SETTLE_MS);
            sim.subscribed(2, "subscriber", topic)
                .expect_message(topic, b"late");
        }
    });
}

/// The node is the only core too, so nothing but its log remembers what it has published.
#[test]
fn planned_stop_during_a_burst_publishes_no_delayed_message_twice() {
    const COUNT: u64 = 100;
    let plan = FullClusterPlan {
        cores_serve: true,
        ..cluster(1, 0)
    };
    run(plan, |sim| {
        let stream = create(sim, "s", spec(ObjectKind::Stream, "t"));
        let mut client = sim.subscribed(1, "client", "t/a");
        for _ in 0..COUNT {
            client.publish(&qos1("$delayed/3/t/a", b""));
        }
        client.expect_message("t/a", b"");
        drop(client);
        let stop = sim.inject(FaultKind::Stop { node: 1 });
        sim.wait_until("the node has stopped", || sim.machine(1).node().is_none());
        sim.heal(stop);
        sim.wait_healthy();
        sim.wait_until("all have been published", || {
            stats(sim, ObjectId::DELAYED).held.messages == 0
        });
        assert_eq!(stats(sim, stream).held.messages, COUNT);
    });
}

/// Machine 1 is asked, whether or not it leads the shard.
#[test]
fn cancelling_during_a_burst_counts_no_message_that_is_published() {
    const COUNT: u64 = 100;
    run(cluster(3, 1), |sim| {
        let stream = create(sim, "s", spec(ObjectKind::Stream, "t"));
        let mut client = sim.subscribed(4, "client", "t/a");
        for _ in 0..COUNT {
            client.publish(&qos1("$delayed/5/t/a", b""));
        }
        client.publish(&qos1("$delayed/3600/t/a", b""));
        client.expect_message("t/a", b"");
        drop(client);
        let cancelled = purge_client(sim, ObjectId::DELAYED, "client");
        sim.wait_until("none is left", || {
            stats(sim, ObjectId::DELAYED).held.messages == 0
        });
        assert!(cancelled > 0);
        assert_eq!(cancelled + stats(sim, stream).held.messages, COUNT + 1);
    });
}

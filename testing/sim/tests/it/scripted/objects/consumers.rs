//! What a consumer receives: on which topics, and how many messages at a time.

use quorate_model::message_log::objects::Failure;
use quorate_mqtt::codec::UserProperties;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;

use super::*;
use crate::script::{cluster, run};
use crate::scripted::{publish_numbers, qos1};

fn update(sim: &Script, id: ObjectId, expected: ObjectSpec, spec: ObjectSpec) {
    let secrets = Options::default();
    let command = CatalogCommand::Update {
        id,
        expected,
        spec,
        secrets,
    };
    commit(sim, Command::Catalog(Box::new(command)));
}

#[test]
fn every_delivery_matches_the_subscribed_filter() {
    run(cluster(1, 1), |sim| {
        create(sim, "q", default_spec(ObjectKind::Queue, "a"));
        create(sim, "s", default_spec(ObjectKind::Stream, "a"));
        create(sim, "old", default_spec(ObjectKind::Stream, "a").into_v3());
        let mut publisher = sim.connect(2, "publisher");
        let mut block = Vec::new();
        let mut forged = qos1("a/b", b"");
        forged.properties.user_properties =
            UserProperties::build([("original-topic", "x")], &mut block);
        let mut client = sim.connect(2, "client");
        for (filter, topic) in [
            ("$share/queue:q/a/#", "a/b"),
            ("$queue/q/#", "$queue/q/a/b"),
            ("$queue/q", "$queue/q"),
            ("$stream/s@latest/+/b", "$stream/s@latest/a/b"),
            ("$stream/s", "$stream/s"),
            ("$stream/old/#", "a/b"),
        ] {
            client.subscribe_to(filter, QoS::AtLeastOnce);
            publisher.publish(&forged);
            let received = client.expect_and_ack(topic, b"");
            let properties = received.as_publish().properties.user_properties;
            let original = properties
                .iter()
                .find(|(name, _)| *name == "original-topic");
            assert_eq!(original, Some(("original-topic", "a/b")));
            client.unsubscribe(&[filter]);
        }
        for filter in [
            "$queue/q/a/b",
            "$share/queue:q/a/+",
            "$share/queue:unknown/#",
            "$queue/q@share/#",
        ] {
            assert_eq!(suback(&mut client, filter), ReasonCode::TopicFilterInvalid);
        }
        expect_silence(sim, &mut client);
    });
}

#[test]
fn shared_form_resumes_on_another_node_and_is_no_group() {
    run(cluster(1, 2), |sim| {
        let queue = create(sim, "q", default_spec(ObjectKind::Queue, "a"));
        let mut client = sim.connect_persistent(2, "worker");
        client.subscribe_to("$share/queue:q/#", QoS::AtLeastOnce);
        client.disconnect();
        let mut publisher = sim.connect(2, "publisher");
        publisher.publish(&qos1("other", b""));
        publisher.publish(&qos1("a/b", b""));
        let mut client = sim.connect_persistent(3, "worker");
        client.expect_and_ack("a/b", b"");
        assert_eq!(stats(sim, queue).held.messages, 0);
        client.expect_nothing_pending();
    });
}

#[test]
fn job_that_cannot_match_the_filter_is_kept_as_a_dead_letter() {
    run(cluster(1, 1), |sim| {
        let before = default_spec(ObjectKind::Queue, "a");
        let queue = create(sim, "q", before.clone());
        let mut publisher = sim.connect(2, "publisher");
        publisher.publish(&qos1("a/old", b""));
        let mut after = default_spec(ObjectKind::Queue, "b");
        after.policy_mut().unwrap().max_attempts = 1;
        update(sim, queue, before, after);
        publisher.publish(&qos1(&format!("{:x<65535}", "b/"), b""));
        let mut narrow = subscribed(sim, 2, "narrow", "$queue/q/b/#");
        expect_silence(sim, &mut narrow);
        let dead = list(sim, queue, Selection::DeadLetters).pending;
        let failures: Vec<_> = dead
            .into_iter()
            .filter_map(|row| row?.last_failure)
            .collect();
        assert_eq!(failures, [Failure::OUTSIDE_FILTER, Failure::TooLarge]);
        narrow.disconnect();

        let mut client = subscribed(sim, 2, "worker", "$queue/q");
        assert_eq!(resolve_all(sim, queue, PendingAction::RetryDeadLetters), 2);
        client.expect_and_ack("$queue/q", b"");
        client.expect_and_ack("$queue/q", b"");
    });
}

#[test]
fn slow_worker_holds_only_the_prefetch_of_its_queue() {
    run(cluster(1, 2), |sim| {
        let before = default_spec(ObjectKind::Queue, "a");
        let queue = create(sim, "q", before.clone());
        publish_numbers(&mut sim.connect(2, "publisher"), "a/b", 10);
        let mut slow = subscribed(sim, 2, "slow", "$queue/q");
        slow.receive();
        expect_silence(sim, &mut slow);

        let after = before.clone().with_consumer_settings(ConsumerSettings {
            original_topics: None,
            prefetch: 2.try_into().ok(),
        });
        update(sim, queue, before, after);
        slow.receive();
        let mut fast = subscribed(sim, 3, "fast", "$queue/q");
        for number in 3..=10_u16 {
            fast.expect_and_ack("$queue/q", &number.to_be_bytes());
        }
        expect_silence(sim, &mut slow);
    });
}

#[test]
fn consumer_gets_a_whole_batch_before_it_acknowledges_any() {
    const BATCH: u16 = 1_000;
    run(cluster(1, 1), |sim| {
        create(sim, "s", default_spec(ObjectKind::Stream, "a"));
        let queue = default_spec(ObjectKind::Queue, "a").with_consumer_settings(ConsumerSettings {
            original_topics: None,
            prefetch: BATCH.try_into().ok(),
        });
        create(sim, "q", queue);
        let mut consumers = Vec::new();
        for (id, filter) in [
            ("session", "a/#"),
            ("group", "$share/g/a/#"),
            ("stream", "$stream/s/#"),
            ("queue", "$queue/q/#"),
        ] {
            let mut connect = Connect::new(Version::V3_1_1, id);
            connect.clean_start = false;
            let mut client = sim.connect_with(2, &connect);
            client.subscribe_to(filter, QoS::AtLeastOnce);
            consumers.push(client);
        }
        // With this topic, the batch exceeds the initial credit of a group.
        let topic = format!("{:x<100}", "a/");
        publish_numbers(&mut sim.connect(2, "publisher"), &topic, BATCH);
        for client in &mut consumers {
            for number in 1..=BATCH {
                assert_eq!(client.receive().as_publish().payload, number.to_be_bytes());
            }
        }
    });
}

#[test]
fn hung_group_member_is_passed_over_although_its_window_has_room() {
    run(cluster(1, 2), |sim| {
        let mut publisher = sim.connect(2, "publisher");
        let mut hung = sim.connect_persistent(2, "hung");
        hung.subscribe_to("$share/g/t", QoS::AtLeastOnce);
        publish_numbers(&mut publisher, "t", 40);
        for _ in 0..40 {
            hung.receive();
        }
        for (machine, id) in [(3, "remote"), (2, "local")] {
            let mut healthy = subscribed(sim, machine, id, "$share/g/t");
            sim.sleep(2 * SETTLE_MS);
            for _ in 0..4 {
                publisher.publish(&qos1("t", b""));
                healthy.expect_and_ack("t", b"");
            }
            healthy.disconnect();
        }
        hung.expect_nothing_pending();
    });
}

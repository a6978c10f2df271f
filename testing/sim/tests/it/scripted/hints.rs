//! A publisher does not wait for a subscriber's node that has stopped responding. That subscriber
//! later either gets the messages or is disconnected.
//!
//! The scenario's invariants check the delay of each acknowledgement, and that a subscriber that
//! stays connected gets every acknowledged message once and in order.

use quorate_model::retained::QoS;
use quorate_sim::scenarios::full_cluster::invariants::AVAILABILITY;
use quorate_test_support::client::message;

use crate::script::{Script, Traffic, cluster, publisher, run, run_with_traffic, subscriber};

const PUBLISHER_NODE: u64 = 2;
const SUBSCRIBER_NODE: u64 = 3;

/// Pauses the subscriber's node within its lease, and runs `script` once the publisher's node has
/// acknowledged messages without it.
fn run_with_paused_subscriber(script: impl FnOnce(&Script)) -> Traffic {
    let mut plan = cluster(1, 2);
    plan.clients = vec![
        publisher(1, PUBLISHER_NODE, "t/0", 40),
        subscriber(2, SUBSCRIBER_NODE, "t/#", QoS::AtLeastOnce),
    ];
    run_with_traffic(plan, |sim| {
        sim.pause(SUBSCRIBER_NODE);
        let acknowledged = sim.count("acknowledged");
        sim.sleep(2_000);
        assert!(sim.count("acknowledged") > acknowledged + 20);
        script(sim);
    })
}

#[test]
fn paused_node_gets_the_messages_that_were_acknowledged_without_it() {
    let traffic = run_with_paused_subscriber(|_| {});
    traffic.assert_checked(AVAILABILITY, 20);
    traffic.assert_checked("acknowledged delivery", 20);
    assert_eq!(traffic.outcome.coverage.get("closed by a broker"), 0);
}

#[test]
fn subscriber_is_disconnected_if_its_buffered_messages_are_lost() {
    let traffic = run_with_paused_subscriber(|sim| {
        sim.kill(&[PUBLISHER_NODE]);
    });
    assert_eq!(traffic.outcome.coverage.get("redirects"), 1);
}

/// A rejoin removes the QoS 0 messages that are buffered, but an idle link must not put that off
/// until it has a new one.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn first_qos_0_message_after_a_rejoin_is_forwarded() {
    for (publisher_node, cores_serve) in [(4, false), (2, true)] {
        let mut plan = cluster(3, 2);
        plan.cores_serve = cores_serve;
        run(plan, |sim| {
            let mut subscriber = sim.subscribed(5, "subscriber", "t");
            let pause = sim.pause(publisher_node);
            sim.wait_until("the node is marked down", || {
                !sim.member_seen_by(1, publisher_node).is_up
            });
            sim.heal(pause);
            sim.wait_healthy();
            let mut publisher = sim.connect(publisher_node, "publisher");
            publisher.publish(&message("t", QoS::AtMostOnce, b"first"));
            publisher.publish(&message("t", QoS::AtLeastOnce, b"second"));
            subscriber.expect_message("t", b"first");
        });
    }
}

//! A publisher does not wait for a subscriber's node that has stopped responding. That subscriber
//! later either gets the messages or is disconnected.
//!
//! The scenario's invariants check the delay of each acknowledgement, and that a subscriber that
//! stays connected gets every acknowledged message once and in order.

use quorate_model::retained::QoS;
use quorate_sim::engine::fault::{Fault, FaultKind};
use quorate_sim::engine::scenario::SnapshotPolicy;
use quorate_sim::scenarios::full_cluster::invariants::AVAILABILITY;
use quorate_sim::scenarios::full_cluster::plan::{
    ClientPlan, FullClusterPlan, PublishPlan, SubscriptionPlan,
};

use crate::{assert_coverage, assert_passes};

const PUBLISHER_NODE: u64 = 4;
const SUBSCRIBER_NODE: u64 = 5;

/// Pauses the subscriber's node for longer than a PUBACK may take, but within its lease.
fn plan_with_paused_subscriber() -> FullClusterPlan {
    let publisher = ClientPlan {
        publishing: Some(PublishPlan {
            topics: vec![String::from("t/0")],
            interval_ms: 40,
            is_retained: false,
        }),
        ..ClientPlan::new(1, PUBLISHER_NODE)
    };
    let subscriber = ClientPlan {
        subscriptions: vec![SubscriptionPlan {
            filter: String::from("t/#"),
            qos: QoS::AtLeastOnce,
        }],
        ..ClientPlan::new(2, SUBSCRIBER_NODE)
    };
    FullClusterPlan {
        replicants: 2,
        cores_serve: false,
        snapshots: SnapshotPolicy::default(),
        load_ms: 6_000,
        clients: vec![publisher, subscriber],
        faults: vec![Fault {
            from_ms: 1_000,
            to_ms: 4_000,
            kind: FaultKind::Pause(vec![SUBSCRIBER_NODE]),
        }],
        ..FullClusterPlan::new(1001)
    }
}

#[test]
fn paused_node_gets_the_messages_that_were_acknowledged_without_it() {
    let outcome = assert_passes(&plan_with_paused_subscriber());
    assert!(outcome.checks.get(AVAILABILITY) > 0);
    assert_eq!(outcome.coverage.get("closed by a broker"), 0);
    assert_coverage(&[outcome], &[("acknowledged", 50), ("received", 50)]);
}

#[test]
fn subscriber_is_disconnected_if_its_buffered_messages_are_lost() {
    let mut plan = plan_with_paused_subscriber();
    plan.faults.push(Fault {
        from_ms: 3_000,
        to_ms: 5_000,
        kind: FaultKind::Kill(vec![PUBLISHER_NODE]),
    });
    assert_eq!(assert_passes(&plan).coverage.get("redirects"), 1);
}

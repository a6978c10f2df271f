//! Large-scale scenarios: a fleet of thousands of MQTT devices with persistent sessions
//! disconnects, fails over or catches up, against a cluster of processes with default settings.
//!
//! The cluster has three cores and three replicants. Devices start on the `PRIMARY` replicant and
//! fail over to `STANDBY`. `scenario` drives the cluster, `workload` runs the clients over
//! `connection`, and `ledger` checks delivery. `authenticated` is a separate scenario, with users
//! and ACL rules.
//!
//! Run these one at a time against a release build:
//!
//! ```text
//! cargo build --release
//! TEST_QUORATE_BINARY=$PWD/target/release/quorate cargo test -p quorate-node --test it -- \
//!     --ignored --nocapture --test-threads 1 fleet::
//! ```
//!
//! `FLEET_SESSIONS` overrides the number of sessions. Timings are printed, not asserted.

mod authenticated;
mod connection;
mod ledger;
mod scenario;
mod workload;

use std::time::{Duration, Instant};

use scenario::{PRIMARY, STANDBY, Scenario};
use workload::{FilterKind, Fleet};

/// Messages per second, over all publishers.
const PUBLISH_RATE: usize = 4_000;
const MESSAGE_COUNT: usize = 20 * PUBLISH_RATE;

fn session_count(default: usize) -> usize {
    std::env::var("FLEET_SESSIONS").map_or(default, |count| {
        count.parse().expect("FLEET_SESSIONS must be a number")
    })
}

#[test]
#[ignore = "full-size scenario; needs a release binary"]
fn backlog_is_delivered_after_replicant_failover() {
    let sessions = session_count(8_000);
    let mut scenario = Scenario::start(Fleet {
        sessions,
        filters_per_session: 1,
        topic_bytes: 24,
        filters: FilterKind::Exact,
    });
    scenario.subscribe();
    scenario.publish((0..sessions).cycle().take(MESSAGE_COUNT), PUBLISH_RATE);
    scenario.wait_acked(MESSAGE_COUNT / 10);

    let killed_at = Instant::now();
    scenario.kill_primary();
    let reconnected_at = scenario.wait_connected(sessions);
    scenario.wait_delivered();
    scenario.report_recovery(killed_at, reconnected_at);
}

#[test]
#[ignore = "full-size scenario; needs a release binary"]
fn offline_wildcard_sessions_catch_up_despite_core_failure() {
    let sessions = session_count(10_000);
    let mut scenario = Scenario::start(Fleet {
        sessions,
        filters_per_session: 1,
        topic_bytes: 24,
        filters: FilterKind::Wildcard,
    });
    scenario.subscribe();
    scenario.disconnect();
    scenario.publish((0..sessions).cycle().take(MESSAGE_COUNT), PUBLISH_RATE);
    scenario.wait_acked(MESSAGE_COUNT);

    let started_at = Instant::now();
    // The devices reconnect over five seconds, and a core fails once a quarter of them are back.
    scenario.resume(STANDBY, Duration::from_secs(5));
    scenario.wait_connected(sessions / 4);
    scenario.kill_upstream_core_of(STANDBY);
    let reconnected_at = scenario.wait_connected(sessions);
    scenario.wait_delivered();
    scenario.report_recovery(started_at, reconnected_at);
}

#[test]
#[ignore = "full-size scenario; needs a release binary"]
fn mass_disconnect_does_not_force_snapshots() {
    let fleet = Fleet {
        sessions: session_count(5_000),
        filters_per_session: 50,
        topic_bytes: 100,
        filters: FilterKind::Exact,
    };
    // A sample is every 11th topic. Because 11 is below the 50 filters per session and coprime with
    // 50, a sample reaches every session and every position in the list of filters.
    let sample = |first: usize| (first..fleet.topic_count()).step_by(11);
    let mut scenario = Scenario::start(fleet);
    scenario.require_stability();
    scenario.subscribe();
    scenario.disconnect();
    scenario.probe();

    scenario.resume(PRIMARY, Duration::ZERO);
    scenario.wait_connected(fleet.sessions);
    scenario.publish(sample(0), PUBLISH_RATE);
    scenario.wait_delivered();
    scenario.probe();

    let killed_node = scenario.kill_primary();
    scenario.wait_connected(fleet.sessions);
    // Marking the node down removes all of its subscription routes from the cluster state. Like the
    // mass disconnect, that is a large change for the replicants to follow.
    scenario.wait_marked_down(&killed_node);
    scenario.publish(sample(1), PUBLISH_RATE);
    scenario.wait_delivered();
    scenario.probe();
}

#[test]
#[ignore = "full-size scenario; needs a release binary"]
fn client_with_huge_filters_does_not_force_snapshots() {
    let fleet = Fleet {
        // Each session is as large as `mqtt.max_subscription_bytes` allows.
        sessions: 16,
        filters_per_session: 64,
        topic_bytes: 16 * 1_024,
        filters: FilterKind::Exact,
    };
    let mut scenario = Scenario::start(fleet);
    scenario.require_stability();
    scenario.subscribe();
    for replicant in [PRIMARY, STANDBY] {
        scenario.disconnect();
        scenario.probe();
        scenario.resume(replicant, Duration::ZERO);
        scenario.wait_connected(fleet.sessions);
        scenario.publish(0..fleet.topic_count(), 250);
        scenario.wait_delivered();
        scenario.probe();
    }
}

/// One replicant serves 50,000 groups. They must get their messages, and must not delay other
/// persistent sessions or the replicant's lease renewals.
#[test]
#[ignore = "full-size scenario; needs a release binary"]
fn many_shared_subscriptions_do_not_disturb_the_replicant() {
    let mut scenario = Scenario::start(Fleet {
        sessions: session_count(1_000),
        filters_per_session: 50,
        topic_bytes: 24,
        filters: FilterKind::Shared,
    });
    scenario.require_stability();
    scenario.subscribe();
    scenario.publish((0..session_count(1_000)).cycle().take(8_000), PUBLISH_RATE);
    scenario.wait_acked(8_000);
    scenario.wait_delivered();
    scenario.probe();
}

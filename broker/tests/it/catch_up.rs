//! Tests of persistent sessions that resume with a large backlog.
//!
//! Sessions that are up to date share one read of the message log's tail. Lagging sessions
//! must read older messages to catch up, and should share those reads too.

use std::num::NonZeroU16;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_broker::MemoryUsage;
use quorate_model::message_log::ReadDepth;
use quorate_model::retained::QoS;
use quorate_mqtt::version::Version;

use crate::support::{Client, TestBroker, message, persistent_connect, wait_until};

const SESSIONS: usize = 30;
/// Enough to put every session too far behind to be served by reads of the tail.
const MESSAGES_PER_SESSION: u8 = 40;

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn lagging_sessions_share_reads_and_receive_their_backlog_in_order() {
    let broker = TestBroker::start();
    broker.control_plane.enable_message_log();
    let ids: Vec<String> = (0..SESSIONS).map(|n| format!("device{n}")).collect();
    for id in &ids {
        let mut device =
            broker.subscriber_with(&persistent_connect(Version::V5, id), id, QoS::AtLeastOnce);
        device.subscribe_to("all", QoS::AtLeastOnce);
        device.disconnect();
        broker.control_plane.wait_for_offline_session(id);
    }
    let mut publisher = broker.client(Version::V5, "publisher");
    for sequence in 0..MESSAGES_PER_SESSION {
        for id in &ids {
            publisher.publish(&message(id, QoS::AtLeastOnce, &[sequence]));
        }
    }

    // Leave reads unanswered, so that they can be counted once every session has resumed.
    broker.control_plane.log.stall_until_next_write();
    let resume = |id: &String| broker.connect(&persistent_connect(Version::V5, id));
    let mut devices: Vec<Client> = ids.iter().map(resume).collect();
    let reads = broker.control_plane.log.pending_read_count();
    assert!(reads < SESSIONS / 2, "{reads} reads are in flight");

    // This write ends the stall.
    publisher.publish(&message("all", QoS::AtLeastOnce, b"last"));
    for (id, device) in ids.iter().zip(&mut devices) {
        for sequence in 0..MESSAGES_PER_SESSION {
            device.expect_and_ack(id, &[sequence]);
        }
        device.expect_and_ack("all", b"last");
    }
}

#[test]
fn failed_read_does_not_queue_a_session_behind_the_backlogs_of_others() {
    let broker = TestBroker::start();
    broker.control_plane.enable_message_log();
    let connect = persistent_connect(Version::V5, "device");
    let device = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
    device.disconnect();
    broker.control_plane.wait_for_offline_session("device");

    let log = &broker.control_plane.log;
    log.stall_until_next_write();
    let _device = broker.connect(&connect);
    for _ in 0..2 {
        assert_eq!(log.fail_catch_up().depth, ReadDepth::Recent);
    }
}

#[test]
fn lagging_sessions_share_the_memory_for_reading_ahead() {
    let broker = TestBroker::with_config(|config| config.broker.threads = NonZeroU16::new(1));
    broker.control_plane.enable_message_log();
    let connects = ["a", "b", "c", "d"].map(|id| (id, persistent_connect(Version::V5, id)));
    for (id, connect) in &connects {
        let device = broker.subscriber_with(connect, "t", QoS::AtLeastOnce);
        device.disconnect();
        broker.control_plane.wait_for_offline_session(id);
    }
    let usage = MemoryUsage {
        used: 0,
        limit: 32 << 20,
    };
    broker.broker().monitor().tick(Duration::ZERO, Some(usage));

    let log = &broker.control_plane.log;
    log.stall_until_next_write();
    let _devices = connects.map(|(_, connect)| broker.connect(&connect));
    // The first read has started before the other sessions resumed.
    log.fail_catch_up();
    assert_eq!(log.fail_catch_up().max_session_kib, NonZeroU16::new(256));
}

/// The tail would otherwise visit thousands of such sessions for each message, and fall behind.
#[test]
fn offline_fleet_on_a_busy_filter_is_unloaded_and_loses_nothing() {
    const FLEET: usize = 70;
    let broker = TestBroker::with_config(|config| config.broker.threads = NonZeroU16::new(1));
    broker.control_plane.enable_message_log();
    let ids: Vec<String> = (0..FLEET).map(|n| format!("device{n}")).collect();
    for id in &ids {
        let connect = persistent_connect(Version::V5, id);
        let device = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
        device.disconnect();
        broker.control_plane.wait_for_offline_session(id);
    }

    let mut publisher = broker.client(Version::V5, "publisher");
    let mut published = 0_u32;
    wait_until(|| {
        publisher.publish(&message("t", QoS::AtLeastOnce, &published.to_be_bytes()));
        published += 1;
        broker.broker().metrics().sessions.load(Ordering::Relaxed) < FLEET
    });
    for id in &ids {
        let mut device = broker.connect(&persistent_connect(Version::V5, id));
        for number in 0..published {
            device.expect_and_ack("t", &number.to_be_bytes());
        }
    }
}

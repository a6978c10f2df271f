//! Takeovers between the broker and a scripted second node, and wills that must outlast a failure.

use std::assert_matches;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_broker::MemoryUsage;
use quorate_model::ids::{Epoch, Incarnation, NodeId, Timestamp};
use quorate_model::message_log::LogAlarm;
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::owner::Owner;
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_mqtt::packet::{Connect, Disconnect, LastWill, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::{
    Client, TestBroker, encode_all, last_will, message, persistent_connect, retained_message,
    tenants, wait_until,
};

const ID: &str = "device";

fn client_id() -> ClientId {
    tenants::client_id(ID)
}

fn broker() -> TestBroker {
    let broker = TestBroker::with_config(|config| config.broker.threads = NonZeroU16::new(1));
    broker.control_plane.add_remote_node();
    broker
}

fn with_will(connect: Connect<'_>) -> Connect<'_> {
    let will = LastWill {
        retain: true,
        ..last_will("will", QoS::AtMostOnce, b"gone")
    };
    Connect {
        will: Some(will),
        ..connect
    }
}

fn owner(broker: &TestBroker) -> Option<Owner> {
    let control_plane = &broker.control_plane;
    control_plane.read(|state| state.owner(&client_id()))
}

fn has_unfinished_wills(broker: &TestBroker) -> bool {
    let control_plane = &broker.control_plane;
    control_plane.read(|state| state.has_due_wills(Timestamp::new(u64::MAX)))
}

fn claim_remotely(broker: &TestBroker) -> Reply {
    let claim = Command::Claim {
        client: client_id(),
        expected_epoch: owner(broker).map(|owner| owner.epoch),
    };
    broker.control_plane.commit_as_remote(claim)
}

/// Whether the connection is open and has received nothing.
fn is_silent(client: &mut Client) -> bool {
    let timeout = client.socket.as_ref().unwrap().read_timeout().unwrap();
    let received = client.receive_within(Duration::from_millis(1));
    let socket = client.socket.as_ref().unwrap();
    socket.set_read_timeout(timeout).unwrap();
    matches!(received, Ok(None))
}

/// Returns a connection that waits for the remote node, and the epoch of that node's claim.
fn waiting_connection(broker: &TestBroker) -> (Client, Epoch) {
    claim_remotely(broker);
    let mut client = broker.send_connect(&Connect::new(Version::V5, ID));
    wait_until(|| !owner(broker).unwrap().waiters.is_empty());
    // Another client's claim is not held up, and its reply follows that of the waiting claim.
    let _other = broker.client(Version::V5, "other");
    assert!(is_silent(&mut client));
    (client, owner(broker).unwrap().epoch)
}

#[test]
fn connack_waits_until_the_previous_owner_has_released_the_client() {
    let broker = broker();
    let (mut connection, epoch) = waiting_connection(&broker);
    let client = client_id();
    let release = Command::Release { client, epoch };
    broker.control_plane.commit_as_remote(release);
    connection.expect_accepted();
}

#[test]
fn connack_waits_until_the_previous_owner_is_down() {
    let broker = broker();
    let (mut older, _) = waiting_connection(&broker);
    let mut newer = broker.send_connect(&Connect::new(Version::V5, ID));
    older.expect_closed();
    broker.control_plane.commit_as_remote(Command::MemberDown {
        node: NodeId::new(2),
        incarnation: Incarnation::new(1),
    });
    newer.expect_accepted();
}

#[test]
fn rejoin_closes_an_idle_clean_session_whose_client_id_was_used_elsewhere() {
    let broker = broker();
    let control_plane = &broker.control_plane;
    let mut connection = broker.client(Version::V5, ID);
    let release = || Command::Release {
        client: client_id(),
        epoch: owner(&broker).unwrap().epoch,
    };
    // Simulate this node being marked down, which also drops its claims without notifying it.
    control_plane.commit(release());
    claim_remotely(&broker);
    control_plane.commit_as_remote(release());
    drop(control_plane.peers.resync());
    connection.expect_disconnect(ReasonCode::UseAnotherServer);
}

#[test]
fn clean_subscriber_gets_no_message_once_its_node_has_been_dropped() {
    let broker = TestBroker::with_config(|config| config.broker.threads = NonZeroU16::new(1));
    let control_plane = &broker.control_plane;
    control_plane.set_local_node();
    let mut subscriber = broker.subscriber(Version::V5, ID, "t", QoS::AtLeastOnce);
    control_plane.read(|state| control_plane.peers.members_changed(state.view()));
    // This node is not up in an empty view. No resync has disconnected the subscriber yet.
    control_plane
        .peers
        .members_changed(ClusterState::new(0).view());
    broker.publish(
        Version::V5,
        &message("t", QoS::AtLeastOnce, b"after the gap"),
    );
    subscriber.expect_disconnect(ReasonCode::UseAnotherServer);
}

#[test]
fn resync_reclaims_more_sessions_than_fit_into_one_round() {
    let broker = TestBroker::with_config(|config| config.broker.threads = NonZeroU16::new(1));
    let connect = |number| broker.client(Version::V5, &format!("earlier-{number}"));
    let _earlier: Vec<_> = (0..260).map(connect).collect();
    let mut last = broker.client(Version::V5, ID);
    broker.control_plane.commit(Command::Release {
        client: client_id(),
        epoch: owner(&broker).unwrap().epoch,
    });
    drop(broker.control_plane.peers.resync());
    last.expect_disconnect(ReasonCode::UseAnotherServer);
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn keep_alive_timeouts_beyond_one_round_wait_for_the_cluster() {
    const ROUND: usize = 2_048;
    let broker = TestBroker::with_config(|config| config.broker.threads = NonZeroU16::new(1));
    let connected = || broker.broker().metrics().clients.load(Ordering::Relaxed);
    for number in 1..ROUND {
        broker.connect_and_abort(&Connect::new(Version::V5, &format!("earlier-{number}")));
    }
    wait_until(|| broker.control_plane.read(ClusterState::owner_count) == 0);
    let mut silent = ["a", "b", "c"].map(|id| {
        let mut connect = Connect::new(Version::V5, id);
        connect.keep_alive_s = 4;
        broker.connect(&connect)
    });
    // With two proposals in flight, further commands stay in the queue.
    broker.control_plane.pause_commits();
    let _connecting = [1, 2].map(|count| {
        let client = broker.send_connect(&Connect::new(Version::V5, &format!("new-{count}")));
        broker.control_plane.wait_for_pending_proposals(count);
        client
    });

    wait_until(|| connected() < 3);
    std::thread::sleep(Duration::from_millis(200));
    assert_eq!(connected(), 2);
    broker.control_plane.resume_commits();
    for client in &mut silent {
        client.expect_disconnect(ReasonCode::KeepAliveTimeout);
    }
}

#[test]
fn reconnect_to_another_node_does_not_publish_a_cancelled_will() {
    let broker = broker();
    let mut watcher = broker.watcher("will");
    let mut client = broker.connect(&with_will(Connect::new(Version::V5, ID)));
    broker.control_plane.pause_commits();
    client.send_disconnect();
    broker.control_plane.wait_for_pending_proposals(1);
    let reply = claim_remotely(&broker);
    assert!(matches!(reply, Reply::HandoverPending { .. }), "{reply:?}");
    // The socket stays open until the will's removal has committed.
    watcher.expect_nothing_pending();
    assert!(is_silent(&mut client));
    broker.control_plane.resume_commits();
    client.expect_closed();
    wait_until(|| owner(&broker).is_none());
    assert_matches!(claim_remotely(&broker), Reply::Claimed { .. });
    watcher.expect_nothing_pending();
}

#[test]
fn handover_finds_a_disconnect_that_backpressure_has_left_unread() {
    let broker = broker();
    let mut watcher = broker.watcher("will");
    let mut client = broker.connect(&with_will(Connect::new(Version::V5, ID)));
    // Critical memory pressure pauses a connection at its next PUBLISH.
    let used = 16 << 20;
    let limit = 16 << 20;
    let mut monitor = broker.broker().monitor();
    monitor.tick(Duration::ZERO, Some(MemoryUsage { used, limit }));
    client.send_publish(&message("t", QoS::AtMostOnce, b"held"));
    watcher.expect_nothing_pending();
    client.send_disconnect();
    claim_remotely(&broker);
    wait_until(|| owner(&broker).is_none() && !has_unfinished_wills(&broker));
    watcher.expect_nothing_pending();
}

/// Sends a PUBLISH and a DISCONNECT in one write.
fn publish_and_disconnect(client: &mut Client, reason: ReasonCode) {
    let packets = [
        Packet::Publish(message("t", QoS::AtLeastOnce, b"x")),
        Packet::Disconnect(Disconnect::new(reason)),
    ];
    client.send_bytes(&encode_all(Version::V5, &packets));
}

#[test]
fn disconnect_behind_a_refused_publish_cancels_the_will() {
    let broker = broker();
    broker.control_plane.enable_message_log();
    let mut watcher = broker.watcher("will");
    let connect = persistent_connect(Version::V5, "subscriber");
    let _subscriber = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
    let disk = LogAlarm::FullDisk(NodeId::new(1));
    broker.control_plane.commit(Command::RaiseAlarm(disk));
    for reason in [ReasonCode::Success, ReasonCode::DisconnectWithWill] {
        let mut client = broker.connect(&with_will(Connect::new(Version::V5, ID)));
        publish_and_disconnect(&mut client, reason);
        client.expect_disconnect(ReasonCode::ServerBusy);
        wait_until(|| owner(&broker).is_none() && !has_unfinished_wills(&broker));
        if reason == ReasonCode::DisconnectWithWill {
            watcher.expect_message("will", b"gone");
        }
        watcher.expect_nothing_pending();
    }
}

#[test]
fn unhandled_disconnect_cancels_the_will_when_an_earlier_publish_fails() {
    let broker = broker();
    let mut watcher = broker.watcher("will");
    let mut client = broker.connect(&with_will(Connect::new(Version::V5, ID)));
    broker.control_plane.pause_commits();
    client.send_publish(&retained_message("t", QoS::AtLeastOnce, b"fails"));
    broker.control_plane.wait_for_pending_proposals(1);
    // Critical memory pressure pauses a connection at its next PUBLISH.
    let used = 16 << 20;
    let limit = 16 << 20;
    let mut monitor = broker.broker().monitor();
    monitor.tick(Duration::ZERO, Some(MemoryUsage { used, limit }));
    publish_and_disconnect(&mut client, ReasonCode::Success);
    broker.control_plane.fail_next();
    broker.control_plane.resume_commits();
    client.expect_disconnect(ReasonCode::ServerBusy);
    wait_until(|| owner(&broker).is_none() && !has_unfinished_wills(&broker));
    watcher.expect_nothing_pending();
}

#[test]
fn handover_closes_the_connection_and_publishes_its_will_once() {
    let broker = broker();
    let mut watcher = broker.watcher("will");
    let mut client = broker.connect(&with_will(Connect::new(Version::V5, ID)));
    claim_remotely(&broker);
    client.expect_disconnect(ReasonCode::SessionTakenOver);
    watcher.expect_message("will", b"gone");
    wait_until(|| matches!(claim_remotely(&broker), Reply::Claimed { .. }));
    assert!(!has_unfinished_wills(&broker));
    watcher.expect_nothing_pending();
}

#[test]
fn handover_does_not_drop_a_publish_that_waits_for_the_will() {
    let broker = broker();
    let mut watcher = broker.watcher("will");
    let _first = broker.connect(&with_will(Connect::new(Version::V5, ID)));
    broker.control_plane.pause_commits();
    let connect = [Packet::Connect(Connect::new(Version::V5, ID))];
    let mut second = broker.open_and_send(Version::V5, &encode_all(Version::V5, &connect));
    broker.control_plane.wait_for_pending_proposals(1);
    broker.control_plane.commit_next();
    second.expect_accepted();
    second.publish_and_ping(&message("will", QoS::AtMostOnce, b"back"));
    watcher.expect_message("will", b"gone");

    claim_remotely(&broker);
    watcher.expect_nothing_pending();
    second.expect_nothing_pending();
    broker.control_plane.resume_commits();
    watcher.expect_message("will", b"back");
    second.expect_disconnect(ReasonCode::SessionTakenOver);
    wait_until(|| matches!(claim_remotely(&broker), Reply::Claimed { .. }));
}

#[test]
fn will_stays_in_the_cluster_until_it_has_been_stored() {
    let broker = broker();
    let mut watcher = broker.watcher("will");
    let client = broker.connect(&with_will(Connect::new(Version::V5, ID)));
    broker.control_plane.pause_commits();
    client.close_without_disconnect();
    broker.control_plane.wait_for_pending_proposals(1);
    broker.control_plane.commit_next();
    watcher.expect_message("will", b"gone");
    // The command that retains the will has not committed.
    assert!(has_unfinished_wills(&broker));
    broker.control_plane.resume_commits();
    wait_until(|| !has_unfinished_wills(&broker));
}

#[test]
fn shutdown_leaves_the_wills_of_persistent_sessions_to_the_cluster() {
    let mut broker = broker();
    let control_plane = Arc::clone(&broker.control_plane);
    control_plane.enable_message_log();
    let _client = broker.connect(&with_will(persistent_connect(Version::V3_1_1, ID)));
    broker.drain();
    assert_eq!(control_plane.restart_and_count_wills(), 1);
}

#[test]
fn shutdown_lets_another_node_claim_a_client_and_its_will_at_once() {
    let mut broker = broker();
    let _client = broker.connect(&with_will(Connect::new(Version::V3_1_1, ID)));
    broker.drain();
    let reply = claim_remotely(&broker);
    let has_will = matches!(reply, Reply::ClaimedWithPreviousWill { .. });
    assert!(has_will, "{reply:?}");
}

/// After a connect storm, TCP can deliver an abandoned attempt long after the next has succeeded.
#[cfg(target_os = "linux")]
#[test]
fn abandoned_connect_takes_over_only_if_it_has_further_packets() {
    let broker = broker();
    let send_and_close = |packets: &[Packet<'_>]| {
        let socket = std::net::TcpStream::connect(broker.address).unwrap();
        // The packets and the close then arrive in one segment.
        socket2::SockRef::from(&socket).set_tcp_cork(true).unwrap();
        let mut client = Client::from_socket(socket.try_clone().unwrap(), Version::V5);
        client.send_bytes(&encode_all(Version::V5, packets));
        socket.shutdown(std::net::Shutdown::Write).unwrap();
        client
    };
    let mut watcher = broker.watcher("t");
    let connect = Connect::new(Version::V5, ID);
    let mut current = broker.connect(&connect);

    send_and_close(&[Packet::Connect(connect.clone())]).expect_closed();
    current.expect_nothing_pending();

    let publish = Packet::Publish(message("t", QoS::AtMostOnce, b"x"));
    let _late = send_and_close(&[Packet::Connect(connect), publish]);
    watcher.expect_message("t", b"x");
    current.expect_disconnect(ReasonCode::SessionTakenOver);
}

//! Checks that the QUIC listener thread exits with an error when its endpoint closes unexpectedly.

use std::thread::sleep;
use std::time::Instant;

use mio::{Poll, Token, Waker};
use quorate_model::ids::Revision;
use quorate_model::retained::RetainedQuota;
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use quorate_mqtt::limits::Limits;

use super::*;
use crate::authentication::Authenticator;
use crate::config::{AuthenticationConfig, BrokerConfig, ListenerConfig, SharedStrategy};
use crate::control_plane::{ControlPlane, ProposalCallback, VisibilityWait};
use crate::listener::Listener;
use crate::listener_transport::ListenerTransport;
use crate::mailbox::Mailbox;
use crate::peers::Peers;
use crate::reactor::Clock;

/// A stub for the broker's interface to the cluster. No client in this test gets far enough to use
/// it.
struct NoCluster;

impl ControlPlane for NoCluster {
    fn propose(&self, commands: Vec<Command>, _: ProposalCallback) {
        panic!("unexpected proposal: {commands:?}");
    }

    fn view(&self, _: &mut dyn FnMut(&ClusterView)) {}

    fn when_visible(&self, _: Revision, _: VisibilityWait, callback: Box<dyn FnOnce(bool) + Send>) {
        callback(true);
    }
}

/// Returns the state that a broker's threads share. Its one listener has no certificate and so
/// answers no client.
fn broker_state() -> Arc<Shared> {
    let listener = ListenerConfig {
        name: "quic.test".to_owned(),
        bind: ([127, 0, 0, 1], 0).into(),
        max_connections: 1,
        max_connect_rate: None,
        first_packet_timeout: Duration::from_secs(20),
        max_bytes_rate: None,
        max_messages_rate: None,
        // Plain TCP needs no certificate. The test starts a QUIC endpoint for it regardless.
        transport: ListenerTransport::TCP,
    };
    // Apart from `listeners`, these settings do not affect the test.
    let config = BrokerConfig {
        listeners: vec![listener.clone()],
        authentication: AuthenticationConfig::default(),
        limits: Limits::default(),
        max_partial_packet_bytes: 1 << 20,
        max_sessions: 100,
        retained_quota: RetainedQuota::UNLIMITED,
        shared_strategy: SharedStrategy::RoundRobin,
        keep_qos_0: false,
        threads: 1,
        server_reference: None,
        hash_seed: 7,
        drain_timeout: Duration::from_secs(5),
    };
    let authenticator = Authenticator::new(&config.authentication).unwrap();
    let waker = Waker::new(Poll::new().unwrap().registry(), Token(0)).unwrap();
    Arc::new(Shared::new(
        config,
        vec![Listener::new(listener).unwrap()],
        Arc::new(NoCluster),
        authenticator,
        vec![Mailbox::new(waker)],
        Peers::default(),
        Clock::start(),
    ))
}

#[test]
fn listener_exits_with_error_when_socket_is_lost() {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    // The last argument is the index of the listener in the configuration.
    let listener = QuicListener::start(socket, &broker_state(), 0).unwrap();
    sleep(Duration::from_millis(20));
    assert!(!listener.is_finished());
    // To the accept loop, a closed endpoint looks the same as a lost socket.
    listener.endpoint.close(VarInt::from_u32(0), b"");
    let deadline = Instant::now() + Duration::from_secs(20);
    while !listener.is_finished() {
        assert!(Instant::now() < deadline, "listener thread did not exit");
        sleep(Duration::from_millis(5));
    }
    let error = listener.shutdown().join().unwrap().unwrap_err();
    assert!(error.to_string().contains("lost its socket"), "{error}");
}

//! Tests of changes to the listeners of a running broker.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::num::NonZeroU32;

use quinn::TransportConfig;
use quorate_conf::{AuthMethod, ListenerName, Secret};
use quorate_mqtt::packet::Connect;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use rustls::version::TLS13;

use crate::support::{
    QuicClient, TestBroker, TestCa, connect_client, quic_listener, server_config, stream_listener,
    tcp_listener,
};

fn addresses(broker: &TestBroker) -> Vec<SocketAddr> {
    let listeners = broker.broker().admin().listeners();
    listeners.iter().map(|listener| listener.address).collect()
}

#[test]
fn listeners_come_and_go_without_disturbing_the_clients_of_others() {
    let ca = TestCa::generate();
    let quic = quic_listener(server_config(&ca));
    let quic_config = ca.client_config_with(&[&TLS13], None, &["mqtt"]);
    let mut extra = tcp_listener();
    extra.id.name = ListenerName::new("extra").unwrap();
    let broker = TestBroker::start();
    let mut bystander = broker.client(Version::V5, "bystander");
    // The second round reopens closed listeners.
    for _ in 0..2 {
        broker.reconfigure(|config| config.listeners.extend([extra.clone(), quic.clone()]));
        let open = addresses(&broker);
        let mut over_tcp = connect_client(open[1], "tcp");
        let endpoint = QuicClient::open(open[2], &quic_config, TransportConfig::default()).unwrap();
        let _over_quic = endpoint.connect(&Connect::new(Version::V5, "quic"));

        broker.reconfigure(|_| {});
        over_tcp.expect_disconnect(ReasonCode::UseAnotherServer);
        assert_eq!(addresses(&broker), [broker.address]);
    }
    bystander.expect_nothing_pending();
}

#[test]
fn listener_keeps_its_clients_and_their_count_when_it_binds_its_port_anew() {
    let broker = TestBroker::start();
    let mut first = broker.client(Version::V5, "first");
    broker.reconfigure(|config| {
        // It was configured with port 0.
        config.listeners[0].common.bind = broker.address;
        config.listeners[0].common.max_connections = NonZeroU32::new(2).unwrap();
    });
    let _second = broker.client(Version::V5, "second");
    let third = Connect::new(Version::V5, "third");
    broker.expect_refusal(&third, ReasonCode::ServerBusy);
    first.expect_nothing_pending();
}

#[test]
fn listener_that_cannot_move_stays_as_it_was() {
    let broker = TestBroker::start();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut config = TestBroker::default_config();
    config.listeners[0].common.bind = taken.local_addr().unwrap();
    config.listeners[0].common.allow_anonymous = Some(false);
    let configurator = broker.broker().configurator();
    for errors in [configurator.check(&config), configurator.apply(&config)] {
        assert!(
            errors[0].to_string().contains("failed to bind"),
            "{errors:?}"
        );
    }
    broker.client(Version::V5, "late").expect_nothing_pending();
}

#[test]
fn checked_change_survives_the_loss_of_its_port_and_files() {
    let ca = TestCa::generate();
    let broker = TestBroker::start();
    // No other test uses this address, so its port stays free.
    let free = TcpListener::bind("127.0.0.77:0").unwrap();
    let address = free.local_addr().unwrap();
    drop(free);
    let mut extra = stream_listener(Some(server_config(&ca)), None);
    extra.common.bind = address;
    let secret = ca.file_path("secret");
    fs::write(&secret, "hunter2").unwrap();
    let mut config = TestBroker::default_config();
    config.listeners.push(extra);
    config.auth_jwt.secret = Some(Secret::new(format!("file://{}", secret.display())));
    let configurator = broker.broker().configurator();
    let errors = configurator.check(&config);
    assert!(errors.is_empty(), "{errors:?}");

    let _rival = TcpListener::bind(address);
    fs::remove_file(ca.file_path("server.key")).unwrap();
    fs::remove_file(secret).unwrap();
    let errors = configurator.apply(&config);
    assert!(errors.is_empty(), "{errors:?}");
    assert_eq!(addresses(&broker), [broker.address, address]);
}

#[test]
fn anonymous_access_is_no_side_effect() {
    let broker = TestBroker::start();
    let configurator = broker.broker().configurator();
    let open = TestBroker::default_config();
    let mut protected = open.clone();
    protected.listeners[0].common.authenticators = vec![AuthMethod::Password];
    let mut extra = tcp_listener();
    extra.id.name = ListenerName::new("extra").unwrap();
    let mut extended = protected.clone();
    extended.listeners.push(extra);
    for mut new in [open.clone(), extended] {
        assert!(configurator.exposed(&open, &new).is_none());
        assert!(configurator.exposed(&protected, &new).is_some());
        new.auth.allow_anonymous = Some(true);
        assert!(configurator.exposed(&protected, &new).is_none());
    }
}

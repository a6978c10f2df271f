//! Tests that refused connections leave a record for the operator.

use std::io::Write;
use std::net::SocketAddr;

use quorate_faults::ports::free_port;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::assertions::assert_contains;
use crate::support::ca::TestCa;
use crate::support::client::{Client, connect_v5, message, tcp_connect};
use crate::support::node::Node;
use crate::support::wait::{wait_for_listener, wait_for_text};

#[test]
fn refusals_are_listed_logged_once_and_raise_an_alarm() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::generate();
    let tls_address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let mut node = Node::new(dir.path(), "node").with([
        "node.roles=core,replicant".to_owned(),
        "mqtt.max_packet_size=2KB".to_owned(),
        "listeners.tcp.default.enabled=true".to_owned(),
        format!("listeners.tls.default.bind={tls_address}"),
    ]);
    node.settings.extend(ca.listener_settings("tls.default"));
    node.listen_mqtt();
    node.start_as_member();
    wait_for_listener(node.mqtt_address());
    let address = node.mqtt_address();

    let mut large = connect_v5(address, "large");
    large.send_publish(&message("t", QoS::AtMostOnce, &[0; 4_096]));
    large.expect_disconnect(ReasonCode::PacketTooLarge);
    let mut plaintext = tcp_connect(tls_address);
    plaintext.write_all(b"this is not TLS").unwrap();
    let listed = || Ok(node.cli("client disconnects").stdout);
    wait_for_text(&["packet_too_large", "tls_handshake (refused: TLS"], listed);

    for _ in 0..100 {
        let mut client = Client::open(address, Version::V5);
        client.send(&Packet::Connect(Connect {
            auth_method: Some("guess"),
            user_name: Some("victim"),
            ..Connect::new(Version::V5, "guesser")
        }));
        client.expect_refusal(ReasonCode::BadAuthenticationMethod);
    }
    let listed = node.cli("client disconnects guesser --limit 1").stdout;
    for part in ["guesser", "victim", "127.0.0.1", "bad_credentials"] {
        assert_contains(&listed, part);
    }
    let alarms = || Ok(node.cli("cluster alarms").stdout);
    wait_for_text(&["logins or TLS handshakes failed"], alarms);
    assert_eq!(node.full_log().matches("bad_credentials").count(), 1);
}

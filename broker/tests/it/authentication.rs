//! Tests of MQTT 5 enhanced authentication and re-authentication with SCRAM-SHA-256, over real
//! sockets.
//!
//! A client ID in use by one user cannot be taken over by another.

use std::time::Duration;

use quorate_broker::ControlPlane;
use quorate_conf::HumanDuration;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::scram_client::{
    METHOD, NONCE, ScramClient, alice, auth_connect, auth_packet, authenticate, expect_challenge,
    reauthenticate, send_proof, start_auth, start_reauth,
};
use crate::support::users::{Users, broker_with_users};
use crate::support::{SHORT_TIMEOUT, TestBroker, encode_all, message};

#[test]
fn correct_password_is_accepted() {
    let (broker, _users) = broker_with_users(false);
    // The GS2 headers of clients that do not use channel binding.
    for header in ["n,,", "y,,"] {
        let mut scram = alice();
        scram.gs2_header = header;
        let mut client = authenticate(&broker, "id", scram);
        client.subscribe_to("a", QoS::AtLeastOnce);
        client.send_publish(&message("a", QoS::AtMostOnce, b"1"));
        assert_eq!(client.receive().as_publish().payload, b"1");
    }
}

#[test]
fn client_id_pattern_applies_to_scram() {
    let broker = TestBroker::with_config(|config| {
        config.auth.client_id_pattern = Some("${username}".parse().unwrap());
    });
    let _users = Users::add_to(&broker);
    authenticate(&broker, "alice", alice());
    let mut scram = alice();
    let (mut client, challenge) = start_auth(&broker, "bob", &scram);
    send_proof(&mut client, &mut scram, &challenge);
    client.expect_refusal(ReasonCode::ClientIdentifierNotValid);
}

#[test]
fn wrong_password_and_unknown_user_get_identical_refusals() {
    let (broker, _users) = broker_with_users(false);
    let mut refusals = Vec::new();
    for (user, password) in [("alice", "Pencil"), ("nobody", "pencil"), ("bob", "pencil")] {
        let mut scram = ScramClient::new(user, password, NONCE);
        let (mut client, challenge) = start_auth(&broker, "id", &scram);
        send_proof(&mut client, &mut scram, &challenge);
        let received = client.receive();
        assert_eq!(received.as_connack().reason, ReasonCode::NotAuthorized);
        client.expect_closed();
        refusals.push(received.body);
    }
    assert!(refusals.iter().all(|refusal| *refusal == refusals[0]));
}

/// Every challenge is unique, so a proof from one connection is invalid on another.
#[test]
fn proof_cannot_be_replayed() {
    let (broker, _users) = broker_with_users(false);
    let (_first_client, challenge) = start_auth(&broker, "id", &alice());
    let (mut other, other_challenge) = start_auth(&broker, "id", &alice());
    assert_ne!(challenge, other_challenge);
    send_proof(&mut other, &mut alice(), &challenge);
    other.expect_refusal(ReasonCode::NotAuthorized);
}

#[test]
fn invalid_auth_method_or_data_in_connect_is_refused() {
    let (broker, _users) = broker_with_users(false);
    let client_first = alice().client_first();
    for method in ["PLAIN", "scram-sha-256", ""] {
        let connect = auth_connect("id", method, &client_first);
        broker.expect_refusal(&connect, ReasonCode::BadAuthenticationMethod);
    }
    let mut connect = auth_connect("id", METHOD, &client_first);
    TestBroker::start().expect_refusal(&connect, ReasonCode::BadAuthenticationMethod);
    let invalid: [&[u8]; 3] = [b"", b"\xff\0", &[b'n'; 60_000]];
    for data in invalid.map(Some).into_iter().chain([None]) {
        connect.auth_data = data;
        broker.expect_refusal(&connect, ReasonCode::NotAuthorized);
    }
}

#[test]
fn unexpected_packet_during_authentication_is_refused() {
    let (broker, _users) = broker_with_users(false);
    let client_first = alice().client_first();
    let connect = Packet::Connect(auth_connect("id", METHOD, &client_first));
    let packets = [
        connect.clone(),
        Packet::Connect(Connect::new(Version::V5, "id")),
        Packet::Publish(message("a", QoS::AtMostOnce, b"1")),
        Packet::PingReq,
        auth_packet(ReasonCode::ReAuthenticate, METHOD, &client_first),
        auth_packet(ReasonCode::Success, METHOD, &client_first),
        auth_packet(ReasonCode::ContinueAuthentication, "PLAIN", &client_first),
    ];
    for packet in packets {
        let (mut client, _) = start_auth(&broker, "id", &alice());
        client.send(&packet);
        client.expect_refusal(ReasonCode::ProtocolError);
        // The same applies if the packet is pipelined behind the CONNECT.
        let bytes = encode_all(Version::V5, &[connect.clone(), packet]);
        let mut client = broker.open_and_send(Version::V5, &bytes);
        expect_challenge(&mut client);
        client.expect_refusal(ReasonCode::ProtocolError);
    }
    // AUTH with reserved flags, without a property length and without a method; a PUBLISH to a
    // wildcard topic; an oversized AUTH.
    for (bytes, reason) in [
        (&[0xf1, 0x00][..], ReasonCode::MalformedPacket),
        (&[0xf0, 0x01, 0x18], ReasonCode::MalformedPacket),
        (&[0xf0, 0x02, 0x18, 0x00], ReasonCode::ProtocolError),
        (&[0x30, 4, 0, 1, b'#', 0], ReasonCode::MalformedPacket),
        (&[0xf0, 0xff, 0xff, 0xff, 0x7f], ReasonCode::PacketTooLarge),
    ] {
        let (mut client, _) = start_auth(&broker, "id", &alice());
        client.send_bytes(bytes);
        client.expect_refusal(reason);
    }
    let (mut client, _) = start_auth(&broker, "id", &alice());
    client.send_disconnect();
    client.expect_closed();
}

#[test]
fn unanswered_challenge_times_out() {
    let timeout = HumanDuration::new(SHORT_TIMEOUT);
    let broker = TestBroker::with_config(|config| config.auth.timeout = timeout);
    Users::add_to(&broker);
    let (mut client, _) = start_auth(&broker, "id", &alice());
    client.expect_closed();
}

#[test]
fn unexpected_auth_packet_closes_connection() {
    let (broker, _users) = broker_with_users(true);
    let client_first = alice().client_first();
    let reauth_packet = auth_packet(ReasonCode::ReAuthenticate, METHOD, &client_first);
    let continue_packet = auth_packet(ReasonCode::ContinueAuthentication, METHOD, &client_first);
    for packet in [&reauth_packet, &continue_packet] {
        // AUTH from a client that connected without an authentication method, then before CONNECT.
        let mut client = broker.client(Version::V5, "without a method");
        client.send(packet);
        client.expect_disconnect(ReasonCode::ProtocolError);
        let mut client = broker.open_socket(Version::V5);
        client.send(packet);
        client.expect_closed();
    }
    // After authentication, the only valid AUTH is Re-authenticate with the original method.
    let invalid_packets = [
        continue_packet,
        auth_packet(ReasonCode::Success, METHOD, &client_first),
        auth_packet(ReasonCode::ReAuthenticate, "PLAIN", &client_first),
    ];
    for packet in &invalid_packets {
        let mut client = authenticate(&broker, "alice", alice());
        client.send(packet);
        client.expect_disconnect(ReasonCode::ProtocolError);
    }
    // A second re-authentication starts before the first has finished.
    let mut client = authenticate(&broker, "alice", alice());
    start_reauth(&mut client, &alice());
    expect_challenge(&mut client);
    start_reauth(&mut client, &alice());
    client.expect_disconnect(ReasonCode::ProtocolError);
    // The method changes in the middle of a re-authentication.
    let mut client = authenticate(&broker, "alice", alice());
    start_reauth(&mut client, &alice());
    expect_challenge(&mut client);
    let other_method = auth_packet(ReasonCode::ContinueAuthentication, "PLAIN", &client_first);
    client.send(&other_method);
    client.expect_disconnect(ReasonCode::ProtocolError);
    // MQTT 3 has no AUTH packet (0xf0).
    let mut client = broker.client(Version::V3_1_1, "old");
    client.send_bytes(&[0xf0, 0x00]);
    client.expect_closed();
}

#[test]
fn messages_flow_during_reauthentication() {
    let (broker, _users) = broker_with_users(false);
    let mut client = authenticate(&broker, "alice", alice());
    client.subscribe_to("a", QoS::AtLeastOnce);
    let mut other = authenticate(&broker, "bob", ScramClient::new("bob", "rubber", NONCE));
    for _ in 0..3 {
        let mut scram = alice();
        start_reauth(&mut client, &scram);
        let challenge = expect_challenge(&mut client);
        other.publish(&message("a", QoS::AtLeastOnce, b"1"));
        client.receive_and_ack();
        client.send_publish(&message("a", QoS::AtMostOnce, b"2"));
        assert_eq!(client.receive().as_publish().payload, b"2");
        send_proof(&mut client, &mut scram, &challenge);
        let received = client.receive();
        let success = received.as_auth();
        assert_eq!(success.reason, ReasonCode::Success);
        assert_eq!(success.method, Some(METHOD));
        assert!(scram.verify_server_final(success.data.unwrap()));
        client.expect_nothing_pending();
    }
}

#[test]
fn failed_reauthentication_disconnects_client() {
    let (broker, users) = broker_with_users(false);
    let mut client = authenticate(&broker, "alice", alice());
    // A malformed client-first message is refused without a challenge.
    let malformed = ScramClient::new("alice,", "pencil", "bad nonce");
    start_reauth(&mut client, &malformed);
    client.expect_disconnect(ReasonCode::NotAuthorized);
    // A wrong password, valid credentials of a different user, and an unknown user.
    for (user, password) in [("alice", "Pencil"), ("bob", "rubber"), ("nobody", "pencil")] {
        let mut client = authenticate(&broker, "alice", alice());
        reauthenticate(&mut client, ScramClient::new(user, password, NONCE));
        client.expect_disconnect(ReasonCode::NotAuthorized);
    }
    // A user that is removed during the exchange does not get to finish it.
    let mut client = authenticate(&broker, "alice", alice());
    start_reauth(&mut client, &alice());
    expect_challenge(&mut client);
    users.remove("alice");
    client.expect_disconnect(ReasonCode::NotAuthorized);
}

#[test]
fn password_change_during_authentication_is_refused() {
    let (broker, users) = broker_with_users(false);
    let mut scram = alice();
    let (mut client, challenge) = start_auth(&broker, "id", &scram);
    users.set("alice", quorate_auth::password::hash(b"pen").unwrap());
    send_proof(&mut client, &mut scram, &challenge);
    assert_ne!(client.receive().as_connack().reason, ReasonCode::Success);
}

/// A new connection to the same session cannot finish a re-authentication that the previous
/// connection started.
#[test]
fn reauthentication_does_not_survive_reconnect() {
    let (broker, _users) = broker_with_users(false);
    let mut scram = alice();
    let client_first = scram.client_first();
    let connect = Connect {
        session_expiry_s: Some(60),
        clean_start: false,
        ..auth_connect("alice", METHOD, &client_first)
    };
    let mut reauth_challenge = Vec::new();
    // The first connection starts a re-authentication, and the second tries to finish it.
    for _ in 0..2 {
        let mut client = broker.send_connect(&connect);
        let connect_challenge = expect_challenge(&mut client);
        send_proof(&mut client, &mut scram, &connect_challenge);
        client.receive();
        if !reauth_challenge.is_empty() {
            send_proof(&mut client, &mut scram, &reauth_challenge);
            return client.expect_disconnect(ReasonCode::ProtocolError);
        }
        start_reauth(&mut client, &alice());
        reauth_challenge = expect_challenge(&mut client);
    }
}

/// An authenticated and an anonymous client claim the same free client ID in one iteration of the
/// event loop. The loser must be refused rather than take over from the winner.
#[test]
fn only_one_of_two_racing_users_gets_the_client_id() {
    let (broker, _users) = broker_with_users(true);
    let mut bystander = broker.client(Version::V5, "bystander");
    for id in ["1", "2", "3", "4"] {
        let mut scram = alice();
        let (mut authenticated, challenge) = start_auth(&broker, id, &scram);
        let mut anonymous = broker.open_socket(Version::V5);
        let connect = Packet::Connect(Connect::new(Version::V5, id));
        // `view` holds the lock on the fake cluster state, so the bystander's SUBSCRIBE (the raw
        // bytes below) blocks the event loop until both clients' packets have been sent.
        broker.control_plane.view(&mut |_| {
            bystander.send_bytes(&[0x82, 0x07, 0, 1, 0, 0, 1, id.as_bytes()[0], 0]);
            std::thread::sleep(Duration::from_millis(50));
            send_proof(&mut authenticated, &mut scram, &challenge);
            anonymous.send(&connect);
            std::thread::sleep(Duration::from_millis(50));
        });
        // The second byte of a CONNACK body is its reason code.
        let mut codes = [&mut authenticated, &mut anonymous].map(|client| client.receive().body[1]);
        codes.sort_unstable();
        assert_eq!(codes, [0, ReasonCode::NotAuthorized.byte()]);
        bystander.receive();
    }
}

/// A client that loses its client ID to another user while authenticating must get a refusal, not
/// be dropped as if it had been superseded by its own newer connection.
#[test]
fn client_id_claimed_by_another_user_during_authentication_is_refused() {
    let (broker, _users) = broker_with_users(true);
    let mut scram = alice();
    let (mut authenticated, challenge) = start_auth(&broker, "id", &scram);
    // Queue both claims on the client ID, the anonymous client's first.
    broker.control_plane.pause_commits();
    let mut anonymous = broker.send_connect(&Connect::new(Version::V5, "id"));
    broker.control_plane.wait_for_pending_proposals(1);
    send_proof(&mut authenticated, &mut scram, &challenge);
    broker.control_plane.wait_for_pending_proposals(2);
    broker.control_plane.resume_commits();
    // The reason code in the anonymous client's CONNACK is Success.
    assert_eq!(anonymous.receive().body[1], 0);
    authenticated.expect_refusal(ReasonCode::NotAuthorized);
}

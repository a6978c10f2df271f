//! Tests of MQTT 5 enhanced authentication and re-authentication with SCRAM-SHA-256, over real
//! sockets.
//!
//! The argument of `auth_config` says whether anonymous clients are allowed too.
//! `expect_nothing_pending` checks with a ping that a connection is alive and has no packet
//! waiting.
//!
//! To accept a client, the broker must first commit a claim on its client ID to the cluster state,
//! which `control_plane` fakes here. A client ID in use by one user cannot be taken over by
//! another.

use std::time::Duration;

use quorate_broker::{AuthenticationConfig, ControlPlane};
use quorate_model::retained::QoS;
use quorate_mqtt::codec::encode;
use quorate_mqtt::packet::{Auth, Connect, Diagnostics, Disconnect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::scram_client::{METHOD, ScramClient};
use crate::support::users::UserFile;
use crate::support::{Client, SHORT_TIMEOUT, TestBroker, message};

/// User names and passwords.
const USERS: [(&str, &str); 2] = [("alice", "pencil"), ("bob", "rubber")];
const NONCE: &str = "rOprNGfwEbeRWgbNEkqO";

/// Starts a broker that accepts only `USERS`. `file_prefix` names the temporary user file, which is
/// deleted when dropped.
fn start_broker(file_prefix: &str) -> (TestBroker, UserFile) {
    let users = UserFile::new(file_prefix, &USERS);
    (
        TestBroker::with_authentication(users.auth_config(false)),
        users,
    )
}

fn alice() -> ScramClient<'static> {
    ScramClient::new("alice", "pencil", NONCE)
}

fn auth_packet<'a>(reason: ReasonCode, method: &'a str, data: &'a [u8]) -> Packet<'a> {
    Packet::Auth(Auth {
        reason,
        method: Some(method),
        data: Some(data),
        diagnostics: Diagnostics::default(),
    })
}

fn connect_packet<'a>(id: &'a str, method: &'a str, data: &'a [u8]) -> Packet<'a> {
    Packet::Connect(Connect {
        auth_method: Some(method),
        auth_data: Some(data),
        ..Connect::new(Version::V5, id)
    })
}

/// Expects an AUTH packet that continues the exchange, and returns the server's challenge.
fn expect_challenge(client: &mut Client) -> Vec<u8> {
    let received = client.receive();
    match received.packet() {
        Packet::Auth(auth) => {
            assert_eq!(auth.reason, ReasonCode::ContinueAuthentication);
            assert_eq!(auth.method, Some(METHOD));
            auth.data.unwrap().to_vec()
        }
        other => panic!("expected an AUTH, got {other:?}"),
    }
}

/// Sends CONNECT with the client-first message. Returns the client and the server's challenge.
fn start_auth(broker: &TestBroker, id: &str, scram: &ScramClient<'_>) -> (Client, Vec<u8>) {
    let mut client = broker.open_socket(Version::V5);
    client.send(&connect_packet(id, METHOD, &scram.client_first()));
    let challenge = expect_challenge(&mut client);
    (client, challenge)
}

fn send_proof(client: &mut Client, scram: &mut ScramClient<'_>, challenge: &[u8]) {
    let client_final = scram.client_final(challenge);
    client.send(&auth_packet(
        ReasonCode::ContinueAuthentication,
        METHOD,
        &client_final,
    ));
}

/// Runs the whole SCRAM exchange and expects the connection to be accepted.
fn authenticate(broker: &TestBroker, id: &str, mut scram: ScramClient<'_>) -> Client {
    let (mut client, challenge) = start_auth(broker, id, &scram);
    send_proof(&mut client, &mut scram, &challenge);
    let received = client.receive();
    let Packet::ConnAck(connack) = received.packet() else {
        panic!("expected a CONNACK, got {:?}", received.packet());
    };
    assert_eq!(connack.reason, ReasonCode::Success);
    assert_eq!(connack.capabilities.auth_method, Some(METHOD));
    assert!(scram.verify_server_final(connack.capabilities.auth_data.unwrap()));
    client
}

fn start_reauth(client: &mut Client, scram: &ScramClient<'_>) {
    client.send(&auth_packet(
        ReasonCode::ReAuthenticate,
        METHOD,
        &scram.client_first(),
    ));
}

#[test]
fn correct_password_is_accepted() {
    let (broker, _users) = start_broker("accepted");
    // The GS2 headers of clients that do not use channel binding.
    for header in ["n,,", "y,,"] {
        let mut scram = alice();
        scram.gs2_header = header;
        let mut client = authenticate(&broker, "id", scram);
        client.subscribe_to("a", QoS::AtLeastOnce);
        client.send(&Packet::Publish(message("a", QoS::AtMostOnce, b"1")));
        assert_eq!(client.receive().as_publish().payload, b"1");
    }
}

#[test]
fn wrong_password_and_unknown_user_get_identical_refusals() {
    let (broker, _users) = start_broker("refused");
    let mut refusals = Vec::new();
    for (user, password) in [("alice", "Pencil"), ("nobody", "pencil"), ("bob", "pencil")] {
        let mut scram = ScramClient::new(user, password, NONCE);
        let (mut client, challenge) = start_auth(&broker, "id", &scram);
        send_proof(&mut client, &mut scram, &challenge);
        let received = client.receive();
        match received.packet() {
            Packet::ConnAck(connack) => assert_eq!(connack.reason, ReasonCode::NotAuthorized),
            other => panic!("expected a CONNACK, got {other:?}"),
        }
        client.expect_closed();
        refusals.push(received.body);
    }
    assert!(refusals.iter().all(|refusal| *refusal == refusals[0]));
}

/// Every challenge is unique, so a proof from one connection is invalid on another.
#[test]
fn proof_cannot_be_replayed() {
    let (broker, _users) = start_broker("proof-replay");
    let (_first_client, challenge) = start_auth(&broker, "id", &alice());
    let (mut other, other_challenge) = start_auth(&broker, "id", &alice());
    assert_ne!(challenge, other_challenge);
    send_proof(&mut other, &mut alice(), &challenge);
    other.expect_refusal(ReasonCode::NotAuthorized);
}

#[test]
fn invalid_auth_method_or_data_in_connect_is_refused() {
    let (broker, _users) = start_broker("invalid-method");
    let client_first = alice().client_first();
    for (method, data, reason) in [
        (
            "PLAIN",
            &client_first[..],
            ReasonCode::BadAuthenticationMethod,
        ),
        (
            "scram-sha-256",
            &client_first,
            ReasonCode::BadAuthenticationMethod,
        ),
        ("", &client_first, ReasonCode::BadAuthenticationMethod),
        (METHOD, b"", ReasonCode::NotAuthorized),
        (METHOD, b"\xff\0", ReasonCode::NotAuthorized),
        (METHOD, &[b'n'; 60_000], ReasonCode::NotAuthorized),
    ] {
        let mut client = broker.open_socket(Version::V5);
        client.send(&connect_packet("id", method, data));
        client.expect_refusal(reason);
    }
    let mut client = broker.open_socket(Version::V5);
    client.send(&Packet::Connect(Connect {
        auth_method: Some(METHOD),
        ..Connect::new(Version::V5, "id")
    }));
    client.expect_refusal(ReasonCode::NotAuthorized);
    let broker_without_users = TestBroker::with_authentication(AuthenticationConfig::default());
    let mut client = broker_without_users.open_socket(Version::V5);
    client.send(&connect_packet("id", METHOD, &client_first));
    client.expect_refusal(ReasonCode::BadAuthenticationMethod);
}

#[test]
fn unexpected_packet_during_authentication_is_refused() {
    let (broker, _users) = start_broker("before_connack");
    let client_first = alice().client_first();
    let packets = [
        connect_packet("id", METHOD, &client_first),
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
        let mut client = broker.open_socket(Version::V5);
        let mut bytes = Vec::new();
        encode(
            Version::V5,
            &connect_packet("id", METHOD, &client_first),
            &mut bytes,
        );
        encode(Version::V5, &packet, &mut bytes);
        client.send_bytes(&bytes);
        expect_challenge(&mut client);
        client.expect_refusal(ReasonCode::ProtocolError);
    }
    // AUTH with reserved flags, without a property length and without a method; a PUBLISH to a
    // wildcard topic; an oversized AUTH.
    for (bytes, reason) in [
        (&[0xf1, 0x00][..], ReasonCode::MalformedPacket),
        (&[0xf0, 0x01, 0x18], ReasonCode::MalformedPacket),
        (&[0xf0, 0x02, 0x18, 0x00], ReasonCode::ProtocolError),
        (
            &[0x30, 0x04, 0x00, 0x01, b'#', 0x00],
            ReasonCode::MalformedPacket,
        ),
        (&[0xf0, 0xff, 0xff, 0xff, 0x7f], ReasonCode::PacketTooLarge),
    ] {
        let (mut client, _) = start_auth(&broker, "id", &alice());
        client.send_bytes(bytes);
        client.expect_refusal(reason);
    }
    let (mut client, _) = start_auth(&broker, "id", &alice());
    client.send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success)));
    client.expect_closed();
}

#[test]
fn unanswered_challenge_times_out() {
    let users = UserFile::new("silent", &USERS);
    let broker = TestBroker::with_config(|config| {
        config.authentication = users.auth_config(false);
        config.listeners[0].first_packet_timeout = SHORT_TIMEOUT;
    });
    let (mut client, _) = start_auth(&broker, "id", &alice());
    client.expect_closed();
}

#[test]
fn unexpected_auth_packet_closes_connection() {
    let users = UserFile::new("unexpected", &USERS);
    let broker = TestBroker::with_authentication(users.auth_config(true));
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
    client.send(&auth_packet(
        ReasonCode::ContinueAuthentication,
        "PLAIN",
        &client_first,
    ));
    client.expect_disconnect(ReasonCode::ProtocolError);
    // MQTT 3 has no AUTH packet (0xf0).
    let mut client = broker.client(Version::V3_1_1, "old");
    client.send_bytes(&[0xf0, 0x00]);
    client.expect_closed();
}

#[test]
fn messages_flow_during_reauthentication() {
    let (broker, _users) = start_broker("reauth-traffic");
    let mut client = authenticate(&broker, "alice", alice());
    client.subscribe_to("a", QoS::AtLeastOnce);
    let mut other = authenticate(&broker, "bob", ScramClient::new("bob", "rubber", NONCE));
    for _ in 0..3 {
        let mut scram = alice();
        start_reauth(&mut client, &scram);
        let challenge = expect_challenge(&mut client);
        other.publish(&message("a", QoS::AtLeastOnce, b"1"));
        let received = client.receive();
        client.acknowledge(&received.as_publish());
        client.send(&Packet::Publish(message("a", QoS::AtMostOnce, b"2")));
        assert_eq!(client.receive().as_publish().payload, b"2");
        send_proof(&mut client, &mut scram, &challenge);
        let received = client.receive();
        let Packet::Auth(success) = received.packet() else {
            panic!("expected an AUTH, got {:?}", received.packet());
        };
        assert_eq!(
            (success.reason, success.method),
            (ReasonCode::Success, Some(METHOD))
        );
        assert!(scram.verify_server_final(success.data.unwrap()));
        client.expect_nothing_pending();
    }
}

#[test]
fn failed_reauthentication_disconnects_client() {
    let (broker, users) = start_broker("failed");
    let mut client = authenticate(&broker, "alice", alice());
    // A malformed client-first message is refused without a challenge.
    start_reauth(
        &mut client,
        &ScramClient::new("alice,", "pencil", "bad nonce"),
    );
    client.expect_disconnect(ReasonCode::NotAuthorized);
    // A wrong password, valid credentials of a different user, and an unknown user.
    for (user, password) in [("alice", "Pencil"), ("bob", "rubber"), ("nobody", "pencil")] {
        let mut client = authenticate(&broker, "alice", alice());
        let mut scram = ScramClient::new(user, password, NONCE);
        start_reauth(&mut client, &scram);
        let challenge = expect_challenge(&mut client);
        send_proof(&mut client, &mut scram, &challenge);
        client.expect_disconnect(ReasonCode::NotAuthorized);
    }
    // A removed user stays connected until it re-authenticates. The new user file has only bob,
    // with 4096 hash iterations; `reload_users` returns the number of users.
    let mut client = authenticate(&broker, "alice", alice());
    users.write(&quorate_broker::user_line("bob", "rubber", 4096).unwrap());
    assert_eq!(broker.broker().reload_users().unwrap(), 1);
    client.expect_nothing_pending();
    let mut scram = alice();
    start_reauth(&mut client, &scram);
    let challenge = expect_challenge(&mut client);
    send_proof(&mut client, &mut scram, &challenge);
    client.expect_disconnect(ReasonCode::NotAuthorized);
}

/// A new connection to the same session cannot finish a re-authentication that the previous
/// connection started.
#[test]
fn reauthentication_does_not_survive_reconnect() {
    let (broker, _users) = start_broker("reauth-reconnect");
    let mut scram = alice();
    let client_first = scram.client_first();
    let connect = Connect {
        session_expiry_s: Some(60),
        clean_start: false,
        auth_method: Some(METHOD),
        auth_data: Some(&client_first),
        ..Connect::new(Version::V5, "alice")
    };
    let mut reauth_challenge = Vec::new();
    // The first connection starts a re-authentication, and the second tries to finish it.
    for _ in 0..2 {
        let mut client = broker.open_socket(Version::V5);
        client.send(&Packet::Connect(connect.clone()));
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
    let users = UserFile::new("race", &USERS);
    let broker = TestBroker::with_authentication(users.auth_config(true));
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
    let users = UserFile::new("late", &USERS);
    let broker = TestBroker::with_authentication(users.auth_config(true));
    let mut scram = alice();
    let (mut authenticated, challenge) = start_auth(&broker, "id", &scram);
    // Queue both claims on the client ID, the anonymous client's first.
    broker.control_plane.pause_commits();
    let mut anonymous = broker.open_socket(Version::V5);
    anonymous.send(&Packet::Connect(Connect::new(Version::V5, "id")));
    broker.control_plane.wait_for_pending_proposals(1);
    send_proof(&mut authenticated, &mut scram, &challenge);
    broker.control_plane.wait_for_pending_proposals(2);
    broker.control_plane.resume_commits();
    // The reason code in the anonymous client's CONNACK is Success.
    assert_eq!(anonymous.receive().body[1], 0);
    authenticated.expect_refusal(ReasonCode::NotAuthorized);
}

//! The MQTT side of a SCRAM exchange.

use quorate_mqtt::packet::{Auth, Connect, Diagnostics, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
pub(crate) use quorate_test_support::scram::{NONCE, ScramClient};

use super::{Client, TestBroker};

pub(crate) const METHOD: &str = "SCRAM-SHA-256";

pub(crate) fn alice() -> ScramClient<'static> {
    ScramClient::new("alice", "pencil", NONCE)
}

pub(crate) fn auth_packet<'a>(reason: ReasonCode, method: &'a str, data: &'a [u8]) -> Packet<'a> {
    Packet::Auth(Auth {
        reason,
        method: Some(method),
        data: Some(data),
        diagnostics: Diagnostics::default(),
    })
}

pub(crate) fn auth_connect<'a>(id: &'a str, method: &'a str, data: &'a [u8]) -> Connect<'a> {
    Connect {
        auth_method: Some(method),
        auth_data: Some(data),
        ..Connect::new(Version::V5, id)
    }
}

/// Expects an AUTH packet that continues the exchange and names `METHOD`. Returns the challenge.
pub(crate) fn expect_challenge(client: &mut Client) -> Vec<u8> {
    let received = client.receive();
    let auth = received.as_auth();
    assert_eq!(auth.reason, ReasonCode::ContinueAuthentication);
    assert_eq!(auth.method, Some(METHOD));
    auth.data.unwrap().to_vec()
}

/// Sends CONNECT with the client-first message. Returns the client and the challenge.
pub(crate) fn start_auth(
    broker: &TestBroker,
    id: &str,
    scram: &ScramClient<'_>,
) -> (Client, Vec<u8>) {
    let mut client = broker.send_connect(&auth_connect(id, METHOD, &scram.client_first()));
    let challenge = expect_challenge(&mut client);
    (client, challenge)
}

/// Starts a re-authentication without waiting for the challenge.
pub(crate) fn start_reauth(client: &mut Client, scram: &ScramClient<'_>) {
    let data = scram.client_first();
    client.send(&auth_packet(ReasonCode::ReAuthenticate, METHOD, &data));
}

pub(crate) fn send_proof(client: &mut Client, scram: &mut ScramClient<'_>, challenge: &[u8]) {
    let proof = scram.client_final(challenge);
    let packet = auth_packet(ReasonCode::ContinueAuthentication, METHOD, &proof);
    client.send(&packet);
}

/// Re-authenticates up to the broker's verdict, which is left unread.
pub(crate) fn reauthenticate(client: &mut Client, mut scram: ScramClient<'_>) {
    start_reauth(client, &scram);
    let challenge = expect_challenge(client);
    send_proof(client, &mut scram, &challenge);
}

/// Runs the whole exchange. Expects a successful CONNACK that names `METHOD` and is signed.
pub(crate) fn authenticate(broker: &TestBroker, id: &str, mut scram: ScramClient<'_>) -> Client {
    let (mut client, challenge) = start_auth(broker, id, &scram);
    send_proof(&mut client, &mut scram, &challenge);
    let connack = client.expect_accepted();
    let capabilities = connack.as_connack().capabilities;
    assert_eq!(capabilities.auth_method, Some(METHOD));
    assert!(scram.verify_server_final(capabilities.auth_data.unwrap()));
    client
}

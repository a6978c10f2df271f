//! The client side of SCRAM-SHA-256 (RFC 5802), for testing the broker's authentication.
//!
//! An exchange has four messages: client-first, server-first (the challenge), client-final (the
//! proof of the password) and server-final.

use std::num::NonZeroU32;

use data_encoding::BASE64;
use quorate_mqtt::packet::{Auth, Connect, Diagnostics, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use ring::{digest, hmac, pbkdf2};

use super::{Client, TestBroker};

pub(crate) const METHOD: &str = "SCRAM-SHA-256";
/// The client's nonce, which the broker repeats in its challenge.
pub(crate) const NONCE: &str = "fyko+d2lbbFgONRv9qkx";

pub(crate) struct ScramClient<'a> {
    pub(crate) password: &'a str,
    /// `n,,` if the client does not support channel binding, `y,,` if it does but assumes that the
    /// server does not.
    pub(crate) gs2_header: &'a str,
    /// The client-first message without its GS2 header.
    client_first_bare: String,
    nonce: &'a str,
    /// The `ServerKey` and `AuthMessage` that the server's signature is computed from. Set by
    /// `client_final`.
    server_signature_input: Option<(Vec<u8>, String)>,
}

impl<'a> ScramClient<'a> {
    pub(crate) fn new(user: &str, password: &'a str, nonce: &'a str) -> Self {
        let escaped = user.replace('=', "=3D").replace(',', "=2C");
        Self {
            password,
            gs2_header: "n,,",
            client_first_bare: format!("n={escaped},r={nonce}"),
            nonce,
            server_signature_input: None,
        }
    }

    pub(crate) fn client_first(&self) -> Vec<u8> {
        format!("{}{}", self.gs2_header, self.client_first_bare).into_bytes()
    }

    /// Answers the server's challenge with the client-final message, which proves knowledge of the
    /// password. The variable names follow section 3 of the RFC.
    pub(crate) fn client_final(&mut self, server_first: &[u8]) -> Vec<u8> {
        let server_first = str::from_utf8(server_first).unwrap();
        // The message is `r=<nonce>,s=<salt>,i=<iterations>`; strip the two-character prefixes.
        let mut attributes = server_first.split(',').map(|attribute| &attribute[2..]);
        let nonce = attributes.next().unwrap();
        let salt = BASE64
            .decode(attributes.next().unwrap().as_bytes())
            .unwrap();
        let iterations: NonZeroU32 = attributes.next().unwrap().parse().unwrap();
        assert!(nonce.starts_with(self.nonce) && nonce.len() > self.nonce.len());
        let mut salted_password = [0; 32];
        let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
        pbkdf2::derive(
            algorithm,
            iterations,
            &salt,
            self.password.as_bytes(),
            &mut salted_password,
        );
        let client_key = hmac_sha256(&salted_password, b"Client Key");
        let stored_key = digest::digest(&digest::SHA256, &client_key);
        let header = BASE64.encode(self.gs2_header.as_bytes());
        let without_proof = format!("c={header},r={nonce}");
        let auth_message = format!("{},{server_first},{without_proof}", self.client_first_bare);
        let signature = hmac_sha256(stored_key.as_ref(), auth_message.as_bytes());
        let proof: Vec<u8> = client_key
            .iter()
            .zip(&signature)
            .map(|(key, mask)| key ^ mask)
            .collect();
        self.server_signature_input =
            Some((hmac_sha256(&salted_password, b"Server Key"), auth_message));
        format!("{without_proof},p={}", BASE64.encode(&proof)).into_bytes()
    }

    /// Checks the server's signature, which proves that the server has the user's credentials.
    pub(crate) fn verify_server_final(&self, server_final: &[u8]) -> bool {
        let (key, auth_message) = self.server_signature_input.as_ref().unwrap();
        let signature = BASE64.encode(&hmac_sha256(key, auth_message.as_bytes()));
        server_final == format!("v={signature}").as_bytes()
    }
}

fn hmac_sha256(key: &[u8], data: &[u8]) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    hmac::sign(&key, data).as_ref().to_vec()
}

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

//! The client side of SCRAM-SHA-256 (RFC 5802), for testing the broker's authentication.
//!
//! An exchange has four messages: client-first, server-first (the challenge), client-final (the
//! proof of the password) and server-final.

use std::num::NonZeroU32;

use data_encoding::BASE64;
use ring::{digest, hmac, pbkdf2};
/// The client's nonce, which the broker repeats in its challenge.
pub const NONCE: &str = "fyko+d2lbbFgONRv9qkx";

pub struct ScramClient<'a> {
    pub password: &'a str,
    /// `n,,` if the client does not support channel binding, `y,,` if it does but assumes that the
    /// server does not.
    pub gs2_header: &'a str,
    /// The client-first message without its GS2 header.
    client_first_bare: String,
    nonce: &'a str,
    /// The `ServerKey` and `AuthMessage` that the server's signature is computed from. Set by
    /// `client_final`.
    server_signature_input: Option<(Vec<u8>, String)>,
}

impl<'a> ScramClient<'a> {
    pub fn new(user: &str, password: &'a str, nonce: &'a str) -> Self {
        let escaped = user.replace('=', "=3D").replace(',', "=2C");
        Self {
            password,
            gs2_header: "n,,",
            client_first_bare: format!("n={escaped},r={nonce}"),
            nonce,
            server_signature_input: None,
        }
    }

    pub fn client_first(&self) -> Vec<u8> {
        format!("{}{}", self.gs2_header, self.client_first_bare).into_bytes()
    }

    /// Answers the server's challenge with the client-final message, which proves knowledge of the
    /// password. The variable names follow section 3 of the RFC.
    pub fn client_final(&mut self, server_first: &[u8]) -> Vec<u8> {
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
    pub fn verify_server_final(&self, server_final: &[u8]) -> bool {
        let (key, auth_message) = self.server_signature_input.as_ref().unwrap();
        let signature = BASE64.encode(&hmac_sha256(key, auth_message.as_bytes()));
        server_final == format!("v={signature}").as_bytes()
    }
}

fn hmac_sha256(key: &[u8], data: &[u8]) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    hmac::sign(&key, data).as_ref().to_vec()
}

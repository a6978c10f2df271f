//! Server side of SCRAM-SHA-256 (RFC 5802 and RFC 7677), without channel binding.
//!
//! ```text
//! client-first   n,,n=user,r=CLIENT
//! server-first   r=CLIENTSERVER,s=salt,i=iterations
//! client-final   c=biws,r=CLIENTSERVER,p=proof
//! server-final   v=signature
//! ```
//!
//! `CLIENT` and `SERVER` are each side's part of the nonce. `n,,` is the *GS2 header*, which
//! client-final repeats in base64 (`biws`) as its channel binding.
//!
//! An unknown user gets a decoy salt and fails only at the proof, so clients cannot tell which
//! users exist.

mod messages;

use std::fmt;
use std::sync::Arc;

use data_encoding::BASE64;
use messages::{ClientFinal, ClientFirst};

use super::method::{Exchange, Method, Refusal, Step};
use super::user_file::{ClaimedIdentity, Users};

pub(super) struct Scram {
    users: Arc<Users>,
}

/// An exchange that has sent server-first and waits for client-final.
struct AwaitingProof {
    /// The user named in client-first and their stored keys, or decoy keys for an unknown name.
    identity: ClaimedIdentity,
    gs2_header: Box<str>,
    /// The combined nonce: the client's part, then the server's.
    nonce: Box<str>,
    /// The `AuthMessage` of RFC 5802 so far: client-first without its GS2 header, then
    /// server-first.
    auth_message: String,
}

impl Scram {
    pub(super) const fn new(users: Arc<Users>) -> Self {
        Self { users }
    }
}

impl Method for Scram {
    fn name(&self) -> &'static str {
        "SCRAM-SHA-256"
    }

    fn begin(&self, initial_data: &[u8], nonce: &str) -> Step {
        let client_first = match ClientFirst::parse(initial_data) {
            Ok(client_first) => client_first,
            Err(refusal) => return Step::Refused(refusal),
        };
        let users = self.users.current();
        let identity = users.find(&client_first.user);
        let nonce = format!("{}{nonce}", client_first.nonce);
        let salt = BASE64.encode(&identity.credentials.salt);
        let server_first = format!("r={nonce},s={salt},i={}", users.iterations());
        Step::Challenge {
            next: Box::new(AwaitingProof {
                identity,
                gs2_header: client_first.gs2_header.into(),
                nonce: nonce.into(),
                auth_message: format!("{},{server_first},", client_first.bare),
            }),
            data: server_first.into_bytes(),
        }
    }
}

impl Exchange for AwaitingProof {
    fn advance(mut self: Box<Self>, data: &[u8]) -> Step {
        let client_final = match ClientFinal::parse(data) {
            Ok(client_final) => client_final,
            Err(refusal) => return Step::Refused(refusal),
        };
        if client_final.channel_binding != self.gs2_header.as_bytes() {
            return Step::Refused(Refusal::Malformed(
                "channel binding differs from client-first",
            ));
        }
        if client_final.nonce != &*self.nonce {
            return Step::Refused(Refusal::Malformed("nonce differs from server-first"));
        }
        self.auth_message.push_str(client_final.without_proof);
        let ClaimedIdentity { user, credentials } = self.identity;
        let message = self.auth_message.as_bytes();
        let is_valid = credentials.verify_proof(&client_final.proof, message);
        let signature = credentials.server_signature(message);
        // `user` is `None` if the name is unknown.
        match user.filter(|_| is_valid) {
            Some(user) => Step::Granted {
                data: format!("v={}", BASE64.encode(&signature)).into_bytes(),
                user,
            },
            None => Step::Refused(Refusal::WrongProof),
        }
    }
}

impl fmt::Debug for AwaitingProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("scram::AwaitingProof")
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;

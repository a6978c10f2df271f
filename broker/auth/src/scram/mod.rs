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
//! An unknown user, or one with an imported hash, gets a decoy salt and fails only at the proof, so
//! clients cannot tell which users exist. Names and passwords are not normalised with SASLprep.

mod messages;
#[cfg(test)]
mod tests;

use std::fmt;

use data_encoding::BASE64;
use messages::{ClientFinal, ClientFirst};
use quorate_model::access::{Method, Policy, Principal};
use quorate_model::ids::ClusterId;

use crate::error::Refusal;
use crate::password::{self, ScramKeys};
use crate::tenancy::Tenancy;

/// The name that clients send in the Authentication Method property.
pub const METHOD: &str = "SCRAM-SHA-256";

/// The outcome of one step. No step is slow, because the client derives the keys.
pub enum Step {
    /// Send `data` to the client and pass its response to `next`.
    Challenge {
        data: Vec<u8>,
        next: Box<Exchange>,
    },
    /// `data` lets the client authenticate the server.
    Granted {
        data: Vec<u8>,
        user: Principal,
    },
    Refused(Refusal),
}

/// An exchange that has sent server-first and waits for client-final.
pub struct Exchange {
    /// The keys of the user's passwords, each with the principal that it proves. A decoy has none.
    /// The client has been sent the salt of the first.
    candidates: Vec<(ScramKeys, Option<Principal>)>,
    gs2_header: Box<str>,
    /// The combined nonce: the client's part, then the server's.
    nonce: Box<str>,
    /// The `AuthMessage` of RFC 5802 so far: client-first without its GS2 header, then
    /// server-first.
    auth_message: String,
}

/// Handles client-first. `nonce` must be fresh, unpredictable, printable and free of commas.
pub fn begin(
    data: &[u8],
    nonce: &str,
    cluster: ClusterId,
    tenancy: &Tenancy,
    policy: &Policy,
) -> Step {
    let client_first = match ClientFirst::parse(data) {
        Ok(client_first) => client_first,
        Err(refusal) => return Step::Refused(refusal),
    };
    let Some(name) = tenancy.stored_user(client_first.user.as_str(), policy) else {
        return Step::Refused(Refusal::Unsupported("invalid user name"));
    };
    // Always derived, so that known and unknown users take equally long.
    let decoy = ScramKeys::decoy(cluster, &name);
    let mut candidates = Vec::new();
    for hash in policy.passwords(&name) {
        let user = Principal {
            name: name.clone(),
            method: Method::Password(hash.clone()),
        };
        candidates.extend(password::scram_keys(hash).map(|keys| (keys, Some(user))));
    }
    if candidates.is_empty() {
        candidates.push((decoy, None));
    }
    let (keys, _) = &candidates[0];
    let nonce = format!("{}{nonce}", client_first.nonce);
    let salt = BASE64.encode(&keys.salt);
    let server_first = format!("r={nonce},s={salt},i={}", keys.iterations);
    Step::Challenge {
        next: Box::new(Exchange {
            candidates,
            gs2_header: client_first.gs2_header.into(),
            nonce: nonce.into(),
            auth_message: format!("{},{server_first},", client_first.bare),
        }),
        data: server_first.into_bytes(),
    }
}

impl Exchange {
    /// Handles client-final.
    pub fn advance(mut self, data: &[u8]) -> Step {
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
        let message = self.auth_message.as_bytes();
        for (keys, user) in self.candidates {
            if keys.verify_proof(&client_final.proof, message)
                && let Some(user) = user
            {
                let signature = keys.server_signature(message);
                let data = format!("v={}", BASE64.encode(&signature)).into_bytes();
                return Step::Granted { data, user };
            }
        }
        Step::Refused(Refusal::WrongProof)
    }
}

impl fmt::Debug for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("scram::Exchange").finish_non_exhaustive()
    }
}

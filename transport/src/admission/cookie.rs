//! Authentication by a configured secret, so that no join token is needed. The cookie admits any
//! node. The replicant secret works in the same way, but admits only replicants.
//!
//! Both sides prove that they know the secret. Each proof is bound to the TLS session and to the
//! prover's side, so a man in the middle can neither relay nor reflect it.

use std::fmt;
use std::num::NonZeroU32;

use ring::{hmac, pbkdf2};

use crate::pki::session::SessionBinding;

/// Slows down brute-force attacks on a captured proof. The key is derived once per start.
const PBKDF2_ITERATIONS: NonZeroU32 = NonZeroU32::new(100_000).unwrap();

/// The HMAC key derived from the cookie or from the replicant secret.
#[derive(Clone)]
pub struct CookieKey(hmac::Key);

/// The side of the connection that creates a proof.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prover {
    Joiner,
    Member,
}

impl CookieKey {
    /// Derives the key. The cluster name is the salt, so clusters with different names get
    /// different keys from the same cookie.
    pub fn derive(cookie: &str, cluster_name: &str) -> Self {
        Self::with_salt(cookie, cluster_name)
    }

    /// Derives the key of the replicant secret. It differs from the key of a cookie with the same
    /// text, so a proof made with one is never valid for the other.
    pub fn derive_for_replicants(secret: &str, cluster_name: &str) -> Self {
        Self::with_salt(secret, &format!("replicant secret\0{cluster_name}"))
    }

    fn with_salt(secret: &str, salt: &str) -> Self {
        let mut key = [0; 32];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            PBKDF2_ITERATIONS,
            salt.as_bytes(),
            secret.as_bytes(),
            &mut key,
        );
        Self(hmac::Key::new(hmac::HMAC_SHA256, &key))
    }

    /// Derives an independent secret for another use, such as authenticating multicast discovery.
    pub fn derive_secret(&self, purpose: &[u8]) -> [u8; 32] {
        let mut secret = [0; 32];
        secret.copy_from_slice(hmac::sign(&self.0, purpose).as_ref());
        secret
    }

    pub fn prove(&self, prover: Prover, session: &SessionBinding) -> Vec<u8> {
        let tag = hmac::sign(&self.0, &proof_input(prover, session));
        tag.as_ref().to_vec()
    }

    pub fn verify(&self, prover: Prover, session: &SessionBinding, proof: &[u8]) -> bool {
        hmac::verify(&self.0, &proof_input(prover, session), proof).is_ok()
    }
}

fn proof_input(prover: Prover, session: &SessionBinding) -> Vec<u8> {
    let label: &[u8] = match prover {
        Prover::Joiner => b"quorate admission by cookie v1, joiner",
        Prover::Member => b"quorate admission by cookie v1, member",
    };
    session.proof_input(label)
}

impl fmt::Debug for CookieKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CookieKey(<redacted>)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_is_bound_to_cookie_cluster_side_and_session() {
        let key = CookieKey::derive("a cookie", "quorate");
        let session = SessionBinding([1; 32]);
        let proof = key.prove(Prover::Joiner, &session);
        assert!(key.verify(Prover::Joiner, &session, &proof));
        assert!(!key.verify(Prover::Member, &session, &proof));
        assert!(!key.verify(Prover::Joiner, &SessionBinding([2; 32]), &proof));
        for other in [
            CookieKey::derive("other", "quorate"),
            CookieKey::derive("a cookie", "other"),
            CookieKey::derive_for_replicants("a cookie", "quorate"),
        ] {
            assert!(!other.verify(Prover::Joiner, &session, &proof));
        }
    }
}

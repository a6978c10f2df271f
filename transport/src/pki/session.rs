//! The value that binds a proof to one TLS session.

use std::fmt;

use ring::signature::{ED25519, UnparsedPublicKey};

/// Keying material exported from a TLS session. Only its two endpoints can derive it, so a proof
/// that covers it is valid in that session alone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SessionBinding(pub [u8; 32]);

impl SessionBinding {
    /// The bytes that a proof covers. `context` separates proofs for different purposes.
    pub(crate) fn proof_input(&self, context: &[u8]) -> Vec<u8> {
        [context, &self.0].concat()
    }

    /// Whether `proof` is an Ed25519 signature of this session by the holder of `public_key`.
    pub(crate) fn verify_signature(&self, context: &[u8], public_key: &[u8], proof: &[u8]) -> bool {
        let key = UnparsedPublicKey::new(&ED25519, public_key);
        key.verify(&self.proof_input(context), proof).is_ok()
    }
}

impl fmt::Debug for SessionBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionBinding")
    }
}

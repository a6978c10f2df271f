//! Salted SCRAM keys (RFC 5802), stored in place of a password. They can verify a password or a
//! client proof, but are not enough to log in.

use std::fmt;
use std::num::NonZeroU32;

use ring::{digest, hmac, pbkdf2};

#[derive(Clone)]
pub(super) struct Credentials {
    pub(super) salt: Box<[u8]>,
    pub(super) stored_key: Digest,
    pub(super) server_key: Digest,
}

impl Credentials {
    /// Derives the keys with PBKDF2. Deliberately slow, in proportion to `iterations`: do not call
    /// it on an event-loop thread.
    pub(super) fn derive(password: &[u8], salt: &[u8], iterations: NonZeroU32) -> Self {
        let mut salted_password = [0; DIGEST_BYTES];
        let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
        pbkdf2::derive(algorithm, iterations, salt, password, &mut salted_password);
        Self {
            salt: salt.into(),
            stored_key: sha256(&hmac(&salted_password, b"Client Key")),
            server_key: hmac(&salted_password, b"Server Key"),
        }
    }

    /// Whether the keys were derived from `password`. As slow as `derive`.
    pub(super) fn verify_password(&self, password: &[u8], iterations: NonZeroU32) -> bool {
        let derived = Self::derive(password, &self.salt, iterations);
        constant_time_eq(&derived.stored_key, &self.stored_key)
    }

    /// Whether the SCRAM client proof was computed from the right password for `auth_message`,
    /// which is unique to one exchange.
    pub(super) fn verify_proof(&self, proof: &Digest, auth_message: &[u8]) -> bool {
        let signature = hmac(&self.stored_key, auth_message);
        // The proof is the client key XORed with the signature, and `stored_key` is the hash of the
        // client key.
        let mut client_key = *proof;
        for (byte, mask) in client_key.iter_mut().zip(signature) {
            *byte ^= mask;
        }
        constant_time_eq(&sha256(&client_key), &self.stored_key)
    }

    /// The SCRAM server signature, which proves to the client that the server holds its
    /// credentials.
    pub(super) fn server_signature(&self, auth_message: &[u8]) -> Digest {
        hmac(&self.server_key, auth_message)
    }
}

/// Hides the keys, which would allow offline password guessing and server impersonation.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

pub(super) const DIGEST_BYTES: usize = 32;
pub(super) type Digest = [u8; DIGEST_BYTES];

pub(super) fn sha256(data: &[u8]) -> Digest {
    to_digest(digest::digest(&digest::SHA256, data).as_ref())
}

pub(super) fn hmac(key: &[u8], data: &[u8]) -> Digest {
    to_digest(sign(key, data).as_ref())
}

/// Compares two digests in constant time. The `ring` crate compares HMAC tags in constant time, so
/// each digest is used as an HMAC key and the tags are compared: equal tags imply equal keys.
fn constant_time_eq(left: &Digest, right: &Digest) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, left);
    hmac::verify(&key, b"", sign(right, b"").as_ref()).is_ok()
}

fn sign(key: &[u8], data: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), data)
}

fn to_digest(bytes: &[u8]) -> Digest {
    let mut digest = [0; DIGEST_BYTES];
    digest.copy_from_slice(bytes);
    digest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_detects_any_flipped_bit() {
        let digest = sha256(b"abc");
        assert!(constant_time_eq(&digest, &digest.clone()));
        for bit in 0..DIGEST_BYTES * 8 {
            let mut flipped = digest;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(!constant_time_eq(&digest, &flipped), "bit {bit}");
        }
    }
}

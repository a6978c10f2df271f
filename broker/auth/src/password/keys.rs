//! Salted SCRAM keys (RFC 5802), the native password hash. They can verify a password or a client
//! proof, but are not enough to log in.

use std::num::NonZeroU32;

use data_encoding::BASE64;
use quorate_model::access::{PasswordHash, UserName};
use quorate_model::ids::ClusterId;
use ring::{digest, hmac, pbkdf2};
use subtle::ConstantTimeEq;

/// The minimum of RFC 7677. A fleet that reconnects at once pays this for every client.
pub(super) const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).unwrap();
pub(super) const SALT_BYTES: usize = 16;
const DIGEST_BYTES: usize = 32;

pub(crate) type Digest = [u8; DIGEST_BYTES];

/// Has no `Debug`, because the keys allow offline password guessing and server impersonation.
pub(crate) struct ScramKeys {
    pub(crate) iterations: NonZeroU32,
    pub(crate) salt: Vec<u8>,
    pub(super) stored_key: Digest,
    pub(super) server_key: Digest,
}

impl ScramKeys {
    pub(crate) fn derive(password: &[u8], salt: &[u8], iterations: NonZeroU32) -> Self {
        let mut salted_password = [0; DIGEST_BYTES];
        let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
        pbkdf2::derive(algorithm, iterations, salt, password, &mut salted_password);
        Self {
            iterations,
            salt: salt.to_vec(),
            stored_key: sha256(&sign(&salted_password, b"Client Key")),
            server_key: sign(&salted_password, b"Server Key"),
        }
    }

    /// Keys that match no password, for a user that does not exist. The salt is the same on every
    /// node and after a restart; otherwise asking twice would expose the decoy.
    pub(crate) fn decoy(cluster: ClusterId, name: &UserName) -> Self {
        Self {
            iterations: ITERATIONS,
            salt: salt_for(cluster, name),
            stored_key: [0; DIGEST_BYTES],
            server_key: [0; DIGEST_BYTES],
        }
    }

    pub(crate) fn encode(&self) -> PasswordHash {
        PasswordHash::new(format!(
            "$scram-sha-256${}${}${}${}",
            self.iterations,
            BASE64.encode(&self.salt),
            BASE64.encode(&self.stored_key),
            BASE64.encode(&self.server_key),
        ))
    }

    pub(super) fn verify_password(&self, password: &[u8]) -> bool {
        let derived = Self::derive(password, &self.salt, self.iterations);
        is_equal(&derived.stored_key, &self.stored_key)
    }

    /// Whether the SCRAM client proof was computed from the right password for `auth_message`,
    /// which is unique to one exchange.
    pub(crate) fn verify_proof(&self, proof: &Digest, auth_message: &[u8]) -> bool {
        let signature = sign(&self.stored_key, auth_message);
        // The proof is the client key XORed with the signature, and `stored_key` is the hash of the
        // client key.
        let mut client_key = *proof;
        for (byte, mask) in client_key.iter_mut().zip(signature) {
            *byte ^= mask;
        }
        is_equal(&sha256(&client_key), &self.stored_key)
    }

    /// Proves to the client that the server holds its keys.
    pub(crate) fn server_signature(&self, auth_message: &[u8]) -> Digest {
        sign(&self.server_key, auth_message)
    }
}

pub(super) fn salt_for(cluster: ClusterId, name: &UserName) -> Vec<u8> {
    let key = sign(&cluster.get().to_be_bytes(), b"quorate password salt");
    sign(&key, name.as_str().as_bytes())[..SALT_BYTES].to_vec()
}

/// Compares in constant time.
pub(super) fn is_equal(left: &[u8], right: &[u8]) -> bool {
    left.ct_eq(right).into()
}

fn sha256(data: &[u8]) -> Digest {
    to_digest(digest::digest(&digest::SHA256, data).as_ref())
}

fn sign(key: &[u8], data: &[u8]) -> Digest {
    to_digest(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), data).as_ref())
}

fn to_digest(bytes: &[u8]) -> Digest {
    let mut digest = [0; DIGEST_BYTES];
    digest.copy_from_slice(bytes);
    digest
}

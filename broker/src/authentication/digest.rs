//! SHA-256, HMAC-SHA-256 and constant-time digest comparison, for password and SCRAM verification.

use ring::{digest, hmac};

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
pub(super) fn constant_time_eq(left: &Digest, right: &Digest) -> bool {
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

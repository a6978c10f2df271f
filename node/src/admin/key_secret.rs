//! The text form of an API key: `qk_ID_SECRET`, with a 64-bit ID and a 256-bit secret in hex.

use quorate_admin::api::{Code, Problem, Secret};
use quorate_model::admin::KeyHash;
use quorate_model::ids::ApiKeyId;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};

const PREFIX: &str = "qk_";

/// What the cluster stores of a key. Comparisons need not take constant time: learning part of the
/// hash does not help to find the secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub(super) id: ApiKeyId,
    pub(super) hash: KeyHash,
}

pub(super) fn generate() -> Result<(Secret, Fingerprint), Problem> {
    let mut id = [0; 8];
    let mut secret = [0; 32];
    let random = SystemRandom::new();
    let filled = random.fill(&mut id).and(random.fill(&mut secret));
    filled.map_err(|_| Problem::new(Code::Internal, "cannot generate random numbers"))?;
    let id = ApiKeyId::new(u64::from_le_bytes(id));
    let secret = secret.map(|byte| format!("{byte:02x}")).concat();
    let key = Secret::new(format!("{PREFIX}{id}_{secret}"));
    let hash = sha256(&secret);
    Ok((key, Fingerprint { id, hash }))
}

pub(super) fn fingerprint(key: &Secret) -> Option<Fingerprint> {
    let (id, secret) = key.expose().strip_prefix(PREFIX)?.split_once('_')?;
    Some(Fingerprint {
        id: parse_id(id)?,
        hash: sha256(secret),
    })
}

pub(super) fn parse_id(text: &str) -> Option<ApiKeyId> {
    u64::from_str_radix(text, 16).ok().map(ApiKeyId::new)
}

fn sha256(secret: &str) -> KeyHash {
    let mut hash = KeyHash::default();
    hash.copy_from_slice(digest(&SHA256, secret.as_bytes()).as_ref());
    hash
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_generated_key_has_its_fingerprint() {
        let (key, stored) = generate().unwrap();
        assert_eq!(fingerprint(&key), Some(stored));
        let longer = format!("{}0", key.expose());
        for other in [&longer, &key.expose()[..20], "", "qk_", "qk_é_é"] {
            assert_ne!(fingerprint(&Secret::new(other)), Some(stored));
        }
    }
}

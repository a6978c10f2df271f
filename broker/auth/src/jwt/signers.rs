//! Remembers which keys have admitted clients that may still be connected.

use std::collections::BTreeMap;

use quorate_model::access::Method;
use quorate_model::ids::Timestamp;

use super::key_set::Fingerprint;
use super::{Jwt, Verified};
use crate::login::Voucher;

/// The latest expiry among the accepted tokens of each key. A client is disconnected when its token
/// expires, so a key has no clients after that time.
#[derive(Default)]
pub(crate) struct Signers(BTreeMap<Fingerprint, Timestamp>);

impl Signers {
    /// Adding a key forgets those that `current` lacks, which bounds the map.
    pub(crate) fn record(&mut self, verified: &Verified, current: &Jwt) {
        let (Voucher::Key(key, _) | Voucher::FetchedKey(key, _)) = &verified.voucher else {
            return;
        };
        let Method::Jwt(grant) = &verified.principal.method else {
            return;
        };
        if !self.0.contains_key(key) {
            self.0.retain(|known, _| current.has_key(*known));
        }
        let expires = grant.expires.unwrap_or(Timestamp::new(u64::MAX));
        let latest = self.0.entry(*key).or_insert(expires);
        *latest = expires.max(*latest);
    }

    /// Whether `new` lacks a key of `old` that has signed a token that is still valid.
    pub(crate) fn would_lose_one(&self, old: &Jwt, new: &Jwt, now: Timestamp) -> bool {
        self.0
            .iter()
            .any(|(key, expires)| *expires > now && old.has_key(*key) && !new.has_key(*key))
    }
}

#[cfg(test)]
mod tests {
    use quorate_conf::{JwtConfig, Secret};

    use super::*;

    #[test]
    fn key_is_not_missed_once_its_tokens_have_expired() {
        let [old, new] = ["old", "new"].map(|secret| {
            let config = JwtConfig {
                secret: Some(Secret::new(secret)),
                ..JwtConfig::default()
            };
            Jwt::new(&config).unwrap().unwrap()
        });
        let key = old.configured_keys.fingerprints[0];
        let signers = Signers(BTreeMap::from([(key, Timestamp::new(1000))]));
        assert!(signers.would_lose_one(&old, &new, Timestamp::new(999)));
        assert!(!signers.would_lose_one(&old, &new, Timestamp::new(1000)));
    }
}

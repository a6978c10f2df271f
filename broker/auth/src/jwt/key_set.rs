//! Follows the key set at `auth.jwt.jwks_url` over time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::keys::Key;

pub(super) type Fingerprint = [u8; 8];

#[derive(Default)]
pub(super) struct Keys {
    pub(super) keys: Vec<Key>,
    /// In the same order. Checking a million connected clients must not hash a key for each.
    pub(super) fingerprints: Vec<Fingerprint>,
}

impl Keys {
    pub(super) fn new(keys: Vec<Key>) -> Self {
        let fingerprints = Vec::from_iter(keys.iter().map(Key::fingerprint));
        Self { keys, fingerprints }
    }
}

/// A key that leaves the set admits no more clients, but keeps the connected ones for a while. Caches
/// can disagree during a rotation, and any client can cause a fetch.
#[derive(Default)]
pub(super) struct KeySet {
    current: Keys,
    /// When each was first missed. `None` until the first fetch.
    missing: Option<BTreeMap<Fingerprint, Instant>>,
}

impl KeySet {
    /// The result of a fetch. It forgets the keys that all fetches have lacked for `grace`. An empty
    /// set is a fault of the provider rather than a rotation, and must not disconnect a fleet.
    pub(super) fn followed_by(&self, keys: Vec<Key>, now: Instant, grace: Duration) -> Self {
        let current = Keys::new(keys);
        let mut missing = self.missing.clone().unwrap_or_default();
        missing.extend(self.current.fingerprints.iter().map(|key| (*key, now)));
        if !current.keys.is_empty() {
            missing
                .retain(|key, since| !current.fingerprints.contains(key) && now < *since + grace);
        }
        Self {
            current,
            missing: Some(missing),
        }
    }

    pub(super) const fn current(&self) -> &Keys {
        &self.current
    }

    pub(super) const fn is_fetched(&self) -> bool {
        self.missing.is_some()
    }

    pub(super) fn has_missing_keys(&self) -> bool {
        self.missing.as_ref().is_some_and(|keys| !keys.is_empty())
    }

    /// Whether the clients that the key has admitted may stay.
    pub(super) fn upholds(&self, key: Fingerprint) -> bool {
        let missing = self.missing.as_ref();
        self.current.fingerprints.contains(&key)
            || missing.is_some_and(|keys| keys.contains_key(&key))
    }

    /// All such keys. `None` until the first fetch.
    pub(super) fn upheld(&self) -> Option<BTreeSet<Fingerprint>> {
        let missing = self.missing.as_ref()?.keys();
        Some(missing.chain(&self.current.fingerprints).copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_upheld_until_every_fetch_has_lacked_it_for_the_grace_period() {
        let key = || Key::secret(b"key".to_vec());
        let start = Instant::now();
        let mut set = KeySet::default();
        for (second, is_listed, is_upheld) in [
            (0, true, true),
            (300, false, true),
            (310, true, true),
            (320, false, true),
            (379, false, true),
            (380, false, false),
        ] {
            let mut keys = vec![Key::secret(b"other".to_vec())];
            keys.extend(is_listed.then(key));
            let now = start + Duration::from_secs(second);
            set = set.followed_by(keys, now, Duration::from_secs(60));
            assert_eq!(set.upholds(key().fingerprint()), is_upheld, "{second}");
            assert_eq!(set.has_missing_keys(), is_upheld && !is_listed, "{second}");
        }
    }

    #[test]
    fn empty_key_set_admits_no_client_and_disconnects_none() {
        let key = |name: &str| Key::secret(name.into());
        let grace = Duration::from_secs(60);
        let start = Instant::now();
        let mut set = KeySet::default().followed_by(vec![key("old")], start, grace);
        for fetch in 1..5 {
            set = set.followed_by(Vec::new(), start + grace * fetch, grace);
            assert!(set.current().keys.is_empty());
            assert!(set.upholds(key("old").fingerprint()), "{fetch}");
        }
        set = set.followed_by(vec![key("new")], start + grace * 5, grace);
        assert!(!set.upholds(key("old").fingerprint()));
    }
}

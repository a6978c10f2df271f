//! What a login remembers of its token's `iss` and `aud`, to check them against later settings.

use quorate_conf::JwtConfig;
use ring::digest::{SHA256, digest};
use serde_json::{Map, Value};

/// Short, because every session has room for these. A collision can only keep a client connected
/// that was admitted before.
type Hash = [u8; 4];

const ABSENT: Hash = [0; 4];

/// Hashes of a token's issuer and of up to three of its audiences. If another of its audiences
/// becomes the required one, the client is disconnected, and can log in again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenParties {
    issuer: Hash,
    audiences: [Hash; 3],
}

impl TokenParties {
    /// `config` must have accepted `claims`. Its audience is always among those kept.
    pub(crate) fn new(claims: &Map<String, Value>, config: &JwtConfig) -> Self {
        let required = config.audience.as_deref();
        let listed = match claims.get("aud") {
            Some(Value::Array(items)) => items.as_slice(),
            Some(single) => std::slice::from_ref(single),
            None => &[],
        };
        let names = listed.iter().filter_map(Value::as_str);
        let others = names.filter(|name| Some(*name) != required);
        let mut audiences = [ABSENT; 3];
        for (slot, name) in audiences.iter_mut().zip(required.into_iter().chain(others)) {
            *slot = hash(name);
        }
        let issuer = claims.get("iss").and_then(Value::as_str);
        Self {
            issuer: issuer.map_or(ABSENT, hash),
            audiences,
        }
    }

    pub(crate) fn satisfy(&self, config: &JwtConfig) -> bool {
        let issuer = config.issuer.as_deref().map(hash);
        let audience = config.audience.as_deref().map(hash);
        issuer.is_none_or(|issuer| issuer == self.issuer)
            && audience.is_none_or(|audience| self.audiences.contains(&audience))
    }
}

fn hash(name: &str) -> Hash {
    let hash = digest(&SHA256, name.as_bytes());
    std::array::from_fn(|index| hash.as_ref()[index])
}

//! What `auth.jwt` demands of a token's claims. A login remembers which demands its token meets, so
//! that later settings can be checked without keeping the token.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use quorate_conf::JwtConfig;

/// How many demands a login remembers beyond those in force. If a forgotten one comes into force,
/// the client is disconnected, and can log in again.
pub(crate) const MAX_SPARE_DEMANDS: usize = 32;

/// Keyed, so that a client that chooses the value of a claim cannot aim at a collision.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

#[derive(Clone, Copy, Hash)]
pub(crate) enum Demand<'a> {
    Issuer(&'a str),
    Audience(&'a str),
    /// An entry of `auth.jwt.claims`, with its placeholders unexpanded.
    Claim(&'a str, &'a str),
    /// The rule gives the client the name that it has.
    Name(NameRule<'a>),
    /// This `auth.jwt.tenant_claim` gives the client the tenant that it has.
    Tenant(Option<&'a str>),
}

impl Demand<'_> {
    /// Short, because a session keeps several. A collision can only keep a client connected that
    /// was admitted before.
    fn fingerprint(self) -> u32 {
        HASHER.hash_one(self) as u32
    }
}

/// The settings that decide a client's name.
#[derive(Clone, Copy, Hash)]
pub(crate) struct NameRule<'a> {
    pub(crate) claim: &'a str,
    /// Whether a token without the claim takes the CONNECT's user name. Only for `sub`.
    pub(crate) trusts_user_name: bool,
}

impl<'a> NameRule<'a> {
    pub(crate) fn of(config: &'a JwtConfig) -> Self {
        let binds_user_name = config.claims.values().any(|value| value == "${username}");
        Self {
            claim: &config.username_claim,
            trusts_user_name: config.username_claim == "sub" && binds_user_name,
        }
    }
}

/// The fingerprints of the demands that a configuration makes, or that a token meets. They are
/// comparable only within one process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demands(Box<[u32]>);

impl Demands {
    pub(crate) fn of(config: &JwtConfig) -> Self {
        let mut demands = vec![
            Demand::Name(NameRule::of(config)),
            Demand::Tenant(config.tenant_claim.as_deref()),
        ];
        demands.extend(config.issuer.as_deref().map(Demand::Issuer));
        demands.extend(config.audience.as_deref().map(Demand::Audience));
        for (name, value) in &config.claims {
            demands.push(Demand::Claim(name, value));
        }
        Self(demands.into_iter().map(Demand::fingerprint).collect())
    }

    pub(crate) fn include(&self, others: &Self) -> bool {
        others.0.iter().all(|demand| self.0.contains(demand))
    }
}

/// Collects the demands that a token meets, and ignores those that exceed [`MAX_SPARE_DEMANDS`].
pub(crate) struct MetDemands {
    fingerprints: Vec<u32>,
    limit: usize,
}

impl MetDemands {
    /// The token must meet those `in_force`.
    pub(crate) fn new(in_force: &Demands) -> Self {
        Self {
            fingerprints: in_force.0.to_vec(),
            limit: in_force.0.len() + MAX_SPARE_DEMANDS,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.fingerprints.len() == self.limit
    }

    pub(crate) fn add(&mut self, demand: Demand<'_>) {
        let fingerprint = demand.fingerprint();
        if !self.is_full() && !self.fingerprints.contains(&fingerprint) {
            self.fingerprints.push(fingerprint);
        }
    }

    pub(crate) fn finish(self) -> Demands {
        Demands(self.fingerprints.into_boxed_slice())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_keeps_the_demands_in_force_and_a_bounded_number_of_others() {
        let in_force = Demands::of(&JwtConfig::default());
        let mut met = MetDemands::new(&in_force);
        for number in 0..100_u32 {
            met.add(Demand::Claim("groups", &number.to_string()));
        }
        let met = met.finish();
        assert!(met.include(&in_force));
        assert!(!in_force.include(&met));
        assert_eq!(met.0.len(), in_force.0.len() + MAX_SPARE_DEMANDS);
    }
}

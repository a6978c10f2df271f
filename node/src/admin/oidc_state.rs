//! What a core remembers between logins by OpenID Connect. Nothing here belongs to one login.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_auth::oidc::Provider;
use quorate_conf::OidcConfig;

use super::throttle::ExchangeThrottle;

#[derive(Default)]
pub(crate) struct OidcState {
    provider: Mutex<Option<Arc<Provider>>>,
    throttle: Mutex<ExchangeThrottle>,
    /// Indexed by `Outcome`.
    counts: [AtomicU64; Outcome::ALL.len()],
}

#[derive(Clone, Copy)]
pub(super) enum Outcome {
    Success,
    Denied,
    Invalid,
    Throttled,
    Unavailable,
}

impl Outcome {
    const ALL: [(Self, &'static str); 5] = [
        (Self::Success, "success"),
        (Self::Denied, "denied"),
        (Self::Invalid, "invalid"),
        (Self::Throttled, "throttled"),
        (Self::Unavailable, "unavailable"),
    ];
}

impl OidcState {
    /// Returns the provider of `config`, which replaces that of an earlier configuration.
    pub(super) fn provider(&self, config: &OidcConfig) -> Option<Arc<Provider>> {
        let mut provider = self.provider.lock();
        if provider.as_ref().map(|known| known.config()) != Some(config) {
            *provider = Provider::new(config).map(Arc::new);
        }
        provider.clone()
    }

    /// Charges a request to the provider, or returns how long the caller must wait.
    pub(super) fn charge(&self, network: Option<IpAddr>) -> Result<(), Duration> {
        self.throttle.lock().charge(network, Instant::now())
    }

    pub(super) fn count(&self, outcome: Outcome) {
        self.counts[outcome as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn counts(&self) -> [(&'static str, u64); Outcome::ALL.len()] {
        Outcome::ALL
            .map(|(outcome, label)| (label, self.counts[outcome as usize].load(Ordering::Relaxed)))
    }
}

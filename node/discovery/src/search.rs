//! The background task that polls a discovery strategy for the addresses of cores and publishes the
//! latest result. While enabled, the task also keeps the local core registered with the strategy.
//!
//! A successful lookup replaces the addresses found earlier; a failed one leaves them in place.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::error::DiscoveryError;
use crate::interval;
use crate::strategy::{LookupResult, Strategy};

/// Timeout for one lookup or one call to `claim_cluster`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(2);
/// Addresses beyond this number are dropped: contacting them all would take too much time and
/// memory.
const MAX_ADDRESSES: usize = 1_000;

/// A cloneable handle to the discovery task, which runs until [`Search::shutdown`].
#[derive(Clone)]
pub struct Search {
    shared: Arc<Shared>,
}

struct Shared {
    strategy: Arc<dyn Strategy>,
    addresses: watch::Sender<Option<Vec<String>>>,
    is_enabled: watch::Sender<bool>,
    /// Whether the node is in a cluster, in which case lookups are less frequent.
    is_joined: watch::Sender<bool>,
    is_stopping: watch::Sender<bool>,
    state: Mutex<LookupState>,
    task: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Debug, Clone, Default)]
struct LookupState {
    last_success: Option<Instant>,
    is_truncated: bool,
    /// Why the last lookup failed or may be incomplete.
    error: Option<DiscoveryError>,
    consecutive_failures: u32,
}

/// A snapshot of the discovery task's state, for status output and health checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchStatus {
    pub strategy: &'static str,
    pub is_enabled: bool,
    /// `None` until the first successful lookup.
    pub addresses: Option<Vec<String>>,
    pub since_last_success: Option<Duration>,
    /// Why the last lookup failed or may be incomplete.
    pub error: Option<DiscoveryError>,
}

impl Search {
    /// Spawns the task. `random` provides jitter for the lookup interval.
    pub fn start(
        strategy: Arc<dyn Strategy>,
        is_enabled: bool,
        random: impl FnMut() -> u64 + Send + 'static,
    ) -> Self {
        let shared = Arc::new(Shared {
            strategy,
            addresses: watch::Sender::default(),
            is_enabled: watch::Sender::new(is_enabled),
            is_joined: watch::Sender::new(false),
            is_stopping: watch::Sender::new(false),
            state: Mutex::default(),
            task: Mutex::default(),
        });
        let task = tokio::spawn(run(Arc::clone(&shared), random));
        *shared.task.lock() = Some(task);
        Self { shared }
    }

    /// Watches the candidate core addresses (`host:port`). The value is `None` while discovery is
    /// disabled and until the first successful lookup.
    pub fn addresses(&self) -> watch::Receiver<Option<Vec<String>>> {
        self.shared.addresses.subscribe()
    }

    pub fn set_enabled(&self, is_enabled: bool) {
        self.shared.is_enabled.send_replace(is_enabled);
    }

    /// Tells the task whether the node is in a cluster. A change triggers an immediate lookup.
    pub fn set_joined(&self, is_joined: bool) {
        self.shared
            .is_joined
            .send_if_modified(|value| std::mem::replace(value, is_joined) != is_joined);
    }

    /// Whether the strategy durably records which cluster was formed (see `claim_cluster`).
    pub fn stores_claims(&self) -> bool {
        self.shared.strategy.stores_claims()
    }

    /// Claims the right to form the cluster with ID `cluster`; see [`Strategy::claim_cluster`].
    /// Fails if the strategy has already recorded another ID, so that only one cluster forms.
    pub async fn claim_cluster(&self, cluster: String) -> Result<(), DiscoveryError> {
        let result = timeout(REQUEST_TIMEOUT, self.shared.strategy.claim_cluster(cluster)).await;
        result.unwrap_or_else(|_| Err(timeout_error(self.shared.strategy.name())))
    }

    /// Whether the last result exceeded the address limit, so that some cores may be missing from
    /// it.
    pub fn is_truncated(&self) -> bool {
        self.shared.state.lock().is_truncated
    }

    pub fn status(&self) -> SearchStatus {
        let state = self.shared.state.lock().clone();
        SearchStatus {
            strategy: self.shared.strategy.name(),
            is_enabled: *self.shared.is_enabled.borrow(),
            addresses: self.shared.addresses.borrow().clone(),
            since_last_success: state.last_success.map(|instant| instant.elapsed()),
            error: state.error,
        }
    }

    /// Stops the task and deregisters the local core.
    pub async fn shutdown(&self) {
        self.shared.is_stopping.send_replace(true);
        let task = self.shared.task.lock().take();
        if let Some(task) = task {
            // The panic hook has already reported any panic in the task.
            let _ = task.await;
        }
    }
}

/// Registers and polls while discovery is enabled. Clears the results and deregisters whenever it
/// is disabled or stopped.
async fn run(shared: Arc<Shared>, mut random: impl FnMut() -> u64) {
    let mut enabled = shared.is_enabled.subscribe();
    let mut stopping = shared.is_stopping.subscribe();
    loop {
        tokio::select! {
            biased;
            // `wait_for` cannot fail here: `shared` keeps the senders alive.
            _ = stopping.wait_for(|value| *value) => return,
            _ = enabled.wait_for(|value| *value) => {}
        }
        let should_stop = tokio::select! {
            biased;
            _ = stopping.wait_for(|value| *value) => true,
            _ = enabled.wait_for(|value| !*value) => false,
            // These two futures never complete; they run until a branch above cancels them.
            () = shared.strategy.register() => false,
            () = poll_strategy(&shared, &mut random) => false,
        };
        shared.addresses.send_replace(None);
        *shared.state.lock() = LookupState::default();
        // Best effort: a stale registration expires by itself.
        let _ = timeout(DEREGISTER_TIMEOUT, shared.strategy.deregister()).await;
        if should_stop {
            return;
        }
    }
}

/// Looks up the cores repeatedly, and never returns.
async fn poll_strategy(shared: &Shared, random: &mut impl FnMut() -> u64) {
    let mut joined = shared.is_joined.subscribe();
    loop {
        let result = timeout(REQUEST_TIMEOUT, shared.strategy.find()).await;
        let result = result.unwrap_or_else(|_| Err(timeout_error(shared.strategy.name())));
        let failures = shared.record_lookup(result);
        let is_joined = *joined.borrow_and_update();
        tokio::select! {
            biased;
            () = tokio::time::sleep(interval::next_delay(is_joined, failures, random())) => {}
            _ = joined.changed() => {}
        }
    }
}

fn timeout_error(strategy: &str) -> DiscoveryError {
    let seconds = REQUEST_TIMEOUT.as_secs();
    DiscoveryError::new(format!("{strategy}: no response within {seconds} s"))
        .with_hint("check that the discovery service is reachable from this machine")
}

impl Shared {
    /// Publishes the result of a lookup, logs any change in the error state and returns the number
    /// of consecutive failures.
    fn record_lookup(&self, result: Result<LookupResult, DiscoveryError>) -> u32 {
        let mut state = self.state.lock();
        let error = match result {
            Ok(discovered) => {
                state.last_success = Some(Instant::now());
                state.consecutive_failures = 0;
                let (addresses, truncation_warning) = normalize(discovered.addresses);
                state.is_truncated = truncation_warning.is_some();
                self.addresses.send_if_modified(|current| {
                    let is_changed = current.as_ref() != Some(&addresses);
                    *current = Some(addresses);
                    is_changed
                });
                truncation_warning.or(discovered.warning)
            }
            Err(error) => {
                state.consecutive_failures = state.consecutive_failures.saturating_add(1);
                Some(error)
            }
        };
        if state.error != error {
            match &error {
                Some(error) => tracing::warn!(
                    strategy = self.strategy.name(),
                    hint = error.hint,
                    "core discovery problem: {error}"
                ),
                None => tracing::info!(strategy = self.strategy.name(), "core discovery recovered"),
            }
            state.error = error;
        }
        state.consecutive_failures
    }
}

/// Sorts, deduplicates and truncates `addresses`, returning a warning if any were dropped. Sorting
/// makes the result independent of the order in which the strategy lists them.
fn normalize(mut addresses: Vec<String>) -> (Vec<String>, Option<DiscoveryError>) {
    addresses.sort_unstable();
    addresses.dedup();
    let count = addresses.len();
    addresses.truncate(MAX_ADDRESSES);
    let truncation_warning = (count > MAX_ADDRESSES).then(|| {
        DiscoveryError::new(format!(
            "found {count} addresses; only the first {MAX_ADDRESSES} are used"
        ))
        .with_hint("configure discovery so that it returns only cores")
    });
    (addresses, truncation_warning)
}

#[cfg(test)]
mod tests;

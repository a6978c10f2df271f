//! A core's record of its *skew*: how far its wall clock is ahead of those of most cores.
//!
//! After an outage, the core subtracts its skew from its wall clock, so that an error which it had
//! measured does not pass for downtime. A clock that is behind is recorded as zero: it may be
//! corrected during the outage, and adding the difference would then expire messages early.
//!
//! See `docs/design/cluster-time.md`.

use std::sync::Arc;

use quorate_model::ids::Timestamp;

use crate::local::platform::{Platform, run_blocking};

/// The skew is saved again once it has changed by more than this.
const TOLERANCE_MS: u64 = 1_000;

pub(crate) struct SkewRecord {
    platform: Arc<dyn Platform>,
    saved_ms: u64,
}

impl SkewRecord {
    /// An unreadable record counts as zero, because it matters only if other clocks fail too.
    pub(crate) fn load(platform: Arc<dyn Platform>) -> Self {
        let saved_ms = platform.load_clock_skew().unwrap_or_else(|error| {
            tracing::warn!(%error, "ignoring the recorded clock skew; the file can be deleted");
            0
        });
        Self { platform, saved_ms }
    }

    pub(crate) const fn saved_ms(&self) -> u64 {
        self.saved_ms
    }

    /// Saves the skew if it has changed. `expected` is what the wall clocks of most cores show.
    pub(crate) async fn update(&mut self, wall_time: Timestamp, expected: Timestamp) {
        // Zero if the clock is behind.
        let skew_ms = wall_time.millis_since(expected);
        if skew_ms.abs_diff(self.saved_ms) <= TOLERANCE_MS {
            return;
        }
        let save = move |platform: &dyn Platform| platform.save_clock_skew(skew_ms);
        match run_blocking(&self.platform, save).await {
            Ok(()) => self.saved_ms = skew_ms,
            Err(error) => tracing::warn!(%error, "failed to record the clock skew; will retry"),
        }
    }
}

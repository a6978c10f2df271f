//! Time limits on the command line, such as `--timeout 10` or `--duration 5m`.

use std::future::pending;
use std::time::Duration;

use quorate_conf::{HumanDuration, HumanDurationError};
use tokio::time::sleep;

/// A number without a unit means seconds, as it does for mosquitto's clients.
pub(super) fn parse_duration(text: &str) -> Result<Duration, HumanDurationError> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    let unit = if is_number { "s" } else { "" };
    format!("{text}{unit}").parse().map(HumanDuration::get)
}

/// Completes after `limit`, or never if there is none.
pub(super) async fn elapsed(limit: Option<Duration>) {
    match limit {
        Some(limit) => sleep(limit).await,
        None => pending().await,
    }
}

//! The departures of a run's nodes from the default configuration.

use anyhow::ensure;

use super::settings::Settings;
use super::workload;

/// The only keys that every run sets besides addresses, paths, credentials, roles and discovery.
/// It reads the logs, in which `quorate_views` reports hashes of the replicated state.
const LOG_OVERRIDES: [&str; 2] = ["log.format=json", "log.level=info,quorate_views=trace"];
const LOG_LIMIT_KEY: &str = "sessions.max_log_bytes";

/// Every departure of the nodes from the default configuration, as `KEY=VALUE`.
pub(crate) fn all(settings: &Settings) -> Vec<String> {
    let mut overrides = LOG_OVERRIDES.map(str::to_owned).to_vec();
    if let Some(bytes) = workload::log_limit(settings) {
        overrides.push(format!("{LOG_LIMIT_KEY}={bytes}"));
    }
    overrides.extend_from_slice(&settings.overrides);
    overrides
}

/// Rejects an override of the limit that the checkers take from the workload.
pub(crate) fn check(settings: &Settings) -> anyhow::Result<()> {
    let mut overrides = settings.overrides.iter();
    let sets_log_limit = overrides.any(|text| text.starts_with(LOG_LIMIT_KEY));
    ensure!(
        !sets_log_limit || workload::log_limit(settings).is_none(),
        "this workload sets {LOG_LIMIT_KEY} itself; remove the override"
    );
    Ok(())
}

/// Describes the nodes' configuration and the optional features of the run.
pub(crate) fn describe_configuration(settings: &Settings) -> String {
    let mut text = format!("default, except {}", all(settings).join(" "));
    for (is_enabled, feature) in [
        (settings.mqtt3, "; MQTT 3.1.1 clients"),
        (settings.tls, "; TLS clients"),
        (settings.both_roles, "; cores with both roles"),
    ] {
        if is_enabled {
            text += feature;
        }
    }
    text
}

//! The configuration in force: the node's own sources, overlaid with the keys that are set for the
//! whole cluster. Both can change while the node runs. See ADR 0067.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use quorate_admin::api::{ConfigEntry, ConfigReloaded};
use quorate_conf::{ConfigError, LoadedConfig, Sources};
use quorate_core::StorageLimits;
use quorate_model::cluster::config::ConfigOverrides;
use quorate_transport::sleep_aligned;
use quorate_wiring::ClusterHandle;
use tokio::sync::watch;

use crate::logging::SetLevel;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct LiveConfig {
    /// Locked during a reload, so that an older reading cannot replace a newer one.
    sources: Mutex<Sources>,
    state: Mutex<State>,
    effective: watch::Sender<Arc<LoadedConfig>>,
    set_log_level: SetLevel,
    /// Shared with the core, if this node is one.
    storage: Arc<RwLock<StorageLimits>>,
}

struct State {
    /// From `sources`. The keys that need a restart are as of startup.
    local: LoadedConfig,
    overrides: ConfigOverrides,
    /// Why some of `overrides` are not in force.
    problems: Vec<String>,
    needs_restart: Vec<String>,
}

impl LiveConfig {
    pub(crate) fn new(sources: Sources, loaded: LoadedConfig, set_log_level: SetLevel) -> Self {
        let state = State {
            local: loaded.clone(),
            overrides: ConfigOverrides::default(),
            problems: Vec::new(),
            needs_restart: Vec::new(),
        };
        Self {
            sources: Mutex::new(sources),
            storage: Arc::new(RwLock::new(storage_limits(&loaded, &state.overrides))),
            state: Mutex::new(state),
            effective: watch::Sender::new(Arc::new(loaded)),
            set_log_level,
        }
    }

    pub(crate) fn get(&self) -> Arc<LoadedConfig> {
        Arc::clone(&self.effective.borrow())
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<LoadedConfig>> {
        self.effective.subscribe()
    }

    pub(crate) fn storage(&self) -> Arc<RwLock<StorageLimits>> {
        Arc::clone(&self.storage)
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        self.state.lock().problems.clone()
    }

    pub(crate) fn needs_restart(&self) -> Vec<String> {
        self.state.lock().needs_restart.clone()
    }

    /// Returns what the configuration would be with these cluster-wide values.
    pub(crate) fn preview(
        &self,
        overrides: &[(String, String)],
    ) -> Result<LoadedConfig, ConfigError> {
        self.state.lock().local.with_overrides(overrides)
    }

    /// Follows the cluster-wide values until the task is aborted.
    pub(crate) async fn follow(self: Arc<Self>, cluster: ClusterHandle) {
        loop {
            self.sync(&cluster);
            sleep_aligned(cluster.clock().now(), POLL_INTERVAL).await;
        }
    }

    /// Applies the cluster-wide values in this node's view, if they have changed.
    pub(crate) fn sync(&self, cluster: &ClusterHandle) {
        let mut state = self.state.lock();
        let mut changed = None;
        cluster.view(|view| {
            changed = (*view.config() != state.overrides).then(|| view.config().clone());
        });
        if let Some(overrides) = changed {
            state.overrides = overrides;
            self.apply(&mut state);
        }
    }

    /// Reads the sources again, which blocks. Changes nothing if the result is invalid.
    pub(crate) fn reload(&self) -> Result<ConfigReloaded, ConfigError> {
        let sources = self.sources.lock();
        let new = quorate_conf::load(&sources)?;
        let mut state = self.state.lock();
        let (local, needs_restart) = state.local.reloaded(&new)?;
        // Reject a file that newly conflicts with the cluster's values, but do not let an existing
        // conflict block reloads.
        if state.problems.is_empty() {
            local.with_overrides(&state.overrides.values)?;
        }
        let edited = changed_entries(&state.local, &local)
            .into_iter()
            .map(|entry| entry.key);
        let is_overridden = |key: &String| state.overrides.values.iter().any(|(set, _)| set == key);
        let overridden = edited.filter(is_overridden).collect();
        state.local = local;
        state.needs_restart = needs_restart.clone();
        Ok(ConfigReloaded {
            changed: self.apply(&mut state),
            needs_restart,
            overridden,
        })
    }

    /// Puts `state` into force, and returns the keys that have changed.
    fn apply(&self, state: &mut State) -> Vec<ConfigEntry> {
        let (effective, problems) = overlay(&state.local, &state.overrides.values);
        for problem in &problems {
            tracing::warn!(problem, "ignoring a cluster-wide configuration value");
        }
        state.problems = problems;
        let changed = changed_entries(&self.get(), &effective);
        for ConfigEntry { key, value, origin } in &changed {
            tracing::info!(%key, %value, %origin, "configuration changed");
        }
        (self.set_log_level)(&effective.config.log.level);
        *self.storage.write() = storage_limits(&effective, &state.overrides);
        self.effective.send_replace(Arc::new(effective));
        changed
    }
}

fn storage_limits(effective: &LoadedConfig, overrides: &ConfigOverrides) -> StorageLimits {
    StorageLimits {
        sessions: effective.config.sessions.clone(),
        quotas: effective.config.quotas.clone(),
        config_revision: overrides.revision,
    }
}

/// Applies as many of `overrides` as possible, and says why it left out the others. A value can
/// conflict with the file of a node that was down when the value was set.
fn overlay(local: &LoadedConfig, overrides: &[(String, String)]) -> (LoadedConfig, Vec<String>) {
    if let Ok(effective) = local.with_overrides(overrides) {
        return (effective, Vec::new());
    }
    let mut effective = local.clone();
    let mut problems = Vec::new();
    // A value can depend on a later key in the list, so rejected values are tried a second time.
    let mut rejected = Vec::new();
    for one in overrides.chunks(1) {
        match effective.with_overrides(one) {
            Ok(next) => effective = next,
            Err(_) => rejected.push(one),
        }
    }
    for one in rejected {
        match effective.with_overrides(one) {
            Ok(next) => effective = next,
            Err(error) => problems.extend(error.problems().iter().map(ToString::to_string)),
        }
    }
    (effective, problems)
}

pub(crate) fn entries(config: &LoadedConfig) -> Vec<ConfigEntry> {
    let entry = |(key, value): (String, String)| ConfigEntry {
        origin: config.origins.get(&key).to_string(),
        key,
        value,
    };
    config.entries().map(entry).collect()
}

/// The keys that were added, changed or removed. A removed key gets the value `""`.
fn changed_entries(old: &LoadedConfig, new: &LoadedConfig) -> Vec<ConfigEntry> {
    let mut removed = BTreeSet::from_iter(old.entries());
    let mut changed = entries(new);
    changed.retain(|entry| !removed.remove(&(entry.key.clone(), entry.value.clone())));
    removed.retain(|(key, _)| changed.iter().all(|entry| entry.key != *key));
    changed.extend(removed.into_iter().map(|(key, _)| ConfigEntry {
        origin: new.origins.get(&key).to_string(),
        key,
        value: String::from("\"\""),
    }));
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicting_cluster_value_does_not_hold_back_the_others() {
        let local = quorate_conf::load(&Sources {
            overrides: vec![String::from("mqtt.session_expiry_v3=2d")],
            ..Sources::default()
        });
        let values = [
            ("mqtt.session_expiry_max", "1d"),
            ("sessions.max_log_bytes", "9GB"),
        ];
        let values = values.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let (effective, problems) = overlay(&local.unwrap(), &values);
        assert_eq!(effective.config.sessions.max_log_bytes.to_string(), "9GB");
        assert_eq!(effective.config.mqtt.session_expiry_max.to_string(), "7d");
        assert_eq!(problems.len(), 1);
    }
}

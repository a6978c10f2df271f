//! The configuration in force: the node's own sources, overlaid with the keys that are set for the
//! whole cluster. Both can change while the node runs. See ADR 0067.
//!
//! The methods that check or make a change block: they read files and bind sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use quorate_admin::api::{Code, ConfigEntry, ConfigReloaded, Problem};
use quorate_broker::{Broker, BrokerConfig, Configurator, ListenerError, StartError};
use quorate_conf::{
    Config, ConfigError, HttpAuthConfig, JwtConfig, LoadedConfig, PostgresAuthConfig,
    SessionsConfig, Sources,
};
use quorate_core::StorageLimits;
use quorate_model::cluster::config::ConfigOverrides;
use quorate_wiring::ClusterHandle;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::config::CredentialSources;
use crate::logging::SetLevel;

/// How long a check's sockets stay reserved if its core neither commits the change nor gives it up.
const RESERVATION_TIME: Duration = Duration::from_secs(30);

pub(crate) struct LiveConfig {
    /// Locked during a reload, so that an older reading cannot replace a newer one.
    sources: Mutex<Sources>,
    credentials: CredentialSources,
    /// Locked throughout a check or a change.
    state: Mutex<State>,
    /// Separate from `state`, so that its readers never wait for a change.
    status: Mutex<Status>,
    set_log_level: SetLevel,
    /// Shared with the core, if this node is one.
    storage: Arc<RwLock<StorageLimits>>,
}

struct State {
    /// From `sources`. The keys that need a restart are as of startup.
    local: LoadedConfig,
    /// Includes the secrets.
    overrides: ConfigOverrides,
    /// Set once the node serves clients.
    broker: Option<Arc<Configurator>>,
}

struct Status {
    effective: Arc<LoadedConfig>,
    /// `State::overrides` as the view has them, with masks for the secrets.
    sealed: ConfigOverrides,
    /// Why some cluster-wide values are not part of `effective`.
    conflicts: Vec<String>,
    /// Why some listeners or authenticators do not follow `effective`.
    failures: Vec<String>,
    /// The names of the listeners from the node's own sources that the broker has yet to open.
    unopened: Vec<String>,
    /// When the broker's reservation of sockets and files expires, if it has one.
    reserved_until: Option<Instant>,
    needs_restart: Vec<String>,
}

/// What valid cluster-wide values would mean for one node.
#[derive(Serialize, Deserialize)]
pub(crate) struct ConfigCheck {
    /// The keys that apply to it.
    pub(crate) used: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// Which of its clients they would disconnect.
    #[serde(default)]
    pub(crate) disconnects: Vec<String>,
    /// The problems that it has already. They must not block a change, which may be the cure.
    #[serde(default)]
    pub(crate) problems: Vec<String>,
    /// For each cluster-wide table, the other entries that its own sources keep in force.
    #[serde(default)]
    pub(crate) leftovers: BTreeMap<String, Vec<String>>,
}

/// What a reload would mean, if it succeeds.
pub(crate) struct ReloadPreview {
    /// Those of the message log.
    pub(crate) limits: SessionsConfig,
    /// Which clients it would disconnect.
    pub(crate) disconnects: Vec<String>,
}

impl LiveConfig {
    pub(crate) fn new(sources: Sources, loaded: LoadedConfig, set_log_level: SetLevel) -> Self {
        let state = State {
            local: loaded.clone(),
            overrides: ConfigOverrides::default(),
            broker: None,
        };
        Self {
            sources: Mutex::new(sources),
            credentials: CredentialSources::of_this_process(),
            storage: Arc::new(RwLock::new(storage_limits(&loaded, &state.overrides))),
            state: Mutex::new(state),
            status: Mutex::new(Status {
                effective: Arc::new(loaded),
                sealed: ConfigOverrides::default(),
                conflicts: Vec::new(),
                failures: Vec::new(),
                unopened: Vec::new(),
                reserved_until: None,
                needs_restart: Vec::new(),
            }),
            set_log_level,
        }
    }

    pub(crate) fn get(&self) -> Arc<LoadedConfig> {
        Arc::clone(&self.status.lock().effective)
    }

    pub(crate) fn file(&self) -> Option<PathBuf> {
        self.sources.lock().file.clone()
    }

    pub(crate) fn storage(&self) -> Arc<RwLock<StorageLimits>> {
        Arc::clone(&self.storage)
    }

    /// Why some values are not in force.
    pub(crate) fn problems(&self) -> Vec<String> {
        let status = self.status.lock();
        [status.conflicts.as_slice(), status.failures.as_slice()].concat()
    }

    pub(crate) fn has_failures(&self) -> bool {
        !self.status.lock().failures.is_empty()
    }

    /// The node's own listeners that have failed ever since its broker started.
    pub(crate) fn unopened_listeners(&self) -> Vec<String> {
        self.status.lock().unopened.clone()
    }

    pub(crate) fn needs_restart(&self) -> Vec<String> {
        self.status.lock().needs_restart.clone()
    }

    /// The cluster-wide values in this node's view, unless they have been applied.
    pub(crate) fn pending(&self, cluster: &ClusterHandle) -> Option<ConfigOverrides> {
        let mut latest = None;
        cluster.view(|view| latest = Some(view.config().clone()));
        latest.filter(|latest| *latest != self.status.lock().sealed)
    }

    /// Applies the result of [`Self::pending`]. `values` has the secrets in place of its masks.
    pub(crate) fn adopt(&self, sealed: ConfigOverrides, values: Vec<(String, String)>) {
        let mut state = self.state.lock();
        let revision = sealed.revision;
        state.overrides = ConfigOverrides { revision, values };
        self.apply(&state);
        self.status.lock().sealed = sealed;
    }

    /// Opens the broker's listeners. Fails only if an address from the node's own sources is taken:
    /// a cluster-wide value must not stop a node, which may be needed to correct it.
    pub(crate) fn attach(&self, broker: &Arc<Configurator>) -> Result<(), StartError> {
        let mut state = self.state.lock();
        state.broker = Some(Arc::clone(broker));
        let own = &state.local.config.listeners.enabled;
        let is_own = |error: &StartError| match error {
            StartError::Listener(ListenerError::Bind { address, .. }) => {
                own.iter().any(|listener| listener.common.bind == *address)
            }
            _ => false,
        };
        let errors = self.configure_broker(&state);
        // The files were valid at startup, but a core starts a broker in each cluster.
        let unopened = blocked_by_own_files(&state.local.config, &errors);
        self.status.lock().unopened = unopened;
        errors.into_iter().find(is_own).map_or(Ok(()), Err)
    }

    /// Forgets the broker, which has stopped.
    pub(crate) fn detach(&self) {
        let mut state = self.state.lock();
        self.end_reservation(&state);
        state.broker = None;
        let mut status = self.status.lock();
        status.failures.clear();
        status.unopened.clear();
    }

    /// Tries again to start the listeners and authenticators that have failed.
    pub(crate) fn retry(&self) {
        self.configure_broker(&self.state.lock());
    }

    /// Returns what the configuration would be with these cluster-wide values, without trying it.
    pub(crate) fn preview(&self, values: &[(String, String)]) -> Result<LoadedConfig, Problem> {
        self.overlay(&self.state.lock().local, values, Code::Usage)
    }

    /// Fails if these cluster-wide values would give this node a new problem. Otherwise, their
    /// sockets and files stay reserved until a change is applied, or until [`Self::release`].
    pub(crate) fn check(&self, values: &[(String, String)]) -> Result<ConfigCheck, Problem> {
        let state = self.state.lock();
        let new = self.overlay(&state.local, values, Code::Usage)?;
        let keys = values.iter().map(|(key, _)| key.clone());
        Ok(ConfigCheck {
            used: keys.filter(|key| new.has_key(key)).collect(),
            warnings: self.try_out(&state, &new, Code::Usage)?,
            disconnects: disconnects(&state, &new.config),
            problems: self.problems(),
            leftovers: leftovers(&new, values),
        })
    }

    pub(crate) fn release(&self) {
        self.end_reservation(&self.state.lock());
    }

    pub(crate) fn has_expired_reservation(&self) -> bool {
        let reserved_until = self.status.lock().reserved_until;
        reserved_until.is_some_and(|until| until <= Instant::now())
    }

    fn end_reservation(&self, state: &State) {
        if let Some(broker) = &state.broker {
            broker.release();
        }
        self.status.lock().reserved_until = None;
    }

    pub(crate) fn preview_reload(&self) -> Result<ReloadPreview, Problem> {
        let invalid = |error: ConfigError| rejection(Code::Configuration, error.problems());
        let new = self.load_again(&self.sources.lock())?;
        let state = self.state.lock();
        let (local, _) = state.local.reloaded(&new).map_err(invalid)?;
        let (effective, _) = local.with_valid_overrides(&state.overrides.values);
        Ok(ReloadPreview {
            disconnects: disconnects(&state, &effective.config),
            limits: effective.config.sessions,
        })
    }

    /// Reads the sources again. Changes nothing if the result would have a new problem.
    pub(crate) fn reload(&self) -> Result<ConfigReloaded, Problem> {
        let code = Code::Configuration;
        let invalid = |error: ConfigError| rejection(code, error.problems());
        let sources = self.sources.lock();
        let new = self.load_again(&sources)?;
        let mut state = self.state.lock();
        let (local, mut needs_restart) = state.local.reloaded(&new).map_err(invalid)?;
        needs_restart.extend(self.credentials.modified());
        let effective = self.overlay(&local, &state.overrides.values, code)?;
        let warnings = self.try_out(&state, &effective, code)?;
        let edited = changed_entries(&state.local, &local)
            .into_iter()
            .map(|entry| entry.key);
        let is_overridden = |key: &String| state.overrides.values.iter().any(|(set, _)| set == key);
        let overridden = edited.filter(is_overridden).collect();

        let known = self.problems();
        let previous = std::mem::replace(&mut state.local, local);
        let changed = self.apply(&state);
        let mut problems = self.status.lock().failures.clone();
        problems.retain(|problem| !known.contains(problem));
        if !problems.is_empty() {
            state.local = previous;
            self.apply(&state);
            let message = format!("{}; the reload was undone", problems.join("; "));
            return Err(Problem::new(code, message));
        }
        self.status.lock().needs_restart.clone_from(&needs_restart);
        Ok(ConfigReloaded {
            changed,
            needs_restart,
            overridden,
            warnings,
        })
    }

    /// Refuses a change by an empty file, which a shell redirection leaves for a while.
    /// The defaults would replace the listeners with one that is open to everyone.
    fn load_again(&self, sources: &Sources) -> Result<LoadedConfig, Problem> {
        let code = Code::Configuration;
        let empty_file = || sources.file.as_deref().filter(|path| is_empty_file(path));
        // The file may be truncated or written just as it is read.
        let empty_before = empty_file();
        let new = quorate_conf::load(sources).map_err(|error| rejection(code, error.problems()))?;
        if let Some(path) = empty_before.or_else(empty_file)
            && !changed_entries(&self.state.lock().local, &new).is_empty()
        {
            let reason = format!("{} is empty", path.display());
            let hint = "to return to the defaults, leave a comment in the file";
            return Err(unchanged(code, &[reason]).with_hint(hint));
        }
        Ok(new)
    }

    /// Fails only for a conflict that the node does not have yet.
    fn overlay(
        &self,
        local: &LoadedConfig,
        values: &[(String, String)],
        code: Code,
    ) -> Result<LoadedConfig, Problem> {
        let known = self.problems();
        let (effective, mut conflicts) = local.with_valid_overrides(values);
        let known = Vec::from_iter(known.iter().map(|problem| without_origin(problem)));
        conflicts.retain(|conflict| !known.contains(&without_origin(conflict.message())));
        if conflicts.is_empty() {
            Ok(effective)
        } else {
            Err(rejection(code, &conflicts))
        }
    }

    /// Loads the files and binds the sockets that `new` needs, and reserves them. Returns warnings.
    fn try_out(
        &self,
        state: &State,
        new: &LoadedConfig,
        code: Code,
    ) -> Result<Vec<String>, Problem> {
        let old = self.get();
        let added = new
            .warnings
            .iter()
            .filter(|warning| !old.warnings.contains(warning));
        let mut warnings = Vec::from_iter(added.map(ToString::to_string));
        let Some(broker) = &state.broker else {
            return Ok(warnings);
        };
        if let Some(file) = find_special_file(&new.config) {
            let message = format!("{} is not a regular file", file.display());
            return Err(unchanged(code, &[message]));
        }
        let config = broker_config(&new.config);
        if let Some(listener) = broker.exposed(&broker_config(&old.config), &config) {
            let message = format!("listener {} would accept anonymous clients", listener.id);
            let hint = "first set auth.allow_anonymous, or the listener's own, to true or false";
            return Err(unchanged(code, &[message]).with_hint(hint));
        }
        let known = self.problems();
        let mut failures = Vec::from_iter(broker.check(&config).iter().map(ToString::to_string));
        failures.retain(|failure| !known.contains(failure));
        if !failures.is_empty() {
            self.end_reservation(state);
            return Err(unchanged(code, &failures));
        }
        self.status.lock().reserved_until = Some(Instant::now() + RESERVATION_TIME);
        warnings.extend(broker.consequences(&config).openings);
        Ok(warnings)
    }

    /// Puts `state` into force, and returns the keys that have changed.
    fn apply(&self, state: &State) -> Vec<ConfigEntry> {
        let (effective, conflicts) = state.local.with_valid_overrides(&state.overrides.values);
        for problem in &conflicts {
            tracing::warn!(%problem, "ignoring a cluster-wide configuration value");
        }
        for (table, entries) in leftovers(&effective, &state.overrides.values) {
            let entries = entries.join(", ");
            tracing::warn!(%table, %entries, "a cluster-wide table leaves local entries in force");
        }
        let changed = changed_entries(&self.get(), &effective);
        for ConfigEntry { key, value, origin } in &changed {
            tracing::info!(%key, %value, %origin, "configuration changed");
        }
        (self.set_log_level)(&effective.config.log.level);
        *self.storage.write() = storage_limits(&effective, &state.overrides);
        let mut status = self.status.lock();
        status.effective = Arc::new(effective);
        status.conflicts = conflicts.iter().map(ToString::to_string).collect();
        drop(status);
        self.configure_broker(state);
        self.end_reservation(state);
        changed
    }

    fn configure_broker(&self, state: &State) -> Vec<StartError> {
        let Some(broker) = &state.broker else {
            return Vec::new();
        };
        let errors = broker.apply(&broker_config(&self.get().config));
        let failures = Vec::from_iter(errors.iter().map(ToString::to_string));
        let known = self.problems();
        for error in failures.iter().filter(|failure| !known.contains(failure)) {
            tracing::warn!(%error, "part of the configuration is not in force");
        }
        let blocked = blocked_by_own_files(&state.local.config, &errors);
        let mut status = self.status.lock();
        status.failures = failures;
        status.unopened.retain(|name| blocked.contains(name));
        errors
    }
}

/// The failed listeners that would fail with the `local` configuration too. A failure that only a
/// cluster-wide value causes is left out, because it could make every node unready at once.
fn blocked_by_own_files(local: &Config, errors: &[StartError]) -> Vec<String> {
    let mut names = Vec::new();
    for listener in &local.listeners.enabled {
        let name = listener.id.to_string();
        if !has_failed(&name, errors) {
            continue;
        }
        let alone = BrokerConfig {
            listeners: vec![listener.clone()],
            auth_jwt: JwtConfig::default(),
            auth_http: HttpAuthConfig::default(),
            auth_postgres: PostgresAuthConfig::default(),
            ..broker_config(local)
        };
        if Broker::validate_config(&alone).is_err() {
            names.push(name);
        }
    }
    names
}

/// The tables in `values` to which the node's own sources add entries, and those entries.
fn leftovers(
    effective: &LoadedConfig,
    values: &[(String, String)],
) -> BTreeMap<String, Vec<String>> {
    let keys = values.iter().map(|(key, _)| key);
    let entries = keys.map(|key| (key.clone(), effective.local_entries(key)));
    entries.filter(|(_, entries)| !entries.is_empty()).collect()
}

fn has_failed(listener: &str, errors: &[StartError]) -> bool {
    errors.iter().any(|error| match error {
        StartError::Listener(
            ListenerError::Bind { name, .. } | ListenerError::Certificates { name, .. },
        ) => name == listener,
        _ => false,
    })
}

fn is_empty_file(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.len() == 0)
}

/// Finds a key or certificate that is a device or a pipe, for example. Reading it might never end.
fn find_special_file(config: &Config) -> Option<&Path> {
    let mut files = config.credential_files().into_iter();
    files.find(|file| file.metadata().is_ok_and(|metadata| !metadata.is_file()))
}

fn disconnects(state: &State, config: &Config) -> Vec<String> {
    // A configuration that names a pipe or device is refused, and reading it might never end.
    if find_special_file(config).is_some() {
        return Vec::new();
    }
    match &state.broker {
        Some(broker) => broker.consequences(&broker_config(config)).disconnects,
        None => Vec::new(),
    }
}

fn broker_config(config: &Config) -> BrokerConfig {
    // A running broker keeps its hash seed.
    BrokerConfig::new(config, 0)
}

/// A conflict stays the same if an edit only moves its key to another line.
fn without_origin(problem: &str) -> &str {
    problem.rsplit_once(" (").map_or(problem, |(text, _)| text)
}

fn unchanged(code: Code, reasons: &[String]) -> Problem {
    Problem::new(code, format!("{}; nothing was changed", reasons.join("; ")))
}

fn rejection(code: Code, problems: &[quorate_conf::Problem]) -> Problem {
    let reasons = Vec::from_iter(problems.iter().map(ToString::to_string));
    Problem {
        hint: problems
            .iter()
            .find_map(|problem| problem.hint().map(str::to_owned)),
        ..unchanged(code, &reasons)
    }
}

fn storage_limits(effective: &LoadedConfig, overrides: &ConfigOverrides) -> StorageLimits {
    StorageLimits {
        sessions: effective.config.sessions.clone(),
        quotas: effective.config.quotas.clone(),
        config_revision: overrides.revision,
    }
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
    let secrets = old.changed_secrets(new);
    changed.retain(|entry| {
        let looks_same = removed.remove(&(entry.key.clone(), entry.value.clone()));
        !looks_same || secrets.iter().any(|secret| is_within(&entry.key, secret))
    });
    removed.retain(|(key, _)| changed.iter().all(|entry| entry.key != *key));
    changed.extend(removed.into_iter().map(|(key, _)| ConfigEntry {
        origin: new.origins.get(&key).to_string(),
        key,
        value: String::from("\"\""),
    }));
    changed
}

/// Whether `key` is `path`, or lies in the section or table of that name.
pub(crate) fn is_within(key: &str, path: &str) -> bool {
    let rest = key.strip_prefix(path);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

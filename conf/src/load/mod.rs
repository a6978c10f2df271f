//! Turns the sources of a configuration into a validated [`Config`].
//!
//! ```text
//! file, environment, flags    reject unknown keys and values of the wrong TOML type
//!     v
//! layers                      one value per key, with its origin; later sources win
//!     v
//! resolve                     adds defaults, validates each value, extracts the sections
//!     v
//! checks                      rules that span several keys or need the file system
//! ```
//!
//! `live` repeats the last two steps when keys change on a running node.

mod checks;
mod environment;
mod file;
mod flags;
mod layers;
mod live;
mod resolve;
mod secrets;
mod show;
mod unknown;

use std::path::PathBuf;

use toml::Value;

use self::layers::Layers;
use self::live::Values;
pub use self::live::{is_for_cores_only, is_sealed, masked, table_entry};
pub use self::secrets::resolve_secret;
use self::show::Listing;
use crate::diagnostics::{ConfigError, Problem, ValueOrigin, ValueOrigins};
use crate::sections::Config;
use crate::sections::auth::AuthMethod;
use crate::sections::schema::entry_path;

/// Supplied by the caller: this crate never reads the process's environment or arguments itself.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The configuration file, from `-c FILE`.
    pub file: Option<PathBuf>,
    /// Environment variables. Callers should skip non-UTF-8 variables, on which
    /// `std::env::vars` panics.
    pub env: Vec<(String, String)>,
    /// The `key=value` arguments of the `--set` flags, in command-line order.
    pub overrides: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct LoadedConfig {
    pub config: Config,
    /// Problems that do not prevent the node from starting but should be fixed.
    pub warnings: Vec<Problem>,
    pub origins: ValueOrigins,
    listing: Listing,
    values: Values,
}

impl LoadedConfig {
    /// Applies the values that are set for the whole cluster, which take precedence over all other
    /// sources. Fails if any is invalid or needs a restart.
    pub fn with_overrides(&self, overrides: &[(String, String)]) -> Result<Self, ConfigError> {
        let mut values = self.values.clone();
        values.set_all(overrides);
        if !values.layers.problems.is_empty() {
            return Err(ConfigError::new(values.layers.problems));
        }
        finish(values, checks::run_live)
    }

    /// Applies as many of `overrides` as possible, and says why it left out the others. A value can
    /// conflict with the file of a node that was down when the value was set.
    ///
    /// A listener with such a value is disabled, because the value may be what protects it.
    /// Likewise, such an authenticator admits no client, and still ends anonymous access.
    pub fn with_valid_overrides(&self, overrides: &[(String, String)]) -> (Self, Vec<Problem>) {
        if let Ok(effective) = self.with_overrides(overrides) {
            return (effective, Vec::new());
        }
        let mut effective = self.clone();
        let mut problems = Vec::new();
        let mut groups = live::groups(overrides);
        // A group can depend on a later one, so rejected groups are tried a second time.
        for _ in 0..2 {
            problems.clear();
            groups.retain(|group| match effective.with_overrides(group) {
                Ok(next) => {
                    effective = next;
                    false
                }
                Err(error) => {
                    problems.extend_from_slice(error.problems());
                    true
                }
            });
        }
        let mut disabling = Vec::new();
        for (path, _) in groups.iter().flatten() {
            disabling.extend(live::disabling(path));
            if path.starts_with("auth.") && effective.config.auth.allow_anonymous.is_none() {
                disabling.push((String::from("auth.allow_anonymous"), String::from("false")));
            }
        }
        let mut effective = effective.with_overrides(&disabling).unwrap_or(effective);
        for method in [AuthMethod::Jwt, AuthMethod::Http, AuthMethod::Postgres] {
            let prefix = format!("auth.{}.", method.as_str());
            let mut left_out = groups.iter().flatten();
            if left_out.any(|(path, _)| path.starts_with(&prefix)) {
                effective.config.conflicting_authenticators.push(method);
            }
        }
        (effective, problems)
    }

    /// The sealed keys that differ in `other`, which [`Self::entries`] does not reveal.
    pub fn changed_secrets(&self, other: &Self) -> Vec<String> {
        let changed = self.values.differences(&other.values).into_iter();
        changed.filter(|key| is_sealed(key)).collect()
    }

    /// Adopts the keys of `new` that can change without a restart. Also returns the names of the
    /// other keys that differ.
    pub fn reloaded(&self, new: &Self) -> Result<(Self, Vec<String>), ConfigError> {
        let values = self.values.with_live_keys_of(&new.values);
        let needs_restart = Vec::from_iter(values.differences(&new.values));
        Ok((finish(values, checks::run_live)?, needs_restart))
    }

    /// Whether `key` applies to this node. The keys of other nodes' listeners do not.
    pub fn has_key(&self, key: &str) -> bool {
        self.values.has_key(key)
    }

    /// The entries of the table `key` that come from the node's own sources, each with its origin.
    /// A cluster-wide table does not hide them. Empty for any other key.
    pub fn local_entries(&self, key: &str) -> Vec<String> {
        let Some(Value::Table(table)) = self.values.layers.value(key) else {
            return Vec::new();
        };
        let mut entries = Vec::new();
        for name in table.keys() {
            let path = entry_path(key, name);
            let origin = self.origins.get(&path);
            if *origin != ValueOrigin::CLUSTER {
                entries.push(format!("{path} ({origin})"));
            }
        }
        entries
    }

    /// Each key that has a value, and that value in TOML syntax. Secrets are redacted.
    pub fn entries(&self) -> impl Iterator<Item = (String, String)> {
        self.listing.entries()
    }

    /// Renders the effective configuration as TOML with secrets redacted. If `with_origin` is set,
    /// each line ends in a comment that says where its value came from.
    pub fn show(&self, with_origin: bool) -> String {
        self.listing.render(with_origin.then_some(&self.origins))
    }
}

/// Reads, merges and validates the configuration. The error lists every problem found.
pub fn load(sources: &Sources) -> Result<LoadedConfig, ConfigError> {
    let mut layers = Layers::default();
    let path = sources.file.as_deref();
    let file_problem = path.and_then(|path| file::read(&mut layers, path).err());
    environment::read(&mut layers, &sources.env);
    flags::read(&mut layers, &sources.overrides);
    if let Some(problem) = file_problem {
        // Without the file, validating values would give misleading results. Unknown keys in the
        // other sources are still reported.
        layers.problems.insert(0, problem);
        return Err(ConfigError::new(layers.problems));
    }

    let keys = resolve::add_defaults(&mut layers);
    let are_values_valid = resolve::validate(&mut layers, &keys);
    let missing = checks::missing_keys(&layers);
    layers.problems.extend(missing);
    if !are_values_valid {
        return Err(ConfigError::new(layers.problems));
    }

    finish(Values { layers, keys }, checks::run)
}

/// Extracts the sections from valid values. `check` returns errors and warnings.
fn finish(
    mut values: Values,
    check: impl FnOnce(&Config, &ValueOrigins) -> (Vec<Problem>, Vec<Problem>),
) -> Result<LoadedConfig, ConfigError> {
    let mut layers = values.layers.clone();
    values.layers.warnings.clear();
    let config = resolve::extract(&mut layers)?;
    let (problems, warnings) = check(&config, &layers.origins);
    layers.problems.extend(problems);
    layers.warnings.extend(warnings);
    if !layers.problems.is_empty() {
        return Err(ConfigError::new(layers.problems));
    }
    Ok(LoadedConfig {
        listing: Listing::new(&layers, &values.keys, config.cluster.discovery_strategy)?,
        config,
        warnings: layers.warnings,
        origins: layers.origins,
        values,
    })
}

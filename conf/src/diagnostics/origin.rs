//! Records where each configuration value came from, for error messages and `config show --origin`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

/// A human-readable source of a value: `default`, `/etc/quorate.toml:3`, `env QUORATE_NODE__NAME`,
/// `--set node.name` or `cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueOrigin(Cow<'static, str>);

/// Maps a key path, such as `node.name`, to the origin of its value.
#[derive(Clone, Debug, Default)]
pub struct ValueOrigins(BTreeMap<String, ValueOrigin>);

impl ValueOrigin {
    pub(crate) const DEFAULT: Self = Self(Cow::Borrowed("default"));
    pub(crate) const CLUSTER: Self = Self(Cow::Borrowed("cluster"));
    /// Origin of `transport.advertise` when it is not set explicitly.
    pub const NAME_AND_BIND: Self = Self(Cow::Borrowed("from node.name and transport.bind"));

    pub(crate) fn file(path: &Path, line: usize) -> Self {
        Self(format!("{}:{line}", path.display()).into())
    }

    pub(crate) fn variable(name: &str) -> Self {
        Self(format!("env {name}").into())
    }

    pub(crate) fn flag(key: &str) -> Self {
        Self(format!("--set {key}").into())
    }

    /// Origin of an unset value that is derived from the value of `key`.
    pub(crate) fn derived_from(key: &str) -> Self {
        Self(format!("from {key}").into())
    }
}

impl fmt::Display for ValueOrigin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl ValueOrigins {
    pub(crate) fn insert(&mut self, key: String, origin: ValueOrigin) {
        self.0.insert(key, origin);
    }

    /// Gives `path`, and everything below it, the origins that they have in `other`.
    pub(crate) fn copy_from(&mut self, other: &Self, path: &str) {
        let prefix = format!("{path}.");
        let is_covered = |key: &str| key == path || key.starts_with(&prefix);
        self.0.retain(|key, _| !is_covered(key));
        for (key, origin) in other.0.iter().filter(|(key, _)| is_covered(key)) {
            self.0.insert(key.clone(), origin.clone());
        }
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Returns the origin of `key`, or `default` if no source sets it.
    pub fn get(&self, key: &str) -> &ValueOrigin {
        self.0.get(key).unwrap_or(&ValueOrigin::DEFAULT)
    }
}

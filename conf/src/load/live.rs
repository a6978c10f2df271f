//! Changes the keys that a running node can follow, and leaves the others as they were at startup.

use std::collections::BTreeSet;
use std::fmt;

use toml::Value;

use super::layers::Layers;
use super::resolve::{self, SectionKey};
use super::unknown::{section_as_key, unknown_path};
use crate::diagnostics::{Problem, ValueOrigin};
use crate::sections::schema::{self, PathKind};

/// The valid values of all sources, before the defaults that depend on other keys are derived.
#[derive(Clone)]
pub(super) struct Values {
    pub(super) layers: Layers,
    pub(super) keys: Vec<SectionKey>,
}

/// Shows nothing, because the values include secrets.
impl fmt::Debug for Values {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Values")
    }
}

impl Values {
    pub(super) fn has_key(&self, path: &str) -> bool {
        self.keys.iter().any(|key| key.path() == path)
    }

    /// Applies a cluster-wide value, or records why it is invalid. A valid value is ignored if it
    /// concerns a listener that this node does not have.
    pub(super) fn set(&mut self, path: &str, text: &str) {
        match parse(path, text) {
            Ok(value) if self.has_key(path) => {
                self.layers.put(path, value);
                self.layers
                    .origins
                    .insert(path.to_owned(), ValueOrigin::CLUSTER);
            }
            Ok(_) => {}
            Err(problems) => self.layers.problems.extend(problems),
        }
    }

    /// Takes the live keys from `new`, and the others from `self`.
    pub(super) fn with_live_keys_of(&self, new: &Self) -> Self {
        let mut layers = Layers::default();
        layers.origins = self.layers.origins.clone();
        layers.listeners = self.layers.listeners.clone();
        for used in &self.keys {
            let path = used.path();
            let source = if used.key.is_live && new.has_key(&path) {
                new
            } else {
                self
            };
            layers.origins.copy_from(&source.layers.origins, &path);
            if let Some(value) = source.layers.value(&path) {
                layers.put(&path, value);
            }
        }
        let keys = self.keys.clone();
        Self { layers, keys }
    }

    /// The keys whose values differ. Of a listener that only one side has, names only the section.
    pub(super) fn differences(&self, other: &Self) -> BTreeSet<String> {
        let ours = &self.layers;
        let theirs = &other.layers;
        let sections = ours.listeners.symmetric_difference(&theirs.listeners);
        let common = self.keys.iter().filter(|used| other.has_key(&used.path()));
        let changed = common.filter(|used| {
            let values = [ours, theirs].map(|layers| layers.value(&used.path()));
            // A secret's canonical form is redacted, so it cannot tell that two are equal.
            let canonical = |value: &Option<Value>| used.key.syntax.canonical(value.as_ref()?).ok();
            values[0] != values[1]
                && (used.key.is_secret() || canonical(&values[0]) != canonical(&values[1]))
        });
        changed
            .map(SectionKey::path)
            .chain(sections.map(|id| id.section()))
            .collect()
    }
}

fn parse(path: &str, text: &str) -> Result<Value, Vec<Problem>> {
    let parts = Vec::from_iter(path.split('.'));
    let origin = ValueOrigin::CLUSTER;
    let key = match schema::lookup(&parts) {
        PathKind::Key(key) if key.is_live => key,
        PathKind::Key(_) => {
            let problem = Problem::new("changing this key needs a restart").for_key(path);
            let hint = "set it in each node's own configuration, and restart the nodes in turn";
            return Err(vec![problem.with_hint(hint)]);
        }
        PathKind::Section => return Err(vec![section_as_key(&parts, &origin)]),
        PathKind::Unknown => return Err(vec![unknown_path(&parts, &origin)]),
    };
    let mut scratch = Layers::default();
    scratch.set_text(&parts, key, text, &origin);
    let value = scratch.value(path);
    if let Some(value) = &value {
        resolve::validate_value(&mut scratch, path, key, value);
    }
    value
        .filter(|_| scratch.problems.is_empty())
        .ok_or(scratch.problems)
}

//! Changes the keys that a running node can follow, and leaves the others as they were at startup.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_model::cluster::member::Roles;
use toml::Value;

use super::checks::missing_keys;
use super::layers::{Layers, parse_lenient};
use super::resolve::{self, SectionKey};
use super::unknown::{section_as_key, unknown_path};
use crate::diagnostics::{Problem, ValueOrigin};
use crate::sections::declare::Key;
use crate::sections::schema::{self, PathKind};
use crate::value::listener_id::ListenerId;
use crate::value::secret::REDACTED;
use crate::value::syntax::ValueType;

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
    /// Includes the keys of disabled listeners, which take effect once those are enabled.
    pub(super) fn has_key(&self, path: &str) -> bool {
        Target::find(path).is_ok_and(|target| self.has_section_of(&target))
    }

    fn has_section_of(&self, target: &Target<'_>) -> bool {
        let listeners = &self.layers.listeners;
        target.listener().is_none_or(|id| listeners.contains(&id))
    }

    /// Applies cluster-wide values, or records why they are invalid.
    ///
    /// Only `bind` adds a listener. The other keys of a listener that this node does not have are
    /// ignored, so that neither a misspelt name nor a limit for other nodes opens a port.
    pub(super) fn set_all(&mut self, overrides: &[(String, String)]) {
        let mut valid = Vec::new();
        for (path, text) in overrides {
            match validate(path, text) {
                Ok(target) => valid.push((target, text)),
                Err(problems) => self.layers.problems.extend(problems),
            }
        }
        if !self.layers.problems.is_empty() {
            return;
        }
        let serves_clients = !resolve::is_core_only(&self.layers);
        valid.retain(|(target, _)| serves_clients || target.listener().is_none());
        for (target, _) in &valid {
            if target.key.name == "bind" {
                let section = target.section();
                self.layers.mention_section(section, ValueOrigin::CLUSTER);
            }
        }
        for (target, text) in &valid {
            if self.has_section_of(target) {
                target.assign(&mut self.layers, text);
            }
        }
        if valid.iter().any(|(target, _)| target.listener().is_some()) {
            self.complete_listeners();
        }
    }

    /// A listener that has just been added or enabled lacks its defaults, and is not validated.
    fn complete_listeners(&mut self) {
        self.keys = resolve::add_defaults(&mut self.layers);
        let keys = self.keys.iter().filter(|used| is_of_listener(used));
        resolve::validate(&mut self.layers, &Vec::from_iter(keys.cloned()));
        let missing = missing_keys(&self.layers);
        self.layers.problems.extend(missing);
    }

    /// Takes the listeners and the other live keys from `new`, and the rest from `self`.
    pub(super) fn with_live_keys_of(&self, new: &Self) -> Self {
        let mut layers = Layers::default();
        let mut copy = |source: &Self, path: &str| {
            layers.origins.copy_from(&source.layers.origins, path);
            if let Some(value) = source.layers.value(path) {
                layers.put(path, value);
            }
        };
        for used in self.keys.iter().filter(|used| !is_of_listener(used)) {
            copy(if used.key.is_live { new } else { self }, &used.path());
        }
        // The listeners of another role wait for the restart that the role needs.
        let has_same_role =
            resolve::is_core_only(&self.layers) == resolve::is_core_only(&new.layers);
        let source = if has_same_role { new } else { self };
        copy(source, "listeners");
        layers.listeners = source.layers.listeners.clone();
        let keys = source.keys.clone();
        Self { layers, keys }
    }

    /// The keys whose values differ, apart from those of listeners.
    pub(super) fn differences(&self, other: &Self) -> BTreeSet<String> {
        let common = self.keys.iter().filter(|used| !is_of_listener(used));
        let changed = common.filter(|used| {
            let values = [self, other].map(|side| side.layers.value(&used.path()));
            // A secret's canonical form is redacted, so it cannot tell that two are equal.
            let is_redacted = used.key.is_secret() || used.key.is_sealed;
            let canonical = |value: &Option<Value>| used.key.syntax.canonical(value.as_ref()?).ok();
            values[0] != values[1]
                && (is_redacted || canonical(&values[0]) != canonical(&values[1]))
        });
        changed.map(SectionKey::path).collect()
    }
}

fn is_of_listener(used: &SectionKey) -> bool {
    used.section.starts_with("listeners.")
}

/// What a cluster-wide value sets: a key, or one entry of a key that is a table.
struct Target<'a> {
    /// The path of the key.
    parts: Vec<&'a str>,
    key: &'static Key,
    entry: Option<String>,
}

impl<'a> Target<'a> {
    fn find(path: &'a str) -> Result<Self, Problem> {
        let mut parts = Vec::from_iter(path.split('.'));
        for length in 1..=parts.len() {
            let rest = &parts[length..];
            match schema::lookup(&parts[..length]) {
                PathKind::Key(key)
                    if rest.is_empty() || key.syntax.value_type == ValueType::Table =>
                {
                    let name = rest.join(".").trim_matches('"').to_owned();
                    let entry = (!rest.is_empty()).then_some(name);
                    parts.truncate(length);
                    return Ok(Self { parts, key, entry });
                }
                PathKind::Section => {}
                PathKind::Key(_) | PathKind::Unknown => {
                    return Err(unknown_path(&parts, &ValueOrigin::CLUSTER));
                }
            }
        }
        Err(section_as_key(&parts, &ValueOrigin::CLUSTER))
    }

    fn section(&self) -> &[&'a str] {
        &self.parts[..self.parts.len() - 1]
    }

    fn listener(&self) -> Option<ListenerId> {
        schema::listener_at(self.section())
    }

    /// The form in which `config show` prints `text`, if that is valid.
    fn canonical(&self, text: &str) -> Option<Value> {
        let mut scratch = Layers::default();
        self.assign(&mut scratch, text);
        let value = scratch.value(&self.parts.join("."))?;
        let canonical = self.key.syntax.canonical(&value).ok()?;
        match &self.entry {
            Some(entry) => canonical.get(entry.as_str()).cloned(),
            None => Some(canonical),
        }
    }

    fn assign(&self, layers: &mut Layers, text: &str) {
        let origin = ValueOrigin::CLUSTER;
        if self.listener().is_some() {
            // The default listener has no origin until a source mentions it.
            layers
                .origins
                .insert(self.section().join("."), origin.clone());
        }
        match &self.entry {
            Some(entry) => {
                let value = parse_lenient(ValueType::String, text);
                layers.set_entry(&self.parts.join("."), entry, &value, origin);
            }
            None => layers.set_text(&self.parts, self.key, text, &origin),
        }
    }
}

/// Whether the cluster-wide value of `path` can hold a secret, which must not be shown or logged.
pub fn is_sealed(path: &str) -> bool {
    Target::find(path).is_ok_and(|target| target.key.is_sealed)
}

/// Whether a node that is only a replicant ignores the key at `path`.
pub fn is_for_cores_only(path: &str) -> bool {
    let Ok(target) = Target::find(path) else {
        return false;
    };
    schema::section(target.section()).is_some_and(|section| !section.applies_to(Roles::Replicant))
}

/// The key and the name of the table entry that `path` sets, if it sets one. That name can be in
/// quotes and can contain dots, so the paths of entries cannot be compared as text.
pub fn table_entry(path: &str) -> Option<(String, String)> {
    let target = Target::find(path).ok()?;
    let entry = target.entry?;
    Some((target.parts.join("."), entry))
}

/// A cluster-wide value as it may be shown, logged and stored in views. It either is unchanged or
/// contains [`REDACTED`].
pub fn masked(path: &str, text: &str) -> String {
    let target = match Target::find(path) {
        Ok(target) if target.key.is_sealed => target,
        _ => return text.to_owned(),
    };
    let shown = match target.canonical(text) {
        Some(Value::String(shown)) => shown,
        Some(table @ Value::Table(_)) => table.to_string(),
        _ => REDACTED.to_owned(),
    };
    if shown.contains(REDACTED) {
        shown
    } else {
        text.to_owned()
    }
}

/// Groups the values that apply together or not at all: those of one listener or authenticator.
/// Part of such a group could admit clients that the whole refuses.
pub(super) fn groups(overrides: &[(String, String)]) -> Vec<Vec<(String, String)>> {
    let mut groups = BTreeMap::<String, Vec<(String, String)>>::new();
    for (path, text) in overrides {
        let name = match Target::find(path) {
            Ok(target) if target.section().len() > 1 => target.section().join("."),
            _ => path.clone(),
        };
        let group = groups.entry(name).or_default();
        group.push((path.clone(), text.clone()));
    }
    groups.into_values().collect()
}

/// The value that disables the listener to which `path` belongs, if it belongs to one.
pub(super) fn disabling(path: &str) -> Option<(String, String)> {
    let section = Target::find(path).ok()?.listener()?.section();
    Some((format!("{section}.enabled"), String::from("false")))
}

/// Checks a cluster-wide value by itself.
fn validate<'a>(path: &'a str, text: &str) -> Result<Target<'a>, Vec<Problem>> {
    let target = Target::find(path).map_err(|problem| vec![problem])?;
    if !target.key.is_live {
        let problem = Problem::new("changing this key needs a restart").for_key(path);
        let hint = "set it in each node's own configuration, and restart the nodes in turn";
        return Err(vec![problem.with_hint(hint)]);
    }
    let mut scratch = Layers::default();
    target.assign(&mut scratch, text);
    let section = target.section().join(".");
    let key = target.key;
    resolve::validate(&mut scratch, &[SectionKey { section, key }]);
    if scratch.problems.is_empty() {
        Ok(target)
    } else {
        Err(scratch.problems)
    }
}

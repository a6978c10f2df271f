//! The annotated example files printed by `quorate config example`.
//!
//! The tests keep the files in step with the schema. They treat any line that contains ` = ` as a
//! key, whether or not it is commented out.

/// The kind of node that an example configures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExampleKind {
    /// A Raft member that serves no MQTT clients.
    Core,
    /// A node that serves MQTT clients and is not a Raft member.
    Replicant,
    /// Core and replicant in one process: a standalone broker.
    Single,
}

/// Returns a commented TOML file with every key that applies to this kind of node.
pub const fn example(kind: ExampleKind) -> &'static str {
    match kind {
        ExampleKind::Core => include_str!("../examples/core.toml"),
        ExampleKind::Replicant => include_str!("../examples/replicant.toml"),
        ExampleKind::Single => include_str!("../examples/single.toml"),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_model::cluster::member::Roles;

    use super::*;
    use crate::schema::{self, PathKind, ValueType};
    use crate::{ConfigError, ListenerKind, LoadedConfig, Sources, load};

    fn load_text(text: &str) -> Result<LoadedConfig, ConfigError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("q.toml");
        fs::write(&path, text).unwrap();
        load(&Sources {
            file: Some(path),
            ..Sources::default()
        })
    }

    #[test]
    fn examples_load_without_warnings() {
        for (kind, roles) in [
            (ExampleKind::Core, Roles::Core),
            (ExampleKind::Replicant, Roles::Replicant),
            (ExampleKind::Single, Roles::Both),
        ] {
            let loaded = load_text(example(kind)).unwrap();
            assert_eq!(loaded.config.node.roles, roles);
            assert_eq!(loaded.warnings, []);
        }
    }

    /// Sections that apply only to nodes that serve clients.
    const CLIENT_SECTIONS: [&str; 5] = ["broker", "listeners", "mqtt", "subscribe", "auth"];

    /// The section that applies only to cores, which store the messages of persistent sessions.
    const CORE_SECTION: &str = "sessions";

    struct ExampleKey {
        path: String,
        is_commented_out: bool,
        value: String,
    }

    /// Lists the keys in an example file, including those that are commented out.
    fn example_keys(text: &str) -> Vec<ExampleKey> {
        let mut section = String::new();
        let mut keys = Vec::new();
        for line in text.lines() {
            let uncommented = line.strip_prefix("# ").unwrap_or(line);
            let header = uncommented
                .strip_prefix('[')
                .and_then(|rest| rest.strip_suffix(']'));
            if let Some(header) = header {
                section = header.to_owned();
            } else if let Some((name, value)) = uncommented.split_once(" = ") {
                keys.push(ExampleKey {
                    path: format!("{section}.{name}"),
                    is_commented_out: line.starts_with('#'),
                    value: value.to_owned(),
                });
            }
        }
        keys
    }

    #[test]
    fn example_keys_exist_and_show_defaults() {
        for kind in [
            ExampleKind::Core,
            ExampleKind::Replicant,
            ExampleKind::Single,
        ] {
            for ExampleKey {
                path,
                is_commented_out,
                value,
            } in example_keys(example(kind))
            {
                let parts: Vec<&str> = path.split('.').collect();
                let PathKind::Key(key) = schema::lookup(&parts) else {
                    panic!("{kind:?}: {path}");
                };
                // A commented-out key must show its default, if it has one. Lists are skipped
                // because the schema writes their defaults in comma-separated form.
                let default = key.default.filter(|_| {
                    !matches!(
                        key.value_type,
                        ValueType::StringList | ValueType::NumberList
                    ) && is_commented_out
                });
                if let Some(default) = default {
                    assert_eq!(value.trim_matches('"'), default, "{kind:?}: {path}");
                }
            }
        }
    }

    #[test]
    fn examples_show_every_key() {
        for kind in [
            ExampleKind::Core,
            ExampleKind::Replicant,
            ExampleKind::Single,
        ] {
            let mut paths: Vec<String> = example_keys(example(kind))
                .into_iter()
                .map(|key| key.path)
                .collect();
            paths.sort_unstable();
            let duplicate = paths.windows(2).find(|pair| pair[0] == pair[1]);
            assert_eq!(duplicate, None, "{kind:?}");
            // `default` is the name that the examples give their listeners.
            for (path, key) in schema::all_keys("default") {
                let is_client_key = CLIENT_SECTIONS
                    .iter()
                    .any(|section| path.starts_with(section));
                let is_present = paths.iter().any(|example_path| {
                    // Keys shared by several listener kinds appear only once.
                    *example_path == path
                        || path.starts_with("listeners.")
                            && example_path.starts_with("listeners.")
                            && example_path.ends_with(&format!(".{}", key.name))
                });
                let expected = match kind {
                    ExampleKind::Core => !is_client_key,
                    ExampleKind::Replicant => !path.starts_with(CORE_SECTION),
                    ExampleKind::Single => true,
                };
                assert_eq!(is_present, expected, "{kind:?}: {path}");
            }
        }
    }

    /// Uncommenting every key must give a configuration that is valid except that the files it
    /// refers to do not exist here. Loading therefore fails, but only with "cannot read" errors.
    #[test]
    fn uncommented_example_is_valid() {
        let lines = example(ExampleKind::Single).lines().map(|line| {
            let uncommented = line.strip_prefix("# ").unwrap_or(line);
            let is_header = uncommented.starts_with('[') && uncommented.ends_with(']');
            if is_header || uncommented.contains(" = ") {
                uncommented
            } else {
                line
            }
        });
        let text = lines.collect::<Vec<_>>().join("\n");
        let error = load_text(&text).unwrap_err();
        for problem in error.problems() {
            assert!(problem.message().contains("cannot read "), "{problem}");
        }
    }

    #[test]
    fn every_kind_of_listener_has_an_example() {
        for kind in ListenerKind::ALL {
            let header = format!("[listeners.{}.default]", kind.as_str());
            assert!(example(ExampleKind::Single).contains(&header), "{header}");
        }
    }
}

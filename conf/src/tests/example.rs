//! Tests for the generated example files. Any line that contains ` = ` counts as a key.

use quorate_model::cluster::member::Roles;

use super::fixture::fixture;
use crate::sections::schema::all_keys;
use crate::{ExampleKind, ListenerKind, example};

const KINDS: [(ExampleKind, Roles); 3] = [
    (ExampleKind::Core, Roles::Core),
    (ExampleKind::Replicant, Roles::Replicant),
    (ExampleKind::Single, Roles::Both),
];

/// The example with all its section headers and keys uncommented.
fn uncommented(kind: ExampleKind) -> String {
    let text = example(kind);
    let lines = text.lines().map(|line| line.trim_start_matches("# "));
    let lines = lines.filter(|line| line.starts_with('[') || line.contains(" = "));
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn examples_load_without_warnings() {
    for (kind, roles) in KINDS {
        let loaded = fixture().file(&example(kind)).load().unwrap();
        assert_eq!(loaded.config.node.roles, roles);
        assert_eq!(loaded.warnings, []);
    }
}

#[test]
fn examples_show_every_key_of_their_roles() {
    const CLIENT_SECTIONS: [&str; 4] = ["broker", "listeners", "mqtt", "auth"];
    for (kind, roles) in KINDS {
        // Parsing also rejects duplicate keys.
        let table: toml::Table = uncommented(kind).parse().unwrap();
        let root = toml::Value::Table(table);
        let has = |path: &str| {
            let mut parts = path.split('.');
            parts
                .try_fold(&root, |value, part| value.get(part))
                .is_some()
        };
        for (path, key) in all_keys("default") {
            let section = path.split('.').next().unwrap();
            // Keys shared by several listener kinds appear only once.
            let is_on_any_listener = ListenerKind::ALL.iter().any(|listener| {
                has(&format!(
                    "listeners.{}.default.{}",
                    listener.as_str(),
                    key.name
                ))
            });
            let is_present = has(&path) || (section == "listeners" && is_on_any_listener);
            let expected = match roles {
                Roles::Core => !CLIENT_SECTIONS.contains(&section),
                Roles::Replicant => {
                    !matches!(section, "sessions" | "quotas") && !path.starts_with("admin.oidc.")
                }
                Roles::Both => true,
            };
            assert_eq!(is_present, expected, "{kind:?}: {path}");
        }
    }
}

/// The files that the example refers to do not exist here, and nothing else may be wrong.
#[test]
fn uncommented_example_is_valid() {
    for problem in fixture().file(&uncommented(ExampleKind::Single)).problems() {
        assert!(problem.contains("cannot read "), "{problem}");
    }
}

#[test]
fn every_kind_of_listener_has_an_example() {
    for kind in ListenerKind::ALL {
        let header = format!("[listeners.{}.default]", kind.as_str());
        assert!(example(ExampleKind::Single).contains(&header), "{header}");
    }
}

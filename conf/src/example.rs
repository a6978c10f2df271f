//! Generates the annotated files that `quorate config example` prints. The configuration reference
//! is in turn generated from the example for a single node.

use std::collections::BTreeSet;

use quorate_model::cluster::member::Roles;

use crate::sections::declare::Key;
use crate::sections::schema::SECTIONS;
use crate::value::listener_id::{ListenerId, ListenerName};

/// The kind of node that an example configures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExampleKind {
    Core,
    Replicant,
    /// Core and replicant in one process: a standalone broker.
    Single,
}

struct Template {
    roles: Roles,
    introduction: &'static str,
    /// The keys that the example sets, with their TOML values.
    settings: &'static [(&'static str, &'static str)],
}

const CORE: Template = Template {
    roles: Roles::Core,
    introduction: "\
# A core of a Quorate cluster. Cores use Raft to replicate membership, routes, client
# ownership and persistent sessions. Run 1, 3, 5 or 7 of them. For the keys that concern
# MQTT clients, see `quorate config example replicant`.
",
    settings: &[
        ("node.name", r#""core1@127.0.0.1""#),
        ("node.roles", r#"["core"]"#),
    ],
};

const REPLICANT: Template = Template {
    roles: Roles::Replicant,
    introduction: "\
# A replicant of a Quorate cluster. It serves MQTT clients and replicates state from the
# cores. It is not a Raft member, so adding or removing replicants does not affect the
# quorum.
",
    settings: &[
        ("node.name", r#""replicant1@127.0.0.1""#),
        ("node.roles", r#"["replicant"]"#),
        ("node.token", r#""put-the-token-here""#),
        ("cluster.discovery_strategy", r#""static""#),
        (
            "cluster.static.seeds",
            r#"["core1@10.0.0.1", "core2@10.0.0.2"]"#,
        ),
    ],
};

const SINGLE: Template = Template {
    roles: Roles::Both,
    introduction: "\
# A standalone Quorate broker: one process with both the core and the replicant role. It
# can be extended to a cluster later; in production, run the two roles on separate nodes.
",
    settings: &[],
};

const USAGE: &str = "\
#
# This file lists every key that applies to such a node. A commented-out key shows its
# default value, unless it is introduced as an example.
#
# Any key can also be set by an environment variable (QUORATE_NODE__NAME for node.name) or
# a flag (--set node.name=...). `quorate config show --origin` prints the effective values
# and their sources; `quorate config check` validates them.
";

const LIVE_NOTE: &str = "# Can be changed without a restart.\n";

/// Shown for every kind of listener that has them. Other keys appear only under the first kind.
const REPEATED_LISTENER_KEYS: [&str; 3] = ["bind", "cert", "key"];

/// Returns a commented TOML file with every key that applies to this kind of node.
pub fn example(kind: ExampleKind) -> String {
    let template = match kind {
        ExampleKind::Core => CORE,
        ExampleKind::Replicant => REPLICANT,
        ExampleKind::Single => SINGLE,
    };
    let mut text = format!("{}{USAGE}", template.introduction);
    let mut listener_keys = BTreeSet::new();
    for section in SECTIONS.iter() {
        if !section.applies_to(template.roles) {
            continue;
        }
        let path = section.path_with(ListenerName::DEFAULT);
        // The header alone would create a listener.
        let is_opt_in = section.is_named() && path != ListenerId::default().section();
        let prefix = if is_opt_in { "# " } else { "" };
        text += &format!("\n{}{prefix}[{path}]\n", comment(section.doc));
        for key in &section.keys {
            let is_repeated = section.is_named() && !listener_keys.insert(key.name);
            if !is_repeated || REPEATED_LISTENER_KEYS.contains(&key.name) {
                let key_path = format!("{path}.{}", key.name);
                let setting = template.settings.iter().find(|(set, _)| *set == key_path);
                let lines = assignment(key, setting.map(|(_, value)| *value));
                let note = if key.is_live { LIVE_NOTE } else { "" };
                text += &format!("\n{}{note}{lines}\n", comment(key.doc));
            }
        }
    }
    text
}

fn comment(doc: &str) -> String {
    let mut text = String::new();
    for line in doc.lines() {
        text += &format!("#{line}\n");
    }
    text
}

fn assignment(key: &Key, setting: Option<&str>) -> String {
    let name = key.name;
    match (setting, key.example, key.default) {
        (Some(value), None, Some(default)) => {
            format!("# The default is {default}.\n{name} = {value}")
        }
        (Some(value), _, _) => format!("{name} = {value}"),
        (None, Some(example), _) => format!("# For example:\n# {name} = {example}"),
        (None, None, Some(default)) => format!("# {name} = {default}"),
        (None, None, None) => panic!("`{name}` declares neither a default nor an example"),
    }
}

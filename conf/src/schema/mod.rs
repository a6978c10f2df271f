//! The schema of the configuration: every section and key, with lookups by path. The declarations
//! (`SECTIONS`) are in `tables`. Every *layer* (source of settings, such as the TOML file or the
//! environment) rejects keys that are not declared there.

mod tables;

pub(crate) use tables::SECTIONS;

use crate::listener_id::ListenerName;

/// A TOML section and its keys.
#[derive(Debug)]
pub(crate) struct Section {
    /// Such as `node` or `listeners.tcp.*`, where `*` stands for a user-chosen name.
    pub(crate) path: &'static str,
    /// Grouped so that several listener kinds can share declarations.
    key_groups: &'static [&'static [Key]],
}

/// The declaration of one configuration key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) name: &'static str,
    pub(crate) value_type: ValueType,
    /// The default value, written as it would be in an environment variable: a TOML value, except
    /// that strings need no quotes.
    pub(crate) default: Option<&'static str>,
}

/// The TOML types that a key accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueType {
    String,
    /// A number, or a keyword such as `off`.
    Number,
    /// A size such as `1MB`, a number of bytes, or a keyword such as `off`.
    Size,
    Bool,
    /// An array of strings, or one comma-separated string.
    StringList,
    /// An array of integers, or one comma-separated string.
    NumberList,
    /// A table of strings. If several layers set it, their tables are merged entry by entry.
    Table,
}

/// What a dotted path refers to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PathKind {
    Key(&'static Key),
    /// A section, or a prefix of one such as `listeners.tcp`.
    Section,
    Unknown,
}

pub(crate) const VARIABLE_PREFIX: &str = "QUORATE_";

const ANY_NAME: &str = "*";

impl Section {
    pub(crate) fn keys(&self) -> impl Iterator<Item = &'static Key> + use<> {
        self.key_groups.iter().flat_map(|group| group.iter())
    }

    pub(crate) fn has_key(&self, name: &str) -> bool {
        self.keys().any(|key| key.name == name)
    }

    /// Whether the path contains a user-chosen name, so that there can be several instances.
    pub(crate) fn is_named(&self) -> bool {
        self.parts().any(|part| part == ANY_NAME)
    }

    fn parts(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.path.split('.')
    }

    /// Whether this section is at `path` or below it.
    fn starts_with(&self, path: &[&str]) -> bool {
        let mut parts = self.parts();
        path.iter().all(|part| {
            parts
                .next()
                .is_some_and(|pattern| part_matches(pattern, part))
        })
    }

    fn is_at(&self, path: &[&str]) -> bool {
        self.parts().count() == path.len() && self.starts_with(path)
    }
}

fn part_matches(pattern: &str, part: &str) -> bool {
    // Listeners are the only sections with user-chosen names.
    if pattern == ANY_NAME {
        ListenerName::new(part).is_ok()
    } else {
        pattern == part
    }
}

pub(crate) fn section(path: &[&str]) -> Option<&'static Section> {
    SECTIONS.iter().find(|section| section.is_at(path))
}

pub(crate) fn lookup(path: &[&str]) -> PathKind {
    if let Some((name, parent)) = path.split_last()
        && let Some(section) = section(parent)
        && let Some(key) = section.keys().find(|key| key.name == *name)
    {
        return PathKind::Key(key);
    }
    if SECTIONS.iter().any(|section| section.starts_with(path)) {
        PathKind::Section
    } else {
        PathKind::Unknown
    }
}

/// Names of the keys and subsections directly below `path`. `*` stands for a user-chosen name.
pub(crate) fn children(path: &[&str]) -> Vec<&'static str> {
    let keys = section(path).into_iter().flat_map(Section::keys);
    let mut names: Vec<&str> = keys.map(|key| key.name).collect();
    for section in SECTIONS
        .iter()
        .filter(|candidate| candidate.starts_with(path))
    {
        let next = section.parts().nth(path.len());
        names.extend(next.filter(|next| !names.contains(next)));
    }
    names
}

/// Whether the next part after `path` is a user-chosen name.
pub(crate) fn has_named_children(path: &[&str]) -> bool {
    children(path).contains(&ANY_NAME)
}

/// Paths of the sections at or below `path`, with `*` replaced by `listener_name`.
pub(crate) fn section_paths_below(path: &[&str], listener_name: &str) -> Vec<String> {
    let sections = SECTIONS.iter().filter(|section| section.starts_with(path));
    sections
        .map(|section| section.path.replace(ANY_NAME, listener_name))
        .collect()
}

/// Name of the environment variable that sets the key at `path`.
pub(crate) fn variable_name(path: &str) -> String {
    let path = path.replace('.', "__").to_uppercase();
    format!("{VARIABLE_PREFIX}{path}")
}

/// Every key with its full path, with `*` replaced by `listener_name`.
pub(crate) fn all_keys(listener_name: &str) -> Vec<(String, &'static Key)> {
    let mut keys = Vec::new();
    for section in &SECTIONS {
        let path = section.path.replace(ANY_NAME, listener_name);
        keys.extend(
            section
                .keys()
                .map(|key| (format!("{path}.{}", key.name), key)),
        );
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_found_by_its_path() {
        for (path, key) in all_keys("a") {
            let parts: Vec<&str> = path.split('.').collect();
            assert_eq!(lookup(&parts), PathKind::Key(key), "{path}");
        }
    }

    #[test]
    fn key_names_are_unique_within_a_section() {
        for section in &SECTIONS {
            let mut names: Vec<&str> = section.keys().map(|key| key.name).collect();
            names.sort_unstable();
            assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "{names:?}");
        }
    }

    #[test]
    fn children_lists_keys_and_subsections() {
        assert_eq!(children(&["admin"]), ["bind"]);
        assert_eq!(
            children(&["listeners"]),
            ["tcp", "tls", "ws", "wss", "quic"]
        );
        assert_eq!(children(&["listeners", "tcp"]), ["*"]);
        assert_eq!(
            children(&["listeners", "tcp", "a"])[..2],
            ["bind", "enabled"]
        );
        let empty: [&str; 0] = [];
        assert_eq!(children(&["admin", "bind"]), empty);
    }

    #[test]
    fn lookup_distinguishes_sections_from_unknown_paths() {
        for (path, expected) in [
            ("node", PathKind::Section),
            ("listeners", PathKind::Section),
            ("listeners.tcp", PathKind::Section),
            ("listeners.tcp.any_name", PathKind::Section),
            // Listener names must be in lower case.
            ("listeners.tcp.No", PathKind::Unknown),
            ("listeners.tcp.*", PathKind::Unknown),
            ("listeners.sctp.a", PathKind::Unknown),
            // Only listeners that use TLS have a `cert` key.
            ("listeners.tcp.a.cert", PathKind::Unknown),
            ("node.name.a", PathKind::Unknown),
            ("node.bind", PathKind::Unknown),
        ] {
            let parts: Vec<&str> = path.split('.').collect();
            assert_eq!(lookup(&parts), expected, "{path}");
        }
    }
}

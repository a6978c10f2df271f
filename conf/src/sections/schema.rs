//! The list of all sections, with lookups by path. Every source rejects keys that are not in it.

use std::sync::LazyLock;

use quorate_model::cluster::member::Roles;

use super::declare::{Declared, Key};
use super::{
    admin, auth, broker, cluster, discovery, listeners, log, mqtt, node, quotas, sessions,
    transport,
};
use crate::value::listener_id::{ListenerId, ListenerKind, ListenerName};

/// In the order in which `config show` and the examples print them.
pub(crate) static SECTIONS: LazyLock<Vec<Section>> = LazyLock::new(|| {
    vec![
        Section::of::<node::NodeConfig>("node", Roles::Both),
        Section::of::<cluster::ClusterConfig>("cluster", Roles::Both),
        Section::of::<discovery::StaticConfig>("cluster.static", Roles::Both),
        Section::of::<discovery::DnsConfig>("cluster.dns", Roles::Both),
        Section::of::<discovery::McastConfig>("cluster.mcast", Roles::Both),
        Section::of::<discovery::EtcdConfig>("cluster.etcd", Roles::Both),
        Section::of::<discovery::K8sConfig>("cluster.k8s", Roles::Both),
        Section::of::<transport::TransportConfig>("transport", Roles::Both),
        Section::of::<broker::BrokerConfig>("broker", Roles::Replicant),
        Section::of_listener(ListenerKind::Tcp),
        Section::of_listener(ListenerKind::Tls),
        Section::of_listener(ListenerKind::Ws),
        Section::of_listener(ListenerKind::Wss),
        Section::of_listener(ListenerKind::Quic),
        Section::of::<mqtt::MqttConfig>("mqtt", Roles::Replicant),
        Section::of::<sessions::SessionsConfig>("sessions", Roles::Core),
        Section::of::<quotas::QuotasConfig>("quotas", Roles::Core),
        Section::of::<auth::AuthConfig>("auth", Roles::Replicant),
        Section::of::<auth::JwtConfig>("auth.jwt", Roles::Replicant).live(),
        Section::of::<auth::HttpAuthConfig>("auth.http", Roles::Replicant).live(),
        Section::of::<auth::PostgresAuthConfig>("auth.postgres", Roles::Replicant).live(),
        Section::of::<admin::AdminConfig>("admin", Roles::Both),
        Section::of::<admin::OidcConfig>("admin.oidc", Roles::Core).live(),
        Section::of::<log::LogConfig>("log", Roles::Both),
    ]
});

/// A TOML section and its keys.
pub(crate) struct Section {
    /// Such as `node` or `listeners.tcp.*`, where `*` stands for a user-chosen name.
    pub(crate) path: String,
    pub(crate) doc: &'static str,
    pub(crate) keys: Vec<Key>,
    pub(crate) listener: Option<ListenerKind>,
    /// The roles that use the section.
    roles: Roles,
}

/// What a dotted path refers to.
pub(crate) enum PathKind {
    Key(&'static Key),
    /// A section, or a prefix of one such as `listeners.tcp`.
    Section,
    Unknown,
}

pub(crate) const VARIABLE_PREFIX: &str = "QUORATE_";

const ANY_NAME: &str = "*";

impl Section {
    fn of<T: Declared>(path: &str, roles: Roles) -> Self {
        Self {
            path: path.to_owned(),
            doc: T::DOC,
            keys: T::keys(),
            listener: None,
            roles,
        }
    }

    fn of_listener(kind: ListenerKind) -> Self {
        let (doc, keys) = listeners::declaration(kind);
        Self {
            path: format!("listeners.{}.{ANY_NAME}", kind.as_str()),
            doc,
            keys,
            listener: Some(kind),
            roles: Roles::Replicant,
        }
        .live()
    }

    /// Makes all keys live, for a section that a running node replaces as a whole.
    fn live(mut self) -> Self {
        for key in &mut self.keys {
            key.is_live = true;
        }
        self
    }

    pub(crate) fn applies_to(&self, roles: Roles) -> bool {
        (self.roles.is_core() && roles.is_core())
            || (self.roles.is_replicant() && roles.is_replicant())
    }

    pub(crate) fn has_key(&self, name: &str) -> bool {
        self.keys.iter().any(|key| key.name == name)
    }

    /// Whether the path contains a user-chosen name, so that there can be several instances.
    pub(crate) fn is_named(&self) -> bool {
        self.listener.is_some()
    }

    pub(crate) fn path_with(&self, listener_name: &str) -> String {
        self.path.replace(ANY_NAME, listener_name)
    }

    fn parts(&self) -> impl Iterator<Item = &str> {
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

/// The listener whose section is at `path`.
pub(crate) fn listener_at(path: &[&str]) -> Option<ListenerId> {
    Some(ListenerId {
        kind: section(path)?.listener?,
        name: ListenerName::new(path.last()?).ok()?,
    })
}

pub(crate) fn lookup(path: &[&str]) -> PathKind {
    if let Some((name, parent)) = path.split_last()
        && let Some(section) = section(parent)
        && let Some(key) = section.keys.iter().find(|key| key.name == *name)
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
    let keys = section(path).into_iter().flat_map(|section| &section.keys);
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
        .map(|section| section.path_with(listener_name))
        .collect()
}

/// Name of the environment variable that sets the key at `path`.
pub(crate) fn variable_name(path: &str) -> String {
    let path = path.replace('.', "__").to_uppercase();
    format!("{VARIABLE_PREFIX}{path}")
}

/// The path of a table entry, quoted as in a TOML file or a `--set` flag.
pub(crate) fn entry_path(key: &str, entry: &str) -> String {
    format!("{key}.{}", toml::Value::from(entry))
}

/// Every key with its full path, with `*` replaced by `listener_name`.
pub(crate) fn all_keys(listener_name: &str) -> Vec<(String, &'static Key)> {
    let mut keys = Vec::new();
    for section in SECTIONS.iter() {
        let path = section.path_with(listener_name);
        keys.extend(
            section
                .keys
                .iter()
                .map(|key| (format!("{path}.{}", key.name), key)),
        );
    }
    keys
}

#[cfg(test)]
mod tests {
    use std::mem::discriminant;

    use super::*;

    #[test]
    fn every_key_is_found_by_its_path() {
        for (path, key) in all_keys("a") {
            let parts: Vec<&str> = path.split('.').collect();
            let is_found =
                matches!(lookup(&parts), PathKind::Key(found) if std::ptr::eq(found, key));
            assert!(is_found, "{path}");
        }
    }

    #[test]
    fn live_key_is_sealed_if_it_is_shown_redacted() {
        for (path, key) in all_keys("a").into_iter().filter(|(_, key)| key.is_live) {
            let sample = match key.name {
                "url" | "jwks_url" => "'https://host?key=secret'",
                "body" => "{ key = 'secret' }",
                _ => key.example.or(key.default).unwrap(),
            };
            let sample: toml::Value = sample.parse().unwrap();
            let shown = key.syntax.canonical(&sample).unwrap().to_string();
            assert_eq!(key.is_sealed, shown.contains("<redacted>"), "{path}");
        }
    }

    #[test]
    fn key_names_are_unique_within_a_section() {
        for section in SECTIONS.iter() {
            let mut names: Vec<&str> = section.keys.iter().map(|key| key.name).collect();
            names.sort_unstable();
            assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "{names:?}");
        }
    }

    #[test]
    fn children_lists_keys_and_subsections() {
        assert!(children(&["admin"]).contains(&"bind"));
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
            assert_eq!(
                discriminant(&lookup(&parts)),
                discriminant(&expected),
                "{path}"
            );
        }
    }
}

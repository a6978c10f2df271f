//! Builds errors, with "did you mean" hints, for unknown configuration keys, sections and
//! environment variables.
//!
//! A *path* is a dotted key split into segments. Listener sections are *named*: their third segment
//! is chosen by the user, as in `listeners.tcp.NAME.bind`, and is `*` in the schema.

use crate::diagnostics::{Problem, ValueOrigin, closest_match};
use crate::sections::schema::{self, PathKind, SECTIONS, VARIABLE_PREFIX, children};
use crate::value::listener_id::{ListenerName, ListenerNameError};

/// Variables that belong to the CLI and are not configuration keys.
pub(super) const CLI_VARIABLES: [&str; 5] = [
    "QUORATE_ADMIN",
    "QUORATE_ADMIN_CA",
    "QUORATE_API_KEY",
    "QUORATE_TENANT",
    "QUORATE_TOKEN",
];

/// Names of keys and sections in EMQX or mosquitto, and their counterparts.
const FOREIGN_NAMES: &[(&str, &str)] = &[
    ("ssl", "tls"),
    ("mqtts", "tls"),
    ("websocket", "ws"),
    ("websockets", "ws"),
    ("address", "bind"),
    ("bind_address", "bind"),
    ("port", "bind"),
    ("certfile", "cert"),
    ("keyfile", "key"),
    ("cafile", "client_ca"),
    ("cacertfile", "client_ca"),
    ("crlfile", "crl"),
    ("require_certificate", "verify"),
    ("fail_if_no_peer_cert", "verify"),
    ("tls_version", "min_tls_version"),
    ("mqtt_path", "path"),
    ("max_conn_rate", "max_connect_rate"),
    ("bytes_rate", "max_bytes_rate"),
    ("messages_rate", "max_messages_rate"),
    ("max_clientid_len", "max_client_id_bytes"),
    ("max_inflight_messages", "max_inflight"),
    ("max_mqueue_len", "max_queue_messages"),
    ("max_qos_allowed", "max_qos"),
    ("message_size_limit", "max_packet_size"),
    ("mqueue_store_qos0", "keep_qos_0"),
    ("queue_qos0_messages", "keep_qos_0"),
    ("session_expiry_interval", "session_expiry_v3"),
    ("db_role", "roles"),
    ("authentication", "auth"),
    ("authorization", "auth"),
    ("dashboard", "admin"),
    ("durable_sessions", "sessions"),
    ("rpc", "transport"),
];

/// Replaces the foreign names in `path`, and removes the tables that EMQX has within a listener.
/// Returns `None` unless that gives another, known path.
fn translate<'a>(path: &[&'a str]) -> Option<Vec<&'a str>> {
    let mut translated: Vec<&'a str> = Vec::new();
    for &part in path {
        let is_in_listener = schema::listener_at(&translated).is_some();
        if is_in_listener && matches!(part, "ssl_options" | "websocket") {
            continue;
        }
        let known = children(&translated);
        let mut names = FOREIGN_NAMES.iter();
        let found = names.find(|(theirs, ours)| *theirs == part && known.contains(ours));
        translated.push(found.map_or(part, |(_, ours)| *ours));
    }
    let is_known = !matches!(schema::lookup(&translated), PathKind::Unknown);
    (is_known && translated != path).then_some(translated)
}

/// The hint for a key that no longer exists.
fn replacement(path: &[&str]) -> Option<String> {
    let hint = "this key was removed, because the cluster now stores the users: add them with \
                `quorate user add`, or declare them in auth.file";
    (path == ["auth", "scram_users"]).then(|| hint.to_owned())
}

/// The error for a `path` that matches no key or section.
pub(super) fn unknown_path(path: &[&str], origin: &ValueOrigin) -> Problem {
    let noun = if path.len() == 1 { "section" } else { "key" };
    Problem::new(format!("unknown {noun} `{}`", path.join(".")))
        .with_origin(origin)
        .with_hint(replacement(path).unwrap_or_else(|| hint_for_path(path)))
}

/// The error for assigning a value to a section.
pub(super) fn section_as_key(path: &[&str], origin: &ValueOrigin) -> Problem {
    let hint = if let Some(intended) = with_listener_name(path) {
        format!("the listener name is missing: did you mean `{intended}`?")
    } else if schema::section(path).is_some() {
        format!("set one of its keys: {}", children(path).join(", "))
    } else {
        // A path such as `listeners` only groups other sections and has no keys of its own.
        format!(
            "its subsections are {}",
            schema::section_paths_below(path, ListenerName::DEFAULT).join(", ")
        )
    };
    Problem::new(format!("`{}` is a section, not a key", path.join(".")))
        .with_origin(origin)
        .with_hint(hint)
}

/// If `path` is a listener key that lacks the listener's name, such as `listeners.tcp.bind`,
/// returns it with a name inserted.
fn with_listener_name(path: &[&str]) -> Option<String> {
    let (key, section) = path.split_last()?;
    let named_path = [section, &[ListenerName::DEFAULT, key]].concat();
    matches!(schema::lookup(&named_path), PathKind::Key(_)).then(|| named_path.join("."))
}

/// Suggests a correction for the first unknown segment of `path`.
fn hint_for_path(path: &[&str]) -> String {
    if let Some(translated) = translate(path) {
        return did_you_mean(&translated, &[]);
    }
    // Split `path` after its longest prefix that is a known section.
    let is_section = |len: &usize| matches!(schema::lookup(&path[..*len]), PathKind::Section);
    let known_len = (0..path.len()).rev().find(is_section).unwrap_or(0);
    let (section, rest) = path.split_at(known_len);
    let [unknown_part, suffix @ ..] = rest else {
        return String::new();
    };
    // Any valid listener name would have matched here, so the name itself is invalid.
    if schema::has_named_children(section) {
        return ListenerNameError.to_string();
    }
    if let Some(suggestion) = closest_match(unknown_part, children(section)) {
        return did_you_mean(&[section, &[suggestion]].concat(), suffix);
    }
    let key_name = suffix.last().unwrap_or(unknown_part);
    let candidates = keys_named(key_name, section);
    if !candidates.is_empty() {
        return format!("did you mean {}?", candidates.join(" or "));
    }
    match section {
        [] => format!("the sections are {}", children(section).join(", ")),
        _ => format!(
            "the keys of [{}] are {}",
            section.join("."),
            children(section).join(", ")
        ),
    }
}

/// `suggestion` is the path up to and including the corrected segment; `suffix` is the rest.
fn did_you_mean(suggestion: &[&str], suffix: &[&str]) -> String {
    let full_path = [suggestion, suffix].concat();
    match (schema::lookup(&full_path), schema::lookup(suggestion)) {
        (PathKind::Key(_), _) => format!("did you mean `{}`?", full_path.join(".")),
        (_, PathKind::Key(_)) => format!("did you mean `{}`?", suggestion.join(".")),
        _ => format!("did you mean the section `{}`?", suggestion.join(".")),
    }
}

/// Finds keys called `name` in other sections, for a key that the user misplaced in `section`.
///
/// If `section` is a listener, returns the key's path for every kind of listener that has it.
/// Otherwise returns all matches outside the listeners, plus the first kind of listener that
/// matches, so that the hint stays short.
fn keys_named(name: &str, section: &[&str]) -> Vec<String> {
    let listener_name = match section {
        [_, _, listener] => Some(*listener),
        _ => None,
    };
    let mut paths = Vec::new();
    let mut found_in_listener = false;
    for section in SECTIONS.iter().filter(|section| section.has_key(name)) {
        let is_included = match listener_name {
            Some(_) => section.is_named(),
            None => !(section.is_named() && found_in_listener),
        };
        found_in_listener |= section.is_named();
        if is_included {
            let path = section.path_with(listener_name.unwrap_or(ListenerName::DEFAULT));
            paths.push(format!("`{path}.{name}`"));
        }
    }
    paths
}

/// The error for an environment variable that has the configuration prefix but matches no key.
pub(super) fn unknown_variable(variable: &str) -> Problem {
    let known = known_variables(variable);
    let known = known.iter().map(String::as_str);
    let unprefixed = without_prefix(variable);
    let suggestion = closest_match(
        unprefixed,
        known.clone().chain(CLI_VARIABLES).map(without_prefix),
    );
    let section = section_of(variable);
    let siblings: Vec<&str> = known
        .filter(|known| section.is_some() && section == section_of(known))
        .collect();
    let path = unprefixed.to_lowercase().replace("__", ".");
    let path: Vec<&str> = path.split('.').collect();
    let hint = if let Some(hint) = replacement(&path) {
        hint
    } else if let Some(intended) = with_listener_name(&path) {
        let intended = schema::variable_name(&intended);
        format!("the listener name is missing: did you mean {intended}?")
    } else if let Some(translated) = translate(&path) {
        let intended = schema::variable_name(&translated.join("."));
        format!("did you mean {intended}?")
    } else if let Some(suggestion) = suggestion {
        format!("did you mean {VARIABLE_PREFIX}{suggestion}?")
    } else if !siblings.is_empty() {
        format!("the variables of this section are {}", siblings.join(", "))
    } else {
        let sections = children(&[]).join(", ");
        format!(
            "variables are named {VARIABLE_PREFIX}SECTION__KEY, with two underscores; the \
             sections are {sections}"
        )
    };
    Problem::new(format!("unknown environment variable {variable}")).with_hint(hint)
}

/// Lists all valid variables, using the listener name in `variable` if it contains a valid one.
fn known_variables(variable: &str) -> Vec<String> {
    let name = without_prefix(variable).split("__").nth(2);
    let name = name.map(str::to_lowercase);
    let name = name.filter(|name| ListenerName::new(name).is_ok());
    let paths = schema::all_keys(name.as_deref().unwrap_or(ListenerName::DEFAULT));
    let variables = paths.iter().map(|(path, _)| schema::variable_name(path));
    variables.collect()
}

/// Strips the common prefix, which would make all variables look similar to each other.
fn without_prefix(variable: &str) -> &str {
    variable.strip_prefix(VARIABLE_PREFIX).unwrap_or(variable)
}

fn section_of(variable: &str) -> Option<&str> {
    without_prefix(variable)
        .rsplit_once("__")
        .map(|(section, _)| section)
}

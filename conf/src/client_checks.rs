//! Validation of client-facing settings (`[listeners]`, `[mqtt]` and `[auth]`) after each value has
//! been parsed: rules that span several keys or need the file system. `Origins` records where each
//! key was set, such as in a file or an environment variable, so that a problem can point there.

use std::path::Path;

use quorate_model::cluster::member::Roles;

use crate::byte_size::ByteSize;
use crate::config::Config;
use crate::listener_config::ListenerConfig;
use crate::origin::Origins;
use crate::pki::check_readable;
use crate::problem::Problem;

/// Returns every problem found; any of them prevents the node from starting.
pub(crate) fn check_clients(config: &Config, origins: &Origins) -> Vec<Problem> {
    let mut problems = Vec::new();
    for listener in &config.listeners.enabled {
        problems.extend(check_role(config, listener, origins));
        problems.extend(check_tls_files(listener, origins));
    }
    problems.extend(check_session_expiry(config, origins));
    problems.extend(check_scram_users(config, origins));
    problems.extend(check_clients_can_authenticate(config, origins));
    problems
}

/// Returns warnings about settings that are valid but probably unintended.
pub(crate) fn client_warnings(config: &Config, origins: &Origins) -> Vec<Problem> {
    let mut warnings = Vec::new();
    warnings.extend(small_queue_warning(config, origins));
    warnings.extend(small_partial_packet_limit_warning(config, origins));
    let listeners = &config.listeners.enabled;
    warnings.extend(
        listeners
            .iter()
            .filter_map(|listener| small_websocket_message_warning(config, listener, origins)),
    );
    warnings.extend(implicit_plaintext_listener_warning(listeners, origins));
    warnings
}

/// Rejects a listener on a core-only node, which takes part in Raft but runs no MQTT broker.
fn check_role(config: &Config, listener: &ListenerConfig, origins: &Origins) -> Option<Problem> {
    let section = listener.id.section();
    (config.node.roles == Roles::Core).then(|| {
        Problem::new("a core-only node cannot serve clients")
            .for_key(&section)
            .with_origin(origins.get(&section))
            .with_hint(format!(
                "add replicant to node.roles, or set {section}.enabled to false"
            ))
    })
}

fn check_tls_files(listener: &ListenerConfig, origins: &Origins) -> Vec<Problem> {
    let Some(tls) = listener.tls() else {
        return Vec::new();
    };
    let section = listener.id.section();
    let files = [
        ("cert", Some(tls.cert.as_path())),
        ("key", Some(tls.key.as_path())),
        ("client_ca", tls.client_certificates.ca()),
    ];
    let unreadable = files
        .into_iter()
        .filter_map(|(name, path)| check_file(&format!("{section}.{name}"), path?, origins));
    unreadable.collect()
}

fn check_file(key: &str, path: &Path, origins: &Origins) -> Option<Problem> {
    let problem = check_readable(path).err()?;
    Some(problem.for_key(key).with_origin(origins.get(key)))
}

fn check_session_expiry(config: &Config, origins: &Origins) -> Option<Problem> {
    let (v3, max) = (
        config.mqtt.session_expiry_v3,
        config.mqtt.session_expiry_max,
    );
    (v3 > max).then(|| {
        Problem::new(format!(
            "{v3} is more than mqtt.session_expiry_max, which is {max}"
        ))
        .for_key("mqtt.session_expiry_v3")
        .with_origin(origins.get("mqtt.session_expiry_v3"))
        .with_hint("raise mqtt.session_expiry_max, or remove mqtt.session_expiry_v3")
    })
}

fn check_scram_users(config: &Config, origins: &Origins) -> Option<Problem> {
    let path = config.auth.scram_users.as_ref()?;
    check_file("auth.scram_users", path, origins)
}

fn check_clients_can_authenticate(config: &Config, origins: &Origins) -> Option<Problem> {
    let listeners = &config.listeners.enabled;
    let has_auth_method = config.auth.scram_users.is_some()
        || listeners
            .iter()
            .any(ListenerConfig::accepts_client_certificates);
    let rejects_all_clients =
        !config.auth.allow_anonymous && !has_auth_method && !listeners.is_empty();
    rejects_all_clients.then(|| {
        Problem::new("no client could connect: no authentication method is configured")
            .for_key("auth.allow_anonymous")
            .with_origin(origins.get("auth.allow_anonymous"))
            .with_hint("set auth.scram_users, or `verify = \"required\"` on a TLS listener")
    })
}

fn small_queue_warning(config: &Config, origins: &Origins) -> Option<Problem> {
    let limit = config.mqtt.max_queue_bytes;
    let consequence = "a single large message can fill a session's queue";
    below_packet_size_warning("mqtt.max_queue_bytes", limit, consequence, config, origins)
}

fn small_partial_packet_limit_warning(config: &Config, origins: &Origins) -> Option<Problem> {
    let limit = config.mqtt.max_partial_packet_bytes;
    let consequence = "a client that sends a large packet slowly will be disconnected";
    below_packet_size_warning(
        "mqtt.max_partial_packet_bytes",
        limit,
        consequence,
        config,
        origins,
    )
}

fn below_packet_size_warning(
    key: &str,
    value: ByteSize,
    consequence: &str,
    config: &Config,
    origins: &Origins,
) -> Option<Problem> {
    let packet_size = config.mqtt.max_packet_size;
    (value < packet_size).then(|| {
        Problem::new(format!(
            "{value} is less than mqtt.max_packet_size, which is {packet_size}: {consequence}"
        ))
        .for_key(key)
        .with_origin(origins.get(key))
        .with_hint(format!("set it to {packet_size} or more"))
    })
}

fn small_websocket_message_warning(
    config: &Config,
    listener: &ListenerConfig,
    origins: &Origins,
) -> Option<Problem> {
    let (message_size, packet_size) = (
        listener.websocket()?.max_message_size,
        config.mqtt.max_packet_size,
    );
    let key = format!("{}.max_message_size", listener.id.section());
    (message_size < packet_size).then(|| {
        Problem::new(format!(
            "{message_size} is less than mqtt.max_packet_size, which is {packet_size}, and most clients \
             send a packet as one message"
        ))
        .for_key(&key)
        .with_origin(origins.get(&key))
        .with_hint(format!("remove {key}"))
    })
}

/// An operator who adds a TLS listener may not realise that the built-in plaintext listener is
/// still open. Setting any key of that listener silences the warning.
fn implicit_plaintext_listener_warning(
    listeners: &[ListenerConfig],
    origins: &Origins,
) -> Option<Problem> {
    let has_tls = listeners.iter().any(|listener| listener.tls().is_some());
    // A listener section has an origin only if the operator mentioned it, so this finds the
    // built-in listener.
    let implicit = listeners
        .iter()
        .find(|listener| !origins.contains(&listener.id.section()))?;
    let section = implicit.id.section();
    has_tls.then(|| {
        Problem::new(format!(
            "{section} is enabled by default and accepts connections without TLS on {}",
            implicit.bind
        ))
        .with_hint(format!(
            "set {section}.enabled to false, or to true to keep it"
        ))
    })
}

//! The options of mosquitto: what each applies to, and why it may not be converted.

use self::Scope::{Bridge, General, Listener, Security};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    General,
    /// All listeners or, with `per_listener_settings`, the current one.
    Security,
    Listener,
    Bridge,
}

/// Options that are treated alike.
#[derive(Clone, Copy)]
pub(super) struct OptionGroup {
    pub(super) scope: Scope,
    /// Separated by spaces. A final `*` matches any text.
    names: &'static str,
    /// What to report if no converter takes the option.
    pub(super) reason: &'static str,
    /// A listener or bridge must not run without the option.
    pub(super) is_essential: bool,
}

const CIPHERS: &str = "the cipher suites are fixed; all have forward secrecy and AEAD";
const NO_SETTING: &str = "Quorate has no such setting";
const PLUGIN: &str = "a plugin may restrict access, and Quorate cannot load it";
const PSK: &str = "Quorate does not support TLS with pre-shared keys";

/// Lines that ask for what Quorate does anyway.
const NEUTRAL: &[(&str, &str)] = &[
    ("allow_duplicate_messages", "false"),
    ("allow_zero_length_clientid", "true"),
    ("bridge_insecure", "false"),
    ("bridge_require_ocsp", "false"),
    ("check_retain_source", "false"),
    ("cleansession", "false"),
    ("log_timestamp", "true"),
    ("notifications", "false"),
    ("set_tcp_nodelay", "true"),
    ("start_type", "automatic"),
    ("tls_keyform", "pem"),
    ("upgrade_outgoing_qos", "false"),
    ("use_identity_as_username", "false"),
    ("use_subject_as_username", "false"),
    ("use_username_as_clientid", "false"),
];

const GROUPS: &[OptionGroup] = &[
    converted(
        General,
        "include_dir per_listener_settings log_dest log_type max_inflight_bytes \
         max_inflight_messages max_packet_size max_queued_bytes max_queued_messages \
         message_size_limit persistence_location persistent_client_expiration \
         queue_qos0_messages retain_available sys_interval",
    ),
    essential(General, "global_plugin", PLUGIN),
    essential(
        General,
        "clientid_prefixes",
        "client IDs can be bound only to user names, with auth.client_id_pattern",
    ),
    optional(
        General,
        "persistence persistence_file autosave_interval autosave_on_changes",
        "Quorate always stores its state, and does not read mosquitto's database",
    ),
    optional(
        General,
        "pid_file user",
        "leave this to the service manager; Quorate runs as the user that starts it",
    ),
    optional(
        General,
        "connection_messages log_facility log_timestamp log_timestamp_format \
         websockets_log_level",
        "the log has only the keys log.level and log.format",
    ),
    optional(
        General,
        "memory_limit",
        "set node.max_memory, which covers the whole process",
    ),
    optional(
        General,
        "max_keepalive",
        "mqtt.server_keepalive can impose an interval, but not a maximum",
    ),
    optional(
        General,
        "check_retain_source",
        "a retained message is delivered even if its sender has lost write access",
    ),
    optional(
        General,
        "global_max_clients global_max_connections",
        "set mqtt.max_sessions, or max_connections on each listener",
    ),
    optional(
        General,
        "auth_opt_* plugin_opt_* auth_plugin_deny_special_chars plugin_load",
        "Quorate has no plugins; see auth.http and auth.postgres",
    ),
    optional(
        General,
        "allow_duplicate_messages enable_control_api packet_buffer_size retain_expiry_interval \
         retry_interval set_tcp_nodelay store_clean_interval upgrade_outgoing_qos \
         websockets_headers_size",
        NO_SETTING,
    ),
    converted(Security, "acl_file allow_anonymous password_file"),
    essential(Security, "auth_plugin plugin", PLUGIN),
    optional(Security, "psk_file", PSK),
    optional(
        Security,
        "allow_zero_length_clientid auto_id_prefix",
        "Quorate assigns an ID of its own form to a client that sends none",
    ),
    converted(
        Listener,
        "bind_address cafile certfile crlfile keyfile listener listener_allow_anonymous \
         max_connections max_qos max_topic_alias port protocol require_certificate \
         socket_domain tls_version use_identity_as_username",
    ),
    essential(Listener, "plugin_use", PLUGIN),
    essential(Listener, "psk_hint", PSK),
    essential(
        Listener,
        "bind_interface",
        "give the interface's address in the `listener` line instead",
    ),
    essential(
        Listener,
        "mount_point",
        "Quorate cannot prefix a listener's topics; separate the clients with ACL rules",
    ),
    essential(
        Listener,
        "use_subject_as_username",
        "the Common Name can be the user name, but the whole subject cannot",
    ),
    essential(
        Listener,
        "use_username_as_clientid",
        "Quorate does not replace client IDs; auth.client_id_pattern can require them to equal \
         the user name",
    ),
    essential(
        Listener,
        "tls_engine tls_engine_kpass_sha1 tls_keyform",
        "the private key must be in a PEM file",
    ),
    essential(
        Listener,
        "enable_proxy_protocol proxy_protocol_v2_require_tls",
        "set it up by hand, with the key proxy_protocol",
    ),
    essential(
        Listener,
        "websockets_origin",
        "set it up by hand, with the key allowed_origins",
    ),
    essential(
        Listener,
        "accept_protocol_versions",
        "a listener accepts all versions of MQTT",
    ),
    optional(Listener, "capath", "only the CAs in `cafile` are trusted"),
    optional(Listener, "ciphers ciphers_tls1.3 dhparamfile", CIPHERS),
    optional(
        Listener,
        "disable_client_cert_date_checks http_dir listener_auto_id_prefix \
         max_topic_alias_broker",
        NO_SETTING,
    ),
    converted(
        Bridge,
        "address bridge_cafile bridge_certfile bridge_keyfile bridge_outgoing_retain \
         bridge_protocol_version bridge_tls_use_os_certs connection remote_clientid \
         remote_password remote_username topic",
    ),
    essential(Bridge, "bridge_identity bridge_psk", PSK),
    optional(
        Bridge,
        "bridge_capath",
        "put the CA certificates into one file, and name it in `bridge_cafile`",
    ),
    essential(
        Bridge,
        "bridge_bind_address bridge_require_ocsp",
        NO_SETTING,
    ),
    optional(
        Bridge,
        "bridge_insecure",
        "the certificate must always match the host name",
    ),
    optional(
        Bridge,
        "bridge_tls_version",
        "a connector uses TLS 1.3 if the server has it, and otherwise 1.2",
    ),
    optional(Bridge, "bridge_ciphers bridge_ciphers_tls1.3", CIPHERS),
    optional(
        Bridge,
        "cleansession local_cleansession",
        "messages are always kept while a connector is disconnected",
    ),
    optional(
        Bridge,
        "local_clientid local_password local_username",
        "a connector does not log in to its own cluster",
    ),
    optional(
        Bridge,
        "notification_topic notifications notifications_local_only",
        "the alarm connector_failing reports a connector's state instead",
    ),
    optional(
        Bridge,
        "idle_timeout keepalive_interval restart_timeout round_robin start_type threshold",
        "a connector decides by itself when to connect and to retry",
    ),
    optional(
        Bridge,
        "bridge_alpn bridge_attempt_unsubscribe bridge_max_packet_size bridge_max_topic_alias \
         bridge_receive_maximum bridge_reload_type bridge_session_expiry_interval \
         bridge_tcp_keepalive bridge_tcp_user_timeout try_private",
        NO_SETTING,
    ),
];

const fn converted(scope: Scope, names: &'static str) -> OptionGroup {
    optional(scope, names, "it has no effect in this configuration")
}

const fn optional(scope: Scope, names: &'static str, reason: &'static str) -> OptionGroup {
    OptionGroup {
        scope,
        names,
        reason,
        is_essential: false,
    }
}

const fn essential(scope: Scope, names: &'static str, reason: &'static str) -> OptionGroup {
    OptionGroup {
        scope,
        names,
        reason,
        is_essential: true,
    }
}

pub(super) fn canonical_name(name: &str) -> &str {
    match name {
        "addresses" => "address",
        "clientid" => "remote_clientid",
        "password" => "remote_password",
        "username" => "remote_username",
        _ => name,
    }
}

pub(super) fn group_of(name: &str) -> Option<OptionGroup> {
    let is_match = |known: &str| match known.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == known,
    };
    let mut groups = GROUPS.iter().copied();
    groups.find(|group| group.names.split(' ').any(is_match))
}

pub(super) fn is_neutral(name: &str, value: &str) -> bool {
    NEUTRAL.contains(&(name, value))
}

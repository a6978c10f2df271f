//! Declares every configuration section and key, with its type and default value.
//! This crate's `examples/single.toml` documents what each key means.

use super::{Key, Section, ValueType};

/// Each section's path and the groups of keys that it accepts. `*` stands for a listener's name. In
/// the groups below, a key's last argument is its default, as text.
pub(crate) const SECTIONS: [Section; 20] = [
    section("node", &[&NODE]),
    section("cluster", &[&CLUSTER]),
    section("cluster.static", &[&STATIC]),
    section("cluster.dns", &[&DNS]),
    section("cluster.mcast", &[&MCAST]),
    section("cluster.etcd", &[&ETCD]),
    section("cluster.k8s", &[&K8S]),
    section("transport", &[&TRANSPORT]),
    section("broker", &[&BROKER]),
    section("listeners.tcp.*", &[&BIND_TCP, &LISTENER, &PROXY_PROTOCOL]),
    section(
        "listeners.tls.*",
        &[&BIND_TLS, &LISTENER, &PROXY_PROTOCOL, &CERTIFICATES, &TLS],
    ),
    section(
        "listeners.ws.*",
        &[&BIND_WS, &LISTENER, &PROXY_PROTOCOL, &WEBSOCKET],
    ),
    section(
        "listeners.wss.*",
        &[
            &BIND_WSS,
            &LISTENER,
            &PROXY_PROTOCOL,
            &CERTIFICATES,
            &TLS,
            &WEBSOCKET,
        ],
    ),
    section("listeners.quic.*", &[&BIND_QUIC, &LISTENER, &CERTIFICATES]),
    section("mqtt", &[&MQTT_LIMITS, &MQTT_FEATURES]),
    section("subscribe", &[&SUBSCRIBE]),
    section("sessions", &[&SESSIONS]),
    section("auth", &[&AUTH]),
    section("admin", &[&ADMIN]),
    section("log", &[&LOG]),
];

const NODE: [Key; 5] = [
    string("name", Some("quorate@127.0.0.1")),
    // A core is a Raft member; a replicant serves MQTT clients.
    key("roles", ValueType::StringList, Some("core,replicant")),
    string("data_dir", Some("quorate-data")),
    // Alternative ways to be admitted to a cluster: a secret shared by all nodes, or a join token.
    string("cookie", None),
    string("token", None),
];

const CLUSTER: [Key; 8] = [
    string("name", Some("quorate")),
    string("discovery_strategy", Some("manual")),
    // How many new cores must discover each other before they form a cluster.
    number("bootstrap_expect", None),
    // How long a replicant and a core, respectively, may be down before being removed.
    string("autoclean", Some("5m")),
    string("autoclean_cores", Some("off")),
    // Whether a node cut off from the Raft leader stops serving (`fence`) or carries on (`serve`).
    string("isolation", Some("fence")),
    // How long a node that has stopped serving under `fence` keeps its clients connected.
    string("isolation_grace", Some("30s")),
    // The timing profile: `default`, or `fast` for tests.
    string("timing", Some("default")),
];

const STATIC: [Key; 1] = [key("seeds", ValueType::StringList, None)];

const DNS: [Key; 4] = [
    string("name", None),
    string("record_type", Some("a")),
    number("port", Some("4370")),
    key("servers", ValueType::StringList, None),
];

const MCAST: [Key; 5] = [
    string("addr", Some("239.192.0.1")),
    key("ports", ValueType::NumberList, Some("4369,4370")),
    string("iface", Some("0.0.0.0")),
    number("ttl", Some("1")),
    // Whether multicast queries also reach nodes on the same machine.
    boolean("loop", "true"),
];

const ETCD: [Key; 8] = [
    key(
        "server",
        ValueType::StringList,
        Some("http://127.0.0.1:2379"),
    ),
    string("prefix", Some("quorate")),
    string("node_ttl", Some("1m")),
    string("user", None),
    string("password", None),
    string("ca", None),
    string("cert", None),
    string("key", None),
];

const K8S: [Key; 7] = [
    string("apiserver", Some("https://kubernetes.default.svc:443")),
    string("service_name", Some("quorate-cores")),
    string("namespace", Some("default")),
    string("address_type", Some("ip")),
    // Defaults to the standard Kubernetes suffix for `address_type`.
    string("suffix", None),
    string(
        "ca",
        Some("/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"),
    ),
    string(
        "token",
        Some("/var/run/secrets/kubernetes.io/serviceaccount/token"),
    ),
];

const TRANSPORT: [Key; 6] = [
    string("bind", Some("0.0.0.0:4370")),
    string("advertise", None),
    string("ca", None),
    string("cert", None),
    string("key", None),
    // Maps node names to addresses to use instead of the ones that they advertise.
    key("dial", ValueType::Table, None),
];

const BROKER: [Key; 1] = [number("threads", Some("auto"))];

const BIND_TCP: [Key; 1] = [string("bind", Some("0.0.0.0:1883"))];
const BIND_TLS: [Key; 1] = [string("bind", Some("0.0.0.0:8883"))];
const BIND_WS: [Key; 1] = [string("bind", Some("0.0.0.0:8083"))];
const BIND_WSS: [Key; 1] = [string("bind", Some("0.0.0.0:8084"))];
const BIND_QUIC: [Key; 1] = [string("bind", Some("0.0.0.0:14567"))];

const LISTENER: [Key; 6] = [
    boolean("enabled", "true"),
    number("max_connections", Some("1000000")),
    number("max_connect_rate", Some("off")),
    string("first_packet_timeout", Some("15s")),
    size("max_bytes_rate", Some("off")),
    number("max_messages_rate", Some("off")),
];

const PROXY_PROTOCOL: [Key; 1] = [boolean("proxy_protocol", "false")];

const CERTIFICATES: [Key; 4] = [
    string("cert", None),
    string("key", None),
    string("client_ca", None),
    // Defaults to `required` if `client_ca` is set, otherwise to `none`.
    string("verify", None),
];

/// Not available for QUIC listeners, which always use TLS 1.3.
const TLS: [Key; 1] = [string("min_tls_version", Some("1.2"))];

const WEBSOCKET: [Key; 2] = [
    string("path", Some("/mqtt")),
    // Defaults to `mqtt.max_packet_size` plus 64KB.
    size("max_message_size", None),
];

const MQTT_LIMITS: [Key; 20] = [
    size("max_packet_size", Some("1MB")),
    // The total size of the partially received packets of all the node's clients.
    size("max_partial_packet_bytes", Some("1GB")),
    number("max_sessions", Some("1000000")),
    // Limits on unacknowledged messages: `max_inflight` to a client, `receive_maximum` from one.
    number("max_inflight", Some("32")),
    number("receive_maximum", Some("1024")),
    // Limits on the messages queued in memory for one session.
    size("max_queue_bytes", Some("1MB")),
    number("max_queue_messages", Some("10000")),
    // Whether QoS 0 messages are stored for persistent sessions.
    boolean("keep_qos_0", "false"),
    string("session_expiry_max", Some("7d")),
    // For MQTT 3.1.1 clients, which cannot request an expiry. Defaults to `session_expiry_max`.
    string("session_expiry_v3", None),
    number("keepalive_multiplier", Some("1.5")),
    string("server_keepalive", Some("off")),
    number("max_client_id_bytes", Some("1024")),
    number("max_topic_levels", Some("128")),
    number("max_topic_alias", Some("64")),
    number("max_subscriptions", Some("100000")),
    size("max_subscription_bytes", Some("16MB")),
    number("max_retained_messages", Some("1000000")),
    size("max_retained_bytes", Some("1GB")),
    string("drain_timeout", Some("10s")),
];

const MQTT_FEATURES: [Key; 7] = [
    number("max_qos", Some("2")),
    boolean("retain_available", "true"),
    boolean("wildcard_subscription", "true"),
    boolean("shared_subscription", "true"),
    string("shared_subscription_strategy", Some("round_robin")),
    string("response_prefix", None),
    string("server_reference", None),
];

/// `visibility_wait` limits how long a SUBACK waits for the subscription to reach all nodes.
const SUBSCRIBE: [Key; 1] = [string("visibility_wait", Some("250ms"))];

/// Limits on the log that stores messages for persistent sessions. A *backlog* is the messages
/// stored for one offline client.
const SESSIONS: [Key; 5] = [
    size("max_log_bytes", Some("4GB")),
    string("max_message_age", Some("off")),
    number("max_backlog_messages", Some("off")),
    size("max_backlog_bytes", Some("off")),
    size("min_free_disk", Some("500MB")),
];

const AUTH: [Key; 2] = [
    boolean("allow_anonymous", "true"),
    string("scram_users", None),
];

const ADMIN: [Key; 1] = [string("bind", Some("127.0.0.1:18083"))];

const LOG: [Key; 2] = [
    string("level", Some("info")),
    string("format", Some("text")),
];

const fn section(path: &'static str, groups: &'static [&'static [Key]]) -> Section {
    Section {
        path,
        key_groups: groups,
    }
}

const fn key(name: &'static str, value_type: ValueType, default: Option<&'static str>) -> Key {
    Key {
        name,
        value_type,
        default,
    }
}

const fn string(name: &'static str, default: Option<&'static str>) -> Key {
    key(name, ValueType::String, default)
}

const fn number(name: &'static str, default: Option<&'static str>) -> Key {
    key(name, ValueType::Number, default)
}

const fn size(name: &'static str, default: Option<&'static str>) -> Key {
    key(name, ValueType::Size, default)
}

const fn boolean(name: &'static str, default: &'static str) -> Key {
    key(name, ValueType::Bool, Some(default))
}

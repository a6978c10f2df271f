//! Renders the effective configuration as TOML for `quorate config show`. Apart from redacted
//! secrets, loading the output gives the same configuration.
//!
//! This module only copies values to their keys; `examples/single.toml` explains each key.

use std::fmt::Display;
use std::path::Path;

use quorate_model::cluster::member::Roles;
use toml::Value;

use crate::config::Config;
use crate::discovery_config::Discovery;
use crate::listener_config::{ListenerConfig, ListenerTransport};
use crate::mqtt_config::MqttConfig;
use crate::origin::Origins;
use crate::setting::entry_path;

/// Renders `config`, omitting optional keys that are unset. With `origins`, each line ends in a
/// comment that says where its value came from.
pub(crate) fn show(config: &Config, origins: Option<&Origins>) -> String {
    let mut text = String::new();
    let mut current_section = "";
    for Line {
        section,
        name,
        value,
    } in &collect_lines(config)
    {
        if section != current_section {
            text += if current_section.is_empty() { "" } else { "\n" };
            text += &format!("[{section}]\n");
            current_section = section;
        }
        text += &format!("{name} = {value}");
        if let Some(origins) = origins {
            text += &format!("  # {}", origins.get(&format!("{section}.{name}")));
        }
        text.push('\n');
    }
    text
}

struct Line {
    section: String,
    name: String,
    value: Value,
}

/// Collects `key = value` lines, assigning each to the most recently started section.
#[derive(Default)]
struct Lines {
    section: String,
    lines: Vec<Line>,
}

impl Lines {
    fn start_section(&mut self, path: impl Into<String>) {
        self.section = path.into();
    }

    fn add(&mut self, name: &str, value: impl Into<Value>) {
        self.lines.push(Line {
            section: self.section.clone(),
            name: name.to_owned(),
            value: value.into(),
        });
    }

    fn add_string(&mut self, name: &str, value: impl Display) {
        self.add(name, value.to_string());
    }

    fn add_optional(&mut self, name: &str, value: Option<impl Display>) {
        if let Some(value) = value {
            self.add_string(name, value);
        }
    }

    /// Adds `value`, or `"off"` if it is `None`.
    fn add_string_or_off(&mut self, name: &str, value: Option<impl Display>) {
        match value {
            Some(value) => self.add_string(name, value),
            None => self.add_string(name, "off"),
        }
    }

    fn add_list(&mut self, name: &str, values: &[impl Display]) {
        if !values.is_empty() {
            let values = values.iter().map(ToString::to_string);
            self.add(name, values.collect::<Vec<_>>());
        }
    }

    /// Adds `value` as a number, or the string `fallback` if it is `None`.
    fn add_number_or(&mut self, name: &str, value: Option<impl Into<u32>>, fallback: &str) {
        match value {
            Some(value) => self.add(name, value.into()),
            None => self.add_string(name, fallback),
        }
    }
}

fn collect_lines(config: &Config) -> Vec<Line> {
    let mut lines = Lines::default();
    add_node_and_cluster(&mut lines, config);
    add_transport(&mut lines, config);
    lines.start_section("broker");
    lines.add_number_or("threads", config.broker.threads.map(u16::from), "auto");
    for enabled in &config.listeners.enabled {
        add_listener(&mut lines, enabled);
    }
    for id in &config.listeners.disabled {
        lines.start_section(id.section());
        lines.add("enabled", false);
    }
    add_mqtt(&mut lines, &config.mqtt);
    lines.start_section("subscribe");
    // How long a SUBACK may wait for the subscription to reach all nodes.
    lines.add_string("visibility_wait", config.subscribe.visibility_wait);
    lines.start_section("sessions");
    lines.add_string("max_log_bytes", config.sessions.max_log_bytes);
    lines.add_string_or_off("max_message_age", config.sessions.max_message_age);
    let max_messages = config.sessions.max_backlog_messages;
    lines.add_number_or("max_backlog_messages", max_messages, "off");
    lines.add_string_or_off("max_backlog_bytes", config.sessions.max_backlog_bytes);
    lines.add_string("min_free_disk", config.sessions.min_free_disk);
    lines.start_section("auth");
    lines.add("allow_anonymous", config.auth.allow_anonymous);
    let users = config.auth.scram_users.as_ref();
    lines.add_optional("scram_users", users.map(|path| path.display()));
    lines.start_section("admin");
    lines.add_string("bind", config.admin.bind);
    lines.start_section("log");
    lines.add_string("level", &config.log.level);
    lines.add_string("format", config.log.format.as_str());
    lines.lines
}

fn add_node_and_cluster(lines: &mut Lines, config: &Config) {
    let node = &config.node;
    lines.start_section("node");
    lines.add_string("name", &node.name);
    lines.add("roles", role_names(node.roles));
    lines.add_string("data_dir", node.data_dir.display());
    // The cookie (shared cluster secret) and the join token display in redacted form.
    lines.add_optional("cookie", node.cookie.as_ref());
    lines.add_optional("token", node.token.as_ref());
    lines.start_section("cluster");
    lines.add_string("name", &config.cluster.name);
    let strategy = config.cluster.discovery.strategy().as_str();
    lines.add_string("discovery_strategy", strategy);
    if let Some(expect) = config.cluster.bootstrap_expect {
        lines.add("bootstrap_expect", u32::from(expect));
    }
    // How long a replicant (non-Raft node) or a core (Raft member) may be down before it is
    // removed.
    lines.add_string_or_off("autoclean", config.cluster.autoclean);
    lines.add_string_or_off("autoclean_cores", config.cluster.autoclean_cores);
    // How a node that is cut off from the cluster treats its clients.
    lines.add_string("isolation", config.cluster.isolation.as_str());
    lines.add_string("isolation_grace", config.cluster.isolation_grace);
    lines.add_string("timing", config.cluster.timing.as_str());
    add_discovery(lines, &config.cluster.discovery);
}

/// Adds the section of the selected discovery strategy only.
fn add_discovery(lines: &mut Lines, discovery: &Discovery) {
    match discovery {
        Discovery::Manual => {}
        Discovery::Static { seeds } => {
            lines.start_section("cluster.static");
            lines.add_list("seeds", seeds);
        }
        Discovery::Dns(dns) => {
            lines.start_section("cluster.dns");
            lines.add_string("name", &dns.name);
            lines.add_string("record_type", dns.record_type.as_str());
            lines.add("port", u32::from(dns.port));
            lines.add_list("servers", &dns.servers);
        }
        Discovery::Mcast(mcast) => {
            lines.start_section("cluster.mcast");
            lines.add_string("addr", mcast.group);
            let ports = mcast.ports.iter().map(|port| i64::from(*port));
            lines.add("ports", ports.collect::<Vec<_>>());
            lines.add_string("iface", mcast.interface);
            lines.add("ttl", u32::from(mcast.ttl));
            lines.add("loop", mcast.loopback);
        }
        Discovery::Etcd(etcd) => {
            lines.start_section("cluster.etcd");
            lines.add_list("server", &etcd.servers);
            lines.add_string("prefix", &etcd.prefix);
            lines.add_string("node_ttl", etcd.node_ttl);
            lines.add_optional("user", etcd.user.as_ref());
            lines.add_optional("password", etcd.password.as_ref());
            lines.add_optional("ca", etcd.ca.as_ref().map(|path| path.display()));
            lines.add_optional("cert", etcd.cert.as_ref().map(|path| path.display()));
            lines.add_optional("key", etcd.key.as_ref().map(|path| path.display()));
        }
        Discovery::K8s(k8s) => {
            lines.start_section("cluster.k8s");
            lines.add_string("apiserver", &k8s.apiserver);
            lines.add_string("service_name", &k8s.service_name);
            lines.add_string("namespace", &k8s.namespace);
            lines.add_string("address_type", k8s.address_type.as_str());
            lines.add_string("suffix", &k8s.suffix);
            lines.add_string("ca", k8s.ca.display());
            lines.add_string("token", k8s.token.display());
        }
    }
}

/// Writes `dial` entries (per-peer address overrides) as dotted keys, so that each has its own line
/// and origin.
fn add_transport(lines: &mut Lines, config: &Config) {
    let transport = &config.transport;
    lines.start_section("transport");
    lines.add_string("bind", transport.bind);
    lines.add_string("advertise", &transport.advertise);
    if let Some(pki) = &transport.pki {
        lines.add_string("ca", pki.ca.display());
        lines.add_string("cert", pki.cert.display());
        lines.add_string("key", pki.key.display());
    }
    for (name, target) in &transport.dial {
        lines.add_string(&entry_path("dial", name.as_str()), target);
    }
}

fn add_listener(lines: &mut Lines, listener: &ListenerConfig) {
    lines.start_section(listener.id.section());
    lines.add_string("bind", listener.bind);
    lines.add("enabled", true);
    lines.add("max_connections", listener.max_connections.get());
    lines.add_number_or("max_connect_rate", listener.max_connect_rate, "off");
    lines.add_string("first_packet_timeout", listener.first_packet_timeout);
    lines.add_string_or_off("max_bytes_rate", listener.max_bytes_rate);
    lines.add_number_or("max_messages_rate", listener.max_messages_rate, "off");
    if let ListenerTransport::Stream { proxy_protocol, .. } = listener.transport {
        lines.add("proxy_protocol", proxy_protocol);
    }
    if let Some(tls) = listener.tls() {
        lines.add_string("cert", tls.cert.display());
        lines.add_string("key", tls.key.display());
        let client_certificates = &tls.client_certificates;
        lines.add_optional("client_ca", client_certificates.ca().map(Path::display));
        lines.add_string("verify", client_certificates.as_str());
        // A QUIC listener has no such key, because QUIC always uses TLS 1.3.
        if matches!(listener.transport, ListenerTransport::Stream { .. }) {
            lines.add_string("min_tls_version", tls.min_version.as_str());
        }
    }
    if let Some(websocket) = listener.websocket() {
        lines.add_string("path", &websocket.path);
        lines.add_string("max_message_size", websocket.max_message_size);
    }
}

fn add_mqtt(lines: &mut Lines, mqtt: &MqttConfig) {
    lines.start_section("mqtt");
    lines.add_string("max_packet_size", mqtt.max_packet_size);
    lines.add_string("max_partial_packet_bytes", mqtt.max_partial_packet_bytes);
    lines.add("max_sessions", mqtt.max_sessions);
    lines.add("max_inflight", u32::from(mqtt.max_inflight));
    lines.add("receive_maximum", u32::from(mqtt.receive_maximum));
    lines.add_string("max_queue_bytes", mqtt.max_queue_bytes);
    lines.add("max_queue_messages", mqtt.max_queue_messages);
    lines.add("keep_qos_0", mqtt.keep_qos_0);
    lines.add_string("session_expiry_max", mqtt.session_expiry_max);
    lines.add_string("session_expiry_v3", mqtt.session_expiry_v3);
    lines.add("keepalive_multiplier", mqtt.keepalive_multiplier);
    let keepalive = mqtt.server_keepalive.map(|seconds| format!("{seconds}s"));
    lines.add_string_or_off("server_keepalive", keepalive);
    lines.add("max_client_id_bytes", u32::from(mqtt.max_client_id_bytes));
    lines.add("max_topic_levels", u32::from(mqtt.max_topic_levels));
    lines.add("max_topic_alias", u32::from(mqtt.max_topic_alias));
    lines.add("max_subscriptions", mqtt.max_subscriptions);
    lines.add_string("max_subscription_bytes", mqtt.max_subscription_bytes);
    lines.add("max_retained_messages", mqtt.max_retained_messages);
    lines.add_string("max_retained_bytes", mqtt.max_retained_bytes);
    lines.add_string("drain_timeout", mqtt.drain_timeout);
    lines.add("max_qos", u32::from(mqtt.max_qos));
    lines.add("retain_available", mqtt.retain_available);
    lines.add("wildcard_subscription", mqtt.wildcard_subscription);
    lines.add("shared_subscription", mqtt.shared_subscription);
    let strategy = mqtt.shared_subscription_strategy.as_str();
    lines.add_string("shared_subscription_strategy", strategy);
    lines.add_optional("response_prefix", mqtt.response_prefix.as_ref());
    lines.add_optional("server_reference", mqtt.server_reference.as_ref());
}

fn role_names(roles: Roles) -> Value {
    let names = match roles {
        Roles::Core => vec!["core"],
        Roles::Replicant => vec!["replicant"],
        Roles::Both => vec!["core", "replicant"],
    };
    Value::from(names)
}

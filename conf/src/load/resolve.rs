//! Completes the merged values with defaults, validates them and extracts the sections.

use quorate_model::cluster::member::Roles;
use toml::{Table, Value};

use super::layers::Layers;
use super::secrets::read_secret;
use crate::diagnostics::{Problem, ValueOrigin};
use crate::sections::Config;
use crate::sections::cluster::{ClusterConfig, DiscoveryStrategy};
use crate::sections::declare::Key;
use crate::sections::discovery::{Discovery, K8sConfig, PodAddress};
use crate::sections::listeners::{Listener, ListenersConfig, TlsVersion, Verify};
use crate::sections::mqtt::MqttConfig;
use crate::sections::node::NodeConfig;
use crate::sections::schema::{SECTIONS, entry_path};
use crate::sections::transport::TransportConfig;
use crate::value::byte_size::ByteSize;
use crate::value::host_port::HostPort;
use crate::value::listener_id::{ListenerId, ListenerKind};
use crate::value::syntax::text_of;

/// How far the default WebSocket message limit exceeds the maximum packet size. Clients may batch
/// several packets into one message.
const WEBSOCKET_HEADROOM_BYTES: u64 = 64 << 10;

/// A key of one section of this configuration, such as `bind` in `listeners.tcp.public`.
#[derive(Clone)]
pub(super) struct SectionKey {
    pub(super) section: String,
    pub(super) key: &'static Key,
}

impl SectionKey {
    pub(super) fn path(&self) -> String {
        format!("{}.{}", self.section, self.key.name)
    }
}

pub(super) fn is_core_only(layers: &Layers) -> bool {
    let node = layers.extract::<NodeConfig>("node");
    node.is_ok_and(|node| node.roles == Roles::Core)
}

/// Adds the default listener and the default values. Returns the keys that apply to this
/// configuration, in the order of their declaration.
pub(super) fn add_defaults(layers: &mut Layers) -> Vec<SectionKey> {
    // A core-only node keeps the listeners that the user configured, so that a check rejects them.
    if !is_core_only(layers) {
        layers.listeners.insert(ListenerId::default());
    }
    let mut keys = Vec::new();
    for section in SECTIONS.iter() {
        let instances: Vec<(String, bool)> = match section.listener {
            None => vec![(section.path.clone(), true)],
            Some(kind) => {
                let ids = layers.listeners.iter().filter(|id| id.kind == kind);
                ids.map(|id| (id.section(), layers.is_enabled(id)))
                    .collect()
            }
        };
        for (path, is_enabled) in instances {
            let used = section.keys.iter();
            keys.extend(
                used.filter(|key| is_enabled || key.name == "enabled")
                    .map(|key| {
                        let section = path.clone();
                        SectionKey { section, key }
                    }),
            );
        }
    }
    for used in &keys {
        if let Some(value) = used.key.default_value() {
            layers.put_if_unset(&used.path(), value);
        }
    }
    keys
}

/// Records a problem for every invalid value, which extraction cannot do because serde stops at the
/// first error. Also replaces references to secret files with their contents, except in live keys.
/// Returns whether all values are valid.
pub(super) fn validate(layers: &mut Layers, keys: &[SectionKey]) -> bool {
    let problem_count = layers.problems.len();
    for used in keys {
        let path = used.path();
        let key = used.key;
        match layers.value(&path) {
            None => {}
            // Each entry of a table has its own origin.
            Some(Value::Table(entries)) => {
                for (entry, value) in entries {
                    let path = entry_path(&path, &entry);
                    let table = Value::Table(Table::from_iter([(entry, value)]));
                    validate_value(layers, &path, key, &table);
                }
            }
            Some(value) if key.is_secret() && !key.is_live => {
                match read_secret(key.name, &text_of(&value)) {
                    Ok((secret, warning)) => {
                        layers.put(&path, Value::from(secret.reveal()));
                        layers.warnings.extend(warning);
                    }
                    Err(problem) => layers.problems.push(problem.at(&path, &layers.origins)),
                }
            }
            Some(value) => validate_value(layers, &path, key, &value),
        }
    }
    layers.problems.len() == problem_count
}

fn validate_value(layers: &mut Layers, path: &str, key: &Key, value: &Value) {
    if let Err(error) = key.syntax.parse(value) {
        for problem in error.problems() {
            layers
                .problems
                .push(problem.clone().at(path, &layers.origins));
        }
    }
}

/// Extracts all sections. The values must have passed [`validate`].
pub(super) fn extract(layers: &mut Layers) -> Result<Config, Problem> {
    derive_defaults(layers)?;
    let cluster: ClusterConfig = layers.extract("cluster")?;
    Ok(Config {
        node: layers.extract("node")?,
        discovery: match cluster.discovery_strategy {
            DiscoveryStrategy::Manual => Discovery::Manual,
            DiscoveryStrategy::Static => Discovery::Static(layers.extract("cluster.static")?),
            DiscoveryStrategy::Dns => Discovery::Dns(layers.extract("cluster.dns")?),
            DiscoveryStrategy::Mcast => Discovery::Mcast(layers.extract("cluster.mcast")?),
            DiscoveryStrategy::Etcd => Discovery::Etcd(layers.extract("cluster.etcd")?),
            DiscoveryStrategy::K8s => Discovery::K8s(layers.extract("cluster.k8s")?),
        },
        cluster,
        transport: layers.extract("transport")?,
        broker: layers.extract("broker")?,
        listeners: extract_listeners(layers)?,
        mqtt: layers.extract("mqtt")?,
        sessions: layers.extract("sessions")?,
        quotas: layers.extract("quotas")?,
        auth: layers.extract("auth")?,
        auth_jwt: layers.extract("auth.jwt")?,
        auth_http: layers.extract("auth.http")?,
        auth_postgres: layers.extract("auth.postgres")?,
        conflicting_authenticators: Vec::new(),
        admin: layers.extract("admin")?,
        admin_oidc: layers.extract("admin.oidc")?,
        log: layers.extract("log")?,
    })
}

fn extract_listeners(layers: &Layers) -> Result<ListenersConfig, Problem> {
    let mut listeners = ListenersConfig::default();
    for id in &layers.listeners {
        if !layers.is_enabled(id) {
            listeners.disabled.push(id.clone());
            continue;
        }
        let section = id.section();
        let tls = id.kind.has_tls().then(|| layers.extract(&section));
        let websocket = id.kind.has_websocket().then(|| layers.extract(&section));
        listeners.enabled.push(Listener {
            id: id.clone(),
            common: layers.extract(&section)?,
            tls: tls.transpose()?,
            websocket: websocket.transpose()?,
        });
    }
    Ok(listeners)
}

/// Replaces the defaults that depend on other keys. The `default` that such a key declares is its
/// value when those other keys have their defaults.
fn derive_defaults(layers: &mut Layers) -> Result<(), Problem> {
    let node: NodeConfig = layers.extract("node")?;
    let transport: TransportConfig = layers.extract("transport")?;
    let advertise = HostPort::for_node(&node.name, transport.bind.port());
    layers.derive("transport.advertise", advertise, ValueOrigin::NAME_AND_BIND);

    let k8s: K8sConfig = layers.extract("cluster.k8s")?;
    if k8s.address_type == PodAddress::Hostname {
        layers.derive(
            "cluster.k8s.suffix",
            "svc.cluster.local",
            ValueOrigin::DEFAULT,
        );
    }

    let mqtt: MqttConfig = layers.extract("mqtt")?;
    let origin = ValueOrigin::derived_from("mqtt.session_expiry_max");
    layers.derive("mqtt.session_expiry_v3", mqtt.session_expiry_max, origin);

    for id in layers.listeners.clone() {
        let key = |name: &str| format!("{}.{name}", id.section());
        if id.kind.has_websocket() {
            let size = ByteSize::new(mqtt.max_packet_size.bytes() + WEBSOCKET_HEADROOM_BYTES);
            let origin = ValueOrigin::derived_from("mqtt.max_packet_size");
            layers.derive(&key("max_message_size"), size, origin);
        }
        if layers.origins.contains(&key("client_ca")) {
            let origin = ValueOrigin::derived_from(&key("client_ca"));
            layers.derive(&key("verify"), Verify::Required.as_str(), origin);
        }
        if id.kind == ListenerKind::Quic {
            layers.put(&key("min_tls_version"), TlsVersion::V1_3.as_str().into());
        }
    }
    Ok(())
}

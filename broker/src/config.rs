//! The configuration sections that the broker reads, and the values that it derives from them.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use quorate_auth::{Chain, Sections};
use quorate_conf::{
    AuthConfig, AuthMethod, Config, HttpAuthConfig, JwtConfig, Listener, MqttConfig,
    PostgresAuthConfig, SessionsConfig,
};
use quorate_model::timing::Timing;
use quorate_mqtt::limits::Limits;

/// The default has no listeners and a predictable hash seed.
#[derive(Clone, Debug, Default)]
pub struct BrokerConfig {
    /// Names this node in client events.
    pub node_name: String,
    pub broker: quorate_conf::BrokerConfig,
    /// The enabled listeners.
    pub listeners: Vec<Listener>,
    pub mqtt: MqttConfig,
    pub timing: Timing,
    pub sessions: SessionsConfig,
    pub auth: AuthConfig,
    pub auth_jwt: JwtConfig,
    pub auth_http: HttpAuthConfig,
    pub auth_postgres: PostgresAuthConfig,
    /// These stay in the listeners' chains, but their sections are off, so they admit no client.
    pub conflicting_authenticators: Vec<AuthMethod>,
    /// Seeds the hash tables, so that clients cannot choose colliding topics or client IDs.
    pub hash_seed: u64,
    /// The initial value of `Descriptors::limit`. `None` for no limit.
    pub max_descriptors: Option<usize>,
    /// The bytes of memory that the node may use, if known.
    pub memory_limit: Option<u64>,
    pub slices: Slices,
}

/// How much of a task that concerns many clients a reactor does in one turn. Each count takes
/// 5 to 20 ms by default. The simulator lowers the counts to the size of its fleet.
#[derive(Clone, Copy, Debug)]
pub struct Slices {
    /// A message with more subscribers on a reactor becomes a broadcast.
    pub direct_targets: NonZeroUsize,
    /// The deliveries of broadcasts, both for the live ones and for those from the log.
    pub deliveries: NonZeroUsize,
    /// The sockets that are written to for fan-outs of this turn, and again for earlier ones.
    pub writes: NonZeroUsize,
    /// The sessions that are reviewed for a periodic checkpoint.
    pub checkpoints: NonZeroUsize,
    /// The clients that are sent to other nodes.
    pub departures: NonZeroUsize,
    /// The work, in deliveries, that the remaining input of closing connections may cause in one
    /// turn. They share it, because one client can cause many takeovers in a turn.
    pub last_input_work: usize,
}

/// The default of `Slices::last_input_work`: the work budget of eight turns. It is that large, also
/// in the simulator, because input beyond it is dropped instead of postponed.
const LAST_INPUT_WORK: usize = 1 << 20;

impl Slices {
    pub const SMALLEST: Self = Self {
        direct_targets: NonZeroUsize::MIN,
        deliveries: NonZeroUsize::MIN,
        writes: NonZeroUsize::MIN,
        checkpoints: NonZeroUsize::MIN,
        departures: NonZeroUsize::MIN,
        last_input_work: LAST_INPUT_WORK,
    };
}

impl Default for Slices {
    fn default() -> Self {
        let count = |count| NonZeroUsize::new(count).unwrap_or(NonZeroUsize::MIN);
        Self {
            direct_targets: count(8_192),
            deliveries: count(16_384),
            writes: count(2_048),
            checkpoints: count(4_096),
            departures: count(512),
            last_input_work: LAST_INPUT_WORK,
        }
    }
}

impl BrokerConfig {
    pub fn new(config: &Config, hash_seed: u64) -> Self {
        Self {
            node_name: config.node.name.to_string(),
            broker: config.broker.clone(),
            listeners: config.listeners.enabled.clone(),
            mqtt: config.mqtt.clone(),
            timing: config.cluster.timeouts(),
            sessions: config.sessions.clone(),
            auth: config.auth.clone(),
            auth_jwt: usable(&config.auth_jwt, AuthMethod::Jwt, config),
            auth_http: usable(&config.auth_http, AuthMethod::Http, config),
            auth_postgres: usable(&config.auth_postgres, AuthMethod::Postgres, config),
            conflicting_authenticators: config.conflicting_authenticators.clone(),
            hash_seed,
            max_descriptors: None,
            memory_limit: None,
            slices: Slices::default(),
        }
    }

    /// An authenticator counts even if it cannot be loaded, so that its failure opens no listener
    /// to anonymous clients.
    pub(crate) fn chain(&self, listener: &Listener) -> Chain {
        let mut external = Vec::new();
        for (method, is_enabled) in [
            (AuthMethod::Jwt, self.auth_jwt.is_enabled()),
            (AuthMethod::Http, self.auth_http.url.is_some()),
            (AuthMethod::Postgres, self.auth_postgres.is_enabled()),
        ] {
            if is_enabled || self.conflicting_authenticators.contains(&method) {
                external.push(method);
            }
        }
        Chain::new(listener, &self.auth, &external)
    }

    pub(crate) const fn auth_sections(&self) -> Sections<'_> {
        Sections {
            jwt: &self.auth_jwt,
            http: &self.auth_http,
            postgres: &self.auth_postgres,
        }
    }

    /// Resolves `mqtt.max_sessions = "auto"` in proportion to the memory.
    pub(crate) fn auto_max_sessions(&self) -> usize {
        const BYTES_PER_SESSION: u64 = 4 * 1024;
        /// The offline sessions that a node keeps could use up a lower limit.
        const MIN_SESSIONS: usize = 1_000_000;
        let by_memory = self.memory_limit.unwrap_or(0) / BYTES_PER_SESSION;
        MIN_SESSIONS.max(by_memory as usize)
    }

    /// What one QUIC listener may hold in partial packets. Shedding under memory pressure cannot see
    /// those buffers, so they get only a small part of the memory, but room for two packets.
    pub(crate) fn quic_partial_packet_bytes(&self) -> u64 {
        const MEMORY_PARTS: u64 = 16;
        let part = self.memory_limit.unwrap_or(u64::MAX) / MEMORY_PARTS;
        let by_memory = part.max(2 * self.mqtt.max_packet_size.bytes());
        by_memory.min(self.mqtt.max_partial_packet_bytes.bytes())
    }

    /// 0 if nothing is to linger.
    pub(crate) fn batch_interval_ms(&self) -> u64 {
        let interval = self.broker.batch_interval;
        interval.map_or(0, |interval| interval.get().as_millis() as u64)
    }

    /// Resolves `broker.threads = "auto"` to the number of CPUs available to this process.
    pub(crate) fn threads(&self) -> usize {
        match self.broker.threads {
            Some(threads) => usize::from(threads.get()),
            None => std::thread::available_parallelism().map_or(1, NonZeroUsize::get),
        }
    }
}

/// An authenticator's section, or the default, which is off, if its values conflict.
fn usable<S: Clone + Default>(section: &S, method: AuthMethod, config: &Config) -> S {
    if config.conflicting_authenticators.contains(&method) {
        S::default()
    } else {
        section.clone()
    }
}

/// The `[mqtt]` section in force, which can change while the broker runs. Reading it takes a lock,
/// so code that runs for each message uses the copy in `Sessions::limits`.
pub(crate) struct LiveLimits(RwLock<(MqttConfig, Arc<Limits>)>);

impl LiveLimits {
    pub(crate) fn new(mqtt: &MqttConfig) -> Self {
        Self(RwLock::new((mqtt.clone(), Arc::new(limits(mqtt)))))
    }

    pub(crate) fn set(&self, mqtt: &MqttConfig) {
        *self.0.write() = (mqtt.clone(), Arc::new(limits(mqtt)));
    }

    pub(crate) fn get(&self) -> Arc<Limits> {
        Arc::clone(&self.0.read().1)
    }

    /// Reads a key that is not part of [`Limits`].
    pub(crate) fn key<T>(&self, read: impl FnOnce(&MqttConfig) -> T) -> T {
        read(&self.0.read().0)
    }
}

/// The limits for the `mqtt` crate, which cannot depend on `conf`.
fn limits(mqtt: &MqttConfig) -> Limits {
    let seconds = |duration: Duration| u32::try_from(duration.as_secs()).unwrap_or(u32::MAX);
    Limits {
        max_packet_bytes: u32::try_from(mqtt.max_packet_size.bytes()).unwrap_or(u32::MAX),
        max_inflight: mqtt.max_inflight,
        max_held_pubrels: mqtt.max_held_pubrels,
        max_inflight_bytes: mqtt.max_inflight_bytes.bytes() as usize,
        receive_maximum: mqtt.receive_maximum,
        max_queue_bytes: mqtt.max_queue_bytes.bytes() as usize,
        max_queue_messages: mqtt.max_queue_messages as usize,
        session_expiry_max_s: seconds(mqtt.session_expiry_max.get()),
        session_expiry_v3_s: seconds(mqtt.session_expiry_v3.get()),
        keep_alive_percent: (mqtt.keepalive_multiplier * 100.0).round() as u32,
        server_keep_alive_s: mqtt.server_keepalive,
        topic_alias_maximum: mqtt.max_topic_alias,
        max_client_id_bytes: usize::from(mqtt.max_client_id_bytes),
        max_topic_levels: usize::from(mqtt.max_topic_levels),
        max_subscriptions: mqtt.max_subscriptions as usize,
        max_subscription_bytes: mqtt.max_subscription_bytes.bytes() as usize,
        allows_control_characters: mqtt.allow_control_characters,
        allows_byte_order_mark: mqtt.allow_byte_order_mark,
        response_prefix: mqtt.response_prefix.as_deref().map(Into::into),
        max_qos: mqtt.max_qos,
        retain_available: mqtt.retain_available,
        wildcard_subscriptions: mqtt.wildcard_subscription,
        shared_subscriptions: mqtt.shared_subscription,
        ..Limits::default()
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use quorate_model::retained::QoS;

    use super::*;

    #[test]
    fn default_limits_match_those_of_the_mqtt_crate() {
        assert_eq!(limits(&MqttConfig::default()), Limits::default());
    }

    #[test]
    fn partial_packets_of_a_quic_listener_get_a_small_part_of_the_memory() {
        let limits = [None, Some(1 << 40), Some(512 << 20), Some(1 << 20)].map(|memory_limit| {
            let config = BrokerConfig {
                memory_limit,
                ..BrokerConfig::default()
            };
            config.quic_partial_packet_bytes()
        });
        assert_eq!(limits, [1 << 30, 1 << 30, 32 << 20, 2 << 20]);
    }

    #[test]
    fn limits_follow_the_mqtt_section() {
        let config = BrokerConfig {
            mqtt: MqttConfig {
                max_inflight: Some(NonZeroU16::MIN),
                keepalive_multiplier: 2.0,
                session_expiry_max: "1h".parse().unwrap(),
                session_expiry_v3: "1m".parse().unwrap(),
                retain_available: false,
                max_qos: QoS::AtLeastOnce,
                max_subscription_bytes: "4KB".parse().unwrap(),
                response_prefix: Some("r/".to_owned()),
                ..MqttConfig::default()
            },
            ..BrokerConfig::default()
        };
        let limits = Limits {
            max_inflight: Some(NonZeroU16::MIN),
            keep_alive_percent: 200,
            session_expiry_max_s: 3_600,
            session_expiry_v3_s: 60,
            retain_available: false,
            max_qos: QoS::AtLeastOnce,
            max_subscription_bytes: 4_096,
            response_prefix: Some("r/".into()),
            ..Limits::default()
        };
        assert_eq!(super::limits(&config.mqtt), limits);
    }
}

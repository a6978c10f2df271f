//! Loads and validates the configuration of a Quorate node.
//!
//! Start with [`load()`], which turns [`Sources`] into a typed [`Config`]. Layers are merged with
//! figment, and every value keeps its origin (file and line, environment variable or flag).
//!
//! ```text
//! defaults, file, environment, flags    layers: parse text, reject keys not in `schema`
//!     | merged: later layers win
//!     v
//! MergedLayers                          one value per key, with its origin
//!     | reader: parse each value into its type
//!     v
//! Config                                checks, client_checks: rules across keys
//! ```
//!
//! Problems from all steps are collected and reported together in one [`ConfigError`].
//!
//! - Loading: `sources` (the inputs), `setting` (the contents of one layer), `origin`, and `loaded`
//!   (the result, with its warnings).
//! - Errors: `problem` (one error or warning), `unknown` and `suggest` (corrections for misspelt
//!   keys), and `bound_socket` (port conflicts).
//! - Secrets: `secret` keeps them out of all output. `cookie` reads them from files and detects a
//!   weak *cookie*, the secret that the nodes of a cluster share.
//! - Output: `show` renders the effective configuration as TOML, and `example` holds the annotated
//!   example files.
//! - Tests: `*_tests`, and their `fixture`.
//!
//! The remaining modules each define a section or value type. Among them are `core_address` (the
//! address of a Raft member), `pki` (the operator's own node certificates), `server_url` (of etcd
//! or Kubernetes) and `shared_strategy` (load balancing for shared subscriptions).

mod bound_socket;
mod byte_size;
mod checks;
#[cfg(test)]
mod checks_tests;
mod client_checks;
#[cfg(test)]
mod client_checks_tests;
mod config;
mod cookie;
mod core_address;
mod discovery_config;
mod example;
#[cfg(test)]
mod fixture;
mod host_port;
mod human_duration;
mod layers;
mod listener_config;
mod listener_id;
mod listener_tls;
mod listeners_config;
#[cfg(test)]
mod listeners_tests;
mod load;
#[cfg(test)]
mod load_tests;
mod loaded;
mod log_filter;
mod merged;
mod mqtt_config;
#[cfg(test)]
mod mqtt_tests;
mod origin;
mod pki;
mod problem;
mod reader;
mod schema;
mod secret;
mod server_url;
mod setting;
mod shared_strategy;
mod show;
#[cfg(test)]
mod show_tests;
mod sources;
mod suggest;
mod unknown;

pub use bound_socket::{BoundSocket, Protocol, find_collisions};
pub use byte_size::{ByteSize, ByteSizeError};
pub use config::{
    AdminConfig, AuthConfig, BrokerConfig, ClusterConfig, Config, Isolation, LogConfig, LogFormat,
    NodeConfig, SessionsConfig, SubscribeConfig, TransportConfig,
};
pub use core_address::{CoreAddress, CoreAddressError};
pub use discovery_config::{
    Discovery, DiscoveryStrategy, DnsConfig, DnsRecord, EtcdConfig, K8sConfig, McastConfig,
    PodAddress,
};
pub use example::{ExampleKind, example};
pub use host_port::{HostPort, HostPortError};
pub use human_duration::{HumanDuration, HumanDurationError};
pub use listener_config::{ListenerConfig, ListenerTransport, WebSocketConfig};
pub use listener_id::{ListenerId, ListenerKind, ListenerName, ListenerNameError};
pub use listener_tls::{ClientCertificates, ListenerTls, TlsVersion};
pub use listeners_config::ListenersConfig;
pub use load::load;
pub use loaded::LoadedConfig;
pub use log_filter::{LogFilter, LogFilterError};
pub use mqtt_config::MqttConfig;
pub use origin::{Origin, Origins};
pub use pki::Pki;
pub use problem::{ConfigError, Problem};
pub use secret::Secret;
pub use server_url::{ServerUrl, ServerUrlError};
pub use shared_strategy::SharedStrategy;
pub use sources::Sources;

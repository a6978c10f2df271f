//! Declares, loads and documents the configuration of a Quorate node.
//!
//! [`load()`] turns [`Sources`] into a typed [`Config`], or reports all problems together, each
//! with the origin of its value (file and line, environment variable or flag).
//!
//! A key is one documented field of a struct in `sections`. Its variable and flag, its default,
//! `config show` and the [`example()`] files all derive from that field.
//!
//! Each module imports only those above it:
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `diagnostics` | Problems, origins and "did you mean" suggestions. |
//! | `value` | Value types such as durations and sizes, and the syntax of values. |
//! | `sections` | The declarations, and the schema that lists them. |
//! | `load` | Merges the sources, extracts the sections and checks rules across keys. |
//! | `example` | The annotated example files. |

mod diagnostics;
mod example;
mod load;
mod sections;
#[cfg(test)]
mod tests;
mod value;

pub use diagnostics::{ConfigError, Problem, ValueOrigin, ValueOrigins};
pub use example::{ExampleKind, example};
pub use load::{
    LoadedConfig, Sources, is_for_cores_only, is_sealed, load, masked, resolve_secret, table_entry,
};
pub use sections::Config;
pub use sections::admin::{AdminConfig, ClientAuth, OidcConfig, OidcGrant, OidcScope};
pub use sections::auth::{
    AuthConfig, AuthMethod, DenyAction, HashAlgorithm, HttpAuthConfig, HttpMethod, JwtConfig,
    Pbkdf2Mac, PostgresAuthConfig, SaltPosition, SslMode, TokenField,
};
pub use sections::broker::BrokerConfig;
pub use sections::cluster::{ClusterConfig, DiscoveryStrategy, Isolation};
pub use sections::discovery::{
    Discovery, DnsConfig, DnsRecord, EtcdConfig, K8sConfig, McastConfig, PodAddress, StaticConfig,
};
pub use sections::listeners::{
    CertificateName, Listener, ListenerConfig, ListenerTls, ListenersConfig, TlsVersion, Verify,
    WebSocketConfig,
};
pub use sections::log::{LogConfig, LogFormat};
pub use sections::mqtt::{MqttConfig, SharedStrategy};
pub use sections::node::{MemoryLimit, NodeConfig};
pub use sections::quotas::QuotasConfig;
pub use sections::sessions::SessionsConfig;
pub use sections::transport::{Pki, TransportConfig};
pub use value::byte_size::{ByteSize, ByteSizeError};
pub use value::consumer_pattern::{ConsumerPattern, ConsumerPatternError};
pub use value::core_address::{CoreAddress, CoreAddressError};
pub use value::host_port::{HostPort, HostPortError};
pub use value::human_duration::{HumanDuration, HumanDurationError};
pub use value::listener_id::{ListenerId, ListenerKind, ListenerName, ListenerNameError};
pub use value::log_filter::{LogFilter, LogFilterError};
pub use value::secret::{REDACTED, Secret};
pub use value::server_url::{ServerUrl, ServerUrlError};
pub use value::user_limit::UserLimit;

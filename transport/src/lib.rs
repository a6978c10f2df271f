//! Node-to-node networking for a Quorate cluster: QUIC with mutual TLS.
//!
//! A [`Transport`] is one node's endpoint. It dials peers on demand, using the addresses in a
//! [`PeerDirectory`], and carries RPCs and one-way streams. Incoming requests go to a [`Serve`]
//! implementation. Message bodies are opaque bytes; failed calls are not retried.
//!
//! A node that is not a member yet connects to a core without a certificate, through a
//! [`JoinConnection`], and may only use the admission service.
//!
//! The modules, from the lowest layer up. A module imports only from those listed before it.
//!
//! - `environment`: runtime, clock and resolver, which the simulator replaces.
//! - `cluster_clock`: the estimate of cluster time that cores and replicants keep.
//! - `tasks`: ownership and shutdown of background tasks.
//! - `future_set`: futures that one task runs concurrently.
//! - `refusal_log`: rate-limited logging of refused connections and requests.
//! - `protocol`, `config`: protocol versions; limits, timeouts and QUIC parameters.
//! - `pki`: the cluster CA, node certificates and TLS configuration.
//! - `rpc`: framing, multiplexed request/response calls and one-way streams.
//! - `connection`: one connection, the handshake between nodes and their addresses.
//! - `admission`: joining a cluster with a token or cookie, and the probes with which new cores
//!   find each other to form one.
//! - `endpoint`: the `Transport` handle, which dials and accepts connections.
//! - `forward`: the interface through which the broker receives forwarded messages.
//! - `lease`: renewing a lease, and supporting one.
//! - `message_log`: the handle to the message log, which chooses the core for each request.

pub mod admission;
mod cluster_clock;
mod config;
mod connection;
mod endpoint;
mod environment;
mod forward;
mod future_set;
mod lease;
mod message_log;
mod pki;
mod protocol;
mod refusal_log;
mod rpc;
mod tasks;

pub use admission::connection::{JoinConnection, JoinConnectionError};
pub use admission::cookie::{CookieKey, Prover};
pub use admission::rediscovery::find_members;
pub use admission::token::{JoinToken, TokenError, verify_token_proof};
pub use cluster_clock::{ClusterClock, aligned_delay, sleep_aligned};
pub use config::{TransportConfig, TransportLimits, TransportTiming};
pub use connection::backoff::Backoff;
pub use connection::directory::{PeerDirectory, PeerEntry};
pub use connection::hello::{Hello, Refusal};
pub use endpoint::Transport;
pub use endpoint::connector::{TransportError, TransportParts};
pub use environment::{Environment, Resolve, SystemResolver};
pub use forward::{ForwardHandler, NoForwarding, StreamRoute, dispatch_forwarded};
pub use future_set::FutureSet;
pub use lease::{Fitness, LeaseHolder, LeaseHost, SupportedLease, Supporter, Tally, UptimeSample};
pub use message_log::error::LogError;
pub use message_log::handle::{LogFuture, LogRole, MessageLog};
pub use message_log::shard_client::{
    LogCores, PushedReplies, ShardClient, replicas_in, subscribe_to_log,
};
pub use pki::authority::{
    CLOCK_SKEW, CaError, CertificateAuthority, NODE_LIFETIME, NodeKey, NodePublicKey,
};
pub use pki::credentials::{Credentials, CredentialsError};
pub use pki::identity::{IdentityError, PeerIdentity, Subject};
pub use pki::session::SessionBinding;
pub use pki::verifier::{CaFingerprint, Trust, UntrustedReason};
pub use protocol::{NoCommonProtocol, PROTOCOLS, ProtocolRange};
pub use refusal_log::RefusalLog;
pub use rpc::link::{Link, LinkError};
pub use rpc::memory_link::{MemoryLink, MemoryNetwork};
pub use rpc::one_way::{OneWayError, OneWayReceiver, OneWaySender, SendMeter};
pub use rpc::service::{Caller, KnownPeer, Serve, Service};
pub use rpc::subscription::{ServedSubscription, Subscription};
pub use tasks::TaskGroup;

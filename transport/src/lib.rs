//! Node-to-node networking for a Quorate cluster: QUIC with mutual TLS.
//!
//! A [`Transport`] is one node's endpoint. It dials peers on demand, using the addresses in a
//! [`PeerDirectory`], and carries RPCs and one-way streams. Incoming requests go to a [`Serve`]
//! implementation. Message bodies are opaque bytes; failed calls are not retried.
//!
//! A node that is not a member yet connects to a core (a node that runs Raft) without a
//! certificate, through a [`JoinConnection`], and may only use the admission service.
//!
//! - `admission`: joining a cluster with a token or cookie (shared secret), and the probes with
//!   which new cores find each other to form one.
//! - `config`: limits, timeouts and QUIC parameters.
//! - `connection`: dialling, accepting and the handshake between nodes.
//! - `endpoint`: the `Transport` handle and its shared state.
//! - `environment`: runtime, clock and resolver, which the simulator replaces.
//! - `pki`: the cluster CA, node certificates and TLS configuration.
//! - `rpc`: framing and multiplexed request/response calls.
//! - `stream`: one-way streams, direct or relayed through a core.
//! - `tasks`: ownership and shutdown of background tasks.

pub mod admission;
mod config;
mod connection;
mod endpoint;
mod environment;
mod pki;
mod rpc;
mod stream;
mod tasks;

pub use admission::connection::{JoinConnection, JoinConnectionError};
pub use admission::cookie::{CookieKey, Prover};
pub use admission::token::{JoinToken, SessionBinding, TokenError, verify_token_proof};
pub use config::{TransportConfig, TransportLimits, TransportTiming};
pub use connection::backoff::Backoff;
pub use connection::directory::{PeerDirectory, PeerEntry};
pub use connection::hello::{Hello, NoCommonProtocol, PROTOCOLS, ProtocolRange, Refusal};
pub use connection::rediscovery::find_members;
pub use connection::refusal_log::RefusalLog;
pub use endpoint::{Transport, TransportError, TransportParts};
pub use environment::{Environment, Resolve, SystemResolver};
pub use pki::authority::{
    CLOCK_SKEW, CaError, CertificateAuthority, NODE_LIFETIME, NodeKey, NodePublicKey,
};
pub use pki::credentials::{Credentials, CredentialsError};
pub use pki::identity::{IdentityError, PeerIdentity, Subject};
pub use pki::verifier::{CaFingerprint, Trust, UntrustedReason};
pub use rpc::link::{Link, LinkError};
pub use rpc::memory_link::{MemoryLink, MemoryNetwork};
pub use rpc::service::{Caller, KnownPeer, Serve, Service};
pub use stream::forward::{ForwardHandler, NoForwarding, StreamRoute, dispatch_forwarded};
pub use stream::one_way::{OneWayError, OneWayReceiver, OneWaySender};

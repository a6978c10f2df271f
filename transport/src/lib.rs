//! The network between nodes: QUIC with mutual TLS, calls and flows over
//! long streams, and the door through which a node that is no member yet is let in.
//!
//! ```text
//! Authority ── Credentials ──┐
//! PeerDirectory ─────────────┼── Transport ── Link ── core, replicant
//! Serve ─────────────────────┘
//! JoinToken, CookieKey ── Visit ── Admission
//! ```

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
pub use admission::token::{JoinToken, SessionBinding, TokenError, is_proof_of};
pub use config::{TransportConfig, TransportLimits, TransportTiming};
pub use connection::backoff::Backoff;
pub use connection::directory::{Entry, PeerDirectory};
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
pub use stream::forward::{ForwardHandler, NoForwarding, StreamRoute, hand_over};
pub use stream::one_way::{OneWayError, OneWayReceiver, OneWaySender};

//! The network between nodes: QUIC with mutual TLS, calls and flows over
//! long streams, and the door through which a node that is no member yet is let in.
//!
//! ```text
//! Authority ── Credentials ──┐
//! PeerDirectory ─────────────┼── Transport ── Link ── core, replicant
//! Serve ─────────────────────┘
//! JoinToken, CookieKey ── Visit ── Admission
//! ```

mod accepting;
pub mod admission;
mod authority;
mod backoff;
mod config;
mod connection;
mod cookie;
mod courier;
mod credentials;
mod detour;
mod dialing;
mod directory;
mod environment;
mod flow;
mod frame;
mod greeting;
mod guests;
mod hello;
mod identity;
mod jitter;
mod lane;
mod link;
mod memory_link;
mod nowhere;
mod peer_link;
mod refusals;
mod service;
mod serving;
mod stranger;
mod tasks;
mod token;
mod transport;
mod verifier;
mod whereabouts;

pub use authority::{Authority, AuthorityError, CLOCK_SKEW, NODE_LIFETIME, NodeKey, NodePublicKey};
pub use backoff::Backoff;
pub use config::{TransportConfig, TransportLimits, TransportTiming};
pub use cookie::{CookieKey, Prover};
pub use courier::{Courier, NoMessages, Way, hand_over};
pub use credentials::{Credentials, CredentialsError};
pub use directory::{Entry, PeerDirectory};
pub use environment::{Environment, Resolve, SystemResolver};
pub use flow::{FlowError, FlowReceiver, FlowSender};
pub use hello::{Hello, NoCommonProtocol, PROTOCOLS, ProtocolRange, Refusal};
pub use identity::{IdentityError, PeerIdentity, Subject};
pub use link::{Link, LinkError};
pub use memory_link::{MemoryLink, MemoryNetwork};
pub use refusals::Refusals;
pub use service::{Caller, KnownPeer, Serve, Service};
pub use stranger::{Visit, VisitError};
pub use token::{JoinToken, SessionBinding, TokenError, is_proof_of};
pub use transport::{Parts, Transport, TransportError};
pub use verifier::{AuthorityHash, Distrust, Trust};
pub use whereabouts::find_members;

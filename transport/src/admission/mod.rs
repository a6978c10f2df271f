//! Admission: how a node that is not a member yet authenticates to a core and joins its cluster.
//!
//! This module holds the messages, the joining node's logic, and the proofs by which a node shows
//! that it has a credential. The `quorate-core` crate accepts or refuses the requests.
//!
//! - `client`: the joining node's side of the exchange. It turns the core's `Admitted` response
//!   into an `AdmissionGrant`, which includes the credentials to store.
//! - `connection`: the QUIC connection, without a client certificate, that carries the exchange.
//! - `cookie`: admission with the cookie, a secret that all nodes share.
//! - `token`: admission with a join token, an expiring credential that an operator creates.
//! - `probe`: the requests that cores send to find each other before a cluster exists.
//! - `rediscovery`: finds members that have moved, by connecting as a joining node would.
//! - `slots`: the server's limit on concurrent join connections.
//! - `stored_credentials`: the key and certificates that an admitted node persists.
//! - `wire`: request and response types, including `PeerHint`, a core's last known addresses.

mod client;
pub(crate) mod connection;
pub(crate) mod cookie;
mod probe;
pub(crate) mod rediscovery;
pub(crate) mod slots;
mod stored_credentials;
pub(crate) mod token;
mod wire;

pub use client::{
    AdmissionClient, AdmissionError, AdmissionGrant, Applicant, CoreTarget, join_targets,
};
pub use probe::{ProbeError, ProbeRefusal, ProbeReply, ProbeRequest, Prober};
pub use stored_credentials::StoredCredentials;
pub use wire::{
    AdmissionRefusal, AdmissionRequest, AdmissionResponse, Admitted, JoinApplication, KnownCores,
    PeerHint, Proof,
};

//! Admission: how a node that is not a member yet authenticates to a core (a node that runs Raft)
//! and joins its cluster.
//!
//! This module holds the messages, the proofs and the joining side. The `quorate-core` crate
//! decides on the requests.
//!
//! - `client`: the joining node's side of the exchange.
//! - `connection`: the QUIC connection, without a client certificate, that carries it.
//! - `cookie`, `token`: the credentials that admit a node, a shared secret or an expiring token.
//! - `probe`: requests with which cores find each other before a cluster exists.
//! - `slots`: the server's limit on concurrent join connections.
//! - `stored_credentials`: the key and certificates that an admitted node persists.
//! - `wire`: request and response types.

mod client;
pub(crate) mod connection;
pub(crate) mod cookie;
mod probe;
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

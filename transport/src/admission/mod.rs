//! Admission: how a node that is not a member yet authenticates to a core and joins its cluster.
//!
//! This module holds the messages, the joining node's logic, and the proofs by which a node shows
//! that it has a credential. The `quorate-core` crate accepts or refuses the requests.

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

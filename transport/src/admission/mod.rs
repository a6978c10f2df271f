//! How a node that is no member yet asks to be let in: what is said, and the asker's side.

mod client;
pub(crate) mod connection;
pub(crate) mod cookie;
mod probe;
pub(crate) mod slots;
mod stored_credentials;
pub(crate) mod token;
mod wire;

pub use client::{AdmissionClient, AdmissionError, AdmissionGrant, Applicant, CoreTarget, places};
pub use probe::{ProbeError, ProbeRefusal, ProbeReply, ProbeRequest, Prober};
pub use stored_credentials::StoredCredentials;
pub use wire::{
    AdmissionRefusal, AdmissionRequest, AdmissionResponse, Admitted, JoinApplication, KnownCores,
    PeerHint, Proof,
};

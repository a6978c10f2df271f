//! How a node that is no member yet asks to be let in: what is said, and the asker's side.

mod client;
pub(crate) mod connection;
pub(crate) mod cookie;
mod probe;
pub(crate) mod slots;
mod stored_credentials;
pub(crate) mod token;
mod wire;

pub use client::{Admission, Applicant, AskError, Asking, Place, places};
pub use probe::{MeetError, MeetingAnswer, MeetingRefusal, Question, Seeker};
pub use stored_credentials::StoredCredentials;
pub use wire::{
    AdmissionAnswer, AdmissionRefusal, AdmissionRequest, Admitted, Application, KnownCores,
    PeerHint, Proof,
};

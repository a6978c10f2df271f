//! Client authentication: anonymous access, passwords, SCRAM and TLS client certificates.
//!
//! ```text
//! CONNECT --decide--> accept or reject
//!            |------> password --> PasswordQueue --> password worker thread --> user
//!            `------> enhanced method --> exchange of AUTH packets --> user
//! ```
//!
//! The [`Authenticator`] only decides which check a client needs; the reactors carry it out.

mod authenticator;
mod credentials;
mod error;
mod method;
mod password;
mod password_queue;
mod scram;
mod user_file;

pub(crate) use authenticator::{AuthDecision, Authenticator};
pub use error::{GenerateLineError, ParseLineError, TextError, UserFileError};
pub(crate) use method::{Exchange, Step};
pub(crate) use password::Password;
pub(crate) use password_queue::PasswordJob;
pub use user_file::user_line;

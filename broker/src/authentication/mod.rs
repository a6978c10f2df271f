//! Client authentication: anonymous access, passwords, SCRAM and TLS client certificates.
//!
//! ```text
//! CONNECT --decide--> accept or reject
//!            |------> password --> PasswordQueue --> password worker thread --> user
//!            `------> enhanced method --> exchange of AUTH packets --> user
//! ```
//!
//! The [`Authenticator`] only decides which check a client needs; the reactors (event-loop threads)
//! carry it out. Enhanced authentication methods do no I/O: they turn client data and a random
//! nonce into the next step.
//!
//! - `method`, `methods`, `scram`: the interface of MQTT 5 enhanced authentication methods, the set
//!   of available ones, and SCRAM.
//! - `bounded`: limits on the size and number of steps of an enhanced authentication.
//! - `password`, `password_queue`, `password_worker`: checking CONNECT passwords off the reactors.
//! - `user_file`, `user_line`, `users`: parsing, generating and reloading the user file.
//! - `credentials`, `digest`: salted keys and the hash functions that derive them.
//! - `error`: errors in loading the user file, in parsing (`ParseLineError`) or generating
//!   (`GenerateLineError`) one of its lines, and in a user name or password (`TextError`).

mod authenticator;
mod bounded;
mod credentials;
mod digest;
mod error;
mod method;
mod methods;
mod password;
mod password_queue;
mod password_worker;
mod scram;
mod user_file;
mod user_line;
mod users;

pub(crate) use authenticator::{AuthDecision, Authenticator};
pub use error::{GenerateLineError, ParseLineError, TextError, UserFileError};
pub(crate) use method::{Exchange, Step};
pub(crate) use password::Password;
pub(crate) use password_queue::PasswordJob;
pub use user_line::user_line;

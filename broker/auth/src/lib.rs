//! Authenticates MQTT clients, and imports the users and rules of other brokers.
//!
//! An [`Authenticator`] turns a [`Login`] into a principal. It never blocks its caller: hashes and
//! signatures are checked on a pool of threads, and backends are asked from one more thread.
//! The crate knows nothing of MQTT packets, and does not evaluate ACL rules; `quorate-model` does.
//!
//! ```text
//! Login --> chain --> verdict, if nothing slow is needed
//!             |-----> queue --> HTTP backend --> verdict, or on to the rest of the chain
//!             |-----> queue --> PostgreSQL --> a hash to check, or on to the rest of the chain
//!             `-----> queue --> password hash or JWT signature --> verdict
//!                                 `-- no key fits --> queue --> JWKS fetch --> checked again
//! ```
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `authenticator` | The entry point. |
//! | `workers`, `queue` | The threads, and the queues in which logins wait for them. |
//! | `scheduler` | The order in which waiting logins are served. |
//! | `recheck` | Which connected client is looked up again in PostgreSQL next. |
//! | `chain` | Which checks a login needs on its listener. |
//! | `tenancy` | Which tenant a login belongs to. |
//! | [`password`], [`scram`], `jwt`, `backend` | The checks. |
//! | `acl`, `template`, `server` | Rules in JSON and in rows, placeholders and HTTP requests. |
//! | `login`, `demands`, `error` | The input and the results. |
//! | [`oidc`] | The console's login by OpenID Connect, which shares `jwt` and `server`. |
//! | [`import`] | Parsers for users and rules in files. |

mod acl;
mod authenticator;
mod backend;
mod chain;
mod demands;
mod error;
#[cfg(test)]
mod fixture;
pub mod import;
mod jwt;
mod login;
pub mod oidc;
pub mod password;
mod queue;
mod recheck;
mod scheduler;
pub mod scram;
mod server;
mod template;
mod tenancy;
mod workers;

pub use authenticator::{Authenticator, Progress, Sections};
pub use chain::Chain;
pub use demands::Demands;
pub use error::{Refusal, SetupError};
pub use jwt::JwtKeys;
pub use login::{Certificate, Login, Rights, Verdict, Voucher};
pub use recheck::Watch;
pub use tenancy::Tenancy;
pub use workers::{Stats, Ticket};

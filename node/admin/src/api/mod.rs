//! The admin API's JSON types and client calls, with one module per resource.
//!
//! The types' doc comments become the descriptions in the OpenAPI document.

mod access;
mod acl;
mod bans;
mod ca;
mod clients;
mod cluster;
mod discovery;
mod node;
mod page;
mod probes;
mod routes;
mod secret;
mod sessions;
mod tokens;
mod users;

pub use access::*;
pub use acl::*;
pub use bans::*;
pub use clients::*;
pub use cluster::*;
pub use discovery::*;
pub use node::*;
pub use page::*;
pub use probes::*;
pub use routes::*;
pub use secret::*;
pub use sessions::*;
pub use tokens::*;
pub use users::*;

pub use crate::problem::{Code, Problem};

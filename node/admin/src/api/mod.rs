//! The admin API's JSON types and client calls, with one module per resource.
//!
//! The types' doc comments become the descriptions in the OpenAPI document.

mod access;
mod acl;
mod api_keys;
mod audit;
mod bans;
mod ca;
mod clients;
mod cluster;
mod discovery;
mod login;
mod node;
mod operators;
mod page;
mod probes;
mod routes;
mod sessions;
mod tokens;
mod users;

pub use access::*;
pub use acl::*;
pub use api_keys::*;
pub use audit::*;
pub use bans::*;
pub use clients::*;
pub use cluster::*;
pub use discovery::*;
pub use login::*;
pub use node::*;
pub use operators::*;
pub use page::*;
pub use probes::*;
pub use routes::*;
pub use sessions::*;
pub use tokens::*;
pub use users::*;

pub use crate::problem::{Code, Problem};
pub use crate::secret::Secret;

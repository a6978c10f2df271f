//! The admin API's JSON types, with one module per resource.
//!
//! The types' doc comments become the descriptions in the OpenAPI document.

mod access;
mod acl;
mod alarms;
mod api_keys;
mod audit;
mod bans;
mod clients;
mod cluster;
mod config;
mod connectors;
mod discovery;
mod drain;
mod login;
mod messages;
mod node;
mod objects;
mod operators;
mod page;
mod probes;
mod recovery;
mod retained;
mod routes;
mod sessions;
mod stats;
mod subscriptions;
mod tokens;
mod topology;
mod trace;
mod upgrade;
mod users;

pub use access::*;
pub use acl::*;
pub use alarms::*;
pub use api_keys::*;
pub use audit::*;
pub use bans::*;
pub use clients::*;
pub use cluster::*;
pub use config::*;
pub use connectors::*;
pub use discovery::*;
pub use drain::*;
pub use login::*;
pub use messages::*;
pub use node::*;
pub use objects::*;
pub use operators::*;
pub use page::*;
pub use probes::*;
pub use recovery::*;
pub use retained::*;
pub use routes::*;
pub use sessions::*;
pub use stats::*;
pub use subscriptions::*;
pub use tokens::*;
pub use topology::*;
pub use trace::*;
pub use upgrade::*;
pub use users::*;

pub use crate::problem::{Code, Problem};
pub use crate::secret::Secret;

//! Shared subscriptions served from the message log. The leader of a shard assigns a group's
//! messages to the nodes that host its members.
//!
//! - `fetch`: serves the nodes' fetch requests and saves how far each group has consumed the shard.
//! - `dispatcher`: holds the groups of a shard for one leader term.
//! - `delivery_state`: tracks which node holds which message of one group.
//! - `consumers`: splits a group's messages among nodes by a key, to keep related ones together.

pub(crate) mod consumers;
pub(crate) mod delivery_state;
pub(crate) mod dispatcher;
pub(crate) mod fetch;

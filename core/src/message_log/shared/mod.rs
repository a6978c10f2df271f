//! Shared subscriptions served from the message log. The leader of a shard assigns each group's
//! messages to the nodes that host its members.
//!
//! - `fetch`: serves the nodes' requests, and runs the leader's scans and checkpoints.
//! - `dispatcher`: matches the shard's messages against all groups, for one leader term.
//! - `delivery_state`: tracks which consumer holds which message of one group.
//! - `consumers`: the fetch sessions, and what each has yet to be sent.

mod consumers;
mod delivery_state;
mod dispatcher;
pub(crate) mod fetch;
#[cfg(test)]
mod tests;

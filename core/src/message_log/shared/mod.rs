//! Shared subscriptions served from the message log. The leader of each shard assigns the messages
//! of a *group* (the subscribers of one `$share/GROUP/FILTER`) to the nodes that have members.
//!
//! - `fetch`: serves the nodes' fetch requests and checkpoints group cursors.
//! - `dispatcher`: holds the groups of a shard for one leader term.
//! - `delivery_state`: tracks which node holds which message of one group.
//! - `consumers`: partitions a group's messages among nodes by affinity key.

pub(crate) mod consumers;
pub(crate) mod delivery_state;
pub(crate) mod dispatcher;
pub(crate) mod fetch;

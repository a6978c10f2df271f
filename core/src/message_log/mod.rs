//! The message log on this core: shards, each a Raft group of its own.
//!
//! ```text
//! KeepMessages -> Shard -> Replica -> openraft -> segment files
//!                   |                     |
//!    read <── Journal: which entry holds  ShardMachine: numbers, what was there before
//!             the message of that number
//!         TopicIndex: which may have messages to a topic
//!         Dealer: which node has which message of a group
//! ```
//!
//! The Raft log is where the messages are. A snapshot ends where nobody needs them any more,
//! and the log is cut there.

mod filter_set;
pub(crate) mod leader_balance;
mod link;
mod machine;
mod offset_index;
pub(crate) mod retention;
pub(crate) mod server;
mod shard;
pub(crate) mod shards;
pub(crate) mod shared;
mod topic_index;

pub(crate) use filter_set::FilterSet;
pub(crate) use link::{ShardLink, addressed};
pub(crate) use shard::{BacklogMessage, EntryRange, Shard, ShardStats};
pub(crate) use shared::delivery_state::GroupDeliveryState;
pub(crate) use shared::dispatcher::{DeliveryStateHandle, SharedDispatcher};

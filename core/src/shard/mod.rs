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

mod consumers;
mod cutting;
mod dealer;
mod deck;
mod journal;
mod link;
mod machine;
mod replica;
mod topic_index;
mod wanted;

pub(crate) use dealer::{Dealer, SharedDeck};
pub(crate) use deck::Deck;
pub(crate) use link::{ShardLink, addressed};
pub(crate) use replica::{Holdings, Shard, Stretch, Waiting};
pub(crate) use wanted::Wanted;

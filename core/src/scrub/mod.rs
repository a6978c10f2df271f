//! Finds and repairs damage in this core's stores. See `docs/design/scrub.md`.
//!
//! - `status`: what has been verified, repaired and lost.
//! - `scrubber`: reads everything, again and again, at a bounded rate.
//! - `cross_check`: compares a shard with the cluster state.
//! - `copies`: asks the other replicas of a shard for an entry.
//! - `repair`: replaces the damaged entries and snapshot points of one shard.
//! - `discard`: gives up the entries of which no copy is left.

pub(crate) mod copies;
pub(crate) mod cross_check;
pub(crate) mod discard;
pub(crate) mod repair;
pub(crate) mod scrubber;
pub(crate) mod status;

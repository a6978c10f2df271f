//! Subscriptions, and the path of a message from its publisher to the subscribers' sessions.
//!
//! - `subscribe` handles SUBSCRIBE and UNSUBSCRIBE.
//! - `publish` admits a message, plans where it goes, and acknowledges it.
//! - `objects` serves the subscriptions to streams and queues.
//! - `persistent` appends messages to the message log and delivers them from it.
//! - `retained` stores retained messages and replays them to new subscriptions.
//! - `forwarding` passes messages to and from other nodes.
//! - `delivery` hands a message to the sessions of this node.
//! - `authorization` keeps each session's permissions in step with the policy.

pub(crate) mod authorization;
pub(crate) mod delivery;
pub(crate) mod forwarding;
pub(crate) mod objects;
pub(crate) mod persistent;
pub(crate) mod publish;
pub(crate) mod retained;
pub(crate) mod subscribe;

//! The in-memory state on which the handlers of `clients` and `messaging` work.
//!
//! Each reactor has its own:
//!
//! - `mailbox`: the events that other threads send to it.
//! - `session`: its sessions.
//! - `connection`: its sockets and their buffers.
//! - `turn`: the current iteration of its event loop, with its effects and timers.
//!
//! The reactors share:
//!
//! - `listeners`: the listeners, with their settings and TCP sockets.
//! - `routing`: the subscriptions of this node, indexed for matching topics.
//! - `quotas`: what each principal uses on this node.
//! - `tenant_traffic`: each tenant's rates of messages, and the limits on them.
//! - `group_overlap`: how much of each principal's groups one topic can match.

pub(crate) mod connection;
mod group_overlap;
pub(crate) mod listeners;
pub(crate) mod mailbox;
pub(crate) mod quotas;
pub(crate) mod routing;
pub(crate) mod session;
pub(crate) mod tenant_traffic;
pub(crate) mod turn;

//! Messages between the brokers of the cluster's nodes.
//!
//! ```text
//! reactor ── batch of a turn ── Line: numbered, kept until it is accepted ── flow ══>
//!    ^                                                                                |
//!    `── accepted ── Line <══ flow ── acceptances ── reactor of the other node <── Intake
//!                                                    it has the messages in its sessions
//! ```
//!
//! A line leads to one life of one node. Each reactor has a lane of its own on it, so what
//! one client publishes stays in order. After a lost connection all that was not accepted is
//! sent again, and the other side passes over what it has.

mod batch;
mod courier;
mod driver;
mod intake;
mod line;
mod tenure;

pub(crate) use batch::{BatchWriter, MOST_HOPS, ReceivedMessage, read_messages};
pub(crate) use courier::ACT;
pub use courier::Peers;
pub(crate) use intake::Received;
pub(crate) use line::{Load, PendingAckId, UnackedBatch};
pub use tenure::ServingLease;

//! Forwards published messages between the brokers of different nodes (*peers*).
//!
//! ```text
//! reactor ── batch ──> PeerSender ══ stream ══> PeerReceiver ──> reactor of the peer
//!    ^                 (buffers until acked)    (deduplicates)        | delivers to its sessions
//!    `──── acked ───── PeerSender <══ stream ══ acks <────────────────'
//! ```
//!
//! A *link* leads to one incarnation (run) of one peer. Each reactor thread has its own numbered
//! *lane* on the link, which keeps a client's messages in order. After a lost connection, all
//! unacknowledged batches are sent again and the receiver discards the duplicates.
//!
//! `registry` keeps the links in step with the cluster membership, `sender` and `receiver` are the
//! two ends of a link, `batch` is the wire format and `driver` does the I/O. `serving_lease`
//! defines for how long this node may serve clients.

mod batch;
mod driver;
mod receiver;
mod registry;
mod sender;
mod serving_lease;

pub(crate) use batch::{BatchWriter, MAX_HOPS, ReceivedMessage, read_messages};
pub(crate) use receiver::ReceivedBatch;
pub(crate) use registry::NOTICE_TIMEOUT;
pub use registry::Peers;
pub(crate) use sender::{Load, PendingAckId, UnackedBatch};
pub use serving_lease::ServingLease;

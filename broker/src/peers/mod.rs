//! Forwards published messages between the brokers of different nodes (*peers*).
//!
//! ```text
//! reactor ── batch ──> PeerSender ══ stream ══> PeerReceiver ──> reactor of the peer
//!    ^                 (buffers until acked)    (deduplicates)        | delivers to its sessions
//!    `──── acked ───── PeerSender <══ stream of acks ═════════════════'
//! ```
//!
//! A *reactor* is one of the broker's event-loop threads. A *link* leads to one incarnation (run)
//! of one peer, and has one *lane* of consecutively numbered batches for each reactor. A client
//! stays on one reactor, so its messages stay in order. After a lost connection, all unacknowledged
//! batches are sent again and the receiver discards the duplicates.
//!
//! `sender` and `receiver` are the two ends of a link, `batch` is the wire format and `driver` does
//! the I/O. `registry` provides `Peers`, the handle through which the rest of the node keeps the
//! links in step with the cluster membership. The node also uses that handle to set the broker's
//! `ServingLease`, which says how long the broker may serve clients before other nodes can take
//! them over.

mod batch;
mod driver;
mod receiver;
mod registry;
mod sender;
mod serving_lease;

// `MAX_HOPS` limits how many times a shared subscription's message is passed on by nodes that no
// longer have a subscriber for it.
pub(crate) use batch::{BatchWriter, MAX_HOPS, ReceivedMessage, read_messages};
pub(crate) use receiver::ReceivedBatch;
// How long `Peers` waits for the reactors to handle a notice from the cluster, such as a client
// takeover by another node. After that time, it logs a warning and stops waiting.
pub(crate) use registry::NOTICE_TIMEOUT;
pub use registry::Peers;
// `Load` is the backpressure level of a link. `PendingAckId` identifies a publish that is waiting
// for acknowledgements.
pub(crate) use sender::{Load, PendingAckId, UnackedBatch};
pub use serving_lease::ServingLease;

//! Forwards published messages between the brokers of different nodes (*peers*).
//!
//! ```text
//! reactor ── batch ──> PeerSender ══ stream ══> PeerReceiver ──> reactor of the peer
//!    ^                 (buffers until acked)    (deduplicates)        | delivers to its sessions
//!    `──── acked ───── PeerSender <══ stream of acks ═════════════════'
//! ```
//!
//! A *link* leads to one incarnation (run) of one peer, and has one *lane* of consecutively
//! numbered batches for each reactor. A client stays on one reactor, so its messages stay in order.
//! After a lost connection, all unacknowledged batches are sent again and the receiver discards the
//! duplicates.
//!
//! `sender` and `receiver` are the two ends of a link, and `batch` is the wire format. `hints`
//! decides when the sender stops waiting for an unresponsive peer. `member_counts` is what nodes
//! tell each other about their groups, and `window` keeps a link's queue short. They do no I/O:
//! `cluster` opens the links and drives them.

mod batch;
mod hints;
mod member_counts;
mod receiver;
mod sender;
mod window;

pub(crate) use batch::{
    BatchWriter, Frame, MAX_HOPS, Marker, ReceivedMessage, TailPosition, read_entries,
    read_entries_while, split_marker,
};
pub(crate) use member_counts::MemberCounts;
pub(crate) use receiver::{BatchKey, BatchStatus, PeerReceiver, ReceivedBatch};
pub use sender::LinkFault;
pub(crate) use sender::{Load, PeerEvents, PeerSender, Queued, UnackedBatch};
pub(crate) use window::{BATCHES_PER_WINDOW, MIN_BATCH_BYTES};

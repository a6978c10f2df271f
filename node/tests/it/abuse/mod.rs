//! Tests of abusive clients against a real node process: its memory use must stay bounded, and it
//! must keep serving well-behaved clients.
//!
//! `target_node` starts and measures the node. Each of the other modules covers one kind of abuse.
//!
//! Every attack is finite. The tests' limits on memory growth are chosen for a debug build. Each is
//! a few times the measured growth, unless the broker's own limits imply a tighter bound.

mod connect_packets;
mod descriptors;
mod half_open;
mod handshakes;
mod offline_sessions;
mod partial_packets;
mod retained;
mod slow_readers;
mod stalled_links;
mod target_node;
mod topic_levels;

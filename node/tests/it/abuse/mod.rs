//! Tests of abusive clients against a real node process: its memory use must stay bounded, and it
//! must keep serving well-behaved clients.
//!
//! `target_node` starts and measures the node, and `client` is a raw MQTT client. Each of the other
//! modules covers one kind of abuse.
//!
//! Every attack is finite. The memory limits apply to a debug build; where the broker's own limits
//! do not imply a tighter one, they are a few times the measured use.

mod client;
mod connect_packets;
mod half_open;
mod handshakes;
mod offline_sessions;
mod partial_packets;
mod retained;
mod slow_readers;
mod target_node;
mod topic_levels;

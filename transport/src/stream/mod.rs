//! One-way streams between nodes, used to forward MQTT messages.
//!
//! - `forward`: the interface through which the broker receives forwarded messages.
//! - `one_way`: the sending and receiving ends of a stream.
//! - `relay`: routing a stream through a core node (a Raft member) when two nodes cannot reach each
//!   other.

pub(crate) mod forward;
pub(crate) mod one_way;
pub(crate) mod relay;

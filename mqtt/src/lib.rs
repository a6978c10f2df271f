//! Sans-I/O implementation of MQTT 3.1, 3.1.1 and 5.0: packet codec and per-client session state
//! machine.
//!
//! This crate never touches a socket, reads a clock or generates random numbers. The caller passes
//! in bytes, the current time and the broker's decisions.
//!
//! - [`packet`]: packet types, shared by all protocol versions.
//! - [`codec`]: encoding and decoding, including the wire differences between versions.
//! - [`session`]: the broker-side state machine for one client.
//! - [`message`]: application messages, in owned and borrowed form.
//! - [`limits`]: broker-wide limits on clients.
//! - [`packet_id`], [`reason`], [`time`], [`version`]: small value types.
//! - `wire`: framing and field types, on which both `packet` and `codec` build.

pub mod codec;
pub mod limits;
pub mod message;
pub mod packet;
pub mod packet_id;
pub mod reason;
pub mod session;
pub mod time;
pub mod version;
mod wire;

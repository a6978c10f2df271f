//! The WebSocket protocol (RFC 6455) for MQTT, without I/O or timers.
//!
//! ```text
//! bytes ── handshake (once) ── Reader: unmask in place ── payload ──> MQTT decoder
//! bytes <────────────────────── writer: prepend header ── packets <── MQTT encoder
//! ```
//!
//! MQTT treats the connection as one byte stream: packets need not align with frames or messages
//! (MQTT-6.0.0-2), so the reader yields payload as it arrives and buffers none of it. Extensions
//! are never negotiated.
//!
//! - `handshake`: the opening handshake, built on `request_target`.
//! - `reader` and `writer`: framing, built on `frame`, `mask` and `close_code`.

mod request_target;

pub mod close_code;
pub mod frame;
pub mod handshake;
pub mod mask;
pub mod reader;
pub mod writer;

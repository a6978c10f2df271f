//! The WebSocket protocol (RFC 6455) for MQTT, for both servers and clients, without I/O or timers.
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
//! - `handshake` (server) and `client`: the opening handshake, built on `http_head`,
//!   `request_target`, `accept_key` and `subprotocol`.
//! - `reader` and `writer`: framing, built on `frame`, `mask` and `close_code`.

mod accept_key;
mod http_head;
mod request_target;

pub mod client;
pub mod close_code;
pub mod frame;
pub mod handshake;
pub mod mask;
pub mod reader;
pub mod subprotocol;
pub mod writer;

pub use http_head::HeadError;

#[cfg(test)]
mod exchange_tests;

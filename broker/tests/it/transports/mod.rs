//! Tests of the TCP-based listener transports over real sockets.
//!
//! - `combinations`: every combination of PROXY protocol, TLS and WebSocket.
//! - `certificates`: TLS versions, client certificates and certificate reloads.
//! - `rate_limits`: per-listener rate and connection limits.
//! - `web_sockets`: WebSocket framing.

mod certificates;
mod combinations;
mod rate_limits;
mod web_sockets;

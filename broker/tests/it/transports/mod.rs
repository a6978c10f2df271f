//! Tests of the TCP-based listener transports over real sockets.
//!
//! - `combinations`: every combination of PROXY protocol, TLS and WebSocket.
//! - `certificates`: TLS versions, client certificates and certificate reloads.
//! - `changes`: adding, changing and removing the listeners of a running broker.
//! - `rate_limits`: per-listener rate and connection limits.
//! - `web_sockets`: WebSocket framing.

mod certificates;
mod changes;
mod combinations;
mod rate_limits;
mod web_sockets;

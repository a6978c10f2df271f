//! Request/response calls between nodes.
//!
//! - `channel`: multiplexes calls over one QUIC stream, on both the calling and the serving side.
//! - `frame`: the wire format of streams.
//! - `link`: the `Link` trait through which other crates make calls.
//! - `memory_link`: an in-process `Link` for tests and benchmarks.
//! - `server`: accepts a connection's streams and passes their requests to the node's request
//!   handler, an implementation of the `Serve` trait.
//! - `service`: the available services and which callers may use each.

pub(crate) mod channel;
pub(crate) mod frame;
pub(crate) mod link;
pub(crate) mod memory_link;
pub(crate) mod server;
pub(crate) mod service;

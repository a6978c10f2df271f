//! What a connection carries: request/response calls and one-way streams.
//!
//! - `channel`: multiplexes calls over one QUIC stream, on both the calling and the serving side.
//! - `close`: closing a connection with a reason.
//! - `frame`: the wire format of streams.
//! - `link`: the `Link` trait through which other crates make calls.
//! - `memory_link`: an in-process `Link` for tests and benchmarks.
//! - `one_way`, `relay`: the ends of a one-way stream, and relaying one through a core.
//! - `server`: accepts a connection's streams and passes their requests to the node's request
//!   handler, an implementation of the `Serve` trait.
//! - `service`: the available services and which callers may use each.
//! - `subscription`: calls to which the server pushes responses.

pub(crate) mod channel;
pub(crate) mod close;
pub(crate) mod frame;
pub(crate) mod link;
pub(crate) mod memory_link;
pub(crate) mod one_way;
pub(crate) mod relay;
pub(crate) mod server;
pub(crate) mod service;
pub(crate) mod subscription;

//! Deterministic simulator for Quorate. It runs production code on a simulated network, disk and
//! clock, injects faults and checks invariants. The same seed always produces the same run.
//!
//! ```text
//! seed -> plan -> driver: steps the network simulator, applies faults
//!                    |
//!                 machines and clients -> events -> oracle: trace, coverage, invariants
//!                                                     |
//!                 runner: shrinks failing plans <-----+
//! ```
//!
//! Each folder imports only those listed before it:
//!
//! - [`engine`]: everything that does not depend on what is simulated.
//! - [`cluster`]: machines that run complete nodes over QUIC.
//! - [`scenarios`]: the plans, workloads and invariants of each kind of run.
#![allow(unexpected_cfgs)] // `tokio_unstable` is set through RUSTFLAGS, unknown to the lint

#[cfg(not(any(tokio_unstable, doc, doctest)))]
compile_error!(
    "the simulator needs RUSTFLAGS=\"--cfg tokio_unstable\", as set in .cargo/config.toml, \
     so that turmoil can seed tokio's select!"
);

pub mod cluster;
pub mod engine;
pub mod scenarios;

//! Machines that run complete nodes, with real QUIC and TLS. The membership and full-cluster
//! scenarios build on them.
//!
//! A [`machine`] and its [`storage`] survive crashes. Each boot creates a [`process`], which is the
//! node's platform and gives it a simulated [`socket`] and transport [`environment`].

pub mod environment;
pub mod machine;
pub mod process;
pub mod socket;
pub mod storage;

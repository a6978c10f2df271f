//! Calls to servers outside the cluster: one TLS client configuration and one HTTP client.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `tls` | [`TlsOptions`], and the [`provider`] behind every TLS and QUIC connection. |
//! | `chain` | [`check_chain_limits`], which precedes every verification of a peer's certificate. |
//! | [`x509_v1`] | Verifies certificates of X.509 version 1, for bridges and the broker's listeners. |
//! | `proxy` | [`Proxies`]: which forward proxy, if any, leads to a server. |
//! | `resolver` | [`Resolver`]: name lookups, apart from other blocking work. |
//! | `reach` | [`Reach`]: the addresses that a client may connect to. |
//! | `connector` | Opens a stream to a server: directly, through a proxy or over a Unix socket. |
//! | `socket` | Resets a TCP connection whose request is abandoned. |
//! | `client`, `error` | [`HttpClient`] and its failures. |
//!
//! Nothing here is generic and every future is boxed, so that hyper's client is compiled once, in
//! this crate. No error quotes a request, a PEM file or a proxy's credentials.

mod chain;
mod client;
mod connector;
mod error;
mod proxy;
mod reach;
mod resolver;
mod socket;
#[cfg(test)]
mod tests;
mod tls;
pub mod x509_v1;

pub use self::chain::check_chain_limits;
pub use self::client::{Body, HttpClient, HttpFuture};
pub use self::error::HttpError;
pub use self::proxy::{InvalidProxy, Proxies};
pub use self::reach::{AllowList, Reach};
pub use self::resolver::{RESOLVER, Resolver};
pub use self::tls::{
    Identity, Pem, TlsError, TlsOptions, TlsPart, Trust, explain_handshake_error, provider,
};

//! The layers between a client's socket and MQTT: the PROXY protocol, TLS, WebSocket, QUIC and rate
//! limits. Whatever the transport, the broker sees one stream of MQTT bytes in each direction.
//!
//! ```text
//! TCP ------------> Socket --> Layers --> MQTT bytes
//! QuicListener --/         <--        <-- Output
//! ```
//!
//! To serve a listener, create a [`Listener`] from its configuration. For each connection, build
//! the layers with [`Listener::layers_builder`], pass what the [`Socket`] reads to
//! [`Layers::decode`], and send an [`Output`] with [`Layers::write`]. Plain MQTT without a rate
//! limit has no layers. A [`QuicListener`] accepts connections on threads of its own, and hands
//! each to its [`QuicHost`] as a `Socket`.
//!
//! The crate does not bind or poll TCP sockets, authenticate clients or keep sessions; the broker
//! does. It looks into MQTT packets only to count messages and to choose a QUIC stream.
//!
//! [`authority_key_hashes`] reads the CAs that an operator gives to a tenant; the node reaches it
//! through `quorate_broker`. [`ReloadableTls::authorities_of`] finds the same hashes for a client.
//!
//! The parsers in [`proxy_protocol`] and [`websocket`] are public for fuzzers and test clients.

mod addresses;
mod churn;
#[cfg(test)]
mod fixture;
mod layers;
mod listener;
mod output;
pub mod proxy_protocol;
mod quic;
mod socket;
mod tls;
mod token_bucket;
pub mod websocket;

pub use addresses::{AddressCounts, network};
pub use churn::Churn;
pub use layers::{LayerCloseReason, Layers, LayersBuilder};
pub use listener::{Listener, ListenerError, login_reserve};
pub use output::{Output, WriteStatus};
pub use quic::{QuicHost, QuicListener, QuicRefusal};
pub use socket::{MemoryStream, Peeked, Socket};
pub use tls::{
    CertificateError, ClientNames, CrlError, Expiry, LoadedTls, ReloadableTls, authority_key_hashes,
};
pub use token_bucket::TokenBucket;

//! Selects the cryptography behind every TLS and QUIC connection, so that all crates use the same.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// The cipher suites, key exchanges and signature algorithms of *ring*.
#[expect(
    deprecated,
    reason = "rustls deprecates ring for its lack of post-quantum key exchange, but changing the \
              provider changes what clients negotiate, and lengthens every build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

//! QUIC transport parameters and resource limits of an MQTT listener.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicServerConfig;
use quinn::{
    ConnectionId, ConnectionIdGenerator, EndpointConfig, IdleTimeout, ServerConfig,
    TransportConfig, VarInt,
};
use quinn_proto::InvalidCid;
use ring::hmac;

use super::keep_alive::{IDLE_TIMEOUT_MS, IdleTimeoutReader};
use super::strays::Strays;

/// Concurrent streams per client: one control stream, and the rest data streams.
const MAX_STREAMS: u32 = 64;
/// Receive windows: how many unread bytes a client may send per stream, and per connection.
const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 512 * 1024;
/// Limit on bytes sent to a client and not yet acknowledged.
const SEND_WINDOW_BYTES: u64 = 512 * 1024;
/// After a crash, every client needs a stateless reset, and quinn's default allows 50 per second.
const MIN_RESET_INTERVAL: Duration = Duration::from_millis(1);
/// Limits on connections waiting to be accepted: their number, and the bytes buffered for each and
/// in total.
const MAX_INCOMING: usize = 1024;
const INCOMING_BUFFER_BYTES: u64 = 16 * 1024;
const TOTAL_INCOMING_BUFFER_BYTES: u64 = 4 * 1024 * 1024;

/// Generates connection IDs of 48 pseudorandom bits, where quinn's default has 24. quinn does not
/// check that the ID in a Retry is unused, and a client whose ID is in use gets no response.
struct ConnectionIds {
    key: RandomState,
    count: u64,
    strays: Arc<Strays>,
}

impl ConnectionIds {
    fn new(strays: Arc<Strays>) -> Self {
        Self {
            key: RandomState::new(),
            count: 0,
            strays,
        }
    }
}

impl ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        self.count += 1;
        let random = self.key.hash_one(self.count);
        ConnectionId::new(&self.strays.tagged_id(random))
    }

    /// quinn calls this only for a packet with a short header whose ID no connection has.
    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        self.strays.on_unknown_id(id);
        Ok(())
    }

    fn cid_len(&self) -> usize {
        size_of::<u64>()
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// With the `reset_key` that it had before a crash, a listener can reset its old connections.
pub(super) fn endpoint_config(strays: Arc<Strays>, reset_key: &[u8]) -> EndpointConfig {
    let mut config = EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, reset_key)));
    config.min_reset_interval(MIN_RESET_INTERVAL);
    config.cid_generator(move || Box::new(ConnectionIds::new(Arc::clone(&strays))));
    config
}

pub(super) fn server_config(
    tls: &Arc<rustls::ServerConfig>,
) -> Result<ServerConfig, rustls::Error> {
    let crypto = QuicServerConfig::try_from(Arc::clone(tls));
    // This fails only if the crypto provider lacks the cipher suite for QUIC Initial packets, and
    // all providers have that suite.
    let crypto = crypto.map_err(|error| rustls::Error::General(error.to_string()))?;
    let crypto = IdleTimeoutReader(Arc::new(crypto));
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(MAX_STREAMS.into())
        // MQTT uses neither unidirectional streams nor datagrams, so both are disabled.
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(STREAM_WINDOW_BYTES.into())
        .receive_window(CONNECTION_WINDOW_BYTES.into())
        .send_window(SEND_WINDOW_BYTES)
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(IDLE_TIMEOUT_MS))));
    let mut config = ServerConfig::with_crypto(Arc::new(crypto));
    config
        .transport_config(Arc::new(transport))
        .max_incoming(MAX_INCOMING)
        .incoming_buffer_size(INCOMING_BUFFER_BYTES)
        .incoming_buffer_size_total(TOTAL_INCOMING_BUFFER_BYTES);
    Ok(config)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::UdpSocket;

    use super::*;

    /// With 24 random bits, about 75 of these would repeat.
    #[test]
    fn connection_ids_do_not_repeat() {
        let strays = Strays::new(UdpSocket::bind("127.0.0.1:0").unwrap(), 0x5a17);
        let mut generator = ConnectionIds::new(Arc::new(strays));
        let ids: BTreeSet<_> = (0..50_000).map(|_| generator.generate_cid()).collect();
        assert_eq!(ids.len(), 50_000);
    }
}

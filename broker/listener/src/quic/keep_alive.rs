//! Keeps a silent connection from reaching its QUIC idle timeout, so that the MQTT keep-alive
//! decides how long a client may be idle.
//!
//! The timeout is the smaller of the two peers' (RFC 9000, section 10.1). quinn fixes its own ping
//! interval before it knows the client's, and reveals that only to the TLS session. So
//! [`IdleTimeoutReader`] wraps the session, and [`run`] does the pinging.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicServerConfig;
use quinn::crypto::{
    ExportKeyingMaterialError, HeaderKey, KeyPair, Keys, PacketKey, ServerConfig, Session,
    UnsupportedVersion,
};
use quinn::{Connection, ConnectionId, Side, VarInt};
use quinn_proto::TransportError;
use quinn_proto::coding::Codec;
use quinn_proto::transport_parameters::TransportParameters;
use tokio::time::sleep;

/// The listener's idle timeout. An unresponsive client is dropped whatever its MQTT keep-alive.
pub(super) const IDLE_TIMEOUT_MS: u32 = 3_600_000;
/// A client with a shorter timeout has to ping by itself. This bounds the rate of pings.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const SAMPLES_PER_TIMEOUT: u32 = 4;
/// The silence has then lasted half to three quarters of the timeout. The rest is left for quinn to
/// retransmit the ping.
const SILENT_SAMPLES_BEFORE_PING: u64 = 2;
/// The ID of the transport parameter `max_idle_timeout`.
const MAX_IDLE_TIMEOUT_ID: u64 = 1;

/// Pings the client whenever it has been silent for most of the idle timeout. `receive_window` is
/// the connection's.
pub(super) async fn run(connection: Connection, receive_window: u32) {
    let Some(interval) = client_idle_timeout(&connection).and_then(sample_interval) else {
        return;
    };
    let mut silence = Silence::default();
    loop {
        if silence.needs_ping(connection.stats().udp_rx.datagrams) {
            // quinn has no method that sends a PING. Growing the window sends a MAX_DATA frame,
            // which the client acknowledges as well.
            connection.set_receive_window(VarInt::from_u32(receive_window - 1));
            connection.set_receive_window(VarInt::from_u32(receive_window));
        }
        sleep(interval).await;
    }
}

/// The client's `max_idle_timeout`. Zero means that it has none.
#[derive(Clone, Copy)]
struct ClientIdleTimeout(Duration);

fn client_idle_timeout(connection: &Connection) -> Option<ClientIdleTimeout> {
    let data = connection.handshake_data()?;
    data.downcast_ref::<ClientIdleTimeout>().copied()
}

/// Returns `None` if the client is not to be pinged.
fn sample_interval(ClientIdleTimeout(of_client): ClientIdleTimeout) -> Option<Duration> {
    let of_listener = Duration::from_millis(u64::from(IDLE_TIMEOUT_MS));
    let timeout = if of_client.is_zero() {
        of_listener
    } else {
        of_client.min(of_listener)
    };
    (timeout >= MIN_IDLE_TIMEOUT).then_some(timeout / SAMPLES_PER_TIMEOUT)
}

#[derive(Default)]
struct Silence {
    datagrams_received: u64,
    /// Consecutive samples in which `datagrams_received` has not changed.
    samples: u64,
}

impl Silence {
    /// Takes a sample. Each silence gets one ping, so a dead client still times out.
    const fn needs_ping(&mut self, datagrams_received: u64) -> bool {
        if datagrams_received == self.datagrams_received {
            self.samples += 1;
        } else {
            self.datagrams_received = datagrams_received;
            self.samples = 0;
        }
        self.samples == SILENT_SAMPLES_BEFORE_PING
    }
}

/// The fields of `parameters` are private, so this looks for the timeout in their encoding.
fn max_idle_timeout(parameters: &TransportParameters) -> Option<Duration> {
    let mut encoded = Vec::<u8>::new();
    parameters.write(&mut encoded);
    let mut rest = encoded.as_slice();
    loop {
        let id = VarInt::decode(&mut rest).ok()?.into_inner();
        let length = VarInt::decode(&mut rest).ok()?.into_inner();
        if id == MAX_IDLE_TIMEOUT_ID {
            let millis = VarInt::decode(&mut rest).ok()?.into_inner();
            return Some(Duration::from_millis(millis));
        }
        rest = rest.get(length as usize..)?;
    }
}

/// Starts TLS sessions whose handshake data is the client's idle timeout.
pub(super) struct IdleTimeoutReader(pub(super) Arc<QuicServerConfig>);

impl ServerConfig for IdleTimeoutReader {
    fn initial_keys(&self, version: u32, id: &ConnectionId) -> Result<Keys, UnsupportedVersion> {
        self.0.initial_keys(version, id)
    }

    fn retry_tag(&self, version: u32, id: &ConnectionId, packet: &[u8]) -> [u8; 16] {
        self.0.retry_tag(version, id, packet)
    }

    fn start_session(
        self: Arc<Self>,
        version: u32,
        parameters: &TransportParameters,
    ) -> Box<dyn Session> {
        let session = Arc::clone(&self.0).start_session(version, parameters);
        Box::new(IdleTimeoutSession(session))
    }
}

/// Differs from the session that it wraps only in `handshake_data`.
struct IdleTimeoutSession(Box<dyn Session>);

impl Session for IdleTimeoutSession {
    fn handshake_data(&self) -> Option<Box<dyn Any>> {
        let parameters = self.0.transport_parameters().ok()??;
        let timeout = max_idle_timeout(&parameters).unwrap_or_default();
        Some(Box::new(ClientIdleTimeout(timeout)))
    }

    fn initial_keys(&self, id: &ConnectionId, side: Side) -> Keys {
        self.0.initial_keys(id, side)
    }

    fn peer_identity(&self) -> Option<Box<dyn Any>> {
        self.0.peer_identity()
    }

    fn early_crypto(&self) -> Option<(Box<dyn HeaderKey>, Box<dyn PacketKey>)> {
        self.0.early_crypto()
    }

    fn early_data_accepted(&self) -> Option<bool> {
        self.0.early_data_accepted()
    }

    fn is_handshaking(&self) -> bool {
        self.0.is_handshaking()
    }

    fn read_handshake(&mut self, bytes: &[u8]) -> Result<bool, TransportError> {
        self.0.read_handshake(bytes)
    }

    fn transport_parameters(&self) -> Result<Option<TransportParameters>, TransportError> {
        self.0.transport_parameters()
    }

    fn write_handshake(&mut self, bytes: &mut Vec<u8>) -> Option<Keys> {
        self.0.write_handshake(bytes)
    }

    fn next_1rtt_keys(&mut self) -> Option<KeyPair<Box<dyn PacketKey>>> {
        self.0.next_1rtt_keys()
    }

    fn is_valid_retry(&self, id: &ConnectionId, header: &[u8], payload: &[u8]) -> bool {
        self.0.is_valid_retry(id, header, payload)
    }

    fn export_keying_material(
        &self,
        output: &mut [u8],
        label: &[u8],
        context: &[u8],
    ) -> Result<(), ExportKeyingMaterialError> {
        self.0.export_keying_material(output, label, context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pings_follow_the_idle_timeout_within_bounds_and_only_in_silence() {
        let interval_s = |timeout_s| {
            let timeout = ClientIdleTimeout(Duration::from_secs(timeout_s));
            sample_interval(timeout).map(|interval| interval.as_secs())
        };
        let intervals = [0, 4, 40, 86_400].map(interval_s);
        assert_eq!(intervals, [Some(900), None, Some(10), Some(900)]);

        let mut silence = Silence::default();
        let pings = [1, 2, 2, 3, 3, 3, 3, 3].map(|datagrams| silence.needs_ping(datagrams));
        assert_eq!(pings.map(u8::from), [0, 0, 0, 0, 0, 1, 0, 0]);
    }
}

//! Closes a connection that floods its listener with datagrams that carry no MQTT.
//!
//! Flow control, and so the `pacer`, slows down only new stream data. Pings, padding and repeated
//! frames cost as much to receive, and QUIC has no way to slow them down.

use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quinn::{Connection, VarInt};
use tokio::time::sleep;

use super::config::CONNECTION_WINDOW_BYTES;
use super::host::{QuicHost, QuicRefusal};
use super::suspects::Standing;

const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Limits a listener to 2,000 checks per second, so that idle connections stay cheap.
const INTERVAL_PER_CONNECTION: Duration = Duration::from_micros(500);
/// A connection from a suspect address starts with these checks, which are cheap.
const QUICK_CHECKS: u32 = 50;
const QUICK_INTERVAL: Duration = Duration::from_millis(100);
/// The datagrams that a client may send without any stream data.
const FREE_DATAGRAMS_PER_MS: u64 = 1;
/// Allows for acks, window updates and retransmissions.
const DATAGRAMS_PER_FRAME: u64 = 2;
/// A PUBACK, the smallest packet that a client has reason to send at a high rate.
const MIN_FRAME_BYTES: u64 = 4;
/// The most frames that can wait unread, as under backpressure.
const MAX_UNREAD_FRAMES: u64 = CONNECTION_WINDOW_BYTES as u64 / MIN_FRAME_BYTES;

/// A connection's totals since it began. The frames are STREAM frames.
#[derive(Clone, Copy, Debug, Default)]
struct Traffic {
    datagrams_received: u64,
    frames_received: u64,
    frames_sent: u64,
    bytes_read: u64,
}

#[derive(Debug, Default)]
struct FloodDetector {
    previous: Traffic,
    /// The frames sent in the previous interval, whose acks may arrive in this one.
    recently_sent: u64,
    /// Received frames whose bytes have not been read. At most `MAX_UNREAD_FRAMES`.
    unread_frames: u64,
}

impl FloodDetector {
    /// Whether far more datagrams have arrived since the previous call than the streams explain.
    fn is_flood(&mut self, traffic: Traffic, elapsed: Duration) -> bool {
        let previous = mem::replace(&mut self.previous, traffic);
        let read = (traffic.bytes_read - previous.bytes_read) / MIN_FRAME_BYTES;
        // Any further frames are tiny, or repeat earlier ones.
        let plausible = read + MAX_UNREAD_FRAMES - self.unread_frames;
        let received = (traffic.frames_received - previous.frames_received).min(plausible);
        self.unread_frames = (self.unread_frames + received).saturating_sub(read);

        let sent = traffic.frames_sent - previous.frames_sent;
        let sent_earlier = mem::replace(&mut self.recently_sent, sent);
        let explained = DATAGRAMS_PER_FRAME * (received + sent + sent_earlier);
        let free = FREE_DATAGRAMS_PER_MS * elapsed.as_millis() as u64;
        traffic.datagrams_received - previous.datagrams_received > explained + free
    }
}

/// Returns only when it has closed the connection. `bytes_read` counts the bytes of all its streams.
pub(super) async fn close_on_flood(
    connection: &Connection,
    host: &dyn QuicHost,
    standing: Standing,
    bytes_read: &AtomicU64,
) {
    let mut detector = FloodDetector {
        previous: traffic(connection, bytes_read),
        ..FloodDetector::default()
    };
    let mut quick_checks = match standing {
        Standing::Trusted => 0,
        Standing::Suspect { .. } => QUICK_CHECKS,
    };
    loop {
        let started_at = Instant::now();
        let interval = if quick_checks > 0 {
            quick_checks -= 1;
            QUICK_INTERVAL
        } else {
            let connections = host.listener().connection_count() as u32;
            MIN_INTERVAL.max(INTERVAL_PER_CONNECTION * connections)
        };
        sleep(interval).await;
        if detector.is_flood(traffic(connection, bytes_read), started_at.elapsed()) {
            break;
        }
    }
    host.on_refused(connection.remote_address(), &QuicRefusal::Flood);
    connection.close(VarInt::from_u32(0), b"too many datagrams without data");
}

fn traffic(connection: &Connection, bytes_read: &AtomicU64) -> Traffic {
    let stats = connection.stats();
    Traffic {
        datagrams_received: stats.udp_rx.datagrams,
        frames_received: stats.frame_rx.stream,
        frames_sent: stats.frame_tx.stream,
        bytes_read: bytes_read.load(Ordering::Relaxed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second that counts as a flood. Each is given by its datagrams, frames received,
    /// frames sent and bytes read.
    fn first_flood(seconds: &[[u64; 4]]) -> Option<usize> {
        let mut detector = FloodDetector::default();
        let mut total = Traffic::default();
        seconds.iter().position(|second| {
            total.datagrams_received += second[0];
            total.frames_received += second[1];
            total.frames_sent += second[2];
            total.bytes_read += second[3];
            detector.is_flood(total, Duration::from_secs(1))
        })
    }

    #[test]
    fn only_datagrams_that_no_stream_explains_are_a_flood() {
        let tiny_packets = [100_000, 100_000, 0, 400_000];
        assert_eq!(first_flood(&[tiny_packets; 10]), None);
        let backpressure = [[100_000, 100_000, 0, 0], [0, 0, 0, 400_000]];
        assert_eq!(first_flood(&backpressure.repeat(5)), None);
        let late_acks = [[0, 0, 50_000, 0], [50_000, 0, 0, 0]];
        assert_eq!(first_flood(&late_acks), None);

        let bulk = [100_000, 100_000, 0, 120_000_000];
        let pings = [5_000, 0, 0, 0];
        assert_eq!(first_flood(&[bulk, pings]), Some(1));
        let repeated_frames = [100_000, 100_000, 0, 0];
        assert_eq!(first_flood(&[repeated_frames; 2]), Some(1));
        let single_bytes = [100_000, 100_000, 0, 100_000];
        assert_eq!(first_flood(&[single_bytes; 3]), Some(2));
    }
}

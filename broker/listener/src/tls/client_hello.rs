//! Reads from a ClientHello what a small TLS stack needs, which rustls neither honours nor exposes.
//!
//! Nothing here refuses a client: rustls gets the same bytes afterwards, and judges them. See
//! `docs/design/client-tls.md`.

use std::sync::Arc;

use rustls::ServerConfig;

/// rustls counts the header in `max_fragment_size`.
pub(super) const RECORD_HEADER_BYTES: usize = 5;
/// The most plaintext that TLS allows in a record.
const MAX_RECORD_BYTES: usize = 16 * 1024;
/// The lowest limit that RFC 8449 allows.
const MIN_RECORD_BYTES: usize = 64;
/// These bound the memory of an incomplete ClientHello, and the work of each attempt to read it.
const MAX_HELLO_BYTES: usize = 16 * 1024;
const MAX_HELLO_RECORDS: usize = 32;

const HANDSHAKE_RECORD: u8 = 22;
const CLIENT_HELLO: u8 = 1;
const VERSION_AND_RANDOM_BYTES: usize = 34;
const TLS_1_3: [u8; 2] = [3, 4];
/// The mode of resumption without a key exchange.
const PSK_KE: u8 = 0;

// Extension types.
const MAX_FRAGMENT_LENGTH: usize = 1;
const RECORD_SIZE_LIMIT: usize = 28;
const SUPPORTED_VERSIONS: usize = 43;
const PSK_KEY_EXCHANGE_MODES: usize = 45;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HelloProgress {
    Incomplete,
    Complete(ClientHello),
    /// The input is not a ClientHello, or is too long for that of a small stack.
    Unreadable,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientHello {
    /// Every listener prefers TLS 1.3, so this decides the version.
    offers_tls_1_3: bool,
    /// The most plaintext that the client wants in a record. At least `MIN_RECORD_BYTES - 1`.
    record_bytes: usize,
    /// wolfSSL ends the connection at a TLS 1.3 ticket of rustls, whose nonce is too long for it.
    /// Unlike most large stacks, it sends no legacy session ID and offers `PSK_KE`. Either can be
    /// configured away, and a mistake costs only resumption, so one of them is enough.
    may_fail_on_tickets: bool,
}

impl ClientHello {
    /// `records` is all that the client has sent.
    pub(crate) fn read(records: &[u8]) -> HelloProgress {
        let mut records = Reader(records);
        let mut message = Vec::new();
        for _ in 0..MAX_HELLO_RECORDS {
            let length = match records.bytes(RECORD_HEADER_BYTES) {
                Some(&[HANDSHAKE_RECORD, 3, _, high, low]) => u16::from_be_bytes([high, low]),
                Some(_) => break,
                None => return HelloProgress::Incomplete,
            };
            let length = usize::from(length);
            if message.len() + length > MAX_HELLO_BYTES {
                break;
            }
            let Some(fragment) = records.bytes(length) else {
                return HelloProgress::Incomplete;
            };
            message.extend_from_slice(fragment);
            let [CLIENT_HELLO, rest @ ..] = message.as_slice() else {
                break;
            };
            if let Some(body) = Reader(rest).vector(3) {
                return Self::parse(body)
                    .map_or(HelloProgress::Unreadable, HelloProgress::Complete);
            }
        }
        HelloProgress::Unreadable
    }

    fn parse(body: &[u8]) -> Option<Self> {
        let mut body = Reader(body);
        body.bytes(VERSION_AND_RANDOM_BYTES)?;
        let session_id = body.vector(1)?;
        let _cipher_suites = body.vector(2)?;
        let _compression_methods = body.vector(1)?;
        let mut extensions = Reader(body.vector(2)?);

        let mut offers_tls_1_3 = false;
        let mut offers_psk_ke = false;
        let mut record_bytes = MAX_RECORD_BYTES;
        let mut size_limit = None;
        while let Some(kind) = extensions.integer(2) {
            match (kind, extensions.vector(2)?) {
                (MAX_FRAGMENT_LENGTH, &[code @ 1..=4]) => record_bytes = 256 << code,
                (RECORD_SIZE_LIMIT, limit) => size_limit = Reader(limit).integer(2),
                (SUPPORTED_VERSIONS, [_, versions @ ..]) => {
                    offers_tls_1_3 = versions.chunks(2).any(|version| version == TLS_1_3);
                }
                (PSK_KEY_EXCHANGE_MODES, [_, modes @ ..]) => {
                    offers_psk_ke = modes.contains(&PSK_KE);
                }
                _ => {}
            }
        }
        if let Some(limit) = size_limit.filter(|limit| *limit >= MIN_RECORD_BYTES) {
            // In TLS 1.3, this limit includes the byte of the content type.
            record_bytes = record_bytes.min(limit - usize::from(offers_tls_1_3));
        }
        Some(Self {
            offers_tls_1_3,
            record_bytes,
            may_fail_on_tickets: offers_tls_1_3 && (session_id.is_empty() || offers_psk_ke),
        })
    }

    /// The configuration for this client, if that of its `listener` will not do.
    pub(crate) fn config(&self, listener: &ServerConfig) -> Option<Arc<ServerConfig>> {
        let record_limit = self.record_limit(listener);
        if record_limit.is_none() && !self.may_fail_on_tickets {
            return None;
        }
        let mut config = listener.clone();
        let fragment_limit = record_limit.filter(|_| self.offers_tls_1_3);
        config.max_fragment_size = fragment_limit.map(|bytes| bytes + RECORD_HEADER_BYTES);
        if self.may_fail_on_tickets {
            config.send_tls13_tickets = 0;
        }
        Some(Arc::new(config))
    }

    /// The most plaintext to give rustls at a time. This is how records are limited in TLS 1.2,
    /// because `max_fragment_size` would also split the handshake, which Mbed TLS 2 cannot join.
    pub(crate) fn write_limit(&self, listener: &ServerConfig) -> Option<usize> {
        self.record_limit(listener).filter(|_| !self.offers_tls_1_3)
    }

    /// `None` if both the client and the listener allow full records.
    fn record_limit(&self, listener: &ServerConfig) -> Option<usize> {
        let limit = match listener.max_fragment_size {
            Some(size) => self.record_bytes.min(size - RECORD_HEADER_BYTES),
            None => self.record_bytes,
        };
        (limit < MAX_RECORD_BYTES).then_some(limit)
    }
}

/// Reads the encodings of RFC 8446, section 3.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(bytes)
    }

    fn integer(&mut self, width: usize) -> Option<usize> {
        let bytes = self.bytes(width)?.iter();
        Some(bytes.fold(0, |value, byte| (value << 8) | usize::from(*byte)))
    }

    /// The bytes that follow a length of `width` bytes.
    fn vector(&mut self, width: usize) -> Option<&'a [u8]> {
        let length = self.integer(width)?;
        self.bytes(length)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const VERSIONS: &[u8] = &[0, 43, 0, 5, 4, 3, 4, 3, 3];
    const FRAGMENT_1024: &[u8] = &[0, 1, 0, 1, 2];
    const LIMIT_256: &[u8] = &[0, 28, 0, 2, 1, 0];

    fn vector(width: usize, bytes: &[u8]) -> Vec<u8> {
        let length = (bytes.len() as u32).to_be_bytes();
        [&length[4 - width..], bytes].concat()
    }

    fn records(session_id: &[u8], extensions: &[&[u8]], fragment_bytes: usize) -> Vec<u8> {
        let mut body = vec![3; VERSION_AND_RANDOM_BYTES];
        body.extend(vector(1, session_id));
        body.extend([0, 2, 0x13, 1, 1, 0]);
        body.extend(vector(2, &extensions.concat()));
        let mut message = vec![CLIENT_HELLO];
        message.extend(vector(3, &body));
        let mut records = Vec::new();
        for fragment in message.chunks(fragment_bytes) {
            records.extend([HANDSHAKE_RECORD, 3, 1]);
            records.extend(vector(2, fragment));
        }
        records
    }

    fn hello(session_id: &[u8], extensions: &[&[u8]]) -> ClientHello {
        match ClientHello::read(&records(session_id, extensions, 512)) {
            HelloProgress::Complete(hello) => hello,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn lowest_valid_request_limits_the_records() {
        let limit = |extensions: &[&[u8]]| hello(&[], extensions).record_bytes;
        assert_eq!(limit(&[]), MAX_RECORD_BYTES);
        assert_eq!(limit(&[FRAGMENT_1024]), 1024);
        assert_eq!(limit(&[LIMIT_256, FRAGMENT_1024]), 256);
        assert_eq!(limit(&[LIMIT_256, VERSIONS]), 255);
        assert_eq!(limit(&[&[0, 1, 0, 1, 200]]), MAX_RECORD_BYTES);
        assert_eq!(limit(&[&[0, 28, 0, 2, 0, 63]]), MAX_RECORD_BYTES);
    }

    #[test]
    fn only_a_hello_like_that_of_wolfssl_gets_no_tickets() {
        const DHE_ONLY: &[u8] = &[0, 45, 0, 2, 1, 1];
        const BOTH_MODES: &[u8] = &[0, 45, 0, 3, 2, 0, 1];
        assert!(hello(&[], &[VERSIONS, DHE_ONLY]).may_fail_on_tickets);
        assert!(hello(&[7; 32], &[VERSIONS, BOTH_MODES]).may_fail_on_tickets);
        assert!(!hello(&[7; 32], &[VERSIONS, DHE_ONLY]).may_fail_on_tickets);
        assert!(!hello(&[], &[]).may_fail_on_tickets);
    }

    #[test]
    fn hello_is_joined_from_a_bounded_number_of_records() {
        let bytes = records(&[], &[LIMIT_256], 3);
        for length in 0..bytes.len() {
            assert_eq!(
                ClientHello::read(&bytes[..length]),
                HelloProgress::Incomplete
            );
        }
        let expected = HelloProgress::Complete(hello(&[], &[LIMIT_256]));
        assert_eq!(ClientHello::read(&bytes), expected);

        let too_many = records(&[], &[], 1);
        assert_eq!(ClientHello::read(&too_many), HelloProgress::Unreadable);
        let too_long = [HANDSHAKE_RECORD, 3, 1, 0x40, 1];
        assert_eq!(ClientHello::read(&too_long), HelloProgress::Unreadable);
    }

    proptest! {
        #[test]
        fn damaged_hello_gives_no_unusable_limit(position: usize, byte: u8) {
            let mut bytes = records(&[], &[VERSIONS, FRAGMENT_1024, LIMIT_256], 40);
            let position = position % bytes.len();
            bytes[position] = byte;
            if let HelloProgress::Complete(hello) = ClientHello::read(&bytes) {
                let usable = MIN_RECORD_BYTES - 1..=MAX_RECORD_BYTES;
                prop_assert!(usable.contains(&hello.record_bytes));
            }
        }
    }
}

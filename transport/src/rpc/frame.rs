//! The wire format of the QUIC streams between nodes.
//!
//! ```text
//! stream:  preface (8 bytes)  frame  frame ...
//! frame:   length u32 | kind u8 | 0 0 0 | id u64 | body
//! ```
//!
//! Integers are little-endian, and `length` counts only the body. Bodies are opaque to this layer.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::rpc::service::Service;

pub(crate) const PREFACE_BYTES: usize = 8;
const HEADER_BYTES: usize = 16;
const MAGIC: [u8; 4] = *b"QRST";
const VERSION: u8 = 1;
/// Maximum size of a buffer into which frames are coalesced for writing.
const MAX_BATCH_BYTES: usize = 64 * 1024;
/// Bodies up to this size are copied into the batch buffer; larger ones are written without
/// copying.
const MAX_COPIED_BODY_BYTES: usize = 4 * 1024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: FrameKind,
    /// The call ID, which pairs a response with its request, or the sequence number on a one-way
    /// stream.
    pub(crate) id: u64,
    pub(crate) body: Bytes,
}

/// A frame with a borrowed body, for writing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FrameRef<'a> {
    pub(crate) kind: FrameKind,
    pub(crate) id: u64,
    pub(crate) body: &'a Bytes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameKind {
    Request = 1,
    Response = 2,
    /// A frame of a one-way stream. Its ID is a sequence number, and there is no response.
    OneWay = 3,
    /// Cancels the request with the same call ID. Valid wherever a request is.
    Cancel = 4,
    /// A request with any number of responses. Valid wherever a request is.
    Subscribe = 5,
    /// Lets the subscription with the same call ID send more. Valid wherever a request is.
    Credit = 6,
    /// A message to the server of the subscription with the same call ID. Valid wherever a request is.
    Report = 7,
}

/// A protocol violation on a stream. It closes the whole connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("invalid stream preface {0:02x?}")]
    InvalidPreface([u8; PREFACE_BYTES]),
    #[error("unknown service {0}")]
    UnknownService(u8),
    #[error("expected a frame of kind {expected}, found kind {found}")]
    UnexpectedKind { expected: u8, found: u8 },
    #[error("a frame of {length} bytes exceeds the limit of {limit}")]
    TooLarge { length: usize, limit: usize },
    #[error("expected frame {expected} of a one-way stream, found frame {found}")]
    OutOfOrder { expected: u64, found: u64 },
}

/// The first bytes of a stream, which select the service that handles it.
pub(crate) fn encode_preface(service: Service) -> [u8; PREFACE_BYTES] {
    let [a, b, c, d] = MAGIC;
    [a, b, c, d, VERSION, service as u8, 0, 0]
}

pub(crate) fn decode_preface(bytes: [u8; PREFACE_BYTES]) -> Result<Service, FrameError> {
    match bytes {
        [a, b, c, d, VERSION, service, 0, 0] if [a, b, c, d] == MAGIC => {
            Service::from_u8(service).ok_or(FrameError::UnknownService(service))
        }
        _ => Err(FrameError::InvalidPreface(bytes)),
    }
}

impl Frame {
    pub(crate) const fn empty(kind: FrameKind, id: u64) -> Self {
        let body = Bytes::new();
        Self { kind, id, body }
    }

    pub(crate) fn as_frame_ref(&self) -> FrameRef<'_> {
        FrameRef {
            kind: self.kind,
            id: self.id,
            body: &self.body,
        }
    }
}

impl FrameRef<'_> {
    /// The number of bytes that this frame takes up in a batch buffer.
    fn copied_bytes(self) -> usize {
        match self.body.len() {
            length @ ..=MAX_COPIED_BODY_BYTES => HEADER_BYTES + length,
            _ => HEADER_BYTES,
        }
    }

    fn put_header(self, buffer: &mut BytesMut) {
        // The body has been checked against a size limit far below 4 GiB.
        buffer.put_u32_le(self.body.len() as u32);
        buffer.put_u8(self.kind as u8);
        buffer.put_bytes(0, 3);
        buffer.put_u64_le(self.id);
    }
}

/// Splits received chunks into frames. Memory grows only with the bytes received, never with the
/// length that a header claims.
///
/// A frame that lies within one chunk is returned without copying. Only frames that span chunks are
/// reassembled.
#[derive(Debug)]
pub(crate) struct FrameReader {
    /// The expected kind of frame. `Request` stands for all that a caller sends.
    kind: FrameKind,
    max_body_bytes: usize,
    /// The start of a frame that continues in later chunks.
    partial: BytesMut,
    chunks: VecDeque<Bytes>,
}

impl FrameReader {
    pub(crate) fn new(kind: FrameKind, max_body_bytes: usize) -> Self {
        Self {
            kind,
            max_body_bytes,
            partial: BytesMut::new(),
            chunks: VecDeque::new(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.partial.is_empty() && self.chunks.is_empty()
    }

    /// Appends a chunk received from the stream.
    pub(crate) fn push(&mut self, chunk: Bytes) {
        if !chunk.is_empty() {
            self.chunks.push_back(chunk);
        }
    }

    /// Returns the next complete frame, or `None` if more bytes are needed.
    pub(crate) fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        while let Some(chunk) = self.chunks.front_mut() {
            if self.partial.is_empty() {
                if let Some(frame) = take_frame(chunk, self.kind, self.max_body_bytes)? {
                    if chunk.is_empty() {
                        self.chunks.pop_front();
                    }
                    return Ok(Some(frame));
                }
                self.partial.extend_from_slice(chunk);
                self.chunks.pop_front();
                continue;
            }
            // Take only the bytes that the partial frame lacks, so that later frames in this chunk
            // need not be copied.
            let missing = missing_bytes(&self.partial, self.kind, self.max_body_bytes)?;
            let part = chunk.split_to(missing.min(chunk.len()));
            if chunk.is_empty() {
                self.chunks.pop_front();
            }
            self.partial.extend_from_slice(&part);
            if missing_bytes(&self.partial, self.kind, self.max_body_bytes)? == 0 {
                let mut complete = std::mem::take(&mut self.partial).freeze();
                return take_frame(&mut complete, self.kind, self.max_body_bytes);
            }
        }
        Ok(None)
    }
}

/// Removes and returns the first frame of `bytes`, if it is complete.
fn take_frame(
    bytes: &mut Bytes,
    kind: FrameKind,
    max_body_bytes: usize,
) -> Result<Option<Frame>, FrameError> {
    let Some(header) = bytes.first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    let (length, kind, id) = parse_header(header, kind, max_body_bytes)?;
    if bytes.len() < HEADER_BYTES + length {
        return Ok(None);
    }
    bytes.advance(HEADER_BYTES);
    let body = bytes.split_to(length);
    Ok(Some(Frame { kind, id, body }))
}

/// The number of bytes needed to complete the header of `partial` or, once it has one, the frame.
fn missing_bytes(
    partial: &[u8],
    kind: FrameKind,
    max_body_bytes: usize,
) -> Result<usize, FrameError> {
    let Some(header) = partial.first_chunk::<HEADER_BYTES>() else {
        return Ok(HEADER_BYTES - partial.len());
    };
    let (length, ..) = parse_header(header, kind, max_body_bytes)?;
    Ok((HEADER_BYTES + length).saturating_sub(partial.len()))
}

/// Encodes `frames` into `chunks`. Headers and small bodies are coalesced into shared buffers;
/// large bodies become chunks of their own.
pub(crate) fn encode_frames<'a>(
    frames: impl Iterator<Item = FrameRef<'a>> + Clone,
    chunks: &mut Vec<Bytes>,
) {
    // Size the buffers exactly: QUIC keeps each one until the peer has acknowledged all of it.
    let mut remaining: usize = frames.clone().map(FrameRef::copied_bytes).sum();
    let mut buffer = BytesMut::new();
    for frame in frames {
        let copied = frame.copied_bytes();
        if buffer.capacity() - buffer.len() < copied {
            flush(&mut buffer, chunks);
            buffer = BytesMut::with_capacity(remaining.min(MAX_BATCH_BYTES));
        }
        remaining -= copied;
        frame.put_header(&mut buffer);
        if frame.body.len() <= MAX_COPIED_BODY_BYTES {
            buffer.extend_from_slice(frame.body);
        } else {
            flush(&mut buffer, chunks);
            chunks.push(frame.body.clone());
        }
    }
    flush(&mut buffer, chunks);
}

fn flush(buffer: &mut BytesMut, chunks: &mut Vec<Bytes>) {
    if !buffer.is_empty() {
        chunks.push(buffer.split().freeze());
    }
}

/// Returns the body length, kind and ID of a frame that is expected to be of `kind`.
fn parse_header(
    header: &[u8; HEADER_BYTES],
    kind: FrameKind,
    max_body_bytes: usize,
) -> Result<(usize, FrameKind, u64), FrameError> {
    let mut header = &header[..];
    let length = header.get_u32_le() as usize;
    let expected = kind as u8;
    let found = header.get_u8();
    let kind = match kind {
        _ if found == expected => kind,
        FrameKind::Request if found == FrameKind::Cancel as u8 => FrameKind::Cancel,
        FrameKind::Request if found == FrameKind::Subscribe as u8 => FrameKind::Subscribe,
        FrameKind::Request if found == FrameKind::Credit as u8 => FrameKind::Credit,
        FrameKind::Request if found == FrameKind::Report as u8 => FrameKind::Report,
        _ => return Err(FrameError::UnexpectedKind { expected, found }),
    };
    header.advance(3);
    let id = header.get_u64_le();
    if length > max_body_bytes {
        return Err(FrameError::TooLarge {
            length,
            limit: max_body_bytes,
        });
    }
    Ok((length, kind, id))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn encode(frames: &[Frame]) -> Bytes {
        let mut bytes = BytesMut::new();
        for frame in frames {
            frame.as_frame_ref().put_header(&mut bytes);
            bytes.extend_from_slice(&frame.body);
        }
        bytes.freeze()
    }

    fn read_all(reader: &mut FrameReader, chunks: Vec<Bytes>) -> Result<Vec<Frame>, FrameError> {
        let mut frames = Vec::new();
        for chunk in chunks {
            reader.push(chunk);
            while let Some(frame) = reader.next_frame()? {
                frames.push(frame);
            }
        }
        Ok(frames)
    }

    fn any_frame() -> impl Strategy<Value = Frame> {
        (any::<u64>(), vec(any::<u8>(), 0..200)).prop_map(|(id, body)| Frame {
            kind: FrameKind::OneWay,
            id,
            body: body.into(),
        })
    }

    proptest! {
        #[test]
        fn frames_round_trip_across_any_chunk_boundaries(
            frames in vec(any_frame(), 0..8),
            cuts in vec(0.0..1.0_f64, 0..12),
        ) {
            let bytes = encode(&frames);
            let mut boundaries: Vec<usize> =
                cuts.iter().map(|cut| (cut * bytes.len() as f64) as usize).collect();
            boundaries.extend([0, bytes.len()]);
            boundaries.sort_unstable();
            let chunks = boundaries.windows(2).map(|pair| bytes.slice(pair[0]..pair[1])).collect();
            let decoded = read_all(&mut FrameReader::new(FrameKind::OneWay, 1024), chunks);
            prop_assert_eq!(decoded.unwrap(), frames);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in vec(any::<u8>(), 0..300)) {
            let mut reader = FrameReader::new(FrameKind::Request, 64);
            let _ = read_all(&mut reader, vec![bytes.into()]);
        }
    }

    #[test]
    fn oversized_length_is_rejected_without_allocating() {
        let mut reader = FrameReader::new(FrameKind::Request, 1 << 20);
        reader.push(Bytes::from_static(&[
            0xff, 0xff, 0xff, 0xff, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
        ]));
        assert_eq!(
            reader.next_frame().unwrap_err(),
            FrameError::TooLarge {
                length: u32::MAX as usize,
                limit: 1 << 20
            }
        );
        assert_eq!(reader.partial.capacity(), 0);
    }

    #[test]
    fn unexpected_frame_kind_is_rejected() {
        let frame = Frame {
            kind: FrameKind::Response,
            id: 1,
            body: Bytes::new(),
        };
        let mut reader = FrameReader::new(FrameKind::Request, 64);
        reader.push(encode(&[frame]));
        let expected = 1;
        let found = 2;
        assert_eq!(
            reader.next_frame(),
            Err(FrameError::UnexpectedKind { expected, found })
        );
    }

    #[test]
    fn preface_round_trips_and_rejects_invalid_bytes() {
        for service in Service::ALL {
            assert_eq!(decode_preface(encode_preface(service)), Ok(service));
        }
        assert_eq!(
            decode_preface(*b"QRST\x01\xff\0\0"),
            Err(FrameError::UnknownService(0xff))
        );
        assert!(decode_preface(*b"GET / HT").is_err());
        assert!(decode_preface(*b"QRST\x02\x02\0\0").is_err());
    }

    #[test]
    fn prefaces_and_headers_match_golden_file() {
        let mut file = quorate_faults::golden::GoldenFile::default();
        let services = quorate_faults::every_variant![
            Service::Admission,
            Service::Raft,
            Service::Control,
            Service::Feed,
            Service::Messages,
            Service::Relay,
            Service::Relayed,
            Service::Shard,
            Service::Log,
            Service::Admin,
            Service::Export,
            Service::Lease
        ];
        for service in services {
            file.push(&format!("{service:?}"), &encode_preface(service));
        }
        let kinds = quorate_faults::every_variant![
            FrameKind::Request,
            FrameKind::Response,
            FrameKind::OneWay,
            FrameKind::Cancel,
            FrameKind::Subscribe,
            FrameKind::Credit,
            FrameKind::Report
        ];
        for kind in kinds {
            let frame = Frame {
                kind,
                id: 0x0102_0304_0506_0708,
                body: Bytes::from_static(b"body"),
            };
            file.push(&format!("{kind:?}"), &encode(&[frame]));
        }
        let destination = quorate_model::ids::NodeId::new(0x0102_0304_0506_0708);
        file.push(
            "a relay's destination",
            &crate::rpc::relay::encode_destination(destination),
        );
        file.assert_matches(env!("CARGO_MANIFEST_DIR"), "rpc.v4.bin");
    }
}

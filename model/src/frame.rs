//! The versioned, checksummed frame format for data written to disk or sent between nodes.
//!
//! ```text
//! 0      4         6     8                       16    (offset in bytes)
//! | kind | version | 0 0 | checksum: xxh3-64, LE | body, aligned to 16 bytes ...
//! ```
//!
//! The checksum covers kind, version and body, so corruption can be distinguished from a version
//! that this build does not support. Bodies are normally rkyv archives, which are aligned and
//! validated before access.

use std::fmt;

use rkyv::api::high::{HighDeserializer, HighSerializer, HighValidator};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor::{Error, Panic, ResultExt};
use rkyv::ser::allocator::ArenaHandle;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The size of the frame header.
pub const HEADER_BYTES: usize = 16;

/// The largest alignment that any archived type requires.
const BODY_ALIGNMENT: usize = 16;

/// Identifies a frame's content: a four-letter `kind`, such as `QLOG`, and the version of the
/// body's layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Format {
    pub kind: [u8; 4],
    pub version: u16,
}

/// Why bytes are not a frame of the expected format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("{kind}: the frame is truncated: {len} bytes is shorter than its header")]
    Truncated { kind: String, len: usize },
    #[error("{kind}: {len} bytes exceed the limit of {limit}")]
    TooLarge {
        kind: String,
        len: usize,
        limit: usize,
    },
    #[error("expected a frame of kind {expected}, found {found}")]
    WrongKind { expected: String, found: String },
    /// The text addresses an operator who has started an older build on a newer build's data:
    /// "nothing was changed" means that the data is still intact.
    #[error(
        "{kind}: written in format version {found}, but this build supports up to {supported}; \
nothing was changed: run the version that wrote it, or a later one"
    )]
    NewerVersion {
        kind: String,
        found: u16,
        supported: u16,
    },
    #[error(
        "{kind}: format version {found} is no longer supported; the oldest supported is \
{supported}; nothing was changed: run the version that wrote it, or form a new cluster with empty \
data directories"
    )]
    OlderVersion {
        kind: String,
        found: u16,
        supported: u16,
    },
    #[error("{kind}: the checksum does not match; the data is corrupt")]
    Checksum { kind: String },
    #[error("{kind}: the body is malformed: {detail}")]
    Malformed { kind: String, detail: String },
}

impl Format {
    pub const fn new(kind: [u8; 4], version: u16) -> Self {
        Self { kind, version }
    }

    fn name(self) -> String {
        kind_name(&self.kind)
    }

    /// Whether `bytes` start with this format's `kind`. Nothing else is checked.
    pub(crate) fn matches_kind(self, bytes: &[u8]) -> bool {
        bytes.starts_with(&self.kind)
    }

    pub(crate) fn malformed(self, detail: &dyn fmt::Display) -> FrameError {
        FrameError::Malformed {
            kind: self.name(),
            detail: detail.to_string(),
        }
    }

    pub(crate) fn too_large(self, len: usize, limit: usize) -> FrameError {
        FrameError::TooLarge {
            kind: self.name(),
            len,
            limit,
        }
    }

    /// The checksum is seeded with kind and version, so it covers them too.
    fn checksum(self, body: &[u8]) -> u64 {
        let seed = (u64::from(u32::from_le_bytes(self.kind)) << 16) | u64::from(self.version);
        xxh3_64_with_seed(body, seed)
    }
}

/// A type that rkyv can encode as the body of a frame and decode from one. Names the bounds of
/// [`encode`] and [`decode`] for generic code.
pub trait Encodable:
    Sized
    + for<'a> Serialize<HighSerializer<Vec<u8>, ArenaHandle<'a>, Panic>>
    + Archive<
        Archived: for<'a> CheckBytes<HighValidator<'a, Error>>
                      + Deserialize<Self, HighDeserializer<Error>>,
    >
{
}

impl<T> Encodable for T
where
    T: Archive + for<'a> Serialize<HighSerializer<Vec<u8>, ArenaHandle<'a>, Panic>>,
    T::Archived:
        for<'a> CheckBytes<HighValidator<'a, Error>> + Deserialize<T, HighDeserializer<Error>>,
{
}

/// Serialises `value` with rkyv into a frame.
pub fn encode<T>(format: Format, value: &T) -> Vec<u8>
where
    T: for<'a> Serialize<HighSerializer<Vec<u8>, ArenaHandle<'a>, Panic>>,
{
    encode_with_capacity(format, value, 0)
}

/// Like [`encode`], with room for `body_bytes` allocated at once. A buffer that grows is copied.
pub fn encode_with_capacity<T>(format: Format, value: &T, body_bytes: usize) -> Vec<u8>
where
    T: for<'a> Serialize<HighSerializer<Vec<u8>, ArenaHandle<'a>, Panic>>,
{
    let mut header = Vec::with_capacity(HEADER_BYTES + body_bytes);
    header.resize(HEADER_BYTES, 0);
    let mut bytes = rkyv::api::high::to_bytes_in::<_, Panic>(value, header).always_ok();
    write_header(format, &mut bytes);
    bytes
}

/// Wraps an already encoded body in a frame.
pub fn encode_raw(format: Format, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
    bytes.resize(HEADER_BYTES, 0);
    bytes.extend_from_slice(body);
    write_header(format, &mut bytes);
    bytes
}

/// Verifies a frame's header and checksum, then validates and deserialises its body.
pub fn decode<T>(format: Format, bytes: &[u8]) -> Result<T, FrameError>
where
    T: Archive,
    T::Archived:
        for<'a> CheckBytes<HighValidator<'a, Error>> + Deserialize<T, HighDeserializer<Error>>,
{
    with_archived::<T, _>(format, bytes, |archived| {
        rkyv::deserialize::<T, Error>(archived)
    })?
    .map_err(|error| format.malformed(&error))
}

/// Performs the same checks as [`decode`], but passes the archived body to `inspect` instead of
/// deserialising it.
pub fn with_archived<T, R>(
    format: Format,
    bytes: &[u8],
    inspect: impl FnOnce(&T::Archived) -> R,
) -> Result<R, FrameError>
where
    T: Archive,
    T::Archived: for<'a> CheckBytes<HighValidator<'a, Error>>,
{
    let body = decode_raw(format, bytes)?;
    // Slices from disk or the network may be unaligned, but rkyv requires alignment.
    let mut copy = AlignedVec::<BODY_ALIGNMENT>::new();
    let aligned = if body.as_ptr().addr().is_multiple_of(BODY_ALIGNMENT) {
        body
    } else {
        copy.extend_from_slice(body);
        &copy
    };
    let archived = rkyv::access::<T::Archived, Error>(aligned);
    archived
        .map(inspect)
        .map_err(|error| format.malformed(&error))
}

/// Verifies a frame's header and checksum, and returns its body uninterpreted.
pub fn decode_raw(format: Format, bytes: &[u8]) -> Result<&[u8], FrameError> {
    let kind = || format.name();
    let Some((header, body)) = bytes.split_at_checked(HEADER_BYTES) else {
        let len = bytes.len();
        return Err(FrameError::Truncated { kind: kind(), len });
    };
    let found_kind = [header[0], header[1], header[2], header[3]];
    if found_kind != format.kind {
        return Err(FrameError::WrongKind {
            expected: kind(),
            found: kind_name(&found_kind),
        });
    }
    let version = u16::from_le_bytes([header[4], header[5]]);
    // Verify the checksum with the version found in the header, before comparing versions: a
    // corrupt version field must not be reported as "written by a newer build".
    let found_format = Format::new(found_kind, version);
    let checksum = found_format.checksum(body).to_le_bytes();
    if header[8..] != checksum || header[6..8] != [0, 0] {
        return Err(FrameError::Checksum { kind: kind() });
    }
    let supported = format.version;
    match version.cmp(&supported) {
        std::cmp::Ordering::Equal => Ok(body),
        std::cmp::Ordering::Greater => Err(FrameError::NewerVersion {
            kind: kind(),
            found: version,
            supported,
        }),
        std::cmp::Ordering::Less => Err(FrameError::OlderVersion {
            kind: kind(),
            found: version,
            supported,
        }),
    }
}

/// Rejects input larger than `limit`, before it is parsed.
pub fn check_size(format: Format, bytes: &[u8], limit: usize) -> Result<(), FrameError> {
    if bytes.len() > limit {
        return Err(format.too_large(bytes.len(), limit));
    }
    Ok(())
}

fn write_header(format: Format, bytes: &mut [u8]) {
    let checksum = format.checksum(&bytes[HEADER_BYTES..]);
    bytes[0..4].copy_from_slice(&format.kind);
    bytes[4..6].copy_from_slice(&format.version.to_le_bytes());
    bytes[8..16].copy_from_slice(&checksum.to_le_bytes());
}

/// Formats `kind` as text if it is alphanumeric, otherwise in hexadecimal: it can come from
/// untrusted input and end up on terminals.
fn kind_name(kind: &[u8; 4]) -> String {
    if kind.iter().all(u8::is_ascii_alphanumeric) {
        kind.iter().map(|byte| char::from(*byte)).collect()
    } else {
        format!("{:#010x}", u32::from_be_bytes(*kind))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const TEST: Format = Format::new(*b"TEST", 2);

    #[test]
    fn round_trips_at_any_alignment() {
        // rkyv stores a short string inline and a longer one behind a pointer. This covers both.
        let value = vec![
            String::from("a"),
            String::from("longer than inline strings"),
        ];
        let encoded = encode(TEST, &value);
        for offset in 0..16 {
            let mut shifted = vec![0xee; offset];
            shifted.extend_from_slice(&encoded);
            let decoded: Vec<String> = decode(TEST, &shifted[offset..]).unwrap();
            assert_eq!(decoded, value);
        }
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        // The string is too long for rkyv to store inline, so the body also contains a pointer.
        let encoded = encode(TEST, &String::from("a value that is long enough to matter"));
        for bit in 0..encoded.len() * 8 {
            let mut corrupt = encoded.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            decode::<String>(TEST, &corrupt).unwrap_err();
        }
        for len in 0..encoded.len() {
            decode::<String>(TEST, &encoded[..len]).unwrap_err();
        }
    }

    #[test]
    fn version_and_kind_mismatches_have_distinct_errors() {
        let newer = encode(Format::new(*b"TEST", 3), &7_u32);
        let older = encode(Format::new(*b"TEST", 1), &7_u32);
        let other = encode(Format::new([0, 1, 2, 3], 2), &7_u32);
        let decode_error = |bytes: &[u8]| decode::<u32>(TEST, bytes).unwrap_err();
        assert_matches!(
            decode_error(&newer),
            FrameError::NewerVersion {
                found: 3,
                supported: 2,
                ..
            }
        );
        assert_matches!(
            decode_error(&older),
            FrameError::OlderVersion { found: 1, .. }
        );
        assert_eq!(
            decode_error(&other).to_string(),
            "expected a frame of kind TEST, found 0x00010203"
        );
    }
}

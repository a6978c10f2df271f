//! LZ4 compression of encoded frames, used for Raft entries and backups.
//!
//! The commands in one entry are very similar (common topic prefixes, consecutive client IDs), so
//! they compress well. The saving is multiplied because every Raft member holds several copies of
//! an entry: in its log cache and in its store's pages and buffers.

use std::borrow::Cow;

use lz4_flex::block;

use crate::frame::{self, Format, FrameError};

/// A frame that wraps another frame. Its body is the uncompressed length (`u32`, little-endian)
/// followed by an LZ4 block.
const COMPRESSED: Format = Format::new(*b"QLZ4", 1);
const LENGTH_BYTES: usize = 4;

/// Smaller frames contain too little repetition to be worth compressing.
const MIN_COMPRESS_BYTES: usize = 512;
/// The highest compression ratio that LZ4 can achieve.
const MAX_RATIO: usize = 255;

/// Compresses a frame, or returns it unchanged if that would save less than an eighth.
pub fn compress(encoded: Vec<u8>) -> Vec<u8> {
    let Ok(length) = u32::try_from(encoded.len()) else {
        return encoded;
    };
    if encoded.len() < MIN_COMPRESS_BYTES {
        return encoded;
    }
    let mut body = vec![0; LENGTH_BYTES + block::get_maximum_output_size(encoded.len())];
    body[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    let Ok(compressed_len) = block::compress_into(&encoded, &mut body[LENGTH_BYTES..]) else {
        return encoded;
    };
    if compressed_len > encoded.len() / 8 * 7 {
        return encoded;
    }
    body.truncate(LENGTH_BYTES + compressed_len);
    frame::encode_raw(COMPRESSED, &body)
}

/// Reverses [`compress`], producing at most `limit` bytes. Uncompressed frames are returned as they
/// are.
pub fn decompress(bytes: &[u8], limit: usize) -> Result<Cow<'_, [u8]>, FrameError> {
    if !COMPRESSED.matches_kind(bytes) {
        return Ok(Cow::Borrowed(bytes));
    }
    let body = frame::decode_raw(COMPRESSED, bytes)?;
    let Some((length, compressed)) = body.split_first_chunk::<LENGTH_BYTES>() else {
        return Err(COMPRESSED.malformed(&"the uncompressed length is missing"));
    };
    let length = u32::from_le_bytes(*length) as usize;
    if length > limit {
        return Err(COMPRESSED.too_large(length, limit));
    }
    // Reject an impossible length before allocating for it.
    if length / MAX_RATIO > compressed.len() {
        return Err(COMPRESSED.malformed(&"the declared length exceeds the maximum LZ4 ratio"));
    }
    let mut decompressed = vec![0; length];
    match block::decompress_into(compressed, &mut decompressed) {
        Ok(written) if written == length => Ok(Cow::Owned(decompressed)),
        Ok(_) => Err(COMPRESSED.malformed(&"the decompressed data is shorter than declared")),
        Err(error) => Err(COMPRESSED.malformed(&error)),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;
    use crate::frame::HEADER_BYTES;

    const TEST: Format = Format::new(*b"TEST", 1);
    const LIMIT: usize = 100_000;

    fn frame_of_topics(count: usize) -> Vec<u8> {
        let topics: Vec<_> = (0..count).map(|n| format!("site/{n}/state")).collect();
        frame::encode(TEST, &topics)
    }

    /// Builds a frame in the layout that [`compress`] produces.
    fn compressed_frame(length: u32, block: &[u8]) -> Vec<u8> {
        frame::encode_raw(COMPRESSED, &[&length.to_le_bytes()[..], block].concat())
    }

    #[test]
    fn repetitive_frame_is_compressed() {
        let encoded = frame_of_topics(1_000);
        let compressed = compress(encoded.clone());
        assert!(
            compressed.len() < encoded.len() / 2,
            "{} bytes",
            compressed.len()
        );
        assert_eq!(decompress(&compressed, encoded.len()).unwrap(), encoded);
    }

    #[test]
    fn short_or_incompressible_frame_is_unchanged() {
        let short = frame_of_topics(5);
        let noise: Vec<u8> = (0..2_000_u32)
            .flat_map(|n| {
                n.wrapping_mul(0x9e37_79b9)
                    .rotate_left(n % 31)
                    .to_le_bytes()
            })
            .collect();
        for encoded in [short, frame::encode_raw(TEST, &noise)] {
            assert_eq!(compress(encoded.clone()), encoded);
            assert_matches!(decompress(&encoded, 0), Ok(Cow::Borrowed(same)) if same == encoded);
        }
    }

    #[test]
    fn decompressed_size_limit_is_enforced() {
        let encoded = frame_of_topics(1_000);
        let error = decompress(&compress(encoded.clone()), encoded.len() - 1).unwrap_err();
        assert_matches!(error, FrameError::TooLarge { len, .. } if len == encoded.len());
    }

    #[test]
    fn wrong_declared_length_is_rejected() {
        let encoded = frame_of_topics(1_000);
        let block = &compress(encoded.clone())[HEADER_BYTES + LENGTH_BYTES..];
        let length = encoded.len() as u32;
        assert_eq!(
            decompress(&compressed_frame(length, block), LIMIT).unwrap(),
            encoded
        );
        for wrong_length in [0, 1, length - 1, length + 1, LIMIT as u32] {
            decompress(&compressed_frame(wrong_length, block), LIMIT).unwrap_err();
        }
        let error = decompress(&compressed_frame(LIMIT as u32, &block[..100]), LIMIT).unwrap_err();
        assert!(error.to_string().contains("maximum LZ4 ratio"), "{error}");
        let error = decompress(&frame::encode_raw(COMPRESSED, &[1, 2]), LIMIT).unwrap_err();
        assert!(error.to_string().contains("length"), "{error}");
    }

    proptest! {
        #[test]
        fn compression_round_trips(body in prop::collection::vec(0..4_u8, 0..4_000)) {
            let encoded = frame::encode_raw(TEST, &body);
            let compressed = compress(encoded.clone());
            prop_assert!(compressed.len() <= encoded.len());
            prop_assert_eq!(&*decompress(&compressed, encoded.len()).unwrap(), &*encoded);
        }

        #[test]
        fn garbage_is_rejected_or_has_declared_length(
            length in 0..20_000_u32,
            block in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            if let Ok(decompressed) = decompress(&compressed_frame(length, &block), LIMIT) {
                prop_assert_eq!(decompressed.len(), length as usize);
            }
        }
    }
}

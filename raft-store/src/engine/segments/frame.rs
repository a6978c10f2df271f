//! On-disk format of segment files. A *frame* is a group of writes that is stored atomically.
//!
//! ```text
//! segment  header (one block) | frame | frame | ... zeroes, or stale data of a recycled file
//! header   "QSEG" | version (2) | zero (2) | number (8) | first frame (8) | salt (8) |
//!          checksum (8)
//! frame    length (4) | zero (4) | number (8) | body checksum (8) | header checksum (8) |
//!          write | write | ... padding to a block boundary
//! write    tree and remove flag (1) | key length (1) | value length (4) | key | value
//! ```
//!
//! Widths are in bytes and integers are little-endian. The file of an obsolete segment may be
//! *recycled* for a new one. Frame checksums are seeded with the segment's random salt, which
//! distinguishes a real frame from a stale one in such a file, and from a payload crafted to look
//! like a frame.

use std::ops::Range;

use rkyv::util::AlignedVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::engine::segments::index::Key;
use crate::{Tree, Write};

/// The alignment that direct I/O requires of offsets, lengths and buffers.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// The format version that this build writes, and the newest that it reads.
pub(crate) const VERSION: u16 = 1;

const MAGIC: [u8; 4] = *b"QSEG";
const SEGMENT_HEADER_BYTES: usize = 40;
const SALT_OFFSET: usize = 24;
/// Segment and frame numbers above this cannot occur in practice and indicate corruption.
const MAX_PLAUSIBLE_NUMBER: u64 = u64::MAX >> 1;
pub(crate) const FRAME_HEADER_BYTES: usize = 32;
const WRITE_HEADER_BYTES: usize = 6;
/// Set in the first byte of a write if it is a removal. The other bits identify the tree.
const REMOVE_FLAG: u8 = 0x80;

/// A buffer aligned for direct I/O.
pub(crate) type AlignedBuffer = AlignedVec<BLOCK_BYTES>;

/// The header stored in the first block of a segment. Segments are numbered consecutively from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) number: u64,
    /// The number of the first frame in this segment. Frames are numbered across segments.
    pub(crate) first_frame: u64,
    pub(crate) salt: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeaderError {
    Corrupt,
    NewerVersion { version: u16 },
}

/// A frame under construction: space for the header, followed by encoded writes.
pub(crate) struct Frame {
    bytes: AlignedBuffer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub(crate) number: u64,
    /// Length of the frame in bytes, including the header but not the padding.
    pub(crate) length: usize,
    body_checksum: u64,
}

pub(crate) struct DecodedWrite {
    pub(crate) tree: Tree,
    pub(crate) key: Key,
    /// The position of the value within the frame, or `None` for a removal.
    pub(crate) value: Option<Range<usize>>,
}

pub(crate) const fn round_up_to_block(bytes: usize) -> usize {
    bytes.next_multiple_of(BLOCK_BYTES)
}

impl SegmentHeader {
    pub(crate) fn encode(self) -> AlignedBuffer {
        let mut bytes = AlignedBuffer::with_capacity(BLOCK_BYTES);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        bytes.extend_from_slice(&[0; 2]);
        for number in [self.number, self.first_frame, self.salt] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        let checksum = xxh3_64_with_seed(&bytes, 0);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes.resize(BLOCK_BYTES, 0);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        let header = bytes
            .get(..SEGMENT_HEADER_BYTES)
            .ok_or(HeaderError::Corrupt)?;
        let version = u16::from_le_bytes([header[4], header[5]]);
        if header[..4] != MAGIC {
            return Err(HeaderError::Corrupt);
        }
        if version > VERSION {
            return Err(HeaderError::NewerVersion { version });
        }
        let checksummed = &header[..SEGMENT_HEADER_BYTES - 8];
        if read_u64(header, SEGMENT_HEADER_BYTES - 8) != Some(xxh3_64_with_seed(checksummed, 0)) {
            return Err(HeaderError::Corrupt);
        }
        // The salt is random, so any value is plausible.
        let field = |offset| match read_u64(header, offset) {
            Some(number) if number <= MAX_PLAUSIBLE_NUMBER || offset == SALT_OFFSET => Ok(number),
            _ => Err(HeaderError::Corrupt),
        };
        Ok(Self {
            number: field(8)?,
            first_frame: field(16)?,
            salt: field(SALT_OFFSET)?,
        })
    }
}

impl Frame {
    pub(crate) fn new() -> Self {
        let mut bytes = AlignedBuffer::new();
        bytes.resize(FRAME_HEADER_BYTES, 0);
        Self { bytes }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.len() == FRAME_HEADER_BYTES
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The number of bytes that `write` adds to a frame.
    pub(crate) fn encoded_len(write: &Write) -> usize {
        let (key, value_len) = match write {
            Write::Put { key, value, .. } => (key, value.len()),
            Write::Remove { key, .. } => (key, 0),
        };
        WRITE_HEADER_BYTES + key.len() + value_len
    }

    /// Appends `write`. Panics if the key or value is too long for its length field.
    pub(crate) fn push(&mut self, write: &Write) {
        let (tag, key, value) = match write {
            Write::Put { tree, key, value } => (tree_tag(*tree), key, value.as_slice()),
            Write::Remove { tree, key } => (tree_tag(*tree) | REMOVE_FLAG, key, [].as_slice()),
        };
        let key_length = u8::try_from(key.len());
        let length = u32::try_from(value.len());
        let (Ok(key_length), Ok(length)) = (key_length, length) else {
            panic!("{write:?} does not fit into a frame");
        };
        self.bytes.extend_from_slice(&[tag, key_length]);
        self.bytes.extend_from_slice(&length.to_le_bytes());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
    }

    /// Fills in the header, pads the frame to whole blocks, and returns the bytes to write.
    /// `number` is the frame's number, and `salt` is that of the segment that will hold it.
    pub(crate) fn finish(&mut self, number: u64, salt: u64) -> &[u8] {
        let Ok(length) = u32::try_from(self.bytes.len()) else {
            panic!("a frame of {} bytes is too large", self.bytes.len());
        };
        self.bytes[..4].copy_from_slice(&length.to_le_bytes());
        self.bytes[8..16].copy_from_slice(&number.to_le_bytes());
        let body_checksum = xxh3_64_with_seed(&self.bytes[FRAME_HEADER_BYTES..], salt);
        self.bytes[16..24].copy_from_slice(&body_checksum.to_le_bytes());
        let header_checksum = xxh3_64_with_seed(&self.bytes[..24], salt);
        self.bytes[24..FRAME_HEADER_BYTES].copy_from_slice(&header_checksum.to_le_bytes());
        self.bytes.resize(round_up_to_block(self.bytes.len()), 0);
        &self.bytes
    }

    /// Empties the frame, and frees its buffer if it has grown large.
    pub(crate) fn clear(&mut self) {
        const MAX_RETAINED_CAPACITY: usize = 256 << 10;
        if self.bytes.capacity() > MAX_RETAINED_CAPACITY {
            self.bytes = AlignedBuffer::new();
        }
        self.bytes.clear();
        self.bytes.resize(FRAME_HEADER_BYTES, 0);
    }
}

impl FrameHeader {
    /// Decodes the header at the start of `bytes`. Returns `None` unless its checksum is valid.
    pub(crate) fn decode(bytes: &[u8], salt: u64) -> Option<Self> {
        let header = bytes.get(..FRAME_HEADER_BYTES)?;
        if read_u64(header, 24)? != xxh3_64_with_seed(&header[..24], salt) {
            return None;
        }
        let length = u32::from_le_bytes(*header.first_chunk()?);
        Some(Self {
            number: read_u64(header, 8)?,
            length: usize::try_from(length).ok()?,
            body_checksum: read_u64(header, 16)?,
        })
    }

    /// Returns the encoded writes of the frame at the start of `bytes`, or `None` if they are
    /// incomplete or fail their checksum.
    pub(crate) fn verified_body(self, bytes: &[u8], salt: u64) -> Option<&[u8]> {
        let body = bytes.get(FRAME_HEADER_BYTES..self.length)?;
        (xxh3_64_with_seed(body, salt) == self.body_checksum).then_some(body)
    }
}

/// Decodes the body of a frame. Returns `None` if it is malformed.
pub(crate) fn decode_writes(body: &[u8]) -> Option<Vec<DecodedWrite>> {
    let mut decoded = Vec::new();
    let mut offset = 0;
    while offset < body.len() {
        let header = body.get(offset..offset + WRITE_HEADER_BYTES)?;
        let tree = *Tree::ALL.get(usize::from(header[0] & !REMOVE_FLAG))?;
        let key_length = usize::from(header[1]);
        let length = u32::from_le_bytes(*header[2..].first_chunk()?);
        let length = usize::try_from(length).ok()?;
        offset += WRITE_HEADER_BYTES;
        let key = Key::new(body.get(offset..offset + key_length)?)?;
        offset += key_length;
        let start = FRAME_HEADER_BYTES + offset;
        offset = offset
            .checked_add(length)
            .filter(|end| *end <= body.len())?;
        let value = (header[0] & REMOVE_FLAG == 0).then_some(start..start + length);
        decoded.push(DecodedWrite { tree, key, value });
    }
    Some(decoded)
}

/// The byte that identifies `tree` in an encoded write. There are only four trees, so the cast
/// cannot truncate and the tag never overlaps `REMOVE_FLAG`.
const fn tree_tag(tree: Tree) -> u8 {
    tree.index() as u8
}

fn read_u64(bytes: &[u8], offset: usize) -> Option<u64> {
    let bytes = bytes.get(offset..)?.first_chunk()?;
    Some(u64::from_le_bytes(*bytes))
}

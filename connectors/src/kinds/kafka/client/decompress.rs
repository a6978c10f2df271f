//! Bounded decompression, in place of librdkafka's.
//!
//! librdkafka limits only zstd, and only for each batch, of which a response can hold thousands. It
//! also fetches a batch that it cannot decompress again forever. It has no hook for either, so
//! `node/build.rs` has the linker redirect its calls of each function `F` here, to `__wrap_F`.
//! The signatures are those of the pinned version of `rdkafka-sys`.
//!
//! - A batch that is too large or corrupt yields one *placeholder* record at its first offset, or
//!   in a legacy format at its last. librdkafka then goes on behind the batch, and the placeholder
//!   becomes a dead letter.
//! - Once a response has used its budget, its other batches fail, and so are fetched again.

use std::cell::Cell;
use std::ffi::{c_char, c_int, c_void};
use std::io::{self, Read};
use std::sync::LazyLock;
use std::{ptr, slice};

use rdkafka::Message;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::message::BorrowedMessage;
use twox_hash::XxHash32;

const MAX_BATCH_BYTES: usize = 32 << 20;
const MAX_BATCH_RECORDS: usize = 200_000;
/// A response exceeds this by at most one batch.
const RESPONSE_BUDGET: usize = 16 << 20;
/// About what librdkafka allocates for each record.
const RECORD_OVERHEAD: usize = 512;
const CODEC_MASK: u8 = 0b111;
/// In every format, a batch starts with an offset, and has the format's number at this position.
const FORMAT_POSITION: usize = 16;

/// Random, so that no producer can forge a placeholder.
static PLACEHOLDER_KEY: LazyLock<[u8; 16]> = LazyLock::new(rand::random);

// Each broker has a thread in librdkafka, with one fetch at a time.
thread_local! {
    static RESPONSE_BYTES: Cell<usize> = const { Cell::new(0) };
    /// librdkafka asks for the length of a raw Snappy block first, and then for its contents.
    static SNAPPY_BLOCK: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    /// That of the batch which librdkafka is reading. It does not tell its decompressors.
    static FORMAT: Cell<Format> = const { Cell::new(Format::Current) };
}

#[derive(Clone, Copy)]
enum Format {
    /// From before Kafka 0.11.
    Legacy {
        last_offset: i64,
    },
    Current,
}

#[derive(Clone, Copy)]
enum Codec {
    Gzip,
    Lz4,
    /// Before Kafka 0.10, the checksum of the frame's header also covered its magic number.
    FaultyLz4,
    Zstd,
    Snappy,
    /// Snappy blocks, each after its length.
    SnappyJava,
}

#[derive(Clone, Copy)]
enum Unreadable {
    TooLarge,
    Corrupt,
}

impl Format {
    fn of(header: [u8; FORMAT_POSITION + 1]) -> Self {
        match header.first_chunk::<8>() {
            Some(offset) if header[FORMAT_POSITION] <= 1 => Self::Legacy {
                last_offset: i64::from_be_bytes(*offset),
            },
            _ => Self::Current,
        }
    }
}

impl<E: std::error::Error> From<E> for Unreadable {
    fn from(_: E) -> Self {
        Self::Corrupt
    }
}

impl Unreadable {
    const fn reason(self) -> &'static str {
        match self {
            Self::TooLarge => "its whole batch was skipped: too large once decompressed",
            Self::Corrupt => "its whole batch was skipped: it cannot be decompressed",
        }
    }

    fn placeholder(self, format: Format) -> Vec<u8> {
        match format {
            Format::Legacy { last_offset } => self.legacy_message(last_offset),
            Format::Current => self.record(),
        }
    }

    /// In format 0, whose absolute offset librdkafka also keeps in a batch of format 1. It goes on
    /// after a legacy batch's last message, so only the last offset takes it past the batch.
    fn legacy_message(self, last_offset: i64) -> Vec<u8> {
        // The format and the attributes.
        let mut body = vec![0_u8; 2];
        for field in [PLACEHOLDER_KEY.as_slice(), &[self as u8]] {
            body.extend_from_slice(&(field.len() as u32).to_be_bytes());
            body.extend_from_slice(field);
        }
        let mut crc = flate2::Crc::new();
        crc.update(&body);
        let checksum = crc.sum().to_be_bytes();
        let length = (checksum.len() + body.len()) as u32;
        let mut message = last_offset.to_be_bytes().to_vec();
        message.extend_from_slice(&length.to_be_bytes());
        message.extend_from_slice(&checksum);
        message.extend_from_slice(&body);
        message
    }

    /// Lengths are zigzag varints, which for small numbers means one byte of twice the value.
    fn record(self) -> Vec<u8> {
        // The length, the attributes, and the deltas of the timestamp and the offset.
        let mut record = vec![0; 4];
        for field in [PLACEHOLDER_KEY.as_slice(), &[self as u8]] {
            record.push(2 * field.len() as u8);
            record.extend_from_slice(field);
        }
        let header_count = 0;
        record.push(header_count);
        record[0] = 2 * (record.len() - 1) as u8;
        record
    }
}

/// The reason, if the record is a placeholder.
pub(super) fn unreadable_batch(record: &BorrowedMessage<'_>) -> Option<&'static str> {
    if record.key()? != *PLACEHOLDER_KEY {
        None
    } else if record.payload()? == [Unreadable::TooLarge as u8] {
        Some(Unreadable::TooLarge.reason())
    } else {
        Some(Unreadable::Corrupt.reason())
    }
}

impl Codec {
    fn decode(self, mut input: &[u8], output: &mut Vec<u8>) -> Result<(), Unreadable> {
        match self {
            Self::Gzip => read(flate2::bufread::MultiGzDecoder::new(input), output)?,
            Self::Lz4 => read(lz4_flex::frame::FrameDecoder::new(input), output)?,
            Self::FaultyLz4 => {
                let frame = repair_lz4_frame(input).ok_or(Unreadable::Corrupt)?;
                Self::Lz4.decode(&frame, output)?;
            }
            Self::Zstd => read(zstd::Decoder::with_buffer(input)?, output)?,
            Self::Snappy => {
                let start = output.len();
                let length = snap::raw::decompress_len(input)?;
                if length > MAX_BATCH_BYTES - start {
                    return Err(Unreadable::TooLarge);
                }
                output.resize(start + length, 0);
                snap::raw::Decoder::new().decompress(input, &mut output[start..])?;
            }
            Self::SnappyJava => {
                while let Some((length, rest)) = input.split_first_chunk() {
                    let length = u32::from_be_bytes(*length) as usize;
                    let (block, rest) = rest.split_at_checked(length).ok_or(Unreadable::Corrupt)?;
                    Self::Snappy.decode(block, output)?;
                    input = rest;
                }
            }
        }
        if output.len() > MAX_BATCH_BYTES {
            return Err(Unreadable::TooLarge);
        }
        Ok(())
    }

    /// Returns the batch's records or a placeholder, or `None` if the budget is used up.
    ///
    /// # Safety
    /// `input` must point to `length` bytes.
    unsafe fn records(self, input: *const u8, length: usize) -> Option<Vec<u8>> {
        let used = RESPONSE_BYTES.get();
        if used >= RESPONSE_BUDGET {
            return None;
        }
        // SAFETY: The caller guarantees it.
        let input = unsafe { slice::from_raw_parts(input, length) };
        let mut records = Vec::new();
        let count = self
            .decode(input, &mut records)
            .and_then(|()| count_records(&records));
        RESPONSE_BYTES.set(used + records.len() + count.unwrap_or(1) * RECORD_OVERHEAD);
        let Err(error) = count else {
            return Some(records);
        };
        // A source that starts inside the batch does not get the placeholder.
        tracing::warn!(reason = error.reason(), "cannot read a Kafka record");
        Some(error.placeholder(FORMAT.get()))
    }

    /// Like `records`, but returns a buffer for librdkafka to free, or null.
    ///
    /// # Safety
    /// `input` must point to `length` bytes, and `output_length` must be writable.
    unsafe fn buffer(self, input: *const u8, length: usize, output_length: *mut usize) -> *mut u8 {
        // SAFETY: The caller vouches for its pointers, and the new buffer has room for the copy.
        unsafe {
            let Some(records) = self.records(input, length) else {
                return ptr::null_mut();
            };
            let buffer = libc::malloc(records.len().max(1)).cast::<u8>();
            if !buffer.is_null() {
                buffer.copy_from_nonoverlapping(records.as_ptr(), records.len());
                output_length.write(records.len());
            }
            buffer
        }
    }
}

fn read(decoder: impl Read, output: &mut Vec<u8>) -> io::Result<()> {
    let mut decoder = decoder.take(MAX_BATCH_BYTES as u64 + 1);
    decoder.read_to_end(output).map(drop)
}

/// The header has a magic number, a descriptor, and one byte of the descriptor's hash.
fn repair_lz4_frame(frame: &[u8]) -> Option<Vec<u8>> {
    let (magic, rest) = frame.split_first_chunk::<4>()?;
    let flags = *rest.first()?;
    let has_content_size = (flags & 0b1000) != 0;
    let (descriptor, rest) = rest.split_at_checked(if has_content_size { 10 } else { 2 })?;
    let (_faulty_checksum, blocks) = rest.split_first()?;
    let checksum = (XxHash32::oneshot(0, descriptor) >> 8) as u8;
    Some([magic.as_slice(), descriptor, &[checksum], blocks].concat())
}

fn count_records(mut records: &[u8]) -> Result<usize, Unreadable> {
    // A record's length is never zero, whereas the high byte of a legacy message's offset is.
    let is_legacy = records.first() == Some(&0);
    for count in 0..=MAX_BATCH_RECORDS {
        if records.is_empty() {
            return Ok(count);
        }
        let rest = if is_legacy {
            skip_legacy_message(records)
        } else {
            skip_record(records)
        };
        records = rest.ok_or(Unreadable::Corrupt)?;
    }
    Err(Unreadable::TooLarge)
}

/// A record starts with its length, as a zigzag varint of at most five bytes.
fn skip_record(records: &[u8]) -> Option<&[u8]> {
    let last = records.iter().take(5).position(|byte| *byte < 0x80)?;
    let (varint, rest) = records.split_at(last + 1);
    let mut zigzag = 0;
    for byte in varint.iter().rev() {
        zigzag = (zigzag << 7) | usize::from(byte & 0x7f);
    }
    rest.get(zigzag / 2..)
}

/// Before Kafka 0.11, a message had an offset, a length, a CRC, its format and its attributes.
fn skip_legacy_message(messages: &[u8]) -> Option<&[u8]> {
    let (_offset, rest) = messages.split_first_chunk::<8>()?;
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let (message, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    let [_, _, _, _, format, attributes, ..] = *message else {
        return None;
    };
    // librdkafka would recurse into a nested batch.
    let is_plain = format <= 1 && (attributes & CODEC_MASK) == 0;
    is_plain.then_some(rest)
}

const fn status(buffer: *mut u8) -> c_int {
    if buffer.is_null() {
        Code::BadCompression as c_int
    } else {
        Code::NoError as c_int
    }
}

/// Sends a broker's next fetch request.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_rd_kafka_broker_fetch_toppars(broker: *mut c_void, now: i64) -> c_int {
    unsafe extern "C" {
        fn __real_rd_kafka_broker_fetch_toppars(broker: *mut c_void, now: i64) -> c_int;
    }
    RESPONSE_BYTES.set(0);
    // SAFETY: This is the call that librdkafka has made.
    unsafe { __real_rd_kafka_broker_fetch_toppars(broker, now) }
}

/// A consumer calls this only to look at the format of the batch or legacy message that it reads
/// next. Returns `length`, or 0 if the slice is too short.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_rd_slice_peek(
    bytes: *const c_void,
    position: usize,
    output: *mut u8,
    length: usize,
) -> usize {
    unsafe extern "C" {
        fn __real_rd_slice_peek(
            bytes: *const c_void,
            position: usize,
            output: *mut u8,
            length: usize,
        ) -> usize;
    }
    if let Some(start) = position.checked_sub(FORMAT_POSITION) {
        let mut header = [0_u8; FORMAT_POSITION + 1];
        let size = header.len();
        // SAFETY: The function checks the slice's bounds, and writes at most `size` bytes.
        let copied = unsafe { __real_rd_slice_peek(bytes, start, header.as_mut_ptr(), size) };
        if copied == size {
            FORMAT.set(Format::of(header));
        }
    }
    // SAFETY: This is the call that librdkafka has made.
    unsafe { __real_rd_slice_peek(bytes, position, output, length) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_rd_gz_decompress(
    input: *const u8,
    length: c_int,
    output_length: *mut u64,
) -> *mut u8 {
    let mut written = 0;
    // SAFETY: librdkafka passes a batch, and a place for the result.
    unsafe {
        let buffer = Codec::Gzip.buffer(input, length as usize, &mut written);
        output_length.write(written as u64);
        buffer
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_rd_kafka_lz4_decompress(
    _broker: *mut c_void,
    has_proper_checksum: c_int,
    _offset: i64,
    input: *const u8,
    length: usize,
    output: *mut *mut u8,
    output_length: *mut usize,
) -> c_int {
    let codec = if has_proper_checksum == 0 {
        Codec::FaultyLz4
    } else {
        Codec::Lz4
    };
    // SAFETY: librdkafka passes a batch, and places for the result.
    unsafe {
        output.write(codec.buffer(input, length, output_length));
        status(*output)
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_rd_kafka_zstd_decompress(
    _broker: *mut c_void,
    input: *const u8,
    length: usize,
    output: *mut *mut u8,
    output_length: *mut usize,
) -> c_int {
    // SAFETY: librdkafka passes a batch, and places for the result.
    unsafe {
        output.write(Codec::Zstd.buffer(input, length, output_length));
        status(*output)
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_rd_kafka_snappy_java_uncompress(
    input: *const u8,
    length: usize,
    output_length: *mut usize,
    error: *mut c_char,
    _error_capacity: usize,
) -> *mut u8 {
    // SAFETY: librdkafka passes a batch, and places for the result and for an error's text.
    unsafe {
        error.write(0);
        Codec::SnappyJava.buffer(input, length, output_length)
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_rd_kafka_snappy_uncompressed_length(
    input: *const u8,
    length: usize,
    output_length: *mut usize,
) -> bool {
    // SAFETY: librdkafka passes a batch, and a place for the result.
    unsafe {
        let Some(records) = Codec::Snappy.records(input, length) else {
            return false;
        };
        output_length.write(records.len());
        SNAPPY_BLOCK.set(records);
    }
    true
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_rd_kafka_snappy_uncompress(
    _input: *const u8,
    _length: usize,
    output: *mut u8,
) -> c_int {
    let records = SNAPPY_BLOCK.take();
    // SAFETY: librdkafka has allocated the length that this thread's previous call returned.
    unsafe { output.copy_from_nonoverlapping(records.as_ptr(), records.len()) };
    0
}

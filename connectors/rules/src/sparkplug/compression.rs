//! Compressed payloads, as Eclipse Tahu writes them: an *envelope* with a fixed `uuid`, whose `body`
//! is the real payload in the zlib or gzip format.
//!
//! The envelope may name the format in a metric, but the first bytes of the body show it too.

use std::borrow::Cow;

use miniz_oxide::inflate::TINFLStatus;
use miniz_oxide::inflate::core::inflate_flags::{
    TINFL_FLAG_PARSE_ZLIB_HEADER, TINFL_FLAG_STOP_ON_BLOCK_BOUNDARY,
    TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF,
};
use miniz_oxide::inflate::core::{DecompressorOxide, decompress};

use super::schema::{BODY_FIELD, UUID_FIELD};
use crate::budget::Budget;
use crate::error::{EvalError, EvalResult};
use crate::protobuf::{Reader, WireValue};
use crate::value::Value;

const UUID: &[u8] = b"SPBV1.0_COMPRESSED";
/// The work of building a block's Huffman tables. An empty block takes only ten bits, so a limit on
/// the output alone would not bound the time.
const BLOCK_COST: usize = 4 * 1024;
const MIN_OUTPUT_BYTES: usize = 1024;

/// The magic number and the compression method (RFC 1952).
const GZIP_START: [u8; 3] = [0x1f, 0x8b, 8];
const GZIP_HEADER_CRC: u8 = 1 << 1;
const GZIP_EXTRA: u8 = 1 << 2;
const GZIP_NAME: u8 = 1 << 3;
const GZIP_COMMENT: u8 = 1 << 4;

/// The compressed form of a payload.
#[derive(Clone, Copy)]
pub struct Envelope<'a> {
    body: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// `None` if the payload is not compressed, or is malformed.
    pub fn parse(payload: &'a [u8]) -> Option<Self> {
        let mut is_compressed = false;
        let mut body = None;
        let mut reader = Reader::new(payload);
        while let Some(field) = reader.field().ok()? {
            match field {
                (UUID_FIELD, WireValue::Bytes(uuid)) => is_compressed = uuid == UUID,
                (BODY_FIELD, WireValue::Bytes(bytes)) => body = Some(bytes),
                _ => {}
            }
        }
        let body = body.filter(|_| is_compressed)?;
        Some(Self { body })
    }

    /// Decompresses the payload with a budget of its own, and also returns how much it has used.
    pub fn open(self) -> (Result<Vec<u8>, EvalError>, usize) {
        let budget = Budget::for_batch(&Value::Bytes(Cow::Borrowed(self.body)));
        let payload = self.open_within(&budget);
        (payload, budget.spent())
    }

    pub(super) const fn compressed_bytes(self) -> usize {
        self.body.len()
    }

    pub(super) fn open_within(self, budget: &Budget) -> EvalResult<Vec<u8>> {
        budget.note_compression();
        budget.charge(self.body.len())?;
        let payload = match self.body.strip_prefix(&GZIP_START) {
            Some(rest) => gunzip(rest, budget)?,
            None => inflate(self.body, TINFL_FLAG_PARSE_ZLIB_HEADER, budget)?,
        };
        if Envelope::parse(&payload).is_some() {
            return Err(EvalError::new("the payload is compressed twice"));
        }
        Ok(payload)
    }
}

/// `input` is one gzip member, after [`GZIP_START`].
fn gunzip(input: &[u8], budget: &Budget) -> EvalResult<Vec<u8>> {
    let rest = skip_gzip_header(input).ok_or_else(malformed)?;
    let (blocks, trailer) = rest.split_last_chunk::<8>().ok_or_else(malformed)?;
    let payload = inflate(blocks, 0, budget)?;
    let checksum = crc32fast::hash(&payload).to_le_bytes();
    let length = (payload.len() as u32).to_le_bytes();
    if trailer[..4] != checksum || trailer[4..] != length {
        return Err(malformed());
    }
    Ok(payload)
}

fn skip_gzip_header(input: &[u8]) -> Option<&[u8]> {
    // A time, further flags and the operating system follow the flags.
    let (&[flags, ..], mut rest) = input.split_first_chunk::<7>()?;
    if flags & GZIP_EXTRA != 0 {
        let (length, extra) = rest.split_first_chunk::<2>()?;
        rest = extra.get(usize::from(u16::from_le_bytes(*length))..)?;
    }
    for text in [GZIP_NAME, GZIP_COMMENT] {
        if flags & text != 0 {
            let end = rest.iter().position(|byte| *byte == 0)?;
            rest = &rest[end + 1..];
        }
    }
    if flags & GZIP_HEADER_CRC != 0 {
        rest = rest.get(2..)?;
    }
    Some(rest)
}

/// Charges the budget before each block and each allocation.
fn inflate(mut input: &[u8], format: u32, budget: &Budget) -> EvalResult<Vec<u8>> {
    let flags =
        format | TINFL_FLAG_STOP_ON_BLOCK_BOUNDARY | TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF;
    budget.charge(BLOCK_COST + MIN_OUTPUT_BYTES)?;
    let mut state = DecompressorOxide::default();
    let mut output = vec![0; MIN_OUTPUT_BYTES];
    let mut length = 0;
    loop {
        let (status, read, written) = decompress(&mut state, input, &mut output, length, flags);
        input = input.get(read..).ok_or_else(malformed)?;
        length += written;
        match status {
            TINFLStatus::Done => break,
            TINFLStatus::BlockBoundary => budget.charge(BLOCK_COST)?,
            TINFLStatus::HasMoreOutput => {
                budget.charge(output.len())?;
                output.resize(2 * output.len(), 0);
            }
            _ => return Err(malformed()),
        }
    }
    output.truncate(length);
    Ok(output)
}

fn malformed() -> EvalError {
    EvalError::new("the compressed payload is not valid DEFLATE or GZIP")
}

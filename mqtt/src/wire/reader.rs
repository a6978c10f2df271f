//! A bounds-checked cursor that reads MQTT data types from a packet body without copying.

use std::num::NonZeroU16;

use super::error::{DecodeError, Malformed};
use super::frame::decode_variable_integer;
use crate::packet_id::PacketId;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    #[inline]
    pub(crate) fn u8(&mut self) -> Result<u8, Malformed> {
        let (byte, rest) = self.rest.split_first().ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(*byte)
    }

    #[inline]
    pub(crate) fn u16(&mut self) -> Result<u16, Malformed> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(u16::from_be_bytes(*bytes))
    }

    #[inline]
    pub(crate) fn u32(&mut self) -> Result<u32, Malformed> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(u32::from_be_bytes(*bytes))
    }

    #[inline]
    pub(crate) fn variable_integer(&mut self) -> Result<usize, Malformed> {
        let (value, len) = decode_variable_integer(self.rest)?.ok_or(Malformed::Truncated)?;
        self.rest = &self.rest[len..];
        Ok(value)
    }

    #[inline]
    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], Malformed> {
        let (head, rest) = self
            .rest
            .split_at_checked(len)
            .ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(head)
    }

    pub(crate) fn take_rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    /// Reads Binary Data: a two-byte length followed by that many bytes.
    #[inline]
    pub(crate) fn binary(&mut self) -> Result<&'a [u8], Malformed> {
        let len = self.u16()?;
        self.take(usize::from(len))
    }

    /// Reads a length-prefixed UTF-8 string, which must not contain U+0000.
    #[inline]
    pub(crate) fn string(&mut self) -> Result<&'a str, Malformed> {
        let bytes = self.binary()?;
        let string = str::from_utf8(bytes).map_err(|_| Malformed::Utf8)?;
        if any_byte(bytes, |byte| byte == 0) {
            Err(Malformed::Nul)
        } else {
            Ok(string)
        }
    }

    #[inline]
    pub(crate) fn packet_id(&mut self) -> Result<PacketId, Malformed> {
        PacketId::new(self.u16()?).ok_or(Malformed::PacketIdZero)
    }

    /// Reads a two-byte integer. Returns `Ok(None)` if it is zero.
    pub(crate) fn non_zero_u16(&mut self) -> Result<Option<NonZeroU16>, Malformed> {
        self.u16().map(NonZeroU16::new)
    }

    pub(crate) const fn expect_end(&self) -> Result<(), Malformed> {
        if self.is_empty() {
            Ok(())
        } else {
            Err(Malformed::TrailingBytes)
        }
    }
}

/// Whether any byte satisfies `predicate`. Deliberately does not short-circuit, so that the
/// compiler can vectorise the loop; valid input has to be scanned completely anyway.
#[inline]
pub(crate) fn any_byte(bytes: &[u8], predicate: impl Fn(u8) -> bool) -> bool {
    bytes
        .iter()
        .fold(false, |found, byte| found | predicate(*byte))
}

/// Iterates over a list of strings, each followed by a fixed-length suffix: the payload of a
/// SUBSCRIBE (one options byte) or UNSUBSCRIBE (no suffix). Stops at the first malformed entry.
#[derive(Clone, Debug)]
pub(crate) struct StringListIter<'a> {
    reader: Reader<'a>,
    suffix_len: usize,
}

impl<'a> StringListIter<'a> {
    pub(crate) fn new(bytes: &'a [u8], suffix_len: usize) -> Self {
        Self {
            reader: Reader::new(bytes),
            suffix_len,
        }
    }

    /// Checks that the list is not empty and is well-formed, and passes each suffix to `check`.
    pub(crate) fn validate(
        mut self,
        check: impl Fn(&[u8]) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        if self.reader.is_empty() {
            return Err(DecodeError::NoFilter);
        }
        while !self.reader.is_empty() {
            check(self.read_entry()?.1)?;
        }
        Ok(())
    }

    fn read_entry(&mut self) -> Result<(&'a str, &'a [u8]), Malformed> {
        Ok((self.reader.string()?, self.reader.take(self.suffix_len)?))
    }
}

impl<'a> Iterator for StringListIter<'a> {
    type Item = (&'a str, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        self.read_entry().ok()
    }
}

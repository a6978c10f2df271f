//! Writes and reads the fields of packed keys and values.

use std::ops::Deref;

/// With this size, the compiler moves a [`Writer`] without calling `memcpy`.
const INLINE_BYTES: usize = 96;

/// Builds a key or a value, on the stack unless it is long.
pub(crate) struct Writer {
    len: usize,
    /// Holds the bytes while they fit, and `spilled` holds them otherwise.
    inline: [u8; INLINE_BYTES],
    spilled: Vec<u8>,
}

/// Reads what a [`Writer`] has written. Each method returns `None` if the input is malformed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(&'a [u8]);

impl Writer {
    #[inline]
    pub(crate) fn concat(parts: &[&[u8]]) -> Self {
        let mut writer = Self::default();
        for part in parts {
            writer.raw(part);
        }
        writer
    }

    #[inline]
    pub(crate) fn byte(&mut self, byte: u8) {
        self.raw(&[byte]);
    }

    /// Up to eight booleans in one byte.
    pub(crate) fn flags<const N: usize>(&mut self, flags: [bool; N]) {
        const { assert!(N <= 8) };
        let mut byte = 0;
        for (bit, flag) in flags.into_iter().enumerate() {
            byte |= u8::from(flag) << bit;
        }
        self.byte(byte);
    }

    /// Unsigned LEB128.
    #[inline]
    pub(crate) fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.byte(value as u8 | 0x80);
            value >>= 7;
        }
        self.byte(value as u8);
    }

    /// Big-endian, so that keys sort by it.
    pub(crate) fn fixed(&mut self, value: u64) {
        self.raw(&value.to_be_bytes());
    }

    #[inline]
    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        let end = self.len + bytes.len();
        match self.inline.get_mut(self.len..end) {
            Some(spare) => spare.copy_from_slice(bytes),
            None => self.spill(bytes),
        }
        self.len = end;
    }

    #[cold]
    fn spill(&mut self, bytes: &[u8]) {
        if let Some(inline) = self.inline.get(..self.len) {
            self.spilled.clear();
            self.spilled.reserve(2 * INLINE_BYTES + bytes.len());
            self.spilled.extend_from_slice(inline);
        }
        self.spilled.extend_from_slice(bytes);
    }

    /// The length, followed by the bytes.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.varint(bytes.len() as u64);
        self.raw(bytes);
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        assert!(len <= self.len);
        if self.len > INLINE_BYTES {
            self.inline.copy_from_slice(&self.spilled[..INLINE_BYTES]);
            self.spilled.truncate(len);
        }
        self.len = len;
    }
}

impl Default for Writer {
    fn default() -> Self {
        Self {
            len: 0,
            inline: [0; INLINE_BYTES],
            spilled: Vec::new(),
        }
    }
}

impl Deref for Writer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.inline.get(..self.len).unwrap_or(&self.spilled)
    }
}

impl<'a> Reader<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(crate) const fn remaining(self) -> &'a [u8] {
        self.0
    }

    pub(crate) fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    pub(crate) fn flags<const N: usize>(&mut self) -> Option<[bool; N]> {
        let byte = self.byte()?;
        Some(std::array::from_fn(|bit| byte & (1 << bit) != 0))
    }

    #[inline]
    pub(crate) fn varint(&mut self) -> Option<u64> {
        let mut value = 0;
        let mut shift = 0;
        while shift < u64::BITS {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
            shift += 7;
        }
        None
    }

    /// A varint that must fit into `T`.
    #[inline]
    pub(crate) fn number<T: TryFrom<u64>>(&mut self) -> Option<T> {
        T::try_from(self.varint()?).ok()
    }

    pub(crate) fn fixed(&mut self) -> Option<u64> {
        self.array().map(u64::from_be_bytes)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.raw(N)?.try_into().ok()
    }

    pub(crate) fn raw(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = self.number()?;
        self.raw(len)
    }

    pub(crate) fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }

    /// Reads a field that was written only if `is_present`.
    pub(crate) fn optional<T>(
        &mut self,
        is_present: bool,
        read: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Option<Option<T>> {
        if is_present {
            read(self).map(Some)
        } else {
            Some(None)
        }
    }
}

/// Unwraps something that was decoded from a table. Tables hold only what this process has encoded,
/// or has checked while restoring a snapshot.
#[track_caller]
pub(crate) fn well_formed<T>(decoded: Option<T>) -> T {
    match decoded {
        Some(value) => value,
        None => panic!("a packed row is malformed"),
    }
}

pub(super) fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    let (a_words, _) = a.as_chunks::<8>();
    let (b_words, _) = b.as_chunks::<8>();
    let mut len = 0;
    for (a_word, b_word) in a_words.iter().zip(b_words) {
        let difference = u64::from_be_bytes(*a_word) ^ u64::from_be_bytes(*b_word);
        if difference != 0 {
            return len + difference.leading_zeros() as usize / 8;
        }
        len += 8;
    }
    let pairs = a[len..].iter().zip(&b[len..]);
    len + pairs.take_while(|(a, b)| a == b).count()
}

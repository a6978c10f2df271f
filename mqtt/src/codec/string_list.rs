//! Parses a list of MQTT strings, each followed by a fixed-length suffix. This is the payload
//! format of SUBSCRIBE (one options byte per filter) and UNSUBSCRIBE (no suffix).

use super::error::Malformed;
use super::reader::Reader;

/// Iterates over the `(string, suffix)` pairs of a list accepted by `validate`. Stops at the first
/// malformed entry.
#[derive(Clone, Debug)]
pub struct StringListIter<'a> {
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

/// Checks that `bytes` consists entirely of well-formed entries, and calls `check_entry` with each
/// string and its suffix.
pub(super) fn validate<E: From<Malformed>>(
    bytes: &[u8],
    suffix_len: usize,
    mut check_entry: impl FnMut(&str, &[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let mut entries = StringListIter::new(bytes, suffix_len);
    while !entries.reader.is_empty() {
        let (string, suffix) = entries.read_entry()?;
        check_entry(string, suffix)?;
    }
    Ok(())
}

//! Parser for the head of an HTTP/1.1 message (start line, header fields, empty line), used by the
//! WebSocket handshake.
//!
//! It is stricter than HTTP requires: constructs that parsers could interpret differently (a bare
//! line feed, a folded field, a space before the colon) are rejected.

use thiserror::Error;

/// An upgrade request needs about a tenth of this; the rest leaves space for cookies.
pub(super) const MAX_HEAD_BYTES: usize = 8 * 1024;

/// A complete head whose header fields are all well formed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Head<'a> {
    pub(super) start_line: &'a [u8],
    /// The header field lines, each ending in CRLF.
    fields: &'a [u8],
    /// Total length in bytes, including the empty line.
    pub(super) len: usize,
}

/// Why an HTTP message head is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum HeadError {
    #[error("HTTP head exceeds {MAX_HEAD_BYTES} bytes")]
    TooLong,
    #[error("invalid byte {byte:#04x} at offset {offset} of the HTTP head")]
    ControlCharacter { offset: usize, byte: u8 },
    #[error("bare carriage return or line feed at offset {offset}; lines must end with CRLF")]
    BrokenLineEnd { offset: usize },
    #[error("header field is folded over several lines, which HTTP no longer allows")]
    FoldedField,
    #[error("malformed header field; expected `name: value`")]
    MalformedField,
    #[error("missing header field {0}")]
    Missing(&'static str),
    #[error("duplicate header field {0}")]
    Duplicate(&'static str),
}

impl<'a> Head<'a> {
    /// Parses the head at the start of `input`, or returns `None` if it is incomplete. Invalid
    /// bytes are rejected immediately, so that other protocols such as TLS or plain MQTT fail
    /// without a timeout.
    pub(super) fn parse(input: &'a [u8]) -> Result<Option<Self>, HeadError> {
        let Some(len) = find_end(input)? else {
            return Ok(None);
        };
        let lines = &input[..len - b"\r\n".len()];
        let (start_line, fields) = split_line(lines).unwrap_or((lines, b""));
        for line in split_lines(fields) {
            split_field(line)?;
        }
        Ok(Some(Self {
            start_line,
            fields,
            len,
        }))
    }

    /// The values of all fields with this name, which is matched case-insensitively.
    pub(super) fn values(self, name: &'static str) -> impl Iterator<Item = &'a [u8]> {
        split_lines(self.fields)
            .filter_map(|line| split_field(line).ok())
            .filter(move |(field_name, _)| field_name.eq_ignore_ascii_case(name.as_bytes()))
            .map(|(_, value)| value)
    }

    /// The value of a field that may appear at most once.
    pub(super) fn optional(self, name: &'static str) -> Result<Option<&'a [u8]>, HeadError> {
        let mut values = self.values(name);
        let value = values.next();
        match values.next() {
            Some(_) => Err(HeadError::Duplicate(name)),
            None => Ok(value),
        }
    }

    /// The value of a field that must appear exactly once.
    pub(super) fn required(self, name: &'static str) -> Result<&'a [u8], HeadError> {
        self.optional(name)?.ok_or(HeadError::Missing(name))
    }

    /// The elements of a comma-separated list field, across all its occurrences.
    pub(super) fn elements(self, name: &'static str) -> impl Iterator<Item = &'a [u8]> {
        self.values(name)
            .flat_map(|value| value.split(|byte| *byte == b','))
            .map(trim)
    }

    /// Whether a list field contains `element`, ignoring case.
    pub(super) fn list_contains(self, name: &'static str, element: &str) -> bool {
        self.elements(name)
            .any(|candidate| candidate.eq_ignore_ascii_case(element.as_bytes()))
    }
}

/// Returns the offset just past the empty line, validating each byte before it.
fn find_end(input: &[u8]) -> Result<Option<usize>, HeadError> {
    let head = &input[..input.len().min(MAX_HEAD_BYTES)];
    let mut line_start = 0;
    let mut after_cr = false;
    for (offset, byte) in head.iter().copied().enumerate() {
        match (byte, after_cr) {
            // A line that holds only CRLF is the empty line.
            (b'\n', true) if line_start + 1 == offset => return Ok(Some(offset + 1)),
            (b'\n', true) => line_start = offset + 1,
            (b'\n', false) => return Err(HeadError::BrokenLineEnd { offset }),
            (_, true) => return Err(HeadError::BrokenLineEnd { offset: offset - 1 }),
            (b'\r' | b'\t' | b' '..=b'~' | 0x80.., false) => {}
            (_, false) => return Err(HeadError::ControlCharacter { offset, byte }),
        }
        after_cr = byte == b'\r';
    }
    if head.len() == MAX_HEAD_BYTES {
        return Err(HeadError::TooLong);
    }
    Ok(None)
}

fn split_lines(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (line, tail) = split_line(rest)?;
        rest = tail;
        Some(line)
    })
}

/// Returns the first line without its CRLF, and the remaining bytes.
fn split_line(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = text.windows(2).position(|pair| pair == b"\r\n")?;
    Some((&text[..end], &text[end + 2..]))
}

fn split_field(line: &[u8]) -> Result<(&[u8], &[u8]), HeadError> {
    if line.starts_with(b" ") || line.starts_with(b"\t") {
        return Err(HeadError::FoldedField);
    }
    let colon = line.iter().position(|byte| *byte == b':');
    let (name, value) = line.split_at(colon.ok_or(HeadError::MalformedField)?);
    if !is_token(name) {
        return Err(HeadError::MalformedField);
    }
    Ok((name, trim(&value[1..])))
}

/// Whether `text` matches HTTP's `token` grammar.
pub(super) fn is_token(text: &[u8]) -> bool {
    let is_token_char =
        |byte: &u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(byte);
    !text.is_empty() && text.iter().all(is_token_char)
}

fn trim(text: &[u8]) -> &[u8] {
    text.trim_ascii()
}

#[cfg(test)]
#[path = "http_head_tests.rs"]
mod tests;

//! Keeps a device's line from swallowing the next line of its batch, in a format that is not known.
//!
//! A line is *open* if a reader of CSV or of line protocol could take the line break after it for
//! data. It may just be text with a stray quote, so it is not refused: it ends its request.

use std::cell::LazyCell;
use std::collections::HashSet;
use std::ptr;

use super::influxdb;
use crate::contract::{Delivery, Encoded, Outcome, Postponement, encode_some};

/// A field of CSV may start after any of these.
const DELIMITERS: &[u8] = b",;|\t \r\n";

/// Puts the first open line last. Postpones the other open ones, and whatever follows an open line
/// of the same publisher. A batch that has only JSON objects is for a target that reads JSON.
pub(super) fn encode_lines<'a>(
    batch: &[&'a Delivery<'a>],
    encode: impl Fn(&Delivery<'_>) -> Result<Vec<u8>, Outcome>,
) -> Vec<Encoded<'a, Vec<u8>>> {
    let is_json = LazyCell::new(|| {
        let mut lines = batch.iter().filter_map(|delivery| encode(delivery).ok());
        lines.all(|line| line.starts_with(b"{"))
    });
    let mut ended = HashSet::new();
    let mut last = None;
    let encode_line = |delivery: &'a Delivery<'a>| -> Result<Option<Vec<u8>>, Outcome> {
        let publisher = delivery.message.publisher();
        if ended.contains(&publisher) {
            delivery.postpone(Postponement::EndsRequest);
            return Ok(None);
        }
        let line = encode(delivery)?;
        if is_open(&line) && !*is_json {
            ended.insert(publisher);
            if last.is_some() {
                delivery.postpone(Postponement::EndsRequest);
                return Ok(None);
            }
            last = Some(delivery);
        }
        Ok(Some(line))
    };
    let mut lines = encode_some(batch, encode_line, Vec::len);
    if let Some(last) = last
        && let Some(index) = lines.iter().position(|(each, _)| ptr::eq(*each, last))
    {
        lines[index..].rotate_left(1);
    }
    lines
}

fn is_open(line: &[u8]) -> bool {
    if line.ends_with(b"\\") {
        return true;
    }
    if !line.contains(&b'"') {
        return false;
    }
    let is_open_csv =
        |escape| has_unpaired_quote(line, escape) || ends_in_quoted_field(line, escape);
    is_open_csv(None) || is_open_csv(Some(b'\\')) || ends_in_string_field(line)
}

/// Some readers, such as PostgreSQL's, honour a quote anywhere.
fn has_unpaired_quote(line: &[u8], escape: Option<u8>) -> bool {
    let mut is_open = false;
    let mut is_escaped = false;
    for &byte in line {
        if byte == b'"' && !is_escaped {
            is_open = !is_open;
        }
        is_escaped = Some(byte) == escape && !is_escaped;
    }
    is_open
}

/// Most readers honour a quote only at the start of a field. This tries all delimiters at once:
/// each variable says whether any reader can be in that state.
fn ends_in_quoted_field(line: &[u8], escape: Option<u8>) -> bool {
    let mut at_field_start = true;
    let mut in_quotes = false;
    // The field has ended, unless this quote is doubled.
    let mut after_quote = false;
    let mut after_escape = false;
    for &byte in line {
        let is_quote = byte == b'"';
        let is_escape = Some(byte) == escape;
        let opens = is_quote && (at_field_start || after_quote);
        let continues = after_escape || (in_quotes && !is_quote && !is_escape);
        after_quote = in_quotes && is_quote;
        after_escape = in_quotes && is_escape;
        in_quotes = opens || continues;
        at_field_start = DELIMITERS.contains(&byte);
    }
    in_quotes
}

/// JSON such as `{"a":"b c=d"}` looks open to InfluxDB. But without a string field it is no valid
/// point, so its request fails and is split.
fn ends_in_string_field(line: &[u8]) -> bool {
    if !influxdb::ends_open(line) {
        return false;
    }
    !line.starts_with(b"{") || line.windows(2).any(|pair| pair == b"=\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_is_open_if_any_dialect_would_read_on() {
        for line in [
            r#"1,"a"#,
            r#"a 12" pipe"#,
            r#"12" pipe,"a"#,
            r#"12" pipe;"a"""#,
            r#"1,"a\""#,
            r#"{"a":"b,"}"#,
            r#"m,t=" s="a"#,
            r#"{"m":"a s="}"#,
            r#"#" a=b""#,
            r"m f=1\",
        ] {
            assert!(is_open(line.as_bytes()), "{line}");
        }
    }

    #[test]
    fn ordinary_lines_share_a_request() {
        for line in [
            "it's 21.5",
            r#"1,"a, ""b""","",c"#,
            r#"m,t=a f=1,s="x, \"y\" z" 7"#,
            r#"{"a": "b", "c": ["d", ""], "e": "\"f\""}"#,
            r#"{"log":"login failed user=bob"}"#,
            r#"192.0.2.1 - "GET / HTTP/1.1" 200 "-""#,
        ] {
            assert!(!is_open(line.as_bytes()), "{line}");
        }
    }
}

//! Sanitises untrusted text for display in a terminal.

use quorate_admin::api::{Payload, PayloadEncoding};

/// Number of characters of a payload to show in a table or a trace.
const PREVIEW_CHARS: usize = 80;

/// Whether `ch` is a control character, or a Unicode bidirectional control, which makes a terminal
/// reorder the rest of the line.
fn is_control(ch: char) -> bool {
    ch.is_control() || matches!(ch, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces control characters with spaces and collapses whitespace. Names and messages come from
/// other nodes and must not be able to inject terminal escape sequences.
pub(crate) fn one_line(text: &str) -> String {
    let clean: String = text
        .chars()
        .map(|ch| if is_control(ch) { ' ' } else { ch })
        .collect();
    clean.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Escapes invalid UTF-8, and all control characters except line feeds and tabs.
pub(crate) fn escape_controls(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for ch in chunk.valid().chars() {
            if is_control(ch) && !matches!(ch, '\n' | '\t') {
                text.extend(ch.escape_default());
            } else {
                text.push(ch);
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Returns the beginning of a text payload on one line, or the size of a binary one.
pub(crate) fn preview(payload: &Payload) -> String {
    if payload.encoding == PayloadEncoding::Base64 {
        return format!("({} bytes of binary data)", payload.size);
    }
    let start: String = payload.data.chars().take(PREVIEW_CHARS).collect();
    let is_cut = payload.truncated || start.len() < payload.data.len();
    format!("{}{}", one_line(&start), if is_cut { "…" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_control_characters_and_newlines() {
        assert_eq!(one_line("a\n  b\r\n"), "a b");
        assert_eq!(one_line("a\u{202e}b"), "a b");
        assert_eq!(one_line("\u{1b}[2Jcore1@h\u{7}"), "[2Jcore1@h");
    }

    #[test]
    fn escapes_control_sequences_and_invalid_bytes() {
        let escaped = escape_controls(b"\x1b[2J\xc2\x9b\xff\r\xc3\xa9\n");
        assert_eq!(escaped, "\\u{1b}[2J\\u{9b}\\xff\\ré\n");
    }
}

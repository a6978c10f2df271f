//! Sanitises untrusted text for display in a terminal.

use quorate_admin::api::{Payload, PayloadEncoding};

/// Number of characters of a payload to show in a table or a trace.
const PREVIEW_CHARS: usize = 80;

/// Whether `ch` is a control character, or a Unicode bidirectional control, which makes a terminal
/// reorder the rest of the line.
fn is_control(ch: char) -> bool {
    ch.is_control() || matches!(ch, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Whether a terminal may show `ch` as nothing or as a space, although it is not one. The ranges
/// are Unicode's default ignorable code points, and the blank Braille pattern.
fn is_invisible(ch: char) -> bool {
    let is_ignorable = matches!(
        u32::from(ch),
        0xad | 0x34f | 0x61c | 0x115f..=0x1160 | 0x17b4..=0x17b5 | 0x180b..=0x180f
            | 0x200b..=0x200f | 0x2060..=0x206f | 0x2800 | 0x3164 | 0xfe00..=0xfe0f | 0xfeff
            | 0xffa0 | 0xfff0..=0xfffb | 0x1_bca0..=0x1_bca3 | 0x1_d173..=0x1_d17a
            | 0xe_0000..=0xe_0fff
    );
    is_ignorable || is_control(ch) || (ch.is_whitespace() && ch != ' ')
}

/// Formats a name that a client has chosen, such as its ID or a topic. One that could pass for
/// another because of its whitespace or invisible characters is quoted for a shell.
pub(crate) fn display_name(name: &str) -> String {
    let looks_quoted = name.starts_with("$'");
    if looks_quoted || name.contains(is_invisible) || one_line(name) != name {
        return quote_with_escapes(name);
    }
    name.to_owned()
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

/// Escapes the backquotes in text that a client has chosen. In an alarm, a diagnosis or an error,
/// they would mark a suggested command. A name within a command needs `shell_word` instead.
pub(crate) fn escape_backquotes(text: &str) -> String {
    text.replace('`', "\\u{60}")
}

/// Returns the beginning of a text payload on one line, or the size of a binary one.
pub(crate) fn preview(payload: &Payload) -> String {
    if payload.encoding == PayloadEncoding::Base64 && payload.decoded.is_none() {
        return format!("({} bytes of binary data)", payload.size);
    }
    let text = payload.decoded.as_ref().unwrap_or(&payload.data);
    let start: String = text.chars().take(PREVIEW_CHARS).collect();
    let is_cut = payload.truncated || start.len() < text.len();
    format!("{}{}", one_line(&start), if is_cut { "…" } else { "" })
}

/// Formats a duration in its largest useful unit, such as `90s` or `3h`.
pub(crate) fn rough_duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        7_200..172_800 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Quotes `text` for a shell. It uses `$'..'` escapes where needed, so that `one_line` does not
/// change the result, and so that it can stand between backquotes.
pub(crate) fn shell_quote(text: &str) -> String {
    let is_special = |ch: char| matches!(ch, '`' | '\\') || is_invisible(ch);
    let is_visible = |ch: char| ch == ' ' || ch.is_ascii_graphic() || ch.is_alphanumeric();
    if text.chars().all(is_visible) && !text.contains(is_special) && !text.contains("  ") {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    quote_with_escapes(text)
}

fn quote_with_escapes(text: &str) -> String {
    let bytes = text.bytes().map(|byte| match byte {
        b'\'' | b'\\' | b'`' | 0..=b' ' | 0x7f.. => format!("\\x{byte:02x}"),
        _ => char::from(byte).to_string(),
    });
    format!("$'{}'", bytes.collect::<String>())
}

/// Like `shell_quote`, but leaves `text` as it is if a shell would.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.:/@".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        return text.to_owned();
    }
    shell_quote(text)
}

/// The commands that act on one tenant.
const SCOPED_COMMANDS: [&str; 21] = [
    "acl", "api-key", "apply", "ban", "client", "delayed", "export", "operator", "pub", "queue",
    "retained", "route", "schema", "search", "session", "sink", "source", "stream", "sub", "trace",
    "user",
];

/// Adds `--tenant` to each `quorate` command in `text` that takes it and lacks it.
pub(crate) fn with_tenant_flag(text: &str, tenant: &str) -> String {
    let flag = format!("quorate --tenant {} ", shell_word(tenant));
    let spans = text.split('`').map(|span| {
        // Only the first can start a command. A later one may be part of a name.
        let Some((before, command)) = span.split_once("quorate ") else {
            return span.to_owned();
        };
        let group = command.split(' ').next().unwrap_or_default();
        // A quoted name may contain anything.
        let unquoted = command.split('\'').next().unwrap_or_default();
        if !SCOPED_COMMANDS.contains(&group) || unquoted.contains(" --tenant ") {
            return span.to_owned();
        }
        [before, &flag, command].concat()
    });
    Vec::from_iter(spans).join("`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_commands_stay_in_their_tenant() {
        let text = "`quorate user list`, `quorate cluster status`, `quorate ban list --tenant b`";
        let expected = text.replacen("quorate", "quorate --tenant a", 1);
        assert_eq!(with_tenant_flag(text, "a"), expected);
    }

    #[test]
    fn quoted_name_does_not_pass_for_the_tenant_flag() {
        let text = "`quorate session drop 'x --tenant b'`";
        let expected = text.replacen("quorate", "quorate --tenant a", 1);
        assert_eq!(with_tenant_flag(text, "a"), expected);
    }

    #[test]
    fn quoted_word_survives_the_shell_and_one_line() {
        for (text, expected) in [
            ("client:a-1", "client:a-1"),
            ("", "''"),
            ("$(a); b", "'$(a); b'"),
            ("it's", r"'it'\''s'"),
            ("a  b", r"$'a\x20\x20b'"),
            ("`a'\n\u{202e}", r"$'\x60a\x27\x0a\xe2\x80\xae'"),
        ] {
            assert_eq!(one_line(&shell_word(text)), expected);
        }
    }

    #[test]
    fn name_is_quoted_only_if_it_could_pass_for_another() {
        for (name, expected) in [
            ("hall 1/°C", "hall 1/°C"),
            ("", ""),
            ("a\t", r"$'a\x09'"),
            ("a ", r"$'a\x20'"),
            ("a  b", r"$'a\x20\x20b'"),
            ("a\u{3164}", r"$'a\xe3\x85\xa4'"),
            (r"$'a\x09'", r"$'$\x27a\x5cx09\x27'"),
        ] {
            assert_eq!(one_line(&display_name(name)), expected);
        }
    }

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

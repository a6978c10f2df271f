//! Keeps a value from changing the structure of the text into which a template inserts it.

use data_encoding::BASE64;
use serde::de::IgnoredAny;

use crate::budget::Budget;
use crate::error::{EvalError, EvalResult};
use crate::value::Value;

/// Stands for each placeholder in a template's *outline*. It is valid JSON in and outside strings.
pub(crate) const STAND_IN: char = '1';
/// A text body that contains one of these is assumed to separate or enclose its fields with it.
const SEPARATORS: &[u8] = b" \t,;:|&=<>'\"";
/// Some servers decode these before they choose a route, so percent-encoding does not disarm them.
const PATH_SEPARATORS: &[u8] = b"/\\";

/// Where the result of a template goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Escape {
    /// The template's own text shows whether this is JSON, a form or other text.
    Body,
    /// Like `Body`, but as one of a batch of lines.
    Line,
    /// A path with an optional query.
    Url,
    /// The value of an HTTP header.
    Header,
    Topic,
    /// Values are inserted as they are.
    None,
}

/// How one placeholder inserts its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Raw,
    WholeLine,
    JsonValue,
    /// Like `JsonValue`, but a string that holds JSON is inserted as that JSON.
    JsonDocument,
    /// Between quotes that the template supplies.
    JsonString,
    /// Formats such as CSV and line protocol have no escapes in common, so a value with a line
    /// break or one of these bytes is refused.
    Field(Vec<u8>),
    /// In a URL's path. A value with one of these bytes is refused.
    Path(&'static [u8]),
    QueryValue,
    WholeHeader,
    HeaderPart,
    TopicLevel,
}

impl Escape {
    /// For the placeholder at `offset` of `outline`. `field` is its path, if that has one segment.
    pub(crate) fn encoding(self, outline: &str, offset: usize, field: Option<&str>) -> Encoding {
        let before = &outline[..offset];
        let is_alone = outline.len() == STAND_IN.len_utf8();
        match self {
            Self::None => Encoding::Raw,
            Self::Body if is_alone => Encoding::Raw,
            Self::Line if is_alone => Encoding::WholeLine,
            Self::Body | Self::Line => body_encoding(outline, before, field),
            Self::Url if before.contains('?') => Encoding::QueryValue,
            // Topic filters bound a topic's levels, but know only `/` as their separator.
            Self::Url if field == Some("topic") => Encoding::Path(b"\\"),
            Self::Url => Encoding::Path(PATH_SEPARATORS),
            Self::Header if is_alone => Encoding::WholeHeader,
            Self::Header => Encoding::HeaderPart,
            Self::Topic if field == Some("topic") => Encoding::Raw,
            Self::Topic => Encoding::TopicLevel,
        }
    }
}

fn body_encoding(outline: &str, before: &str, field: Option<&str>) -> Encoding {
    let before_quote = open_quote(before).map(|offset| &before[..offset]);
    let start = outline.trim_start();
    if start.starts_with('{') || (start.starts_with(['[', '"']) && is_json(start.as_bytes())) {
        return match before_quote {
            Some(_) => Encoding::JsonString,
            None if field == Some("payload") => Encoding::JsonDocument,
            None => Encoding::JsonValue,
        };
    }
    if is_form(outline) {
        return Encoding::QueryValue;
    }
    let is_markup = outline.contains('<');
    match before_quote {
        // A string field of line protocol. In its tags, before the first space, quotes mean nothing.
        Some(text) if text.ends_with('=') && text.contains(' ') && !is_markup => {
            Encoding::JsonString
        }
        // A quoted field of CSV.
        Some(text) if !is_markup && (text.is_empty() || text.ends_with([',', ';'])) => {
            Encoding::Field(b"\"\\".to_vec())
        }
        _ => Encoding::Field(separators(outline)),
    }
}

/// The offset of a quote that `text` does not close.
fn open_quote(text: &str) -> Option<usize> {
    let mut open = None;
    let mut bytes = text.bytes().enumerate();
    while let Some((offset, byte)) = bytes.next() {
        if byte == b'\\' {
            bytes.next();
        } else if byte == b'"' {
            open = open.xor(Some(offset));
        }
    }
    open
}

fn is_form(outline: &str) -> bool {
    let is_allowed = |byte: u8| is_unreserved(byte) || b"=&%+[]".contains(&byte);
    outline.bytes().all(is_allowed) && outline.split('&').all(|pair| pair.contains('='))
}

fn separators(outline: &str) -> Vec<u8> {
    let mut used = SEPARATORS.to_vec();
    used.retain(|byte| outline.as_bytes().contains(byte));
    if !used.is_empty() {
        // These would swallow the separator that follows the value.
        used.extend_from_slice(b"\"\\");
    }
    used
}

impl Encoding {
    /// Whether a value's quotes and backslashes are inserted as they are.
    pub(crate) fn keeps_quotes(&self) -> bool {
        match self {
            Self::Raw | Self::WholeLine => true,
            Self::Field(refused) => !refused.contains(&b'"'),
            _ => false,
        }
    }

    pub(crate) fn write(
        &self,
        value: &Value<'_>,
        budget: &Budget,
        out: &mut Vec<u8>,
    ) -> EvalResult<()> {
        let mut json = Vec::new();
        let plain = if let Some(bytes) = value.as_bytes() {
            bytes
        } else {
            budget.write_json(value, &mut json)?;
            &json
        };
        let start = out.len();
        match self {
            Self::Raw => out.extend_from_slice(plain),
            Self::WholeLine => write_line(plain, out)?,
            Self::JsonDocument if is_json(plain) => write_json_line(plain, out),
            Self::JsonDocument | Self::JsonValue => value.write_json(out),
            Self::JsonString => write_string_contents(plain, out),
            Self::Field(refused) => write_field(plain, refused, out)?,
            Self::Path(refused) => write_path(plain, refused, out)?,
            Self::QueryValue => percent_encode(plain, is_unreserved, out),
            Self::WholeHeader => write_header(plain, out),
            Self::HeaderPart => {
                let keeps = |byte| is_header_text(byte) && !b" ,;=&\"\\".contains(&byte);
                percent_encode(plain, keeps, out);
            }
            Self::TopicLevel => {
                let special: &[u8] = if start == 0 { b"/+#%$" } else { b"/+#%" };
                let keeps = |byte: u8| !byte.is_ascii_control() && !special.contains(&byte);
                percent_encode(plain, keeps, out);
            }
        }
        // Serializing has been charged already.
        let cost = plain.len().max(out.len() - start);
        budget.charge(cost - json.len())
    }
}

fn is_json(bytes: &[u8]) -> bool {
    str::from_utf8(bytes).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok())
}

fn is_line_break(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

fn is_header_text(byte: u8) -> bool {
    matches!(byte, b' '..=b'~') && byte != b'%'
}

/// Valid JSON has line breaks only between its tokens.
fn write_json_line(json: &[u8], out: &mut Vec<u8>) {
    out.extend(json.iter().filter(|byte| !is_line_break(**byte)));
}

fn write_line(mut line: &[u8], out: &mut Vec<u8>) -> EvalResult<()> {
    while let [rest @ .., b'\n' | b'\r'] = line {
        line = rest;
    }
    if line.iter().copied().any(is_line_break) && is_json(line) {
        write_json_line(line, out);
        return Ok(());
    }
    write_field(line, &[], out)
}

fn write_string_contents(bytes: &[u8], out: &mut Vec<u8>) {
    let Ok(text) = str::from_utf8(bytes) else {
        out.extend_from_slice(BASE64.encode(bytes).as_bytes());
        return;
    };
    let opening_quote = out.len();
    Value::from(text).write_json(out);
    out.pop();
    out.remove(opening_quote);
}

fn write_field(bytes: &[u8], refused: &[u8], out: &mut Vec<u8>) -> EvalResult<()> {
    let is_refused = |byte: &u8| is_line_break(*byte) || refused.contains(byte);
    if let Some(byte) = bytes.iter().copied().find(is_refused) {
        return Err(EvalError::new(format!(
            "the value contains {:?}, which could add a record or field; use ${{raw(...)}} to \
             allow that",
            char::from(byte)
        )));
    }
    out.extend_from_slice(bytes);
    Ok(())
}

/// HTTP strips the spaces around a header's value, which would make different values equal.
fn write_header(bytes: &[u8], out: &mut Vec<u8>) {
    let (leading, rest) = bytes.split_at(bytes.len() - bytes.trim_ascii_start().len());
    let (inner, trailing) = rest.split_at(rest.trim_ascii_end().len());
    percent_encode(leading, |_| false, out);
    percent_encode(inner, is_header_text, out);
    percent_encode(trailing, |_| false, out);
}

/// Servers resolve `..` even if it is percent-encoded, and some decode `%2F` before they do.
/// Servlet containers first strip what follows a `;`.
fn write_path(bytes: &[u8], refused: &[u8], out: &mut Vec<u8>) -> EvalResult<()> {
    let mut parts = bytes.split(|byte| PATH_SEPARATORS.contains(byte));
    let is_dot_segment = |part: &[u8]| {
        matches!(part, [b'.'] | [b'.', b'.']) || part.starts_with(b".;") || part.starts_with(b"..;")
    };
    if bytes.is_empty() || parts.any(is_dot_segment) {
        return Err(EvalError::new(
            "a value in a path cannot be empty, or have `.` or `..` as a segment",
        ));
    }
    if let Some(byte) = bytes.iter().copied().find(|byte| refused.contains(byte)) {
        return Err(EvalError::new(format!(
            "the value contains `{}`, which could select another route; put it in the query or a \
             header, or use ${{path(...)}} if the server does not decode it",
            char::from(byte)
        )));
    }
    percent_encode(bytes, is_unreserved, out);
    Ok(())
}

/// Unlike the `percent-encoding` crate, this can keep non-ASCII text, as topics do.
fn percent_encode(bytes: &[u8], keeps: impl Fn(u8) -> bool, out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    for &byte in bytes {
        if keeps(byte) {
            out.push(byte);
        } else {
            let high = DIGITS[usize::from(byte >> 4)];
            let low = DIGITS[usize::from(byte & 0xF)];
            out.extend_from_slice(&[b'%', high, low]);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::template::Template;

    /// All fields have the same value.
    fn render(escape: Escape, text: &str, value: impl AsRef<[u8]>) -> Option<String> {
        let fields = ["v", "payload", "topic"];
        let entries = fields.map(|name| (name.into(), Value::from_bytes(value.as_ref())));
        let template = Template::parse(text, &fields, escape).unwrap();
        let rendered = template.render(&[&Value::Object(entries.to_vec())]);
        Some(String::from_utf8(rendered.ok()?).unwrap())
    }

    #[test]
    fn values_are_escaped_for_their_place() {
        use Escape::{Body, Header, Line, Topic, Url};
        for (escape, text, value, expected) in [
            (Body, "${v}", "a\"\n", "a\"\n"),
            (Body, "[${v},${payload}]", "12", r#"["12",12]"#),
            (Body, "[${payload}]", "1,2", r#"["1,2"]"#),
            (Body, "[${payload}]", "{\n}", "[{}]"),
            (Body, r#"["${v.a}"]"#, r#"{"a":[""]}"#, r#"["[\"\"]"]"#),
            (Body, "[${raw(v)}]", "1,2", "[1,2]"),
            (Body, "a=${v}&b=2", "1&c= ", "a=1%26c%3D%20&b=2"),
            (Body, r#"m s="${v}""#, "\", \n", r#"m s="\", \n""#),
            (Body, "m,t=a f=${v}", "-1.5", "m,t=a f=-1.5"),
            (Body, r#"1,"${v}""#, "a, b", r#"1,"a, b""#),
            (Line, "${v}", "m f=1\r\n", "m f=1"),
            (Line, "${v}", "[1,\n2]", "[1,2]"),
            (Line, "${raw(v)}", "a\nb", "a\nb"),
            (Url, "/${topic}", "a/?#é", "/a%2F%3F%23%C3%A9"),
            (Url, "/${path(v)}", "/a/b;c", "/%2Fa%2Fb%3Bc"),
            (Url, "/?q=${v}", "../&", "/?q=..%2F%26"),
            (Header, "${v}", "a\r\nb: c", "a%0D%0Ab: c"),
            (Header, "${v}", "  a b ", "%20%20a b%20"),
            (Header, "${v}", " ", "%20"),
            (Header, "${v}", "\ta\t", "%09a%09"),
            (Header, "a=${v}", "1;b=2", "a=1%3Bb%3D2"),
            (Topic, "x/${topic}/${v}", "a/é", "x/a/é/a%2Fé"),
            (Topic, "${v}/${v}", "$+#%", "%24%2B%23%25/$%2B%23%25"),
            (Escape::None, r#"["${v}"]"#, "\"\n", "[\"\"\n\"]"),
        ] {
            assert_eq!(render(escape, text, value).unwrap(), expected, "{text}");
        }
        let binary = render(Body, r#"["${v}",${payload}]"#, b"\"\xFF\"");
        assert_eq!(binary.unwrap(), r#"["Iv8i","Iv8i"]"#);
    }

    #[test]
    fn values_that_cannot_be_escaped_are_refused() {
        for (escape, text, value) in [
            (Escape::Body, "m f=${v}", "1\nother"),
            (Escape::Body, "m f=${v}", "1,g=2"),
            (Escape::Body, "m f=${v}", "1 99"),
            (Escape::Body, "m,t=${v} f=1", "a\\"),
            (Escape::Body, r#"m,t="${v}" f=1"#, "a,u=b"),
            (Escape::Body, "${v},2", "a,b"),
            (Escape::Body, "${v},2", "\"a"),
            (Escape::Body, r#""${v}",2"#, r#"a","b"#),
            (Escape::Body, "<a>${v}</a>", "<b/>"),
            (Escape::Body, r#"<a b="${v}"/>"#, "\""),
            (Escape::Line, "${v}", "1\n2"),
            (Escape::Url, "/a/${v}", ".."),
            (Escape::Url, "/a/${v}", "../b"),
            (Escape::Url, "/a/${v}", "..;"),
            (Escape::Url, "/a/${topic}", "b/.;x/c"),
            (Escape::Url, "/a/${v}${v}", "."),
            (Escape::Url, "/a/${v}", ""),
        ] {
            assert_eq!(render(escape, text, value), None, "{text} {value:?}");
        }
    }

    #[test]
    fn value_in_a_path_has_no_separator_unless_the_template_allows_it() {
        for (text, value, expected) in [
            ("/d/${v}", "a/reset", None),
            ("/d/${v}", "a\\reset", None),
            ("/d/${v}", "a%2Freset", Some("/d/a%252Freset")),
            ("/d/${topic}", "a/b", Some("/d/a%2Fb")),
            ("/d/${topic}", "a/b\\reset", None),
            ("/d/${path(v)}", "a/b\\c", Some("/d/a%2Fb%5Cc")),
            ("/d/${path(v)}", "a/../b", None),
        ] {
            let rendered = render(Escape::Url, text, value);
            assert_eq!(rendered.as_deref(), expected, "{text} {value}");
        }
        for (escape, text) in [
            (Escape::Url, "/?q=${path(v)}"),
            (Escape::Body, "${path(v)}"),
        ] {
            assert!(Template::parse(text, &["v"], escape).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_string_survives_a_json_body(value in r#"["\\\n\x00,:{}a1é]{0,8}"#) {
            let body = render(Escape::Body, r#"{"a\"":"${v}","b":${v}}"#, &value).unwrap();
            let parsed: serde_json::Value = serde_json::from_str(&body).unwrap();
            assert_eq!(parsed, serde_json::json!({"a\"": value, "b": value}));
        }
    }
}

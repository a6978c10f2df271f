//! Tests of the HTTP head parser used by the WebSocket handshake.
//!
//! A head is the start line and header fields of a request or response, up to and including the
//! blank line. `Head::parse` returns `Ok(None)` while it needs more input.

use proptest::prelude::*;

use super::*;

const SAMPLE_HEAD: &[u8] =
    b"GET / HTTP/1.1\r\nHost: a\r\nX:  b\t \r\nx:\r\nList: a, B ,,c\r\nLIST: d\r\n\r\n";

fn parse_head(input: &[u8]) -> Head<'_> {
    Head::parse(input).unwrap().unwrap()
}

/// Builds a head of exactly `len` bytes, with the start line `S` and one padded field.
fn head_with_len(len: usize) -> Vec<u8> {
    let overhead = b"S\r\nA: \r\n\r\n".len();
    format!("S\r\nA: {}\r\n\r\n", "x".repeat(len - overhead)).into_bytes()
}

#[test]
fn parses_start_line_and_fields() {
    let input = [SAMPLE_HEAD, b"\x00\xffwhatever follows"].concat();
    let head = parse_head(&input);
    assert_eq!(head.len, SAMPLE_HEAD.len());
    assert_eq!(head.start_line, b"GET / HTTP/1.1");
    assert_eq!(head.required("host"), Ok(b"a".as_slice()));
    assert_eq!(head.optional("nothing"), Ok(None));
    assert_eq!(head.required("nothing"), Err(HeadError::Missing("nothing")));
    assert_eq!(head.optional("X"), Err(HeadError::Duplicate("X")));
    let values: Vec<&[u8]> = head.values("x").collect();
    assert_eq!(values, [b"b".as_slice(), b""]);
    let elements: Vec<&[u8]> = head.elements("list").collect();
    assert_eq!(elements, [b"a".as_slice(), b"B", b"", b"c", b"d"]);
    assert!(head.list_contains("list", "b") && head.list_contains("list", "D"));
    assert!(!head.list_contains("list", "a, B"));
}

#[test]
fn head_may_have_no_fields() {
    let head = parse_head(b"HTTP/1.1 200 OK\r\n\r\n");
    assert_eq!(head.start_line, b"HTTP/1.1 200 OK");
    assert_eq!(head.len, 19);
}

#[test]
fn partial_head_needs_more_input() {
    for end in 0..SAMPLE_HEAD.len() {
        assert_eq!(Head::parse(&SAMPLE_HEAD[..end]), Ok(None), "{end}");
    }
}

#[test]
fn size_limit_is_exact() {
    let longest = head_with_len(MAX_HEAD_BYTES);
    assert_eq!(parse_head(&longest).len, MAX_HEAD_BYTES);
    assert_eq!(
        parse_head(&[longest.as_slice(), b"more"].concat()).len,
        8_192
    );
    let too_long = head_with_len(MAX_HEAD_BYTES + 1);
    assert_eq!(Head::parse(&too_long[..MAX_HEAD_BYTES - 1]), Ok(None));
    assert_eq!(
        Head::parse(&too_long[..MAX_HEAD_BYTES]),
        Err(HeadError::TooLong)
    );
    assert_eq!(Head::parse(&too_long), Err(HeadError::TooLong));
}

/// The parser fails without waiting for the end of the head, which none of these inputs reaches.
#[test]
fn rejects_invalid_bytes_immediately() {
    let control = |offset, byte| HeadError::ControlCharacter { offset, byte };
    let cases: [(&[u8], HeadError); 8] = [
        (b"GET /\n", HeadError::BrokenLineEnd { offset: 5 }),
        (b"GET /\rHost", HeadError::BrokenLineEnd { offset: 5 }),
        (b"GET /\r\r", HeadError::BrokenLineEnd { offset: 5 }),
        (b"GET /\r\n\n", HeadError::BrokenLineEnd { offset: 7 }),
        (b"GET /\x00", control(5, 0)),
        (b"A: \x7f", control(3, 0x7f)),
        // The first bytes of a TLS handshake and of an MQTT CONNECT.
        (b"\x16\x03\x01", control(0, 0x16)),
        (b"\x10\x20\x00\x04MQTT", control(0, 0x10)),
    ];
    for (input, error) in cases {
        assert_eq!(Head::parse(input), Err(error), "{input:?}");
    }
}

#[test]
fn rejects_malformed_fields() {
    let cases: [(&str, HeadError); 7] = [
        (" folded", HeadError::FoldedField),
        ("\tfolded: more", HeadError::FoldedField),
        ("no colon", HeadError::MalformedField),
        (": no name", HeadError::MalformedField),
        ("Space : before", HeadError::MalformedField),
        ("In side: x", HeadError::MalformedField),
        ("Naïve: x", HeadError::MalformedField),
    ];
    for (field, error) in cases {
        let input = format!("GET / HTTP/1.1\r\nHost: a\r\n{field}\r\n\r\n");
        assert_eq!(Head::parse(input.as_bytes()), Err(error), "{field}");
    }
    // Non-ASCII bytes are tolerated in values, where old clients send them.
    let agent = "GET / HTTP/1.1\r\nUser-Agent: naïve:\t1\r\n\r\n";
    assert!(Head::parse(agent.as_bytes()).is_ok());
}

proptest! {
    #[test]
    fn further_input_never_changes_a_result(
        lines in proptest::collection::vec("(GET /|[A-Za-z]{0,3}:? ?[a-z\\x00\\t]{0,3})(\r\n|\r\n|\r\n|\n)", 0..6),
        suffix in proptest::collection::vec(any::<u8>(), 0..10),
    ) {
        let input = [lines.concat().as_bytes(), b"\r\n", &suffix].concat();
        let full_result = Head::parse(&input);
        for end in 0..input.len() {
            let prefix_result = Head::parse(&input[..end]);
            prop_assert!(prefix_result == Ok(None) || prefix_result == full_result);
        }
    }

    #[test]
    fn arbitrary_input_does_not_panic(input in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = Head::parse(&input);
        let text = [b"A\r\nB: ", input.as_slice(), b"\r\n\r\n"].concat();
        let _ = Head::parse(&text);
    }
}

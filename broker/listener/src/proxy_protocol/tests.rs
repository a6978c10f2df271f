//! Tests of PROXY protocol parsing, for the text (version 1) and binary (version 2) formats.

use crc32c::crc32c;
use proptest::prelude::*;

use super::ProxyError as E;
use super::binary::MAX_BODY_BYTES;
use super::*;

const V4_SOURCE: &str = "192.0.2.1:50123";
const V4_DESTINATION: &str = "198.51.100.2:1883";
/// The address block for the two addresses above.
const TCP4_ADDRESSES: [u8; 12] = [192, 0, 2, 1, 198, 51, 100, 2, 0xc3, 0xcb, 0x07, 0x5b];

/// Builds a version 2 header with the correct length field. `command` has the version in its high
/// nibble and the command in its low nibble: 0x20 is LOCAL and 0x21 is PROXY. `family` has the
/// address family in its high nibble (1 IPv4, 2 IPv6, 3 Unix) and the transport in its low nibble
/// (1 stream, 2 datagram). `body` starts with the address block, which has 12 bytes for IPv4, 36
/// for IPv6 and 216 for Unix sockets.
fn binary_header(command: u8, family: u8, body: &[u8]) -> Vec<u8> {
    let length = u16::try_from(body.len()).unwrap().to_be_bytes();
    [PROTOCOL_PREFIX, &[command, family], &length, body].concat()
}

/// Encodes a type-length-value (TLV) field, the format of the extensions to a version 2 header.
fn tlv(kind: u8, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(value.len()).unwrap().to_be_bytes();
    [&[kind], length.as_slice(), value].concat()
}

/// Builds a version 2 header for TCP over IPv4 with the given TLV fields.
fn with_fields(fields: &[&[u8]]) -> Vec<u8> {
    let body = [TCP4_ADDRESSES.as_slice(), &fields.concat()].concat();
    binary_header(0x21, 0x11, &body)
}

/// Builds the TLS field (type 0x20). In `client_flags`, bit value 1 means that the client used TLS,
/// and 2 or 4 that it presented a certificate. A `verify_result` of 0 means that the certificate
/// was verified. Nested field 0x22 is the certificate's common name.
fn tls_tlv(client_flags: u8, verify_result: u32, fields: &[&[u8]]) -> Vec<u8> {
    let mut value = vec![client_flags];
    value.extend(verify_result.to_be_bytes());
    value.extend(fields.concat());
    tlv(0x20, &value)
}

/// Computes the header's checksum and writes it at `offset`.
fn write_checksum(header: &mut [u8], offset: usize) {
    let checksum = crc32c(header).to_be_bytes();
    header[offset..offset + 4].copy_from_slice(&checksum);
}

/// Checks a valid header without TLS information. An empty string stands for no address.
#[track_caller]
fn assert_addresses(input: &[u8], source: &str, destination: &str) {
    let parse = |text: &str| (!text.is_empty()).then(|| text.parse::<SocketAddr>().unwrap());
    let header = parse_valid(input);
    let expected = (parse(source), parse(destination), None);
    let actual = (header.source, header.destination, header.tls);
    assert_eq!(actual, expected, "{}", input.escape_ascii());
}

/// Parses a valid header, checking that every prefix is incomplete and that trailing client data is
/// not consumed.
fn parse_valid(input: &[u8]) -> ProxyHeader {
    for end in 0..input.len() {
        assert_eq!(read(&input[..end]), Ok(None), "{end} of {input:02x?}");
    }
    // The start of an MQTT CONNECT, then a CRLF that must not be taken for the end of the header.
    let with_payload = [input, b"\x10\x0c\r\n"].concat();
    let header = read(&with_payload).unwrap().unwrap();
    assert_eq!(header.consumed, input.len());
    header
}

#[test]
fn parses_text_headers() {
    // A text header has at most 107 bytes, including CRLF.
    let longest = format!("PROXY UNKNOWN {}\r\n", "f".repeat(91));
    assert_eq!(longest.len(), 107);
    let v6 = "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff";
    let longest_v6 = format!("PROXY TCP6 {v6} {v6} 65535 65535\r\n");
    let v6_port = format!("[{v6}]:65535");
    let cases = [
        (
            "PROXY TCP4 192.0.2.1 198.51.100.2 50123 1883\r\n",
            "192.0.2.1:50123",
            "198.51.100.2:1883",
        ),
        (
            "PROXY TCP4 0.0.0.0 255.255.255.255 0 65535\r\n",
            "0.0.0.0:0",
            "255.255.255.255:65535",
        ),
        (
            "PROXY TCP6 2001:db8::1 ::1 1 2\r\n",
            "[2001:db8::1]:1",
            "[::1]:2",
        ),
        (longest_v6.as_str(), &v6_port, &v6_port),
        ("PROXY UNKNOWN\r\n", "", ""),
        ("PROXY UNKNOWN ::1 ::1 1 2\r\n", "", ""),
        (&longest, "", ""),
    ];
    for (line, source, destination) in cases {
        assert_addresses(line.as_bytes(), source, destination);
    }
    // The specification requires ignoring everything after `UNKNOWN`, even invalid text.
    assert!(read(b"PROXY UNKNOWN \xff\x00\r\n").unwrap().is_some());
}

#[test]
fn rejects_invalid_text_headers() {
    let cases = [
        ("PROXY TCP5 1.2.3.4 5.6.7.8 1 2", E::LineProtocol),
        ("PROXY tcp4 1.2.3.4 5.6.7.8 1 2", E::LineProtocol),
        ("PROXY UNKNOWNS", E::LineProtocol),
        ("PROXY ", E::LineProtocol),
        ("PROXY  TCP4 1.2.3.4 5.6.7.8 1 2", E::LineProtocol),
        ("PROXY TCP4", E::LineSyntax),
        ("PROXY TCP4\ré", E::LineSyntax),
        ("PROXY TCP4 1.2.3.4 5.6.7.8 1", E::LinePort),
        ("PROXY TCP4 1.2.3.4 5.6.7.8 1 2 3", E::LineSyntax),
        ("PROXY TCP4 1.2.3.4 5.6.7.8 1 2 ", E::LineSyntax),
        ("PROXY TCP4 1.2.3.4 5.6.7.8  2", E::LinePort),
        ("PROXY TCP4 1.2.3.4 ::1 1 2", E::LineAddress),
        ("PROXY TCP6 1.2.3.4 5.6.7.8 1 2", E::LineAddress),
        ("PROXY TCP4 1.2.3.04 5.6.7.8 1 2", E::LineAddress),
        ("PROXY TCP4 1.2.3 5.6.7.8 1 2", E::LineAddress),
        ("PROXY TCP6 ::1 fe80::1%eth0 1 2", E::LineAddress),
        ("PROXY TCP4 1.2.3.4 5.6.7.8 65536 2", E::LinePort),
        ("PROXY TCP4 1.2.3.4 5.6.7.8 +1 2", E::LinePort),
        ("PROXY TCP4 1.2.3.4 5.6.7.8 1 02", E::LinePort),
        ("PROXY TCP4 1.2.3.4 5.6.7.8 1 2\n", E::LinePort),
    ];
    for (line, error) in cases {
        let input = format!("{line}\r\n");
        assert_eq!(read(input.as_bytes()), Err(error), "{line}");
    }
    assert_eq!(read(b"PROXY TCP4 \xff\r\n"), Err(E::LineSyntax));
    let unterminated = format!("PROXY TCP4 {}", "1".repeat(200));
    assert_eq!(read(&unterminated.as_bytes()[..106]), Ok(None));
    assert_eq!(read(&unterminated.as_bytes()[..107]), Err(E::LineTooLong));
    // 108 bytes including CRLF, one more than the limit.
    let long = format!("PROXY UNKNOWN {}\r\n", "f".repeat(92));
    assert_eq!(read(long.as_bytes()), Err(E::LineTooLong));
}

#[test]
fn rejects_other_protocols_immediately() {
    let cases: [&[u8]; 8] = [
        b"\x10\x0c\x00\x04MQTT",
        // The start of a TLS handshake.
        b"\x16\x03\x01",
        b"GET / HTTP/1.1\r\n",
        b"PRI * HTTP/2",
        b"PROXY\r",
        b"proxy ",
        // These two differ from the version 2 signature only in their last byte.
        b"\r\n\r\n\r",
        b"\r\n\r\n\0\r\nQUIT\r",
    ];
    for input in cases {
        assert_eq!(read(input), Err(E::Missing), "{input:02x?}");
    }
}

#[test]
fn parses_binary_addresses() {
    let v6 = [
        [0x20, 1, 0xd, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1].as_slice(),
        &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1],
        &[0xff, 0xff, 0x22, 0xb3],
    ]
    .concat();
    let v6_source = "[2001:db8::1]:65535";
    let v6_destination = "[::1]:8883";
    let unix = [b'/'; 216];
    // The command, family and body, then the expected source and destination.
    let cases: [(u8, u8, &[u8], &str, &str); 14] = [
        (0x21, 0x11, &TCP4_ADDRESSES, V4_SOURCE, V4_DESTINATION),
        (0x21, 0x12, &TCP4_ADDRESSES, V4_SOURCE, V4_DESTINATION),
        (0x21, 0x21, &v6, v6_source, v6_destination),
        (0x21, 0x22, &v6, v6_source, v6_destination),
        (0x21, 0x31, &unix, "", ""),
        (0x21, 0x32, &unix, "", ""),
        (0x21, 0x00, b"", "", ""),
        (0x21, 0x00, b"whatever", "", ""),
        (0x21, 0x10, &TCP4_ADDRESSES, "", ""),
        (0x21, 0x01, &TCP4_ADDRESSES, "", ""),
        (0x20, 0x00, b"", "", ""),
        (0x20, 0x11, &TCP4_ADDRESSES, "", ""),
        // The family and body of a LOCAL header are ignored.
        (0x20, 0xff, b"whatever", "", ""),
        (0x20, 0x21, &[0x55; MAX_BODY_BYTES], "", ""),
    ];
    for (command, family, body, source, destination) in cases {
        assert_addresses(&binary_header(command, family, body), source, destination);
    }
}

#[test]
fn rejects_invalid_binary_headers() {
    let too_long = vec![0; MAX_BODY_BYTES + 1];
    let cases: [(u8, u8, &[u8], E); 14] = [
        (0x10, 0x00, b"", E::Version(1)),
        (0x11, 0x11, &TCP4_ADDRESSES, E::Version(1)),
        (0x31, 0x11, &TCP4_ADDRESSES, E::Version(3)),
        (0x22, 0x11, &TCP4_ADDRESSES, E::Command(2)),
        (0x2f, 0x11, &TCP4_ADDRESSES, E::Command(15)),
        (0x21, 0x41, &TCP4_ADDRESSES, E::Family(4)),
        (0x21, 0xf0, &TCP4_ADDRESSES, E::Family(15)),
        (0x21, 0x13, &TCP4_ADDRESSES, E::Transport(3)),
        (0x21, 0x0f, &TCP4_ADDRESSES, E::Transport(15)),
        (0x21, 0x11, &TCP4_ADDRESSES[..11], E::TruncatedAddresses),
        (0x21, 0x21, &[0; 35], E::TruncatedAddresses),
        (0x21, 0x31, &[0; 215], E::TruncatedAddresses),
        (0x21, 0x11, &too_long, E::TooLong(MAX_BODY_BYTES + 1)),
        (0x20, 0x00, &too_long, E::TooLong(MAX_BODY_BYTES + 1)),
    ];
    for (command, family, body, error) in cases {
        let input = binary_header(command, family, body);
        assert_eq!(read(&input), Err(error));
    }
    // An excessive length is rejected before the body arrives.
    let without_body = [PROTOCOL_PREFIX, &[0x21, 0x11, 0xff, 0xff]].concat();
    assert_eq!(read(&without_body), Err(E::TooLong(0xffff)));
}

#[test]
fn unknown_tlvs_are_skipped() {
    // The parser ignores padding (no-op), ALPN and application-specific fields.
    let noop = tlv(0x04, &[0; 300]);
    let alpn = tlv(0x01, b"mqtt");
    let custom = tlv(0xe0, b"");
    let input = with_fields(&[&noop, &alpn, &custom, &alpn]);
    assert_addresses(&input, V4_SOURCE, V4_DESTINATION);
}

#[test]
fn truncated_tlvs_are_rejected() {
    for truncated in [
        b"\x01".as_slice(),
        b"\x01\x00",
        b"\x01\x00\x01",
        b"\xe0\x00\x02x",
        b"\x01\x00\x01xx",
    ] {
        assert_eq!(read(&with_fields(&[truncated])), Err(E::TruncatedTlv));
        let nested = tls_tlv(1, 0, &[truncated]);
        assert_eq!(read(&with_fields(&[&nested])), Err(E::TruncatedTlv));
    }
}

#[test]
fn parses_tls_tlv() {
    let name = tlv(0x22, "sensor-é".as_bytes());
    let version = tlv(0x21, b"TLSv1.3");
    let proxy_tls = |ssl, verified, name: Option<&str>| ProxyTls {
        ssl,
        verified_client_certificate: verified,
        common_name: name.map(str::to_owned),
    };
    let named = || proxy_tls(true, true, Some("sensor-é"));
    let unverified = || proxy_tls(true, false, None);
    let cases = [
        (tls_tlv(1, 1, &[&version]), unverified()),
        (tls_tlv(1, 0, &[]), unverified()),
        (tls_tlv(3, 0, &[&version, &name]), named()),
        (tls_tlv(5, 0, &[&name]), named()),
        (tls_tlv(7, 0, &[]), proxy_tls(true, true, None)),
        (
            tls_tlv(7, 0, &[&tlv(0x22, b"")]),
            proxy_tls(true, true, None),
        ),
        // The name in an unverified certificate is dropped.
        (tls_tlv(3, 1, &[&name]), unverified()),
        // All four bytes of `verify_result` count, not just the lowest.
        (tls_tlv(3, 0x0100_0000, &[&name]), unverified()),
        (tls_tlv(1, 0, &[&name]), unverified()),
        (tls_tlv(0, 0, &[]), proxy_tls(false, false, None)),
        (tls_tlv(2, 0, &[&name]), proxy_tls(false, false, None)),
    ];
    for (field, expected) in cases {
        assert_eq!(parse_valid(&with_fields(&[&field])).tls, Some(expected));
    }
    let unix = [[0; 216].as_slice(), &tls_tlv(3, 0, &[&name])].concat();
    let header = parse_valid(&binary_header(0x21, 0x31, &unix));
    assert_eq!(header.tls, Some(named()));
}

#[test]
fn rejects_invalid_tls_tlvs() {
    let name = tlv(0x22, b"a");
    let cases = [
        (tlv(0x20, &[1, 0, 0, 0]), E::TruncatedTls),
        (tlv(0x20, b""), E::TruncatedTls),
        (tls_tlv(3, 0, &[&tlv(0x22, b"\xff")]), E::CommonName),
        (
            tls_tlv(3, 0, &[&tlv(0x22, b"admin\0.example")]),
            E::CommonName,
        ),
        (tls_tlv(3, 0, &[&name, &name]), E::DuplicateTlv(0x22)),
        (
            [tls_tlv(1, 0, &[]), tls_tlv(3, 0, &[&name])].concat(),
            E::DuplicateTlv(0x20),
        ),
    ];
    for (field, error) in cases {
        assert_eq!(read(&with_fields(&[&field])), Err(error));
    }
}

#[test]
fn checksum_is_verified_when_present() {
    // Field 0x03 is the CRC32C checksum, and 0x04 is padding.
    let checksum = tlv(0x03, &[0; 4]);
    let noop = tlv(0x04, b"");
    for fields in [
        [checksum.as_slice(), b"", b""],
        [&checksum, &noop, &noop],
        [&noop, &checksum, &noop],
    ] {
        let mut input = with_fields(&fields);
        let preceding_bytes = if fields[0] == noop { noop.len() } else { 0 };
        // Skip the 16-byte fixed header, the addresses, any earlier field, and the checksum field's
        // own type and length.
        let offset = 16 + TCP4_ADDRESSES.len() + preceding_bytes + 3;
        write_checksum(&mut input, offset);
        assert_addresses(&input, V4_SOURCE, V4_DESTINATION);
        // Corrupt a byte in each address, in a port and in the checksum itself.
        for corrupt_at in [16, 20, 27, offset, offset + 3] {
            let mut input = input.clone();
            input[corrupt_at] ^= 1;
            let error = read(&input).unwrap_err();
            assert!(matches!(error, E::Checksum { .. }), "{error}");
        }
    }
    let short = tlv(0x03, &[0; 3]);
    let duplicated = with_fields(&[&checksum, &checksum]);
    assert_eq!(read(&with_fields(&[&short])), Err(E::ChecksumLength));
    assert_eq!(read(&duplicated), Err(E::DuplicateTlv(0x03)));
}

/// Version 2 headers with a correct signature and length, and an arbitrary body.
fn any_binary_header() -> impl Strategy<Value = Vec<u8>> {
    let command = prop_oneof![8 => Just(0x21), 1 => any::<u8>()];
    let family = prop_oneof![
        8 => prop::sample::select(vec![0x00, 0x11, 0x21, 0x31]),
        1 => any::<u8>(),
    ];
    let fields = proptest::collection::vec(
        (
            prop::sample::select(vec![0x03, 0x04, 0x20, 0x22]),
            proptest::collection::vec(any::<u8>(), 0..8),
        ),
        0..4,
    );
    let tail = proptest::collection::vec(any::<u8>(), 0..6);
    (command, family, any::<bool>(), fields, tail).prop_map(
        |(command, family, has_addresses, fields, tail)| {
            // The size of the address block for IPv4, IPv6 and Unix sockets.
            let length = match family {
                0x11 => 12,
                0x21 => 36,
                0x31 => 216,
                _ => 0,
            };
            // The filler value 7 is arbitrary; 3 bytes are too few for any address block.
            let mut body = vec![7; if has_addresses { length } else { 3 }];
            for (kind, value) in fields {
                body.extend(tlv(kind, &value));
            }
            body.extend(tail);
            binary_header(command, family, &body)
        },
    )
}

proptest! {
    #[test]
    fn further_input_never_changes_a_result(
        input in prop_oneof![
            any_binary_header(),
            "PROXY (TCP4|TCP6|UNKNOWN)?( [0-9a-f:.]{0,12}){0,5}\r?\n".prop_map(String::into_bytes),
            proptest::collection::vec(any::<u8>(), 0..40),
        ],
        suffix in proptest::collection::vec(any::<u8>(), 0..120),
    ) {
        let input = [input, suffix].concat();
        let full_result = read(&input);
        for end in 0..input.len() {
            let prefix_result = read(&input[..end]);
            prop_assert!(prefix_result == Ok(None) || prefix_result == full_result, "{:?} {:?}", prefix_result, full_result);
        }
        if let Ok(Some(header)) = full_result {
            prop_assert!(header.consumed <= input.len());
            prop_assert_eq!(header.source.is_some(), header.destination.is_some());
        }
    }
}

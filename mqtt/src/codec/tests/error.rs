//! Tests of MQTT 5 reason codes: their conversion from bytes, their display text, and the code that
//! each decode error maps to.

use crate::codec::{DecodeError, Malformed};
use crate::reason::ReasonCode;

#[test]
fn decode_errors_map_to_standard_reason_codes() {
    let table = [
        (DecodeError::Malformed(Malformed::Truncated), 0x81),
        (DecodeError::MisplacedProperty { id: 1 }, 0x81),
        (DecodeError::DuplicateProperty { id: 1 }, 0x82),
        (DecodeError::PropertyValue { id: 1, value: 2 }, 0x82),
        (DecodeError::NoFilter, 0x82),
        (DecodeError::RequestedQoS, 0x82),
        (DecodeError::RetainHandling, 0x82),
        (DecodeError::ReasonCode { code: 3 }, 0x82),
        (DecodeError::NoAuthMethod, 0x82),
        (DecodeError::AuthInVersion3 { level: 4 }, 0x82),
        (DecodeError::NoTopic, 0x82),
        (DecodeError::NotConnect, 0x82),
        (DecodeError::UnknownVersion { level: 6 }, 0x84),
        (DecodeError::TopicName("it is empty"), 0x90),
        (DecodeError::TopicAliasZero, 0x94),
        (DecodeError::TooLarge { bytes: 2, limit: 1 }, 0x95),
    ];
    for (error, code) in table {
        assert_eq!(error.reason().byte(), code, "{error}");
    }
}

#[test]
fn from_byte_accepts_exactly_the_defined_codes() {
    let is_defined =
        |byte: u8| matches!(byte, 0x00..=0x02 | 0x04 | 0x10 | 0x11 | 0x18 | 0x19 | 0x80..=0xa2);
    for byte in 0..=255 {
        let code = ReasonCode::from_byte(byte);
        assert_eq!(code.is_some(), is_defined(byte), "{byte:02x}");
        if let Some(code) = code {
            assert_eq!(code.byte(), byte);
            assert_eq!(code.is_error(), byte >= 0x80);
        }
    }
}

#[test]
fn reason_code_descriptions_are_distinct() {
    let descriptions: std::collections::BTreeSet<_> = (0..=255)
        .filter_map(ReasonCode::from_byte)
        .map(|code| code.to_string())
        .collect();
    assert_eq!(descriptions.len(), 43);
}

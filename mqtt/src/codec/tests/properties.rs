//! Codec tests for MQTT 5 properties (Table 2-4 of the standard): which packets may carry each
//! property, how often, and with which values.

use super::{assert_accepted, assert_rejected, encode_varint, parse_hex};
use crate::codec::{DecodeError, Malformed};
use crate::version::Version::V5;

/// The name and template of everything that can carry properties; `$` marks where to insert them.
/// The second CONNECT has an Authentication Method (0x15), which Authentication Data requires.
const PACKET_TEMPLATES: [(&str, &str); 15] = [
    ("CONNECT", "10 ([MQTT] 05 02 0000 ($) [c])"),
    ("WILL", "10 ([MQTT] 05 06 0000 () [c] ($) [w] [])"),
    ("CONNACK", "20 (00 00 ($))"),
    ("PUBLISH", "30 ([a] ($) 'p')"),
    ("PUBACK", "40 (0001 00 ($))"),
    ("PUBREC", "50 (0001 00 ($))"),
    ("PUBREL", "62 (0001 00 ($))"),
    ("PUBCOMP", "70 (0001 00 ($))"),
    ("SUBSCRIBE", "82 (0001 ($) [a] 00)"),
    ("SUBACK", "90 (0001 ($) 00)"),
    ("UNSUBSCRIBE", "a2 (0001 ($) [a])"),
    ("UNSUBACK", "b0 (0001 ($) 00)"),
    ("DISCONNECT", "e0 (00 ($))"),
    ("AUTH", "f0 (18 (15 [m] $))"),
    ("CONNECT", "10 ([MQTT] 05 02 0000 (15 [m] $) [c])"),
];

/// For each property: its identifier, a valid value in hex notation, and the packets that allow it.
const PROPERTIES: [(u8, &str, &str); 27] = [
    (0x01, "01", "PUBLISH WILL"),       // Payload Format Indicator
    (0x02, "00000001", "PUBLISH WILL"), // Message Expiry Interval
    (0x03, "[t]", "PUBLISH WILL"),      // Content Type
    (0x08, "[r]", "PUBLISH WILL"),      // Response Topic
    (0x09, "0001 ff", "PUBLISH WILL"),  // Correlation Data
    (0x0b, "01", "PUBLISH SUBSCRIBE"),  // Subscription Identifier
    (0x11, "00000001", "CONNECT CONNACK DISCONNECT"), // Session Expiry Interval
    (0x12, "[i]", "CONNACK"),           // Assigned Client Identifier
    (0x13, "0001", "CONNACK"),          // Server Keep Alive
    (0x15, "[m]", "CONNECT CONNACK AUTH"), // Authentication Method
    (0x16, "0001 ff", "CONNECT CONNACK AUTH"), // Authentication Data
    (0x17, "01", "CONNECT"),            // Request Problem Information
    (0x18, "00000001", "WILL"),         // Will Delay Interval
    (0x19, "01", "CONNECT"),            // Request Response Information
    (0x1a, "[i]", "CONNACK"),           // Response Information
    (0x1c, "[s]", "CONNACK DISCONNECT"), // Server Reference
    (0x1f, "[why]", WITH_REASON_CODE),  // Reason String
    (0x21, "0001", "CONNECT CONNACK"),  // Receive Maximum
    (0x22, "0001", "CONNECT CONNACK"),  // Topic Alias Maximum
    (0x23, "0001", "PUBLISH"),          // Topic Alias
    (0x24, "01", "CONNACK"),            // Maximum QoS
    (0x25, "01", "CONNACK"),            // Retain Available
    (0x26, "[k] [v]", EVERY_PACKET),    // User Property
    (0x27, "00000001", "CONNECT CONNACK"), // Maximum Packet Size
    (0x28, "01", "CONNACK"),            // Wildcard Subscription Available
    (0x29, "01", "CONNACK"),            // Subscription Identifier Available
    (0x2a, "01", "CONNACK"),            // Shared Subscription Available
];
const WITH_REASON_CODE: &str =
    "CONNACK PUBACK PUBREC PUBREL PUBCOMP SUBACK UNSUBACK DISCONNECT AUTH";
const EVERY_PACKET: &str = "*";

fn is_allowed(id: u8, packet: &str) -> bool {
    let (.., allowed_in) = PROPERTIES.into_iter().find(|row| row.0 == id).unwrap();
    allowed_in == EVERY_PACKET || allowed_in.split(' ').any(|name| name == packet)
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The templates in which to test property `id`. Authentication Method (0x15) is removed from them
/// if it is the property under test. For Authentication Data (0x16), the CONNECT without a method
/// is skipped.
fn templates_for(id: u8) -> impl Iterator<Item = (&'static str, String)> {
    let remove_auth_method = |notation: &str| notation.replace("15 [m] $", "$");
    PACKET_TEMPLATES
        .into_iter()
        .filter_map(move |(name, notation)| {
            let has_auth_method = notation.contains("15 [m]");
            match (name, id) {
                ("CONNECT", 0x16) if !has_auth_method => None,
                (_, 0x15) => Some((name, remove_auth_method(notation))),
                _ => Some((name, notation.to_owned())),
            }
        })
}

fn allowed_templates(id: u8) -> impl Iterator<Item = (&'static str, String)> {
    templates_for(id).filter(move |(name, _)| is_allowed(id, name))
}

#[test]
fn property_is_accepted_only_in_allowed_packets() {
    for (id, value, _) in PROPERTIES {
        for (name, template) in templates_for(id) {
            let notation = template.replace('$', &format!("{id:02x} {value}"));
            if is_allowed(id, name) {
                assert_accepted(V5, &notation);
            } else {
                assert_rejected(V5, &notation, DecodeError::MisplacedProperty { id });
            }
        }
    }
}

#[test]
fn only_user_property_and_subscription_id_may_repeat() {
    for (id, value, _) in PROPERTIES {
        for (name, template) in allowed_templates(id) {
            // A repeat is a duplicate even with the same value and another property in between.
            let property = format!("{id:02x} {value}");
            let notation = template.replace('$', &format!("{property} 26 [k] [v] {property}"));
            // 0x26 is User Property and 0x0b is Subscription Identifier.
            if id == 0x26 || (id, name) == (0x0b, "PUBLISH") {
                assert_accepted(V5, &notation);
            } else {
                assert_rejected(V5, &notation, DecodeError::DuplicateProperty { id });
            }
        }
    }
}

#[test]
fn unknown_property_ids_are_rejected() {
    for id in 0..=255_u8 {
        if PROPERTIES.iter().any(|(known_id, ..)| *known_id == id) {
            continue;
        }
        let id_hex = to_hex(&encode_varint(id.into()));
        for (_, template) in PACKET_TEMPLATES {
            let notation = template.replace('$', &format!("{id_hex} 00000000"));
            assert_rejected(V5, &notation, Malformed::UnknownProperty);
        }
    }
    for (property, error) in [
        ("8102", Malformed::UnknownProperty),
        // Identifiers that could be mistaken for 0x26: 0x126, and a non-minimal encoding of 0x26.
        ("a602 [k] [v]", Malformed::UnknownProperty),
        ("a600 [k] [v]", Malformed::VariableInteger),
        ("ffffffff7f", Malformed::VariableInteger),
    ] {
        for (_, template) in PACKET_TEMPLATES {
            assert_rejected(V5, &template.replace('$', property), error);
        }
    }
}

#[test]
fn truncated_property_value_is_rejected() {
    for (id, value, _) in PROPERTIES {
        let value = parse_hex(value);
        for (_, template) in allowed_templates(id) {
            for end in 0..value.len() {
                let truncated = to_hex(&value[..end]);
                let notation = template.replace('$', &format!("{id:02x} {truncated}"));
                assert_rejected(V5, &notation, Malformed::Truncated);
            }
        }
    }
}

#[test]
fn out_of_range_property_values_are_rejected() {
    // The properties whose value must be 0 or 1.
    let boolean_ids = [0x01, 0x17, 0x19, 0x24, 0x25, 0x28, 0x29, 0x2a];
    let invalid_booleans = boolean_ids
        .iter()
        .flat_map(|id| [(*id, "02", 2), (*id, "ff", 255)]);
    // Subscription Identifier, Receive Maximum and Maximum Packet Size must not be zero.
    let invalid_zeros = [(0x0b, "00", 0), (0x21, "0000", 0), (0x27, "00000000", 0)];
    for (id, value_hex, value) in invalid_booleans.chain(invalid_zeros) {
        for (_, template) in allowed_templates(id) {
            let notation = template.replace('$', &format!("{id:02x} {value_hex}"));
            assert_rejected(V5, &notation, DecodeError::PropertyValue { id, value });
        }
    }
}

#[test]
fn property_length_is_validated() {
    for (_, template) in PACKET_TEMPLATES {
        for (length, error) in [
            ("ffff7f", Malformed::Truncated),
            ("8000", Malformed::VariableInteger),
            ("8080808001", Malformed::VariableInteger),
        ] {
            let notation = template
                .replace("($)", length)
                .replace("(15 [m] $)", length);
            assert_rejected(V5, &notation, error);
        }
        assert_accepted(V5, &template.replace('$', ""));
    }
}

//! Codec tests for the MQTT 5 AUTH packet.
//!
//! An AUTH is `f0 (reason-code (properties))`. The reason codes are `00` Success, `18` Continue
//! authentication and `19` Re-authenticate. The properties are `15` Authentication Method, `16`
//! Authentication Data, `1f` Reason String and `26` User Property.

use super::packets::{auth, full_diagnostics};
use super::{assert_rejected, assert_round_trip};
use crate::codec::{DecodeError, Malformed};
use crate::packet::{Auth, Packet};
use crate::reason::ReasonCode;
use crate::version::Version::V5;

#[test]
fn success_may_have_empty_body() {
    assert_round_trip(V5, "f0 00", &Packet::Auth(auth(ReasonCode::Success, None)));
}

#[test]
fn only_allowed_reason_codes_decode() {
    for code in 0..=255 {
        // `534352414d` is `SCRAM` in ASCII.
        let notation = format!("f0 0a {code:02x} 08 15 0005 534352414d");
        match code {
            0x00 | 0x18 | 0x19 => {
                let reason = ReasonCode::from_byte(code).unwrap();
                assert_round_trip(V5, &notation, &Packet::Auth(auth(reason, Some("SCRAM"))));
            }
            _ => assert_rejected(V5, &notation, DecodeError::ReasonCode { code }),
        }
    }
}

#[test]
fn all_properties_round_trip() {
    let auth = Auth {
        data: Some(&[0, 0xff]),
        diagnostics: full_diagnostics(),
        ..auth(ReasonCode::ContinueAuthentication, Some("SCRAM"))
    };
    let notation = "f0 (18 (15 [SCRAM] 16 0002 00ff 1f [why] 26 [k] [v]))";
    assert_round_trip(V5, notation, &Packet::Auth(auth));
}

#[test]
fn non_empty_auth_requires_method() {
    for code in ["00", "18", "19"] {
        let without_method = format!("f0 ({code} (16 0001 aa))");
        assert_rejected(V5, &without_method, DecodeError::NoAuthMethod);
        assert_rejected(V5, &format!("f0 ({code} ())"), DecodeError::NoAuthMethod);
        // Unlike a PUBACK, an AUTH with a reason code must also have a property length.
        assert_rejected(V5, &format!("f0 ({code})"), Malformed::Truncated);
    }
    assert_rejected(V5, "f0 (18 (15 [m]) 00)", Malformed::TrailingBytes);
    assert_rejected(V5, "f0 (18 (15 0001 00))", Malformed::Nul);
}

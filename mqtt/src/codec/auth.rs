//! Encoding and decoding of the AUTH packet (MQTT 5 only).

use super::acknowledgement::{read_diagnostics, read_reason, write_diagnostics};
use crate::packet::{Auth, Diagnostics};
use crate::reason::ReasonCode;
use crate::version::Version;
use crate::wire::error::DecodeError;
use crate::wire::property::{Property, PropertySet, id, write_present};
use crate::wire::reader::Reader;
use crate::wire::writer::write_length_prefixed;

const ALLOWED_PROPERTIES: PropertySet =
    PropertySet::new(&[id::AUTH_METHOD, id::AUTH_DATA, id::REASON_STRING]);

const ALLOWED_CODES: &[ReasonCode] = &[
    ReasonCode::Success,
    ReasonCode::ContinueAuthentication,
    ReasonCode::ReAuthenticate,
];

pub(super) fn decode<'a>(version: Version, body: &'a [u8]) -> Result<Auth<'a>, DecodeError> {
    if !version.is_v5() {
        let level = version.level();
        return Err(DecodeError::AuthInVersion3 { level });
    }
    let mut reader = Reader::new(body);
    let mut auth = Auth {
        reason: ReasonCode::Success,
        method: None,
        data: None,
        diagnostics: Diagnostics::default(),
    };
    // An empty body means Success without properties.
    if reader.is_empty() {
        return Ok(auth);
    }
    auth.reason = read_reason(&mut reader, ALLOWED_CODES)?;
    let visit = |property: Property<'a>| match property {
        Property::AuthMethod(method) => auth.method = Some(method),
        Property::AuthData(data) => auth.data = Some(data),
        _ => {}
    };
    auth.diagnostics = read_diagnostics(&mut reader, ALLOWED_PROPERTIES, visit)?;
    reader.expect_end()?;
    match auth.method {
        Some(_) => Ok(auth),
        None => Err(DecodeError::NoAuthMethod),
    }
}

pub(super) fn encode(auth: &Auth<'_>, out: &mut Vec<u8>) {
    let has_properties =
        auth.method.is_some() || auth.data.is_some() || auth.diagnostics != Diagnostics::default();
    if auth.reason == ReasonCode::Success && !has_properties {
        return;
    }
    out.push(auth.reason.byte());
    write_length_prefixed(out, |out| {
        let method = auth.method.map(Property::AuthMethod);
        write_present([method, auth.data.map(Property::AuthData)], out);
        write_diagnostics(&auth.diagnostics, out);
    });
}

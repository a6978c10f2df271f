//! Encoding and decoding of the AUTH packet (MQTT 5 only).

use super::acknowledgement::{read_reason, write_diagnostics};
use super::error::DecodeError;
use super::property::{Property, PropertyReader, PropertySet, id};
use super::reader::Reader;
use super::writer::write_length_prefixed;
use crate::packet::{Auth, Diagnostics};
use crate::reason::ReasonCode;
use crate::version::Version;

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
    let mut properties = PropertyReader::read(&mut reader, ALLOWED_PROPERTIES)?;
    while let Some(property) = properties.next()? {
        match property {
            Property::AuthMethod(method) => auth.method = Some(method),
            Property::AuthData(data) => auth.data = Some(data),
            Property::ReasonString(text) => auth.diagnostics.reason_string = Some(text),
            _ => {}
        }
    }
    auth.diagnostics.user_properties = properties.user_properties();
    reader.expect_end()?;
    match auth.method {
        Some(_) => Ok(auth),
        None => Err(DecodeError::NoAuthMethod),
    }
}

pub(super) fn encode(auth: &Auth<'_>, out: &mut Vec<u8>) {
    // Packet type 15 (AUTH), no flags.
    out.push(0xf0);
    let has_properties =
        auth.method.is_some() || auth.data.is_some() || auth.diagnostics != Diagnostics::default();
    let omit_body = auth.reason == ReasonCode::Success && !has_properties;
    write_length_prefixed(out, |out| {
        if omit_body {
            return;
        }
        out.push(auth.reason.byte());
        write_length_prefixed(out, |out| {
            if let Some(method) = auth.method {
                Property::AuthMethod(method).write(out);
            }
            if let Some(data) = auth.data {
                Property::AuthData(data).write(out);
            }
            write_diagnostics(&auth.diagnostics, out);
        });
    });
}

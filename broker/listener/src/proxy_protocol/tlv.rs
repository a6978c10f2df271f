//! Parser for the type-length-value (TLV) fields that end a PROXY protocol version 2 header. Each
//! field is `kind u8 | length u16 | value`.
//!
//! Unknown kinds are skipped. Duplicates of the fields used here are rejected, because parsers
//! could disagree on which one counts.

use std::ops::Range;

use ppp::v2::{Type, TypeLengthValues};

use super::{ProxyError, ProxyTls};

const KIND_AND_LENGTH_BYTES: usize = 3;

const CLIENT_USED_TLS: u8 = 0x01;
/// The client presented a certificate on this connection, or earlier in the same TLS session.
const CLIENT_PRESENTED_CERT: u8 = 0x02 | 0x04;

/// Returns the TLS information in `tlvs`, which must be the tail of `header`. Also verifies the
/// header's checksum, if it has one.
pub(super) fn read(header: &[u8], tlvs: &[u8]) -> Result<Option<ProxyTls>, ProxyError> {
    if let Some(value) = find_unique(tlvs, Type::CRC32C)? {
        let start = header.len() - tlvs.len() + value.start;
        verify_checksum(
            &header[..start],
            &tlvs[value.start..value.end],
            &tlvs[value.end..],
        )?;
    }
    find_unique(tlvs, Type::SSL)?
        .map(|value| parse_tls(&tlvs[value]))
        .transpose()
}

/// Verifies the checksum `value`, given the bytes of the header on either side of it.
fn verify_checksum(before: &[u8], value: &[u8], after: &[u8]) -> Result<(), ProxyError> {
    let found = u32::from_be_bytes(value.try_into().map_err(|_| ProxyError::ChecksumLength)?);
    // The checksum is computed with its own value set to zero.
    let computed = [before, [0; 4].as_slice(), after]
        .into_iter()
        .fold(0, crc32c::crc32c_append);
    if found != computed {
        return Err(ProxyError::Checksum { found, computed });
    }
    Ok(())
}

/// Parses `client flags u8 | verify result u32 | nested TLV fields`. A verify result of 0 means
/// that the proxy verified the client's certificate.
fn parse_tls(value: &[u8]) -> Result<ProxyTls, ProxyError> {
    let [client_flags, a, b, c, d, fields @ ..] = value else {
        return Err(ProxyError::TruncatedTls);
    };
    let verify_result = u32::from_be_bytes([*a, *b, *c, *d]);
    let ssl = client_flags & CLIENT_USED_TLS != 0;
    let has_certificate = client_flags & CLIENT_PRESENTED_CERT != 0;
    let verified = ssl && has_certificate && verify_result == 0;
    let name = find_unique(fields, Type::SSLCommonName)?
        .map(|value| parse_common_name(&fields[value]))
        .transpose()?;
    Ok(ProxyTls {
        ssl,
        verified_client_certificate: verified,
        // A client can put any name in a certificate that is not verified.
        common_name: name
            .filter(|name| verified && !name.is_empty())
            .map(str::to_owned),
    })
}

fn parse_common_name(value: &[u8]) -> Result<&str, ProxyError> {
    let name = std::str::from_utf8(value).map_err(|_| ProxyError::CommonName)?;
    if name.chars().any(char::is_control) {
        return Err(ProxyError::CommonName);
    }
    Ok(name)
}

/// Returns the position of the value of the single field of this kind. Scans the whole list to
/// detect truncated and duplicate fields.
fn find_unique(fields: &[u8], kind: Type) -> Result<Option<Range<usize>>, ProxyError> {
    let mut found = None;
    let mut end = 0;
    for field in TypeLengthValues::from(fields) {
        let field = field.map_err(|_| ProxyError::TruncatedTlv)?;
        let start = end + KIND_AND_LENGTH_BYTES;
        end = start + field.len();
        if field.kind == u8::from(kind) && found.replace(start..end).is_some() {
            return Err(ProxyError::DuplicateTlv(field.kind));
        }
    }
    Ok(found)
}

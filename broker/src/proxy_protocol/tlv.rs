//! Parser for the type-length-value (TLV) fields that end a PROXY protocol version 2 header. Each
//! field is `kind u8 | length u16 | value`.
//!
//! Unknown kinds are skipped. Duplicates of the fields used here are rejected, because parsers
//! could disagree on which one counts.

use super::crc32c::crc32c;
use super::{ProxyError, ProxyTls};

const KIND_CHECKSUM: u8 = 0x03;
const KIND_TLS: u8 = 0x20;
const KIND_TLS_COMMON_NAME: u8 = 0x22;
const CHECKSUM_BYTES: usize = 4;

const CLIENT_USED_TLS: u8 = 0x01;
/// The client presented a certificate on this connection, or earlier in the same TLS session.
const CLIENT_PRESENTED_CERT: u8 = 0x02 | 0x04;

#[derive(Debug, Clone, Copy)]
struct Field<'a> {
    kind: u8,
    value: &'a [u8],
    /// Number of bytes that follow this field in its list.
    trailing_bytes: usize,
}

/// Returns the TLS information in `tlvs`, which must be the tail of `header`. Also verifies the
/// header's checksum, if it has one.
pub(super) fn read(header: &[u8], tlvs: &[u8]) -> Result<Option<ProxyTls>, ProxyError> {
    if let Some(field) = find_unique(tlvs, KIND_CHECKSUM)? {
        verify_checksum(header, field)?;
    }
    find_unique(tlvs, KIND_TLS)?
        .map(|field| parse_tls(field.value))
        .transpose()
}

fn verify_checksum(header: &[u8], field: Field<'_>) -> Result<(), ProxyError> {
    let stored: [u8; CHECKSUM_BYTES] = field
        .value
        .try_into()
        .map_err(|_| ProxyError::ChecksumLength)?;
    // The checksum is computed with its own value set to zero.
    let end = header.len() - field.trailing_bytes;
    let before = &header[..end - CHECKSUM_BYTES];
    let zeros = [0; CHECKSUM_BYTES];
    let computed = crc32c(before.iter().chain(&zeros).chain(&header[end..]));
    let found = u32::from_be_bytes(stored);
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
    let name = find_unique(fields, KIND_TLS_COMMON_NAME)?
        .map(|field| parse_common_name(field.value))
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

/// Finds the single field of this kind. Scans the whole list to detect truncated and duplicate
/// fields.
fn find_unique(mut rest: &[u8], kind: u8) -> Result<Option<Field<'_>>, ProxyError> {
    let mut found = None;
    while !rest.is_empty() {
        let (field, tail) = split_field(rest).ok_or(ProxyError::TruncatedTlv)?;
        rest = tail;
        if field.kind == kind && found.replace(field).is_some() {
            return Err(ProxyError::DuplicateTlv(kind));
        }
    }
    Ok(found)
}

fn split_field(fields: &[u8]) -> Option<(Field<'_>, &[u8])> {
    let ([kind, high, low], rest) = fields.split_first_chunk()?;
    let length = usize::from(u16::from_be_bytes([*high, *low]));
    let (value, rest) = rest.split_at_checked(length)?;
    let field = Field {
        kind: *kind,
        value,
        trailing_bytes: rest.len(),
    };
    Some((field, rest))
}

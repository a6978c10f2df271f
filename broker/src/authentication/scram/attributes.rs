//! Validation of the comma-separated `letter=value` attributes in SCRAM client messages (RFC 5802).

use crate::authentication::method::Refusal;

pub(super) fn parse_utf8(bytes: &[u8]) -> Result<&str, Refusal> {
    str::from_utf8(bytes).map_err(|_| Refusal::Malformed("invalid UTF-8"))
}

/// A nonce may contain any printable ASCII except the comma, on which the caller has already split.
pub(super) fn check_nonce(nonce: &str) -> Result<(), Refusal> {
    let is_printable = nonce.bytes().all(|byte| matches!(byte, b'!'..=b'~'));
    match !nonce.is_empty() && is_printable {
        true => Ok(()),
        false => Err(Refusal::Malformed("nonce is empty or not printable")),
    }
}

/// Ignores well-formed optional extensions, and refuses mandatory ones (`m=`).
pub(super) fn check_extensions<'a>(
    mut extensions: impl Iterator<Item = &'a str>,
) -> Result<(), Refusal> {
    extensions.try_for_each(|extension| match extension.as_bytes() {
        [b'm', b'=', ..] => Err(Refusal::Unsupported("mandatory extension")),
        [b'a'..=b'z' | b'A'..=b'Z', b'=', _, ..] if !extension.contains('\0') => Ok(()),
        _ => Err(Refusal::Malformed("extension is not `letter=value`")),
    })
}

//! Parser for the binary PROXY protocol header (version 2).
//!
//! ```text
//! signature (12) | version(4) command(4) | family(4) transport(4) | length u16 | body
//! body: source address, destination address, source port, destination port, TLV fields
//! ```
//!
//! The signature is 12 bytes long, and the next four fields are 4 bits each. Integers are
//! big-endian. The TLV (type-length-value) fields are optional extensions.

use ppp::v2::{Addresses, Command, Header, ParseError, Protocol, Version};

use super::{ProxyError, ProxyHeader, tlv};

/// Real headers are a few hundred bytes long, mostly TLV fields.
pub(super) const MAX_BODY_BYTES: usize = 4 * 1024;
const FIXED_HEADER_BYTES: usize = 16;

/// Parses the header at the start of `input`, whose signature the caller has checked. Returns
/// `None` if more bytes are needed.
pub(super) fn read(input: &[u8]) -> Result<Option<ProxyHeader>, ProxyError> {
    let Some(&[.., version_and_command, _, high, low]) = input.first_chunk::<FIXED_HEADER_BYTES>()
    else {
        return Ok(None);
    };
    let length = usize::from(u16::from_be_bytes([high, low]));
    if length > MAX_BODY_BYTES {
        return Err(ProxyError::TooLong(length));
    }
    let consumed = FIXED_HEADER_BYTES + length;
    let empty_header = ProxyHeader::without_addresses(consumed);
    // A LOCAL header describes no client. The specification requires ignoring its family and
    // addresses, which `ppp` would validate.
    if version_and_command == (Version::Two | Command::Local) {
        return Ok((input.len() >= consumed).then_some(empty_header));
    }
    let parsed = match Header::try_from(input) {
        Ok(parsed) => parsed,
        Err(ParseError::Incomplete(_) | ParseError::Partial(..)) => return Ok(None),
        Err(ParseError::Prefix) => return Err(ProxyError::Missing),
        Err(ParseError::Version(bits)) => return Err(ProxyError::Version(bits >> 4)),
        Err(ParseError::Command(bits)) => return Err(ProxyError::Command(bits)),
        Err(ParseError::AddressFamily(bits)) => return Err(ProxyError::Family(bits >> 4)),
        Err(ParseError::Protocol(bits)) => return Err(ProxyError::Transport(bits)),
        Err(ParseError::InvalidAddresses(..)) => return Err(ProxyError::TruncatedAddresses),
        Err(ParseError::InvalidTLV(..) | ParseError::Leftovers(_)) => {
            return Err(ProxyError::TruncatedTlv);
        }
    };
    let mut header = match (parsed.protocol, parsed.addresses) {
        // The length of the addresses is unknown, so any TLV fields after them cannot be located.
        (Protocol::Unspecified, _) | (_, Addresses::Unspecified) => return Ok(Some(empty_header)),
        (_, Addresses::Unix(_)) => empty_header,
        (_, Addresses::IPv4(addresses)) => ProxyHeader::with_ipv4(consumed, addresses),
        (_, Addresses::IPv6(addresses)) => ProxyHeader::with_ipv6(consumed, addresses),
    };
    header.tls = tlv::read(parsed.as_bytes(), parsed.tlv_bytes())?;
    Ok(Some(header))
}

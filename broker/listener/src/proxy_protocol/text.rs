//! Parser for the text PROXY protocol header (version 1): a line such as `PROXY TCP4 192.0.2.1
//! 198.51.100.2 50123 1883`, ending in CRLF.

use ppp::v1::{Addresses, BinaryParseError, Header, ParseError};

use super::{ProxyError, ProxyHeader};

pub(super) const SIGNATURE: &[u8] = b"PROXY ";
/// The longest line that the protocol allows, including CRLF.
pub(super) const MAX_LINE_BYTES: usize = 107;
const LINE_END: &[u8] = b"\r\n";

/// Parses the header at the start of `input`. Returns `None` if more bytes are needed.
pub(super) fn read(input: &[u8]) -> Result<Option<ProxyHeader>, ProxyError> {
    let window = &input[..input.len().min(MAX_LINE_BYTES)];
    let Some(end) = window.windows(2).position(|pair| pair == LINE_END) else {
        if window.len() == MAX_LINE_BYTES {
            return Err(ProxyError::LineTooLong);
        }
        return Ok(None);
    };
    let consumed = end + LINE_END.len();
    let line = &window[..consumed];
    // The specification requires ignoring everything after `UNKNOWN`, which `ppp` would validate.
    if line.starts_with(b"PROXY UNKNOWN ") {
        return Ok(Some(ProxyHeader::without_addresses(consumed)));
    }
    let parsed = Header::try_from(line).map_err(line_error)?;
    // `ppp` accepts a sign before a port.
    if line.contains(&b'+') {
        return Err(ProxyError::LinePort);
    }
    Ok(Some(match parsed.addresses {
        Addresses::Unknown => ProxyHeader::without_addresses(consumed),
        Addresses::Tcp4(addresses) => ProxyHeader::with_ipv4(consumed, addresses),
        Addresses::Tcp6(addresses) => ProxyHeader::with_ipv6(consumed, addresses),
    }))
}

fn line_error(error: BinaryParseError) -> ProxyError {
    use ParseError as E;
    let BinaryParseError::Parse(error) = error else {
        return ProxyError::LineSyntax;
    };
    match error {
        E::InvalidProtocol => ProxyError::LineProtocol,
        E::InvalidSourceAddress(_) | E::InvalidDestinationAddress(_) => ProxyError::LineAddress,
        E::InvalidSourcePort(_) | E::InvalidDestinationPort(_) => ProxyError::LinePort,
        _ => ProxyError::LineSyntax,
    }
}

//! Parser for the text PROXY protocol header (version 1): a line such as `PROXY TCP4 192.0.2.1
//! 198.51.100.2 50123 1883`, ending in CRLF.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use super::{Addresses, ProxyError, ProxyHeader};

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
    let line = window[..end].strip_prefix(SIGNATURE);
    let header = match parse_line(line.ok_or(ProxyError::Missing)?)? {
        Some(addresses) => ProxyHeader::with_addresses(consumed, addresses),
        None => ProxyHeader::without_addresses(consumed),
    };
    Ok(Some(header))
}

/// Parses the text between the signature and CRLF. Returns `None` if it names no addresses.
fn parse_line(line: &[u8]) -> Result<Option<Addresses>, ProxyError> {
    // The specification requires ignoring everything after `UNKNOWN`.
    if line == b"UNKNOWN" || line.starts_with(b"UNKNOWN ") {
        return Ok(None);
    }
    let line = std::str::from_utf8(line).map_err(|_| ProxyError::LineSyntax)?;
    let (protocol, rest) = line.split_once(' ').unwrap_or((line, ""));
    match protocol {
        "TCP4" => parse_addresses::<Ipv4Addr>(rest).map(Some),
        "TCP6" => parse_addresses::<Ipv6Addr>(rest).map(Some),
        _ => Err(ProxyError::LineProtocol),
    }
}

fn parse_addresses<A: FromStr + Into<IpAddr>>(rest: &str) -> Result<Addresses, ProxyError> {
    let mut words = rest.split(' ');
    let mut next_word = || words.next().ok_or(ProxyError::LineSyntax);
    let addresses = [next_word()?, next_word()?];
    let ports = [next_word()?, next_word()?];
    if words.next().is_some() {
        return Err(ProxyError::LineSyntax);
    }
    let [source, destination] = addresses.map(|text| text.parse::<A>());
    let [source_port, destination_port] = ports.map(parse_port);
    match (source, destination) {
        (Ok(source), Ok(destination)) => Ok(Addresses::new(
            [source, destination],
            [source_port?, destination_port?],
        )),
        _ => Err(ProxyError::LineAddress),
    }
}

/// Rejects signs, and leading zeros, which some parsers treat as octal.
fn parse_port(text: &str) -> Result<u16, ProxyError> {
    let is_all_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_all_digits || (text.len() > 1 && text.starts_with('0')) {
        return Err(ProxyError::LinePort);
    }
    text.parse().map_err(|_| ProxyError::LinePort)
}

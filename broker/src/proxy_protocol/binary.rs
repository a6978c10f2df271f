//! Parser for the binary PROXY protocol header (version 2).
//!
//! ```text
//! signature (12) | version(4) command(4) | family(4) transport(4) | length u16 | body
//! body: source address, destination address, source port, destination port, TLV fields
//! ```
//!
//! The signature is 12 bytes long, and the next four fields are 4 bits each. Integers are
//! big-endian. The TLV (type-length-value) fields are optional extensions.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::{Addresses, ProxyError, ProxyHeader, tlv};

pub(super) const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// Real headers are a few hundred bytes long, mostly TLV fields.
pub(super) const MAX_BODY_BYTES: usize = 4 * 1024;
const FIXED_HEADER_BYTES: usize = 16;
/// Two Unix socket paths of 108 bytes each.
const UNIX_ADDRESSES_BYTES: usize = 216;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Command {
    Local,
    Proxy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Family {
    Unspecified,
    Inet,
    Inet6,
    Unix,
}

/// Parses the header at the start of `input`, whose signature the caller has checked. Returns
/// `None` if more bytes are needed.
pub(super) fn read(input: &[u8]) -> Result<Option<ProxyHeader>, ProxyError> {
    let Some((fixed, rest)) = input.split_first_chunk::<FIXED_HEADER_BYTES>() else {
        return Ok(None);
    };
    let [.., version_and_command, family_and_transport, high, low] = *fixed;
    let command = parse_command(version_and_command)?;
    let length = usize::from(u16::from_be_bytes([high, low]));
    if length > MAX_BODY_BYTES {
        return Err(ProxyError::TooLong(length));
    }
    let family = match command {
        Command::Proxy => parse_family(family_and_transport)?,
        // A LOCAL header describes no client, and the specification requires ignoring its
        // addresses.
        Command::Local => Family::Unspecified,
    };
    let Some(body) = rest.get(..length) else {
        return Ok(None);
    };
    let consumed = FIXED_HEADER_BYTES + length;
    let (mut header, tlvs) = split_body(family, body, consumed)?;
    // Extracts the details of the client's TLS session, and verifies any checksum of the header.
    header.tls = tlv::read(&input[..consumed], tlvs)?;
    Ok(Some(header))
}

fn parse_command(byte: u8) -> Result<Command, ProxyError> {
    match (byte >> 4, byte & 0x0f) {
        (2, 0) => Ok(Command::Local),
        (2, 1) => Ok(Command::Proxy),
        (2, command) => Err(ProxyError::Command(command)),
        (version, _) => Err(ProxyError::Version(version)),
    }
}

/// Returns the address family. The transport is unspecified (0), stream (1) or datagram (2). Stream
/// and datagram use the same address layout, so they are not told apart.
fn parse_family(byte: u8) -> Result<Family, ProxyError> {
    let family = match byte >> 4 {
        0 => Family::Unspecified,
        1 => Family::Inet,
        2 => Family::Inet6,
        3 => Family::Unix,
        family => return Err(ProxyError::Family(family)),
    };
    match byte & 0x0f {
        0 => Ok(Family::Unspecified),
        1 | 2 => Ok(family),
        transport => Err(ProxyError::Transport(transport)),
    }
}

/// Returns the header with its addresses filled in, and the unparsed TLV fields. `consumed` is the
/// length of the whole header in bytes.
fn split_body(
    family: Family,
    body: &[u8],
    consumed: usize,
) -> Result<(ProxyHeader, &[u8]), ProxyError> {
    let empty_header = ProxyHeader::without_addresses(consumed);
    let split = match family {
        // The length of the addresses is unknown, so any TLV fields after them cannot be located.
        Family::Unspecified => Some((empty_header, b"".as_slice())),
        Family::Unix => body
            .split_at_checked(UNIX_ADDRESSES_BYTES)
            .map(|(_, tlvs)| (empty_header, tlvs)),
        Family::Inet => split_addresses::<4>(body).map(|(addresses, ports, tlvs)| {
            let addresses = Addresses::new(addresses.map(Ipv4Addr::from), ports);
            (ProxyHeader::with_addresses(consumed, addresses), tlvs)
        }),
        Family::Inet6 => split_addresses::<16>(body).map(|(addresses, ports, tlvs)| {
            let addresses = Addresses::new(addresses.map(Ipv6Addr::from), ports);
            (ProxyHeader::with_addresses(consumed, addresses), tlvs)
        }),
    };
    split.ok_or(ProxyError::TruncatedAddresses)
}

/// Source and destination addresses of `N` bytes each, their ports, and the remaining bytes.
type AddressBlock<'a, const N: usize> = ([[u8; N]; 2], [u16; 2], &'a [u8]);

fn split_addresses<const N: usize>(body: &[u8]) -> Option<AddressBlock<'_, N>> {
    let (source, rest) = body.split_first_chunk::<N>()?;
    let (destination, rest) = rest.split_first_chunk::<N>()?;
    let (source_port, rest) = rest.split_first_chunk()?;
    let (destination_port, tlvs) = rest.split_first_chunk()?;
    let ports = [
        u16::from_be_bytes(*source_port),
        u16::from_be_bytes(*destination_port),
    ];
    Some(([*source, *destination], ports, tlvs))
}

//! Parser for the PROXY protocol header, with which a load balancer passes on the client's address
//! before any other data.
//!
//! The header is trusted. It is therefore parsed only on listeners configured for it, and is
//! mandatory there: a client that could choose to send one could spoof its address.
//!
//! `text` reads version 1. `binary` reads version 2, with `tlv` for its optional fields. They parse
//! with `ppp`, and add the limits and the rules of the specification that it does not apply.

mod binary;
mod error;
mod text;
mod tlv;

use std::net::SocketAddr;

use ppp::v2::{IPv4, IPv6, PROTOCOL_PREFIX};

pub use error::ProxyError;

/// A parsed PROXY protocol header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyHeader {
    /// Length of the header in bytes. The client's data follows it.
    pub consumed: usize,
    /// The client's address. `None` if the load balancer made the connection itself, as in a health
    /// check, or gave no address; the socket's own addresses then apply.
    pub source: Option<SocketAddr>,
    /// The address that the client connected to.
    pub destination: Option<SocketAddr>,
    /// `None` if the header has no TLS information, which does not mean that TLS was not used.
    pub tls: Option<ProxyTls>,
}

/// What the load balancer reports about the client's TLS session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyTls {
    /// Whether the client used TLS.
    pub ssl: bool,
    pub verified_client_certificate: bool,
    /// The common name in the client's certificate, without control characters. Set only if the
    /// certificate was verified, since a client can put any name in an unverified one.
    pub common_name: Option<String>,
}

/// Parses a header from all bytes received so far. Returns `None` until it is complete. The
/// header's size is limited here; the caller must apply a timeout.
pub fn read(input: &[u8]) -> Result<Option<ProxyHeader>, ProxyError> {
    if matches_signature_prefix(input, PROTOCOL_PREFIX) {
        binary::read(input)
    } else if matches_signature_prefix(input, text::SIGNATURE) {
        text::read(input)
    } else {
        Err(ProxyError::Missing)
    }
}

impl ProxyHeader {
    fn without_addresses(consumed: usize) -> Self {
        Self {
            consumed,
            source: None,
            destination: None,
            tls: None,
        }
    }

    fn with_ipv4(consumed: usize, ip: IPv4) -> Self {
        Self {
            source: Some((ip.source_address, ip.source_port).into()),
            destination: Some((ip.destination_address, ip.destination_port).into()),
            ..Self::without_addresses(consumed)
        }
    }

    fn with_ipv6(consumed: usize, ip: IPv6) -> Self {
        Self {
            source: Some((ip.source_address, ip.source_port).into()),
            destination: Some((ip.destination_address, ip.destination_port).into()),
            ..Self::without_addresses(consumed)
        }
    }
}

/// Whether `input` starts with `signature` or is a prefix of it.
fn matches_signature_prefix(input: &[u8], signature: &[u8]) -> bool {
    let length = input.len().min(signature.len());
    input[..length] == signature[..length]
}

#[cfg(test)]
mod tests;

//! Errors for a missing or invalid PROXY protocol header.

use thiserror::Error;

use super::binary::MAX_BODY_BYTES;
use super::text::MAX_LINE_BYTES;

/// Why a header was rejected. The variants that start with `Line` apply to the text format (version
/// 1), and those from `Version` on to the binary format (version 2). A TLV is an optional
/// type-length-value field of the binary format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ProxyError {
    #[error(
        "missing PROXY protocol header, which this listener requires; either a client bypassed \
         the load balancer or the load balancer is not configured to send one"
    )]
    Missing,
    #[error("PROXY line exceeds {MAX_LINE_BYTES} bytes")]
    LineTooLong,
    #[error("malformed PROXY line; expected `PROXY protocol source destination port port`")]
    LineSyntax,
    #[error("unsupported protocol in PROXY line; expected TCP4, TCP6 or UNKNOWN")]
    LineProtocol,
    #[error("address in PROXY line is not valid for its protocol")]
    LineAddress,
    #[error("invalid port in PROXY line; expected a number up to 65535")]
    LinePort,
    #[error("unsupported PROXY header version {0}; only 1 and 2 are supported")]
    Version(u8),
    #[error("unknown PROXY header command {0}; expected LOCAL (0) or PROXY (1)")]
    Command(u8),
    #[error("unknown address family {0} in PROXY header")]
    Family(u8),
    #[error("unknown transport {0} in PROXY header")]
    Transport(u8),
    #[error("PROXY header length of {0} bytes exceeds the limit of {MAX_BODY_BYTES}")]
    TooLong(usize),
    #[error("truncated addresses in PROXY header")]
    TruncatedAddresses,
    #[error("truncated TLV field in PROXY header")]
    TruncatedTlv,
    #[error("duplicate TLV field {0:#04x} in PROXY header")]
    DuplicateTlv(u8),
    #[error("checksum field in PROXY header is not four bytes long")]
    ChecksumLength,
    #[error("PROXY header checksum mismatch: found {found:#010x}, computed {computed:#010x}")]
    Checksum { found: u32, computed: u32 },
    #[error("truncated TLS field in PROXY header")]
    TruncatedTls,
    #[error("common name in PROXY header is not UTF-8 or contains control characters")]
    CommonName,
}

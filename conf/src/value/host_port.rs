//! An unresolved `host:port` address, such as the one a node advertises to its peers.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use quorate_model::cluster::node_name::NodeName;
use thiserror::Error;

/// An IP address or domain name with a port. Unlike a `SocketAddr`, it is resolved only when
/// connecting.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    host: String,
    port: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum HostPortError {
    #[error("missing port: expected host:port, such as 10.0.0.1:4370 or [::1]:4370")]
    NoPort,
    #[error("port must be a number from 0 to 65535")]
    BadPort,
    #[error("host must be a domain name, an IPv4 address or a bracketed IPv6 address")]
    BadHost,
}

impl HostPort {
    /// The host part of a node name (`NAME@HOST`), with `port`.
    pub(crate) fn for_node(name: &NodeName, port: u16) -> Self {
        Self {
            host: name.host().to_owned(),
            port,
        }
    }

    /// The host, without the brackets of an IPv6 address.
    pub fn host(&self) -> &str {
        &self.host
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// The host as an IP address, or `None` if it is a domain name.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    pub(crate) fn is_loopback(&self) -> bool {
        match self.ip() {
            Some(ip) => ip.to_canonical().is_loopback(),
            None => self.host.eq_ignore_ascii_case("localhost"),
        }
    }

    /// Whether the host is an unspecified address (`0.0.0.0` or `::`), which cannot be dialled.
    pub(crate) fn is_wildcard(&self) -> bool {
        self.ip()
            .is_some_and(|ip| ip.to_canonical().is_unspecified())
    }
}

impl FromStr for HostPort {
    type Err = HostPortError;

    fn from_str(text: &str) -> Result<Self, HostPortError> {
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => {
                // Brackets are accepted around any host, so that a deployment template can write
                // `[HOST]:PORT` without knowing the address family.
                let (host, port) = rest.split_once(']').ok_or(HostPortError::BadHost)?;
                (host, port.strip_prefix(':').ok_or(HostPortError::NoPort)?)
            }
            None => text.rsplit_once(':').ok_or(HostPortError::NoPort)?,
        };
        let bare_v6 = host.contains(':') && !text.starts_with('[');
        if bare_v6 || !host_is_valid(host) {
            return Err(HostPortError::BadHost);
        }
        // `parse` alone would accept a leading `+`.
        if !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(HostPortError::BadPort);
        }
        Ok(Self {
            host: host.to_owned(),
            port: port.parse().map_err(|_| HostPortError::BadPort)?,
        })
    }
}

/// Hosts follow the same rules as the host part of a node name.
fn host_is_valid(host: &str) -> bool {
    NodeName::new(format!("any@{host}")).is_ok()
}

impl fmt::Display for HostPort {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') {
            write!(formatter, "[{host}]:{port}")
        } else {
            write!(formatter, "{host}:{port}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_displays_addresses() {
        for (text, host, port) in [
            ("10.0.0.1:4370", "10.0.0.1", 4370),
            ("[2001:db8::7]:1", "2001:db8::7", 1),
            ("core-0.quorate.svc:65535", "core-0.quorate.svc", 65535),
            ("localhost:0", "localhost", 0),
        ] {
            let address: HostPort = text.parse().unwrap();
            assert_eq!((address.host(), address.port()), (host, port));
            assert_eq!(address.to_string(), text);
        }
        let bracketed_v4: HostPort = "[10.0.0.1]:4370".parse().unwrap();
        assert_eq!(bracketed_v4.to_string(), "10.0.0.1:4370");
    }

    #[test]
    fn rejects_invalid_addresses() {
        for (text, error) in [
            ("10.0.0.1", HostPortError::NoPort),
            ("[::1]", HostPortError::NoPort),
            ("[::1]4370", HostPortError::NoPort),
            ("host:65536", HostPortError::BadPort),
            ("host:+1", HostPortError::BadPort),
            ("host:", HostPortError::BadPort),
            ("host:x", HostPortError::BadPort),
            (":4370", HostPortError::BadHost),
            ("::1:4370", HostPortError::BadHost),
            ("[]:4370", HostPortError::BadHost),
            ("[::1:4370", HostPortError::BadHost),
            ("a@b:4370", HostPortError::BadHost),
            ("10.0.0.256:4370", HostPortError::BadHost),
            ("", HostPortError::NoPort),
        ] {
            assert_eq!(text.parse::<HostPort>(), Err(error), "{text}");
        }
    }

    #[test]
    fn detects_loopback_and_wildcard_hosts() {
        for text in [
            "127.0.0.1:1",
            "127.9.9.9:1",
            "[::1]:1",
            "[::ffff:127.0.0.1]:1",
            "LocalHost:1",
        ] {
            assert!(text.parse::<HostPort>().unwrap().is_loopback(), "{text}");
        }
        for text in ["0.0.0.0:1", "[::]:1", "[::ffff:0.0.0.0]:1"] {
            let address: HostPort = text.parse().unwrap();
            assert!(address.is_wildcard() && !address.is_loopback(), "{text}");
        }
        assert!(!"example.org:1".parse::<HostPort>().unwrap().is_loopback());
    }
}

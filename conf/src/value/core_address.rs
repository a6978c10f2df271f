//! The node name and transport port of a core, written as `NAME@HOST[:PORT]`.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use quorate_model::cluster::node_name::{NodeName, NodeNameError};
use thiserror::Error;

use super::host_port::HostPort;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoreAddress {
    pub name: NodeName,
    pub port: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CoreAddressError {
    #[error(transparent)]
    Name(#[from] NodeNameError),
    #[error("port `{0}` is not a number from 1 to 65535")]
    Port(String),
    #[error("an IPv6 address with a port needs brackets, such as core1@[::1]:4370")]
    Brackets,
}

impl CoreAddress {
    /// Transport port used when the address has none.
    pub const DEFAULT_PORT: u16 = 4370;

    /// Returns `host:port` in the form that a resolver accepts.
    pub fn dial_address(&self) -> String {
        HostPort::for_node(&self.name, self.port.unwrap_or(Self::DEFAULT_PORT)).to_string()
    }
}

impl FromStr for CoreAddress {
    type Err = CoreAddressError;

    fn from_str(text: &str) -> Result<Self, CoreAddressError> {
        let (name, host_port) = text.split_once('@').ok_or(NodeNameError::NoHost)?;
        let (host, port) = split_port(host_port)?;
        let port = port.map(parse_port).transpose()?;
        let name = NodeName::new(format!("{name}@{host}"))?;
        Ok(Self { name, port })
    }
}

fn split_port(host_port: &str) -> Result<(&str, Option<&str>), CoreAddressError> {
    // A bare IPv6 address contains colons but has no port.
    if IpAddr::from_str(host_port).is_ok() {
        return Ok((host_port, None));
    }
    if let Some(bracketed) = host_port.strip_prefix('[') {
        let (host, rest) = bracketed
            .split_once(']')
            .ok_or(CoreAddressError::Brackets)?;
        return match rest.strip_prefix(':') {
            Some(port) => Ok((host, Some(port))),
            None if rest.is_empty() => Ok((host, None)),
            None => Err(CoreAddressError::Brackets),
        };
    }
    match host_port.split_once(':') {
        Some((_, port)) if port.contains(':') => Err(CoreAddressError::Brackets),
        Some((host, port)) => Ok((host, Some(port))),
        None => Ok((host_port, None)),
    }
}

fn parse_port(text: &str) -> Result<u16, CoreAddressError> {
    let port = text.parse().ok().filter(|port| *port > 0);
    port.ok_or_else(|| CoreAddressError::Port(text.to_owned()))
}

impl fmt::Display for CoreAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.name();
        match self.port {
            Some(_) => write!(formatter, "{name}@{}", self.dial_address()),
            None => write!(formatter, "{name}@{}", self.name.host()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_displays_addresses() {
        for text in [
            "core1@10.0.0.1",
            "core1@10.0.0.1:4370",
            "core1@core-0.example:1",
            "core1@::1",
            "core1@[::1]:4370",
        ] {
            let address: CoreAddress = text.parse().unwrap();
            assert_eq!(address.to_string(), text);
        }
        assert_eq!(
            "a@[::1]".parse::<CoreAddress>().unwrap().to_string(),
            "a@::1"
        );
    }

    #[test]
    fn rejects_invalid_addresses() {
        let port_error = |text: &str| CoreAddressError::Port(text.to_owned());
        for (text, error) in [
            ("", NodeNameError::NoHost.into()),
            ("10.0.0.1:4370", NodeNameError::NoHost.into()),
            ("@host", NodeNameError::BadName.into()),
            ("core1@", NodeNameError::BadHost.into()),
            ("core1@:4370", NodeNameError::BadHost.into()),
            ("core1@host:", port_error("")),
            ("core1@host:0", port_error("0")),
            ("core1@host:65536", port_error("65536")),
            ("core1@host:udp", port_error("udp")),
            ("core1@[::1]4370", CoreAddressError::Brackets),
            ("core1@[::1", CoreAddressError::Brackets),
            ("core1@1:2:3", CoreAddressError::Brackets),
        ] {
            assert_eq!(text.parse::<CoreAddress>(), Err(error), "{text:?}");
        }
    }
}

//! The URL of an etcd or Kubernetes API server: `http://HOST[:PORT]` or `https://HOST[:PORT]`,
//! without a path.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use super::host_port::{HostPort, HostPortError};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerUrl {
    pub is_tls: bool,
    pub address: HostPort,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ServerUrlError {
    #[error("server URL must start with http:// or https://")]
    Scheme,
    #[error("server URL must not contain a path")]
    Path,
    #[error(transparent)]
    Address(#[from] HostPortError),
}

impl FromStr for ServerUrl {
    type Err = ServerUrlError;

    fn from_str(text: &str) -> Result<Self, ServerUrlError> {
        let (is_tls, rest) = match text.split_once("://") {
            Some(("http", rest)) => (false, rest),
            Some(("https", rest)) => (true, rest),
            _ => return Err(ServerUrlError::Scheme),
        };
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        if authority.contains('/') {
            return Err(ServerUrlError::Path);
        }
        let has_port = match authority.strip_prefix('[') {
            Some(bracketed) => bracketed.contains("]:"),
            None => authority.contains(':'),
        };
        let address = if has_port {
            authority.parse()?
        } else {
            format!("{authority}:{}", if is_tls { 443 } else { 80 }).parse()?
        };
        Ok(Self { is_tls, address })
    }
}

impl fmt::Display for ServerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_tls { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_valid_urls_and_rejects_others() {
        for (text, displayed) in [
            ("http://127.0.0.1:2379", "http://127.0.0.1:2379"),
            ("https://etcd.example/", "https://etcd.example:443"),
            ("http://[::1]", "http://[::1]:80"),
            ("https://[::1]:2379", "https://[::1]:2379"),
        ] {
            assert_eq!(text.parse::<ServerUrl>().unwrap().to_string(), displayed);
        }
        for (text, error) in [
            ("127.0.0.1:2379", ServerUrlError::Scheme),
            ("ftp://etcd", ServerUrlError::Scheme),
            ("http://etcd:1/v3", ServerUrlError::Path),
            ("http://", HostPortError::BadHost.into()),
            ("http://etcd:port", HostPortError::BadPort.into()),
        ] {
            assert_eq!(text.parse::<ServerUrl>(), Err(error), "{text}");
        }
    }
}

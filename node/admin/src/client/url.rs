//! Parses the admin API URL given with `--admin`.

use std::fmt;
use std::str::FromStr;

use hyper::Uri;
use thiserror::Error;

const DEFAULT_PORT: u16 = 18083;

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("invalid admin address `{0}`; expected http://HOST:PORT or https://HOST:PORT")]
pub struct UrlError(String);

#[derive(Debug, Clone)]
pub(super) struct AdminUrl {
    is_https: bool,
    /// An IPv6 address is in brackets.
    host: String,
    port: u16,
}

impl fmt::Display for AdminUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_https { "https" } else { "http" };
        write!(formatter, "{scheme}://{}:{}", self.host, self.port)
    }
}

/// Parses `[http[s]://]HOST[:PORT]`.
pub(super) fn parse(url: &str) -> Result<AdminUrl, UrlError> {
    let malformed = || UrlError(url.to_owned());
    let with_scheme = if url.contains("://") {
        url.to_owned()
    } else {
        format!("http://{url}")
    };
    let uri = Uri::from_str(&with_scheme).map_err(|_| malformed())?;
    let is_https = match uri.scheme_str() {
        Some("http") => false,
        Some("https") => true,
        _ => return Err(malformed()),
    };
    let authority = uri.authority().ok_or_else(malformed)?;
    let has_no_path_or_query = uri.path() == "/" && uri.query().is_none();
    if !has_no_path_or_query || authority.host().is_empty() || authority.as_str().contains('@') {
        return Err(malformed());
    }
    // Distinguish a missing port from an invalid one, as in `host:` or `host:99999`.
    let after_host = &authority.as_str()[authority.host().len()..];
    let port = match after_host {
        "" => DEFAULT_PORT,
        _ => authority.port_u16().ok_or_else(malformed)?,
    };
    Ok(AdminUrl {
        is_https,
        host: authority.host().to_owned(),
        port,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_scheme_host_and_port() {
        for (url, expected) in [
            ("http://127.0.0.1:18083", "http://127.0.0.1:18083"),
            ("http://localhost:1/", "http://localhost:1"),
            ("https://example.com", "https://example.com:18083"),
            ("localhost:1", "http://localhost:1"),
            ("http://[::1]:8080", "http://[::1]:8080"),
        ] {
            assert_eq!(parse(url).unwrap().to_string(), expected);
        }
        for bad in [
            "",
            "http://",
            "ftp://localhost",
            "http://a b",
            "http://localhost/api",
            "http://localhost?x",
            "http://me@localhost",
            "http://localhost:",
            "http://localhost:99999",
        ] {
            assert_eq!(parse(bad).unwrap_err(), UrlError(bad.to_owned()));
        }
    }
}

//! Parses the admin API URL given with `--admin`.

use std::str::FromStr;

use hyper::Uri;
use thiserror::Error;

const DEFAULT_PORT: u16 = 18083;

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum UrlError {
    #[error("the admin API does not support HTTPS; use http://HOST:PORT")]
    Https,
    #[error("invalid admin address `{0}`; expected http://HOST:PORT")]
    Malformed(String),
}

/// Extracts `HOST:PORT` from `[http://]HOST[:PORT]`.
pub(super) fn parse_authority(url: &str) -> Result<String, UrlError> {
    let malformed = || UrlError::Malformed(url.to_owned());
    let with_scheme = if url.contains("://") {
        url.to_owned()
    } else {
        format!("http://{url}")
    };
    let uri = Uri::from_str(&with_scheme).map_err(|_| malformed())?;
    match uri.scheme_str() {
        Some("http") => {}
        Some("https") => return Err(UrlError::Https),
        _ => return Err(malformed()),
    }
    let authority = uri.authority().ok_or_else(malformed)?;
    let has_no_path_or_query = uri.path() == "/" && uri.query().is_none();
    if !has_no_path_or_query || authority.host().is_empty() || authority.as_str().contains('@') {
        return Err(malformed());
    }
    // Distinguish a missing port from an invalid one, as in `host:` or `host:99999`.
    let after_host = &authority.as_str()[authority.host().len()..];
    match (after_host, authority.port_u16()) {
        ("", _) => Ok(format!("{}:{DEFAULT_PORT}", authority.host())),
        (_, Some(port)) => Ok(format!("{}:{port}", authority.host())),
        (_, None) => Err(malformed()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_plain_http_urls() {
        for (url, expected) in [
            ("http://127.0.0.1:18083", "127.0.0.1:18083"),
            ("http://localhost:1/", "localhost:1"),
            ("http://localhost", "localhost:18083"),
            ("localhost:1", "localhost:1"),
            ("http://[::1]:8080", "[::1]:8080"),
        ] {
            assert_eq!(parse_authority(url).as_deref(), Ok(expected), "{url}");
        }
        assert_eq!(parse_authority("https://localhost"), Err(UrlError::Https));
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
            let error = UrlError::Malformed(bad.to_owned());
            assert_eq!(parse_authority(bad), Err(error), "{bad}");
        }
    }
}

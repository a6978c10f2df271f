//! The URL of a connector. Unlike a web URL, it can list several hosts. No error quotes any part of
//! it, because a mistyped password can end up anywhere.

use std::fmt;

use http::uri::Authority;
use percent_encoding::percent_decode_str;

pub(crate) struct Url {
    pub(crate) scheme: String,
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
    /// At least one.
    pub(crate) hosts: Vec<Authority>,
    /// Empty, or starts with `/`. The path and the query are still percent-encoded.
    pub(crate) path: String,
    pub(crate) query: Option<String>,
}

const MALFORMED: &str = "the URL must look like SCHEME://[USER:PASSWORD@]HOST[:PORT][/PATH], with \
                         any `/`, `?`, `#`, `@` or space in the password percent-encoded";

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        if text.contains(|c: char| c == '#' || c.is_whitespace() || c.is_control()) {
            return Err(MALFORMED);
        }
        let (scheme, rest) = text.split_once("://").ok_or(MALFORMED)?;
        let (rest, query) = split_optional(rest, '?');
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (credentials, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (username, password) = split_optional(credentials, ':');
        let hosts: Option<Vec<Authority>> = hosts.split(',').map(parse_host).collect();
        Ok(Self {
            scheme: scheme.to_ascii_lowercase(),
            username: (!username.is_empty()).then(|| decode(username)),
            password: password.map(decode),
            hosts: hosts.ok_or(MALFORMED)?,
            path: path.to_owned(),
            query: query.map(str::to_owned),
        })
    }

    /// Whether a later `@` could be the real end of the credentials. The password `12/ab` would
    /// pass for a port and a path, and `a@b/c` for a shorter password, a host and a path. An `@` in
    /// a parameter's value does not count, because it is usual there.
    pub(crate) fn may_have_split_password(&self) -> bool {
        let has_port = self.hosts.iter().any(|host| host.port().is_some());
        if self.password.is_none() && !has_port {
            return false;
        }
        let pairs = self.query.as_deref().unwrap_or_default().split('&');
        let mut names = pairs.map(|pair| split_optional(pair, '=').0);
        self.path.contains('@') || names.any(|name| name.contains('@'))
    }

    /// The decoded path without its leading `/`, such as a database's name.
    pub(crate) fn resource(&self) -> String {
        decode(self.path.trim_start_matches('/'))
    }

    pub(crate) fn addresses(&self, default_port: u16) -> impl Iterator<Item = (&str, u16)> {
        let hosts = self.hosts.iter();
        hosts.map(move |host| (host.host(), host.port_u16().unwrap_or(default_port)))
    }

    pub(crate) fn parameters(&self) -> impl Iterator<Item = (String, String)> {
        let pairs = self
            .query
            .as_deref()
            .unwrap_or_default()
            .split_terminator('&');
        pairs.map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decode(name), decode(value))
        })
    }
}

/// Omits the credentials and the query.
impl fmt::Display for Url {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts: Vec<&str> = self.hosts.iter().map(Authority::as_str).collect();
        write!(
            formatter,
            "{}://{}{}",
            self.scheme,
            hosts.join(","),
            self.path
        )
    }
}

fn parse_host(text: &str) -> Option<Authority> {
    let authority: Authority = text.parse().ok()?;
    let has_valid_port = authority.host() == text || authority.port_u16().is_some();
    (has_valid_port && !authority.host().is_empty()).then_some(authority)
}

fn split_optional(text: &str, separator: char) -> (&str, Option<&str>) {
    match text.split_once(separator) {
        Some((first, rest)) => (first, Some(rest)),
        None => (text, None),
    }
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

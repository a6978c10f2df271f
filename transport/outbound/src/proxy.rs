//! Selects the forward proxy for a server from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.

use std::net::IpAddr;

use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

/// The proxy settings of a client. Not `Debug`, because they may hold a password.
pub struct Proxies {
    http: Option<Variable>,
    https: Option<Variable>,
    exempt: Option<Variable>,
}

struct Variable {
    name: &'static str,
    value: String,
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "{variable} must look like http://[USER:PASSWORD@]HOST:PORT, with special characters in the \
     credentials percent-encoded"
)]
pub struct InvalidProxy {
    variable: &'static str,
}

impl Proxies {
    /// Every connection is direct.
    pub fn none() -> Self {
        Self::from_variables(&|_| None)
    }

    pub fn from_env() -> Self {
        Self::from_variables(&|name| Some(std::env::var_os(name)?.to_string_lossy().into_owned()))
    }

    /// An upper-case name takes precedence. An empty variable counts as unset.
    pub fn from_variables(lookup: &dyn Fn(&str) -> Option<String>) -> Self {
        let read = |name: &'static str| {
            let value = lookup(name)?.trim().to_owned();
            (!value.is_empty()).then_some(Variable { name, value })
        };
        Self {
            http: read("HTTP_PROXY").or_else(|| read("http_proxy")),
            https: read("HTTPS_PROXY").or_else(|| read("https_proxy")),
            exempt: read("NO_PROXY").or_else(|| read("no_proxy")),
        }
    }

    /// Fails if no connection to `url` could succeed, because it needs a proxy that is unusable.
    pub fn check(&self, url: &Uri) -> Result<(), InvalidProxy> {
        self.select(url).map(drop)
    }

    /// `None` means a direct connection. An unusable proxy is an error, so that a typing mistake
    /// does not send traffic around it.
    pub(crate) fn select(&self, url: &Uri) -> Result<Option<Intercept>, InvalidProxy> {
        let variable = match url.scheme_str() {
            Some("https") => &self.https,
            _ => &self.http,
        };
        let Some(Variable { name, value }) = variable else {
            return Ok(None);
        };
        if self.is_exempt(url) {
            return Ok(None);
        }
        match Matcher::builder().all(value).build_lossy().intercept(url) {
            Some(proxy) if is_supported(value) => Ok(Some(proxy)),
            _ => Err(InvalidProxy { variable: name }),
        }
    }

    fn is_exempt(&self, url: &Uri) -> bool {
        // A proxy would connect to its own loopback interface instead of ours.
        if is_loopback(bare_host(url)) {
            return true;
        }
        let Some(Variable { value, .. }) = &self.exempt else {
            return false;
        };
        let entries = value.split(',').flat_map(str::split_whitespace);
        let entries = entries.map(|entry| entry.trim_matches(['[', ']']).trim_end_matches('.'));
        let entries = Vec::from_iter(entries);
        // The matcher applies `*` to names, but not to addresses.
        if entries.contains(&"*") {
            return true;
        }
        let list = entries.join(",").replace("*.", ".");
        // The matcher evaluates the list only together with a valid proxy, and any will do.
        let matcher = Matcher::builder()
            .all("http://proxy")
            .no(list)
            .build_lossy();
        let host = url.host().unwrap_or_default().trim_end_matches('.');
        let url = format!("http://{host}").parse::<Uri>();
        url.is_ok_and(|url| matcher.intercept(&url).is_none())
    }
}

/// The host, without the brackets of an IPv6 address.
pub(crate) fn bare_host(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

fn is_loopback(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
        Err(_) => host.trim_end_matches('.').eq_ignore_ascii_case("localhost"),
    }
}

/// Stricter than the matcher, which would take a part of an unescaped password for the proxy's
/// address. Errors show that address.
fn is_supported(proxy: &str) -> bool {
    let (scheme, rest) = proxy.split_once("://").unwrap_or(("http", proxy));
    let authority = rest.trim_end_matches('/');
    if !scheme.eq_ignore_ascii_case("http") || authority.contains(['/', '?', '#']) {
        return false;
    }
    let (_, address) = authority.split_once('@').unwrap_or(("", authority));
    let Ok(parsed) = address.parse::<Uri>() else {
        return false;
    };
    let has_valid_port = parsed.host() == Some(address) || parsed.port_u16().is_some();
    has_valid_port && !address.contains('@')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `variables` are `NAME=VALUE`, separated by spaces.
    fn route(variables: &str, url: &str) -> String {
        let proxies = Proxies::from_variables(&|name| {
            let mut pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
            pairs
                .find(|pair| pair.0 == name)
                .map(|pair| pair.1.to_owned())
        });
        match proxies.select(&url.parse().unwrap()) {
            Ok(Some(proxy)) => proxy.uri().to_string(),
            Ok(None) => "direct".to_owned(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn scheme_selects_the_variable() {
        for (variables, url, expected) in [
            ("HTTPS_PROXY=a:1 HTTP_PROXY=b:2", "https://x", "http://a:1/"),
            ("HTTPS_PROXY=a:1 HTTP_PROXY=b:2", "http://x", "http://b:2/"),
            ("HTTP_PROXY=a:1", "https://x", "direct"),
            ("HTTP_PROXY=a:1 http_proxy=b:2", "http://x", "http://a:1/"),
            ("HTTP_PROXY= http_proxy=b:2", "http://x", "http://b:2/"),
            ("https_proxy=http://u:p@a:1/", "https://x", "http://a:1/"),
            ("HTTP_PROXY=http://[::1]:1", "http://x", "http://[::1]:1/"),
        ] {
            assert_eq!(route(variables, url), expected, "{variables} {url}");
        }
    }

    #[test]
    fn loopback_and_listed_hosts_are_direct() {
        for (list, host, is_direct) in [
            ("", "localhost:1", true),
            ("", "127.0.0.2", true),
            ("", "[::1]:1", true),
            ("", "localhost.example", false),
            ("a,b.example", "x.b.example:1", true),
            ("a,b.example", "xb.example", false),
            ("10.0.0.0/8", "10.1.2.3", true),
            ("10.0.0.0/8", "192.0.2.1", false),
            ("*.example", "x.example", true),
            ("*", "192.0.2.1", true),
            ("[fd00::1]", "[fd00::1]:1", true),
            ("[fd00::1]", "[fd00::2]", false),
            ("a.example.", "a.example", true),
            ("a.example", "x.a.example.", true),
            ("a b.example, c", "b.example", true),
        ] {
            let proxies = Proxies::from_variables(&|name| match name {
                "HTTP_PROXY" => Some("proxy:1".to_owned()),
                "no_proxy" => Some(list.to_owned()),
                _ => None,
            });
            let selected = proxies.select(&format!("http://{host}").parse().unwrap());
            assert_eq!(selected.unwrap().is_none(), is_direct, "{list} {host}");
        }
    }

    #[test]
    fn unusable_proxy_is_an_error_without_the_password() {
        for proxy in [
            "socks5://u:hunter2@a:1",
            "https://u:hunter2@a:1",
            "http://u:hunter2/x@a:1",
            "http://u:1#hunter2@a:1",
            "http://u:x@hunter2@a:1",
            "http://u:hunter2",
            "http://",
        ] {
            let variables = format!("https_proxy={proxy} NO_PROXY=y");
            let error = route(&variables, "https://x");
            assert!(error.starts_with("https_proxy must"), "{proxy}: {error}");
            assert!(!error.contains("hunter2"), "{error}");
            assert_eq!(route(&variables, "https://y"), "direct");
        }
    }
}

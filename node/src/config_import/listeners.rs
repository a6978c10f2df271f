//! Converts the listeners, with their TLS and authentication options.

use std::mem;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use quorate_admin::api::Problem;

use super::Host;
use super::access::Access;
use super::parse::Parsed;
use super::section::{Line, Rejection, Section, Warnings};
use super::settings::Settings;

const DEFAULT_PORT: u16 = 1883;
const BUILT_IN_LISTENER: &str = "listeners.tcp.default";

/// A listener's address, from the option `listener`, or from `port` and `bind_address`.
struct Endpoint {
    /// `None` if the configuration has none of them. mosquitto then listens on loopback, and
    /// allows anonymous clients by default.
    line: Option<Line>,
    port: u16,
    host_name: Option<String>,
}

struct Listener {
    endpoint: Endpoint,
    addresses: Vec<IpAddr>,
    is_websocket: bool,
    tls: Option<Tls>,
    login: Login,
    allows_anonymous: bool,
    has_acl: bool,
    max_connections: Option<u32>,
    rest: Section,
}

struct Tls {
    /// Configuration keys and their paths.
    files: Vec<(&'static str, PathBuf)>,
    requires_version_1_3: bool,
    verifies_clients: bool,
    identifies_clients: bool,
}

/// What verifies a client's user name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Login {
    Certificate,
    Password,
    Unverified,
}

/// Returns the users and rules of the converted listeners.
pub(super) fn convert(
    parsed: &mut Parsed,
    host: &dyn Host,
    settings: &mut Settings,
    warnings: &mut Warnings,
) -> Result<Access, Problem> {
    let mut access = Access::default();
    let mut listeners = Vec::new();
    for mut section in take_sections(parsed, warnings) {
        section.lines.extend_from_slice(&parsed.security.lines);
        let endpoint = Endpoint::take(&mut section)?;
        let subject = endpoint.subject();
        if let Err(rejection) = parsed.general.check_rest() {
            warnings.reject(&subject, rejection)?;
            continue;
        }
        match Listener::new(endpoint, section, &mut access, host, warnings) {
            Ok(listener) => listeners.push(listener),
            Err(rejection) => warnings.reject(&subject, rejection)?,
        }
    }
    convert_shared_limits(&mut listeners, settings, warnings)?;
    for listener in &listeners {
        match listener.check_shared_access(&access, warnings) {
            Ok(()) => listener.write(settings),
            Err(rejection) => warnings.reject(&listener.endpoint.subject(), rejection)?,
        }
        listener.rest.report_rest(warnings);
    }
    if !settings.has_section(BUILT_IN_LISTENER) {
        settings.set(BUILT_IN_LISTENER, "enabled", false);
    }
    // Each converted listener has its own value. This one protects those that are added later.
    settings.set("auth", "allow_anonymous", false);
    Ok(access)
}

/// Some options make mosquitto 2.0 open port 1883 on all interfaces if they precede the first
/// `listener`. That is rarely intended, so it is not reproduced.
fn take_sections(parsed: &mut Parsed, warnings: &mut Warnings) -> Vec<Section> {
    let mut sections = mem::take(&mut parsed.listeners);
    let default = mem::take(&mut parsed.default_listener);
    if default.has("port") || default.has("bind_address") {
        sections.insert(0, default);
    } else if sections.is_empty() {
        if let Some(line) = default.lines.first() {
            warnings.add(
                line,
                "without a `listener` line, only local clients can connect",
            );
        }
        sections.push(default);
    } else {
        for line in &default.lines {
            warnings.not_converted(line, "no `listener` line precedes it in this file");
        }
    }
    sections
}

/// Converts the limits that mosquitto has for each listener, and Quorate for the node.
fn convert_shared_limits(
    listeners: &mut [Listener],
    settings: &mut Settings,
    warnings: &mut Warnings,
) -> Result<(), Problem> {
    let has_several = listeners.len() > 1;
    for (name, max) in [("max_qos", 2), ("max_topic_alias", 65_535)] {
        let mut limits = Vec::new();
        for listener in listeners.iter_mut() {
            if let Some(line) = listener.rest.take(name) {
                limits.push(line.integer(max)?);
                if has_several {
                    warnings.add(&line, "the lowest value applies to all listeners");
                }
            }
        }
        if let Some(limit) = limits.into_iter().min() {
            settings.set("mqtt", name, limit);
        }
    }
    Ok(())
}

impl Endpoint {
    fn take(section: &mut Section) -> Result<Self, Problem> {
        let mut endpoint = Self {
            line: None,
            port: DEFAULT_PORT,
            host_name: None,
        };
        if let Some(line) = section.take("listener").or_else(|| section.take("port")) {
            let port = line.first_word().parse::<u16>();
            endpoint.port = port.map_err(|_| line.error("expected a port number"))?;
            endpoint.host_name = line.further_words().next().map(str::to_owned);
            endpoint.line = Some(line);
        }
        if let Some(line) = section.take("bind_address") {
            endpoint.host_name = Some(line.first_word().to_owned());
            endpoint.line = Some(line);
        }
        Ok(endpoint)
    }

    fn subject(&self) -> String {
        format!("the listener on port {}", self.port)
    }

    fn addresses(&self, domain: Option<&Line>, host: &dyn Host) -> Result<Vec<IpAddr>, Rejection> {
        let mut has_ipv4 = true;
        let mut has_ipv6 = host.has_ipv6();
        if let Some(domain) = domain {
            match domain.first_word() {
                "ipv4" => has_ipv6 = false,
                "ipv6" => has_ipv4 = false,
                _ => return Err(domain.error("expected `ipv4` or `ipv6`").into()),
            }
        }
        let is_usable = |address: &IpAddr| match address {
            IpAddr::V4(_) => has_ipv4,
            IpAddr::V6(_) => has_ipv6,
        };
        let Some(line) = &self.line else {
            let loopback = [
                IpAddr::V4(Ipv4Addr::LOCALHOST),
                IpAddr::V6(Ipv6Addr::LOCALHOST),
            ];
            return Ok(loopback.into_iter().filter(is_usable).collect());
        };
        if self.port == 0 {
            return Err(line.unsupported("Quorate does not serve MQTT on Unix sockets"));
        }
        let dual_stack = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
        let mut addresses = match &self.host_name {
            Some(name) => host.resolve(name),
            None if has_ipv4 && has_ipv6 => return Ok(vec![dual_stack]),
            None => vec![IpAddr::V4(Ipv4Addr::UNSPECIFIED), dual_stack],
        };
        addresses.retain(is_usable);
        addresses.sort_unstable();
        addresses.dedup();
        if addresses.contains(&dual_stack) {
            return Err(line.unsupported("it is for IPv6 only, but `[::]` would accept IPv4 too"));
        }
        if addresses.is_empty() {
            return Err(line.unsupported("it has no usable address on this machine"));
        }
        Ok(addresses)
    }
}

impl Listener {
    fn new(
        endpoint: Endpoint,
        mut section: Section,
        access: &mut Access,
        host: &dyn Host,
        warnings: &mut Warnings,
    ) -> Result<Self, Rejection> {
        section.check_rest()?;
        let domain = section.take("socket_domain");
        let addresses = endpoint.addresses(domain.as_ref(), host)?;
        let is_websocket = take_protocol(&mut section, warnings)?;
        let tls = Tls::take(&mut section, host, warnings)?;
        let max_connections = match section.take("max_connections") {
            Some(line) => line.limit()?,
            None => None,
        };

        let inherited = section.take_boolean("allow_anonymous")?;
        let own = section.take_boolean("listener_allow_anonymous")?;
        let mut allows_anonymous = own.or(inherited).unwrap_or(endpoint.line.is_none());
        let mut password_file = section.take("password_file");
        let login = if tls.as_ref().is_some_and(|tls| tls.identifies_clients) {
            // mosquitto ignores both options on such a listener.
            allows_anonymous = false;
            password_file = None;
            Login::Certificate
        } else if password_file.is_some() {
            Login::Password
        } else {
            Login::Unverified
        };
        let acl_file = section.take("acl_file");
        access.adopt(password_file.as_ref(), acl_file.as_ref(), host)?;
        if let Some(line) = &password_file
            && allows_anonymous
            && access.users.as_ref().is_some_and(Vec::is_empty)
        {
            warnings.add(
                line,
                "it has no users, so any user name is admitted as anonymous until you add one",
            );
        }
        if let Some(line) = &acl_file {
            warnings.add(
                line,
                "a client whose will these rules deny can no longer connect",
            );
        }
        if let Some(line) = &acl_file
            && login == Login::Unverified
        {
            warnings.add(
                line,
                "`user` and `%u` match only names that a password or certificate proves",
            );
        }
        Ok(Self {
            endpoint,
            addresses,
            is_websocket,
            tls,
            login,
            allows_anonymous,
            has_acl: acl_file.is_some(),
            max_connections,
            rest: section,
        })
    }

    /// Checks what the users and rules of the other listeners do to this one.
    fn check_shared_access(
        &self,
        access: &Access,
        warnings: &mut Warnings,
    ) -> Result<(), Rejection> {
        // An implicit listener is the only one.
        let Some(line) = &self.endpoint.line else {
            return Ok(());
        };
        if self.login == Login::Unverified {
            let has_users = access.users.is_some();
            if has_users && !self.allows_anonymous {
                let reason = "it admits no client, but would admit another listener's users";
                return Err(line.unsupported(reason));
            }
            if has_users {
                warnings.add(
                    line,
                    "a client that sends a user name now needs that user's password",
                );
            } else if !self.allows_anonymous {
                warnings.add(
                    line,
                    "admits no client without `password_file` or `allow_anonymous true`",
                );
            }
        }
        if !self.has_acl && access.rules.is_some() {
            warnings.add(line, "another listener's `acl_file` now applies here too");
        }
        Ok(())
    }

    fn write(&self, settings: &mut Settings) {
        // Always named, because by default a certificate would also log its client in.
        let authenticator = match self.login {
            Login::Certificate => "certificate",
            Login::Password | Login::Unverified => "password",
        };
        for address in &self.addresses {
            let section = self.free_section(settings);
            let bind = SocketAddr::new(*address, self.endpoint.port);
            settings.set(&section, "bind", bind.to_string());
            settings.set(&section, "allow_anonymous", self.allows_anonymous);
            settings.set(&section, "authenticators", vec![authenticator]);
            if let Some(limit) = self.max_connections {
                settings.set(&section, "max_connections", limit);
            }
            if let Some(tls) = &self.tls {
                for (key, path) in &tls.files {
                    settings.set_path(&section, key, path);
                }
                if tls.requires_version_1_3 {
                    settings.set(&section, "min_tls_version", "1.3");
                }
                // mosquitto ignores ALPN, and accepts every version of X.509.
                settings.set(&section, "alpn", Vec::<String>::new());
                if tls.verifies_clients {
                    settings.set(&section, "allow_v1_certificates", true);
                }
            }
        }
    }

    fn free_section(&self, settings: &Settings) -> String {
        let kind = match (self.is_websocket, &self.tls) {
            (false, None) => "tcp",
            (false, Some(_)) => "tls",
            (true, None) => "ws",
            (true, Some(_)) => "wss",
        };
        let mut section = format!("listeners.{kind}.default");
        let mut number = 1;
        while settings.has_section(&section) {
            number += 1;
            section = format!("listeners.{kind}.listener_{number}");
        }
        section
    }
}

/// Returns whether the protocol is WebSocket.
fn take_protocol(section: &mut Section, warnings: &mut Warnings) -> Result<bool, Rejection> {
    let Some(line) = section.take("protocol") else {
        return Ok(false);
    };
    match line.first_word() {
        "mqtt" => Ok(false),
        "websockets" => {
            warnings.add(
                &line,
                "clients must use the URL path /mqtt, unless you set the key `path`",
            );
            Ok(true)
        }
        "http_api" => Err(line.unsupported("Quorate has its own API, on admin.bind")),
        _ => Err(line.error("expected `mqtt` or `websockets`").into()),
    }
}

impl Tls {
    fn take(
        section: &mut Section,
        host: &dyn Host,
        warnings: &mut Warnings,
    ) -> Result<Option<Self>, Rejection> {
        let cert = section.take("certfile");
        let key = section.take("keyfile");
        let required = section.take_enabled("require_certificate")?;
        let Some(first_line) = cert.as_ref().or(key.as_ref()).or(required.as_ref()) else {
            return Ok(None);
        };
        let incomplete = || first_line.unsupported("TLS needs both `certfile` and `keyfile`");
        let cert_line = cert.as_ref().ok_or_else(incomplete)?;
        let key_line = key.as_ref().ok_or_else(incomplete)?;
        let mut files = vec![("cert", cert_line.path(host)), ("key", key_line.path(host))];
        let identity = section.take_enabled("use_identity_as_username")?;
        if let Some(line) = &required {
            let Some(ca) = section.take("cafile") else {
                return Err(line.unsupported("the CA certificates must be in a `cafile`"));
            };
            files.push(("client_ca", ca.path(host)));
            if let Some(crl) = section.take("crlfile") {
                files.push(("crl", crl.path(host)));
                warnings.add(
                    &crl,
                    "unlisted clients are accepted even if their CA has no current list",
                );
            }
        } else if let Some(line) = &identity {
            return Err(line.unsupported("it admits no client without `require_certificate true`"));
        } else if let Some(ca) = section.take("cafile") {
            // OpenSSL completes the server's chain from this file.
            warnings.not_converted(&ca, "append any intermediate certificates to `certfile`");
        }

        let mut requires_version_1_3 = false;
        if let Some(line) = section.take("tls_version") {
            match line.first_word() {
                "tlsv1.3" => requires_version_1_3 = true,
                "tlsv1.2" => {}
                "tlsv1.1" | "tlsv1" => warnings.not_converted(&line, "the minimum is TLS 1.2"),
                _ => return Err(line.error("expected `tlsv1.2` or `tlsv1.3`").into()),
            }
        }
        Ok(Some(Self {
            files,
            requires_version_1_3,
            verifies_clients: required.is_some(),
            identifies_clients: identity.is_some(),
        }))
    }
}

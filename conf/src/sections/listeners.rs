//! The `[listeners.KIND.NAME]` sections. The kind decides which of these structs a section holds.

use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroU32};
use std::path::{Path, PathBuf};

use quorate_model::access::TenantName;

use super::auth::AuthMethod;
use super::declare::{Declared, Key, section};
use super::mqtt::MAX_INFLIGHT;
use crate::diagnostics::Problem;
use crate::value::byte_size::ByteSize;
use crate::value::human_duration::HumanDuration;
use crate::value::listener_id::{ListenerId, ListenerKind};
use crate::value::syntax::{
    boolean, boolean_or_auto, duration, integer, keywords, list, one_of, path, size,
    socket_address, string, to_problem,
};

/// A node's listeners. Both lists are sorted by kind, then by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListenersConfig {
    pub enabled: Vec<Listener>,
    /// Listeners with `enabled = false`. Their other keys are not parsed.
    pub disabled: Vec<ListenerId>,
}

/// An enabled listener. The default is `tcp.default`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listener {
    pub id: ListenerId,
    pub common: ListenerConfig,
    /// Present if and only if the kind is `tls`, `wss` or `quic`.
    pub tls: Option<ListenerTls>,
    /// Present if and only if the kind is `ws` or `wss`.
    pub websocket: Option<WebSocketConfig>,
}

section! {
    /// MQTT listeners are configured in `[listeners.KIND.NAME]` sections. KIND is tcp, tls, ws, wss
    /// or quic; NAME consists of lower-case letters, digits and `_`. The listener tcp.default
    /// exists even if it is not configured. The keys shown for it apply to all kinds unless noted.
    #[derive(PartialEq, Eq)]
    pub struct ListenerConfig {
        /// Address on which the listener accepts clients: UDP for quic listeners, otherwise TCP.
        /// Use `[::]:PORT` for both IPv6 and IPv4.
        #[key(socket_address(), default = "0.0.0.0:1883")]
        pub bind: SocketAddr,

        /// Whether the listener is opened. If false, its other keys are ignored.
        #[key(boolean(), default = true)]
        pub enabled: bool,

        /// Maximum number of connected clients on the listener. A further client displaces one of
        /// the principal that has the most, or else is refused. Another sixteenth, from 4 to 256,
        /// may be logging in.
        #[key(integer(1..=u32::MAX), default = 10000000)]
        pub max_connections: NonZeroU32,

        /// Maximum number of concurrent connections from one IPv4 address or IPv6 /64 network, or
        /// "off" for no limit. With proxy_protocol, the address in the header counts, from the
        /// CONNECT on. Connections that were opened while there was no limit do not count.
        #[key(integer(1..=u32::MAX).or_off(), default = "off")]
        pub max_connections_per_address: Option<NonZeroU32>,

        /// Maximum number of new connections that the listener accepts per second, or "off" for no
        /// limit. Further connections wait.
        #[key(integer(1..=u32::MAX).or_off(), default = "off")]
        pub max_connect_rate: Option<NonZeroU32>,

        /// Time allowed from accepting a connection to receiving a complete CONNECT packet,
        /// including the PROXY header and the TLS and WebSocket handshakes.
        #[key(duration(), default = "15s")]
        pub first_packet_timeout: HumanDuration,

        /// Maximum number of bytes read per second from one connection, such as "1MB", or "off" for
        /// no limit. A topic alias counts as its topic. Above the limit, reads pause.
        #[key(size(1..=1 << 40).or_off(), default = "off")]
        pub max_bytes_rate: Option<ByteSize>,

        /// Maximum number of PUBLISH packets read per second from one connection, or "off" for no
        /// limit. Above the limit, reads pause.
        #[key(integer(1..=u32::MAX).or_off(), default = "off")]
        pub max_messages_rate: Option<NonZeroU32>,

        /// Maximum number of unacknowledged QoS 1 and 2 messages sent to one client (1 to 32767),
        /// or "auto" to follow mqtt.max_inflight.
        #[key(integer(1..=MAX_INFLIGHT).or_auto(), default = "auto")]
        pub max_inflight: Option<NonZeroU16>,

        /// Whether each connection starts with a PROXY protocol header (version 1 or 2). Enable
        /// this only if nothing but the proxy can reach the listener, because the header can claim
        /// any client address. Not available on quic listeners.
        #[key(boolean(), default = false)]
        pub proxy_protocol: bool,

        /// The authenticators that a client's credentials pass through, in order: any of
        /// "certificate", "password", "jwt", "http" and "postgres". By default, these are
        /// certificate if the listener verifies client certificates, password, and the other three
        /// if configured.
        #[key(
            list("authenticator", one_of(AuthMethod::ALL, AuthMethod::as_str)),
            example = ["jwt", "password"]
        )]
        pub authenticators: Vec<AuthMethod>,

        /// Whether clients may connect to this listener without credentials: true, false, or
        /// "auto" to follow auth.allow_anonymous.
        #[key(boolean_or_auto(), default = "auto")]
        pub allow_anonymous: Option<bool>,

        /// The tenant of all clients of this listener. They are refused unless it exists and is
        /// active. Tokens, certificates and backend responses that name no tenant get this one, so
        /// list only authenticators whose clients may enter it. By default, a client's credentials
        /// decide its tenant.
        #[key(string(tenant_name).optional(), example = "acme")]
        pub tenant: Option<TenantName>,
    }
}

section! {
    /// MQTT over TLS. This listener and the following ones exist only if their section is present.
    /// When you add one with TLS, also set listeners.tcp.default.enabled to true or false, or the
    /// node warns that the plaintext listener is still open.
    #[derive(PartialEq, Eq)]
    pub struct ListenerTls {
        /// PEM file with the server certificate, followed by any intermediate certificates.
        /// Required on tls, wss and quic listeners.
        #[key(path(), example = "/etc/quorate/server.pem")]
        pub cert: PathBuf,

        /// PEM file with the private key of the server certificate. Required on tls, wss and quic
        /// listeners.
        #[key(path(), example = "/etc/quorate/server.key")]
        pub key: PathBuf,

        /// PEM file with the CA certificates that verify client certificates. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/clients.pem")]
        pub client_ca: Option<PathBuf>,

        /// File with the revocation lists of CAs in client_ca: one or more in PEM, or one in DER.
        /// Clients with a revoked certificate are refused and disconnected. A CA needs no list, and
        /// an outdated list stays in force. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/clients.crl")]
        pub crl: Option<PathBuf>,

        /// Whether clients must present a certificate: "none", "optional" or "required". The last
        /// two need the listener's client_ca. The default is "required" if client_ca is set and
        /// "none" otherwise.
        #[key(one_of(Verify::ALL, Verify::as_str), default = "none", example = "required")]
        pub verify: Verify,

        /// The part of a client certificate that becomes the client's user name: "cn" for the
        /// Common Name, or "dns", "uri" or "email" for the first subject alternative name of that
        /// type.
        #[key(one_of(CertificateName::ALL, CertificateName::as_str), default = "cn")]
        pub certificate_name: CertificateName,

        /// Whether a client certificate is refused unless one of its CAs belongs to a tenant. Set
        /// this if client_ca has the CAs of tenants. Otherwise, the certificates of a CA that no
        /// tenant has been given are accepted in the listener's tenant, or in the default one.
        #[key(boolean(), default = false)]
        pub require_tenant_ca: bool,

        /// Lowest TLS version that the listener accepts: "1.2" or "1.3". Not available on quic
        /// listeners, which always use TLS 1.3.
        #[key(
            one_of(TlsVersion::ALL, TlsVersion::as_str),
            default = "1.2",
            name = "min_tls_version"
        )]
        pub min_version: TlsVersion,

        /// Whether client certificates of X.509 version 1 are accepted. A CA in client_ca must have
        /// signed them directly. Their validity period and revocation are checked as usual.
        #[key(boolean(), default = false)]
        pub allow_v1_certificates: bool,

        /// The ALPN protocol names that the listener accepts, in order of preference; wss listeners
        /// add "http/1.1". A client that offers only other names is refused. Except on quic
        /// listeners, a client need not offer any, and an empty list ignores what it offers.
        #[key(list("name", string(alpn_name)), default = ["mqtt"])]
        pub alpn: Vec<String>,

        /// Maximum amount of data in an encrypted TLS record to a client, from 512B to 16KB. Lower
        /// it for devices that have a small buffer and do not ask for small records. Not available
        /// on quic listeners.
        #[key(size(512..=16 << 10), default = "16KB")]
        pub max_record_size: ByteSize,
    }
}

section! {
    /// MQTT over WebSocket.
    #[derive(PartialEq, Eq)]
    pub struct WebSocketConfig {
        /// URL path of the WebSocket endpoint.
        #[key(string(url_path), default = "/mqtt")]
        pub path: String,

        /// Maximum size of one WebSocket message, at most 1GB. The default is mqtt.max_packet_size
        /// plus 64KB.
        #[key(size(1..=1 << 30), default = "1088KB", example = "1088KB")]
        pub max_message_size: ByteSize,

        /// The web origins whose pages may connect. A request from another origin is refused with
        /// status 403; one without an Origin header, as from a client that is not a browser, is
        /// accepted. By default, any origin may connect.
        #[key(list("origin", string(web_origin)), example = ["https://app.example.com"])]
        pub allowed_origins: Vec<String>,
    }
}

keywords! {
    /// Whether clients must present a certificate.
    pub enum Verify {
        None = "none",
        /// A client may omit its certificate, but one that it presents must be valid.
        Optional = "optional",
        Required = "required",
    }
}

keywords! {
    /// The part of a client certificate that names the client.
    pub enum CertificateName {
        CommonName = "cn",
        Dns = "dns",
        Uri = "uri",
        Email = "email",
    }
}

keywords! {
    pub enum TlsVersion {
        V1_2 = "1.2",
        V1_3 = "1.3",
    }
}

impl ListenerTls {
    /// The CAs that verify client certificates, or `None` if the listener does not request any.
    pub fn verifying_ca(&self) -> Option<&Path> {
        self.client_ca
            .as_deref()
            .filter(|_| self.verify != Verify::None)
    }
}

/// The description and the keys of one kind of listener.
pub(super) fn declaration(kind: ListenerKind) -> (&'static str, Vec<Key>) {
    let (doc, bind) = match kind {
        ListenerKind::Tcp => return (ListenerConfig::DOC, ListenerConfig::keys()),
        ListenerKind::Tls => (ListenerTls::DOC, r#""0.0.0.0:8883""#),
        ListenerKind::Ws => (WebSocketConfig::DOC, r#""0.0.0.0:8083""#),
        ListenerKind::Wss => (
            " MQTT over WebSocket with TLS. Accepts all keys of the tls and ws listeners.",
            r#""0.0.0.0:8084""#,
        ),
        ListenerKind::Quic => (
            " MQTT over QUIC (TLS 1.3), on one or several streams. Also accepts client_ca, crl,\n \
             verify, certificate_name, require_tenant_ca, allow_v1_certificates and alpn, like a\n \
             tls listener.",
            r#""0.0.0.0:14567""#,
        ),
    };
    let mut keys = ListenerConfig::keys();
    for key in keys.iter_mut().filter(|key| key.name == "bind") {
        key.default = Some(bind);
    }
    if kind.has_tls() {
        keys.extend(ListenerTls::keys());
    }
    if kind.has_websocket() {
        keys.extend(WebSocketConfig::keys());
    }
    if kind == ListenerKind::Quic {
        let tcp_only = ["proxy_protocol", "min_tls_version", "max_record_size"];
        keys.retain(|key| !tcp_only.contains(&key.name));
    }
    (doc, keys)
}

fn tenant_name(text: &str) -> Result<TenantName, Problem> {
    TenantName::new(text).map_err(to_problem)
}

fn alpn_name(text: &str) -> Result<String, Problem> {
    if (1..=255).contains(&text.len()) {
        return Ok(text.to_owned());
    }
    Err(Problem::new("expected 1 to 255 bytes"))
}

fn url_path(text: &str) -> Result<String, Problem> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'?' | b'#');
    if text.starts_with('/') && text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err(Problem::new(format!("`{text}` is not a valid URL path"))
        .with_hint("use a path such as /mqtt, without `?` or `#`"))
}

/// Returns the origin as a browser sends it: in lower case, and without a default port.
fn web_origin(text: &str) -> Result<String, Problem> {
    let origin = text.strip_suffix('/').unwrap_or(text).to_ascii_lowercase();
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"/*?#@".contains(&byte);
    let default_port = match origin.split_once("://") {
        Some((scheme, host)) if !host.is_empty() && host.bytes().all(is_allowed) => match scheme {
            "http" => ":80",
            "https" => ":443",
            _ => "",
        },
        _ => {
            let message = "expected SCHEME://HOST[:PORT], without a path or wildcards";
            return Err(Problem::new(message));
        }
    };
    let shortened = origin.strip_suffix(default_port);
    Ok(shortened.unwrap_or(&origin).to_owned())
}

//! Reads the `[listeners.KIND.NAME]` sections of the configuration, which set up the MQTT
//! listeners.
//!
//! `Reader` takes its values from `merged`, the combination of all configuration sources, which
//! also knows the *origin* (source) of each value. So that all errors are reported together, a
//! method that meets an invalid value records it in `problems` and returns `None`, and callers
//! apply `?` only after reading every key. `required` reads a key that has a default; `optional`
//! returns `Some(None)` for a key that is unset.

use std::num::NonZeroU32;
use std::path::PathBuf;

use quorate_model::cluster::member::Roles;

use super::Reader;
use super::parsers::{
    boolean, duration, file_path, integer_in, one_of, or_off, size_in, socket_address,
    unknown_value,
};
use crate::byte_size::ByteSize;
use crate::listener_config::{ListenerConfig, ListenerTransport, WebSocketConfig};
use crate::listener_id::{ListenerId, ListenerKind, ListenerName};
use crate::listener_tls::{ClientCertificates, ListenerTls, TlsVersion};
use crate::listeners_config::ListenersConfig;
use crate::mqtt_config::MqttConfig;
use crate::problem::Problem;

/// How far the default WebSocket message limit exceeds the maximum packet size. Clients may batch
/// several packets into one message.
const WEBSOCKET_HEADROOM_BYTES: u64 = 64 << 10;
const MAX_WEBSOCKET_MESSAGE_BYTES: u64 = 1 << 30;
const MAX_BYTES_PER_SECOND: u64 = 1 << 40;

/// The path of one listener's section, such as `listeners.tcp.default`.
struct SectionPath(String);

impl SectionPath {
    fn key(&self, name: &str) -> String {
        format!("{}.{name}", self.0)
    }
}

impl Reader<'_> {
    /// Reads all listeners. `roles` and `mqtt` are `None` if those settings were invalid.
    ///
    /// A node with only the core role (a Raft member) serves no clients, so it skips the built-in
    /// default listener. Listeners that the user configured are still read, so that validation can
    /// reject them.
    pub(super) fn listeners(
        &mut self,
        roles: Option<Roles>,
        mqtt: Option<&MqttConfig>,
    ) -> Option<ListenersConfig> {
        let mut listeners = ListenersConfig::default();
        let mut is_valid = true;
        for id in self.listener_ids() {
            let section = SectionPath(id.section());
            // A listener section has an origin only if the user mentioned it.
            let is_explicit = self.merged.origins().contains(&id.section());
            if roles == Some(Roles::Core) && !is_explicit {
                continue;
            }
            match self.required(&section.key("enabled"), boolean) {
                Some(true) => match self.listener(id, &section, mqtt) {
                    Some(listener) => listeners.enabled.push(listener),
                    None => is_valid = false,
                },
                Some(false) => listeners.disabled.push(id),
                None => is_valid = false,
            }
        }
        is_valid.then_some(listeners)
    }

    fn listener_ids(&self) -> Vec<ListenerId> {
        let mut ids = Vec::new();
        for kind in ListenerKind::ALL {
            let names = self
                .merged
                .subsection_names(&format!("listeners.{}", kind.as_str()));
            let names = names.iter().filter_map(|name| ListenerName::new(name).ok());
            ids.extend(names.map(|name| ListenerId { kind, name }));
        }
        ids
    }

    fn listener(
        &mut self,
        id: ListenerId,
        section: &SectionPath,
        mqtt: Option<&MqttConfig>,
    ) -> Option<ListenerConfig> {
        let positive = NonZeroU32::MIN..=NonZeroU32::MAX;
        // A parser for a positive rate, or `off` for no limit.
        let rate = || or_off(integer_in(positive.clone()));
        let bind = self.required(&section.key("bind"), socket_address);
        let max_connections = self.required(
            &section.key("max_connections"),
            integer_in(positive.clone()),
        );
        let connect_rate = self.required(&section.key("max_connect_rate"), rate());
        let timeout = self.required(&section.key("first_packet_timeout"), duration);
        let bytes_rate = or_off(size_in(1..=MAX_BYTES_PER_SECOND));
        let bytes_rate = self.required(&section.key("max_bytes_rate"), bytes_rate);
        let messages_rate = self.required(&section.key("max_messages_rate"), rate());
        let transport = self.listener_transport(id.kind, section, mqtt);
        Some(ListenerConfig {
            id,
            bind: bind?,
            max_connections: max_connections?,
            max_connect_rate: connect_rate?,
            first_packet_timeout: timeout?,
            max_bytes_rate: bytes_rate?,
            max_messages_rate: messages_rate?,
            transport: transport?,
        })
    }

    fn listener_transport(
        &mut self,
        kind: ListenerKind,
        section: &SectionPath,
        mqtt: Option<&MqttConfig>,
    ) -> Option<ListenerTransport> {
        if kind == ListenerKind::Quic {
            let tls = self.listener_tls(section, Some(TlsVersion::V1_3))?;
            return Some(ListenerTransport::Quic { tls });
        }
        let proxy_protocol = self.required(&section.key("proxy_protocol"), boolean);
        let tls = kind.has_tls().then(|| self.listener_tls(section, None));
        let websocket = kind.has_websocket().then(|| self.websocket(section, mqtt));
        Some(ListenerTransport::Stream {
            proxy_protocol: proxy_protocol?,
            tls: transpose(tls)?,
            websocket: transpose(websocket)?,
        })
    }

    fn websocket(
        &mut self,
        section: &SectionPath,
        mqtt: Option<&MqttConfig>,
    ) -> Option<WebSocketConfig> {
        let path = self.required(&section.key("path"), parse_url_path);
        let size = size_in(1..=MAX_WEBSOCKET_MESSAGE_BYTES);
        let max_message_size = self.optional(&section.key("max_message_size"), size)?;
        let packet_size = mqtt?.max_packet_size;
        Some(WebSocketConfig {
            path: path?,
            max_message_size: max_message_size.unwrap_or(ByteSize::new(
                packet_size.bytes() + WEBSOCKET_HEADROOM_BYTES,
            )),
        })
    }

    /// `fixed_version` replaces the `min_tls_version` key for QUIC, which always uses TLS 1.3.
    fn listener_tls(
        &mut self,
        section: &SectionPath,
        fixed_version: Option<TlsVersion>,
    ) -> Option<ListenerTls> {
        let cert = self.certificate_file(section, "cert");
        let key = self.certificate_file(section, "key");
        let min_version = fixed_version.or_else(|| {
            let version = one_of(TlsVersion::ALL, TlsVersion::as_str);
            self.required(&section.key("min_tls_version"), version)
        });
        let client_certificates = self.client_certificates(section);
        Some(ListenerTls {
            cert: cert?,
            key: key?,
            min_version: min_version?,
            client_certificates: client_certificates?,
        })
    }

    fn certificate_file(&mut self, section: &SectionPath, name: &str) -> Option<PathBuf> {
        let path = self.optional(&section.key(name), file_path)?;
        if path.is_none() {
            let origin = self.merged.origins().get(&section.0);
            let problem = Problem::new(format!("`{name}` is missing"))
                .for_key(&section.0)
                .with_origin(origin)
                .with_hint(format!("set {} to a PEM file", section.key(name)));
            self.problems.push(problem);
        }
        path
    }

    /// Reads `client_ca` and `verify`. If `verify` is unset, client certificates are required
    /// exactly when `client_ca` is set.
    fn client_certificates(&mut self, section: &SectionPath) -> Option<ClientCertificates> {
        let ca = self.optional(&section.key("client_ca"), file_path);
        let verify = self.optional(&section.key("verify"), |text| {
            let known = ClientCertificates::NAMES.into_iter();
            let matched = known.clone().find(|name| *name == text);
            matched.ok_or_else(|| unknown_value(text, &ClientCertificates::NAMES))
        });
        match (ca?, verify?) {
            (Some(ca), None | Some("required")) => Some(ClientCertificates::Required { ca }),
            (Some(ca), Some("optional")) => Some(ClientCertificates::Optional { ca }),
            (_, Some("none")) | (None, None) => Some(ClientCertificates::NotRequested),
            (_, Some(verify)) => {
                let key = section.key("verify");
                let problem = Problem::new(format!("`{verify}` also requires client_ca"))
                    .for_key(&key)
                    .with_origin(self.merged.origins().get(&key))
                    .with_hint(format!(
                        "set {} to the PEM file of the CA that signs client certificates",
                        section.key("client_ca")
                    ));
                self.problems.push(problem);
                None
            }
        }
    }
}

/// Swaps the two `Option`s. In `setting`, `None` means that the setting does not apply to this kind
/// of listener, and `Some(None)` that it is invalid. The result follows the reader's convention:
/// `None` if invalid, `Some(None)` if not applicable.
fn transpose<T>(setting: Option<Option<T>>) -> Option<Option<T>> {
    match setting {
        Some(parsed) => parsed.map(Some),
        None => Some(None),
    }
}

fn parse_url_path(text: &str) -> Result<String, Problem> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'?' | b'#');
    if text.starts_with('/') && text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err(Problem::new(format!("`{text}` is not a valid URL path"))
        .with_hint("use a path such as /mqtt, without `?` or `#`"))
}

//! Checks of the settings that concern MQTT clients: `[listeners]`, `[mqtt]` and `[auth]`.

use quorate_model::cluster::member::Roles;

use super::Findings;
use crate::diagnostics::Problem;
use crate::sections::Config;
use crate::sections::listeners::{Listener, Verify};
use crate::sections::mqtt::MqttConfig;

pub(super) fn check(config: &Config, findings: &mut Findings<'_>) {
    check_mqtt(&config.mqtt, findings);
    for listener in &config.listeners.enabled {
        check_listener(config, listener, findings);
    }
    check_authentication(config, findings);
    check_implicit_plaintext(&config.listeners.enabled, findings);
}

fn check_mqtt(mqtt: &MqttConfig, findings: &mut Findings<'_>) {
    let (v3, max) = (mqtt.session_expiry_v3, mqtt.session_expiry_max);
    if v3 > max {
        findings.reject(
            "mqtt.session_expiry_v3",
            &format!("{v3} is more than mqtt.session_expiry_max, which is {max}"),
            "raise mqtt.session_expiry_max, or remove mqtt.session_expiry_v3",
        );
    }
    let packet_size = mqtt.max_packet_size;
    for (key, limit, consequence) in [
        (
            "mqtt.max_queue_bytes",
            mqtt.max_queue_bytes,
            "a single large message can fill a session's queue",
        ),
        (
            "mqtt.max_partial_packet_bytes",
            mqtt.max_partial_packet_bytes,
            "a client that sends a large packet slowly will be disconnected",
        ),
    ] {
        if limit < packet_size {
            let message = format!(
                "{limit} is less than mqtt.max_packet_size, which is {packet_size}: {consequence}"
            );
            findings.warn(key, &message, &format!("set it to {packet_size} or more"));
        }
    }
}

fn check_listener(config: &Config, listener: &Listener, findings: &mut Findings<'_>) {
    let section = listener.id.section();
    if config.node.roles == Roles::Core {
        findings.reject(
            &section,
            "a core-only node cannot serve clients",
            &format!("add replicant to node.roles, or set {section}.enabled to false"),
        );
    }
    if let Some(tls) = &listener.tls {
        findings.require_readable(&format!("{section}.cert"), &tls.cert);
        findings.require_readable(&format!("{section}.key"), &tls.key);
        if let Some(ca) = tls.verifying_ca() {
            findings.require_readable(&format!("{section}.client_ca"), ca);
        }
    }
    let packet_size = config.mqtt.max_packet_size;
    if let Some(websocket) = &listener.websocket
        && websocket.max_message_size < packet_size
    {
        let key = format!("{section}.max_message_size");
        let message = format!(
            "{} is less than mqtt.max_packet_size, which is {packet_size}, and most clients send \
             a packet as one message",
            websocket.max_message_size
        );
        findings.warn(&key, &message, &format!("remove {key}"));
    }
}

fn check_authentication(config: &Config, findings: &mut Findings<'_>) {
    let listeners = &config.listeners.enabled;
    // A proxy can pass on the certificate that a client presented to it.
    let accepts_certificates = listeners.iter().any(|listener| {
        let tls = listener.tls.as_ref();
        listener.common.proxy_protocol || tls.is_some_and(|tls| tls.verify != Verify::None)
    });
    if let Some(users) = &config.auth.scram_users {
        findings.require_readable("auth.scram_users", users);
    } else if !config.auth.allow_anonymous && !accepts_certificates && !listeners.is_empty() {
        findings.reject(
            "auth.allow_anonymous",
            "no client could connect: no authentication method is configured",
            "set auth.scram_users, or `verify = \"required\"` on a TLS listener",
        );
    }
}

/// An operator who adds a TLS listener may not realise that the built-in plaintext listener is
/// still open. Setting any key of that listener gives it an origin, which silences the warning.
fn check_implicit_plaintext(listeners: &[Listener], findings: &mut Findings<'_>) {
    let has_tls = listeners.iter().any(|listener| listener.tls.is_some());
    for listener in listeners {
        let (section, bind) = (listener.id.section(), listener.common.bind);
        if has_tls && !findings.origins.contains(&section) {
            let message = format!(
                "{section} is enabled by default and accepts connections without TLS on {bind}"
            );
            let hint = format!("set {section}.enabled to false, or to true to keep it");
            findings
                .warnings
                .push(Problem::new(message).with_hint(hint));
        }
    }
}

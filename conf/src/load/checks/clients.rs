//! Checks of the settings that concern MQTT clients: `[listeners]`, `[mqtt]` and `[auth]`.

use quorate_model::cluster::member::Roles;

use super::Findings;
use crate::diagnostics::Problem;
use crate::load::secrets::{read_secret, resolve_secret};
use crate::sections::Config;
use crate::sections::auth::{AuthMethod, HashAlgorithm, PostgresAuthConfig, SslMode};
use crate::sections::listeners::{Listener, Verify};
use crate::sections::mqtt::MqttConfig;
use crate::value::host_port::HostPort;
use crate::value::listener_id::ListenerKind;

/// The minimum of RFC 7518 for HS256.
const MIN_JWT_SECRET_BYTES: usize = 32;
const JWT_KEY_HINT: &str = "set auth.jwt.secret, auth.jwt.public_key or auth.jwt.jwks_url";
const HTTP_URL_HINT: &str = "set auth.http.url";
const POSTGRES_SERVERS_HINT: &str = "set auth.postgres.servers";

pub(super) fn check(config: &Config, findings: &mut Findings<'_>) {
    check_mqtt(&config.mqtt, findings);
    for listener in &config.listeners.enabled {
        check_listener(config, listener, findings);
        check_authenticators(config, listener, findings);
    }
    check_authentication(config, findings);
    check_postgres(&config.auth_postgres, findings);
    check_implicit_plaintext(&config.listeners.enabled, findings);
}

pub(super) fn check_files(config: &Config, findings: &mut Findings<'_>) {
    for listener in &config.listeners.enabled {
        let Some(tls) = &listener.tls else {
            continue;
        };
        let section = listener.id.section();
        findings.require_readable(&format!("{section}.cert"), &tls.cert);
        findings.require_readable(&format!("{section}.key"), &tls.key);
        if let Some(ca) = tls.verifying_ca() {
            findings.require_readable(&format!("{section}.client_ca"), ca);
        }
        if let Some(crl) = tls.crl.as_ref().filter(|_| tls.verify != Verify::None) {
            findings.require_readable(&format!("{section}.crl"), crl);
        }
    }
    let jwt = &config.auth_jwt;
    let http = &config.auth_http;
    let postgres = &config.auth_postgres;
    for (key, file) in [
        ("auth.file", &config.auth.file),
        ("auth.jwt.ca", &jwt.ca),
        ("auth.jwt.cert", &jwt.cert),
        ("auth.jwt.key", &jwt.key),
        ("auth.http.ca", &http.ca),
        ("auth.http.cert", &http.cert),
        ("auth.http.key", &http.key),
        ("auth.postgres.ca", &postgres.ca),
        ("auth.postgres.cert", &postgres.cert),
        ("auth.postgres.key", &postgres.key),
    ] {
        if let Some(file) = file {
            findings.require_readable(key, file);
        }
    }
    for (key, file) in jwt.public_keys() {
        findings.require_readable(key, file);
    }
    let password = postgres.password.iter();
    let password = password.map(|secret| ("auth.postgres.password", secret));
    for (key, secret) in jwt.secrets().chain(password) {
        match read_secret("secret", secret.reveal()) {
            Ok((_, warning)) => findings.warnings.extend(warning),
            Err(problem) => findings.errors.push(problem.at(key, findings.origins)),
        }
    }
}

pub(super) fn check_mqtt(mqtt: &MqttConfig, findings: &mut Findings<'_>) {
    let v3 = mqtt.session_expiry_v3;
    let max = mqtt.session_expiry_max;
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
    if let Some(tls) = &listener.tls
        && tls.alpn.is_empty()
        && listener.id.kind == ListenerKind::Quic
    {
        let hint = "list the names that the clients offer, such as mqtt";
        findings.reject(&format!("{section}.alpn"), "QUIC requires ALPN", hint);
    }
    if let Some(tls) = &listener.tls
        && tls.verify == Verify::None
    {
        let dependent = [
            ("crl", tls.crl.is_some()),
            ("require_tenant_ca", tls.require_tenant_ca),
        ];
        for (name, _) in dependent.into_iter().filter(|(_, is_set)| *is_set) {
            let key = format!("{section}.{name}");
            let hint = format!("set {section}.client_ca, and do not set verify to none");
            findings.reject(&key, "the listener verifies no client certificates", &hint);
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

fn check_authenticators(config: &Config, listener: &Listener, findings: &mut Findings<'_>) {
    let section = listener.id.section();
    // A proxy can pass on the certificate that a client presented to it.
    let gets_certificates = listener.common.proxy_protocol
        || (listener.tls.as_ref()).is_some_and(|tls| tls.verify != Verify::None);
    for method in &listener.common.authenticators {
        let hint = match method {
            AuthMethod::Certificate if !gets_certificates => "set client_ca on a TLS listener",
            AuthMethod::Jwt if !config.auth_jwt.is_enabled() => JWT_KEY_HINT,
            AuthMethod::Http if config.auth_http.url.is_none() => HTTP_URL_HINT,
            AuthMethod::Postgres if !config.auth_postgres.is_enabled() => POSTGRES_SERVERS_HINT,
            _ => continue,
        };
        let message = format!("the authenticator `{}` is not configured", method.as_str());
        findings.reject(&format!("{section}.authenticators"), &message, hint);
    }
}

fn check_authentication(config: &Config, findings: &mut Findings<'_>) {
    let jwt = &config.auth_jwt;
    let http = &config.auth_http;
    findings.require_both_or_neither("auth.jwt.cert", "auth.jwt.key");
    findings.require_both_or_neither("auth.http.cert", "auth.http.key");
    // A partly configured section enables no authenticator, so clients might connect
    // unauthenticated although the operator expects them to be checked.
    let has_claims = !jwt.claims.is_empty() || jwt.tenant_claim.is_some();
    let has_jwt_settings = jwt.issuer.is_some() || jwt.audience.is_some() || has_claims;
    if !jwt.is_enabled() && (has_jwt_settings || jwt.ca.is_some() || jwt.cert.is_some()) {
        let problem = Problem::new("there is no key to verify tokens with").for_key("auth.jwt");
        findings.errors.push(problem.with_hint(JWT_KEY_HINT));
    }
    let has_http_settings = !http.headers.is_empty() || !http.body.is_empty();
    if http.url.is_none() && (has_http_settings || http.ca.is_some() || http.cert.is_some()) {
        let problem = Problem::new("there is no backend to ask").for_key("auth.http");
        findings.errors.push(problem.with_hint(HTTP_URL_HINT));
    }
    let min_length = if jwt.secret_base64 {
        (MIN_JWT_SECRET_BYTES * 4).div_ceil(3)
    } else {
        MIN_JWT_SECRET_BYTES
    };
    for (key, secret) in jwt.secrets() {
        // Reading a pipe or a device might never end. The node refuses it after these checks.
        if secret.file().is_some_and(|file| !file.is_file()) {
            continue;
        }
        if resolve_secret(secret).is_ok_and(|secret| secret.reveal().len() < min_length) {
            findings.warn(
                key,
                "a short secret can be guessed offline from any token",
                &format!("use at least {MIN_JWT_SECRET_BYTES} random bytes"),
            );
        }
    }
    for (key, url) in [
        ("auth.jwt.jwks_url", &jwt.jwks_url),
        ("auth.http.url", &config.auth_http.url),
    ] {
        let message = "anyone on the network path can forge the response";
        findings.warn_of_plain_http(key, url.as_deref(), message);
    }
    if jwt.jwks_url.is_some() && jwt.audience.is_none() && jwt.claims.is_empty() {
        findings.warn(
            "auth.jwt.jwks_url",
            "tokens that the provider issued for other applications are accepted too",
            "set auth.jwt.audience",
        );
    }
}

fn check_postgres(postgres: &PostgresAuthConfig, findings: &mut Findings<'_>) {
    findings.require_both_or_neither("auth.postgres.cert", "auth.postgres.key");
    if !postgres.is_enabled() {
        if *postgres != PostgresAuthConfig::default() {
            let problem = Problem::new("there is no database to ask").for_key("auth.postgres");
            findings
                .errors
                .push(problem.with_hint(POSTGRES_SERVERS_HINT));
        }
        return;
    }
    // The hashes do not say how they were computed. EMQX's configuration file and its dashboard
    // have different defaults, so any default here would refuse some operator's clients.
    let mut required = vec![
        ("user_query", postgres.user_query.is_some()),
        ("algorithm", postgres.algorithm.is_some()),
    ];
    match postgres.algorithm {
        None | Some(HashAlgorithm::Bcrypt) => {}
        Some(HashAlgorithm::Pbkdf2) => required.extend([
            ("mac", postgres.mac.is_some()),
            ("iterations", postgres.iterations.is_some()),
        ]),
        Some(_) => required.push(("salt_position", postgres.salt_position.is_some())),
    }
    for (name, _) in required.into_iter().filter(|(_, is_set)| !is_set) {
        let message = format!("also requires auth.postgres.{name}");
        let hint = "EMQX's authenticator has these in `query` and `password_hash_algorithm`";
        findings.reject("auth.postgres.servers", &message, hint);
    }
    let has_tls_files = postgres.ca.is_some() || postgres.cert.is_some();
    if postgres.sslmode == SslMode::Disable && has_tls_files {
        let message = "`disable` contradicts auth.postgres.ca and auth.postgres.cert";
        findings.reject("auth.postgres.sslmode", message, "remove one or the other");
    }
    let is_verified = postgres.sslmode == SslMode::VerifyFull || postgres.ca.is_some();
    if !is_verified && !postgres.servers.iter().all(HostPort::is_loopback) {
        findings.warn(
            "auth.postgres.servers",
            "anyone on the network path can forge users and rules",
            "set auth.postgres.ca, or auth.postgres.sslmode to verify-full",
        );
    }
}

/// An operator who adds a TLS listener may not realise that the built-in plaintext listener is
/// still open. Setting any key of that listener silences the warning, because `origins`, which
/// records where each setting came from, then contains its section.
fn check_implicit_plaintext(listeners: &[Listener], findings: &mut Findings<'_>) {
    let has_tls = listeners.iter().any(|listener| listener.tls.is_some());
    for listener in listeners {
        let section = listener.id.section();
        let bind = listener.common.bind;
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

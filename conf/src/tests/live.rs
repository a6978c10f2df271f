//! Changes to the configuration of a running node.

use crate::{LoadedConfig, Sources, is_sealed, load, masked};

fn loaded(flags: &[&str]) -> LoadedConfig {
    let overrides = flags.iter().map(ToString::to_string).collect();
    load(&Sources {
        overrides,
        ..Sources::default()
    })
    .unwrap()
}

fn owned(values: &[(&str, &str)]) -> Vec<(String, String)> {
    let values = values.iter();
    Vec::from_iter(values.map(|(key, text)| (key.to_string(), text.to_string())))
}

fn with(base: &LoadedConfig, values: &[(&str, &str)]) -> Result<LoadedConfig, String> {
    base.with_overrides(&owned(values))
        .map_err(|error| error.to_string())
}

fn listeners(loaded: &LoadedConfig) -> Vec<String> {
    let enabled = loaded.config.listeners.enabled.iter();
    enabled.map(|listener| listener.id.to_string()).collect()
}

#[test]
fn cluster_values_win_and_update_derived_defaults() {
    let base = loaded(&["mqtt.max_inflight=5"]);
    let values = [
        ("mqtt.max_inflight", "7"),
        ("mqtt.session_expiry_max", "1h"),
    ];
    let changed = with(&base, &values).unwrap();
    assert_eq!(changed.config.mqtt.max_inflight.unwrap().get(), 7);
    assert_eq!(
        changed.origins.get("mqtt.max_inflight").to_string(),
        "cluster"
    );
    assert_eq!(changed.config.mqtt.session_expiry_v3.to_string(), "1h");
}

#[test]
fn entries_that_a_cluster_table_leaves_in_force_are_named_without_values() {
    let base = loaded(&[
        "auth.http.url=https://backend",
        "auth.http.headers.kept=hunter2",
        "auth.http.headers.replaced=a",
    ]);
    let table = r#"{ replaced = "b", added = "c" }"#;
    let changed = with(&base, &[("auth.http.headers", table)]).unwrap();
    assert_eq!(
        changed.local_entries("auth.http.headers"),
        [r#"auth.http.headers."kept" (--set auth.http.headers.kept)"#]
    );
    for key in ["auth.http.headers.kept", "auth.http.url", "auth.jwt.claims"] {
        assert!(changed.local_entries(key).is_empty(), "{key}");
    }
}

#[test]
fn invalid_cluster_values_are_all_reported() {
    let values = [
        ("mqtt.max_inflight", "0"),
        ("broker.threads", "2"),
        ("mqtt.max_qoss", "1"),
    ];
    let error = with(&loaded(&[]), &values).unwrap_err();
    for expected in [
        "mqtt.max_inflight:",
        "broker.threads: changing this key needs a restart",
        "mqtt.max_qos`?",
    ] {
        assert!(error.contains(expected), "{error}");
    }
    let error = with(&loaded(&[]), &[("mqtt.session_expiry_v3", "30d")]).unwrap_err();
    assert!(
        error.contains("more than mqtt.session_expiry_max"),
        "{error}"
    );
}

#[test]
fn only_bind_adds_a_listener_and_only_on_a_replicant() {
    let values = [
        ("listeners.ws.web.allow_anonymous", "false"),
        ("listeners.ws.web.bind", "127.0.0.1:8083"),
        ("listeners.tcp.other.max_connections", "5"),
    ];
    let changed = with(&loaded(&[]), &values).unwrap();
    assert_eq!(listeners(&changed), ["tcp.default", "ws.web"]);
    let web = &changed.config.listeners.enabled[1];
    assert_eq!(web.common.allow_anonymous, Some(false));
    let core = with(&loaded(&[r#"node.roles=["core"]"#]), &values).unwrap();
    assert!(listeners(&core).is_empty());
}

#[test]
fn added_or_enabled_listener_is_checked_as_at_startup() {
    let base = loaded(&[
        "listeners.ws.off.enabled=false",
        "listeners.ws.off.path=relative",
    ]);
    for (key, text, expected) in [
        ("listeners.ws.off.enabled", "true", "not a valid URL path"),
        ("listeners.tls.a.bind", "0.0.0.0:8883", "`cert` is missing"),
        ("listeners.tcp.a.bind", "0.0.0.0:1883", "both use TCP port"),
    ] {
        let error = with(&base, &[(key, text)]).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn conflicting_cluster_value_closes_only_its_own_listener() {
    let values = owned(&[
        ("listeners.tcp.tokens.authenticators", "jwt"),
        ("listeners.tcp.tokens.bind", "127.0.0.1:1884"),
        ("mqtt.session_expiry_max", "1d"),
        ("sessions.max_log_bytes", "9GB"),
    ]);
    let base = loaded(&[
        "mqtt.session_expiry_v3=2d",
        "listeners.tcp.tokens.bind=127.0.0.1:1885",
    ]);
    let (effective, problems) = base.with_valid_overrides(&values);
    assert_eq!(effective.config.sessions.max_log_bytes.to_string(), "9GB");
    assert_eq!(effective.config.mqtt.session_expiry_max.to_string(), "7d");
    assert_eq!(listeners(&effective), ["tcp.default"]);
    assert_eq!(problems.len(), 2);
}

#[test]
fn conflicting_authenticator_still_ends_anonymous_access() {
    let values = owned(&[("auth.jwt.cert", "/lacks-a-key"), ("auth.jwt.secret", "s")]);
    let (effective, _) = loaded(&[]).with_valid_overrides(&values);
    assert!(!effective.config.auth_jwt.is_enabled());
    assert_eq!(effective.config.auth.allow_anonymous, Some(false));
}

#[test]
fn fixed_values_in_queries_and_bodies_are_masked() {
    let base = loaded(&["auth.http.url=https://backend"]);
    for (key, text) in [
        ("auth.http.url", "https://a/b?user=${username}&key=hunter2"),
        ("auth.jwt.jwks_url", "https://a/b?hunter2"),
        ("auth.http.body.key", "hunter2"),
        ("auth.http.body", r#"{ key = "hunter2" }"#),
    ] {
        let mask = masked(key, text);
        assert_eq!(mask, text.replace("hunter2", "<redacted>"));
        assert!(with(&base, &[(key, mask.as_str())]).is_err(), "{key}");
        let shown = with(&base, &[(key, text)]).unwrap().show(true);
        assert!(!shown.contains("hunter2"), "{shown}");
    }
    assert_eq!(masked("auth.http.url", "https://a/b"), "https://a/b");
    assert_eq!(masked("auth.http.body.id", "${clientid}"), "${clientid}");
}

#[test]
fn cluster_secrets_are_applied_but_not_shown() {
    let base = loaded(&["auth.http.url=https://backend"]);
    let values = [
        ("auth.http.headers.x-api-key", "hunter2"),
        ("auth.jwt.extra_secrets", "hunter2,x"),
    ];
    assert!(values.iter().all(|(key, _)| is_sealed(key)));
    let changed = with(&base, &values).unwrap();
    let config = &changed.config;
    assert_eq!(config.auth_http.headers["x-api-key"].reveal(), "hunter2");
    assert_eq!(config.auth_jwt.extra_secrets[0].reveal(), "hunter2,x");
    assert!(!format!("{changed:?} {}", changed.show(true)).contains("hunter2"));
    assert_eq!(base.changed_secrets(&changed).len(), 2);
}

/// Unlike a pipe, this device ends, so reading it gives a warning instead of blocking the test.
#[test]
fn device_named_as_a_jwt_secret_is_not_read() {
    let is_called_short = |secret: &str| {
        let changed = with(&loaded(&[]), &[("auth.jwt.secret", secret)]).unwrap();
        let mut warnings = changed.warnings.iter();
        warnings.any(|warning| warning.to_string().contains("a short secret"))
    };
    assert!(is_called_short("hunter2"));
    assert!(!is_called_short("file:///dev/null"));
}

#[test]
fn reload_adopts_live_keys_and_names_the_others() {
    let old = loaded(&[
        "mqtt.response_prefix=a/",
        "node.cookie=0123456789abcdef0123456789abcdef",
    ]);
    let new = loaded(&[
        "log.level=debug",
        "broker.threads=3",
        "mqtt.drain_timeout=10000ms",
        "node.cookie=fedcba9876543210fedcba9876543210",
        "listeners.ws.web.bind=127.0.0.1:8083",
    ]);
    let (reloaded, needs_restart) = old.reloaded(&new).unwrap();
    assert_eq!(needs_restart, ["broker.threads", "node.cookie"]);
    assert_eq!(listeners(&reloaded), ["tcp.default", "ws.web"]);
    let config = &reloaded.config;
    assert_eq!(config.log.level.as_str(), "debug");
    assert_eq!(
        (&config.mqtt.response_prefix, config.broker.threads),
        (&None, None)
    );
    assert!(!format!("{reloaded:?}").contains("0123456789abcdef"));
}

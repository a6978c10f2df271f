//! Changes to the configuration of a running node.

use crate::{LoadedConfig, Sources, load};

fn loaded(flags: &[&str]) -> LoadedConfig {
    let overrides = flags.iter().map(ToString::to_string).collect();
    load(&Sources {
        overrides,
        ..Sources::default()
    })
    .unwrap()
}

fn with(base: &LoadedConfig, values: &[(&str, &str)]) -> Result<LoadedConfig, String> {
    let values: Vec<_> = values
        .iter()
        .map(|(key, text)| (key.to_string(), text.to_string()))
        .collect();
    base.with_overrides(&values)
        .map_err(|error| error.to_string())
}

#[test]
fn cluster_values_win_and_update_derived_defaults() {
    let base = loaded(&["mqtt.max_inflight=5"]);
    let values = [
        ("mqtt.max_inflight", "7"),
        ("mqtt.session_expiry_max", "1h"),
    ];
    let changed = with(&base, &values).unwrap();
    assert_eq!(changed.config.mqtt.max_inflight.get(), 7);
    assert_eq!(
        changed.origins.get("mqtt.max_inflight").to_string(),
        "cluster"
    );
    assert_eq!(changed.config.mqtt.session_expiry_v3.to_string(), "1h");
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
fn cluster_value_creates_no_listener() {
    let base = loaded(&[r#"node.roles=["core"]"#]);
    let changed = with(&base, &[("listeners.tcp.default.max_connections", "5")]).unwrap();
    assert!(changed.config.listeners.enabled.is_empty());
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
    assert_eq!(
        needs_restart,
        ["broker.threads", "listeners.ws.web", "node.cookie"]
    );
    let config = &reloaded.config;
    assert_eq!(config.log.level.as_str(), "debug");
    assert_eq!(
        (&config.mqtt.response_prefix, config.broker.threads),
        (&None, None)
    );
    assert!(!format!("{reloaded:?}").contains("0123456789abcdef"));
}

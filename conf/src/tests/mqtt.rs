//! Tests for the defaults, accepted forms and limits of `[mqtt]` keys and `broker.threads`.

use std::num::NonZeroU16;

use quorate_model::retained::QoS;

use super::fixture::fixture;
use crate::{MqttConfig, SharedStrategy};

/// Loads the defaults with `key=value` overrides relative to the `[mqtt]` section.
fn load_mqtt(overrides: &[&str]) -> MqttConfig {
    let fixture = overrides.iter().fold(fixture(), |fixture, setting| {
        fixture.set(&format!("mqtt.{setting}"))
    });
    fixture.load().unwrap().config.mqtt
}

#[test]
#[allow(clippy::needless_update, reason = "a new key need not be listed")]
fn unset_keys_have_expected_defaults() {
    let config = fixture().load().unwrap().config;
    let size = |text: &str| text.parse().unwrap();
    let duration = |text: &str| text.parse().unwrap();
    let expected = MqttConfig {
        max_packet_size: size("1MB"),
        max_partial_packet_bytes: size("1GB"),
        max_sessions: 1_000_000,
        max_inflight: NonZeroU16::new(32).unwrap(),
        receive_maximum: NonZeroU16::new(1024).unwrap(),
        max_queue_bytes: size("1MB"),
        max_queue_messages: 10_000,
        keep_qos_0: false,
        session_expiry_max: duration("7d"),
        session_expiry_v3: duration("7d"),
        keepalive_multiplier: 1.5,
        server_keepalive: None,
        max_client_id_bytes: 1024,
        max_topic_levels: 128,
        max_topic_alias: 64,
        max_subscriptions: 100_000,
        max_subscription_bytes: size("16MB"),
        max_retained_messages: 1_000_000,
        max_retained_bytes: size("1GB"),
        max_qos: QoS::ExactlyOnce,
        retain_available: true,
        wildcard_subscription: true,
        shared_subscription: true,
        shared_subscription_strategy: SharedStrategy::RoundRobin,
        response_prefix: None,
        server_reference: None,
        drain_timeout: duration("10s"),
        ..MqttConfig::default()
    };
    assert_eq!(config.mqtt, expected);
    assert_eq!(config.broker.threads, None);
    assert_eq!(config.subscribe.visibility_wait, duration("250ms"));
    assert!(config.auth.allow_anonymous && config.auth.scram_users.is_none());
}

#[test]
fn numbers_and_booleans_accept_quoted_and_native_forms() {
    for spelling in ["7", "\"7\"", "0x7", "+7"] {
        let file = fixture().file(&format!("mqtt.max_inflight = {spelling}"));
        assert_eq!(file.load().unwrap().config.mqtt.max_inflight.get(), 7);
        let env = fixture().env("QUORATE_MQTT__MAX_INFLIGHT", spelling);
        assert_eq!(env.load().unwrap().config.mqtt.max_inflight.get(), 7);
        let setting = format!("max_inflight={spelling}");
        assert_eq!(load_mqtt(&[&setting]).max_inflight.get(), 7);
    }
    for spelling in ["1_000_000", "\"1000000\"", "\"1000000B\""] {
        let file = fixture().file(&format!("mqtt.max_packet_size = {spelling}"));
        let size = file.load().unwrap().config.mqtt.max_packet_size;
        assert_eq!(size.bytes(), 1_000_000);
    }
    for (spelling, expected) in [("2", 2.0), ("2.0", 2.0), ("\"2.5\"", 2.5)] {
        let file = fixture().file(&format!("mqtt.keepalive_multiplier = {spelling}"));
        let multiplier = file.load().unwrap().config.mqtt.keepalive_multiplier;
        assert_eq!(multiplier, expected);
    }
    for (spelling, expected) in [("true", true), ("false", false), ("\"false\"", false)] {
        let file = fixture().file(&format!("mqtt.retain_available = {spelling}"));
        assert_eq!(file.load().unwrap().config.mqtt.retain_available, expected);
    }
}

#[test]
fn values_outside_their_range_are_rejected() {
    let range_error = |text: &str, range: &str| format!("`{text}` is not an integer from {range}");
    // Each row is a key, its valid values, and its invalid values with their errors.
    for (key, valid, invalid) in [
        (
            "max_packet_size",
            &["20B", "268435460"][..],
            &[
                ("19B", "19 is not between 20 and 268435460".to_owned()),
                (
                    "256.1MB",
                    "expected an integer with a unit of B, KB, MB or GB, such as `64KB` or `1MB`"
                        .to_owned(),
                ),
                (
                    "268435461",
                    "268435461 is not between 20 and 268435460".to_owned(),
                ),
            ][..],
        ),
        (
            "max_inflight",
            &["1", "32767"],
            &[
                ("0", range_error("0", "1 to 32767")),
                ("32768", range_error("32768", "1 to 32767")),
                ("-1", range_error("-1", "1 to 32767")),
                ("1.5", range_error("1.5", "1 to 32767")),
            ],
        ),
        (
            "receive_maximum",
            &["1", "65535"],
            &[("0", range_error("0", "1 to 65535"))],
        ),
        (
            "max_topic_alias",
            &["0", "65535"],
            &[("x", range_error("x", "0 to 65535"))],
        ),
        (
            "max_client_id_bytes",
            &["23"],
            &[("22", range_error("22", "23 to 65535"))],
        ),
        (
            "max_qos",
            &["0", "1", "2"],
            &[("3", range_error("3", "0 to 2"))],
        ),
        (
            "keepalive_multiplier",
            &["1", "1.0", "10"],
            &[
                ("0.9", "`0.9` is not a number from 1 to 10".to_owned()),
                ("nan", "`nan` is not a number from 1 to 10".to_owned()),
            ],
        ),
        (
            "server_keepalive",
            &["off", "1s", "65535s"],
            &[
                (
                    "65536s",
                    "65536s is more than 65535s, the maximum that MQTT can encode; `off` is also \
                     accepted"
                        .to_owned(),
                ),
                (
                    "1500ms",
                    "1500ms is not a whole number of seconds; `off` is also accepted".to_owned(),
                ),
            ],
        ),
        (
            "session_expiry_max",
            &["1s", "36500d"],
            &[("1ms", "1ms is not a whole number of seconds".to_owned())],
        ),
        (
            "response_prefix",
            &["r/", "a b/c"],
            &[(
                "r/+",
                "must be a topic prefix of 1 to 1024 bytes without `+` or `#`; use a value such \
                 as \"response/\", to which the client ID is appended"
                    .to_owned(),
            )],
        ),
        (
            "server_reference",
            &["a b:1883"],
            &[(
                "",
                "must be a single line of 1 to 65535 bytes; list other servers, such as \
                 \"broker2.example.org:1883\""
                    .to_owned(),
            )],
        ),
        (
            "shared_subscription_strategy",
            &[
                "random",
                "round_robin",
                "sticky",
                "local",
                "hash_clientid",
                "hash_topic",
            ],
            &[(
                "round-robin",
                "unknown value `round-robin`; did you mean `round_robin`?".to_owned(),
            )],
        ),
    ] {
        for text in valid {
            let fixture = fixture().set(&format!("mqtt.{key}={text}"));
            assert!(fixture.load().is_ok(), "{key}={text}");
        }
        for (text, expected) in invalid {
            let (message, hint) = expected.split_once("; ").unwrap_or((expected, ""));
            let message = format!("mqtt.{key}: {message} (--set mqtt.{key})");
            let hint = if hint.is_empty() {
                String::new()
            } else {
                format!("; {hint}")
            };
            let fixture = fixture().set(&format!("mqtt.{key}={text}"));
            assert_eq!(fixture.problems(), [message + &hint]);
        }
    }
}

#[test]
fn values_of_wrong_type_are_rejected() {
    let fixture = fixture().file(
        "[mqtt]\nmax_inflight = true\nmax_packet_size = 1.5\nretain_available = 1\n\
         session_expiry_max = 60\nkeepalive_multiplier = [1]\n",
    );
    let mut problems = fixture.problems();
    problems.sort();
    assert_eq!(
        problems,
        [
            "mqtt.keepalive_multiplier: expected a number, found array (FILE:6)",
            "mqtt.max_inflight: expected a number, found boolean (FILE:2)",
            "mqtt.max_packet_size: expected a size like \"1MB\", found float (FILE:3)",
            "mqtt.retain_available: expected true or false, found integer (FILE:4)",
            "mqtt.session_expiry_max: expected a string, found integer (FILE:5)",
        ]
    );
}

#[test]
fn v3_session_expiry_defaults_to_maximum() {
    let derived = load_mqtt(&["session_expiry_max=3d"]);
    assert_eq!(derived.session_expiry_v3.to_string(), "3d");
    let explicit = load_mqtt(&["session_expiry_v3=1h"]);
    assert_eq!(explicit.session_expiry_v3.to_string(), "1h");
    let origins = fixture().load().unwrap().origins;
    let origin = origins.get("mqtt.session_expiry_v3").to_string();
    assert_eq!(origin, "from mqtt.session_expiry_max");
}

#[test]
fn threads_accepts_auto_or_a_count() {
    for (text, expected) in [("auto", None), ("0", None), ("3", NonZeroU16::new(3))] {
        let fixture = fixture().set(&format!("broker.threads={text}"));
        assert_eq!(fixture.load().unwrap().config.broker.threads, expected);
    }
    assert_eq!(
        fixture().set("broker.threads=many").problems(),
        [
            "broker.threads: `many` is not an integer from 0 to 64 (--set broker.threads); \
             `auto` uses one thread per CPU"
        ]
    );
}

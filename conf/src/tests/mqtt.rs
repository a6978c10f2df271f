//! Tests for the defaults, accepted forms and limits of `[mqtt]` and `[broker]` keys.

use std::num::NonZeroU16;

use quorate_model::access::{Tenants, UserName};
use quorate_model::ids::TenantId;
use quorate_model::retained::QoS;

use super::fixture::fixture;
use crate::{MqttConfig, SharedStrategy};

#[test]
#[allow(clippy::needless_update, reason = "a new key need not be listed")]
fn unset_keys_have_expected_defaults() {
    let config = fixture().config();
    let size = |text: &str| text.parse().unwrap();
    let duration = |text: &str| text.parse().unwrap();
    let expected = MqttConfig {
        max_packet_size: size("1MB"),
        max_partial_packet_bytes: size("1GB"),
        max_sessions: None,
        max_inflight: None,
        max_held_pubrels: 256,
        max_inflight_bytes: size("4MB"),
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
        max_subscriptions: 10_000,
        max_subscription_bytes: size("1MB"),
        max_filter_shapes: 128,
        allow_control_characters: false,
        allow_byte_order_mark: true,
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
    assert!(config.auth.allow_anonymous.is_none() && config.auth.file.is_none());
}

#[test]
fn numbers_and_booleans_accept_quoted_and_native_forms() {
    for spelling in ["7", "\"7\"", "0x7", "+7"] {
        let file = fixture().file(&format!("mqtt.max_inflight = {spelling}"));
        assert_eq!(file.config().mqtt.max_inflight.unwrap().get(), 7);
        let env = fixture().env("QUORATE_MQTT__MAX_INFLIGHT", spelling);
        assert_eq!(env.config().mqtt.max_inflight.unwrap().get(), 7);
        let flag = fixture().set(&format!("mqtt.max_inflight={spelling}"));
        assert_eq!(flag.config().mqtt.max_inflight.unwrap().get(), 7);
    }
    for spelling in ["1_000_000", "\"1000000\"", "\"1000000B\""] {
        let file = fixture().file(&format!("mqtt.max_packet_size = {spelling}"));
        let size = file.config().mqtt.max_packet_size;
        assert_eq!(size.bytes(), 1_000_000);
    }
    for (spelling, expected) in [("2", 2.0), ("2.0", 2.0), ("\"2.5\"", 2.5)] {
        let file = fixture().file(&format!("mqtt.keepalive_multiplier = {spelling}"));
        let multiplier = file.config().mqtt.keepalive_multiplier;
        assert_eq!(multiplier, expected);
    }
    for (spelling, expected) in [("true", true), ("false", false), ("\"false\"", false)] {
        let file = fixture().file(&format!("mqtt.retain_available = {spelling}"));
        assert_eq!(file.config().mqtt.retain_available, expected);
    }
}

#[test]
fn values_within_their_range_are_accepted() {
    let strategies = "random,round_robin,sticky,local,hash_clientid,hash_topic";
    for (key, values) in [
        ("max_packet_size", "20B,268435460"),
        ("max_inflight", "auto,1,32767"),
        ("receive_maximum", "1,65535"),
        ("max_topic_alias", "0,65535"),
        ("max_client_id_bytes", "23"),
        ("max_qos", "0,1,2"),
        ("keepalive_multiplier", "1,1.0,10"),
        ("server_keepalive", "off,1s,65535s"),
        ("session_expiry_max", "1s,36500d"),
        ("response_prefix", "r/,a b/c"),
        ("server_reference", "a b:1883"),
        ("shared_subscription_strategy", strategies),
    ] {
        for value in values.split(',') {
            let setting = format!("mqtt.{key}={value}");
            assert!(fixture().set(&setting).load().is_ok(), "{setting}");
        }
    }
}

#[test]
fn values_outside_their_range_are_rejected() {
    let assert_rejected = |key: &str, value: &str, message: &str, hint: Option<&str>| {
        let hint = hint.map_or_else(String::new, |hint| format!("; {hint}"));
        let expected = format!("mqtt.{key}: {message} (--set mqtt.{key}){hint}");
        let fixture = fixture().set(&format!("mqtt.{key}={value}"));
        assert_eq!(fixture.problems(), [expected]);
    };
    for (key, value, expected) in [
        ("receive_maximum", "0", "an integer from 1 to 65535"),
        ("max_topic_alias", "x", "an integer from 0 to 65535"),
        ("max_client_id_bytes", "22", "an integer from 23 to 65535"),
        ("max_qos", "3", "an integer from 0 to 2"),
        ("keepalive_multiplier", "0.9", "a number from 1 to 10"),
        ("keepalive_multiplier", "nan", "a number from 1 to 10"),
    ] {
        assert_rejected(key, value, &format!("`{value}` is not {expected}"), None);
    }
    for value in ["0", "32768", "-1", "1.5"] {
        let message = format!("`{value}` is not an integer from 1 to 32767");
        assert_rejected(
            "max_inflight",
            value,
            &message,
            Some("`auto` is also accepted"),
        );
    }
    let no_unit = "expected an integer with a unit of B, KB, MB or GB, such as `64KB` or `1MB`";
    for (value, message) in [
        ("19B", "19 is not between 20 and 268435460"),
        ("268435461", "268435461 is not between 20 and 268435460"),
        ("256.1MB", no_unit),
    ] {
        assert_rejected("max_packet_size", value, message, None);
    }
    let off = Some("`off` is also accepted");
    let message = "65536s is more than 65535s, the maximum that MQTT can encode";
    assert_rejected("server_keepalive", "65536s", message, off);
    let message = "1500ms is not a whole number of seconds";
    assert_rejected("server_keepalive", "1500ms", message, off);
    let message = "1ms is not a whole number of seconds";
    assert_rejected("session_expiry_max", "1ms", message, None);
    assert_rejected(
        "response_prefix",
        "r/+",
        "must be a topic prefix of 1 to 1024 bytes without `+` or `#`",
        Some("use a value such as \"response/\", to which the client ID is appended"),
    );
    assert_rejected(
        "server_reference",
        "",
        "must be a single line of 1 to 65535 bytes",
        Some("list other servers, such as \"broker2.example.org:1883\""),
    );
    assert_rejected(
        "shared_subscription_strategy",
        "round-robin",
        "unknown value `round-robin`",
        Some("did you mean `round_robin`?"),
    );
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
    let derived = fixture().set("mqtt.session_expiry_max=3d").config().mqtt;
    assert_eq!(derived.session_expiry_v3.to_string(), "3d");
    let explicit = fixture().set("mqtt.session_expiry_v3=1h").config().mqtt;
    assert_eq!(explicit.session_expiry_v3.to_string(), "1h");
    let origin = fixture().origin("mqtt.session_expiry_v3");
    assert_eq!(origin, "from mqtt.session_expiry_max");
}

#[test]
fn threads_accepts_auto_or_a_count() {
    for (text, expected) in [("auto", None), ("0", None), ("3", NonZeroU16::new(3))] {
        let fixture = fixture().set(&format!("broker.threads={text}"));
        assert_eq!(fixture.config().broker.threads, expected);
    }
    assert_eq!(
        fixture().set("broker.threads=many").problems(),
        [
            "broker.threads: `many` is not an integer from 0 to 64 (--set broker.threads); \
             `auto` uses one thread per CPU"
        ]
    );
}

#[test]
fn batch_interval_is_short_or_off() {
    let with_interval = |text: &str| fixture().set(&format!("broker.batch_interval={text}"));
    assert_eq!(with_interval("off").config().broker.batch_interval, None);
    assert!(
        with_interval("50ms")
            .config()
            .broker
            .batch_interval
            .is_some()
    );
    assert_eq!(with_interval("51ms").problems().len(), 1);
}

#[test]
fn inflight_limit_of_a_user_overrides_that_of_the_listener() {
    let file = "[mqtt]\nmax_inflight = 4\nmax_inflight_by_user = ['ab=1', 'a*=2']";
    let mqtt = fixture().file(file).config().mqtt;
    for (user, listener, expected) in [("ab", 3, 1), ("abc", 3, 2), ("b", 3, 3), ("b", 0, 4)] {
        let user = UserName::new(user).unwrap();
        let limit =
            mqtt.max_inflight_for(Some(&user), NonZeroU16::new(listener), &Tenants::default());
        assert_eq!(limit, NonZeroU16::new(expected));
    }
    for invalid in ["a", "=1", "a=0", "a=32768", "a*b=1"] {
        let setting = format!("mqtt.max_inflight_by_user={invalid}");
        assert!(fixture().set(&setting).load().is_err(), "{setting}");
    }
}

#[test]
fn inflight_limit_without_a_tenant_applies_to_no_user_of_a_tenant() {
    let file = "[mqtt]\nmax_inflight_by_user = ['a=1', '*=2']";
    let mqtt = fixture().file(file).config().mqtt;
    let user = UserName::in_tenant(TenantId::new(1), "a").unwrap();
    let limit = mqtt.max_inflight_for(Some(&user), None, &Tenants::default());
    assert_eq!(limit, None);
}

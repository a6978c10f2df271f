//! Tests of CONNECT negotiation: how the client's request and the broker's limits determine the
//! session's parameters, the CONNACK properties, or the reason for refusing the connection.

use std::num::{NonZeroU16, NonZeroU32};

use quorate_model::retained::QoS;

use super::harness::{self, ClientBuilder, QOS, v3, v5, will};
use crate::limits::Limits;
use crate::packet::{ConnAck, Connect, LastWill, ServerCapabilities};
use crate::reason::ReasonCode;
use crate::session::{ConnectParams, ConnectRefusal};
use crate::version::Version;

fn negotiate(builder: &ClientBuilder) -> Result<ConnectParams, ConnectRefusal> {
    harness::negotiate(&builder.connect, &builder.limits)
}

fn builder_for(version: Version) -> ClientBuilder {
    v3().with_connect(|connect| *connect = Connect::new(version, "c"))
}

/// The capabilities in the CONNACK for this client, with their strings leaked to make them
/// `'static`.
fn capabilities(builder: &ClientBuilder) -> ServerCapabilities<'static> {
    let params = negotiate(builder).unwrap();
    let connack = params.connack(false, None, &builder.limits);
    assert_eq!(connack.reason, ReasonCode::Success);
    ServerCapabilities {
        assigned_client_id: connack.capabilities.assigned_client_id.map(leak),
        response_information: connack.capabilities.response_information.map(leak),
        auth_method: connack.capabilities.auth_method.map(leak),
        server_reference: None,
        auth_data: None,
        ..connack.capabilities
    }
}

fn leak(text: &str) -> &'static str {
    text.to_owned().leak()
}

/// The capabilities that a broker with these limits sends to every client.
fn default_capabilities(limits: &Limits) -> ServerCapabilities<'static> {
    ServerCapabilities {
        receive_maximum: Some(limits.receive_maximum),
        maximum_packet_size: NonZeroU32::new(limits.max_packet_bytes),
        topic_alias_maximum: limits.topic_alias_maximum,
        ..ServerCapabilities::default()
    }
}

#[test]
fn empty_client_id_is_assigned_or_refused_by_version() {
    // Columns: version, Clean Start, and whether the broker assigns an ID.
    let table = [
        (Version::V3_1, true, false),
        (Version::V3_1, false, false),
        (Version::V3_1_1, true, true),
        (Version::V3_1_1, false, false),
        (Version::V5, true, true),
        (Version::V5, false, true),
    ];
    for (version, clean_start, is_assigned) in table {
        let builder = builder_for(version).with_connect(|connect| {
            connect.client_id = "";
            connect.clean_start = clean_start;
        });
        match negotiate(&builder) {
            Ok(params) => {
                assert!(is_assigned, "{version} {clean_start}");
                assert_eq!(params.client_id.as_str(), "fresh");
                assert_eq!(capabilities(&builder).assigned_client_id, Some("fresh"));
            }
            Err(refusal) => {
                assert!(!is_assigned, "{version} {clean_start}");
                assert_eq!(refusal, ConnectRefusal::NoClientId);
                assert_eq!(refusal.reason(), ReasonCode::ClientIdentifierNotValid);
            }
        }
    }
}

#[test]
fn connack_omits_client_id_chosen_by_client() {
    assert_eq!(capabilities(&v5()).assigned_client_id, None);
}

#[test]
fn overlong_client_id_is_refused() {
    let negotiate_id = |client_id| {
        let builder = v5().with_connect(|connect| connect.client_id = client_id);
        negotiate(&builder.with_limits(|limits| limits.max_client_id_bytes = 3))
    };
    assert!(negotiate_id("c").is_ok() && negotiate_id("abc").is_ok());
    let refusal = negotiate_id("abcd").unwrap_err();
    assert_eq!(refusal, ConnectRefusal::ClientIdTooLong { limit: 3 });
    assert_eq!(refusal.reason(), ReasonCode::ClientIdentifierNotValid);
}

#[test]
fn reserved_client_ids_are_refused() {
    let negotiate_id =
        |client_id| negotiate(&v5().with_connect(|connect| connect.client_id = client_id));
    let refusal = negotiate_id("$share/group/topic").unwrap_err();
    assert_eq!(refusal, ConnectRefusal::ReservedClientId);
    assert_eq!(refusal.reason(), ReasonCode::ClientIdentifierNotValid);
    assert_eq!(negotiate_id("$SYS/events/0123abcd").unwrap_err(), refusal);
    // Without a filter, this is not the name of a shared subscription.
    assert!(negotiate_id("$share/group").is_ok());
}

#[test]
fn connack_has_session_expiry_only_when_capped() {
    assert_eq!(capabilities(&v5()), default_capabilities(&v5().limits));
    let capped = v5().with_limits(|limits| limits.session_expiry_max_s = 60);
    assert_eq!(capabilities(&capped).session_expiry_s, Some(60));
    let not_requested = v5().with_connect(|connect| connect.session_expiry_s = None);
    assert_eq!(capabilities(&not_requested).session_expiry_s, None);
    let exact = v5().with_limits(|limits| limits.session_expiry_max_s = 100);
    assert_eq!(capabilities(&exact).session_expiry_s, None);
}

#[test]
fn connack_reports_disabled_features_and_limits() {
    let builder = v5().with_limits(|limits| {
        limits.max_qos = QoS::AtLeastOnce;
        limits.retain_available = false;
        limits.wildcard_subscriptions = false;
        limits.shared_subscriptions = false;
        limits.receive_maximum = NonZeroU16::new(3).unwrap();
        limits.max_packet_bytes = 999;
        limits.topic_alias_maximum = 0;
    });
    let expected = ServerCapabilities {
        maximum_qos: QoS::AtLeastOnce,
        retain_available: false,
        wildcard_subscriptions: false,
        shared_subscriptions: false,
        receive_maximum: NonZeroU16::new(3),
        maximum_packet_size: NonZeroU32::new(999),
        ..ServerCapabilities::default()
    };
    assert_eq!(capabilities(&builder), expected);
}

#[test]
fn server_keep_alive_overrides_only_v5_clients() {
    // Columns: version, the client's and the server's keep-alive (s), the resulting timeout (ms,
    // 1.5 times the keep-alive), and the Server Keep Alive in the CONNACK.
    let table = [
        (Version::V5, 10, None, 15_000, None),
        (Version::V5, 0, None, 0, None),
        (Version::V5, 1, None, 1_500, None),
        (Version::V5, u16::MAX, None, 98_302_500, None),
        (Version::V5, 10, Some(20), 30_000, Some(20)),
        (Version::V5, 0, Some(20), 30_000, Some(20)),
        (Version::V5, 20, Some(20), 30_000, None),
        (Version::V5, 10, Some(0), 0, Some(0)),
        // An MQTT 3 CONNACK cannot carry a Server Keep Alive, so the client's value applies.
        (Version::V3_1_1, 10, Some(5), 15_000, None),
        (Version::V3_1, 0, Some(5), 0, None),
    ];
    for (version, requested, server_keep_alive_s, timeout_ms, in_connack) in table {
        let builder = builder_for(version)
            .with_connect(|connect| connect.keep_alive_s = requested)
            .with_limits(|limits| limits.server_keep_alive_s = server_keep_alive_s);
        let params = negotiate(&builder).unwrap();
        assert_eq!(
            params.negotiated.keep_alive_timeout_ms, timeout_ms,
            "{version} {requested}"
        );
        assert_eq!(capabilities(&builder).server_keep_alive_s, in_connack);
    }
}

#[test]
fn response_information_is_sent_only_on_request() {
    let longest_id: &str = "x".repeat(65_535).leak();
    for (client_id, is_requested, prefix, expected) in [
        ("c", true, Some("re/"), Some("re/c")),
        ("c", false, Some("re/"), None),
        ("c", true, None, None),
        // This is a valid client ID, but it cannot be part of a topic name.
        ("+/#", true, Some("re/"), None),
        // With the prefix, this ID exceeds the maximum length of an MQTT string.
        (longest_id, true, Some("re/"), None),
    ] {
        let mut builder = v5();
        builder.connect.client_id = client_id;
        builder.connect.request_response_information = is_requested;
        builder.limits.response_prefix = prefix.map(Box::from);
        builder.limits.max_client_id_bytes = 65_535;
        let sent = capabilities(&builder).response_information;
        assert_eq!(sent, expected, "{client_id:.9} {is_requested} {prefix:?}");
    }
}

#[test]
fn quotas_are_minimum_of_request_and_limit() {
    for (requested, limit, granted) in [(None, 32, 32), (Some(10), 32, 10), (Some(99), 32, 32)] {
        let builder = v5()
            .with_connect(|connect| connect.receive_maximum = requested.and_then(NonZeroU16::new))
            .with_limits(|limits| limits.max_inflight = NonZeroU16::new(limit));
        let negotiated = negotiate(&builder).unwrap().negotiated;
        assert_eq!(negotiated.send_quota(), granted);
    }
    for (requested, limit, granted) in [(0, 16, 0), (10, 16, 10), (99, 16, 16), (99, 0, 0)] {
        let builder = v5()
            .with_connect(|connect| connect.topic_alias_maximum = requested)
            .with_limits(|limits| limits.topic_aliases_to_client = limit);
        let negotiated = negotiate(&builder).unwrap().negotiated;
        assert_eq!(negotiated.max_outbound_aliases, granted);
    }
}

#[test]
fn only_v5_has_receive_maximum() {
    for (version, has_receive_maximum) in [
        (Version::V3_1, false),
        (Version::V3_1_1, false),
        (Version::V5, true),
    ] {
        let negotiated = negotiate(&builder_for(version)).unwrap().negotiated;
        assert_eq!(negotiated.receive_maximum.is_some(), has_receive_maximum);
        assert_eq!(negotiated.version, version);
    }
}

#[test]
fn max_packet_size_is_capped_at_protocol_maximum() {
    // 268,435,460 bytes is the largest packet that MQTT can encode, including its fixed header.
    for (requested, granted) in [
        (None, 268_435_460),
        (Some(u32::MAX), 268_435_460),
        (Some(100), 100),
    ] {
        let builder = v5().with_connect(|connect| {
            connect.maximum_packet_size = requested.and_then(NonZeroU32::new);
        });
        let negotiated = negotiate(&builder).unwrap().negotiated;
        assert_eq!(negotiated.max_packet_bytes, granted);
    }
}

/// Why a broker with the modified limits refuses `will`, if it does.
fn will_refusal(will: LastWill<'static>, modify: impl FnOnce(&mut Limits)) -> Option<ReasonCode> {
    let builder = v5().with_connect(|connect| connect.will = Some(will));
    let refusal = negotiate(&builder.with_limits(modify)).err();
    refusal.map(|refusal| refusal.reason())
}

#[test]
fn will_topic_must_be_a_topic_name_within_the_level_limit() {
    let refusal = |topic| will_refusal(will(topic, 0), |limits| limits.max_topic_levels = 2);
    for topic in ["w", "a/b", "abc"] {
        assert_eq!(refusal(topic), None, "{topic}");
    }
    let invalid = Some(ReasonCode::TopicNameInvalid);
    for topic in ["", "a/+", "#", "a\0", "a/b/c", "//"] {
        assert_eq!(refusal(topic), invalid, "{topic}");
    }
}

#[test]
fn retained_will_requires_retain_available() {
    for (retain, is_available) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut requested = will("w", 0);
        requested.retain = retain;
        let refusal = will_refusal(requested, |limits| limits.retain_available = is_available);
        let expected = (retain && !is_available).then_some(ReasonCode::RetainNotSupported);
        assert_eq!(refusal, expected, "{retain} {is_available}");
    }
}

#[test]
fn will_payload_declared_utf8_is_validated() {
    for (payload, is_utf8, expected) in [
        (b"a", true, None),
        (b"\xff", true, Some(ReasonCode::PayloadFormatInvalid)),
        (b"\xff", false, None),
    ] {
        let mut requested = will("w", 0);
        requested.payload = payload;
        requested.properties.payload_is_utf8 = Some(is_utf8);
        assert_eq!(will_refusal(requested, |_| {}), expected, "{payload:?}");
    }
}

#[test]
fn will_must_respect_maximum_qos() {
    for (qos, limit) in QOS.map(|qos| QOS.map(|limit| (qos, limit))).concat() {
        let mut requested = will("w", 0);
        requested.qos = qos;
        let refusal = will_refusal(requested, |limits| limits.max_qos = limit);
        let expected = (qos > limit).then_some(ReasonCode::QoSNotSupported);
        assert_eq!(refusal, expected, "will {qos:?}, maximum {limit:?}");
    }
}

#[test]
fn connack_carries_session_present_and_auth_data() {
    let builder = v5().with_connect(|connect| connect.auth_method = Some("m"));
    let params = negotiate(&builder).unwrap();
    for session_present in [false, true] {
        let data = Some(b"proof".as_slice());
        let connack = params.connack(session_present, data, &builder.limits);
        let expected = ConnAck {
            session_present,
            capabilities: ServerCapabilities {
                auth_method: Some("m"),
                auth_data: data,
                ..default_capabilities(&builder.limits)
            },
            ..ConnAck::new(ReasonCode::Success)
        };
        assert_eq!(connack, expected);
    }
}

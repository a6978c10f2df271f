//! Tests of CONNECT negotiation: how the client's request and the broker's limits determine the
//! session's parameters, the CONNACK properties, or the reason for refusing the connection.
//!
//! `v3()` and `v5()` return a `ClientBuilder`, which holds a CONNECT and the broker's limits.
//! `v5()` requests a session expiry of 100 s. `will(topic, delay_s)` builds a QoS 1 will.

use std::num::{NonZeroU16, NonZeroU32};

use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;

use super::harness::{ClientBuilder, v3, v5, will};
use crate::limits::Limits;
use crate::packet::{ConnAck, Connect, ServerCapabilities};
use crate::reason::ReasonCode;
use crate::session::{ConnectParams, ConnectRefusal};
use crate::version::Version;

fn negotiate(builder: &ClientBuilder) -> Result<ConnectParams, ConnectRefusal> {
    let generate_id = || ClientId::new("fresh").unwrap();
    ConnectParams::negotiate(&builder.connect, &builder.limits, generate_id)
}

fn builder_for(version: Version) -> ClientBuilder {
    v3().with_connect(|connect| *connect = Connect::new(version, "c"))
}

/// The capabilities in the CONNACK for this client, with their strings leaked to make them
/// `'static`.
fn connack_capabilities(builder: &ClientBuilder) -> ServerCapabilities<'static> {
    let params = negotiate(builder).unwrap();
    // No session is present, and there is no authentication data.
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
                assert_eq!(
                    connack_capabilities(&builder).assigned_client_id,
                    Some("fresh")
                );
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
    assert_eq!(connack_capabilities(&v5()).assigned_client_id, None);
}

#[test]
fn overlong_client_id_is_refused() {
    let builder = v5().with_limits(|limits| limits.max_client_id_bytes = 3);
    let negotiate_id = |client_id| negotiate(&v5_with_client_id(client_id)).map(|_| ());
    fn v5_with_client_id(client_id: &'static str) -> ClientBuilder {
        v5().with_connect(|connect| connect.client_id = client_id)
            .with_limits(|limits| limits.max_client_id_bytes = 3)
    }
    assert!(negotiate(&builder).is_ok());
    assert_eq!(negotiate_id("abc"), Ok(()));
    let refusal = negotiate_id("abcd").unwrap_err();
    assert_eq!(refusal, ConnectRefusal::ClientIdTooLong { limit: 3 });
    assert_eq!(refusal.reason(), ReasonCode::ClientIdentifierNotValid);
}

/// The cluster stores a shared subscription's state as a session named `$share/GROUP/FILTER`, so no
/// client may use such an ID.
#[test]
fn shared_subscription_name_is_refused_as_client_id() {
    let negotiate_id =
        |client_id| negotiate(&v5().with_connect(|connect| connect.client_id = client_id));
    let refusal = negotiate_id("$share/group/topic").unwrap_err();
    assert_eq!(refusal, ConnectRefusal::GroupClientId);
    assert_eq!(refusal.reason(), ReasonCode::ClientIdentifierNotValid);
    // Without a filter, this is not the name of a shared subscription.
    assert!(negotiate_id("$share/group").is_ok());
}

#[test]
fn connack_has_session_expiry_only_when_capped() {
    assert_eq!(
        connack_capabilities(&v5()),
        default_capabilities(&v5().limits)
    );
    let capped = v5().with_limits(|limits| limits.session_expiry_max_s = 60);
    assert_eq!(connack_capabilities(&capped).session_expiry_s, Some(60));
    let not_requested = v5().with_connect(|connect| connect.session_expiry_s = None);
    assert_eq!(connack_capabilities(&not_requested).session_expiry_s, None);
    let exact = v5().with_limits(|limits| limits.session_expiry_max_s = 100);
    assert_eq!(connack_capabilities(&exact).session_expiry_s, None);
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
    assert_eq!(connack_capabilities(&builder), expected);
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
        assert_eq!(
            connack_capabilities(&builder).server_keep_alive_s,
            in_connack
        );
    }
}

#[test]
fn response_information_is_sent_only_on_request() {
    let requesting = |client_id| {
        v5().with_connect(|connect| {
            connect.request_response_information = true;
            connect.client_id = client_id;
        })
        .with_limits(|limits| limits.response_prefix = Some("re/".into()))
    };
    let builder = requesting("c");
    assert_eq!(
        connack_capabilities(&builder).response_information,
        Some("re/c")
    );
    let not_requested =
        requesting("c").with_connect(|connect| connect.request_response_information = false);
    assert_eq!(
        connack_capabilities(&not_requested).response_information,
        None
    );
    let without_prefix = requesting("c").with_limits(|limits| limits.response_prefix = None);
    assert_eq!(
        connack_capabilities(&without_prefix).response_information,
        None
    );
    // This is a valid client ID, but it cannot be part of a topic name.
    assert_eq!(
        connack_capabilities(&requesting("+/#")).response_information,
        None
    );
    // With the prefix, this ID exceeds the maximum length of an MQTT string.
    let long_id = "x".repeat(65_535).leak();
    let with_long_id =
        requesting(long_id).with_limits(|limits| limits.max_client_id_bytes = 65_535);
    assert_eq!(
        connack_capabilities(&with_long_id).response_information,
        None
    );
}

#[test]
fn quotas_are_minimum_of_request_and_limit() {
    // The send quota limits the unacknowledged QoS 1 and 2 messages sent to the client.
    for (requested, limit, granted) in [(None, 32, 32), (Some(10), 32, 10), (Some(99), 32, 32)] {
        let builder = v5()
            .with_connect(|connect| connect.receive_maximum = requested.and_then(NonZeroU16::new))
            .with_limits(|limits| limits.max_inflight = NonZeroU16::new(limit).unwrap());
        assert_eq!(
            negotiate(&builder).unwrap().negotiated.send_quota.get(),
            granted
        );
    }
    for (requested, limit, granted) in [(0, 16, 0), (10, 16, 10), (99, 16, 16), (99, 0, 0)] {
        let builder = v5()
            .with_connect(|connect| connect.topic_alias_maximum = requested)
            .with_limits(|limits| limits.topic_aliases_to_client = limit);
        assert_eq!(
            negotiate(&builder).unwrap().negotiated.max_outbound_aliases,
            granted
        );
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

#[test]
fn invalid_will_is_refused() {
    let negotiate_will = |last_will, retain_available| {
        let builder = v5()
            .with_connect(|connect| connect.will = Some(last_will))
            .with_limits(|limits| limits.retain_available = retain_available);
        negotiate(&builder)
            .map(|_| ())
            .map_err(|refusal| refusal.reason())
    };
    assert_eq!(negotiate_will(will("w", 0), true), Ok(()));
    assert_eq!(negotiate_will(will("w", 0), false), Ok(()));
    for topic in ["", "a/+", "#", "a\0"] {
        assert_eq!(
            negotiate_will(will(topic, 0), true),
            Err(ReasonCode::TopicNameInvalid)
        );
    }
    let mut retained = will("w", 0);
    retained.retain = true;
    assert_eq!(negotiate_will(retained.clone(), true), Ok(()));
    assert_eq!(
        negotiate_will(retained, false),
        Err(ReasonCode::RetainNotSupported)
    );
    let mut utf8_will = will("w", 0);
    utf8_will.properties.payload_is_utf8 = Some(true);
    assert_eq!(negotiate_will(utf8_will.clone(), true), Ok(()));
    utf8_will.payload = b"\xff";
    assert_eq!(
        negotiate_will(utf8_will.clone(), true),
        Err(ReasonCode::PayloadFormatInvalid)
    );
    utf8_will.properties.payload_is_utf8 = Some(false);
    assert_eq!(negotiate_will(utf8_will, true), Ok(()));
}

#[test]
fn will_topic_must_respect_level_limit() {
    for (topic, is_accepted) in [
        ("a/b", true),
        ("a/b/c", false),
        ("//", false),
        ("abc", true),
    ] {
        let builder = v5()
            .with_connect(|connect| connect.will = Some(will(topic, 0)))
            .with_limits(|limits| limits.max_topic_levels = 2);
        let result = negotiate(&builder).map_err(|refusal| refusal.reason());
        let expected = (!is_accepted).then_some(ReasonCode::TopicNameInvalid);
        assert_eq!(result.err(), expected, "{topic}");
    }
}

#[test]
fn will_must_respect_maximum_qos() {
    let levels = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
    for (qos, limit) in levels.map(|qos| levels.map(|limit| (qos, limit))).concat() {
        let mut requested = will("w", 0);
        requested.qos = qos;
        let builder = v5()
            .with_connect(|connect| connect.will = Some(requested))
            .with_limits(|limits| limits.max_qos = limit);
        let result = negotiate(&builder).map_err(|refusal| refusal.reason());
        let expected = (qos > limit).then_some(ReasonCode::QoSNotSupported);
        assert_eq!(result.err(), expected, "will {qos:?}, maximum {limit:?}");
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

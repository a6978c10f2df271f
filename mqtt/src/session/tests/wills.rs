//! Tests of will messages: whether and when a will is published after a connection closes, and what
//! it contains.

use quorate_model::session::client_id::ClientId;
use quorate_model::stable_hash::ClientHash;

use super::harness::{Client, QOS, assert_disconnected, open_with_connect, v3, v5, will};
use crate::message::Message;
use crate::packet::LastWill;
use crate::reason::ReasonCode;
use crate::session::{DisconnectReason, Input, Output};
use crate::time::MonotonicTime;

fn client_with_will(delay_s: u32, session_expiry_s: u32) -> Client {
    open_with_connect(|connect| {
        connect.will = Some(will("w", delay_s));
        connect.session_expiry_s = Some(session_expiry_s);
    })
}

/// Returns the message published for `last_will` when the connection is lost and the session ends.
fn published_will(last_will: LastWill<'static>) -> Message {
    let mut client = open_with_connect(|connect| {
        connect.will = Some(last_will);
        connect.session_expiry_s = Some(0);
    });
    match client.output_for(Input::Closed) {
        Output::Ended {
            will: Some(will), ..
        } => std::sync::Arc::into_inner(will).unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn normal_disconnect_discards_will() {
    let mut client = client_with_will(0, 100);
    assert_eq!(client.disconnect(ReasonCode::Success), "close (success)");
    assert_eq!(client.close(), "detached");
    assert_eq!(client.wait_s(100), "ended");

    let mut client = v3()
        .with_connect(|connect| connect.will = Some(will("w", 0)))
        .open();
    client.disconnect(ReasonCode::Success);
    assert_eq!(client.close(), "detached");
    assert_eq!(client.wait_s(1), "");
}

#[test]
fn other_disconnect_reasons_publish_will() {
    for reason in [
        ReasonCode::DisconnectWithWill,
        ReasonCode::UnspecifiedError,
        ReasonCode::QuotaExceeded,
    ] {
        let mut client = client_with_will(0, 0);
        client.disconnect(reason);
        assert_eq!(client.close(), "ended; will w");
    }
}

#[test]
fn lost_connection_publishes_will() {
    let mut client = client_with_will(0, 0);
    assert_eq!(client.close(), "ended; will w");
    let mut client = client_with_will(0, 100);
    assert_eq!(client.close(), "detached");
    assert_eq!(client.wait_ms(0), "will w");
    assert_eq!(client.wait_s(100), "ended");
    let mut client = v3()
        .with_connect(|connect| connect.will = Some(will("w", 0)))
        .open();
    client.close();
    assert_eq!(client.wait_ms(0), "will w");
}

#[test]
fn protocol_violation_publishes_will() {
    let mut client = client_with_will(0, 0);
    // This topic alias exceeds the broker's maximum.
    client.publish_with(|publish| publish.topic_alias = 9999.try_into().ok());
    assert_eq!(client.close(), "ended; will w");
}

#[test]
fn keep_alive_timeout_publishes_will() {
    let mut client = open_with_connect(|connect| {
        connect.will = Some(will("w", 0));
        connect.keep_alive_s = 10;
        connect.session_expiry_s = None;
    });
    client.wait_s(15);
    assert_eq!(client.close(), "ended; will w");
}

#[test]
fn will_is_published_after_its_delay() {
    let mut client = client_with_will(10, 100);
    client.close();
    client.assert_after_s(10, "will w");
    client.assert_after_s(90, "ended");
}

#[test]
fn session_end_publishes_will_before_its_delay() {
    let mut client = client_with_will(100, 10);
    client.close();
    client.assert_after_s(10, "ended; will w");

    let mut client = client_with_will(100, 0);
    assert_eq!(client.close(), "ended; will w");
}

#[test]
fn will_is_published_once_when_delay_equals_session_expiry() {
    let mut client = client_with_will(10, 10);
    client.close();
    assert_eq!(client.wait_s(10), "will w; ended");
}

#[test]
fn non_expiring_session_publishes_will_after_delay() {
    let mut client = v5()
        .with_connect(|connect| {
            connect.will = Some(will("w", 10));
            connect.session_expiry_s = Some(u32::MAX);
        })
        .with_limits(|limits| limits.session_expiry_max_s = u32::MAX)
        .open();
    client.close();
    assert_eq!(client.wait_s(10), "will w");
}

#[test]
fn reconnect_within_delay_cancels_will() {
    let mut client = client_with_will(10, 100);
    client.close();
    client.wait_s(9);
    assert_eq!(client.reconnect_with(|connect| connect.will = None), "");
    assert_eq!(client.wait_s(50), "");
    assert_eq!(client.close(), "detached");
    assert_eq!(client.wait_s(99), "");
}

#[test]
fn reconnect_replaces_will() {
    let mut client = client_with_will(10, 100);
    client.reconnect_with(|connect| connect.will = Some(will("w2", 20)));
    client.close();
    client.assert_after_s(20, "will w2");
}

#[test]
fn takeover_publishes_will_only_if_delay_is_zero() {
    let taken_over = DisconnectReason::new(ReasonCode::SessionTakenOver);
    let mut client = client_with_will(0, 100);
    assert_disconnected(client.server_disconnect(&taken_over), taken_over.reason);
    assert_eq!(client.close(), "detached");
    assert_eq!(client.reconnect(), "will w");

    let mut client = client_with_will(1, 100);
    client.server_disconnect(&taken_over);
    assert_eq!(client.reconnect(), "");
}

#[test]
fn clean_start_publishes_will_of_old_session() {
    let mut client = client_with_will(10, 100);
    client.server_disconnect(&DisconnectReason {
        ends_session: true,
        ..DisconnectReason::new(ReasonCode::SessionTakenOver)
    });
    assert_eq!(client.close(), "ended; will w");

    let mut client = client_with_will(10, 100);
    client.close();
    assert_eq!(client.discard(), "ended; will w");
}

#[test]
fn published_will_matches_connect() {
    for qos in QOS {
        for retain in [false, true] {
            let message = published_will(LastWill {
                qos,
                retain,
                ..will("w", 0)
            });
            assert_eq!(message.topic(), "w");
            assert_eq!(message.payload(), b"gone");
            assert_eq!(message.meta().qos, qos);
            assert_eq!(message.meta().retain, retain);
            let publisher = ClientHash::from_client(&ClientId::new("c").unwrap());
            assert_eq!(message.meta().publisher, Some(publisher));
            assert_eq!(message.meta().expires, MonotonicTime::NEVER);
        }
    }
}

#[test]
fn published_will_keeps_its_properties() {
    let mut last_will = will("w", 0);
    last_will.properties.content_type = Some("t");
    last_will.properties.expiry_s = Some(9);
    let message = published_will(last_will);
    // Only the Content Type (0x03) is encoded here; the expiry is kept in the message's metadata.
    assert_eq!(message.properties(), b"\x03\0\x01t");
}

#[test]
fn will_expiry_starts_at_publication() {
    let mut last_will = will("w", 10);
    last_will.properties.expiry_s = Some(5);
    let mut client = client_with_will(10, 100);
    client.reconnect_with(|connect| connect.will = Some(last_will));
    client.close();
    client.now = client.time_after_s(10);
    match client.output_for(Input::Tick) {
        Output::Will(will) => assert_eq!(will.meta().expires, client.time_after_s(5)),
        other => panic!("{other:?}"),
    }
}

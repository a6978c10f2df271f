//! Tests of will messages: whether and when a will is published after a connection closes, and what
//! it contains.
//!
//! Each `Client` call drives the session and returns a text trace of its reaction, empty if there
//! is none. `will("w", 10)` builds a will on topic `w` with a delay of 10 s. In a trace, `will w`
//! means that this will is published, `detached` that the session is waiting for a reconnect, and
//! `ended` that the session is gone.
//!
//! `v5()` builds an MQTT 5 client whose session expires after 100 s, and `v3()` an MQTT 3.1.1
//! client with Clean Session set to 0.

use quorate_model::session::client_id::ClientId;
use quorate_model::stable_hash::ClientHash;

use super::harness::{Client, QOS, v3, v5, will};
use crate::message::Message;
use crate::packet::LastWill;
use crate::reason::ReasonCode;
use crate::session::{Context, DisconnectReason, Input, Output};
use crate::time::MonotonicTime;

fn client_with_will(delay_s: u32, session_expiry_s: u32) -> Client {
    v5().with_connect(|connect| {
        connect.will = Some(will("w", delay_s));
        connect.session_expiry_s = Some(session_expiry_s);
    })
    .open()
}

/// Returns the message published for `last_will` when the connection is lost and the session ends.
fn published_will(last_will: LastWill<'static>) -> Message {
    let mut client = v5()
        .with_connect(|connect| {
            connect.will = Some(last_will);
            connect.session_expiry_s = Some(0);
        })
        .open();
    let context = Context {
        now: client.now,
        limits: &client.config.limits,
    };
    let session = client.session.as_mut().unwrap();
    match session.handle(context, Input::Closed, &mut client.outbox) {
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
    let mut client = v5()
        .with_connect(|connect| {
            connect.will = Some(will("w", 0));
            connect.keep_alive_s = 10;
            connect.session_expiry_s = None;
        })
        .open();
    client.wait_s(15);
    assert_eq!(client.close(), "ended; will w");
}

#[test]
fn will_is_published_after_its_delay() {
    let mut client = client_with_will(10, 100);
    client.close();
    assert_eq!(client.wait_ms(9_999), "");
    assert_eq!(client.wait_ms(1), "will w");
    assert_eq!(client.wait_s(89), "");
    assert_eq!(client.wait_s(1), "ended");
}

#[test]
fn session_end_publishes_will_before_its_delay() {
    let mut client = client_with_will(100, 10);
    client.close();
    assert_eq!(client.wait_ms(9_999), "");
    assert_eq!(client.wait_ms(1), "ended; will w");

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
    client.close();
    client.reconnect_with(|connect| connect.will = Some(will("w2", 20)));
    client.close();
    assert_eq!(client.wait_s(19), "");
    assert_eq!(client.wait_s(1), "will w2");
}

#[test]
fn takeover_publishes_will_only_if_delay_is_zero() {
    let taken_over = DisconnectReason::new(ReasonCode::SessionTakenOver);
    let mut client = client_with_will(0, 100);
    assert_eq!(
        client.server_disconnect(&taken_over),
        "DISCONNECT (session taken over); close (session taken over)"
    );
    assert_eq!(client.close(), "detached");
    assert_eq!(client.reconnect(), "will w");

    let mut client = client_with_will(1, 100);
    client.server_disconnect(&taken_over);
    client.close();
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
    let mut session = client.session.take().unwrap();
    let output = session.discard(client.now);
    assert_eq!(
        super::recorder::describe_output(&output).as_deref(),
        Some("ended; will w")
    );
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
            // A message records a hash of its publisher's client ID, which is `c` in these tests.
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
    let mut client = client_with_will(10, 100);
    client.close();
    let mut last_will = will("w", 10);
    last_will.properties.expiry_s = Some(5);
    client.reconnect_with(|connect| connect.will = Some(last_will));
    client.close();
    client.now = client.time_after_s(10);
    let context = Context {
        now: client.now,
        limits: &client.config.limits,
    };
    let session = client.session.as_mut().unwrap();
    match session.handle(context, Input::Tick, &mut client.outbox) {
        Output::Will(will) => assert_eq!(will.meta().expires, client.time_after_s(5)),
        other => panic!("{other:?}"),
    }
}

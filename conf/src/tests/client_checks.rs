//! Tests for the validation of `[listeners]`, `[mqtt]` and `[auth]` settings.

use super::fixture::{Fixture, fixture};

/// A fixture with a TLS listener on port 1 whose certificate and key files exist.
fn with_tls(section: &str) -> Fixture {
    let fixture = fixture().touch("cert").touch("key");
    let fixture = fixture.set(&format!("{section}.cert=DIR/cert"));
    let fixture = fixture.set(&format!("{section}.key=DIR/key"));
    fixture.set(&format!("{section}.bind=127.0.0.1:1"))
}

const DISABLE_DEFAULT_LISTENER: &str = "listeners.tcp.default.enabled=false";

#[test]
fn core_only_node_rejects_listeners() {
    let core = || fixture().set("node.roles=core");
    for (setting, section) in [
        (
            "listeners.tcp.default.bind=127.0.0.1:1",
            "listeners.tcp.default",
        ),
        ("listeners.ws.a.path=/a", "listeners.ws.a"),
    ] {
        let key = setting.split('=').next().unwrap();
        let expected = format!(
            "{section}: a core-only node cannot serve clients (--set {key}); add replicant to \
             node.roles, or set {section}.enabled to false"
        );
        assert_eq!(core().set(setting).problems(), [expected]);
    }
    assert_eq!(core().set(DISABLE_DEFAULT_LISTENER).warnings(), [""; 0]);
    assert_eq!(core().set("mqtt.max_inflight=1").warnings(), [""; 0]);
}

#[test]
fn tls_listener_requires_cert_and_key() {
    let missing = |kind: &str, name: &str, origin: &str| {
        format!(
            "listeners.{kind}.a: `{name}` is missing ({origin}); \
             set listeners.{kind}.a.{name} to a PEM file"
        )
    };
    for kind in ["tls", "wss", "quic"] {
        let neither = fixture().file(&format!("[listeners.{kind}.a]\n"));
        let expected = ["cert", "key"].map(|name| missing(kind, name, "FILE:1"));
        assert_eq!(neither.problems(), expected);
        let cert_only = fixture().touch("cert");
        let cert_only = cert_only.set(&format!("listeners.{kind}.a.cert=DIR/cert"));
        let origin = format!("--set listeners.{kind}.a.cert");
        assert_eq!(cert_only.problems(), [missing(kind, "key", &origin)]);
    }
}

#[test]
fn unreadable_files_are_rejected() {
    let fixture = with_tls("listeners.tls.a")
        .set("listeners.tls.a.cert=DIR/none")
        .set("listeners.tls.a.client_ca=DIR/none")
        .set("auth.file=DIR/none");
    let expected = [
        "listeners.tls.a.cert",
        "listeners.tls.a.client_ca",
        "auth.file",
    ]
    .map(|key| {
        format!("{key}: cannot read DIR/none: No such file or directory (os error 2) (--set {key})")
    });
    assert_eq!(fixture.problems(), expected);
}

#[test]
fn revocation_list_requires_client_verification() {
    let fixture = with_tls("listeners.tls.a").set("listeners.tls.a.crl=DIR/cert");
    let problems = fixture.problems();
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert!(problems[0].contains("verifies no client certificates"));
}

#[test]
fn quic_listener_needs_an_alpn_name() {
    let problems = with_tls("listeners.quic.a")
        .set("listeners.quic.a.alpn=")
        .problems();
    assert!(problems[0].contains("QUIC requires ALPN"), "{problems:?}");
}

#[test]
fn client_verification_requires_client_ca() {
    for verify in ["optional", "required"] {
        let fixture = with_tls("listeners.tls.a").set(&format!("listeners.tls.a.verify={verify}"));
        assert_eq!(
            fixture.problems(),
            [format!(
                "listeners.tls.a.verify: `{verify}` also requires client_ca (--set \
                 listeners.tls.a.verify); set listeners.tls.a.client_ca to the PEM file of the \
                 CA that signs client certificates"
            )]
        );
    }
}

#[test]
fn world_readable_secret_files_cause_warnings() {
    let fixture = with_tls("listeners.tls.a")
        .touch("users")
        .set(DISABLE_DEFAULT_LISTENER)
        .set("auth.file=DIR/users");
    assert_eq!(fixture.warnings(), [""; 0]);
    for name in ["cert", "key", "users"] {
        fixture.set_mode(name, 0o644);
    }
    let expected = ["key", "users"].map(|name| {
        format!(
            "DIR/{name} contains a secret but is readable by other users (mode 0644); chmod 600 \
             DIR/{name}"
        )
    });
    assert_eq!(fixture.warnings(), expected);
}

#[test]
fn conflicting_binds_are_rejected() {
    let hint = "change the port or address of one of them";
    for (setting, expected) in [
        (
            "listeners.tcp.a.max_connections=1",
            "listeners.tcp.a.bind and listeners.tcp.default.bind both use TCP port 1883 \
             (0.0.0.0:1883 and 0.0.0.0:1883)",
        ),
        (
            "listeners.ws.a.bind=127.0.0.1:18083",
            "admin.bind and listeners.ws.a.bind both use TCP port 18083 (127.0.0.1:18083 and \
             127.0.0.1:18083)",
        ),
        (
            "listeners.ws.a.bind=[::]:1883",
            "listeners.tcp.default.bind and listeners.ws.a.bind both use TCP port 1883 \
             (0.0.0.0:1883 and [::]:1883)",
        ),
    ] {
        let fixture = fixture().set(setting);
        assert_eq!(fixture.problems(), [format!("{expected}; {hint}")]);
    }
    let quic = with_tls("listeners.quic.a").set("listeners.quic.a.bind=127.0.0.1:4370");
    assert_eq!(
        quic.problems(),
        [format!(
            "transport.bind and listeners.quic.a.bind both use UDP port 4370 (0.0.0.0:4370 and \
             127.0.0.1:4370); {hint}"
        )]
    );
    // The cluster transport uses port 4370 only for UDP, and port 0 never conflicts.
    for valid in [
        "listeners.tcp.a.bind=127.0.0.1:4370",
        "listeners.tcp.a.bind=127.0.0.1:0",
    ] {
        assert!(fixture().set(valid).load().is_ok(), "{valid}");
    }
}

#[test]
fn v3_session_expiry_cannot_exceed_maximum() {
    let fixture = fixture()
        .set("mqtt.session_expiry_max=1d")
        .set("mqtt.session_expiry_v3=25h");
    assert_eq!(
        fixture.problems(),
        [
            "mqtt.session_expiry_v3: 25h is more than mqtt.session_expiry_max, which is 1d \
             (--set mqtt.session_expiry_v3); raise mqtt.session_expiry_max, or remove \
             mqtt.session_expiry_v3"
        ]
    );
}

#[test]
fn limits_below_max_packet_size_cause_warnings() {
    for (setting, expected) in [
        (
            "mqtt.max_queue_bytes=64KB",
            "mqtt.max_queue_bytes: 64KB is less than mqtt.max_packet_size, which is 1MB: a \
             single large message can fill a session's queue (--set mqtt.max_queue_bytes); set \
             it to 1MB or more",
        ),
        (
            "mqtt.max_partial_packet_bytes=64KB",
            "mqtt.max_partial_packet_bytes: 64KB is less than mqtt.max_packet_size, which is \
             1MB: a client that sends a large packet slowly will be disconnected (--set \
             mqtt.max_partial_packet_bytes); set it to 1MB or more",
        ),
        (
            "listeners.ws.a.max_message_size=64KB",
            "listeners.ws.a.max_message_size: 64KB is less than mqtt.max_packet_size, which is \
             1MB, and most clients send a packet as one message (--set \
             listeners.ws.a.max_message_size); remove listeners.ws.a.max_message_size",
        ),
    ] {
        let fixture = fixture().set(setting);
        assert_eq!(fixture.warnings(), [expected]);
    }
    let equal = fixture().set("mqtt.max_queue_bytes=1048576");
    assert_eq!(equal.warnings(), [""; 0]);
}

#[test]
fn implicit_plaintext_listener_next_to_tls_causes_warning() {
    for section in ["listeners.tls.a", "listeners.wss.a", "listeners.quic.a"] {
        assert_eq!(
            with_tls(section).warnings(),
            [
                "listeners.tcp.default is enabled by default and accepts connections without TLS \
                 on 0.0.0.0:1883; set listeners.tcp.default.enabled to false, or to true to keep \
                 it"
            ]
        );
        for explicit in [
            DISABLE_DEFAULT_LISTENER,
            "listeners.tcp.default.enabled=true",
        ] {
            assert_eq!(with_tls(section).set(explicit).warnings(), [""; 0]);
        }
    }
}

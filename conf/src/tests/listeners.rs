//! Tests for loading `[listeners.KIND.NAME]` sections.

use super::fixture::{Fixture, fixture, keys_of, with_flags};
use crate::{Listener, ListenerKind, TlsVersion, Verify};

fn enabled_listeners(fixture: &Fixture) -> Vec<Listener> {
    fixture.config().listeners.enabled
}

fn only_listener(fixture: &Fixture) -> Listener {
    let [listener] = <[Listener; 1]>::try_from(enabled_listeners(fixture)).unwrap();
    listener
}

/// Describes each enabled listener by ID and address, such as `tcp.default 0.0.0.0:1883`.
fn describe_listeners(fixture: &Fixture) -> Vec<String> {
    let listeners = enabled_listeners(fixture);
    let descriptions = listeners
        .iter()
        .map(|listener| format!("{} {}", listener.id, listener.common.bind));
    descriptions.collect()
}

/// A fixture whose only enabled listener is `KIND.a`, with its TLS files created.
fn with_tls(kind: &str) -> Fixture {
    let fixture = fixture().touch("cert").touch("key").touch("ca");
    let fixture = fixture.set(&format!("listeners.{kind}.a.cert=DIR/cert"));
    fixture
        .set(&format!("listeners.{kind}.a.key=DIR/key"))
        .set("listeners.tcp.default.enabled=false")
}

#[test]
fn default_tcp_listener_exists_unless_core_only() {
    for (roles, expected) in [
        ("core,replicant", &["tcp.default 0.0.0.0:1883"][..]),
        ("core", &[]),
    ] {
        let fixture = fixture().set(&format!("node.roles={roles}"));
        assert_eq!(describe_listeners(&fixture), expected);
    }
    let listener = only_listener(&fixture());
    assert_eq!(listener.common.max_connections.get(), 10_000_000);
    assert_eq!(listener.common.max_connect_rate, None);
    assert_eq!(listener.common.first_packet_timeout.to_string(), "15s");
    assert_eq!(listener.common.max_bytes_rate, None);
    assert_eq!(listener.common.max_messages_rate, None);
    assert!(!listener.common.proxy_protocol);
    assert_eq!((&listener.tls, &listener.websocket), (&None, &None));
}

#[test]
fn each_named_section_creates_a_listener() {
    let fixture = fixture()
        .file(
            "[listeners.ws.default]\n[listeners.ws.b]\nbind = \"[::1]:2\"\n\
             [listeners]\ntcp.lan.bind = \"127.0.0.1:3\"\n",
        )
        .env("QUORATE_LISTENERS__TCP__BEHIND_PROXY__BIND", "127.0.0.1:4")
        .env(
            "QUORATE_LISTENERS__TCP__BEHIND_PROXY__PROXY_PROTOCOL",
            "true",
        )
        .set("listeners.tcp.default.bind=127.0.0.1:5");
    assert_eq!(
        describe_listeners(&fixture),
        [
            "tcp.behind_proxy 127.0.0.1:4",
            "tcp.default 127.0.0.1:5",
            "tcp.lan 127.0.0.1:3",
            "ws.b [::1]:2",
            "ws.default 0.0.0.0:8083",
        ]
    );
}

#[test]
fn listener_keys_merge_across_layers() {
    let fixture = fixture()
        .file(
            "[listeners.tcp.default]\nbind = \"127.0.0.1:1\"\nmax_connections = 5\n\
             max_connect_rate = 7\nmax_bytes_rate = \"64KB\"\nproxy_protocol = true\n",
        )
        .env("QUORATE_LISTENERS__TCP__DEFAULT__MAX_CONNECTIONS", "1_000")
        .env("QUORATE_LISTENERS__TCP__DEFAULT__MAX_MESSAGES_RATE", "9")
        .set("listeners.tcp.default.max_connect_rate=off")
        .set("listeners.tcp.default.first_packet_timeout=3s");
    let listener = only_listener(&fixture);
    assert_eq!(listener.common.max_connections.get(), 1_000);
    assert_eq!(listener.common.max_connect_rate, None);
    assert_eq!(listener.common.max_messages_rate.unwrap().get(), 9);
    assert_eq!(listener.common.max_bytes_rate.unwrap().bytes(), 64 << 10);
    assert_eq!(listener.common.first_packet_timeout.to_string(), "3s");
    let origin = |key: &str| fixture.origin(&format!("listeners.tcp.default.{key}"));
    assert_eq!(origin("bind"), "FILE:2");
    assert_eq!(origin("proxy_protocol"), "FILE:6");
    let variable = "env QUORATE_LISTENERS__TCP__DEFAULT__MAX_CONNECTIONS";
    assert_eq!(origin("max_connections"), variable);
    let flag = "--set listeners.tcp.default.max_connect_rate";
    assert_eq!(origin("max_connect_rate"), flag);
    assert_eq!(origin("enabled"), "default");
}

#[test]
fn disabled_listener_keys_are_not_validated() {
    let fixture = fixture()
        .file("[listeners.tls.a]\nenabled = false\nverify = \"x\"\n")
        .set("listeners.tcp.default.enabled=false")
        .set("listeners.tcp.default.bind=x");
    let listeners = fixture.config().listeners;
    assert_eq!(listeners.enabled, []);
    let disabled: Vec<String> = listeners.disabled.iter().map(ToString::to_string).collect();
    assert_eq!(disabled, ["tcp.default", "tls.a"]);
}

#[test]
fn tls_settings_load_for_tls_wss_and_quic() {
    for (kind, version) in [
        ("tls", TlsVersion::V1_2),
        ("wss", TlsVersion::V1_2),
        ("quic", TlsVersion::V1_3),
    ] {
        let fixture = with_tls(kind);
        let listener = only_listener(&fixture);
        let tls = listener.tls.as_ref().unwrap();
        assert_eq!(tls.cert, fixture.path_in_dir("cert"));
        assert_eq!(tls.key, fixture.path_in_dir("key"));
        assert_eq!(tls.min_version, version);
        assert_eq!(tls.verify, Verify::None);
        assert_eq!(listener.websocket.is_some(), kind == "wss");
        let is_quic = listener.id.kind == ListenerKind::Quic;
        assert_eq!(is_quic, kind == "quic");
    }
    let tls_1_3 = with_tls("tls").set("listeners.tls.a.min_tls_version=1.3");
    let min_version = only_listener(&tls_1_3).tls.unwrap().min_version;
    assert_eq!(min_version, TlsVersion::V1_3);
}

#[test]
fn verify_defaults_to_required_when_client_ca_is_set() {
    let flag = "--set listeners.tls.a.verify";
    for (has_ca, verify, expected, origin) in [
        (false, None, "none", "default"),
        (false, Some("none"), "none", flag),
        (true, None, "required", "from listeners.tls.a.client_ca"),
        (true, Some("required"), "required", flag),
        (true, Some("optional"), "optional", flag),
        (true, Some("none"), "none", flag),
    ] {
        let mut fixture = with_tls("tls");
        if has_ca {
            fixture = fixture.set("listeners.tls.a.client_ca=DIR/ca");
        }
        if let Some(verify) = verify {
            fixture = fixture.set(&format!("listeners.tls.a.verify={verify}"));
        }
        let tls = only_listener(&fixture).tls.unwrap();
        assert_eq!(tls.verify.as_str(), expected, "{has_ca} {verify:?}");
        assert_eq!(tls.verifying_ca().is_some(), expected != "none");
        let actual_origin = fixture.origin("listeners.tls.a.verify");
        assert_eq!(actual_origin, origin, "{has_ca} {verify:?}");
    }
}

#[test]
fn websocket_message_size_defaults_from_packet_size() {
    let path_and_size = |settings: &[&str]| {
        let fixture = with_flags(settings).file("[listeners.ws.a]");
        let websocket = enabled_listeners(&fixture).remove(1).websocket.unwrap();
        format!("{} {}", websocket.path, websocket.max_message_size)
    };
    // The default is `mqtt.max_packet_size` (1MB unless set) plus 64KB.
    assert_eq!(path_and_size(&[]), "/mqtt 1088KB");
    assert_eq!(path_and_size(&["mqtt.max_packet_size=2MB"]), "/mqtt 2112KB");
    let explicit = [
        "listeners.ws.a.max_message_size=3MB",
        "listeners.ws.a.path=/a/b",
    ];
    assert_eq!(path_and_size(&explicit), "/a/b 3MB");
}

#[test]
fn invalid_values_are_rejected() {
    for (setting, expected) in [
        (
            "tcp.a.bind=1883",
            "`1883` is not an IP address and a port (--set listeners.tcp.a.bind); use IP:PORT, \
             such as 0.0.0.0:1883 or [::]:1883",
        ),
        (
            "tcp.a.max_connections=0",
            "`0` is not an integer from 1 to 4294967295 (--set listeners.tcp.a.max_connections)",
        ),
        (
            "tcp.a.max_connect_rate=none",
            "`none` is not an integer from 1 to 4294967295 (--set \
             listeners.tcp.a.max_connect_rate); `off` is also accepted",
        ),
        (
            "tcp.a.max_bytes_rate=1MB/s",
            "expected an integer with a unit of B, KB, MB or GB, such as `64KB` or `1MB` (--set \
             listeners.tcp.a.max_bytes_rate); `off` is also accepted",
        ),
        (
            "tcp.a.proxy_protocol=yes",
            "unknown value `yes` (--set listeners.tcp.a.proxy_protocol); \
             the known values are true, false",
        ),
        (
            "ws.a.path=mqtt",
            "`mqtt` is not a valid URL path (--set listeners.ws.a.path); use a path such as \
             /mqtt, without `?` or `#`",
        ),
    ] {
        let key = setting.split('=').next().unwrap();
        let fixture = fixture().set(&format!("listeners.{setting}"));
        let fixture = match key {
            "tcp.a.bind" => fixture,
            _ => fixture.set("listeners.tcp.a.bind=127.0.0.1:1"),
        };
        assert_eq!(fixture.problems(), [format!("listeners.{key}: {expected}")]);
    }
}

#[test]
fn unknown_keys_get_suggestions() {
    let keys = keys_of(&["listeners", "ws", "a"]);
    assert!(
        keys.contains("proxy_protocol") && keys.contains("path") && !keys.contains("client_ca")
    );
    let section_as_key = format!(
        "`listeners.ws.a` is a section, not a key (--set listeners.ws.a); set one of its keys: \
         {keys}"
    );
    for (key, intended) in [
        ("listeners.tcp.a.bnid", "listeners.tcp.a.bind"),
        ("listeners.tpc.a.bind", "listeners.tcp.a.bind"),
        ("listener.tcp.a.bind", "listeners.tcp.a.bind"),
        (
            "node.max_connections",
            "listeners.tcp.default.max_connections",
        ),
        ("listeners.ssl.ssl.bind", "listeners.tls.ssl.bind"),
        (
            "listeners.ssl.a.ssl_options.certfile",
            "listeners.tls.a.cert",
        ),
        ("mqtt.max_mqueue_len", "mqtt.max_queue_messages"),
        ("mqtt.max_inflght", "mqtt.max_inflight"),
    ] {
        let expected = format!("unknown key `{key}` (--set {key}); did you mean `{intended}`?");
        assert_eq!(fixture().set(&format!("{key}=1")).problems(), [expected]);
    }
    for (setting, expected) in [
        (
            "listeners.tcp.a.path=x",
            "unknown key `listeners.tcp.a.path` (--set listeners.tcp.a.path); \
             did you mean `listeners.ws.a.path` or `listeners.wss.a.path`?",
        ),
        (
            "listeners.quic.a.proxy_protocol=true",
            "unknown key `listeners.quic.a.proxy_protocol` \
             (--set listeners.quic.a.proxy_protocol); did you mean \
             `listeners.tcp.a.proxy_protocol` or `listeners.tls.a.proxy_protocol` or \
             `listeners.ws.a.proxy_protocol` or `listeners.wss.a.proxy_protocol`?",
        ),
        (
            "listeners.tcp.A.bind=x",
            "unknown key `listeners.tcp.A.bind` (--set listeners.tcp.A.bind); a listener name \
             must be at most 32 lower-case letters, digits or single inner `_`, starting with a \
             letter",
        ),
        (
            "listeners.tcp.bind=x",
            "`listeners.tcp.bind` is a section, not a key (--set listeners.tcp.bind); the \
             listener name is missing: did you mean `listeners.tcp.default.bind`?",
        ),
        ("listeners.ws.a=x", section_as_key.as_str()),
        (
            "listeners=x",
            "`listeners` is a section, not a key (--set listeners); its subsections are \
             listeners.tcp.default, listeners.tls.default, listeners.ws.default, \
             listeners.wss.default, listeners.quic.default",
        ),
    ] {
        assert_eq!(fixture().set(setting).problems(), [expected]);
    }
    let file = fixture().file("[listeners.tcp.default]\nmax_conections = 1\n[listeners.http.a]\n");
    let mut problems = file.problems();
    problems.sort();
    assert_eq!(
        problems,
        [
            "unknown key `listeners.http` (FILE:3); \
             the keys of [listeners] are tcp, tls, ws, wss, quic",
            "unknown key `listeners.tcp.default.max_conections` (FILE:2); \
             did you mean `listeners.tcp.default.max_connections`?",
        ]
    );
}

#[test]
fn ssl_suggests_tls_in_a_file_and_in_the_environment() {
    let problems = fixture().file("[listeners.ssl.default]\n").problems();
    assert!(problems[0].ends_with("did you mean the section `listeners.tls`?"));
    let variable = "QUORATE_LISTENERS__SSL__A__BIND";
    let problems = fixture().env(variable, "x").problems();
    assert!(problems[0].ends_with("did you mean QUORATE_LISTENERS__TLS__A__BIND?"));
}

//! Tests for rendering the effective configuration as TOML (`quorate config show`).

use super::fixture::fixture;

const FILE: &str = "\
[node]
name = \"core1@127.0.0.1\"

[transport]
bind = \"127.0.0.1:4371\"
dial = { \"core2@127.0.0.1\" = \"127.0.0.1:9999\" }

[mqtt]
max_inflight = 0x10
server_keepalive = \"1m\"

[listeners.ws.default]
";

#[test]
fn every_line_shows_its_origin() {
    let fixture = fixture()
        .touch("cert")
        .touch("key")
        .file(FILE)
        .env("QUORATE_NODE__COOKIE", "0123456789abcdef")
        .set("log.level=debug")
        .set("transport.dial.\"core3@127.0.0.1\"=localhost:9998")
        .set("listeners.tcp.default.enabled=false")
        .env("QUORATE_LISTENERS__TLS__A__MAX_CONNECT_RATE", "500")
        .set("listeners.tls.a.cert=DIR/cert")
        .set("listeners.tls.a.key=DIR/key");
    let path = fixture.config_path().display().to_string();
    let dir = fixture.path_in_dir("").display().to_string();
    let output = fixture.load().unwrap().show(true);
    let output = output.replace(&path, "FILE").replace(&dir, "DIR/");
    let mut lines = output.lines();
    for expected in EXPECTED.lines() {
        assert!(lines.any(|line| line == expected), "{expected}\n\n{output}");
    }
    for line in output.lines().filter(|line| line.contains(" = ")) {
        assert!(line.contains("  # "), "{line}");
    }
    let disabled = "[listeners.tcp.default]\n\
                    enabled = false  # --set listeners.tcp.default.enabled\n\n";
    assert!(output.contains(disabled), "{output}");
    // Unset keys and the sections of other discovery strategies are omitted.
    for omitted in ["\nbootstrap_expect =", "\nclient_ca =", "[cluster."] {
        assert!(!output.contains(omitted), "{omitted}");
    }
}

/// Lines that the output must contain, in this order: every kind of value and of origin.
const EXPECTED: &str = r#"[node]
name = "core1@127.0.0.1"  # FILE:2
roles = ["core", "replicant"]  # default
data_dir = "quorate-data"  # default
cookie = "<redacted>"  # env QUORATE_NODE__COOKIE

[cluster]
autoclean = "5m"  # default
autoclean_cores = "off"  # default

[transport]
bind = "127.0.0.1:4371"  # FILE:5
advertise = "127.0.0.1:4371"  # from node.name and transport.bind
dial."core2@127.0.0.1" = "127.0.0.1:9999"  # FILE:6
dial."core3@127.0.0.1" = "localhost:9998"  # --set transport.dial."core3@127.0.0.1"

[broker]
threads = "auto"  # default

[listeners.tls.a]
bind = "0.0.0.0:8883"  # default
max_connect_rate = 500  # env QUORATE_LISTENERS__TLS__A__MAX_CONNECT_RATE
proxy_protocol = false  # default
cert = "DIR/cert"  # --set listeners.tls.a.cert
key = "DIR/key"  # --set listeners.tls.a.key
verify = "none"  # default
min_tls_version = "1.2"  # default

[listeners.ws.default]
bind = "0.0.0.0:8083"  # default
proxy_protocol = false  # default
path = "/mqtt"  # default
max_message_size = "1088KB"  # from mqtt.max_packet_size

[mqtt]
max_packet_size = "1MB"  # default
max_inflight = 16  # FILE:9
session_expiry_v3 = "7d"  # from mqtt.session_expiry_max
keepalive_multiplier = 1.5  # default
server_keepalive = "60s"  # FILE:10
max_qos = 2  # default
shared_subscription_strategy = "round_robin"  # default

[sessions]
max_log_bytes = "4GB"  # default
max_backlog_messages = "off"  # default

[auth]
allow_anonymous = "auto"  # default

[admin]
bind = "127.0.0.1:18083"  # default

[log]
level = "debug"  # --set log.level
format = "text"  # default
"#;

#[test]
fn output_loads_as_the_same_configuration() {
    let files = ["ca", "cert", "key", "users"];
    let fixture = files
        .into_iter()
        .fold(fixture(), |fixture, name| fixture.touch(name));
    let mut original = fixture
        .set("node.data_dir=C:\\odd \"path\" # é")
        .set("transport.dial.\"a@::1\"=[::1]:9")
        .set("listeners.tcp.default.enabled=false")
        .set("listeners.tcp.lan.max_bytes_rate=3MB")
        .set("listeners.tcp.lan.max_messages_rate=3")
        .set("listeners.tcp.lan.proxy_protocol=true")
        .set("listeners.tls.a.min_tls_version=1.3")
        .set("listeners.tls.a.verify=optional")
        .set("mqtt.keepalive_multiplier=2")
        .set("mqtt.server_keepalive=90s")
        .set("mqtt.response_prefix=r/")
        .set("mqtt.server_reference=a \"b\"")
        .set("broker.threads=3")
        .set("auth.allow_anonymous=false")
        .set("auth.http.url=http://backend/${clientid}")
        .set("auth.http.body.user=${username}")
        .set("listeners.tls.a.authenticators=certificate,http")
        .set("auth.file=DIR/users");
    for file in ["ca", "cert", "key"] {
        original = original.set(&format!("transport.{file}=DIR/{file}"));
    }
    for kind in ["tls", "wss", "quic"] {
        let section = format!("listeners.{kind}.a");
        original = original
            .set(&format!("{section}.cert=DIR/cert"))
            .set(&format!("{section}.key=DIR/key"))
            .set(&format!("{section}.client_ca=DIR/ca"));
    }
    let output = original.load().unwrap().show(false);
    let reloaded = super::fixture::fixture().file(&output).load().unwrap();
    assert_eq!(reloaded.show(false), output);
    // There are no origin comments. The only `#` is the one in `node.data_dir`.
    assert!(!output.contains('#') || output.contains("# é"));
}

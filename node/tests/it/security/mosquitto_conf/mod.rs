//! mosquitto and a node that runs its converted configuration must admit the same clients, accept
//! the same publishes and bridge the same messages. `setup.sh` writes the configuration.

use std::fs;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;

use crate::support::client::{Client, message, tcp_connect};
use crate::support::command::{quorate, run_to_exit};
use crate::support::mosquitto::Mosquitto;
use crate::support::node::{FAST_TIMING, Node};
use crate::support::ports::free_port;
use crate::support::wait::wait_for_listener;

/// Arguments of `mosquitto_pub`.
const CREDENTIALS: [&str; 8] = [
    "",
    "-u alice -P secret",
    "-u alice -P wrong",
    "-u sensor -P secret",
    "--cert sensor.pem --key sensor.key",
    "--cert sensor.pem --key sensor.key -u alice -P secret",
    "--cert sensor.pem --key sensor.key -u alice -P wrong",
    "--cert revoked.pem --key revoked.key",
];
const TOPICS: [&str; 6] = [
    "public/a",
    "plant/a",
    "plant/keys",
    "devices/alice",
    "devices/sensor",
    "devices/revoked",
];

fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

fn observer(address: SocketAddr, id: &str) -> Client {
    let mut client = Client::open(address, Version::V5);
    client.connect(&Connect {
        user_name: Some("observer"),
        password: Some("secret".as_bytes()),
        ..Connect::new(Version::V5, id)
    });
    client
}

/// Tries all credentials and topics, and returns the arguments of the publishes that succeed.
fn accepted_publishes(dir: &Path, listener: &str) -> Vec<String> {
    let mut accepted = Vec::new();
    for credentials in CREDENTIALS {
        if credentials.contains("--cert") && !listener.contains("--cafile") {
            continue;
        }
        for topic in TOPICS {
            let arguments = format!("{listener} {credentials} -t {topic}");
            let output = Command::new("mosquitto_pub")
                .args(["-h", "127.0.0.1", "-V", "5", "-q", "1", "-n"])
                .args(arguments.split_whitespace())
                .current_dir(dir)
                .output()
                .unwrap();
            // A refused PUBLISH causes only a warning.
            if output.status.success() && output.stderr.is_empty() {
                accepted.push(arguments);
            }
        }
    }
    assert!(!accepted.is_empty(), "{listener} accepts nothing");
    accepted
}

fn check_websocket(port: u16) {
    let request = "GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\n\
                   Connection: Upgrade\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
                   Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n";
    let mut socket = tcp_connect(local(port));
    socket.write_all(request.as_bytes()).unwrap();
    let mut status = [0_u8; 12];
    socket.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 101");
}

/// Starts the far end of the bridge. Its retained message shows when the bridge has subscribed.
fn start_remote(dir: &Path, tls_port: u16) -> Mosquitto {
    let dir = dir.join("remote");
    fs::create_dir_all(&dir).unwrap();
    let listener = format!("listener {tls_port} 127.0.0.1");
    let options = [
        "user root",
        "allow_anonymous false",
        "password_file ../users",
        listener.as_str(),
        "require_certificate true",
        "cafile ../ca.pem",
        "certfile ../server.pem",
        "keyfile ../server.key",
    ];
    let remote = Mosquitto::start(&dir, &options);
    let mut ready = message("remote/both/ready", QoS::AtLeastOnce, b"x");
    ready.retain = true;
    observer(remote.address, "setup").publish(&ready);
    remote
}

fn check_bridge(near: SocketAddr, far: SocketAddr) {
    let mut waiting = observer(near, "waiting");
    waiting.subscribe_to("local/both/ready", QoS::AtMostOnce);
    waiting.expect_message("local/both/ready", b"x");

    let mut near_reader = observer(near, "reader");
    near_reader.subscribe_to("local/+/data", QoS::AtMostOnce);
    let mut far_reader = observer(far, "reader");
    far_reader.subscribe_to("remote/+/data", QoS::AtMostOnce);
    // A message that crossed in the wrong direction, or came back, would precede an expected one.
    for (address, topic, near_topic, far_topic) in [
        (near, "local/down/data", Some("down"), None),
        (near, "local/both/data", Some("both"), Some("both")),
        (far, "remote/up/data", None, Some("up")),
        (far, "remote/down/data", Some("down"), Some("down")),
        (far, "remote/both/data", Some("both"), Some("both")),
        (near, "local/up/data", Some("up"), Some("up")),
    ] {
        let payload = topic.as_bytes();
        let mut writer = observer(address, "writer");
        writer.publish(&message(topic, QoS::AtLeastOnce, payload));
        if let Some(level) = near_topic {
            near_reader.expect_message(&format!("local/{level}/data"), payload);
        }
        if let Some(level) = far_topic {
            far_reader.expect_message(&format!("remote/{level}/data"), payload);
        }
    }
}

/// Checks the broker that is running, and returns the publishes that it accepts.
fn observe(dir: &Path, ports: [u16; 6], remote: &Mosquitto) -> Vec<String> {
    let [open, tls, mutual, named, websocket, _] = ports;
    for port in ports {
        wait_for_listener(local(port));
    }
    check_websocket(websocket);
    check_bridge(local(open), remote.address);
    let mut accepted = accepted_publishes(dir, &format!("-p {open}"));
    for port in [tls, mutual, named] {
        let listener = format!("-p {port} --cafile ca.pem");
        accepted.extend(accepted_publishes(dir, &listener));
    }
    accepted
}

#[test]
#[ignore = "needs mosquitto, its clients and openssl"]
fn converted_configuration_behaves_like_mosquitto() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let ports: [u16; 6] = std::array::from_fn(|_| free_port());
    let [open, .., remote_tls] = ports;
    let mut setup = Command::new("sh");
    setup.args(["-c", include_str!("setup.sh"), "setup"]);
    setup.args(ports.map(|port| port.to_string()));
    setup.current_dir(dir);
    run_to_exit(setup, "").expect_success();

    let expected = {
        let remote = start_remote(dir, remote_tls);
        let _mosquitto = Mosquitto::start_configured(dir, open);
        observe(dir, ports, &remote)
    };

    let mut import = quorate(&[
        "config",
        "import",
        "--format",
        "mosquitto",
        "mosquitto.conf",
    ]);
    import.current_dir(dir);
    let config = dir.join("quorate.toml");
    fs::write(&config, run_to_exit(import, "").expect_success()).unwrap();
    let remote = start_remote(dir, remote_tls);
    let mut node = Node::new(dir, "node");
    node.settings = vec![FAST_TIMING.to_owned()];
    node.config_file = Some(config);
    node.start_as_member();
    assert_eq!(observe(dir, ports, &remote), expected);
}

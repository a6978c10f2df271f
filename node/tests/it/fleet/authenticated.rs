//! Devices that log in with a password fail over during a flood of wrong passwords, and then lose
//! their rights.
//!
//! In each round, a device is sent a message and then a marker. The two come from one publisher, so
//! they stay in order, and a marker that arrives alone shows that the message was withheld.

use std::cell::Cell;
use std::collections::HashSet;
use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorate_admin::api::{Action, NewRule, Permission};
use quorate_mqtt::packet::{Acknowledgement, Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use socket2::SockRef;
use tokio::net::TcpSocket;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::connection::{Connection, persistent_connect, unexpected_packet_error};
use super::session_count;
use super::workload::{CONCURRENT_SUBSCRIBES, RETRY_DELAY};
use crate::support::client::to_packet_id;
use crate::support::cluster::Cluster;

const PASSWORD: &[u8] = b"secret";
/// `PASSWORD` in the format of `mosquitto_passwd`.
const PASSWORD_HASH: &str = "$7$101$cXVvcmF0ZS1zYWx0$zhwmX/QXSsMX6Ype/syxBuhXu1Qerngg5a6wQNm+\
    WgEcWDN+ZqZGleLv4NUWNjwCR3YVpqzQ/fJkSELqSVNQ2w==";
const PUBLISHER: &str = "publisher";
const FLOOD_CONNECTIONS: usize = 500;
/// Twice this many messages are in flight, which is below the broker's default Receive Maximum.
const DEVICES_PER_BATCH: usize = 400;
/// Detects a hang or a lockout, and is long enough for a slow machine.
const PHASE_TIMEOUT: Duration = Duration::from_secs(180);

struct Device {
    name: String,
    connection: Connection,
}

impl Device {
    async fn subscribe(mut self, permits: Arc<Semaphore>) -> Self {
        let _permit = permits.acquire().await.unwrap();
        let filters = ["devices", "markers"].map(|root| format!("{root}/{}", self.name));
        self.connection.subscribe(&filters).await.unwrap();
        self
    }

    /// Reads up to the marker of `round`. Messages of earlier rounds may be delivered again.
    async fn finish_round(mut self, round: u8, expects_message: bool) -> Self {
        let (mut has_message, mut has_marker) = (false, false);
        while !has_marker {
            let publish = match self.connection.receive().await.unwrap() {
                Packet::Publish(publish) => publish,
                other => panic!("{}: {}", self.name, unexpected_packet_error(&other)),
            };
            let (root, name) = publish.topic.split_once('/').unwrap();
            assert_eq!(name, self.name);
            if publish.payload == [round] {
                has_message |= root == "devices";
                has_marker = root == "markers";
            }
            let ack = Acknowledgement::new(publish.packet_id.unwrap(), ReasonCode::Success);
            self.connection.queue(&Packet::PubAck(ack));
        }
        assert_eq!(has_message, expects_message, "{}, round {round}", self.name);
        self
    }
}

fn credentials<'a>(name: &'a str, password: &'a [u8]) -> Connect<'a> {
    Connect {
        user_name: Some(name),
        password: Some(password),
        ..persistent_connect(name)
    }
}

/// Retries while the node is busy, as a device would. The credentials must never be refused.
async fn log_in(address: SocketAddr, name: String, resume: bool) -> Device {
    loop {
        let error = match Connection::open(address, credentials(&name, PASSWORD)).await {
            Ok((connection, session_present)) => {
                assert!(session_present || !resume, "{name} lost its session");
                return Device { name, connection };
            }
            Err(error) => error.to_string(),
        };
        for reason in [ReasonCode::BadUserNameOrPassword, ReasonCode::NotAuthorized] {
            assert!(!error.ends_with(&reason.to_string()), "{name}: {error}");
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Tries wrong passwords for `names` from 127.0.0.2, one at a time, and never returns.
async fn flood(address: SocketAddr, names: &[String], attempts: &Cell<usize>) {
    loop {
        let attempt = attempts.replace(attempts.get() + 1);
        let socket = TcpSocket::new_v4().unwrap();
        // Without TIME_WAIT, the address does not run out of ports.
        let no_linger = Some(Duration::ZERO);
        SockRef::from(&socket).set_linger(no_linger).unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, 2], 0))).unwrap();
        let password = format!("wrong-{attempt}");
        let connect = credentials(&names[attempt % names.len()], password.as_bytes());
        let result = Connection::open_from(socket, address, connect).await;
        assert!(result.is_err(), "a wrong password was accepted");
    }
}

async fn publish_round(publisher: &mut Connection, names: &[String], round: u8) {
    for batch in names.chunks(DEVICES_PER_BATCH) {
        let mut sent = 0;
        for name in batch {
            for root in ["devices", "markers"] {
                sent += 1;
                publisher.queue_publish(to_packet_id(sent), &format!("{root}/{name}"), &[round]);
            }
        }
        for _ in 0..sent {
            match publisher.receive().await.unwrap() {
                Packet::PubAck(ack) if !ack.reason.is_error() => {}
                other => panic!("{}", unexpected_packet_error(&other)),
            }
        }
    }
}

/// Runs one task per device.
async fn for_all<F>(tasks: impl Iterator<Item = F>) -> Vec<Device>
where
    F: Future<Output = Device> + Send + 'static,
{
    tasks.collect::<JoinSet<_>>().join_all().await
}

fn phase<T>(runtime: &Runtime, name: &str, future: impl Future<Output = T>) -> T {
    let start = Instant::now();
    let result = runtime.block_on(async { timeout(PHASE_TIMEOUT, future).await });
    println!("{name}: {:.1?}", start.elapsed());
    result.unwrap_or_else(|_| panic!("{name}: timed out after {PHASE_TIMEOUT:?}"))
}

#[test]
#[ignore = "full-size scenario; needs a release binary"]
fn devices_fail_over_during_password_flood_and_revocation_stops_deliveries() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), 3, 2);
    let (standby, primary) = (cluster.address(0), cluster.address(1));
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let names = (0..session_count(10_000)).map(|device| format!("device-{device}"));
    let names: Vec<String> = names.collect();

    let users = names.iter().map(String::as_str).chain([PUBLISHER]);
    let lines: Vec<String> = users
        .map(|name| format!("{name}:{PASSWORD_HASH}\n"))
        .collect();
    let file = dir.path().join("passwords");
    fs::write(&file, lines.concat()).unwrap();
    let import = format!("user import --format mosquitto {}", file.display());
    cluster.cores[0].cli(&import).expect_success();
    let admin = cluster.cores[0].admin_client();
    let allow = |action: Action, topic: &str, user: Option<&str>| {
        let mut rule = NewRule::new(Permission::Allow, action, topic);
        rule.user = user.map(str::to_owned);
        runtime.block_on(admin.add_rule(&rule)).unwrap().id
    };
    allow(Action::Publish, "#", Some(PUBLISHER));
    allow(Action::Subscribe, "markers/${username}", None);
    let device_rule = allow(Action::Subscribe, "devices/${username}", None);

    let login = log_in(standby, PUBLISHER.to_owned(), false);
    let mut publisher = phase(&runtime, "publisher login", login).connection;
    let mut run_round = |devices: Vec<Device>, round: u8, expects_message: bool| {
        let devices = devices.into_iter();
        let receive = for_all(devices.map(|device| device.finish_round(round, expects_message)));
        let publish = publish_round(&mut publisher, &names, round);
        let both = async { tokio::join!(receive, publish).0 };
        phase(&runtime, &format!("round {round}"), both)
    };

    let (on_standby, on_primary) = names.split_at(names.len() / 2);
    let placements = on_standby.iter().map(|name| (standby, name));
    let placements = placements.chain(on_primary.iter().map(|name| (primary, name)));
    let logins = placements.map(|(address, name)| log_in(address, name.clone(), false));
    let devices = phase(&runtime, "login", for_all(logins));
    let permits = Arc::new(Semaphore::new(CONCURRENT_SUBSCRIBES));
    let subscribe = |device: Device| device.subscribe(Arc::clone(&permits));
    let subscribes = for_all(devices.into_iter().map(subscribe));
    let devices = phase(&runtime, "subscribe", subscribes);
    let mut devices = run_round(devices, 1, true);

    cluster.replicants[1].kill();
    let moved: HashSet<&String> = on_primary.iter().collect();
    devices.retain(|device| !moved.contains(&device.name));
    let attempts = Cell::new(0);
    let flooders = join_all((0..FLOOD_CONNECTIONS).map(|_| flood(standby, &names, &attempts)));
    let logins = async {
        // Wait until the node has refused some of the flood.
        while attempts.get() <= FLOOD_CONNECTIONS {
            sleep(RETRY_DELAY).await;
        }
        let logins = on_primary.iter();
        for_all(logins.map(|name| log_in(standby, name.clone(), true))).await
    };
    devices.extend(phase(&runtime, "failover", async {
        tokio::select! {
            resumed = logins => resumed,
            _ = flooders => unreachable!("the flood never ends"),
        }
    }));
    println!("wrong passwords: {}", attempts.get());
    let devices = run_round(devices, 2, true);

    runtime.block_on(admin.remove_rule(device_rule)).unwrap();
    assert_eq!(run_round(devices, 3, false).len(), names.len());
}

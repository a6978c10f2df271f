//! Command-line options shared by the `quorate-bench` scenarios.

use std::net::{SocketAddr, ToSocketAddrs};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;

use super::payload_header::PayloadHeader;
use super::process::{Meter, ProcessSet};

/// Long enough that no client needs to send PINGREQ. Not 0 (disabled), which rumqttd rejects.
pub const LONG_KEEP_ALIVE_S: u16 = u16::MAX;

/// Session expiry interval of MQTT 5 clients with `--persistent`.
const PERSISTENT_SESSION_EXPIRY_S: u32 = 60;

/// Global options: the broker under test, how to connect to it, and the output format.
#[derive(Args, Clone, Debug)]
pub struct Target {
    /// Host name or IP address of the broker
    #[arg(long, global = true, default_value = "127.0.0.1")]
    pub host: String,

    /// Plain TCP port of the broker
    #[arg(long, global = true, default_value_t = 1883)]
    pub port: u16,

    /// MQTT version: 3 for 3.1.1, 5 for 5.0
    #[arg(long, global = true, value_enum, default_value_t = Protocol::V3)]
    pub mqtt: Protocol,

    /// Port for publishers, to connect them to another node of the cluster [default: same as
    /// --port]
    #[arg(long, global = true, value_name = "PORT")]
    pub publish_port: Option<u16>,

    /// Comma-separated IDs of the broker's processes on this machine; their total CPU time and
    /// memory are reported
    #[arg(long, global = true, value_name = "PID", value_delimiter = ',')]
    pub broker_pid: Vec<u32>,

    /// Maximum number of concurrent connection attempts
    #[arg(long, global = true, default_value_t = 50, value_name = "COUNT")]
    pub concurrent: usize,

    /// User name; an n in curly braces stands for the number of the client, starting at 0
    #[arg(long, global = true, value_name = "NAME")]
    pub user_name: Option<String>,

    /// Password, which may also contain that placeholder; visible to other users of this machine
    #[arg(long, global = true, requires = "user_name")]
    pub password: Option<String>,

    /// Use persistent sessions; with MQTT 5 they expire one minute after the client disconnects
    #[arg(long, alias = "lasting", global = true)]
    pub persistent: bool,

    /// Print one JSON object instead of a table
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Protocol {
    #[value(name = "3")]
    V3,
    #[value(name = "5")]
    V5,
}

/// Options that control how messages are published and for how long.
#[derive(Args, Clone, Debug)]
pub struct PublishOptions {
    /// QoS of publishers and subscribers [default: 1 for latency and devices, otherwise 0]
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub qos: Option<u8>,

    /// Payload size; at least 16 bytes, for the publisher, sequence number and send time
    #[arg(long, default_value_t = 16, value_name = "BYTES")]
    pub payload: usize,

    /// Duration of the measurement
    #[arg(long, default_value_t = 5.0)]
    pub seconds: f64,

    /// Measure until this many messages are published and delivered, instead of for a fixed time
    #[arg(long, conflicts_with = "seconds", value_name = "COUNT")]
    pub messages: Option<u64>,

    /// Time to run the load before measuring
    #[arg(long, default_value_t = 1.0, value_name = "SECONDS")]
    pub warm_up: f64,

    /// Maximum unacknowledged messages per publisher at QoS 1 and 2 [default: 10 for pairs,
    /// latency and devices, otherwise 5]
    #[arg(long, value_name = "COUNT")]
    pub inflight: Option<u16>,

    /// Messages per write at QoS 0
    #[arg(long, default_value_t = 64, value_name = "COUNT")]
    pub burst: u32,

    /// Pause publishers while their slowest subscriber lags by this many messages [default: per
    /// publisher, twice --burst at QoS 0, otherwise twice --inflight]
    #[arg(long, value_name = "COUNT")]
    pub window: Option<u64>,
}

impl Target {
    pub fn address(&self) -> Result<SocketAddr> {
        let host_and_port = (self.host.as_str(), self.port);
        let addresses = host_and_port.to_socket_addrs();
        let addresses = addresses.with_context(|| format!("cannot resolve {}", self.host))?;
        // Prefer IPv4: by default, most brokers do not listen on IPv6.
        let mut addresses: Vec<_> = addresses.collect();
        addresses.sort_by_key(SocketAddr::is_ipv6);
        let first = addresses.first().copied();
        first.with_context(|| format!("{} has no address", self.host))
    }

    /// Returns the address that publishers connect to.
    pub fn publish_address(&self) -> Result<SocketAddr> {
        let address = self.address()?;
        let port = self.publish_port.unwrap_or(address.port());
        Ok(SocketAddr::new(address.ip(), port))
    }

    pub fn version(&self) -> Version {
        match self.mqtt {
            Protocol::V3 => Version::V3_1_1,
            Protocol::V5 => Version::V5,
        }
    }

    /// Returns the processes given with `--broker-pid`, if any.
    pub fn broker_processes(&self) -> Option<ProcessSet> {
        (!self.broker_pid.is_empty()).then(|| ProcessSet::new(self.broker_pid.clone()))
    }

    pub fn start_meter(&self) -> Result<Meter> {
        Meter::start(self.broker_processes())
    }

    /// Returns a CONNECT without credentials, which `encode_connect` adds.
    pub fn connect_packet<'a>(&self, client_id: &'a str) -> Connect<'a> {
        let version = self.version();
        Connect {
            // MQTT 3.1.1 has no session expiry: only Clean Session = 0 makes a session persistent.
            clean_start: !self.persistent || version.is_v5(),
            session_expiry_s: (self.persistent && version.is_v5())
                .then_some(PERSISTENT_SESSION_EXPIRY_S),
            keep_alive_s: LONG_KEEP_ALIVE_S,
            ..Connect::new(version, client_id)
        }
    }

    pub fn write_connect(&self, client: usize, client_id: &str, out: &mut Vec<u8>) {
        self.encode_connect(client, self.connect_packet(client_id), out);
    }

    /// Appends `connect` with the credentials of client number `client`.
    pub fn encode_connect(&self, client: usize, connect: Connect<'_>, out: &mut Vec<u8>) {
        let expand = |template: &str| template.replace("{n}", &client.to_string());
        let user_name = self.user_name.as_deref().map(expand);
        let password = self.password.as_deref().map(expand);
        let connect = Packet::Connect(Connect {
            user_name: user_name.as_deref(),
            password: password.as_deref().map(str::as_bytes),
            ..connect
        });
        quorate_mqtt::codec::encode(self.version(), &connect, out);
    }
}

impl PublishOptions {
    /// Returns options with only the payload size set, for scenarios that control their own pacing.
    pub const fn with_payload(payload: usize) -> Self {
        Self {
            qos: None,
            payload,
            seconds: 0.0,
            messages: None,
            warm_up: 0.0,
            inflight: None,
            burst: 1,
            window: None,
        }
    }

    pub fn validate(&self) -> Result<()> {
        let min_bytes = PayloadHeader::BYTES;
        ensure!(
            self.payload >= min_bytes,
            "--payload must be at least {min_bytes}"
        );
        ensure!(self.payload <= 1 << 27, "--payload must be at most 128 MiB");
        ensure!(self.burst > 0, "--burst must be at least 1");
        ensure!(self.inflight != Some(0), "--inflight must be at least 1");
        let is_valid_duration = |seconds: f64| (0.0..1e6).contains(&seconds);
        ensure!(
            is_valid_duration(self.seconds),
            "--seconds must be between 0 and 1,000,000"
        );
        ensure!(
            is_valid_duration(self.warm_up),
            "--warm-up must be between 0 and 1,000,000"
        );
        Ok(())
    }

    pub fn qos_or(&self, default: QoS) -> QoS {
        match self.qos {
            None => default,
            Some(0) => QoS::AtMostOnce,
            Some(1) => QoS::AtLeastOnce,
            Some(_) => QoS::ExactlyOnce,
        }
    }

    /// Returns how many messages the subscribers of `publishers` publishers may lag before
    /// publishing pauses.
    pub fn window_for(&self, publishers: usize, qos: QoS, inflight: u16) -> u64 {
        let publishers = publishers as u64;
        self.window.unwrap_or(match qos {
            QoS::AtMostOnce => 2 * publishers * u64::from(self.burst),
            QoS::AtLeastOnce | QoS::ExactlyOnce => 2 * publishers * u64::from(inflight),
        })
    }
}

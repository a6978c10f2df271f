//! The MQTT clients: the devices, and one *backend* that publishes to them, receives their wills
//! and probes the broker with PINGREQs. Any unexpected packet or close is an error.
//!
//! A few devices are *silent*: they never ping, and get no messages.

use std::collections::BTreeMap;
use std::mem;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quorate_model::retained::QoS;
use quorate_model::stable_hash::stable_hash;
use quorate_mqtt::codec::frame::{MAX_VARIABLE_INTEGER, Split, split};
use quorate_mqtt::codec::{SubscriptionIds, UserProperties, decode, encode};
use quorate_mqtt::packet::{
    Acknowledgement, Connect, FilterRequest, LastWill, Packet, Publish, PublishProperties,
    Subscribe, SubscribeRequests, SubscriptionOptions,
};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::node::Node;
use super::options::Options;

pub(super) const SILENT_DEVICES: u32 = 10;
/// Devices between CONNECT and SUBACK. Enough to fill the proposals, too few to be refused.
const MAX_CONNECTING: u32 = 4_096;
/// Below the broker's Receive Maximum.
const MAX_OUTSTANDING_MESSAGES: usize = 1_000;
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
const SESSION_EXPIRY_S: u32 = 7_200;
const COMMON_FILTER: &str = "fleet/all/#";
const BROADCAST_TOPIC: &str = "fleet/all/notice";
const WILL_PREFIX: &str = "status/";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Connecting,
    Subscribing,
    Subscribed,
    Gone,
}

#[derive(Clone, Copy, Debug, Default)]
struct Client {
    stage: Stage,
    awaits_ping_response: bool,
    has_broadcast: bool,
    is_will_seen: bool,
}

/// Counts that cover only the devices.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) opened: u32,
    pub(super) subscribed: u32,
    pub(super) timed_out: u32,
    pub(super) broadcasts: u32,
    pub(super) wills: u32,
    pub(super) published: u64,
    pub(super) delivered: u64,
    pub(super) pings: u64,
}

pub(super) struct Fleet<'a> {
    node: &'a Node,
    options: Options,
    /// The devices, and then the backend.
    clients: Vec<Client>,
    pub(super) counts: Counts,
    started_at: Instant,
    /// How far the pings have advanced. They go round the devices once per keep-alive period.
    ping_position: u64,
    /// When each silent device sent its last packet.
    silent_since: BTreeMap<u32, Instant>,
    /// The device that each message is for and when it was sent, by the number in its payload.
    undelivered: BTreeMap<u64, (u32, Instant)>,
    published_before_broadcast: u64,
    unacked: usize,
    next_packet_id: PacketId,
    probed_at: Instant,
    worst_probe: Duration,
    worst_delivery: Duration,
    buffer: Vec<u8>,
}

impl<'a> Fleet<'a> {
    /// Connects the backend.
    pub(super) fn start(node: &'a Node, options: Options) -> Result<Self> {
        let now = Instant::now();
        let mut fleet = Self {
            node,
            options,
            clients: vec![Client::default(); options.connections as usize + 1],
            counts: Counts::default(),
            started_at: now,
            ping_position: 0,
            silent_since: BTreeMap::new(),
            undelivered: BTreeMap::new(),
            published_before_broadcast: u64::MAX,
            unacked: 0,
            next_packet_id: PacketId::FIRST,
            probed_at: now,
            worst_probe: Duration::ZERO,
            worst_delivery: Duration::ZERO,
            buffer: Vec::new(),
        };
        let backend = fleet.backend();
        let connect = Connect::new(Version::V5, "backend");
        fleet.send(backend, &Packet::Connect(connect));
        node.accept(backend)?;
        Ok(fleet)
    }

    const fn backend(&self) -> u32 {
        self.options.connections
    }

    /// Spread evenly, so that they time out at different sizes of the fleet.
    const fn is_silent(&self, device: u32) -> bool {
        let stride = self.options.connections.div_ceil(SILENT_DEVICES);
        device.is_multiple_of(stride)
    }

    pub(super) fn connect_more(&mut self) -> Result<()> {
        // Otherwise the backend could miss a will.
        if self.clients[self.backend() as usize].stage != Stage::Subscribed {
            return Ok(());
        }
        let limit = self.counts.subscribed + MAX_CONNECTING;
        while self.counts.opened < limit.min(self.options.connections) {
            self.connect(self.counts.opened)?;
            self.counts.opened += 1;
        }
        Ok(())
    }

    fn connect(&mut self, device: u32) -> Result<()> {
        let client_id = format!("device-{device}");
        let will_topic = format!("{WILL_PREFIX}{device}");
        let mut connect = Connect::new(Version::V5, &client_id);
        connect.keep_alive_s = self.options.keep_alive;
        connect.will = Some(LastWill {
            topic: &will_topic,
            payload: b"offline",
            qos: QoS::AtLeastOnce,
            retain: false,
            delay_s: 0,
            properties: PublishProperties::default(),
        });
        if !self.options.clean {
            connect.clean_start = false;
            connect.session_expiry_s = Some(SESSION_EXPIRY_S);
        }
        self.send(device, &Packet::Connect(connect));
        self.node.accept(device)?;
        Ok(())
    }

    /// Publishes to random devices, as far as the limit on outstanding messages allows.
    pub(super) fn publish_up_to(&mut self, total: u64) {
        while self.counts.published < total && self.outstanding() < MAX_OUTSTANDING_MESSAGES {
            let number = self.counts.published;
            let payload = number.to_le_bytes();
            let random = stable_hash(0, &payload);
            let mut device = (random % u64::from(self.options.connections)) as u32;
            while self.is_silent(device) {
                device = (device + 1) % self.options.connections;
            }
            self.publish(&device_topic(device), &payload);
            self.undelivered.insert(number, (device, Instant::now()));
            self.counts.published += 1;
        }
    }

    /// The messages that await their PUBACK or those that await delivery, whichever are more.
    pub(super) fn outstanding(&self) -> usize {
        self.unacked.max(self.undelivered.len())
    }

    pub(super) fn broadcast(&mut self) {
        self.published_before_broadcast = self.counts.published;
        self.publish(BROADCAST_TOPIC, b"hello");
    }

    /// Closes the connections of all devices without a DISCONNECT.
    pub(super) fn drop_devices(&mut self) {
        for device in 0..self.options.connections {
            self.close(device);
        }
    }

    pub(super) fn take_worst_probe(&mut self) -> Duration {
        mem::take(&mut self.worst_probe)
    }

    pub(super) fn take_worst_delivery(&mut self) -> Duration {
        mem::take(&mut self.worst_delivery)
    }

    /// Handles what the broker has sent, and sends the pings that are due.
    pub(super) fn poll(&mut self) -> Result<()> {
        let output = self.node.network.take_output();
        let mut rest = output.bytes.as_slice();
        for &(client, len) in &output.writes {
            let result = self.on_bytes(client, &rest[..len]);
            result.with_context(|| format!("client {client} failed"))?;
            rest = &rest[len..];
        }
        for &client in &output.closed {
            let is_gone = self.clients[client as usize].stage == Stage::Gone;
            ensure!(is_gone, "the broker disconnected client {client}");
        }
        self.probe();
        self.send_pings()
    }

    fn probe(&mut self) {
        let backend = self.backend();
        let client = &mut self.clients[backend as usize];
        let is_idle = client.stage == Stage::Subscribed && !client.awaits_ping_response;
        if is_idle && self.probed_at.elapsed() >= PROBE_INTERVAL {
            client.awaits_ping_response = true;
            self.probed_at = Instant::now();
            self.send(backend, &Packet::PingReq);
        }
    }

    fn send_pings(&mut self) -> Result<()> {
        let devices = u64::from(self.options.connections);
        let elapsed_ms = self.started_at.elapsed().as_millis() as u64;
        let period_ms = self.options.keep_alive_period().as_millis() as u64;
        let end = elapsed_ms * devices / period_ms;
        for position in self.ping_position..end {
            let device = (position % devices) as u32;
            let is_silent = self.is_silent(device);
            let client = &mut self.clients[device as usize];
            if is_silent || matches!(client.stage, Stage::Connecting | Stage::Gone) {
                continue;
            }
            let is_overdue = mem::replace(&mut client.awaits_ping_response, true);
            ensure!(!is_overdue, "device {device} got no PINGRESP");
            self.send(device, &Packet::PingReq);
        }
        self.ping_position = end;
        Ok(())
    }

    fn on_bytes(&mut self, client: u32, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            // No write is short, so each ends with a whole packet.
            let Split::Complete { frame, len } = split(bytes, MAX_VARIABLE_INTEGER)? else {
                bail!("incomplete packet");
            };
            let packet = decode(Version::V5, frame)?;
            if client == self.backend() {
                self.on_backend_packet(&packet)?;
            } else {
                self.on_device_packet(client, &packet)?;
            }
            bytes = &bytes[len..];
        }
        Ok(())
    }

    fn on_backend_packet(&mut self, packet: &Packet<'_>) -> Result<()> {
        let backend = self.backend();
        match packet {
            Packet::ConnAck(connack) if !connack.reason.is_error() => {
                // At QoS 1, one client's window could not keep up with the wills of the fleet.
                let filter = format!("{WILL_PREFIX}+");
                self.subscribe(backend, &[filter.as_str()], QoS::AtMostOnce);
            }
            Packet::SubAck(suback) if suback.reasons.iter().all(|code| !code.is_error()) => {
                self.clients[backend as usize].stage = Stage::Subscribed;
            }
            Packet::PubAck(ack) if !ack.reason.is_error() && self.unacked > 0 => self.unacked -= 1,
            Packet::PingResp => {
                self.clients[backend as usize].awaits_ping_response = false;
                self.worst_probe = self.worst_probe.max(self.probed_at.elapsed());
            }
            Packet::Publish(will) => self.on_will(will.topic)?,
            _ => bail!("the backend got an unexpected {packet:?}"),
        }
        Ok(())
    }

    fn on_will(&mut self, topic: &str) -> Result<()> {
        let device = topic.strip_prefix(WILL_PREFIX).context("not a will")?;
        let device: u32 = device.parse()?;
        // The will of a silent device can overtake its DISCONNECT.
        let is_silent = self.is_silent(device);
        let client = self
            .clients
            .get_mut(device as usize)
            .context("unknown device")?;
        let is_due = is_silent || client.stage == Stage::Gone;
        ensure!(is_due, "got the will of connected device {device}");
        let is_duplicate = mem::replace(&mut client.is_will_seen, true);
        ensure!(!is_duplicate, "got the will of device {device} twice");
        self.counts.wills += 1;
        Ok(())
    }

    fn on_device_packet(&mut self, device: u32, packet: &Packet<'_>) -> Result<()> {
        if self.clients[device as usize].stage == Stage::Gone {
            return Ok(());
        }
        match packet {
            Packet::ConnAck(connack) if !connack.reason.is_error() => {
                if self.is_silent(device) {
                    self.silent_since.insert(device, Instant::now());
                }
                let topic = device_topic(device);
                self.subscribe(device, &[topic.as_str(), COMMON_FILTER], QoS::AtLeastOnce);
            }
            Packet::SubAck(suback) if suback.reasons.iter().all(|code| !code.is_error()) => {
                self.clients[device as usize].stage = Stage::Subscribed;
                self.counts.subscribed += 1;
            }
            Packet::PingResp => {
                self.clients[device as usize].awaits_ping_response = false;
                self.counts.pings += 1;
            }
            Packet::Publish(message) => self.on_message(device, message)?,
            Packet::Disconnect(notice) if notice.reason == ReasonCode::KeepAliveTimeout => {
                let since = self.silent_since.remove(&device);
                let silence = since.context("timed out although it pings")?.elapsed();
                let is_due = silence > self.options.keep_alive_period();
                ensure!(is_due, "timed out after only {silence:?}");
                self.close(device);
                self.counts.timed_out += 1;
            }
            _ => bail!("unexpected {packet:?}"),
        }
        Ok(())
    }

    fn on_message(&mut self, device: u32, message: &Publish<'_>) -> Result<()> {
        if message.topic == BROADCAST_TOPIC {
            let client = &mut self.clients[device as usize];
            let is_duplicate = mem::replace(&mut client.has_broadcast, true);
            ensure!(!is_duplicate, "got the broadcast twice");
            self.counts.broadcasts += 1;
        } else {
            let payload = <[u8; 8]>::try_from(message.payload)?;
            let number = u64::from_le_bytes(payload);
            let sent = self.undelivered.remove(&number);
            let Some((_, sent_at)) = sent.filter(|(recipient, _)| *recipient == device) else {
                bail!("message {number} is duplicated or misrouted");
            };
            let is_in_order = number < self.published_before_broadcast
                || self.clients[device as usize].has_broadcast;
            ensure!(is_in_order, "message {number} has overtaken the broadcast");
            self.worst_delivery = self.worst_delivery.max(sent_at.elapsed());
            self.counts.delivered += 1;
        }
        let packet_id = message.packet_id.context("got a message at QoS 0")?;
        let ack = Acknowledgement::new(packet_id, ReasonCode::Success);
        self.send(device, &Packet::PubAck(ack));
        Ok(())
    }

    fn subscribe(&mut self, client: u32, filters: &[&str], qos: QoS) {
        let options = SubscriptionOptions::from_qos(qos);
        let requests = filters
            .iter()
            .map(|&filter| FilterRequest { filter, options });
        let mut encoded = Vec::new();
        SubscribeRequests::write(requests, Version::V5, &mut encoded);
        let subscribe = Subscribe {
            packet_id: PacketId::FIRST,
            subscription_id: None,
            user_properties: UserProperties::default(),
            requests: SubscribeRequests::from_encoded(&encoded),
        };
        self.send(client, &Packet::Subscribe(subscribe));
        self.clients[client as usize].stage = Stage::Subscribing;
    }

    fn publish(&mut self, topic: &str, payload: &[u8]) {
        let publish = Publish {
            duplicate: false,
            qos: QoS::AtLeastOnce,
            retain: false,
            topic,
            packet_id: Some(self.next_packet_id),
            topic_alias: None,
            subscription_ids: SubscriptionIds::default(),
            properties: PublishProperties::default(),
            payload,
        };
        self.send(self.backend(), &Packet::Publish(publish));
        self.next_packet_id = self.next_packet_id.next();
        self.unacked += 1;
    }

    fn send(&mut self, client: u32, packet: &Packet<'_>) {
        self.buffer.clear();
        encode(Version::V5, packet, &mut self.buffer);
        self.node.network.send(client, &self.buffer);
    }

    fn close(&mut self, client: u32) {
        self.clients[client as usize].stage = Stage::Gone;
        self.node.network.close(client);
    }
}

fn device_topic(device: u32) -> String {
    format!("devices/{device}/commands")
}

//! The connections of one `fleet` worker. Each occupies a slot, whose index is also its index in
//! the `ConnectionPool`. The slots belong, in this order, to:
//!
//! 1. The publishers, one per port, with clean sessions.
//! 2. The *residents*: devices that stay connected.
//! 3. The *visitors*: slots that connect one device after another, to create its session or to
//!    collect its messages.
//!
//! Devices are numbered from 0 within the worker. A connection that fails or closes is retried on
//! another port.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use quorate_model::retained::QoS;
use quorate_mqtt::codec::encode;
use quorate_mqtt::packet::{Acknowledgement, Connect, Disconnect, Packet};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};

use super::ledger::{Ledger, Route};
use super::topics::Topics;
use super::{Fleet, Share};
use crate::load::handler::{ClientHandler, CloseCause};
use crate::load::options::Target;
use crate::load::pool::ConnectionPool;
use crate::load::subscribe_queue::SubscribeQueue;
use crate::load::template::PublishTemplate;
use crate::load::traffic::acknowledge;

const SESSION_EXPIRY_S: u32 = 7 * 24 * 3_600;
/// Keeps a SUBSCRIBE with 16 KiB filters below the broker's default Maximum Packet Size.
const FILTERS_PER_PACKET: usize = 50;
/// Unacknowledged messages per publisher, unless the broker allows fewer.
const MAX_INFLIGHT: u16 = 1_000;
const TIMER_INTERVAL_NS: u64 = 50_000_000;
const MIN_BACKOFF_NS: u64 = 100_000_000;
const MAX_BACKOFF_DOUBLINGS: u32 = 4;
const NO_TIMEOUT: u64 = u64::MAX;

pub(super) struct Clients {
    target: Target,
    share: Share,
    addresses: Vec<SocketAddr>,
    /// The address of all publishers, unless they use `addresses`.
    publisher_address: Option<SocketAddr>,
    /// The index into `addresses` at which all devices start, unless they are spread.
    first_node: Option<usize>,
    topics: Topics,
    payload_bytes: usize,
    offline_percent: usize,
    in_turn: bool,
    max_connecting: usize,
    timeout_ns: u64,
    slots: Vec<Slot>,
    publishers: Vec<Publisher>,
    /// Slots in state `Queued`.
    queued: VecDeque<usize>,
    /// Number of slots in state `Connecting`.
    connecting: usize,
    /// Number of slots in state `Ready`.
    ready: usize,
    idle_visitors: Vec<usize>,
    /// Devices that wait for a visitor slot.
    visits: Vec<usize>,
    /// Whether visitors create sessions, rather than collect messages.
    is_creating: bool,
    now_ns: u64,
    next_timer_check_ns: u64,
    rng: SplitMix64,
    pub(super) ledger: Ledger,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    /// Unused in a publisher's slot.
    device: usize,
    /// Index into `Clients::addresses`.
    node: usize,
    state: State,
    deadline_ns: u64,
    /// Failures since the last successful attempt.
    failures: u32,
    /// SUBSCRIBE packets on this connection that have no SUBACK yet.
    pending_subscribes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle,
    Backoff,
    /// Waits until fewer than `max_connecting` slots are connecting.
    Queued,
    /// Waits for CONNACK or, when creating a session, for SUBACK.
    Connecting,
    Ready,
    /// Has sent DISCONNECT and waits for the broker to close.
    Disconnecting,
}

/// Holds messages by their sequence number in the `Ledger`.
#[derive(Clone, Debug)]
struct Publisher {
    unsent: VecDeque<u32>,
    inflight: VecDeque<(PacketId, u32)>,
    max_inflight: u16,
    next_packet_id: PacketId,
}

impl Clients {
    pub(super) fn new(options: &Fleet, target: &Target, share: Share) -> Result<Self> {
        let ip = target.address()?.ip();
        let ports = options.device_ports(target);
        let first_node = ports
            .iter()
            .position(|port| Some(*port) == options.first_port);
        let address = |port| SocketAddr::new(ip, port);
        let addresses: Vec<_> = ports.into_iter().map(address).collect();
        let nodes = addresses.len();
        let first_visitor = nodes + share.connected;
        let slots = (0..first_visitor + options.at_once).map(|index| Slot {
            device: index.saturating_sub(nodes),
            node: first_node
                .filter(|_| index >= nodes)
                .unwrap_or(index % nodes),
            state: State::Idle,
            deadline_ns: NO_TIMEOUT,
            failures: 0,
            pending_subscribes: 0,
        });
        let publisher = Publisher {
            unsent: VecDeque::new(),
            inflight: VecDeque::new(),
            max_inflight: MAX_INFLIGHT,
            next_packet_id: PacketId::FIRST,
        };
        let seed = SystemTime::UNIX_EPOCH.elapsed()?.as_nanos() as u64;
        let mut rng = SplitMix64::seed_from_u64(seed);
        let ledger = Ledger::new(
            rng.next_u32(),
            share.device_ids.len(),
            share.connected,
            options.denied_topic,
        );
        Ok(Self {
            target: target.clone(),
            share,
            addresses,
            publisher_address: options.publisher_port(target).map(address),
            first_node,
            topics: options.topics,
            payload_bytes: options.payload,
            offline_percent: options.offline_percent,
            in_turn: options.in_turn,
            max_connecting: options.at_once,
            timeout_ns: u64::from(options.timeout) * 1_000_000_000,
            slots: slots.collect(),
            publishers: vec![publisher; nodes],
            queued: VecDeque::new(),
            connecting: 0,
            ready: 0,
            idle_visitors: (first_visitor..first_visitor + options.at_once).collect(),
            visits: Vec::new(),
            is_creating: false,
            now_ns: 0,
            next_timer_check_ns: 0,
            rng,
            ledger,
        })
    }

    pub(super) fn max_connections(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn create_sessions(&mut self) {
        self.is_creating = true;
        self.visits = (0..self.share.device_ids.len()).rev().collect();
    }

    /// Connects the publishers and the residents.
    pub(super) fn connect_residents(&mut self) {
        self.is_creating = false;
        (0..self.first_visitor()).for_each(|slot| self.enqueue(slot));
    }

    pub(super) fn collect_offline_messages(&mut self) {
        let offline = self.share.connected..self.share.device_ids.len();
        self.visits = offline
            .filter(|device| self.ledger.has_outstanding(*device))
            .collect();
    }

    /// Returns the number of visits that are waiting or in progress.
    pub(super) fn visits_left(&self) -> usize {
        let visitors = self.slots.len() - self.first_visitor();
        self.visits.len() + visitors - self.idle_visitors.len()
    }

    /// Counts the publishers too. Valid only while no visit is in progress.
    pub(super) fn residents_offline(&self) -> usize {
        self.first_visitor() - self.ready
    }

    /// Queues this worker's command number `index`.
    pub(super) fn queue_command(&mut self, index: usize, intended_ns: u64) {
        let (device, topic) = self.choose_recipient(index);
        let publisher = self.choose_publisher(device);
        let route = Route {
            publisher,
            device,
            topic,
        };
        let sequence = self.ledger.add(route, intended_ns);
        self.publishers[publisher].unsent.push_back(sequence);
    }

    /// Returns a device and the number of one of its topics.
    fn choose_recipient(&mut self, index: usize) -> (usize, usize) {
        let devices = self.share.device_ids.len();
        if self.in_turn {
            // Each device starts at another topic, so that one round reaches every topic number.
            let device = index % devices;
            let round = index / devices;
            return (device, (device + round) % self.topics.count);
        }
        let connected = self.share.connected;
        let offline = devices - connected;
        let prefers_offline = offline > 0 && self.random(100) < self.offline_percent;
        let device = if prefers_offline || connected == 0 {
            connected + self.random(offline)
        } else {
            self.random(connected)
        };
        (device, self.random(self.topics.count))
    }

    /// Prefers a connected publisher on another node than the device's.
    fn choose_publisher(&self, device: usize) -> usize {
        let nodes = self.addresses.len();
        if self.publisher_address.is_some() {
            // The device keeps its publisher, so the order is also checked across a failover.
            return device % nodes;
        }
        let node = if device < self.share.connected {
            self.slots[nodes + device].node
        } else {
            device % nodes
        };
        let mut publishers = (1..=nodes).map(|step| (node + step) % nodes);
        let publisher = publishers.find(|&index| {
            let slot = &self.slots[index];
            slot.state == State::Ready && slot.node != node
        });
        publisher.unwrap_or(node)
    }

    /// Starts the connections and messages that are due, and runs one iteration of the event loop.
    pub(super) fn turn(&mut self, pool: &mut ConnectionPool, timeout: Duration) -> Result<()> {
        self.now_ns = pool.now_ns();
        if self.now_ns >= self.next_timer_check_ns {
            self.next_timer_check_ns = self.now_ns + TIMER_INTERVAL_NS;
            self.expire_timers(pool);
        }
        while let Some(&device) = self.visits.last()
            && let Some(slot) = self.idle_visitors.pop()
        {
            self.visits.pop();
            self.slots[slot].device = device;
            // Spread new sessions evenly. Later, a slot stays on its node, which is known to work.
            if self.is_creating {
                self.slots[slot].node = self.first_node.unwrap_or(device % self.addresses.len());
            }
            self.enqueue(slot);
        }
        while self.connecting < self.max_connecting
            && let Some(slot) = self.queued.pop_front()
        {
            self.open(pool, slot);
        }
        self.send_commands(pool);
        pool.turn(self, Some(timeout))
    }

    fn expire_timers(&mut self, pool: &mut ConnectionPool) {
        for slot in 0..self.slots.len() {
            if self.slots[slot].deadline_ns > self.now_ns {
                continue;
            }
            pool.close(slot);
            match self.slots[slot].state {
                // A publisher does not wait behind thousands of reconnecting devices.
                State::Backoff if slot < self.publishers.len() => self.open(pool, slot),
                State::Backoff => self.enqueue(slot),
                State::Connecting => {
                    self.on_close(slot, io::Error::from(io::ErrorKind::TimedOut).into());
                }
                // Only visitors time out in these states.
                State::Ready | State::Disconnecting => self.end_visit(slot),
                State::Idle | State::Queued => {}
            }
        }
    }

    fn open(&mut self, pool: &mut ConnectionPool, slot: usize) {
        self.set_state(slot, State::Connecting, self.timeout_ns);
        self.slots[slot].pending_subscribes = 0;
        let address = self.address(slot);
        // Over loopback, each worker has its own source addresses. Together with resetting
        // connections, which avoids TIME_WAIT, this keeps ephemeral ports from running out.
        let source = Ipv4Addr::new(127, 1, self.share.worker as u8, 1 + (slot % 250) as u8);
        let source =
            (address.is_ipv4() && address.ip().is_loopback()).then_some(IpAddr::V4(source));
        match pool.open_to(slot, address, source) {
            Ok(()) => {
                // A failure only leaves one port in TIME_WAIT.
                let _ = pool.reset_on_close(slot);
            }
            Err(error) => {
                let error = io::Error::other(error.root_cause().to_string());
                self.on_close(slot, error.into());
            }
        }
    }

    fn send_commands(&mut self, pool: &mut ConnectionPool) {
        for (slot, publisher) in self.publishers.iter_mut().enumerate() {
            while self.slots[slot].state == State::Ready
                && publisher.inflight.len() < usize::from(publisher.max_inflight)
                && let Some(out) = pool.output_buffer(slot)
                && let Some(sequence) = publisher.unsent.pop_front()
            {
                let packet_id = publisher.next_packet_id;
                publisher.next_packet_id = packet_id.next();
                publisher.inflight.push_back((packet_id, sequence));
                let (route, header) = self.ledger.message(sequence);
                let device_id = self.share.device_ids.start + route.device;
                let topic = self.topics.name(device_id, route.topic);
                PublishTemplate::new(Version::V5, QoS::AtLeastOnce, &topic, self.payload_bytes)
                    .write(Some(packet_id), header, out);
            }
        }
    }

    fn on_puback(
        &mut self,
        slot: usize,
        ack: &Acknowledgement<'_>,
        now_ns: u64,
    ) -> Result<(), CloseCause> {
        if ack.reason.is_error() {
            return Err(CloseCause::MessageRefused(ack.reason));
        }
        let inflight = &mut self.publishers[slot].inflight;
        let position = inflight.iter().position(|(id, _)| *id == ack.packet_id);
        let message = position.and_then(|position| inflight.remove(position));
        let (_, sequence) = message.ok_or(CloseCause::UnexpectedPacket("PUBACK"))?;
        self.ledger.on_acknowledged(sequence, now_ns);
        Ok(())
    }

    fn write_subscribe(&mut self, slot: usize, out: &mut Vec<u8>) {
        let filters = self.topics.filters(self.device_id(slot));
        let mut queue = SubscribeQueue::new(filters, QoS::AtLeastOnce, FILTERS_PER_PACKET);
        while queue.write_next(Version::V5, out) {
            self.slots[slot].pending_subscribes += 1;
        }
    }

    fn disconnect(&mut self, slot: usize, out: &mut Vec<u8>) {
        let disconnect = Packet::Disconnect(Disconnect::new(ReasonCode::Success));
        encode(Version::V5, &disconnect, out);
        self.set_state(slot, State::Disconnecting, self.timeout_ns);
    }

    fn enqueue(&mut self, slot: usize) {
        self.set_state(slot, State::Queued, NO_TIMEOUT);
        self.queued.push_back(slot);
    }

    fn end_visit(&mut self, slot: usize) {
        self.set_state(slot, State::Idle, NO_TIMEOUT);
        self.idle_visitors.push(slot);
    }

    fn set_state(&mut self, slot: usize, state: State, timeout_ns: u64) {
        let slot = &mut self.slots[slot];
        self.connecting -= usize::from(slot.state == State::Connecting);
        self.connecting += usize::from(state == State::Connecting);
        self.ready -= usize::from(slot.state == State::Ready);
        self.ready += usize::from(state == State::Ready);
        if matches!(state, State::Ready | State::Idle) {
            slot.failures = 0;
        }
        slot.state = state;
        slot.deadline_ns = self.now_ns.saturating_add(timeout_ns);
    }

    fn first_visitor(&self) -> usize {
        self.publishers.len() + self.share.connected
    }

    fn address(&self, slot: usize) -> SocketAddr {
        match self.publisher_address {
            Some(address) if slot < self.publishers.len() => address,
            _ => self.addresses[self.slots[slot].node],
        }
    }

    fn device_id(&self, slot: usize) -> usize {
        self.share.device_ids.start + self.slots[slot].device
    }

    /// Returns a number below `bound`, or 0 if there is none.
    fn random(&mut self, bound: usize) -> usize {
        self.rng.next_u64() as usize % bound.max(1)
    }
}

impl ClientHandler for Clients {
    fn on_open(&mut self, slot: usize, out: &mut Vec<u8>) {
        let id = self.device_id(slot);
        let is_publisher = slot < self.publishers.len();
        let client_id = if is_publisher {
            format!("fleet-publisher-{}-{slot}", self.share.worker)
        } else {
            format!("fleet-{id:08}")
        };
        let connect = Connect {
            clean_start: is_publisher,
            session_expiry_s: (!is_publisher).then_some(SESSION_EXPIRY_S),
            ..self.target.connect_packet(&client_id)
        };
        self.target.encode_connect(id, connect, out);
        if self.is_creating {
            self.write_subscribe(slot, out);
        }
    }

    fn on_packet(
        &mut self,
        slot: usize,
        packet: &Packet<'_>,
        now_ns: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), CloseCause> {
        let Slot { device, state, .. } = self.slots[slot];
        let is_publisher = slot < self.publishers.len();
        let is_visitor = slot >= self.first_visitor();
        match packet {
            _ if state == State::Disconnecting => {}
            Packet::ConnAck(connack) if is_publisher => {
                let maximum = connack.capabilities.receive_maximum;
                self.publishers[slot].max_inflight =
                    maximum.map_or(MAX_INFLIGHT, |maximum| maximum.get().min(MAX_INFLIGHT));
                self.set_state(slot, State::Ready, NO_TIMEOUT);
            }
            Packet::PubAck(ack) if is_publisher => self.on_puback(slot, ack, now_ns)?,
            Packet::ConnAck(_) if self.is_creating => {}
            Packet::ConnAck(connack) => {
                if !connack.session_present {
                    self.ledger.totals.add("sessions_lost", 1);
                    self.write_subscribe(slot, out);
                }
                let timeout_ns = if is_visitor {
                    self.timeout_ns
                } else {
                    NO_TIMEOUT
                };
                self.set_state(slot, State::Ready, timeout_ns);
            }
            Packet::SubAck(suback) => {
                if let Some(reason) = suback.reasons.iter().find(|reason| reason.is_error()) {
                    return Err(CloseCause::SubscriptionRefused(reason));
                }
                let pending = self.slots[slot].pending_subscribes.checked_sub(1);
                let pending = pending.ok_or(CloseCause::UnexpectedPacket("SUBACK"))?;
                self.slots[slot].pending_subscribes = pending;
                if self.is_creating && pending == 0 {
                    self.disconnect(slot, out);
                }
            }
            Packet::Publish(publish) if !is_publisher => {
                self.ledger.on_received(device, publish.payload, now_ns);
                acknowledge(Version::V5, publish, out);
                if is_visitor && !self.is_creating && !self.ledger.has_outstanding(device) {
                    self.disconnect(slot, out);
                }
            }
            other => return Err(CloseCause::UnexpectedPacket(other.name())),
        }
        Ok(())
    }

    fn on_close(&mut self, slot: usize, cause: CloseCause) {
        let Slot {
            node,
            state,
            failures,
            ..
        } = self.slots[slot];
        let kind = match state {
            State::Disconnecting => return self.end_visit(slot),
            State::Ready => "closed",
            _ => "failed",
        };
        let port = self.address(slot).port();
        let totals = &mut self.ledger.totals;
        totals.add(&format!("{kind}_{port}"), 1);
        if let CloseCause::ConnectRefused(
            ReasonCode::BadUserNameOrPassword | ReasonCode::NotAuthorized,
        ) = cause
        {
            totals.add("credentials_refused", 1);
        }
        *totals.close_causes.entry(cause.to_string()).or_default() += 1;
        if let Some(publisher) = self.publishers.get_mut(slot) {
            while let Some((_, sequence)) = publisher.inflight.pop_back() {
                publisher.unsent.push_front(sequence);
                self.ledger.on_retransmit(sequence);
            }
        }
        // A random node spreads the clients of a dead one over all the others.
        let nodes = self.addresses.len();
        let next_node = (node + 1 + self.random(nodes - 1)) % nodes;
        self.slots[slot].node = next_node;
        self.slots[slot].failures += 1;
        let backoff_ns = MIN_BACKOFF_NS << failures.min(MAX_BACKOFF_DOUBLINGS);
        let jitter_ns = self.rng.next_u64() % backoff_ns;
        self.set_state(slot, State::Backoff, backoff_ns + jitter_ns);
    }
}

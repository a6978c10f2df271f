//! Drives a group of load generator clients that connect, optionally subscribe, and then idle or
//! disconnect, without exchanging messages. Also provides `Watchdog`, which aborts a scenario that
//! has failed or stalled.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use quorate_model::retained::QoS;
use quorate_mqtt::codec::encode;
use quorate_mqtt::packet::{Connect, Disconnect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::load::handler::{ClientHandler, CloseCause};
use crate::load::histogram::Histogram;
use crate::load::options::{LONG_KEEP_ALIVE_S, Target};
use crate::load::pool::ConnectionPool;
use crate::load::progress::{Goal, Progress};
use crate::load::schedule::Schedule;
use crate::load::subscribe_queue::SubscribeQueue;
use crate::load::traffic::Counters;

/// Session expiry interval for MQTT 5. In MQTT 3.1.1, the broker decides how long a session lasts.
pub(super) const SESSION_EXPIRY_S: u32 = 3_600;
/// Time for the broker to close the connection after a DISCONNECT, before the client closes it.
const CLOSE_TIMEOUT_NS: u64 = 1_000_000_000;
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const POLL_TIMEOUT: Duration = Duration::from_millis(50);

/// Clients with identical options, and counters of their progress. A client's index is also its
/// index in the `ConnectionPool`.
#[derive(Debug)]
pub(super) struct ClientGroup {
    target: Target,
    version: Version,
    options: ClientOptions,
    clients: Vec<Client>,
    /// Clients that have sent DISCONNECT, with the send time in nanoseconds; oldest first.
    disconnecting: VecDeque<(usize, u64)>,
    /// New connections per second in `connect_all`. Without it, there is no limit.
    pub(super) connect_rate: Option<u32>,
    pub(super) counters: Counters,
    /// Time from opening the socket to receiving CONNACK.
    pub(super) connect_latency: Histogram,
    /// Number of successful CONNACKs since the last `connect_all` began. A disconnect does not
    /// lower it.
    pub(super) connected: usize,
    /// Number of connections that ended after a DISCONNECT since the last `connect_all` began.
    pub(super) disconnected: usize,
    /// Number of CONNACKs with Session Present set.
    pub(super) resumed: usize,
    pub(super) filters_granted: usize,
    /// Connections that the broker did not close within `CLOSE_TIMEOUT_NS` of a DISCONNECT.
    pub(super) close_timeouts: u64,
}

/// How the clients of a group connect and subscribe.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClientOptions {
    pub(super) clean_start: bool,
    pub(super) keep_alive_s: u16,
    /// MQTT 5 only. Without it, the session ends with its connection.
    pub(super) session_expiry_s: Option<u32>,
    /// Send DISCONNECT as soon as CONNACK arrives.
    pub(super) disconnect_immediately: bool,
    /// Maximum unacknowledged SUBSCRIBE packets per client.
    pub(super) subscribe_pipeline: usize,
}

#[derive(Clone, Debug)]
struct Client {
    client_id: String,
    state: ClientState,
    connect_start_ns: u64,
    subscriptions: SubscribeQueue,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientState {
    Disconnected,
    Connecting,
    Connected,
    Disconnecting,
}

impl ClientOptions {
    pub(super) const DEFAULT: Self = Self {
        clean_start: true,
        keep_alive_s: LONG_KEEP_ALIVE_S,
        session_expiry_s: None,
        disconnect_immediately: false,
        subscribe_pipeline: 1,
    };

    pub(super) fn persistent(target: &Target) -> Self {
        Self {
            clean_start: false,
            session_expiry_s: target.version().is_v5().then_some(SESSION_EXPIRY_S),
            ..Self::DEFAULT
        }
    }
}

impl ClientGroup {
    pub(super) fn new(target: &Target, name: &str, count: usize, options: ClientOptions) -> Self {
        let prefix = format!("quorate-bench-{}-{name}", std::process::id());
        let clients = (0..count).map(|index| Client {
            client_id: format!("{prefix}-{index}"),
            state: ClientState::Disconnected,
            connect_start_ns: 0,
            subscriptions: SubscribeQueue::new(Vec::new(), QoS::AtMostOnce, 1),
        });
        Self {
            target: target.clone(),
            version: target.version(),
            options,
            clients: clients.collect(),
            disconnecting: VecDeque::new(),
            connect_rate: None,
            counters: Counters::default(),
            connect_latency: Histogram::default(),
            connected: 0,
            disconnected: 0,
            resumed: 0,
            filters_granted: 0,
            close_timeouts: 0,
        }
    }

    pub(super) fn client_id(&self, client: usize) -> &str {
        &self.clients[client].client_id
    }

    /// Sets the filters that `subscribe_all` will subscribe each client to.
    pub(super) fn set_filters(
        &mut self,
        qos: QoS,
        per_packet: usize,
        filters: impl Fn(usize) -> Vec<String>,
    ) {
        for (index, client) in self.clients.iter_mut().enumerate() {
            client.subscriptions = SubscribeQueue::new(filters(index), qos, per_packet);
        }
    }

    /// Connects all clients, at most `concurrent` at a time. With `disconnect_immediately`, also
    /// waits until all have disconnected.
    pub(super) fn connect_all(
        &mut self,
        pool: &mut ConnectionPool,
        concurrent: usize,
    ) -> Result<()> {
        let count = self.clients.len();
        let mut progress = Progress::new(Goal::Count(count as u64));
        let mut next_client = 0;
        self.connected = 0;
        self.disconnected = 0;
        self.resumed = 0;
        let mut watchdog = Watchdog::start();
        let mut schedule = self
            .connect_rate
            .map(|rate| Schedule::new(pool.now_ns(), rate));
        let poll_timeout = match schedule {
            Some(_) => Duration::from_millis(1),
            None => POLL_TIMEOUT,
        };
        while self.completed() < count {
            while next_client < count && next_client - self.completed() < concurrent.max(1) {
                if let Some(schedule) = &mut schedule
                    && schedule.pop_due(pool.now_ns()).is_none()
                {
                    break;
                }
                let client = &mut self.clients[next_client];
                client.state = ClientState::Connecting;
                client.connect_start_ns = pool.now_ns();
                pool.open(next_client)?;
                next_client += 1;
            }
            pool.turn(self, Some(poll_timeout))?;
            self.close_overdue(pool);
            watchdog.check(self.connected + self.disconnected, &self.counters)?;
            progress.update(self.completed() as u64, || {
                format!("{} of {count} connected", self.connected)
            });
        }
        Ok(())
    }

    /// Subscribes every client to its filters and waits for all SUBACKs.
    pub(super) fn subscribe_all(&mut self, pool: &mut ConnectionPool) -> Result<()> {
        let queues = self.clients.iter().map(|client| &client.subscriptions);
        let filter_count: usize = queues.map(SubscribeQueue::filter_count).sum();
        let mut progress = Progress::new(Goal::Count(filter_count as u64));
        for (index, client) in self.clients.iter_mut().enumerate() {
            let Some(out) = pool.output_buffer(index) else {
                continue;
            };
            // Fill the pipeline. From then on, each SUBACK triggers the next SUBSCRIBE.
            for _ in 0..self.options.subscribe_pipeline.max(1) {
                client.subscriptions.write_next(self.version, out);
            }
        }
        let mut watchdog = Watchdog::start();
        let is_done = |client: &Client| client.subscriptions.is_done();
        while !self.clients.iter().all(is_done) {
            pool.turn(self, Some(POLL_TIMEOUT))?;
            let granted = self.filters_granted;
            watchdog.check(granted, &self.counters)?;
            progress.update(granted as u64, || {
                format!("{granted} of {filter_count} filters subscribed")
            });
        }
        Ok(())
    }

    /// Keeps the connections open for `duration`, sending PINGREQs to satisfy the keep-alive.
    pub(super) fn hold(&mut self, pool: &mut ConnectionPool, duration: Duration) -> Result<()> {
        let mut progress = Progress::new(Goal::Time(duration));
        let start = Instant::now();
        let mut pings_sent = 0;
        while start.elapsed() < duration {
            // Ping each client twice per keep-alive interval, spread evenly over time.
            let ping_rounds = match self.options.keep_alive_s {
                0 => 0.0,
                keep_alive_s => start.elapsed().as_secs_f64() * 2.0 / f64::from(keep_alive_s),
            };
            let pings_due = (ping_rounds * self.clients.len() as f64) as usize;
            for ping in pings_sent..pings_due {
                if let Some(out) = pool.output_buffer(ping % self.clients.len()) {
                    encode(self.version, &Packet::PingReq, out);
                }
            }
            pings_sent = pings_due;
            pool.turn(self, Some(POLL_TIMEOUT))?;
            progress.update(0, || format!("holding {} connections", self.connected));
        }
        Ok(())
    }

    /// Closes all connections without DISCONNECT, so that persistent sessions remain.
    pub(super) fn close_all(&mut self, pool: &mut ConnectionPool) {
        for (index, client) in self.clients.iter_mut().enumerate() {
            pool.close(index);
            client.state = ClientState::Disconnected;
        }
    }

    pub(super) fn disconnect_all(&mut self, pool: &mut ConnectionPool) -> Result<()> {
        for client in 0..self.clients.len() {
            if let Some(out) = pool.output_buffer(client) {
                self.write_disconnect(out);
            }
            self.clients[client].state = ClientState::Disconnecting;
        }
        // Flush the DISCONNECT packets, without waiting for the broker to close.
        pool.turn(self, Some(Duration::ZERO))?;
        self.close_all(pool);
        Ok(())
    }

    /// Deletes the clients' sessions from the broker by connecting with Clean Start.
    pub(super) fn delete_sessions(
        &mut self,
        pool: &mut ConnectionPool,
        concurrent: usize,
    ) -> Result<()> {
        self.options = ClientOptions::DEFAULT;
        self.connect_all(pool, concurrent)?;
        self.disconnect_all(pool)
    }

    /// Number of clients that `connect_all` no longer waits for.
    fn completed(&self) -> usize {
        if self.options.disconnect_immediately {
            self.disconnected
        } else {
            self.connected
        }
    }

    /// Closes the connections that are still open `CLOSE_TIMEOUT_NS` after their DISCONNECT.
    fn close_overdue(&mut self, pool: &mut ConnectionPool) {
        let now_ns = pool.now_ns();
        while let Some((client, sent_ns)) = self.disconnecting.front().copied() {
            let is_open = self.clients[client].state == ClientState::Disconnecting;
            if is_open && now_ns.saturating_sub(sent_ns) < CLOSE_TIMEOUT_NS {
                break;
            }
            self.disconnecting.pop_front();
            if is_open {
                pool.close(client);
                self.clients[client].state = ClientState::Disconnected;
                self.disconnected += 1;
                self.close_timeouts += 1;
            }
        }
    }

    /// Appends a DISCONNECT. In MQTT 5, it sets the session expiry to 0 to end a persistent
    /// session.
    fn write_disconnect(&self, out: &mut Vec<u8>) {
        let mut disconnect = Disconnect::new(ReasonCode::Success);
        if self.version.is_v5() && self.options.session_expiry_s.is_some() {
            disconnect.session_expiry_s = Some(0);
        }
        encode(self.version, &Packet::Disconnect(disconnect), out);
    }

    fn on_connack(&mut self, client: usize, now_ns: u64, out: &mut Vec<u8>) {
        let connect_start_ns = self.clients[client].connect_start_ns;
        self.connect_latency
            .record(now_ns.saturating_sub(connect_start_ns));
        self.connected += 1;
        self.clients[client].state = ClientState::Connected;
        if self.options.disconnect_immediately {
            self.write_disconnect(out);
            self.clients[client].state = ClientState::Disconnecting;
            self.disconnecting.push_back((client, now_ns));
        }
    }
}

impl ClientHandler for ClientGroup {
    fn on_open(&mut self, client: usize, out: &mut Vec<u8>) {
        let connect = Connect {
            clean_start: self.options.clean_start,
            keep_alive_s: self.options.keep_alive_s,
            session_expiry_s: self.options.session_expiry_s,
            ..self.target.connect_packet(&self.clients[client].client_id)
        };
        self.target.encode_connect(client, connect, out);
    }

    fn on_packet(
        &mut self,
        client: usize,
        packet: &Packet<'_>,
        now_ns: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), CloseCause> {
        match packet {
            Packet::ConnAck(connack) => {
                self.resumed += usize::from(connack.session_present);
                self.on_connack(client, now_ns, out);
            }
            Packet::SubAck(suback) => {
                let subscriptions = &mut self.clients[client].subscriptions;
                let granted_before = subscriptions.granted();
                subscriptions.on_suback(suback)?;
                self.filters_granted += subscriptions.granted() - granted_before;
                subscriptions.write_next(self.version, out);
            }
            Packet::PingResp => {}
            other => return Err(CloseCause::UnexpectedPacket(other.name())),
        }
        Ok(())
    }

    fn on_close(&mut self, client: usize, cause: CloseCause) {
        let was_disconnecting = self.clients[client].state == ClientState::Disconnecting;
        self.clients[client].state = ClientState::Disconnected;
        if was_disconnecting {
            self.disconnected += 1;
        } else {
            self.counters.on_close(client, &cause);
        }
    }
}

/// Aborts a wait loop when a connection has failed or progress has stalled for `STALL_TIMEOUT`.
pub(super) struct Watchdog {
    /// When the progress count last changed, and its value.
    last_progress: (Instant, usize),
}

impl Watchdog {
    pub(super) fn start() -> Self {
        Self {
            last_progress: (Instant::now(), 0),
        }
    }

    /// `progress` is any count that changes while the scenario advances.
    pub(super) fn check(&mut self, progress: usize, counters: &Counters) -> Result<()> {
        if let Some(failure) = counters.first_failure() {
            bail!("{failure} (after {progress} successful operations)");
        }
        if progress != self.last_progress.1 {
            self.last_progress = (Instant::now(), progress);
        }
        if self.last_progress.0.elapsed() > STALL_TIMEOUT {
            bail!("no response from the broker for 30 s (after {progress} successful operations)");
        }
        Ok(())
    }
}

//! Scripted MQTT clients that generate the load and record every operation in the history.
//!
//! After a session takeover, a client keeps its old, *superseded* connection open and publishes
//! *probes* on it, to detect a node that still serves that connection. A client
//! also publishes to a topic as soon as a revocation that concerns the topic has returned, to
//! detect a node that applies it late.
//!
//! - `connection`: one MQTT connection, backed by one of two drivers.
//! - `driver`: what a connection exchanges with either driver.
//! - `rumqttc_driver`: the driver for clean MQTT 5 sessions, built on rumqttc's event loop.
//! - `raw`: the hand-written driver for persistent sessions, streams, queues and MQTT 3.1.1.
//! - `v3`: the MQTT 3.1.1 encoding of that driver's packets.
//! - `tracker`: matches acknowledgements to pending operations.
//! - `payload`: checksummed message payloads.

mod connection;
mod driver;
pub(crate) mod payload;
mod raw;
mod rumqttc_driver;
mod tracker;
mod v3;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use quorate_checkers::history::{Access, Message, Phase, Right};
use rustls::ClientConfig;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use self::connection::Connection;
pub(crate) use self::driver::PASSWORD;
use self::driver::{ConnectOptions, ConnectionState};
use self::raw::SessionState;
use crate::plan::{Op, Script, Step, default_keep_alive_s};
use crate::recorder::Recorder;

/// Steps overdue by more than this are skipped, so that a client does not send a burst after a
/// stall. Also the interval between probes on superseded connections.
const MAX_STEP_DELAY: Duration = Duration::from_secs(1);
/// Delay before reconnecting, and the interval at which a client that is not ready checks again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A ready client waits for events instead, so that thousands of them need little CPU.
const READY_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Limits the publishing of the markers, and the final reads of retained messages.
const RETAINED_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Final publishes are staggered like the first connects, but this many times further apart.
const FINAL_PUBLISH_STRETCH: u64 = 3;
/// All final publishes are sent within this time, which is half the convergence timeout.
const FINAL_PUBLISH_WINDOW_MS: u64 = 30_000;
/// How many superseded connections a client keeps open.
const MAX_SUPERSEDED_CONNECTIONS: usize = 3;

/// A node that accepts MQTT clients, and its listener address.
#[derive(Debug, Clone)]
pub(crate) struct MqttEndpoint {
    pub(crate) node: String,
    pub(crate) address: SocketAddr,
    /// The TLS listener, if the run has one, and a configuration that trusts its certificate.
    pub(crate) tls: Option<(SocketAddr, Arc<ClientConfig>)>,
}

/// A client that executes its script and reconnects whenever its connection ends.
pub(crate) struct Client {
    /// The client's settings and timed steps. `script.replicant` selects the endpoint to connect to
    /// next.
    script: Script,
    endpoints: Arc<Vec<MqttEndpoint>>,
    recorder: Recorder,
    messages: MessageGenerator,
    /// The stage that the run has reached. Steps are executed only during `Phase::Load`.
    phase: watch::Receiver<Phase>,
    /// Whether the client is connected and has no outstanding requests. Unacknowledged publishes
    /// count as outstanding only once `send_final_publishes` has run.
    is_ready: watch::Sender<bool>,
    /// The time from which the steps' `at_ms` is measured.
    start: Instant,
    connection: Option<Connection>,
    /// Older connections, left open after a takeover to check that they are no longer served.
    superseded: Vec<Connection>,
    last_probe: Instant,
    /// Client-side session state; `None` unless the session is persistent.
    session: Option<Arc<Mutex<SessionState>>>,
    /// Whether all subscriptions were acknowledged when the previous connection ended. If not, they
    /// are sent again even if the session is resumed.
    is_subscribed: bool,
    /// The time of the first connect, or the end of the offline time of the last `Op::Disconnect`.
    reconnect_at: Instant,
    /// Each topic that the script publishes to, with its retain flag, for `send_final_publishes`.
    topics: BTreeSet<(String, bool)>,
    /// The QoS and retain flag of the script's last publish to each topic, for `probe_revoked`.
    last_publishes: BTreeMap<String, (u8, bool)>,
    /// The rights whose revocation has returned, in that order.
    revoked: watch::Receiver<Vec<Right>>,
    /// How many of those `probe_revoked` has handled.
    probed: usize,
}

impl Client {
    /// Returns the client and a receiver that reports whether it is ready.
    pub(crate) fn new(
        script: Script,
        endpoints: Arc<Vec<MqttEndpoint>>,
        recorder: Recorder,
        phase: watch::Receiver<Phase>,
        revoked: watch::Receiver<Vec<Right>>,
    ) -> (Self, watch::Receiver<bool>) {
        let (is_ready, ready_rx) = watch::channel(false);
        let now = Instant::now();
        let mut topics = BTreeSet::new();
        let mut last_publishes = BTreeMap::new();
        for step in &script.steps {
            if let Op::Publish { topic, qos, retain } = &step.op {
                topics.insert((topic.clone(), *retain));
                last_publishes.insert(topic.clone(), (*qos, *retain));
            }
        }
        let reconnect_at = now + Duration::from_millis(script.start_ms);
        let client = Self {
            topics,
            last_publishes,
            revoked,
            probed: 0,
            session: script.is_persistent.then(Arc::default),
            messages: MessageGenerator {
                run_id: recorder.run_id().to_owned(),
                client_id: script.client_id.clone(),
                sequence: 0,
                padding: script.padding,
            },
            script,
            endpoints,
            recorder,
            phase,
            is_ready,
            start: now,
            connection: None,
            superseded: Vec::new(),
            last_probe: now,
            is_subscribed: false,
            reconnect_at,
        };
        (client, ready_rx)
    }

    pub(crate) async fn run(mut self) {
        let mut steps = std::mem::take(&mut self.script.steps)
            .into_iter()
            .peekable();
        let mut final_publishes_sent = false;
        loop {
            let phase = *self.phase.borrow_and_update();
            match phase {
                Phase::Finished | Phase::Aborted => return,
                Phase::FinalPublish if !final_publishes_sent => {
                    final_publishes_sent = true;
                    // A fleet that published all at once would overload the machine.
                    self.is_ready.send_replace(false);
                    let delay_ms =
                        self.script.start_ms * FINAL_PUBLISH_STRETCH % FINAL_PUBLISH_WINDOW_MS;
                    sleep(Duration::from_millis(delay_ms)).await;
                    self.send_final_publishes();
                }
                Phase::Load | Phase::Healed | Phase::Converged | Phase::FinalPublish => {}
            }
            if self.connection.as_ref().is_none_or(Connection::is_closed) {
                self.take_connection();
                // Planned offline time applies only during the load; afterwards, reconnect
                // immediately.
                if phase == Phase::Load {
                    sleep_until(self.reconnect_at).await;
                }
                let is_removed = self.is_user_removed();
                self.connect().await;
                // One attempt after the removal is enough to test it.
                if is_removed && self.connection.is_none() {
                    self.is_ready.send_replace(true);
                    return;
                }
            }
            let is_ready = self.connection.as_ref().is_some_and(|connection| {
                !connection.is_closed() && connection.is_idle(final_publishes_sent)
            });
            self.is_ready
                .send_if_modified(|was_ready| std::mem::replace(was_ready, is_ready) != is_ready);
            if self.last_probe.elapsed() > MAX_STEP_DELAY && phase == Phase::Load {
                self.probe_superseded();
            }
            let next_step_at = steps
                .peek()
                .map(|step| self.start + Duration::from_millis(step.at_ms));
            let has_step = phase == Phase::Load && next_step_at.is_some();
            let poll_interval = if is_ready && self.superseded.is_empty() {
                READY_POLL_INTERVAL
            } else {
                RETRY_INTERVAL
            };
            let next_poll = Instant::now() + poll_interval;
            let state = self
                .connection
                .as_ref()
                .map(|connection| connection.state.clone());
            tokio::select! {
                () = sleep_until(next_step_at.unwrap_or(next_poll)), if has_step => {
                    if let Some(step) = steps.next() {
                        self.execute_step(step).await;
                    }
                }
                () = sleep_until(next_poll) => {}
                Some(()) = after_close(state) => {}
                _ = self.phase.changed() => {}
                Ok(()) = self.revoked.changed() => self.probe_revoked(),
            }
        }
    }

    fn is_user_removed(&self) -> bool {
        self.revoked.borrow().iter().any(|right| {
            right.access == Access::Login && self.script.user.as_ref() == Some(&right.user)
        })
    }

    /// Publishes to the topic of each newly revoked right, if the script uses that topic.
    fn probe_revoked(&mut self) {
        let rights = self.revoked.borrow()[self.probed..].to_vec();
        self.probed += rights.len();
        for Right { topic, .. } in rights {
            if let Some(connection) = &self.connection
                && let Some(&(qos, retain)) = self.last_publishes.get(&topic)
            {
                connection.publish(self.messages.next_message(topic, qos, retain));
            }
        }
    }

    async fn connect(&mut self) {
        let endpoint = &self.endpoints[self.script.replicant as usize % self.endpoints.len()];
        let will = self.script.has_will.then(|| {
            let topic = format!("will/{}", self.script.client_id);
            self.messages.next_message(topic, 1, false)
        });
        let tls = endpoint.tls.clone().filter(|_| self.script.uses_tls);
        let (tls_address, tls) = tls.unzip();
        let options = ConnectOptions {
            client_id: self.script.client_id.clone(),
            user: self.script.user.clone(),
            node: endpoint.node.clone(),
            address: tls_address.unwrap_or(endpoint.address),
            tls,
            is_mqtt3: self.script.is_mqtt3,
            uses_object: self.script.uses_object(),
            keep_alive_s: self.script.keep_alive_s,
            is_persistent: self.session.is_some(),
            will,
            connect_timeout: Duration::from_millis(self.script.connect_timeout_ms),
        };
        self.connection = Connection::open(&self.recorder, options, self.session.clone()).await;
        let Some(connection) = &self.connection else {
            // The node may have accepted the CONNECT and started a new session without
            // subscriptions. Subscribe again, and try the next node unless the client is pinned.
            self.is_subscribed = false;
            self.script.replicant += u32::from(!self.script.is_pinned);
            return sleep(RETRY_INTERVAL).await;
        };
        let new_session = ConnectionState::Connected {
            session_present: false,
        };
        let must_subscribe = *connection.state.borrow() == new_session || !self.is_subscribed;
        for subscription in self.script.subscriptions.iter().filter(|_| must_subscribe) {
            connection.subscribe(&subscription.filter, subscription.qos);
        }
        self.probe_superseded();
    }

    /// Publishes at QoS 1 on each superseded connection, so that the checkers can detect a node
    /// that still serves one.
    fn probe_superseded(&mut self) {
        self.last_probe = Instant::now();
        self.superseded.retain(|connection| !connection.is_closed());
        for connection in &self.superseded {
            let probe = self.messages.next_message("late".to_owned(), 1, false);
            connection.publish(probe);
        }
    }

    /// Executes `step`, or skips it if the client has no connection or the step is too far overdue.
    async fn execute_step(&mut self, step: Step) {
        let due = self.start + Duration::from_millis(step.at_ms);
        let is_on_time = due.elapsed() < MAX_STEP_DELAY;
        let Some(connection) = self.connection.as_ref().filter(|_| is_on_time) else {
            return;
        };
        match step.op {
            Op::Publish { topic, qos, retain } => {
                connection.publish(self.messages.next_message(topic, qos, retain));
            }
            Op::Subscribe(subscription) => {
                connection.subscribe(&subscription.filter, subscription.qos);
            }
            Op::Unsubscribe { filter } => connection.unsubscribe(&filter),
            Op::ReadRetained { topic } => connection.read_retained(&topic),
            Op::Disconnect {
                graceful,
                offline_ms,
                next_replicant,
            } => {
                self.script.replicant = next_replicant.unwrap_or(self.script.replicant);
                self.reconnect_at = Instant::now() + Duration::from_millis(offline_ms);
                match (self.take_connection(), graceful) {
                    (Some(connection), true) => connection.disconnect().await,
                    (Some(connection), false) => connection.abort(),
                    (None, _) => {}
                }
            }
            // Leave the current connection open; `run` then opens a new one to `replicant`.
            Op::Takeover { replicant } => {
                self.script.replicant = replicant;
                let old_connection = self.take_connection();
                self.superseded.extend(old_connection);
                // Both connections may receive acknowledgements from now on, so each needs its own
                // copy of the session state.
                let session = self.session.take();
                let session = session.map(|session| session.lock().clone());
                self.session = session.map(|session| Arc::new(Mutex::new(session)));
                if self.superseded.len() > MAX_SUPERSEDED_CONNECTIONS {
                    self.superseded.remove(0).abort();
                }
            }
        }
    }

    /// Publishes once more to each of the client's topics. All faults are healed by now, so every
    /// subscriber must receive these messages.
    fn send_final_publishes(&mut self) {
        let Some(connection) = &self.connection else {
            return;
        };
        for (topic, retain) in std::mem::take(&mut self.topics) {
            connection.publish(self.messages.next_message(topic, 1, retain));
        }
    }

    /// Removes the current connection, noting whether its subscriptions were all acknowledged.
    fn take_connection(&mut self) -> Option<Connection> {
        let connection = self.connection.take()?;
        self.is_subscribed = connection.is_idle(false);
        Some(connection)
    }
}

/// Waits for a connection to close. The pause that follows limits the rate of reconnects.
async fn after_close(state: Option<watch::Receiver<ConnectionState>>) -> Option<()> {
    let mut state = state?;
    while *state.borrow_and_update() != ConnectionState::Closed {
        state.changed().await.ok()?;
    }
    sleep(RETRY_INTERVAL / 2).await;
    Some(())
}

/// Creates messages with unique IDs of the form `RUN.CLIENT.SEQUENCE`.
struct MessageGenerator {
    run_id: String,
    client_id: String,
    sequence: u64,
    padding: u32,
}

impl MessageGenerator {
    fn next_message(&mut self, topic: String, qos: u8, retain: bool) -> Message {
        self.sequence += 1;
        Message {
            id: format!("{}.{}.{}", self.run_id, self.client_id, self.sequence),
            topic,
            qos,
            retain,
            padding: self.padding,
        }
    }
}

/// Connects to `endpoint` with a new client and reads the retained message of each topic. The
/// results go to the history, through `recorder`.
pub(crate) async fn read_retained(
    recorder: &Recorder,
    endpoint: &MqttEndpoint,
    user: Option<String>,
    topics: &BTreeSet<String>,
) {
    let Some(connection) = connect_once("reader", recorder, endpoint, user).await else {
        return;
    };
    for topic in topics {
        connection.read_retained(topic);
    }
    let deadline = Instant::now() + RETAINED_READ_TIMEOUT;
    while !connection.reads_complete() && Instant::now() < deadline {
        connection.read_due_markers();
        sleep(Duration::from_millis(20)).await;
    }
    connection.disconnect().await;
}

/// Retains the marker of each topic, which shows a reader that the topic's replay is over.
pub(crate) async fn publish_markers(
    recorder: &Recorder,
    endpoint: &MqttEndpoint,
    user: Option<String>,
    topics: &BTreeSet<String>,
) -> anyhow::Result<()> {
    let connection = connect_once("marker", recorder, endpoint, user).await;
    let connection = connection.context("cannot connect to publish the markers")?;
    let mut messages = MessageGenerator {
        run_id: recorder.run_id().to_owned(),
        client_id: "marker".to_owned(),
        sequence: 0,
        padding: 0,
    };
    for topic in topics {
        connection.publish(messages.next_message(tracker::marker_of(topic), 1, true));
    }
    let deadline = Instant::now() + RETAINED_READ_TIMEOUT;
    while !connection.is_idle(true) {
        ensure!(
            Instant::now() < deadline,
            "the markers were not acknowledged"
        );
        sleep(Duration::from_millis(20)).await;
    }
    connection.disconnect().await;
    Ok(())
}

/// Opens a clean session for a client that has no script.
async fn connect_once(
    role: &str,
    recorder: &Recorder,
    endpoint: &MqttEndpoint,
    user: Option<String>,
) -> Option<Connection> {
    let options = ConnectOptions {
        client_id: format!("{role}-at-{}", endpoint.node),
        user,
        node: endpoint.node.clone(),
        address: endpoint.address,
        tls: None,
        is_mqtt3: false,
        uses_object: false,
        keep_alive_s: default_keep_alive_s(),
        is_persistent: false,
        will: None,
        connect_timeout: RETAINED_READ_TIMEOUT,
    };
    Connection::open(recorder, options, None).await
}

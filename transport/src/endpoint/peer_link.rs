//! The link to one remote node in one plane: its open connections, and the task that dials a new
//! one with backoff.
//!
//! Either side may dial, and every QUIC connection carries calls (RPCs) in both directions. A node
//! that restarts at a new address is therefore reachable by each peer that it has dialled.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::connection::Connection;
use crate::connection::backoff::Backoff;
use crate::connection::directory::PeerDirectory;
use crate::endpoint::connector::{Connector, DialFailure};
use crate::endpoint::plane::Plane;
use crate::endpoint::round_trips::RoundTrips;
use crate::refusal_log::REFUSAL_WARN_DELAY;
use crate::rpc::close::CloseCode;
use crate::rpc::link::LinkError;
use crate::rpc::one_way::OneWaySender;
use crate::rpc::service::Service;

/// How long dialling continues after a call last needed a connection.
const KEEP_DIALING_FOR: Duration = Duration::from_secs(10);
/// Maximum open connections to the node: both sides may have dialled at once, and one of them again
/// after a partition.
const MAX_CONNECTIONS: usize = 3;
/// Maximum number of distinct failure reasons to warn about until the next successful connection.
const MAX_WARNINGS: usize = 8;

/// At this many `PeerLink`s, those that are disconnected and lead to a node missing from the
/// `PeerDirectory` are dropped.
const LINK_PRUNE_THRESHOLD: usize = 1_024;

/// The links to all nodes that this one has called or been dialled by.
pub(crate) struct PeerLinks {
    directory: Arc<PeerDirectory>,
    peers: Mutex<BTreeMap<(NodeId, Plane), Arc<PeerLink>>>,
}

impl PeerLinks {
    pub(crate) fn new(directory: Arc<PeerDirectory>) -> Self {
        let peers = Mutex::default();
        Self { directory, peers }
    }

    /// The link in the cluster plane.
    pub(crate) fn get(&self, node: NodeId) -> Option<Arc<PeerLink>> {
        self.peers.lock().get(&(node, Plane::Cluster)).cloned()
    }

    pub(crate) fn get_or_create(&self, node: NodeId, plane: Plane) -> Arc<PeerLink> {
        let mut peers = self.peers.lock();
        if peers.len() >= LINK_PRUNE_THRESHOLD && !peers.contains_key(&(node, plane)) {
            peers.retain(|(node, _), link| {
                link.is_connected() || self.directory.entry(*node).is_some()
            });
        }
        let link = peers
            .entry((node, plane))
            .or_insert_with(|| Arc::new(PeerLink::new(node, plane)));
        Arc::clone(link)
    }

    pub(crate) fn all(&self) -> Vec<Arc<PeerLink>> {
        self.peers.lock().values().cloned().collect()
    }

    /// Closes and forgets the links to a node that was removed from the cluster.
    pub(crate) fn disconnect(&self, node: NodeId) {
        for plane in Plane::ALL {
            let link = self.peers.lock().remove(&(node, plane));
            if let Some(link) = link {
                link.close(CloseCode::Refused, "the node was removed from the cluster");
            }
        }
    }

    pub(crate) fn clear(&self) {
        self.peers.lock().clear();
    }
}

#[derive(Debug)]
pub(crate) struct PeerLink {
    node: NodeId,
    plane: Plane,
    state: Mutex<State>,
    /// Wakes the tasks that wait for `state` to change.
    changed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct State {
    /// Oldest first. All lead to the node of this link, as verified by their handshakes.
    connections: Vec<Arc<Connection>>,
    /// Whether the dial task, `dial_loop`, is running. It may be waiting to retry.
    is_dialing: bool,
    backoff: Backoff,
    /// When the dial task gives up, unless another call needs a connection first.
    dial_until: Option<Instant>,
    /// Why the latest dial failed. Cleared when a connection is added or a new dial task starts.
    last_failure: Option<DialFailure>,
    /// Since when every dial has been refused (see `DialFailure`), not always for the same reason.
    refused_since: Option<Instant>,
    /// The failure reasons already logged as warnings since the last successful connection.
    warned_reasons: BTreeSet<String>,
    round_trips: RoundTrips,
}

impl PeerLink {
    fn new(node: NodeId, plane: Plane) -> Self {
        Self {
            node,
            plane,
            state: Mutex::default(),
            changed: watch::Sender::new(()),
        }
    }

    /// Sends a request on the newest connection. If that connection goes silent, the peer may have
    /// restarted: dials a replacement, and fails the call once the replacement is open instead of
    /// waiting for the timeout.
    pub(crate) async fn call<T, F: Future<Output = Result<T, String>>>(
        self: &Arc<Self>,
        connector: &Arc<Connector>,
        service: Service,
        timeout: Duration,
        send: impl FnOnce(Arc<Connection>) -> F,
    ) -> Result<T, LinkError> {
        let to = self.node;
        let timeout = timeout + connector.config.timing.extra_latency;
        let deadline = Instant::now() + timeout;
        let connection = self.connect_until(deadline, connector).await?;
        let timing = &connector.config.timing;
        // An idle peer may send only keep-alives.
        let max_silence = timing.keep_alive_interval + timing.redial_after_silence;
        let sent_at = Instant::now();
        let mut call = pin!(send(Arc::clone(&connection)));
        let datagrams_before = connection.datagrams_received();
        loop {
            let next_check = deadline.min(Instant::now() + timing.redial_after_silence);
            match timeout_at(next_check, &mut call).await {
                Ok(Ok(response)) => {
                    self.close_silent_connections(&connection, max_silence);
                    // The calls of other services can wait for disks or messages.
                    let is_prompt =
                        matches!(service, Service::Lease | Service::Control | Service::Admin);
                    if is_prompt && self.plane == Plane::Cluster {
                        self.record_round_trip(sent_at.elapsed(), timing.max_round_trip);
                    }
                    return Ok(response);
                }
                Ok(Err(detail)) => return Err(LinkError::Unreachable { to, detail }),
                Err(_) if next_check == deadline => break,
                Err(_) => {}
            }
            // A live peer acknowledges the request's packets promptly, so some datagram should have
            // arrived by now. While working on the request it may send only keep-alives, so later
            // silence counts only once a keep-alive is overdue.
            let is_silent = connection.datagrams_received() == datagrams_before
                || connection.is_silent_for(max_silence);
            if is_silent {
                if self.has_newer_connection(&connection) {
                    return Err(self.unreachable("the connection went silent and was replaced"));
                }
                // Force a dial, although the silent connection is still open.
                self.ensure_dialing(connector, true);
            }
        }
        // The call has timed out. Replace a silent connection for the sake of later calls.
        if connection.is_silent_for(timing.redial_after_silence) {
            self.ensure_dialing(connector, true);
        }
        Err(LinkError::timeout(self.node, timeout))
    }

    fn record_round_trip(&self, round_trip: Duration, limit: Duration) {
        let round_trips = &mut self.state.lock().round_trips;
        let was_excessive = round_trips.excessive().is_some();
        round_trips.record(round_trip, limit);
        if !was_excessive && let Some(shortest) = round_trips.excessive() {
            let round_trip_ms = shortest.as_millis() as u64;
            tracing::warn!(
                node = %self.node, round_trip_ms,
                "round trip to peer is too long for cluster.heartbeat_interval"
            );
        }
    }

    pub(crate) fn excessive_round_trip(&self) -> Option<(NodeId, Duration)> {
        let round_trip = self.state.lock().round_trips.excessive()?;
        self.is_connected().then_some((self.node, round_trip))
    }

    /// Closes the connections that the peer has evidently lost, since it has responded on `live`.
    /// Their streams would otherwise hang until the idle timeout, which a pause can prolong.
    fn close_silent_connections(&self, live: &Arc<Connection>, max_silence: Duration) {
        self.state.lock().connections.retain(|connection| {
            let is_lost = !Arc::ptr_eq(connection, live) && connection.is_silent_for(max_silence);
            if is_lost {
                connection.close(CloseCode::Replaced, "silent while another connection works");
            }
            !is_lost
        });
    }

    fn has_newer_connection(&self, connection: &Arc<Connection>) -> bool {
        self.newest_connection()
            .is_some_and(|newest| !Arc::ptr_eq(&newest, connection))
    }

    pub(crate) async fn open_one_way(
        self: &Arc<Self>,
        connector: &Arc<Connector>,
        service: Service,
        timeout: Duration,
    ) -> Result<OneWaySender, LinkError> {
        let timeout = timeout + connector.config.timing.extra_latency;
        let deadline = Instant::now() + timeout;
        let connection = self.connect_until(deadline, connector).await?;
        let opening = timeout_at(deadline, connection.open_one_way(service));
        opening
            .await
            .map_err(|_| LinkError::timeout(self.node, timeout))?
    }

    async fn connect_until(
        self: &Arc<Self>,
        deadline: Instant,
        connector: &Arc<Connector>,
    ) -> Result<Arc<Connection>, LinkError> {
        match timeout_at(deadline, self.connect(connector)).await {
            Ok(result) => result,
            // Not `Timeout`, because no request was sent. Callers must back off rather than retry
            // at once.
            Err(_) => Err(self.unreachable("still connecting")),
        }
    }

    /// Returns the newest open connection, or waits for the result of the next dial.
    async fn connect(
        self: &Arc<Self>,
        connector: &Arc<Connector>,
    ) -> Result<Arc<Connection>, LinkError> {
        let mut changed = self.changed.subscribe();
        if let Some(connection) = self.newest_connection() {
            return Ok(connection);
        }
        // If the dial task's last attempt failed, report that failure without waiting.
        if let Some(failure) = self.ensure_dialing(connector, false) {
            return Err(self.unreachable(&failure.detail));
        }
        loop {
            changed.borrow_and_update();
            if let Some(connection) = self.newest_connection() {
                return Ok(connection);
            }
            let last_failure = {
                let state = self.state.lock();
                let failure = state.last_failure.clone();
                failure.filter(|_| state.connections.is_empty())
            };
            if let Some(failure) = last_failure {
                return Err(self.unreachable(&failure.detail));
            }
            if changed.changed().await.is_err() {
                return Err(self.unreachable("the transport has stopped"));
            }
        }
    }

    /// Discards closed connections and returns the newest remaining one.
    fn newest_connection(&self) -> Option<Arc<Connection>> {
        let mut state = self.state.lock();
        state.connections.retain(|connection| connection.is_open());
        state.connections.last().cloned()
    }

    /// Starts the dial task or extends its lifetime. Returns the last failure if the task was
    /// already running. With `force`, a new task dials once even if a connection is open.
    fn ensure_dialing(
        self: &Arc<Self>,
        connector: &Arc<Connector>,
        force: bool,
    ) -> Option<DialFailure> {
        let mut state = self.state.lock();
        state.dial_until = Some(Instant::now() + KEEP_DIALING_FOR);
        if state.is_dialing {
            return state.last_failure.clone();
        }
        state.is_dialing = true;
        state.last_failure = None;
        state.refused_since = None;
        let link = Arc::clone(self);
        let dialer = Arc::clone(connector);
        connector
            .tasks_of(self.plane)
            .spawn(async move { link.dial_loop(&dialer, force).await });
        None
    }

    /// Dials until a connection is open or none has been needed for `KEEP_DIALING_FOR`.
    async fn dial_loop(&self, connector: &Connector, mut force: bool) {
        loop {
            if !force && self.newest_connection().is_some() {
                break;
            }
            let failure = match connector.dial(self.node, self.plane).await {
                Ok(connection) => {
                    self.add_connection(connection);
                    break;
                }
                Err(failure) => failure,
            };
            force = false;
            // Do not retry if a connection is open; the peer may have dialled in the meantime.
            if self.newest_connection().is_some() {
                break;
            }
            let timing = &connector.config.timing;
            let max_delay = if failure.is_persistent {
                timing.max_refused_backoff
            } else {
                timing.max_backoff
            };
            let delay = {
                let mut state = self.state.lock();
                self.record_failure(&mut state, &failure);
                // Jitter keeps nodes that failed together from redialling together.
                let jitter = 0.5 + connector.next_jitter() / 2.0;
                state.backoff.next_delay_up_to(max_delay).mul_f64(jitter)
            };
            self.changed.send_replace(());
            let mut changed = self.changed.subscribe();
            changed.mark_unchanged();
            // An incoming connection or `dial_now` ends the delay early.
            let _ = tokio::time::timeout(delay, changed.changed()).await;
            let mut state = self.state.lock();
            if state.dial_until.is_none_or(|until| until < Instant::now()) {
                state.is_dialing = false;
                return;
            }
        }
        self.state.lock().is_dialing = false;
    }

    /// Stores and logs a failure. An unreachable peer is logged at debug level. A refusal is a
    /// warning only once refusals have lasted for `REFUSAL_WARN_DELAY`, because a node that is
    /// still joining refuses briefly too.
    fn record_failure(&self, state: &mut State, failure: &DialFailure) {
        let now = Instant::now();
        let since = state.refused_since.filter(|_| failure.is_persistent);
        let persists = now.duration_since(since.unwrap_or(now)) >= REFUSAL_WARN_DELAY;
        let is_new_reason = state.warned_reasons.len() < MAX_WARNINGS
            && !state.warned_reasons.contains(&failure.detail);
        if failure.is_persistent && persists && is_new_reason {
            tracing::warn!(node = %self.node, detail = failure.detail, "cannot connect to peer");
            state.warned_reasons.insert(failure.detail.clone());
        } else {
            tracing::debug!(node = %self.node, detail = failure.detail, "cannot connect to peer");
        }
        state.refused_since = failure.is_persistent.then_some(since.unwrap_or(now));
        state.last_failure = Some(failure.clone());
    }

    /// Adds a connection dialled by either side, and closes those to older incarnations.
    pub(crate) fn add_connection(&self, connection: Arc<Connection>) {
        assert_eq!(
            connection.peer.node, self.node,
            "the connection leads to another node"
        );
        tracing::debug!(node = %self.node, name = %connection.peer.name, "connected");
        {
            let mut state = self.state.lock();
            state.backoff.reset();
            state.last_failure = None;
            state.refused_since = None;
            state.warned_reasons.clear();
            let incarnation = connection.peer.incarnation;
            for existing in &state.connections {
                if existing.peer.incarnation < incarnation {
                    let reason = "superseded by a newer incarnation of the node";
                    existing.close(CloseCode::Replaced, reason);
                }
            }
            state.connections.retain(|connection| connection.is_open());
            state.connections.push(connection);
            if state.connections.len() > MAX_CONNECTIONS {
                let oldest = state.connections.remove(0);
                oldest.close(CloseCode::Replaced, "replaced by newer connections");
            }
        }
        self.changed.send_replace(());
    }

    /// Resets the backoff and wakes the dial task, if it is waiting to retry.
    pub(crate) fn dial_now(&self) {
        self.state.lock().backoff.reset();
        self.changed.send_replace(());
    }

    pub(crate) fn close(&self, code: CloseCode, reason: &str) {
        let connections = std::mem::take(&mut self.state.lock().connections);
        for connection in connections {
            connection.close(code, reason);
        }
    }

    /// Returns why the last dial failed, if that failure was persistent.
    pub(crate) fn persistent_refusal(&self) -> Option<String> {
        let failure = self.state.lock().last_failure.clone()?;
        failure.is_persistent.then_some(failure.detail)
    }

    pub(crate) fn protocol(&self) -> Option<u16> {
        Some(self.newest_connection()?.peer.protocol)
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.newest_connection().is_some()
    }

    fn unreachable(&self, detail: &str) -> LinkError {
        LinkError::Unreachable {
            to: self.node,
            detail: detail.to_owned(),
        }
    }
}

//! The handle to a running broker: starts the reactor threads, and shuts down gracefully.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mio::{Poll, Waker};
use quorate_auth::Authenticator;
use quorate_listener::Listener;

use super::admin::BrokerAdmin;
use super::configurator::{Configurator, StartError, first_error, join, shut_down};
use super::monitor::Monitor;
use super::reactor::{POLL_INTERVAL, Reactor, WAKER};
use crate::cluster::Peers;
use crate::config::BrokerConfig;
use crate::internode::control_plane::ControlPlane;
use crate::internode::proposals::FailedRetains;
use crate::shared::Shared;
use crate::state::mailbox::{Mailbox, ReactorEvent};
use crate::telemetry::metrics::Metrics;
use crate::util::Clock;
use crate::util::ids::{MAX_REACTORS, ReactorNumber};

/// How long a stopping broker waits for its last messages and commands to be acknowledged.
const SHUTDOWN_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stopping broker without a lease waits for the next commit. Longer than an election.
const FENCED_COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A running MQTT broker. Stop it with [`drain`](Self::drain).
pub struct Broker {
    shared: Arc<Shared>,
    reactor_threads: Vec<JoinHandle<io::Result<()>>>,
    configurator: Arc<Configurator>,
    addresses: Vec<SocketAddr>,
}

impl Broker {
    /// Checks that the keys and certificates named in `config` can be loaded. Binds nothing.
    pub fn validate_config(config: &BrokerConfig) -> Result<(), StartError> {
        first_error(Authenticator::default().check(config.auth_sections()))?;
        for listener in &config.listeners {
            Listener::new(listener.clone())?;
        }
        Ok(())
    }

    /// Binds all listeners and starts serving as a single node.
    pub fn start(config: BrokerConfig, control: Arc<dyn ControlPlane>) -> Result<Self, StartError> {
        Self::start_with_peers(config, control, Peers::default())
    }

    /// Like [`start`](Self::start), but exchanges messages with other nodes through `peers`.
    pub fn start_with_peers(
        config: BrokerConfig,
        control: Arc<dyn ControlPlane>,
        peers: Peers,
    ) -> Result<Self, StartError> {
        let (polls, mailboxes) = create_polls(config.threads())?;
        let clock = Clock::start();
        let shared = Arc::new(Shared::new(config, control, mailboxes, peers, clock));
        // The first reactor polls all TCP listeners and accepts connections for every reactor.
        let registry = polls[0].registry().try_clone()?;
        let configurator = Arc::new(Configurator::new(&shared, registry));
        let mut reactors = Vec::new();
        for (index, poll) in polls.into_iter().enumerate() {
            let number = ReactorNumber::new(index);
            reactors.push(Reactor::new(number, poll, Arc::clone(&shared))?);
        }
        let metrics = &shared.metrics;
        metrics.reactors.store(reactors.len(), Ordering::Relaxed);
        // `peers` was created before the broker; connect the two, so that messages from other nodes
        // reach the reactors.
        shared.peers.attach(&shared.peer_context, &*shared.control);
        first_error(configurator.apply(&shared.config))?;
        let indexes = 0..shared.config.listeners.len();
        let addresses = Vec::from_iter(indexes.filter_map(|index| shared.listeners.address(index)));
        let reactor_threads = reactors.into_iter().map(Reactor::spawn);
        let reactor_threads = reactor_threads.collect::<io::Result<_>>()?;
        Ok(Self {
            shared,
            reactor_threads,
            configurator,
            addresses,
        })
    }

    /// Returns the address that each listener was bound to at the start, in configuration order.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    pub const fn configurator(&self) -> &Arc<Configurator> {
        &self.configurator
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.shared.metrics
    }

    pub fn admin(&self) -> BrokerAdmin {
        BrokerAdmin(Arc::clone(&self.shared))
    }

    /// Returns a monitor for this broker. Use only one at a time.
    pub fn monitor(&self) -> Monitor {
        Monitor::new(&self.shared)
    }

    /// Returns whether all broker threads are still running. A thread exits on its own only after a
    /// fatal error. The caller must then shut down; [`drain`](Self::drain) reports the error.
    pub fn is_serving(&self) -> bool {
        let is_running = |thread: &JoinHandle<_>| !thread.is_finished();
        self.reactor_threads.iter().all(is_running)
            && self.shared.authenticator.is_running()
            && !self.configurator.has_failed()
    }

    /// Disconnects all clients, flushes pending work and waits for all threads to exit.
    pub fn drain(self) -> io::Result<()> {
        self.metrics()
            .is_shutting_down
            .store(true, Ordering::Relaxed);
        let quic_listeners = self.configurator.stop_accepting();
        self.shared.mailboxes.broadcast(|| ReactorEvent::Drain);
        let mut result = Ok(());
        for thread in self.reactor_threads {
            result = result.and(join(thread));
        }
        flush(&self.shared);
        result = result.and(shut_down(quic_listeners));
        self.shared.authenticator.close();
        result
    }
}

/// Stands in for the reactors, which have exited. A failed retain command would otherwise block the
/// queue of proposals.
fn settle_failed_retains(shared: &Shared) {
    for (index, mailbox) in shared.mailboxes.iter().enumerate() {
        let failed = FailedRetains::among(&mailbox.take_proposal_results());
        shared
            .proposals
            .cancel_later_retains(ReactorNumber::new(index), failed);
    }
}

/// Waits a bounded time for the work that the reactors left queued when they exited.
fn flush(shared: &Shared) {
    let mut commits = shared.proposer.commit_count();
    let mut committed_at = Instant::now();
    let mut is_cut_off = false;
    // Wait for queued commands, so that retained messages are not lost at shutdown.
    shared.proposals.hurry();
    let is_proposed = wait_until(shared.config.mqtt.drain_timeout.get(), || {
        settle_failed_retains(shared);
        shared.proposer.submit();
        let count = shared.proposer.commit_count();
        if count != commits {
            commits = count;
            committed_at = Instant::now();
        }
        // Neither sign is enough alone: a busy majority commits slowly but renews the lease, and a
        // node that is catching up has no lease but can commit.
        is_cut_off = committed_at.elapsed() >= FENCED_COMMIT_TIMEOUT
            && !shared.lease.is_valid_at(shared.clock.now());
        shared.proposals.is_empty() || is_cut_off
    });
    if is_cut_off {
        tracing::warn!("no majority of cores is reachable; stopping with uncommitted commands");
        return;
    }
    if !is_proposed {
        tracing::warn!("drain timeout reached; stopping with commands not yet proposed");
    }
    // Some of these messages were redirected to shared subscribers on other nodes after their
    // publishers had received an acknowledgement, and would otherwise be lost.
    let is_flushed = wait_until(SHUTDOWN_FLUSH_TIMEOUT, || shared.is_flushed());
    if !is_flushed {
        tracing::warn!("stopping with unacknowledged messages or commands");
    }
}

/// Returns false if `timeout` passes first.
fn wait_until(timeout: Duration, mut is_done: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !is_done() {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}

/// Creates a `Poll` for each reactor, together with the mailbox that wakes it.
pub(super) fn create_polls(reactors: usize) -> io::Result<(Vec<Poll>, Vec<Mailbox>)> {
    let polls = (0..reactors.clamp(1, MAX_REACTORS)).map(|_| {
        let poll = Poll::new()?;
        let mailbox = Mailbox::new(Waker::new(poll.registry(), WAKER)?);
        Ok((poll, mailbox))
    });
    polls.collect()
}

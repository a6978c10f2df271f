//! A QUIC listener: a thread that reads the socket and accepts connections, and *workers* that
//! share with it the work of bridging the connections to reactors.
//!
//! Each thread has a Tokio runtime of its own. All tasks of a connection, including quinn's, run on
//! one of them, so they never wake each other across threads.

use std::collections::VecDeque;
use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use quinn::{Endpoint, Incoming, Runtime as _, TokioRuntime, VarInt};
use socket2::SockRef;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::accept::{AcceptState, Handshake, serve};
use super::bridge::propagate_panic;
use super::config::{endpoint_config, server_config};
use super::gate::Gate;
use super::host::{QuicHost, QuicRefusal};
use super::strays::Strays;
use crate::token_bucket::TokenBucket;

/// Limit on each wait during shutdown: for connections to flush their output, then for the endpoint
/// to become idle.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// The default is smaller than one client's receive window, so a burst from that client would make
/// the kernel drop the datagrams of others.
const RECEIVE_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// Handle to the listener thread. Dropping it also stops the thread and its workers.
pub struct QuicListener {
    endpoint: Endpoint,
    commands: watch::Sender<ListenerCommand>,
    thread: JoinHandle<io::Result<()>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListenerCommand {
    Serve,
    /// Accept no new connections, but keep serving existing ones.
    StopAccepting,
    /// The reactors have stopped: close all connections and exit.
    Shutdown,
}

impl QuicListener {
    /// Serves a bound socket on `threads` threads. `index` distinguishes their names from those of
    /// other listeners.
    pub fn start(
        socket: UdpSocket,
        host: Box<dyn QuicHost>,
        index: usize,
        threads: usize,
    ) -> io::Result<Self> {
        // The kernel may grant less, which only makes drops more likely.
        let _ = SockRef::from(&socket).set_recv_buffer_size(RECEIVE_BUFFER_BYTES);
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let state = Arc::new(AcceptState::new(host));
        let endpoint = {
            let _runtime_guard = runtime.enter();
            let [high, low, reset_key @ ..] = endpoint_secret(&*state.host);
            let tag = u16::from_be_bytes([high, low]);
            let strays = Arc::new(Strays::new(socket.try_clone()?, tag));
            let config = endpoint_config(Arc::clone(&strays), &reset_key);
            let socket = TokioRuntime.wrap_udp_socket(socket)?;
            let gate = Arc::new(Gate::new(socket, strays, Arc::clone(&state.floods)));
            Endpoint::new_with_abstract_socket(config, None, gate, Arc::new(TokioRuntime))?
        };
        let (commands, receiver) = watch::channel(ListenerCommand::Serve);
        if let Some(tls) = state.host.listener().tls() {
            let config = server_config(&tls.current()).map_err(io::Error::other)?;
            endpoint.set_server_config(Some(config));
        }
        let workers = (1..threads).map(|worker| {
            Builder::new_multi_thread()
                .worker_threads(1)
                .thread_name(format!("quic-{index}-{worker}"))
                .enable_all()
                .build()
        });
        let workers = workers.collect::<io::Result<Vec<Runtime>>>()?;
        let runtimes = workers.iter().chain([&runtime]).map(Runtime::handle);
        let runtimes = runtimes.cloned().collect();
        let acceptor = Acceptor::new(endpoint.clone(), state, receiver, runtimes);
        let thread = std::thread::Builder::new()
            .name(format!("quic-{index}"))
            .spawn(move || {
                let result = acceptor.run(&runtime);
                drop(workers);
                result
            })?;
        Ok(Self {
            endpoint,
            commands,
            thread,
        })
    }

    /// Replaces the TLS configuration for new connections.
    pub fn set_tls(&self, tls: &Arc<rustls::ServerConfig>) -> Result<(), rustls::Error> {
        self.endpoint.set_server_config(Some(server_config(tls)?));
        Ok(())
    }

    /// Returns whether the thread has exited. Before `shutdown`, that means that it has failed.
    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    pub fn stop_accepting(&self) {
        self.commands.send_replace(ListenerCommand::StopAccepting);
    }

    /// Requests shutdown and returns the thread, which exits once the remaining output is delivered
    /// or times out.
    pub fn shutdown(self) -> JoinHandle<io::Result<()>> {
        self.commands.send_replace(ListenerCommand::Shutdown);
        self.thread
    }
}

/// A secret that survives a restart. Listeners that share a private key must not share it: each
/// would hand out the tokens that reset the other's connections (RFC 9000, section 21.11).
fn endpoint_secret(host: &dyn QuicHost) -> [u8; 32] {
    let listener = host.listener();
    let Some(tls) = listener.tls() else {
        // Without a certificate, there are no connections to protect.
        return [0; 32];
    };
    let config = listener.config();
    let node = host.node_name();
    tls.derive_secret(&format!("quorate QUIC listener v1 {} {node}", config.id))
}

/// Runs on the listener thread: accepts connections and owns the tasks that serve them.
struct Acceptor {
    endpoint: Endpoint,
    /// Shared with the connection tasks.
    state: Arc<AcceptState>,
    commands: watch::Receiver<ListenerCommand>,
    /// Limits the rate of new connections; each takes one token. `None` if there is no limit.
    connect_limiter: Option<TokenBucket>,
    /// The attempt that gets the next token, and when that is due. quinn queues those behind it.
    waiting: Option<(Incoming, Instant)>,
    connections: JoinSet<()>,
    /// The runtimes of the workers and of this thread. The first gets the next connection.
    runtimes: VecDeque<Handle>,
}

impl Acceptor {
    fn new(
        endpoint: Endpoint,
        state: Arc<AcceptState>,
        commands: watch::Receiver<ListenerCommand>,
        runtimes: VecDeque<Handle>,
    ) -> Self {
        Self {
            endpoint,
            commands,
            connect_limiter: None,
            waiting: None,
            connections: JoinSet::new(),
            runtimes,
            state,
        }
    }

    fn run(mut self, runtime: &Runtime) -> io::Result<()> {
        runtime.block_on(async {
            let result = self.accept_loop().await;
            // Stop responding to new connection attempts.
            self.endpoint.set_server_config(None);
            self.waiting = None;
            if result.is_ok() {
                self.drain().await;
            }
            self.close().await;
            result
        })
    }

    /// Accepts connections until told to stop. Fails if the endpoint closes.
    async fn accept_loop(&mut self) -> io::Result<()> {
        let mut commands = self.commands.clone();
        loop {
            tokio::select! {
                _ = commands.wait_for(|command| *command != ListenerCommand::Serve) => return Ok(()),
                Some(result) = self.connections.join_next() => propagate_panic(result),
                incoming = next_incoming(&self.endpoint, &mut self.waiting) => match incoming {
                    Some(incoming) => self.handle_incoming(incoming),
                    None => return Err(io::Error::other("QUIC listener lost its socket")),
                },
            }
        }
    }

    fn handle_incoming(&mut self, incoming: Incoming) {
        let peer = incoming.remote_address();
        let now = self.state.host.now();
        let rate = self.state.host.listener().config().common.max_connect_rate;
        let wanted = rate.map(|rate| TokenBucket::full(rate, now));
        TokenBucket::follow(&mut self.connect_limiter, wanted);
        let ready_at = self
            .connect_limiter
            .as_mut()
            .and_then(|limiter| (limiter.available(now) == 0).then(|| limiter.ready_at(1)));
        // An attempt that waits holds up all others, so its address must not be forged.
        let would_wait_unproved = ready_at.is_some() && !incoming.remote_address_validated();
        if would_wait_unproved || self.state.requires_retry(&incoming) {
            if let Err(error) = incoming.retry() {
                error.into_incoming().ignore();
            }
            return;
        }
        if let Some((rate, ready_at)) = rate.zip(ready_at) {
            let host = &self.state.host;
            if host.listener().churn().check(peer.ip(), rate, now) {
                host.on_refused(peer, &QuicRefusal::Churn);
                incoming.refuse();
            } else {
                let wait = Duration::from_millis(now.millis_until(ready_at).max(1));
                self.waiting = Some((incoming, Instant::now() + wait));
            }
            return;
        }
        if let Some(connect_limiter) = &mut self.connect_limiter {
            connect_limiter.take(1);
        }
        match Handshake::admit(&self.state, peer.ip()) {
            Some(handshake) => {
                let task = serve(handshake, incoming, self.commands.clone());
                self.connections.spawn_on(task, &self.runtimes[0]);
                self.runtimes.rotate_left(1);
            }
            None => {
                let host = &self.state.host;
                host.on_refused(peer, &QuicRefusal::ConnectionLimit);
                incoming.refuse();
            }
        }
    }

    /// Waits for the shutdown command, then gives connections a limited time to finish.
    async fn drain(&mut self) {
        let mut commands = self.commands.clone();
        let shutdown_requested = commands.wait_for(|command| *command == ListenerCommand::Shutdown);
        let _ = shutdown_requested.await;
        let all_finished = async {
            while let Some(result) = self.connections.join_next().await {
                propagate_panic(result);
            }
        };
        let _ = timeout(SHUTDOWN_TIMEOUT, all_finished).await;
    }

    async fn close(&mut self) {
        self.endpoint.close(VarInt::from_u32(0), b"");
        let _ = timeout(SHUTDOWN_TIMEOUT, self.endpoint.wait_idle()).await;
        self.connections.shutdown().await;
    }
}

/// Returns the waiting attempt once it is due, or else the next one. Returns `None` if the endpoint
/// has closed. Cancelling this loses no attempt.
async fn next_incoming(
    endpoint: &Endpoint,
    waiting: &mut Option<(Incoming, Instant)>,
) -> Option<Incoming> {
    let Some(due) = waiting.as_ref().map(|(_, due)| *due) else {
        return endpoint.accept().await;
    };
    sleep_until(due).await;
    waiting.take().map(|(incoming, _)| incoming)
}

#[cfg(test)]
#[path = "listener_tests.rs"]
mod tests;

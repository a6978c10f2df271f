//! Brings a running broker's listeners, authenticators and limits into line with a configuration.
//! Starting is the same as changing from no listeners.
//!
//! Each listener and authenticator succeeds or fails by itself, and is touched only if its settings
//! differ. A change is first *planned*: files are loaded and sockets bound, without any effect on
//! clients. A listener that fails then stays as it was. A check is a plan whose sockets and files
//! stay *reserved* for the change, so that it cannot fail on this node after others have made it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::thread::JoinHandle;

use mio::net::TcpListener;
use mio::{Interest, Registry, Token};
use parking_lot::Mutex;
use quorate_auth::SetupError;
use quorate_conf::{Listener as Settings, ListenerKind, Verify};
use quorate_listener::{Listener, ListenerError, LoadedTls, QuicListener};
use socket2::{Domain, Socket, Type};
use thiserror::Error;

use super::quic_host::BrokerQuicHost;
use crate::clients::ingress::LISTEN_BACKLOG;
use crate::config::BrokerConfig;
use crate::shared::Shared;
use crate::state::listeners::MAX_LISTENERS;
use crate::state::mailbox::ReactorEvent;

/// Why a broker, or one of its listeners or authenticators, failed to start.
#[derive(Debug, Error)]
pub enum StartError {
    #[error(transparent)]
    Listener(#[from] ListenerError),
    #[error(transparent)]
    Authentication(#[from] SetupError),
    #[error("listener {0}: the node has used up its names for listeners; reuse one, or restart it")]
    TooManyListeners(String),
    #[error("failed to start the broker: {0}")]
    System(#[from] io::Error),
}

/// What a configuration would do to the clients of the open listeners.
#[derive(Debug, Default)]
pub struct Consequences {
    /// Describes each listener that would begin to admit anonymous clients.
    pub openings: Vec<String>,
    /// Describes each listener that has clients, and would disconnect all or some kind of them.
    pub disconnects: Vec<String>,
}

/// Changes the settings of a running broker. Its methods block.
pub struct Configurator {
    shared: Arc<Shared>,
    /// That of the reactor that accepts TCP connections.
    registry: Registry,
    /// Locked during a change. `None` once the broker is stopping.
    quic_listeners: Mutex<Option<QuicListeners>>,
    /// Locked after `quic_listeners`.
    reserved: Mutex<Reserved>,
    /// The indexes of the listeners whose files are yet to be reloaded successfully. Locked after
    /// `quic_listeners`.
    stale_listeners: Mutex<BTreeSet<usize>>,
}

/// What the latest check has acquired, each with the settings that it is for.
#[derive(Default)]
struct Reserved {
    subjects: Vec<(Settings, Subject)>,
    sockets: Vec<(Settings, BoundSocket)>,
}

/// By their index in `Listeners`.
type QuicListeners = BTreeMap<usize, QuicListener>;

#[derive(Default)]
struct Plan<'a> {
    /// The indexes of the open listeners that are no longer wanted.
    closed: Vec<usize>,
    changes: Vec<Change<'a>>,
    errors: Vec<StartError>,
}

/// A listener that is opened, or whose settings differ.
struct Change<'a> {
    settings: &'a Settings,
    subject: Subject,
    socket: NextSocket,
}

enum Subject {
    New(Box<Listener>),
    /// `tls` is `None` if it stays as it is.
    Known {
        index: usize,
        tls: Option<Box<LoadedTls>>,
    },
}

enum NextSocket {
    Same,
    Bound(BoundSocket),
    /// Can be bound only once the same plan has freed its port.
    Deferred,
}

/// A listener's socket, bound but not yet served.
enum BoundSocket {
    Tcp(TcpListener),
    Udp(UdpSocket),
}

impl Reserved {
    /// `is_known` says whether the listener has an index by now.
    fn take_subject(&mut self, settings: &Settings, is_known: bool) -> Option<Subject> {
        let position = self.subjects.iter().position(|(own, _)| own == settings)?;
        let (_, subject) = self.subjects.swap_remove(position);
        let is_usable = match &subject {
            Subject::New(_) => !is_known,
            Subject::Known { tls, .. } => tls.is_some(),
        };
        is_usable.then_some(subject)
    }

    fn take_socket(&mut self, settings: &Settings) -> Option<BoundSocket> {
        let position = self.sockets.iter().position(|(own, _)| {
            own.common.bind == settings.common.bind && is_quic(own) == is_quic(settings)
        })?;
        Some(self.sockets.swap_remove(position).1)
    }
}

impl Configurator {
    pub(super) fn new(shared: &Arc<Shared>, registry: Registry) -> Self {
        Self {
            shared: Arc::clone(shared),
            registry,
            quic_listeners: Mutex::new(Some(QuicListeners::new())),
            reserved: Mutex::default(),
            stale_listeners: Mutex::default(),
        }
    }

    /// Returns the errors that [`Self::apply`] would return now. Serves nothing new, but reserves
    /// the sockets and files for `apply`, until the next check or [`Self::release`].
    pub fn check(&self, config: &BrokerConfig) -> Vec<StartError> {
        let _turn = self.quic_listeners.lock();
        self.release();
        let plan = self.plan(config);
        let mut reserved = Reserved::default();
        for change in plan.changes {
            let settings = change.settings;
            reserved.subjects.push((settings.clone(), change.subject));
            if let NextSocket::Bound(socket) = change.socket {
                reserved.sockets.push((settings.clone(), socket));
            }
        }
        *self.reserved.lock() = reserved;
        let mut errors = plan.errors;
        let authenticator = &self.shared.authenticator;
        let unusable = authenticator.check(config.auth_sections());
        errors.extend(unusable.into_iter().map(StartError::from));
        errors
    }

    /// Drops what [`Self::check`] has reserved.
    pub fn release(&self) {
        *self.reserved.lock() = Reserved::default();
        self.shared.authenticator.release();
    }

    /// Finds a listener that `new` would open to anonymous clients as a side effect: it loses its
    /// last authenticator, or is added to a node whose listeners all require credentials.
    pub fn exposed<'a>(&self, old: &BrokerConfig, new: &'a BrokerConfig) -> Option<&'a Settings> {
        let policy = self.shared.policy.get();
        let was_private = |listener: &Settings| !old.chain(listener).allows_anonymous(&policy);
        new.listeners.iter().find(|listener| {
            // The cluster-wide value does not open the listener of a tenant.
            let inherited = new
                .auth
                .allow_anonymous
                .filter(|_| listener.common.tenant.is_none());
            let explicit = listener.common.allow_anonymous.or(inherited);
            if explicit.is_some() || !new.chain(listener).allows_anonymous(&policy) {
                return false;
            }
            match old.listeners.iter().find(|before| before.id == listener.id) {
                Some(before) => was_private(before) && old.chain(before).is_protected(),
                None => !old.listeners.is_empty() && old.listeners.iter().all(was_private),
            }
        })
    }

    pub fn consequences(&self, config: &BrokerConfig) -> Consequences {
        let policy = self.shared.policy.get();
        let authenticator = &self.shared.authenticator;
        let now = self.shared.control.time_of_day();
        let mut consequences = Consequences::default();
        for (index, listener) in self.shared.listeners.open() {
            let old = listener.config();
            let new = config.listeners.iter().find(|new| new.id == old.id);
            let was_public = authenticator.allows_anonymous(index, &policy);
            let is_public = new.is_some_and(|new| config.chain(new).allows_anonymous(&policy));
            if is_public && !was_public {
                let opening = format!("listener {} now accepts anonymous clients", old.id);
                consequences.openings.push(opening);
            }
            let may_have_unnamed_certificates = was_public
                && receives_certificates(&old)
                && !authenticator.names_by_certificate(index);
            let disconnect = match new {
                _ if listener.connection_count() == 0 => continue,
                None => "closes, which disconnects its clients",
                Some(new) if is_quic(new) && new.common.bind != old.common.bind => {
                    "moves, which disconnects its clients"
                }
                Some(new) if new.common.tenant != old.common.tenant => {
                    "changes its tenant, which disconnects the clients that it no longer admits"
                }
                Some(new) if requires_certificate(new) && !requires_certificate(&old) => {
                    "requires a certificate, which disconnects the clients without one"
                }
                Some(_) if was_public && !is_public => "disconnects and refuses anonymous clients",
                Some(new) if authenticator.would_lose_step(index, &config.chain(new)) => {
                    "loses an authenticator, which disconnects the clients that it admitted"
                }
                Some(new) if loses_ca(listener, new) => {
                    "loses a CA, which disconnects the clients with its certificates"
                }
                Some(new) if demands_more_of_certificates(&old, new) => {
                    "checks certificates differently, which disconnects the clients that it would \
                     refuse or rename"
                }
                Some(new)
                    if may_have_unnamed_certificates
                        && config.chain(new).names_by_certificate() =>
                {
                    "names clients by certificate, which disconnects the anonymous ones with one"
                }
                Some(_) if authenticator.would_lose_key(index, &config.auth_jwt, now) => {
                    "loses a JWT key, which disconnects the clients whose tokens it signed"
                }
                Some(_) if authenticator.would_demand_more(index, &config.auth_jwt) => {
                    "checks tokens differently, which disconnects the clients that it would \
                     refuse or rename"
                }
                Some(_) => continue,
            };
            let disconnect = format!("listener {} {disconnect}", old.id);
            consequences.disconnects.push(disconnect);
        }
        consequences
    }

    /// Puts the live keys of `config` into force, and returns an error for each listener or
    /// authenticator that could not follow. Connected clients follow with the next sweep.
    pub fn apply(&self, config: &BrokerConfig) -> Vec<StartError> {
        let mut turn = self.quic_listeners.lock();
        let Some(quic) = turn.as_mut() else {
            return Vec::new();
        };
        let shared = &self.shared;
        let Plan {
            closed,
            changes,
            mut errors,
        } = self.plan(config);
        shared.limits.set(&config.mqtt);
        *shared.auth.write() = config.auth.clone();
        shared.mailboxes.broadcast(|| ReactorEvent::LimitsChanged);
        let authenticator = &shared.authenticator;
        let old_keys = authenticator.jwt_keys();
        let unusable = authenticator.configure(config.auth_sections());
        errors.extend(unusable.into_iter().map(StartError::from));

        self.free_ports(&closed, &changes, quic);
        let mut concerns_clients = !changes.is_empty() || authenticator.jwt_keys() != old_keys;
        for change in changes {
            errors.extend(self.carry_out(change, config, quic).err());
        }
        // `[auth]` also decides the chains of the listeners that have not changed.
        for (index, _) in shared.listeners.open() {
            concerns_clients |= self.set_chain(index, config);
        }
        if concerns_clients {
            self.sweep();
        }
        errors
    }

    /// Reads all certificates, revocation lists and keys again. Connected clients are affected only
    /// if their certificate is now revoked, or its CA or their token's key is gone. A listener or
    /// authenticator with a file that fails to load keeps its current ones, and the first such error
    /// is returned. Unusable revocation lists do not hold up the removal of a CA.
    pub fn reload_files(&self) -> Result<(), StartError> {
        let open = self.shared.listeners.open().map(|(index, _)| index);
        let open = BTreeSet::from_iter(open);
        *self.stale_listeners.lock() = open;
        self.shared.authenticator.mark_files_stale();
        self.reload_stale_files()
    }

    /// Repeats [`Self::reload_files`] for the listeners and authenticators for which it has failed.
    /// The others keep their TLS ticket keys and their connections to backends.
    pub fn reload_stale_files(&self) -> Result<(), StartError> {
        let turn = self.quic_listeners.lock();
        let Some(quic) = turn.as_ref() else {
            return Ok(());
        };
        let mut errors = Vec::new();
        for (index, listener) in self.shared.listeners.open() {
            if !self.stale_listeners.lock().remove(&index) {
                continue;
            }
            let earlier_errors = errors.len();
            let settings = listener.config();
            let loaded = load_tls(listener, &settings).unwrap_or_else(|error| {
                errors.push(error);
                load_ca_removal(listener, &settings)
            });
            errors.extend(self.set_tls(index, loaded, quic).err());
            if errors.len() > earlier_errors {
                self.stale_listeners.lock().insert(index);
            }
        }
        let authenticator = &self.shared.authenticator;
        let old_keys = authenticator.jwt_keys();
        let reloaded = authenticator.reload_stale_files();
        if authenticator.jwt_keys() != old_keys {
            self.sweep();
        }
        reloaded?;
        first_error::<ListenerError>(errors)
    }

    /// Whether a QUIC listener's thread has exited. Does not wait for a change in progress.
    pub(super) fn has_failed(&self) -> bool {
        let Some(turn) = self.quic_listeners.try_lock() else {
            return false;
        };
        let quic = turn.as_ref();
        quic.is_some_and(|quic| quic.values().any(QuicListener::is_finished))
    }

    /// Ends all changes too. Returns the QUIC listeners, which still serve their connections.
    pub(super) fn stop_accepting(&self) -> Vec<QuicListener> {
        let quic = self.quic_listeners.lock().take().unwrap_or_default();
        self.release();
        quic.values().for_each(QuicListener::stop_accepting);
        for (index, _) in self.shared.listeners.iter() {
            self.close_tcp_socket(index);
        }
        quic.into_values().collect()
    }

    // Planning.

    fn plan<'a>(&self, config: &'a BrokerConfig) -> Plan<'a> {
        let listeners = &self.shared.listeners;
        let mut plan = Plan::default();
        let mut freed_ports = BTreeSet::new();
        for (index, listener) in listeners.open() {
            let old = listener.config();
            let new = config.listeners.iter().find(|new| new.id == old.id);
            if new.is_none() {
                plan.closed.push(index);
            }
            if new.is_none_or(|new| new.common.bind != old.common.bind) {
                let address = listeners.address(index);
                freed_ports.extend(address.map(|address| (is_quic(&old), address.port())));
            }
        }
        let mut names = listeners.iter().count();
        for settings in &config.listeners {
            let known = listeners
                .iter()
                .find(|(_, known)| known.config().id == settings.id);
            let index = known.map(|(index, _)| index);
            names += usize::from(index.is_none());
            if index.is_none() && names > MAX_LISTENERS {
                plan.errors
                    .push(StartError::TooManyListeners(settings.id.to_string()));
                continue;
            }
            let is_freed = freed_ports.contains(&(is_quic(settings), settings.common.bind.port()));
            match self.plan_change(settings, index, is_freed) {
                Ok(change) => plan.changes.extend(change),
                Err(error) => plan.errors.push(error.into()),
            }
        }
        plan
    }

    /// Returns `None` if the listener is open with these settings.
    fn plan_change<'a>(
        &self,
        settings: &'a Settings,
        index: Option<usize>,
        is_port_freed: bool,
    ) -> Result<Option<Change<'a>>, ListenerError> {
        let listeners = &self.shared.listeners;
        let open = index.filter(|index| listeners.is_open(*index));
        let old = open.map(|index| listeners[index].config());
        let old = old.as_deref();
        if old == Some(settings) {
            return Ok(None);
        }
        let reserved = self.reserved.lock().take_subject(settings, index.is_some());
        // The current files come first, because they may have been replaced since the check.
        let subject = match self.load_subject(settings, index, old) {
            Ok(subject) => subject,
            Err(error) => reserved.ok_or(error)?,
        };
        let socket = if old.is_some_and(|old| old.common.bind == settings.common.bind) {
            NextSocket::Same
        } else if let Some(socket) = self.reserved.lock().take_socket(settings) {
            NextSocket::Bound(socket)
        } else {
            match BoundSocket::bind(settings) {
                Ok(socket) => NextSocket::Bound(socket),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && is_port_freed => {
                    NextSocket::Deferred
                }
                Err(error) => return Err(bind_error(settings, error)),
            }
        };
        Ok(Some(Change {
            settings,
            subject,
            socket,
        }))
    }

    /// `old` is `None` unless the listener is open.
    fn load_subject(
        &self,
        settings: &Settings,
        index: Option<usize>,
        old: Option<&Settings>,
    ) -> Result<Subject, ListenerError> {
        let Some(index) = index else {
            return Ok(Subject::New(Box::new(self.shared.new_listener(settings)?)));
        };
        if old.is_some_and(|old| old.tls == settings.tls) {
            return Ok(Subject::Known { index, tls: None });
        }
        let tls = load_tls(&self.shared.listeners[index], settings)?;
        Ok(Subject::Known { index, tls })
    }

    // Carrying out a plan.

    /// Closes the sockets of the listeners that are closed or move. TCP connections survive a move,
    /// but QUIC connections end with their listener's socket.
    fn free_ports(&self, closed: &[usize], changes: &[Change<'_>], quic: &mut QuicListeners) {
        let moved = changes
            .iter()
            .filter_map(|change| match (&change.subject, &change.socket) {
                (Subject::New(_), _) | (_, NextSocket::Same) => None,
                (Subject::Known { index, .. }, _) => Some(*index),
            });
        let mut stopped = Vec::new();
        for index in closed.iter().copied().chain(moved) {
            self.close_tcp_socket(index);
            if closed.contains(&index) || quic.contains_key(&index) {
                self.close(index);
            }
            stopped.extend(quic.remove(&index));
        }
        if let Err(error) = shut_down(stopped) {
            tracing::warn!(%error, "a QUIC listener had failed before it was closed");
        }
    }

    fn close_tcp_socket(&self, index: usize) {
        // Closing also deregisters the socket.
        *self.shared.listeners.tcp_socket(index) = None;
    }

    /// Disconnects and refuses the listener's clients.
    fn close(&self, index: usize) {
        self.shared.listeners.set_address(index, None);
        self.shared.authenticator.remove_chain(index);
        self.sweep();
        let settings = self.shared.listeners[index].config();
        tracing::info!(listener = %settings.id, "MQTT listener closed");
    }

    fn sweep(&self) {
        self.shared
            .mailboxes
            .broadcast(|| ReactorEvent::AccessChanged);
    }

    fn carry_out(
        &self,
        change: Change<'_>,
        config: &BrokerConfig,
        quic: &mut QuicListeners,
    ) -> Result<(), StartError> {
        let listeners = &self.shared.listeners;
        let settings = change.settings;
        let socket = match change.socket {
            NextSocket::Same => None,
            NextSocket::Bound(socket) => Some(Ok(socket)),
            NextSocket::Deferred => Some(BoundSocket::bind(settings)),
        };
        let (index, tls) = match change.subject {
            Subject::New(listener) => (listeners.add(*listener), None),
            Subject::Known { index, tls } => (index, tls),
        };
        if let Some(Err(error)) = socket {
            self.return_to_old_address(index, quic);
            return Err(bind_error(settings, error).into());
        }
        self.set_tls(index, tls, quic)?;
        listeners[index].set_config(settings.clone());
        self.set_chain(index, config);
        if let Some(Ok(socket)) = socket
            && let Err(error) = self.serve(index, socket, quic)
        {
            self.close(index);
            return Err(bind_error(settings, error).into());
        }
        Ok(())
    }

    /// For a listener that has given up its socket in vain: another process uses the port too.
    fn return_to_old_address(&self, index: usize, quic: &mut QuicListeners) {
        if !self.shared.listeners.is_open(index) {
            return;
        }
        let socket = BoundSocket::bind(&self.shared.listeners[index].config());
        if socket
            .and_then(|socket| self.serve(index, socket, quic))
            .is_err()
        {
            self.close(index);
        }
    }

    fn serve(&self, index: usize, socket: BoundSocket, quic: &mut QuicListeners) -> io::Result<()> {
        let listeners = &self.shared.listeners;
        let address = socket.local_addr()?;
        listeners.set_address(index, Some(address));
        match socket {
            BoundSocket::Tcp(mut socket) => {
                // Locked first: an event is reported once, so the reactor must find the socket.
                let mut slot = listeners.tcp_socket(index);
                self.registry
                    .register(&mut socket, Token(index), Interest::READABLE)?;
                *slot = Some(socket);
            }
            BoundSocket::Udp(socket) => {
                let host = Box::new(BrokerQuicHost::new(&self.shared, index));
                let threads = self.shared.mailboxes.len();
                quic.insert(index, QuicListener::start(socket, host, index, threads)?);
            }
        }
        let settings = listeners[index].config();
        tracing::info!(listener = %settings.id, %address, "MQTT listener started");
        Ok(())
    }

    fn set_tls(
        &self,
        index: usize,
        loaded: Option<Box<LoadedTls>>,
        quic: &QuicListeners,
    ) -> Result<(), ListenerError> {
        let listener = &self.shared.listeners[index];
        let (Some(tls), Some(loaded)) = (listener.tls(), loaded) else {
            return Ok(());
        };
        let concerns_clients = tls.replace(*loaded);
        if concerns_clients {
            self.sweep();
        }
        // A QUIC endpoint keeps its own copy of the TLS configuration.
        if let Some(quic) = quic.get(&index)
            && let Err(error) = quic.set_tls(&tls.current())
        {
            return Err(ListenerError::certificates(
                &listener.config(),
                error.into(),
            ));
        }
        Ok(())
    }

    /// Returns whether the chain has changed.
    fn set_chain(&self, index: usize, config: &BrokerConfig) -> bool {
        let settings = self.shared.listeners[index].config();
        let chain = config.chain(&settings);
        let address = settings.common.bind;
        let is_restricted =
            address.ip().to_canonical().is_loopback() || requires_certificate(&settings);
        let is_public = !is_restricted && chain.allows_anonymous(&self.shared.policy.get());
        let has_changed = self.shared.authenticator.set_chain(index, chain);
        if has_changed && is_public {
            tracing::warn!(
                listener = %settings.id,
                %address,
                "listener accepts anonymous clients from the network; to require authentication, \
                 run `quorate user add` and do not set allow_anonymous to true"
            );
        }
        has_changed
    }
}

/// False if the new files are invalid, because the listener then keeps its CAs.
fn loses_ca(listener: &Listener, new: &Settings) -> bool {
    if new.tls == listener.config().tls {
        return false;
    }
    let loaded = load_tls(listener, new).ok().flatten();
    let both = listener.tls().zip(loaded);
    both.is_some_and(|(tls, loaded)| tls.would_lose_ca(&loaded))
}

/// Returns `None` for a listener without TLS.
fn load_tls(
    listener: &Listener,
    settings: &Settings,
) -> Result<Option<Box<LoadedTls>>, ListenerError> {
    let (Some(tls), Some(files)) = (listener.tls(), &settings.tls) else {
        return Ok(None);
    };
    match tls.load_from_files(files) {
        Ok(loaded) => Ok(Some(Box::new(loaded))),
        Err(error) => Err(ListenerError::certificates(settings, error)),
    }
}

fn load_ca_removal(listener: &Listener, settings: &Settings) -> Option<Box<LoadedTls>> {
    let files = settings.tls.as_ref()?;
    listener.tls()?.load_ca_removal(files).map(Box::new)
}

fn requires_certificate(settings: &Settings) -> bool {
    let tls = settings.tls.as_ref();
    tls.is_some_and(|tls| tls.verify == Verify::Required)
}

/// Whether it verifies client certificates, or has a proxy that may report them.
fn receives_certificates(settings: &Settings) -> bool {
    let tls = settings.tls.as_ref();
    tls.map_or(settings.common.proxy_protocol, |tls| {
        tls.verify != Verify::None
    })
}

fn demands_more_of_certificates(old: &Settings, new: &Settings) -> bool {
    let (Some(old), Some(new)) = (&old.tls, &new.tls) else {
        return false;
    };
    let renames = new.certificate_name != old.certificate_name;
    let requires_tenant = new.require_tenant_ca && !old.require_tenant_ca;
    let refuses_v1 = old.allow_v1_certificates && !new.allow_v1_certificates;
    old.verify != Verify::None && (renames || requires_tenant || refuses_v1)
}

fn is_quic(settings: &Settings) -> bool {
    settings.id.kind == ListenerKind::Quic
}

fn bind_error(settings: &Settings, source: io::Error) -> ListenerError {
    ListenerError::Bind {
        name: settings.id.to_string(),
        address: settings.common.bind,
        source,
    }
}

pub(super) fn first_error<E: Into<StartError>>(errors: Vec<E>) -> Result<(), StartError> {
    let first = errors.into_iter().next();
    first.map_or(Ok(()), |error| Err(error.into()))
}

/// Signals all listeners before joining any, so that they shut down in parallel.
pub(super) fn shut_down(listeners: Vec<QuicListener>) -> io::Result<()> {
    let threads = Vec::from_iter(listeners.into_iter().map(QuicListener::shutdown));
    let mut result = Ok(());
    for thread in threads {
        result = result.and(join(thread));
    }
    result
}

impl BoundSocket {
    fn bind(settings: &Settings) -> io::Result<Self> {
        if is_quic(settings) {
            UdpSocket::bind(settings.common.bind).map(Self::Udp)
        } else {
            bind_tcp(settings.common.bind).map(Self::Tcp)
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(socket) => socket.local_addr(),
            Self::Udp(socket) => socket.local_addr(),
        }
    }
}

fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.set_reuse_address(true)?;
    // Small packets such as acknowledgements must be sent at once. Accepted sockets inherit this.
    socket.set_tcp_nodelay(true)?;
    socket.bind(&address.into())?;
    socket.listen(LISTEN_BACKLOG)?;
    Ok(TcpListener::from_std(socket.into()))
}

/// Waits for a thread to exit. If it panicked, the panic continues on the calling thread.
pub(super) fn join<T>(thread: JoinHandle<T>) -> T {
    match thread.join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepted_sockets_do_not_delay_small_packets() {
        let listener = bind_tcp(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let listener = std::net::TcpListener::from(listener);
        listener.set_nonblocking(false).unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!(listener.accept().unwrap().0.nodelay().unwrap());
    }
}

//! One thread, its connections and their sessions.
//!
//! ```text
//! poll --> read, decode, session, route --> outputs --> write
//!   ^      all input of a turn first            then all output, gathered
//!   |                                             |
//!   `----- mail, deadlines, decisions <-----------'  proposals of the turn, as one
//! ```
//!
//! A session never leaves its reactor, so nothing here is shared but the router, the
//! mailboxes and what is wanted of the cluster.

mod accepting;
mod announcing;
mod authenticating;
mod backlog;
mod banning;
mod clock;
mod coming_back;
mod connecting;
mod deciding;
mod describing;
mod ending;
mod entering;
mod forwarding;
mod handing_over;
mod holding;
mod latecomers;
mod layered;
mod log_noting;
mod log_reading;
mod log_writing;
mod mail;
mod moving;
mod nowhere;
mod packets;
mod pending;
mod publishing;
mod reading;
mod reauthenticating;
mod receiving;
mod refusing;
mod replaying;
mod retaining;
mod sharing;
mod subscribing;
mod unaccepted;
mod unsubscribing;
mod waiting;
mod wills;
mod writing;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

pub(crate) use accepting::ListenerSocket;
use announcing::ResyncItem;
pub(crate) use clock::Clock;
use forwarding::Forwarding;
use handing_over::Outgoing;
use log_reading::LogReader;
pub(crate) use log_reading::{Logged, Stamp};
pub(crate) use log_writing::AppendSlot;
use mio::{Events, Poll, Token};
use nowhere::NullOutbox;
use pending::{PendingSubscribes, PendingUnsubscribe, RepeatedRequests};
use quorate_model::ids::Epoch;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::moment::MonotonicTime;
use quorate_mqtt::session::{Context, Input, Output as SessionOutput};
use replaying::TOPICS_A_TURN;
use sharing::GroupConsumers;
use unaccepted::PendingAcks;
pub(crate) use unsubscribing::Unsubscription;
use wills::DeferredRelease;
pub(crate) use wills::DueWill;

use crate::connection::{
    BacklogBudget, Connection, ConnectionKey, ConnectionOutbox, OutputPool, Phase,
};
use crate::deadlines::Deadlines;
use crate::metrics::LocalCounters;
use crate::neighbours::ACT;
use crate::places::Slab;
use crate::proposals::Continuation;
use crate::routing::{Routed, Router, RouterCache};
use crate::seat::{ReactorNumber, SessionAddr};
use crate::session_table::{SessionKey, SessionTable};
use crate::shared::Shared;
use crate::unfinished::{GUESTS_LIMIT_BYTES, PartialPacketBudget};

pub(crate) const WAKER: Token = Token(usize::MAX);
/// Listeners have the tokens below it, connections those from it on.
const FIRST_CONNECTION: usize = 1 << 16;
const EVENTS: usize = 1024;
/// How often it is looked, before anything is written, whether more has come meanwhile:
/// what comes together goes out together.
const GATHER_ROUNDS: usize = 2;
/// What one connection may be read of in one turn.
const READ_BYTES: usize = 64 * 1024;
/// An output that has grown to this is written before the turn ends.
const HEAVY_OUTPUT_BYTES: usize = 64 * 1024;

pub(crate) struct Reactor {
    number: ReactorNumber,
    poll: Poll,
    shared: Arc<Shared>,
    listeners: Vec<ListenerSocket>,
    connections: Slab<Connection>,
    /// How many connections there ever were.
    tenants: u32,
    /// How many CONNECT packets it has taken.
    entrants: u64,
    /// Which reactor got the last of those that are spread.
    last_sent_to: usize,
    /// What is held of packets that have not come to their end, for those who are not
    /// in yet, and for the others.
    unfinished_guests: PartialPacketBudget,
    unfinished_clients: PartialPacketBudget,
    sessions: SessionTable,
    router_cache: RouterCache,
    deadlines: Deadlines,
    subscribes: PendingSubscribes,
    unsubscribes: Slab<PendingUnsubscribe>,
    repeated_requests: RepeatedRequests,
    outgoing: Outgoing,
    /// What goes to other nodes, and who waits until they have it.
    forwarding: Forwarding,
    unaccepted: PendingAcks,
    log: LogReader,
    groups: GroupConsumers,
    /// Clients that other nodes have taken, lately.
    overtaken: VecDeque<(ClientId, Epoch)>,
    unannounced: Vec<ResyncItem>,
    belated: Vec<DeferredRelease>,
    /// Others may have the clients of this node: nothing is acknowledged.
    is_fenced: bool,
    tally: LocalCounters,
    now: MonotonicTime,
    /// Those that have something to be written.
    dirty: Vec<ConnectionKey>,
    has_heavy_output: bool,
    /// Those whose socket may hold more.
    ready: Vec<ConnectionKey>,
    /// Those that are not read because too much is undecided, or on its way to others.
    held: Vec<ConnectionKey>,
    /// Connections whose queued packets may be able to proceed.
    woken_backlogs: Vec<ConnectionKey>,
    backlog_budget: BacklogBudget,
    /// Something was asked of the cluster since this was last looked at.
    has_asked: Cell<bool>,
    /// Those whose place is on another reactor.
    departing: Vec<(ConnectionKey, ReactorNumber)>,
    /// Those who wait for retained messages, and for time to look for them.
    replaying: VecDeque<(SessionKey, SessionNumber)>,
    /// The same, by the number of the [`Arrivals`](crate::arrivals::Arrivals) that they wait for.
    awaiting: BTreeMap<u64, Vec<(SessionKey, SessionNumber)>>,
    /// How many retained messages may still be looked at in this turn.
    topics_left: usize,
    /// Those that have lost a message because they were too slow.
    overflowed: Vec<(SessionKey, SessionNumber)>,
    scratch: Scratch,
    is_draining: bool,
    /// Since when its clients are sent away.
    drained: MonotonicTime,
}

/// Memory that is used again and again.
#[derive(Default)]
struct Scratch {
    input: Vec<u8>,
    /// What TLS has opened of the input.
    plain: Vec<u8>,
    routed: Routed,
    properties: Vec<u8>,
    outputs: OutputPool,
}

impl Reactor {
    pub(crate) fn new(
        number: ReactorNumber,
        poll: Poll,
        shared: Arc<Shared>,
        listeners: Vec<ListenerSocket>,
    ) -> io::Result<Self> {
        let mut reactor = Self {
            number,
            poll,
            router_cache: Router::new_cache(),
            outgoing: Outgoing::new(shared.mailboxes.len()),
            forwarding: Forwarding::new(),
            unaccepted: PendingAcks::default(),
            log: LogReader::default(),
            groups: GroupConsumers::default(),
            overtaken: VecDeque::new(),
            unannounced: Vec::new(),
            belated: Vec::new(),
            is_fenced: false,
            now: shared.clock.now(),
            sessions: SessionTable::new(shared.config.hash_seed),
            unfinished_guests: PartialPacketBudget::new(
                GUESTS_LIMIT_BYTES,
                Arc::clone(&shared.guest_bytes),
            ),
            unfinished_clients: PartialPacketBudget::new(
                shared.config.max_partial_packet_bytes,
                Arc::clone(&shared.client_bytes),
            ),
            shared,
            listeners,
            connections: Slab::new(),
            tenants: 0,
            entrants: 0,
            last_sent_to: 0,
            deadlines: Deadlines::default(),
            subscribes: PendingSubscribes::new(),
            unsubscribes: Slab::new(),
            repeated_requests: RepeatedRequests::default(),
            tally: LocalCounters::default(),
            dirty: Vec::new(),
            has_heavy_output: false,
            ready: Vec::new(),
            held: Vec::new(),
            woken_backlogs: Vec::new(),
            backlog_budget: BacklogBudget::default(),
            has_asked: Cell::new(false),
            departing: Vec::new(),
            replaying: VecDeque::new(),
            awaiting: BTreeMap::new(),
            topics_left: 0,
            overflowed: Vec::new(),
            scratch: Scratch {
                input: vec![0; READ_BYTES],
                ..Scratch::default()
            },
            is_draining: false,
            drained: MonotonicTime::NEVER,
        };
        reactor.register_listeners()?;
        Ok(reactor)
    }

    pub(crate) fn spawn(self) -> io::Result<JoinHandle<io::Result<()>>> {
        std::thread::Builder::new()
            .name(format!("reactor-{}", self.number.index()))
            .spawn(move || self.run())
    }

    /// Serves until it is drained.
    fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS);
        while !self.is_over() {
            let was_draining = self.is_draining;
            self.turn(&mut events, self.patience())?;
            if self.is_draining && !was_draining {
                self.shared.drained.fetch_add(1, Ordering::SeqCst);
                self.drained = self.now;
            }
        }
        self.shared.metrics.reactors.fetch_sub(1, Ordering::Relaxed);
        Ok(())
    }

    /// Waits that long for something to come, and does all that follows from it.
    pub(crate) fn turn(
        &mut self,
        events: &mut Events,
        patience: Option<Duration>,
    ) -> io::Result<()> {
        self.poll(events, patience)?;
        self.topics_left = TOPICS_A_TURN;
        self.take_events(events);
        for _ in 0..GATHER_ROUNDS {
            self.poll(events, Some(Duration::ZERO))?;
            if events.is_empty() {
                break;
            }
            self.take_events(events);
        }
        self.on_deadlines();
        self.continue_scheduled_replays();
        self.drain_woken_backlogs();
        self.end_overflowed();
        self.note_urgent();
        self.shared.propose();
        self.shared.write_log();
        self.hand_over();
        self.send_gathered();
        self.write_dirty();
        // Connections that were lost meanwhile had something to ask for.
        self.shared.propose();
        self.shared.write_log();
        self.hand_over();
        self.send_gathered();
        self.start_catch_up_reads();
        self.let_depart();
        self.tally.add_to(&self.shared.metrics);
        Ok(())
    }

    fn poll(&mut self, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
        match self.poll.poll(events, timeout) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                events.clear();
                Ok(())
            }
            result => result,
        }
    }

    fn take_events(&mut self, events: &Events) {
        let last = std::mem::replace(&mut self.now, self.shared.clock.now());
        if !self.is_fenced && !self.shared.serves_at(self.now) {
            self.on_fenced(true);
        }
        if last.plus_millis(ACT.as_millis() as u64) <= self.now {
            // Nobody has waited any longer for what is there: clients may be elsewhere by now.
            self.on_mail();
        }
        for event in events {
            self.on_event(event);
        }
        for key in std::mem::take(&mut self.ready) {
            self.read(key);
        }
    }

    fn on_event(&mut self, event: &mio::event::Event) {
        match event.token() {
            WAKER => self.on_mail(),
            Token(listener) if listener < FIRST_CONNECTION => self.accept(listener),
            token => {
                let key = key_of(token);
                let Some(connection) = self.connection(key) else {
                    return;
                };
                connection.is_half_closed |= event.is_read_closed();
                if connection.is_held && (event.is_error() || event.is_write_closed()) {
                    // Nobody reads it, and would see that.
                    return self.on_socket_error(key);
                }
                if event.is_writable() {
                    self.mark_dirty(key);
                }
                if event.is_readable() || event.is_read_closed() || event.is_error() {
                    self.read(key);
                }
            }
        }
    }

    fn ask(&self, command: Command, purpose: Continuation) {
        self.has_asked.set(true);
        self.shared.proposals.add(command, self.number, purpose);
    }

    const fn seat(&self, session: SessionKey) -> SessionAddr {
        SessionAddr {
            reactor: self.number,
            session,
        }
    }

    fn connection(&mut self, key: ConnectionKey) -> Option<&mut Connection> {
        let connection = self.connections.get_mut(key.place)?;
        (connection.key == key).then_some(connection)
    }

    /// Gives the session an input, with the way to its client if it has a connection.
    #[inline]
    fn handle<'a>(&mut self, key: SessionKey, input: Input<'a>) -> SessionOutput<'a> {
        let entry = &mut self.sessions[key];
        let context = Context {
            now: self.now,
            limits: &self.shared.config.limits,
        };
        let connection = entry.connection;
        let Some(connection) = connection.and_then(|key| self.connections.get_mut(key.place))
        else {
            return entry.session.handle(context, input, &mut NullOutbox);
        };
        let mut outbox = ConnectionOutbox {
            version: entry.session.terms().version,
            max_packet_bytes: entry.session.terms().max_packet_bytes,
            output: &mut connection.output,
            pool: &mut self.scratch.outputs,
        };
        let output = entry.session.handle(context, input, &mut outbox);
        if let Some(pending) = &connection.output {
            self.has_heavy_output |= pending.pending() >= HEAVY_OUTPUT_BYTES;
            if !connection.is_dirty {
                connection.is_dirty = true;
                self.dirty.push(connection.key);
            }
        }
        output
    }

    fn mark_dirty(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        if !connection.is_dirty {
            connection.is_dirty = true;
            self.dirty.push(key);
        }
    }
}

const fn token_of(key: ConnectionKey) -> Token {
    Token((key.tenant as usize) << 32 | (key.place as usize + FIRST_CONNECTION))
}

const fn key_of(token: Token) -> ConnectionKey {
    ConnectionKey {
        place: ((token.0 & 0xffff_ffff) - FIRST_CONNECTION) as u32,
        tenant: (token.0 >> 32) as u32,
    }
}

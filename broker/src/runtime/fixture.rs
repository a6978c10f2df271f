//! The lower layers of a reactor without sockets or a cluster, for the components' unit tests.

use std::num::{NonZeroU16, NonZeroU32};
use std::sync::Arc;
use std::time::Duration;

use mio::{Poll, Token, Waker};
use quorate_conf::{ByteSize, HumanDuration, ListenerConfig, MqttConfig};
use quorate_model::ids::{Epoch, Revision, SessionId, Timestamp};
use quorate_model::retained::QoS;
use quorate_model::session::SessionCheckpoint;
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use quorate_mqtt::message::{MessageMeta, MessageRef};
use quorate_mqtt::packet::Connect;
use quorate_mqtt::session::{ConnectParams, Input, Session};
use quorate_mqtt::time::MonotonicTime;
use quorate_mqtt::version::Version;

use super::stepped::open_without_sockets;
use crate::cluster::Peers;
use crate::config::BrokerConfig;
use crate::internode::control_plane::{ControlPlane, ProposalCallback};
use crate::internode::log_driver::{LogCall, LogDriver};
use crate::shared::Shared;
use crate::state::connection::{Connections, Identity};
use crate::state::mailbox::Mailbox;
use crate::state::session::{PersistentSession, Sessions};
use crate::state::turn::Turn;
use crate::util::Clock;
use crate::util::ids::{ReactorNumber, SessionKey};

/// A control plane that has a fixed view or none, treats every revision as visible and panics on a
/// proposal.
struct NoCluster(Option<ClusterView>);

impl ControlPlane for NoCluster {
    fn propose(&self, commands: Vec<Command>, _: ProposalCallback) {
        panic!("unexpected proposal: {commands:?}");
    }

    fn view(&self, inspect: &mut dyn FnMut(&ClusterView)) {
        if let Some(view) = &self.0 {
            inspect(view);
        }
    }

    fn cluster_time(&self) -> Timestamp {
        Timestamp::default()
    }

    fn time_of_day(&self) -> Timestamp {
        Timestamp::default()
    }

    fn watermark(&self) -> Revision {
        Revision::new(u64::MAX)
    }

    fn when_visible(&self, _: Revision, done: Box<dyn FnOnce() + Send>) {
        done();
    }

    fn log_driver(self: Arc<Self>) -> Arc<dyn LogDriver> {
        self
    }
}

impl LogDriver for NoCluster {
    fn submit(&self, _: LogCall) {
        panic!("unexpected request to the message log");
    }
}

/// The shared state of a broker with one reactor and one listener. Each session is limited to one
/// queued message and two subscriptions.
pub(crate) fn shared() -> Shared {
    let listener = quorate_conf::Listener {
        common: ListenerConfig {
            bind: ([127, 0, 0, 1], 0).into(),
            max_connections: NonZeroU32::MIN,
            first_packet_timeout: HumanDuration::new(Duration::from_secs(20)),
            ..ListenerConfig::default()
        },
        ..quorate_conf::Listener::default()
    };
    let mut config = BrokerConfig {
        listeners: vec![listener],
        mqtt: MqttConfig {
            max_queue_messages: 1,
            max_subscriptions: 2,
            max_partial_packet_bytes: ByteSize::new(1 << 20),
            max_sessions: Some(100),
            drain_timeout: HumanDuration::new(Duration::from_secs(5)),
            ..MqttConfig::default()
        },
        hash_seed: 7,
        ..BrokerConfig::default()
    };
    config.broker.threads = NonZeroU16::new(1);
    let waker = Waker::new(Poll::new().unwrap().registry(), Token(0)).unwrap();
    let shared = Shared::new(
        config,
        Arc::new(NoCluster(None)),
        vec![Mailbox::new(waker)],
        Peers::default(),
        Clock::start(),
    );
    open_without_sockets(&shared).unwrap();
    shared
}

pub(crate) fn shared_with_view(view: ClusterView) -> Shared {
    let mut shared = shared();
    shared.control = Arc::new(NoCluster(Some(view)));
    shared
}

pub(crate) struct Fixture {
    pub(crate) shared: Shared,
    pub(crate) turn: Turn,
    pub(crate) sessions: Sessions,
    pub(crate) connections: Connections,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let shared = shared();
        let now = MonotonicTime::from_millis(1);
        Self {
            turn: Turn::new(
                ReactorNumber::new(0),
                now,
                Arc::clone(&shared.proposals),
                shared.config.slices.last_input_work,
            ),
            sessions: Sessions::new(7, &shared.limits.get(), Arc::clone(&shared.tracer)),
            connections: Connections::new(
                Poll::new().unwrap().registry().try_clone().unwrap(),
                &shared.config,
                Arc::clone(&shared.listeners),
                Arc::clone(&shared.occupancy),
                Arc::clone(&shared.contention),
                (&shared.partial_packets, ReactorNumber::new(0)),
                Arc::clone(&shared.metrics),
            ),
            shared,
        }
    }

    /// Adds a session that was claimed at epoch 1 and is open, although it has no connection.
    pub(crate) fn open_session(&mut self, client: &str) -> SessionKey {
        let mut connect = Connect::new(Version::V5, client);
        connect.session_expiry_s = Some(60);
        let limits = &self.shared.limits.get();
        let params = ConnectParams::negotiate(&connect, limits, || panic!("no client ID"));
        let number = self.shared.session_numbers.allocate();
        let now = self.turn.now();
        let session = Session::open(params.unwrap(), number, now);
        self.sessions.insert(session, epoch(1), anonymous())
    }

    /// Like `open_session`, but its client is offline.
    pub(crate) fn session(&mut self, client: &str) -> SessionKey {
        let key = self.open_session(client);
        let now = self.turn.now();
        self.sessions
            .drive(key, Input::Closed, &mut self.connections, now);
        key
    }

    /// Like `session`, but persistent and at the start of a log with one shard.
    pub(crate) fn persistent_session(&mut self, client: &str) -> SessionKey {
        let key = self.session(client);
        let checkpoint = SessionCheckpoint::default();
        let persistent =
            PersistentSession::new(SessionId::new(1), checkpoint, Timestamp::default(), 1);
        self.sessions[key].persistent = Some(Box::new(persistent));
        key
    }

    /// Removes and returns the queued commands.
    pub(crate) fn proposed(&self) -> Vec<Command> {
        let proposals = &self.shared.proposals;
        let mut proposed = Vec::new();
        proposals.submit_ready(|commands, waiters| {
            proposed.extend(commands);
            proposals.complete(&waiters, true);
        });
        proposed
    }
}

pub(crate) fn anonymous() -> Identity {
    Identity::anonymous([127, 0, 0, 1].into(), 0)
}

pub(crate) fn epoch(revision: u64) -> Epoch {
    Epoch::new(Revision::new(revision))
}

/// A message on the topic `t`.
pub(crate) fn message(qos: QoS, payload: &[u8]) -> MessageRef<'_> {
    let meta = MessageMeta {
        qos,
        retain: false,
        expires: MonotonicTime::NEVER,
        publisher: None,
    };
    MessageRef::new(meta, "t", &[], payload)
}

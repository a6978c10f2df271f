//! What other threads have for a reactor.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mio::Waker;
use quorate_model::ids::Epoch;
use quorate_model::message_log::{Assignment, MessageBatch};
use quorate_model::protocol::control::ClientReport;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::Will;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::{Message, SessionNumber};
use quorate_mqtt::moment::MonotonicTime;
use tokio::sync::mpsc;

use crate::banned::Banned;
use crate::connection::{Connection, ConnectionKey, Socket};
use crate::message_log::{LogWaiter, TailBatch};
use crate::neighbours::{PendingAckId, Received, UnackedBatch};
use crate::proposals::ProposalResult;
use crate::routing::Target;

/// With more than that in messages, it is not filled further.
const CROWDED_BYTES: usize = 8 * 1024 * 1024;

#[derive(Debug)]
pub(crate) enum ReactorEvent {
    /// What the cluster decided of what this reactor asked for.
    Decided(Vec<ProposalResult>),
    /// The cluster answered something else than what it was asked.
    Mismatch { commands: usize, replies: usize },
    /// Messages of another reactor's clients.
    Parcels(Vec<Dispatch>),
    /// A client whose place is here.
    Arrived(Box<Connection>),
    /// There is room where there was none: for proposals, or for parcels.
    Room,
    /// Whose password a client has; none for a wrong one.
    PasswordChecked {
        connection: ConnectionKey,
        user: Option<Arc<str>>,
    },
    /// A connection that is the reactor's from now on.
    Newcomer(AcceptedSocket),
    /// What another node has sent.
    Received(Received),
    /// Some other node has what these wait for.
    Accepted(Vec<PendingAckId>),
    /// What a node had not accepted that is gone.
    Orphans(Vec<UnackedBatch>),
    /// What the message log has, or nobody knows whether it has.
    Logged {
        waiters: Vec<LogWaiter>,
        is_written: bool,
    },
    /// It is known where the message log ends.
    LogEnds,
    /// What has come to a shard of the message log for sessions that read along.
    Found(Arc<TailBatch>),
    /// The response to a catch-up read; `None` if the read failed.
    CatchUp {
        shard: u8,
        response: Option<MessageBatch>,
    },
    /// What there is for the members of a group out of a shard. None without an answer, and with none
    /// if the log has nothing for the group.
    Dealt {
        group: TopicFilter,
        shard: u8,
        dealt: Option<Option<Assignment>>,
    },
    /// The group has a member more whose client is there.
    Member(TopicFilter),
    /// There is room again on the way to some node, or it is known why there is none.
    LineLoad,
    /// Another node serves the client, under that epoch.
    Taken {
        client: ClientId,
        epoch: Epoch,
        done: mpsc::Sender<()>,
    },
    /// Nobody has published that will.
    WillDue {
        client: ClientId,
        epoch: Epoch,
        will: Will,
    },
    /// An operator ends the client that is served under that epoch.
    Kicked { client: ClientId, epoch: Epoch },
    /// The client has come to another node, which waits for its session.
    Wanted { client: ClientId, epoch: Epoch },
    /// Another node has left the session of a client that has come here.
    Left(ClientId),
    /// Somebody wants to know how the client is.
    Describe {
        client: ClientId,
        in_full: bool,
        /// With room for it.
        answer: mpsc::Sender<ClientReport>,
    },
    /// Nobody of them may stay.
    Banned(Arc<Banned>),
    /// The cluster has to be told of all clients and routes again.
    Announce(mpsc::Sender<()>),
    /// It may have changed whether this node may serve.
    Tenure,
    /// Those that are connected are told to go elsewhere.
    SendAway,
    /// No more clients; those that are there are told to go.
    Drain,
}

impl ReactorEvent {
    /// Whether it is what the message log has for sessions that the cluster keeps.
    pub(crate) const fn is_for_kept_sessions(&self) -> bool {
        matches!(self, Self::Found(_) | Self::CatchUp { .. })
    }
}

/// A message on its way to another reactor.
#[derive(Debug)]
pub(crate) struct Dispatch {
    pub(crate) message: Arc<Message>,
    pub(crate) to: Recipient,
}

#[derive(Debug)]
pub(crate) enum Recipient {
    /// All sessions there that want it.
    Subscribers,
    /// The member of a group.
    Member {
        target: Target,
        /// The session's, which may be gone.
        number: SessionNumber,
    },
}

#[derive(Debug)]
pub(crate) struct AcceptedSocket {
    /// The place of its listener among the configured ones.
    pub(crate) listener: usize,
    pub(crate) socket: Socket,
    pub(crate) peer: SocketAddr,
    /// When its CONNECT has to have come.
    pub(crate) until: MonotonicTime,
}

/// Bounded by what its senders may have under way.
#[derive(Debug)]
pub(crate) struct Mailbox {
    contents: Mutex<Contents>,
    waker: Waker,
}

#[derive(Debug, Default)]
struct Contents {
    mail: VecDeque<ReactorEvent>,
    parcel_bytes: usize,
}

/// What was in a mailbox.
pub(crate) struct MailboxBatch {
    pub(crate) mail: VecDeque<ReactorEvent>,
    /// Whether senders wait until there is room.
    pub(crate) was_crowded: bool,
}

impl Mailbox {
    pub(crate) fn new(waker: Waker) -> Self {
        Self {
            contents: Mutex::default(),
            waker,
        }
    }

    pub(crate) fn put(&self, mail: ReactorEvent) {
        self.put_weighing(mail, 0);
    }

    /// Says whether the sender has to wait until there is room again.
    pub(crate) fn put_parcels(&self, parcels: Vec<Dispatch>, bytes: usize) -> bool {
        self.put_weighing(ReactorEvent::Parcels(parcels), bytes)
    }

    /// Wakes the reactor only if the mailbox was empty: whoever fills it further knows
    /// that somebody has.
    pub(crate) fn put_weighing(&self, mail: ReactorEvent, bytes: usize) -> bool {
        let (was_empty, is_crowded) = {
            let mut contents = self.lock();
            contents.mail.push_back(mail);
            contents.parcel_bytes += bytes;
            (contents.mail.len() == 1, contents.is_crowded())
        };
        if was_empty && let Err(error) = self.waker.wake() {
            // Without it the reactor would never hear of its mail.
            panic!("a reactor cannot be woken: {error}");
        }
        is_crowded
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().mail.is_empty()
    }

    /// Whether those who would put parcels into it wait.
    pub(crate) fn is_crowded(&self) -> bool {
        self.lock().is_crowded()
    }

    pub(crate) fn take(&self) -> MailboxBatch {
        let contents = std::mem::take(&mut *self.lock());
        MailboxBatch {
            was_crowded: contents.is_crowded(),
            mail: contents.mail,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        // Nothing panics while it is held.
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Contents {
    const fn is_crowded(&self) -> bool {
        self.parcel_bytes >= CROWDED_BYTES
    }
}

#[cfg(test)]
mod tests {
    use mio::{Poll, Token};
    use quorate_model::retained::QoS;
    use quorate_mqtt::message::MessageMeta;
    use quorate_mqtt::moment::MonotonicTime;

    use super::*;

    fn parcels() -> Vec<Dispatch> {
        let traits = MessageMeta {
            qos: QoS::AtMostOnce,
            retain: false,
            expires: MonotonicTime::NEVER,
            publisher: None,
        };
        vec![Dispatch {
            message: Arc::new(Message::new(traits, "t", &[], b"")),
            to: Recipient::Subscribers,
        }]
    }

    #[test]
    fn who_fills_it_learns_that_it_is_full_and_is_to_be_told_when_it_is_not() {
        let poll = Poll::new().unwrap();
        let mailbox = Mailbox::new(Waker::new(poll.registry(), Token(0)).unwrap());
        assert!(!mailbox.put_parcels(parcels(), CROWDED_BYTES - 1));
        assert!(mailbox.put_parcels(parcels(), 1));
        mailbox.put(ReactorEvent::Room);
        let taken = mailbox.take();
        assert!(taken.was_crowded);
        assert_eq!(taken.mail.len(), 3);
        assert!(!mailbox.put_parcels(parcels(), 1));
        assert!(!mailbox.take().was_crowded);
        assert!(mailbox.take().mail.is_empty());
    }
}

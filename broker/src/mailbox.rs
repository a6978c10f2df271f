//! The queue through which other threads send events to a reactor (a broker thread running an event
//! loop).
//!
//! A push never blocks or fails. Instead, the mailbox reports when it is congested, and senders of
//! messages pause until the reactor has drained it.
//!
//! In the events, an `epoch` identifies one node's period of owning a client ID. "The log" is the
//! replicated message log from which persistent sessions read; it is divided into *shards*. A
//! *group* is a shared subscription, and its *members* are the subscribed sessions.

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
use quorate_mqtt::time::MonotonicTime;
use tokio::sync::mpsc;

use crate::ban_set::BanSet;
use crate::connection::{Connection, ConnectionKey, Socket};
use crate::message_log::{LogWaiter, TailBatch};
use crate::peers::{PendingAckId, ReceivedBatch, UnackedBatch};
use crate::proposals::ProposalResult;
use crate::routing::Target;

/// A mailbox is congested once it holds this many bytes of messages.
const CONGESTION_BYTES: usize = 8 * 1024 * 1024;

#[derive(Debug)]
pub(crate) enum ReactorEvent {
    /// The outcomes of the commands (changes to the cluster state) that this reactor proposed.
    ProposalResults(Vec<ProposalResult>),
    /// The cluster did not return exactly one reply per proposed command. The reactor panics.
    ReplyCountMismatch { commands: usize, replies: usize },
    /// Messages from another reactor, for sessions on this one.
    Dispatches(Vec<Dispatch>),
    /// A connection moved here because its client ID hashes to this reactor.
    MigratedConnection(Box<Connection>),
    /// The queue of commands to propose, or a reactor's mailbox, is no longer congested, so paused
    /// reads can resume.
    CapacityAvailable,
    /// The result of a password check. `user` is `None` if the password was wrong.
    PasswordChecked {
        connection: ConnectionKey,
        user: Option<Arc<str>>,
    },
    /// A newly accepted socket for this reactor to serve.
    NewSocket(AcceptedSocket),
    /// A batch of messages forwarded by another node.
    PeerBatch(ReceivedBatch),
    /// Another node has acknowledged forwarded batches. The IDs identify the publishes that were
    /// waiting for that acknowledgement.
    PeerAcked(Vec<PendingAckId>),
    /// Batches that this reactor forwarded to a node that went down before acknowledging them.
    /// Their group messages are passed to other members.
    UnackedBatches(Vec<UnackedBatch>),
    /// A write to the message log has finished. If `is_written` is false, its outcome is unknown.
    LogWriteDone {
        /// The PUBLISH and PUBREL packets whose acknowledgements were waiting for the write.
        waiters: Vec<LogWaiter>,
        is_written: bool,
    },
    /// The end offset of a log shard has been fetched. A new persistent session starts reading
    /// there, so the CONNECTs that waited for the offset can proceed.
    LogEndKnown,
    /// New messages from a log shard, for the sessions that are up to date with it.
    TailBatch(Arc<TailBatch>),
    /// The response to a log read for sessions that lag behind; `None` if the read failed.
    CatchUp {
        shard: u8,
        response: Option<MessageBatch>,
    },
    /// The response to a fetch from a log shard for a shared subscription: `None` if the fetch
    /// failed, `Some(None)` if the log stores nothing for the subscription.
    GroupAssignment {
        group: TopicFilter,
        shard: u8,
        response: Option<Option<Assignment>>,
    },
    /// A member of this shared subscription has subscribed or reconnected.
    GroupMemberJoined(TopicFilter),
    /// Congestion has changed on a link to another node or in the queue of writes to a log shard,
    /// so paused publishers may be able to resume.
    BackpressureChanged,
    /// Another node has taken over the client ID at `epoch`. Dropping `done` signals that the event
    /// has been handled.
    TakenOver {
        client: ClientId,
        epoch: Epoch,
        done: mpsc::Sender<()>,
    },
    /// A client's will is due, and no node has published it yet.
    WillDue {
        client: ClientId,
        epoch: Epoch,
        will: Will,
    },
    /// Disconnect the client that is served under `epoch`, because an operator has asked for it or
    /// the session has expired.
    Kicked { client: ClientId, epoch: Epoch },
    /// The client has connected to another node, which waits for this node to save the state of the
    /// persistent session and give it up.
    HandoverRequested { client: ClientId, epoch: Epoch },
    /// The previous node has given up the session of a client that is connecting here.
    HandoverDone(ClientId),
    /// An admin request for the state of a client.
    Describe {
        client: ClientId,
        /// Whether to include the client's topic filters.
        detailed: bool,
        /// Has capacity for the report, so sending never blocks.
        reply: mpsc::Sender<ClientReport>,
    },
    /// New bans: disconnect the clients that match.
    Banned(Arc<BanSet>),
    /// Register all of this reactor's clients and their topic filters with the cluster again, for
    /// example after the node has rejoined. The sender is dropped when that is done.
    Resync(mpsc::Sender<()>),
    /// This node's lease (its time-limited permission to serve clients) may have expired or been
    /// renewed.
    LeaseChanged,
    /// Disconnect all clients and tell them to use another server.
    RedirectClients,
    /// Shut down: accept no new clients and disconnect the existing ones.
    Drain,
}

impl ReactorEvent {
    /// Returns whether the event carries messages from the log for persistent sessions.
    pub(crate) const fn is_for_persistent_sessions(&self) -> bool {
        matches!(self, Self::TailBatch(_) | Self::CatchUp { .. })
    }
}

/// A message handed from one reactor to another for delivery.
#[derive(Debug)]
pub(crate) struct Dispatch {
    pub(crate) message: Arc<Message>,
    pub(crate) recipient: Recipient,
}

#[derive(Debug)]
pub(crate) enum Recipient {
    /// All matching non-shared subscribers on the receiving reactor.
    Subscribers,
    /// The chosen member of a shared subscription.
    GroupMember {
        /// The member's session and the options with which to deliver the message.
        target: Target,
        /// Identifies the session that was chosen, so that the receiving reactor can detect whether
        /// it has since been removed or replaced.
        session_number: SessionNumber,
    },
}

#[derive(Debug)]
pub(crate) struct AcceptedSocket {
    /// The listener's index in the configuration.
    pub(crate) listener_index: usize,
    pub(crate) socket: Socket,
    pub(crate) peer: SocketAddr,
    /// When to close the socket if CONNECT has not completed.
    pub(crate) connect_deadline: MonotonicTime,
}

/// A reactor's event queue. It is bounded only by what its senders may have in flight.
#[derive(Debug)]
pub(crate) struct Mailbox {
    contents: Mutex<Contents>,
    waker: Waker,
}

#[derive(Debug, Default)]
struct Contents {
    events: VecDeque<ReactorEvent>,
    /// The total size of the messages in `events`.
    message_bytes: usize,
}

/// The events drained from a mailbox.
pub(crate) struct MailboxBatch {
    pub(crate) events: VecDeque<ReactorEvent>,
    /// If set, senders may have paused and must be notified that there is capacity again.
    pub(crate) was_congested: bool,
}

impl Mailbox {
    pub(crate) fn new(waker: Waker) -> Self {
        Self {
            contents: Mutex::default(),
            waker,
        }
    }

    pub(crate) fn push(&self, event: ReactorEvent) {
        self.push_with_size(event, 0);
    }

    /// Queues messages totalling `bytes`. Returns whether the mailbox is now congested.
    pub(crate) fn push_dispatches(&self, dispatches: Vec<Dispatch>, bytes: usize) -> bool {
        self.push_with_size(ReactorEvent::Dispatches(dispatches), bytes)
    }

    /// Queues an event that counts `bytes` towards congestion, and returns whether the mailbox is
    /// now congested. Wakes the reactor only if the mailbox was empty; otherwise an earlier sender
    /// already has.
    pub(crate) fn push_with_size(&self, event: ReactorEvent, bytes: usize) -> bool {
        let (was_empty, is_congested) = {
            let mut contents = self.lock();
            contents.events.push_back(event);
            contents.message_bytes += bytes;
            (contents.events.len() == 1, contents.is_congested())
        };
        if was_empty && let Err(error) = self.waker.wake() {
            // Fatal: the reactor would never see its events.
            panic!("failed to wake reactor: {error}");
        }
        is_congested
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().events.is_empty()
    }

    /// Returns whether senders of messages should pause.
    pub(crate) fn is_congested(&self) -> bool {
        self.lock().is_congested()
    }

    /// Removes and returns all queued events.
    pub(crate) fn take(&self) -> MailboxBatch {
        let contents = std::mem::take(&mut *self.lock());
        MailboxBatch {
            was_congested: contents.is_congested(),
            events: contents.events,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        // No code panics while holding the lock, so poisoning can be ignored.
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Contents {
    const fn is_congested(&self) -> bool {
        self.message_bytes >= CONGESTION_BYTES
    }
}

#[cfg(test)]
mod tests {
    use mio::{Poll, Token};
    use quorate_model::retained::QoS;
    use quorate_mqtt::message::MessageMeta;
    use quorate_mqtt::time::MonotonicTime;

    use super::*;

    fn dispatches() -> Vec<Dispatch> {
        let meta = MessageMeta {
            qos: QoS::AtMostOnce,
            retain: false,
            expires: MonotonicTime::NEVER,
            publisher: None,
        };
        vec![Dispatch {
            message: Arc::new(Message::new(meta, "t", &[], b"")),
            recipient: Recipient::Subscribers,
        }]
    }

    #[test]
    fn congestion_is_reported_to_sender_and_receiver() {
        let poll = Poll::new().unwrap();
        let mailbox = Mailbox::new(Waker::new(poll.registry(), Token(0)).unwrap());
        assert!(!mailbox.push_dispatches(dispatches(), CONGESTION_BYTES - 1));
        assert!(mailbox.push_dispatches(dispatches(), 1));
        mailbox.push(ReactorEvent::CapacityAvailable);
        let batch = mailbox.take();
        assert!(batch.was_congested);
        assert_eq!(batch.events.len(), 3);
        assert!(!mailbox.push_dispatches(dispatches(), 1));
        assert!(!mailbox.take().was_congested);
        assert!(mailbox.take().events.is_empty());
    }
}

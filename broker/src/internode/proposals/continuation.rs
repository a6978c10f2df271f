//! What a reactor remembers about a proposed command in order to act on its reply.

use std::sync::Arc;

use quorate_model::access::WillAuthor;
use quorate_model::ids::{Epoch, NodeId, Revision};
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::{Will as StoredWill, WillId, WillKind};
use quorate_model::stable_hash::ClientHash;
use quorate_model::state::reply::Reply;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::message::Message;
use quorate_mqtt::session::{AckToken, Will};
use quorate_mqtt::time::MonotonicTime;
use tokio::sync::mpsc;

use crate::internode::message_log::IdWaiter;
use crate::util::PreciseTime;
use crate::util::ids::{ConnectionKey, PendingAckId, ReactorNumber, SessionHandle};

/// Held by each unfinished step of a resync. Nothing is sent on the channel: the task that
/// requested the resync waits for it to close, which happens when all clones are dropped.
pub(crate) type ResyncGuard = mpsc::Sender<()>;

/// What the proposing reactor does with the reply to a command.
#[derive(Debug)]
pub(crate) enum Continuation {
    Nothing,
    /// A connecting client claims ownership of its client ID.
    Claim {
        connection: ConnectionKey,
        client: ClientId,
    },
    /// The client ID of an existing local session is claimed again: during a resync, or because the
    /// claim of a failed connection attempt with the same ID has replaced the session's claim.
    Reclaim(Reclaim),
    /// A will that is due is taken. Only the node whose command succeeds may publish it, so that it
    /// is not published twice.
    Will(Box<DueWill>),
    /// A will that was published or cancelled is removed from the cluster state.
    WillRemoval(WillId),
    /// The route of an existing or restored subscription, which is retried until it commits.
    ResyncRoute {
        filter: TopicFilter,
        /// `None` if no resync waits for the route.
        guard: Option<ResyncGuard>,
    },
    /// The route for one filter of a pending SUBSCRIBE.
    Route(FilterSlot),
    /// One filter of a pending SUBSCRIBE from a persistent session.
    Subscription(FilterSlot),
    /// The barrier that the pending SUBSCRIBEs in these slots wait for.
    Barrier(Vec<u32>),
    /// A persistent session removes a subscription.
    Unsubscription(Box<Unsubscription>),
    /// A persistent session commits a *checkpoint*, from which another node can resume it: its
    /// position in each shard of the message log, and its unfinished QoS 2 exchanges.
    Checkpoint {
        session: SessionHandle,
        /// Identifies this checkpoint among the session's. Packets to the client may wait for it.
        checkpoint_seq: u32,
    },
    /// The cursor that this reactor's caught-up sessions share is being committed.
    ReactorCursor,
    /// The barrier that a report waits for.
    CommitQuery(CommitQuery),
    /// The packet ID of a retained QoS 2 message is released.
    RetainedIdRelease(IdWaiter),
    /// A retained message is set or cleared.
    Retain {
        /// Present if the message also goes to the message log. Identifies that append, which is
        /// held back until this command has completed.
        append_slots: Vec<AppendSlot>,
        /// Present if the publisher waits for an acknowledgement.
        publisher: Option<Publisher>,
        /// Present if the message has no session to acknowledge it to, such as a will.
        detached_ack: Option<PendingAckId>,
        /// `None` if there are no other nodes.
        forwarded_to: Option<Box<ForwardedTo>>,
    },
}

impl Continuation {
    /// The session whose PUBACK or PUBREC waits for the command.
    pub(super) fn waiting_publisher(&self) -> Option<SessionHandle> {
        match self {
            Self::Retain { publisher, .. } => publisher.map(|publisher| publisher.session),
            _ => None,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Reclaim {
    pub(crate) session: SessionHandle,
    pub(crate) client: ClientId,
    /// The session's epoch before this claim.
    pub(crate) epoch: Epoch,
    /// Whether this node had stored a will for the client in the cluster before this claim. If that
    /// will turns out to be gone, the cluster has published it.
    pub(crate) had_stored_will: bool,
    /// Whether the cluster had dropped this node's previous claim. The routes were then dropped
    /// too, so the client may have missed messages, or been taken over unnoticed.
    pub(crate) was_lost: bool,
    /// `None` if no resync waits for this claim.
    pub(crate) guard: Option<ResyncGuard>,
}

/// A will that is due, identified as in the cluster state.
#[derive(Debug)]
pub(crate) struct DueWill {
    /// Epoch of the claim that stored the will.
    pub(crate) epoch: Epoch,
    pub(crate) will: ClientWill,
}

impl DueWill {
    pub(crate) fn from_stored(id: WillId, will: &StoredWill, now: MonotonicTime) -> Self {
        // The hash keeps a will with its client's other messages.
        let publisher = if id.kind == WillKind::Client {
            ClientHash::from_client(&id.client)
        } else {
            ClientHash::of_events(id.client.as_str())
        };
        Self {
            epoch: id.epoch,
            will: ClientWill {
                client: id.client,
                kind: id.kind,
                author: will.author.clone(),
                is_persistent: will.is_persistent,
                message: Arc::new(Will::message_from_stored(will, now, Some(publisher))),
            },
        }
    }

    pub(crate) fn id(&self) -> WillId {
        WillId {
            client: self.will.client.clone(),
            kind: self.will.kind,
            epoch: self.epoch,
        }
    }
}

/// A will with what is needed to authorise it.
#[derive(Debug)]
pub(crate) struct ClientWill {
    pub(crate) client: ClientId,
    pub(crate) kind: WillKind,
    pub(crate) author: Option<Box<WillAuthor>>,
    /// Whether the client's session was persistent.
    pub(crate) is_persistent: bool,
    pub(crate) message: Arc<Message>,
}

impl ClientWill {
    /// The client on whose behalf the message is published. An event has none.
    pub(crate) const fn publisher(&self) -> Option<&ClientId> {
        match self.kind {
            WillKind::Client => Some(&self.client),
            WillKind::ConnectedEvent | WillKind::DisconnectedEvent => None,
        }
    }
}

/// Locates one filter among the reactor's pending SUBSCRIBEs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FilterSlot {
    pub(crate) subscribe: u32,
    pub(crate) filter: usize,
}

/// A subscription that was removed locally and must still be removed from the cluster state, or it
/// would reappear when the session moves to another node.
#[derive(Debug)]
pub(crate) struct Unsubscription {
    pub(crate) session: SessionHandle,
    pub(crate) filter: TopicFilter,
    /// The pending UNSUBSCRIBE that waits for the removal, if any.
    pub(crate) unsubscribe_slot: Option<u32>,
}

/// Identifies a queued append to the message log that waits for its retain command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppendSlot {
    pub(crate) shard: u8,
    pub(crate) sequence: u64,
}

/// A node that proposes retain commands, as seen from this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Writer {
    Local,
    Peer(NodeId),
}

/// Asks for a revision by which this node's retain commands so far have committed or failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommitQuery {
    pub(crate) asker: Writer,
    /// A report in the lane of the query reaches the reactor that has asked.
    pub(crate) lane: ReactorNumber,
    pub(crate) id: u64,
}

/// The nodes to which a message was forwarded before it was committed as retained. After the
/// commit, the message is also forwarded to any nodes that have subscribed in the meantime.
#[derive(Debug)]
pub(crate) struct ForwardedTo {
    pub(crate) topic: TopicName,
    /// Used after the commit to check that no other message has replaced this one. `None` if the
    /// message clears the topic's retained message.
    pub(crate) payload_hash: Option<u64>,
    /// The QoS of the publish, which the view does not keep for a deletion. At QoS 1 and 2,
    /// persistent sessions read the message from the log, so their nodes need no late copy.
    pub(crate) qos: QoS,
    pub(crate) nodes: Box<[NodeId]>,
}

/// A publishing session that waits for its PUBACK or PUBREC.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Publisher {
    pub(crate) session: SessionHandle,
    pub(crate) ack_token: AckToken,
    /// Whether the message matched any subscriber.
    pub(crate) is_matched: bool,
    /// Present if other nodes must also acknowledge the message.
    pub(crate) pending_ack: Option<PendingAckId>,
    pub(crate) received_at: PreciseTime,
}

/// The outcome of one proposed command.
#[derive(Debug)]
pub(crate) struct ProposalResult {
    pub(crate) continuation: Continuation,
    /// `None` if the outcome is unknown.
    pub(crate) reply: Option<Reply>,
    /// The index of the Raft entry that contains the command.
    pub(crate) revision: Revision,
}

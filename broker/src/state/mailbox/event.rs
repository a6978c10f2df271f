//! The events that other threads send to a reactor.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use quorate_auth::{Rights, Verdict};
use quorate_listener::Socket;
use quorate_model::access::WillAuthor;
use quorate_model::ids::{ObjectId, Offset, Revision, TenantId};
use quorate_model::message_log::objects::{ObjectResponse, StreamBatch};
use quorate_model::message_log::{Assignment, CatchUpBatch, MessageId, ReadDepth};
use quorate_model::object::{ObjectShard, StreamStart};
use quorate_model::session::client_id::ClientId;

use quorate_model::state::notice::Notice;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::{Attribution, Message, SessionNumber};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::GroupNumber;
use quorate_mqtt::time::MonotonicTime;
use tokio::sync::oneshot;

use crate::internode::message_log::{LogWaiter, TailBatch};
use crate::internode::peers::{ReceivedBatch, UnackedBatch};
use crate::internode::proposals::FilterSlot;
use crate::internode::proposals::{ProposalResult, ResyncGuard, Writer};
use crate::state::connection::{Connection, Connections, Pool};
use crate::state::session::{Sessions, Target};
use crate::util::Requester;
use crate::util::ids::{ConnectionKey, LeasePeriod, PendingAckId};

#[derive(Debug)]
pub(crate) enum ReactorEvent {
    /// The outcomes of the commands that this reactor proposed.
    ProposalResults(Vec<ProposalResult>),
    /// The cluster did not return exactly one reply per proposed command. The reactor panics.
    ReplyCountMismatch { commands: usize, replies: usize },
    /// The visibility watermark has reached this revision, or the wait for it has timed out.
    VisibilityWaitEnded(Revision),
    /// Messages from another reactor, for sessions on this one.
    Dispatches(Vec<Dispatch>),
    /// A connection moved here because its client ID hashes to this reactor.
    MigratedConnection(Box<Connection>),
    /// The queue of commands to propose, or a reactor's mailbox, is no longer congested, so paused
    /// reads can resume.
    CapacityAvailable,
    /// The result of a login that was checked on another thread.
    LoginChecked {
        connection: ConnectionKey,
        verdict: Verdict,
    },
    /// The rows in PostgreSQL that have admitted this connection's client have changed.
    CredentialsChanged(ConnectionKey, Rights),
    /// A newly accepted socket for this reactor to serve.
    NewSocket(AcceptedSocket),
    /// A batch of messages forwarded by another node. Posted by `receive_loop` in
    /// `cluster/peers/driver.rs`.
    PeerBatch(ReceivedBatch),
    /// Another node has acknowledged forwarded batches. The IDs identify the publishes that were
    /// waiting for that acknowledgement. Posted by the same loop, through `notify_reactors`.
    PeerAcked(Vec<PendingAckId>),
    /// Batches that this reactor forwarded to a node that went down before acknowledging them.
    /// Their group messages are passed to other members.
    UnackedBatches(Vec<UnackedBatch>),
    /// Messages that a peer had acknowledged to their publishers will never be delivered on this
    /// node, so subscribers without a persistent session must be disconnected.
    MessagesLost,
    /// The cluster has dropped this node's routes and claims, so subscribers without a persistent
    /// session must get no further message. The resync disconnects them, and knows the reason.
    RoutesLost,
    /// A write to the message log has finished.
    LogWriteDone {
        shard: u8,
        /// The PUBLISH and PUBREL packets whose acknowledgements were waiting for the write.
        waiters: Vec<LogWaiter>,
        /// The offset after the written messages. `None` if the outcome is unknown.
        end: Option<Offset>,
    },
    /// The end offset of a log shard has been fetched. A new persistent session starts reading
    /// there, so the CONNECTs that waited for the offset can proceed.
    LogEndKnown,
    /// New messages from a log shard, for the sessions that are up to date with it.
    TailBatch(Arc<TailBatch>),
    /// A tail batch of which an earlier turn has delivered this many messages.
    TailRemainder(Arc<TailBatch>, usize),
    /// All reactors have delivered a tail batch that one of them has waited for.
    TailDelivered,
    /// The response to a log read for sessions that lag behind; `None` if the read failed.
    CatchUp {
        depth: ReadDepth,
        shard: u8,
        response: Option<Box<CatchUpBatch>>,
    },
    /// A shard's response to this reactor's poll for messages of its logged groups, or to its
    /// report of their acks and returned messages.
    GroupResponse(Box<GroupResponse>),
    /// Group members have acked or returned messages that this reactor fetched from the shard.
    GroupOutcomes { shard: u8 },
    /// The local members of this group have changed, or it may have become logged.
    GroupChanged(TopicFilter),
    /// No member of this group had room for a QoS 1 message, so all of them must be disconnected.
    GroupOverflowed(GroupNumber),
    /// Congestion has changed on a link to another node or in the queue of writes to a log shard,
    /// so paused publishers may be able to resume.
    BackpressureChanged,
    /// An event from the cluster about one client.
    Notice(Notice),
    /// A node may have failed, so CONNECTs that wait for it to hand over a client can proceed.
    MembersChanged,
    /// A query of the admin API.
    Inspect(Inspection),
    /// A message from the admin API.
    Publish(PublishRequest),
    /// Changed statistics under `$SYS/broker/`, for this node's subscribers only.
    Statistics(Vec<Arc<Message>>),
    /// Users, rules, bans or certificate revocation lists have changed.
    AccessChanged,
    /// The same for one tenant other than the default one.
    TenantAccessChanged(TenantId),
    /// A stream or queue, or its status, has changed.
    CatalogChanged,
    /// The response to a read of streams, or what an earlier turn has left of it.
    StreamBatch(StreamReadId, Box<StreamBatch>),
    /// The response is `None` if the request has failed.
    SeekDone(Box<(Seek, Option<ObjectResponse>)>),
    /// Register all of this reactor's clients and their topic filters with the cluster again, for
    /// example after the node has rejoined. The guard is dropped when that is done.
    Resync(ResyncGuard),
    /// This node's lease may have expired or been renewed.
    LeaseChanged(LeasePeriod),
    /// The monitor checks that the reactor is running, and the memory pressure may have changed.
    Probe,
    /// Disconnect all clients and tell them to use another server.
    RedirectClients,
    /// The same for up to `count` clients. The reply is their number.
    RedirectSome {
        count: usize,
        reply: oneshot::Sender<usize>,
    },
    /// An operator disconnects the client. The reply is whether it was connected.
    Kick {
        client: ClientId,
        reply: oneshot::Sender<bool>,
    },
    /// Store the client's `connected` event in this sink alone. The reply is whether there was one.
    RepeatConnected {
        client: ClientId,
        sink: ObjectId,
        reply: PublishReply,
    },
    /// New connections lack room in the pool: close some that are sheddable.
    ShedConnections(Pool),
    /// Close this connection, whose room in the pool has gone to a smaller principal.
    Displace(ConnectionKey, Pool),
    /// Close the connections that another reactor has evicted from a budget for partial packets.
    PartialPacketsEvicted,
    /// `Shared::limits` has changed.
    LimitsChanged,
    /// Shut down: accept no new clients and disconnect the existing ones.
    Drain,
}

impl ReactorEvent {
    /// Returns whether the event carries messages from the log for persistent sessions.
    pub(crate) const fn is_for_persistent_sessions(&self) -> bool {
        matches!(
            self,
            Self::TailBatch(_)
                | Self::TailRemainder(..)
                | Self::CatchUp { .. }
                | Self::StreamBatch(..)
        )
    }
}

/// What a read of streams is for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StreamReadId {
    /// The reader with this number.
    Reader(u64),
    /// All tails of the reactor. These reads are numbered too.
    Tails(ObjectShard, u64),
}

/// The search for the position at which a subscription starts to read a stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seek {
    pub(crate) slot: FilterSlot,
    pub(crate) requester: Requester,
    pub(crate) stream: ObjectId,
    pub(crate) start: StreamStart,
}

#[derive(Debug)]
pub(crate) struct GroupResponse {
    pub(crate) shard: u8,
    /// The fetch session of the request.
    pub(crate) session: u64,
    pub(crate) is_poll: bool,
    /// `None` if the request failed.
    pub(crate) assignments: Option<Vec<Assignment>>,
}

type Inspect = dyn FnOnce(&Sessions, &Connections) + Send;

/// A function that reads a reactor's tables.
pub(crate) struct Inspection(pub(crate) Box<Inspect>);

impl fmt::Debug for Inspection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Inspection")
    }
}

/// Receives whether the message had subscribers, or why it was refused.
pub(crate) type PublishReply = oneshot::Sender<Result<bool, ReasonCode>>;

#[derive(Debug)]
pub(crate) struct PublishRequest {
    pub(crate) message: Arc<Message>,
    pub(crate) reply: PublishReply,
    /// `None` for a request of the admin API.
    pub(crate) source: Option<Arc<SourceBatch>>,
    /// Set for a republished message.
    pub(crate) attribution: Option<Box<Attribution>>,
}

/// What the requests for consecutive messages of a source have in common.
#[derive(Debug)]
pub(crate) struct SourceBatch {
    pub(crate) client: ClientId,
    pub(crate) author: WillAuthor,
    /// One has been refused. The later ones are refused too, so that they do not overtake it.
    pub(crate) is_refused: AtomicBool,
}

/// A message handed from one reactor to another for delivery.
#[derive(Debug)]
pub(crate) struct Dispatch {
    pub(crate) message: Arc<Message>,
    pub(crate) recipient: Recipient,
}

/// How a message comes to a subscriber. The order of retained messages depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Path {
    /// As it is published, from the reactor `lane` of its publisher's node.
    Live { writer: Writer, lane: u8 },
    /// From the log, to a logged subscription. Its node appended it at this revision of the view.
    Logged(MessageId, Revision),
    /// Likewise, but to a live subscription.
    Addressed(Revision),
    /// To a new subscription, from the view, where it has this revision.
    Replay(Revision),
}

#[derive(Debug)]
pub(crate) enum Recipient {
    /// All matching non-shared subscribers on the receiving reactor.
    Subscribers(Path),
    /// The chosen member of a shared subscription.
    GroupMember {
        target: Target,
        /// Identifies the session that was chosen, so that the receiving reactor can detect whether
        /// it has since been removed or replaced.
        session_number: SessionNumber,
    },
}

#[derive(Debug)]
pub(crate) struct AcceptedSocket {
    /// The listener's index in `Listeners`.
    pub(crate) listener_index: usize,
    pub(crate) socket: Socket,
    pub(crate) peer: SocketAddr,
    /// When to close the socket if CONNECT has not completed.
    pub(crate) connect_deadline: MonotonicTime,
}

//! Calls from a component to a higher layer.

use std::sync::Arc;

use quorate_model::ids::ObjectId;
use quorate_model::message_log::objects::StreamPosition;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::WillId;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::Message;
use quorate_mqtt::session::Redispatch;

use crate::internode::proposals::{Continuation, DueWill};
use crate::util::ids::{ConnectionKey, PendingAckId, SessionHandle};

/// Work that a component cannot do itself, because it belongs to a higher layer.
///
/// The reactor runs effects before it handles the next packet, timer, event or proposal result. It
/// runs them in order, and the effects of one effect before the next, as nested calls would.
///
/// A session that has asked to be closed refuses messages until its `Close` has run, and closing
/// another session can send it some. One handler call therefore closes at most one session, and a
/// loop that may close several belongs in the reactor.
#[derive(Debug)]
pub(crate) enum Effect {
    /// Send the connection's remaining output, close it and detach its session.
    Close(ConnectionKey),
    /// Like `Close`, for a client that is not at fault: a DISCONNECT in the input that has not been
    /// handled still cancels its will.
    Interrupt(ConnectionKey),
    /// The socket has no more input: close the connection without sending anything more.
    Abort(ConnectionKey),
    /// The connection's client is authenticated, so claim its client ID.
    Claim(ConnectionKey),
    /// The session's queue has room again for messages from the log.
    ResumeLogReads(SessionHandle),
    /// Read the session's withheld messages again, if it has finished its others.
    ReleaseWithheld(SessionHandle),
    /// Checkpoint the persistent session at the end of the turn.
    Checkpoint(SessionHandle),
    /// Includes a session that has just gone offline in the next periodic checkpoint, and queues it
    /// for unloading.
    WentOffline(SessionHandle),
    /// Unloads an offline session ahead of its turn, because it is accumulating a backlog.
    OfflineBacklog(SessionHandle),
    /// An append queue is no longer full.
    ResumePublishers,
    /// A session has become due for the next periodic checkpoint, for which no timer is set.
    SetCheckpointTimer,
    /// Pass the messages that a departing group member had not acknowledged to other members.
    Redispatch(Vec<Redispatch>),
    /// Publish a will that this node has taken, unless it is already being published or removed.
    PublishWill(DueWill),
    /// The connection is about to be closed, which must cost the jobs that it holds no attempt.
    ExcuseJobs(SessionHandle),
    /// Stop serving the streams and queues of a connection that has closed.
    ReviewObjects(SessionHandle),
    /// Start or stop serving one subscription to a stream or queue.
    ReviewObject(Box<ObjectChange>),
    /// Publish a client event.
    PublishEvent(Arc<Message>),
    /// The will's removal has been proposed, so it must not be published from now on.
    WillSettled(WillId),
    /// The will may not have reached every destination. Publish it again when it is next offered.
    WillFailed(WillId),
    /// This node holds no more wills of the client, so resume the takeovers that waited for that.
    ResumeTakeovers(ClientId),
    /// The session's permissions have changed: check its subscriptions and its queue.
    ReviewSubscriptions(SessionHandle),
    /// A client has logged in whose handshake preceded a change of its listener's CAs.
    SweepCertificates,
    /// One destination of a publish is settled. If it was a peer that went down, the publish now
    /// waits for the `fallback_peers` that got its messages instead.
    ConfirmPublish {
        ack_id: PendingAckId,
        fallback_peers: usize,
    },
    /// Fail the operation that waits for a command that will never be proposed.
    Abandon(Continuation),
}

/// A subscription to a stream or queue that has been granted or removed.
#[derive(Debug)]
pub(crate) struct ObjectChange {
    pub(crate) session: SessionHandle,
    pub(crate) filter: TopicFilter,
    /// The position that a SUBSCRIBE has chosen in that stream.
    pub(crate) start: Option<(ObjectId, StreamPosition)>,
}

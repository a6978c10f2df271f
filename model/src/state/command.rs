//! The commands that nodes propose to the metadata group, which change the cluster state.
//!
//! A node (the *origin*) sends commands in a [`Request`]. The leader combines the waiting requests
//! into one [`Batch`], which is one Raft entry. The entry's index is its *revision*. The shards of
//! the message log use the same requests and batches for commands of their own.

use rkyv::with::AsBox;
use rkyv::{Archive, Deserialize, Serialize};

use crate::access::UserName;
use crate::access::command::AccessCommand;
use crate::admin::{AdminCommand, AuditRecord};
use crate::cluster::ClusterName;
use crate::cluster::alarm::LogAlarm;
use crate::cluster::alarm_history::AlarmPeriod;
use crate::cluster::authority::SecretKey;
use crate::cluster::ban::{Ban, BanSubject};
use crate::cluster::candidate::{Candidate, JoinCredential};
use crate::cluster::hints::HintStatus;
use crate::cluster::lease::Suspension;
use crate::cluster::log_layout::{Adjustment, PlacementEvent};
use crate::cluster::log_limits::LogLimitsUpdate;
use crate::cluster::member::Member;
use crate::cluster::profile::Profile;
use crate::cluster::rebalance::RebalanceProgress;
use crate::cluster::shard_map::ResizeStep;
use crate::cluster::token::{TOKEN_KEY_BYTES, TokenRole};
use crate::ids::{
    ClusterId, Epoch, Incarnation, NodeId, ObjectId, Offset, Origin, Revision, Sequence, TenantId,
    Timestamp, TokenId,
};
use crate::object::{BirthBatch, CatalogCommand, Options};
use crate::quota::Quotas;
use crate::retained::{Message, RetainedOwner};
use crate::session::client_id::ClientId;
use crate::session::hold::Withholding;
use crate::session::publish_id::UnreleasedId;
use crate::session::reader_id::ReaderId;
use crate::session::will::{Will, WillId};
use crate::session::{ReactorCursor, SessionCheckpoint, SessionRequest, SubscriptionRequest};
use crate::state::reply::Reach;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// One Raft entry. `time` is the leader's cluster time; replicas never read a clock.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Batch<C = Command> {
    pub time: Timestamp,
    pub requests: Vec<Request<C>>,
}

/// The commands that one node has in flight. The node retries the request with the same sequence
/// number until it gets a response, and the request is applied only once.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Request<C = Command> {
    pub origin: Origin,
    pub sequence: Sequence,
    pub commands: Vec<C>,
}

/// One requested change to the cluster state.
///
/// Every archived command is as large as the largest variant, so large, rarely used fields are
/// boxed. That size and the order of the variants are part of the format: add new ones at the end.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Command {
    /// Creates the cluster, with the founders as live members. Must be the first command.
    Form {
        #[rkyv(with = AsBox)]
        id: ClusterId,
        name: ClusterName,
        founders: Vec<Member>,
    },
    /// Admits `candidate`, a node that has asked to join. It stays down until it sends `MemberUp`.
    /// If the candidate is already a member and has the same public key, this updates its addresses
    /// and version without checking the credential again.
    AddMember {
        #[rkyv(with = AsBox)]
        candidate: Candidate,
        credential: JoinCredential,
    },
    /// Like `AddMember` for a core, but first removes `replaced`, an unreachable core of the same
    /// name. Rejected if `replaced` has started another incarnation.
    ReplaceMember {
        #[rkyv(with = AsBox)]
        candidate: Candidate,
        #[rkyv(with = AsBox)]
        replaced: Origin,
        credential: JoinCredential,
    },
    /// Registers a new incarnation of the origin and drops the routes and claims of the previous
    /// one. Must be the first command of a new incarnation.
    MemberUp {
        /// See [`Member::max_version`].
        max_version: u16,
        /// See [`Member::memory_limit`].
        #[rkyv(with = AsBox)]
        memory_limit: Option<u64>,
        incarnation: Incarnation,
        addresses: Vec<String>,
        version: String,
    },
    /// Marks the incarnation down, dropping its routes and releasing its clients.
    MemberDown {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// Records the status of the origin's hints for `peer`.
    ReportHints {
        peer: Origin,
        status: HintStatus,
    },
    /// Marks the node as leaving. The leader removes it once it is no longer a Raft voter.
    RetireMember {
        node: NodeId,
        /// The node on whose behalf the leader proposes this.
        requested_by: NodeId,
    },
    /// Removes a node that has left or is forced out. A tombstone prevents reuse of its ID.
    RemoveMember {
        node: NodeId,
    },

    /// Creates a join token with the public key `key`, valid for `lifetime_ms` from now.
    CreateToken {
        id: TokenId,
        role: TokenRole,
        #[rkyv(with = AsBox)]
        key: [u8; TOKEN_KEY_BYTES],
        lifetime_ms: u64,
    },
    RevokeToken {
        id: TokenId,
    },
    /// Adds a certificate authority (CA), which signs node certificates from now on. `serial` must
    /// be one more than the newest serial, or 1 for the first.
    AddAuthority {
        serial: u32,
        certificate: Vec<u8>,
        key: SecretKey,
    },
    /// Completes a CA rotation by no longer trusting the old authority. `renewed` lists the nodes
    /// with a certificate from the new one. Rejected if that list lacks a member, such as one that
    /// has just joined.
    RemoveAuthority {
        serial: u32,
        renewed: Vec<NodeId>,
    },

    /// A client of the origin has subscribed to the filter.
    AddRoute {
        filter: TopicFilter,
    },
    /// Like `AddRoute`, for a shared subscription with QoS 1 or 2. If another node has the route
    /// too, the group is served from the message log from now on.
    AddGroupRoute {
        filter: TopicFilter,
        /// The subscriber's principal, to which a new group's backlog is charged.
        user: Option<UserName>,
    },
    /// No client of the origin is subscribed to the filter any more.
    RemoveRoute {
        filter: TopicFilter,
    },

    /// Makes the origin the owner of the client ID, provided that `expected_epoch` is the epoch of
    /// the current claim (`None` if the ID has no owner). The client is anonymous: one with a
    /// principal uses `ClaimSession`, even if it has no persistent session.
    Claim {
        client: ClientId,
        expected_epoch: Option<Epoch>,
    },
    /// Gives up the claim with this epoch.
    Release {
        client: ClientId,
        epoch: Epoch,
    },

    /// Sets a retained message, unless that would exceed a quota.
    Retain {
        topic: TopicName,
        #[rkyv(with = AsBox)]
        message: Message,
        #[rkyv(with = AsBox)]
        owner: RetainedOwner,
        /// The command is rejected if another node has taken this client over.
        publisher: Option<ClientId>,
    },
    ClearRetained {
        topic: TopicName,
        /// As in `Retain`.
        publisher: Option<ClientId>,
    },
    /// Changes nothing. Once the origin has applied it, its view includes every entry that was
    /// committed before it was proposed.
    Barrier,

    Ban {
        #[rkyv(with = AsBox)]
        subject: BanSubject,
        #[rkyv(with = AsBox)]
        ban: Ban,
    },
    Unban {
        #[rkyv(with = AsBox)]
        subject: BanSubject,
    },

    /// Creates the message log, with the origin as the only replica of each shard. Does nothing if
    /// the log exists, as it does after a restore.
    CreateLog {
        shards: u8,
        replication: u8,
    },
    /// Ignored if the alarm's node or route does not exist.
    RaiseAlarm(LogAlarm),
    ClearAlarm(LogAlarm),
    SetQuotas(#[rkyv(with = AsBox)] Quotas),

    /// Starts a rebalance of `rate` clients per second, in place of any earlier one.
    StartRebalance {
        rate: u32,
    },
    /// Ignored unless `started` identifies the current rebalance, so that the leader cannot undo a
    /// cancellation or a restart.
    ReportRebalance {
        started: Revision,
        #[rkyv(with = AsBox)]
        progress: RebalanceProgress,
    },
    CancelRebalance,

    /// Sets `Cluster::awaited_cores`. A count other than 0 must directly follow `Form`.
    AwaitCores {
        count: u16,
    },
    /// Records how far cluster time is ahead of the cores' wall clocks.
    SetClockOffset {
        millis: i64,
    },

    /// Sets an entry in a table of plain text, which the state machine does not interpret. Tests of
    /// Raft use the entries as registers. Structured data belongs in a table of its own.
    SetSetting {
        key: String,
        value: String,
    },
    RemoveSetting {
        key: String,
    },

    /// Like `Claim`, for a client that has a will.
    ClaimWithWill {
        client: ClientId,
        #[rkyv(with = AsBox)]
        will: Will,
        expected_epoch: Option<Epoch>,
    },
    /// Makes the origin the publisher of the will.
    TakeWill {
        id: WillId,
    },
    /// Removes the will, because it was published or cancelled.
    RemoveWill {
        id: WillId,
    },
    /// Notifies the node `to` of due wills that no live node has taken, so that it takes and
    /// publishes them. Also reminds live nodes of the wills that they have yet to remove.
    OfferWills {
        to: NodeId,
    },
    /// Tells the client's owner to close its connection and end its session.
    DropSession {
        client: ClientId,
    },
    /// Marks a suspended node down, unless it has acquired another lease since `lease`.
    ExpireLease {
        node: NodeId,
        lease: Revision,
    },

    /// Claims a client ID and resumes or creates its persistent session. Any other kind of claim
    /// deletes the session.
    ClaimSession {
        client: ClientId,
        #[rkyv(with = AsBox)]
        request: SessionRequest,
    },
    /// Adds or replaces a subscription of a persistent session that the origin owns.
    Subscribe {
        client: ClientId,
        #[rkyv(with = AsBox)]
        request: SubscriptionRequest,
    },
    Unsubscribe {
        client: ClientId,
        epoch: Epoch,
        filter: TopicFilter,
    },
    /// Saves the cursors and in-flight state of a persistent session that has no holds.
    CommitCursors {
        client: ClientId,
        epoch: Epoch,
        #[rkyv(with = AsBox)]
        checkpoint: SessionCheckpoint,
    },
    /// The client has disconnected. Its session, if it has one, expires after `expiry_s` unless it
    /// reconnects.
    LeaveSession {
        client: ClientId,
        epoch: Epoch,
        /// The session expiry interval. With `Some`, the origin remains the client's owner. With
        /// `None` it gives up ownership, because it never accepted the connection or has dropped
        /// the offline session from its memory. The stored interval then applies.
        expiry_s: Option<u32>,
    },
    /// Deletes a bounded number of sessions and logged groups whose expiry time has passed.
    ExpireSessions,
    /// Moves the cursors of sessions and logged groups in `shard` forward to the given offsets.
    AdvanceCursors {
        shard: u8,
        readers: Vec<(ReaderId, Offset)>,
        /// Whether the skipped range contains messages for these readers, which they then lose.
        drops_messages: bool,
    },

    /// Changes users or ACL rules.
    Access(Box<AccessCommand>),

    /// Changes API keys or operator accounts.
    Admin(Box<AdminCommand>),
    /// Appends to the audit log.
    Audit {
        record: Box<AuditRecord>,
        /// If set, the record is dropped unless the previous command of the request was accepted.
        describes_previous: bool,
    },
    /// Saves the cursor that is shared by the caught-up sessions of one reactor (broker thread) of
    /// the proposing node. `offsets` is indexed by shard.
    CommitReactorCursor {
        reactor: u8,
        offsets: Vec<Offset>,
    },
    /// Reports a completed step in the placement of a shard's replicas.
    UpdatePlacement {
        shard: u8,
        event: PlacementEvent,
    },
    /// Raises the cluster version. Rejected if a member does not support it.
    FinalizeUpgrade {
        version: u16,
    },
    /// Replaces the cluster-wide configuration, provided that it was last changed at `expected`.
    Configure {
        expected: Revision,
        values: Vec<(String, String)>,
    },
    /// Ends the persistent sessions that the principal has now. This and the following entries each
    /// delete a bounded number of them.
    DropSessions {
        user: UserName,
    },
    /// Like `CommitReactorCursor`, for the cursors in the heartbeats of a core's replicants.
    CommitReportedCursors {
        cursors: Vec<ReactorCursor>,
    },
    /// Gives the origin a new lease, which ends any suspension.
    AcquireLease {
        duration_ms: u32,
    },
    /// Records that a node is fenced, so that no other node need wait for it.
    SuspendLease(Box<Suspension>),
    /// Changes a stream, queue, sink or source.
    Catalog(Box<CatalogCommand>),
    /// Keeps a client event until it has been published, like a will that the origin has taken.
    StoreEvent {
        #[rkyv(with = AsBox)]
        id: WillId,
        #[rkyv(with = AsBox)]
        event: Will,
    },
    /// Records how far a source has published its messages.
    SaveSourcePosition {
        source: ObjectId,
        position: String,
    },
    /// Adds periods to the alarm history, or closes them.
    RecordAlarms {
        periods: Vec<AlarmPeriod>,
    },
    /// Like `CommitCursors`, for a session from which messages are withheld, or may have to be.
    CommitCursorsWithHolds {
        client: ClientId,
        #[rkyv(with = AsBox)]
        checkpoint: SessionCheckpoint,
        epoch: Epoch,
        withholding: Box<Withholding>,
    },
    /// Gives a persistent session to another principal, and has its client disconnected.
    TransferSession {
        client: ClientId,
        user: UserName,
    },
    /// Like `Configure`, for a configuration that has secrets.
    ConfigureSealed(Box<SealedConfig>),
    /// Replaces the origin's profile.
    SetProfile(Box<Profile>),
    /// Ignored unless the placement still calls for exactly this adjustment.
    AdjustPlacement(Box<Adjustment>),
    /// Needs cluster version 4.
    UpdateLogLimits(Box<LogLimitsUpdate>),
    /// Clears a retained message, unless another principal has replaced that of `user`.
    ClearRetainedOf {
        topic: TopicName,
        user: UserName,
    },
    /// Like `Retain`, for a message that has lingered on its node. If another client has taken over
    /// or cleared the topic since `published_at`, it succeeds without a change, as if it had
    /// committed at once.
    UpdateRetained {
        topic: TopicName,
        #[rkyv(with = AsBox)]
        message: Message,
        #[rkyv(with = AsBox)]
        owner: RetainedOwner,
        #[rkyv(with = AsBox)]
        publisher: Option<ClientId>,
        #[rkyv(with = AsBox)]
        published_at: Timestamp,
    },
    /// Like `Retain` or `ClearRetained`, for a QoS 2 message of a persistent session. A
    /// retransmission succeeds without a change.
    RetainOnce(Box<RetainOnce>),
    /// Lets the session use the packet ID of a `RetainOnce` for a new message.
    ReleaseRetainedId {
        client: ClientId,
        epoch: Epoch,
        packet_id: u16,
    },
    /// Changes the number of session shards. The origin founds the new ones.
    ResizeLog(Box<ResizeStep>),
    /// Stores the Sparkplug births that a sink has read, and what shows whether one is missing.
    RecordBirths(Box<BirthBatch>),
    /// Removes a bounded part of a tenant that is being deleted, and at last the tenant itself.
    PurgeTenant {
        id: TenantId,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RetainOnce {
    pub topic: TopicName,
    /// `None` clears the topic.
    pub value: Option<(Message, RetainedOwner)>,
    /// As in `Retain`.
    pub publisher: ClientId,
    pub id: UnreleasedId,
    /// A first transmission always takes effect, because a late command can leave its ID behind.
    pub is_retransmission: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SealedConfig {
    pub expected: Revision,
    /// Every view gets these, so they have a mask in place of each secret.
    pub values: Vec<(String, String)>,
    /// What the masks stand for, by key. Only cores keep them.
    pub secrets: Options,
}

impl Command {
    /// The cluster version from which this command may be proposed. An older release could not even
    /// decode the entry. `None` if every supported version has the command.
    pub fn required_version(&self) -> Option<u16> {
        match self {
            Self::Access(command) => command.required_version(),
            Self::Admin(command) => command.required_version(),
            Self::Catalog(command) if !command.is_v3() => Some(4),
            Self::CommitCursorsWithHolds { .. }
            | Self::TransferSession { .. }
            | Self::UpdateLogLimits(_)
            | Self::ClearRetainedOf { .. }
            | Self::UpdateRetained { .. }
            | Self::RetainOnce(_)
            | Self::ReleaseRetainedId { .. }
            | Self::ResizeLog(_)
            | Self::RecordBirths(_)
            | Self::PurgeTenant { .. }
            | Self::SetProfile(_)
            | Self::AdjustPlacement(_)
            | Self::ConfigureSealed(_) => Some(4),
            _ => None,
        }
    }

    /// The tenant for which the command can add a row. Changes to the policy check their own.
    pub(in crate::state) fn storing_tenant(&self) -> TenantId {
        match self {
            Self::Claim { client, .. }
            | Self::ClaimWithWill { client, .. }
            | Self::ClaimSession { client, .. } => client.tenant(),
            Self::Retain { topic, .. } | Self::UpdateRetained { topic, .. } => topic.tenant(),
            Self::RetainOnce(command) => command.topic.tenant(),
            Self::Ban { subject, .. } => subject.tenant(),
            Self::Admin(command) => command.tenant(),
            Self::Catalog(command) => match &**command {
                CatalogCommand::Create { name, .. } => name.tenant(),
                CatalogCommand::AddSchema { id, .. } => id.name.tenant(),
                _ => TenantId::DEFAULT,
            },
            _ => TenantId::DEFAULT,
        }
    }

    /// Whether the handler is known not to read the indexes of the clients. These are the commands
    /// that come in large numbers.
    pub(in crate::state) const fn ignores_indexes(&self) -> bool {
        self.is_cursor_commit()
            || matches!(
                self,
                Self::Claim { .. }
                    | Self::ClaimWithWill { .. }
                    | Self::ClaimSession { .. }
                    | Self::Release { .. }
                    | Self::LeaveSession { .. }
                    | Self::Subscribe { .. }
                    | Self::Unsubscribe { .. }
                    | Self::AddRoute { .. }
                    | Self::AddGroupRoute { .. }
                    | Self::RemoveRoute { .. }
                    | Self::TakeWill { .. }
                    | Self::RemoveWill { .. }
                    | Self::StoreEvent { .. }
                    | Self::Retain { .. }
                    | Self::UpdateRetained { .. }
                    | Self::ClearRetained { .. }
                    | Self::Barrier
            )
    }

    /// Whether the command only records how far consumers or sources have read.
    pub const fn is_cursor_commit(&self) -> bool {
        matches!(
            self,
            Self::CommitCursors { .. }
                | Self::CommitCursorsWithHolds { .. }
                | Self::CommitReactorCursor { .. }
                | Self::CommitReportedCursors { .. }
                | Self::AdvanceCursors { .. }
                | Self::SaveSourcePosition { .. }
        )
    }

    /// Applies even if the command changes nothing: a subscription waits for the watermark although
    /// its route exists already.
    pub(crate) const fn reach(&self) -> Reach {
        match self {
            Self::Claim { .. }
            | Self::ClaimWithWill { .. }
            | Self::ClaimSession { .. }
            | Self::Release { .. }
            | Self::LeaveSession { .. }
            | Self::StoreEvent { .. }
            | Self::TakeWill { .. }
            | Self::RemoveWill { .. }
            | Self::RecordAlarms { .. }
            | Self::RecordBirths(_)
            | Self::ReleaseRetainedId { .. }
            | Self::Barrier => Reach::Proposers,
            _ if self.is_cursor_commit() => Reach::Proposers,
            Self::Retain { .. }
            | Self::ClearRetained { .. }
            | Self::ClearRetainedOf { .. }
            | Self::RetainOnce(_)
            | Self::UpdateRetained { .. } => Reach::Views,
            _ => Reach::Watermark,
        }
    }

    /// Returns commands that make this change and audit it, or do neither. They must be proposed
    /// together.
    pub fn audited(self, record: Option<AuditRecord>) -> Vec<Self> {
        let audit = record.map(|record| Self::Audit {
            record: Box::new(record),
            describes_previous: true,
        });
        std::iter::once(self).chain(audit).collect()
    }
}

const _: () = assert!(size_of::<ArchivedCommand>() <= 32);

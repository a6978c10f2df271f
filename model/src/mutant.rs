//! Mutants: deliberate bugs that the simulator and the Jepsen harness must detect, which shows that
//! their checkers work. They can be enabled only in debug builds.
//!
//! Cores are the Raft members; in a new cluster, they agree on one *founder* that creates it.
//! Replicants serve MQTT clients and follow a core's *feed* of state changes. The node that serves
//! a client is the *owner* of its client ID. The sharded *message log* stores messages for
//! persistent sessions. A session's *cursors* mark how far it has read, and a *checkpoint* saves
//! them in the cluster.

/// A deliberate bug. A node runs with at most one, chosen at startup.
///
/// The variant names are also the values that select a mutant on the command line and in the
/// environment variable `PLANT_QUORATE_MUTANT`, so renaming one changes that interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The Raft log store acknowledges a write before it is synced.
    AckBeforeSync,
    /// The Raft log store acknowledges a vote without writing it.
    ForgetVote,
    /// A linearizable read is served from local state.
    StaleRead,
    /// Applying a Raft entry depends on something that differs between nodes.
    NondeterministicApply,
    /// A retried request is applied again.
    NoDeduplication,
    /// A node's claim to become the owner of a client ID, normally a compare-and-set, succeeds even
    /// if the owner has changed since the node last looked.
    ClaimWithoutCompare,
    /// A snapshot claims to cover one more entry than it does.
    SnapshotOffByOne,
    /// A publish is acknowledged before peer nodes have received the message.
    AckBeforePeerAck,
    /// A core occasionally starts a feed update one change too late, so the replicant misses that
    /// change.
    FeedOffByOne,
    /// A node keeps serving clients after its lease (its time-limited permission to serve) has
    /// expired.
    NoFencing,
    /// A node forgets which batches of forwarded messages it has received, so resent batches are
    /// delivered twice.
    ForgetBatches,
    /// SUBACK is sent as soon as the subscription is committed, before the other nodes have applied
    /// it. The subscriber can then miss messages published on those nodes after the SUBACK.
    SubackAtCommit,
    /// A topic keeps the retained message with the latest timestamp instead of the one committed
    /// last. The state machine has no clock, so the last byte of the payload acts as the timestamp.
    RetainedByClock,
    /// Each node independently picks a member of a shared subscription group.
    SharedPerNode,
    /// A will is published twice.
    WillTwice,
    /// A will is never published.
    WillNever,
    /// The leader never expires the lease of an unresponsive node.
    NoLeaseExpiry,
    /// Messages from a peer are occasionally delayed, and so delivered out of order.
    ReorderMessages,
    /// A message forwarded between two nodes is occasionally lost.
    DropMessages,
    /// A message forwarded between two nodes loses its last byte.
    TruncatePayload,
    /// The route from a topic filter to a node is not removed when its last subscriber
    /// unsubscribes.
    LeakRoutes,
    /// A node occasionally panics while routing a message.
    RandomPanic,
    /// A node that stopped serving because its lease expired never recovers.
    StayFenced,
    /// A client that sends PINGREQ is disconnected.
    DisconnectOnPing,
    /// A reconnecting client's session is discarded.
    DiscardSession,
    /// A request to leave the cluster is acknowledged, but the node is never removed.
    IgnoreLeave,
    /// A publish is acknowledged before the message is in the message log.
    AckBeforeLogged,
    /// A session's cursor is checkpointed past messages not yet sent to the client.
    EarlyCheckpoint,
    /// Checkpoints omit the record of which QoS 2 messages the client has answered with PUBREC.
    OmitQos2Receipts,
    /// The node that previously served a session can still modify it.
    StaleOwnerWrites,
    /// The message log trims messages that sessions have not yet consumed.
    TrimEarly,
    /// The message log is never trimmed.
    NeverTrim,
    /// A session's cursors occasionally move backwards.
    CursorRegression,
    /// A session lasts ten times its requested expiry interval.
    LateSessionExpiry,
    /// The message log shard is chosen by topic instead of by publisher. Ordering and deduplication
    /// rely on all of a publisher's messages going to one shard.
    ShardByTopic,
    /// A message dispatched to a shared subscription member is never redelivered, even if the
    /// member does not acknowledge it.
    NoRedispatch,
    /// While forming a cluster, a core promises to support every would-be founder that asks,
    /// instead of only one.
    PromisesToAll,
    /// A core that crashes forgets which founder it has promised to support.
    PromiseNotSynced,
    /// Cores form a cluster without waiting for the set of discovered cores to stop changing.
    NoSettleDelay,
    /// Replicants count towards the number of cores that are needed to form a cluster.
    ReplicantsCounted,
}

impl Mutant {
    pub const ALL: [Self; 40] = [
        Self::AckBeforeSync,
        Self::ForgetVote,
        Self::StaleRead,
        Self::NondeterministicApply,
        Self::NoDeduplication,
        Self::ClaimWithoutCompare,
        Self::SnapshotOffByOne,
        Self::AckBeforePeerAck,
        Self::FeedOffByOne,
        Self::NoFencing,
        Self::ForgetBatches,
        Self::SubackAtCommit,
        Self::RetainedByClock,
        Self::SharedPerNode,
        Self::WillTwice,
        Self::WillNever,
        Self::NoLeaseExpiry,
        Self::ReorderMessages,
        Self::DropMessages,
        Self::TruncatePayload,
        Self::LeakRoutes,
        Self::RandomPanic,
        Self::StayFenced,
        Self::DisconnectOnPing,
        Self::DiscardSession,
        Self::IgnoreLeave,
        Self::AckBeforeLogged,
        Self::EarlyCheckpoint,
        Self::OmitQos2Receipts,
        Self::StaleOwnerWrites,
        Self::TrimEarly,
        Self::NeverTrim,
        Self::CursorRegression,
        Self::LateSessionExpiry,
        Self::ShardByTopic,
        Self::NoRedispatch,
        Self::PromisesToAll,
        Self::PromiseNotSynced,
        Self::NoSettleDelay,
        Self::ReplicantsCounted,
    ];
}

/// The mutant that a node runs with, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ActiveMutant(Option<Mutant>);

impl ActiveMutant {
    pub const NONE: Self = Self(None);
    /// False in release builds, so that the compiler removes all mutant code paths.
    pub const SUPPORTED: bool = cfg!(debug_assertions);

    pub const fn new(mutant: Mutant) -> Self {
        Self(Some(mutant))
    }

    /// Looks up a mutant by its variant name. Always fails in release builds.
    pub fn from_name(name: &str) -> Result<Self, String> {
        if !Self::SUPPORTED {
            return Err(
                "mutants are not available in release builds; build without --release".to_owned(),
            );
        }
        let all = Mutant::ALL;
        let matching = all.into_iter().find(|mutant| format!("{mutant:?}") == name);
        matching.map_or_else(
            || Err(format!("unknown mutant {name}; expected one of {all:?}")),
            |mutant| Ok(Self::new(mutant)),
        )
    }

    #[inline]
    pub fn is(self, mutant: Mutant) -> bool {
        Self::SUPPORTED && self.0 == Some(mutant)
    }
}

//! Planted bugs, to show that the simulator and the harness find such bugs.

/// One bug; a node runs with at most one, chosen when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The store acknowledges a write before it is synced.
    AckBeforeSync,
    /// The store acknowledges a vote without writing it.
    ForgetVote,
    /// A linearizable read answers from local state.
    StaleRead,
    /// `apply` consults something that differs between nodes.
    NondeterministicApply,
    /// A retried request is applied again.
    NoDeduplication,
    /// A claim succeeds whatever epoch was expected.
    ClaimWithoutCompare,
    /// A snapshot says that it holds one entry more than it does.
    SnapshotOffByOne,
    /// A publisher is answered before other nodes have its message.
    AckBeforeAccept,
    /// Replicants miss a change now and then.
    FeedOffByOne,
    /// A node serves on when its lease is over.
    NoFencing,
    /// After a lost connection it is forgotten what had come over it.
    ForgetBatches,
    /// A SUBACK waits for the log and not for the other nodes.
    SubackAtCommit,
    /// Which retained message is the last is not for the revision to say. No clock is at
    /// hand where that is decided, so the payloads are compared.
    RetainedByClock,
    /// Each node chooses a member of a group for itself.
    SharedPerNode,
    WillTwice,
    WillNever,
    /// The leader waits for ever for nodes that are silent.
    NobodyGivenUp,
    /// Messages from another node come late now and then, and others overtake them.
    Overtaking,
    /// A message is lost between two nodes now and then.
    Losing,
    /// The last byte of a message is lost between two nodes.
    Garbling,
    /// What nobody wants any more is still said to be wanted.
    KeepingRoutes,
    /// A node stumbles over a message now and then, and ends.
    FallingOver,
    /// A node that was fenced stays so.
    StayingFenced,
    /// Whoever says that it is there is sent away.
    SendingAway,
    /// Who comes back has no session.
    Forgetting,
    /// Who is to leave is told that it does, and stays.
    Clinging,
    /// A publisher is answered before its message is in the message log.
    AckBeforeLogged,
    /// A session counts as done with a message before its client is sent it.
    DoneTooEarly,
    /// Nobody is told that a client has a message of QoS 2.
    ReceiptUntold,
    /// Who served a session before still speaks for it.
    FormerOwnersSpeak,
    /// The log lets go of messages that sessions have not got.
    FreedEarly,
    /// The log lets go of nothing.
    KeptForever,
    /// Now and then, a session begins anew with a shard of the log.
    CursorsGoBack,
    /// A session lasts ten times as long as its client wants.
    SessionsOutlast,
    /// Each topic has its shard, whoever publishes.
    ShardByTopic,
    /// What a member of a group has is done, whatever becomes of the member.
    LentForGood,
    /// A core helps everybody to form a cluster who asks.
    PromisesToAll,
    /// What a core has promised is gone when it crashes.
    PromiseNotSynced,
    /// Cores form a cluster as soon as enough are there.
    NoSteadyTime,
    /// Replicants count as cores where a cluster is formed.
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
        Self::AckBeforeAccept,
        Self::FeedOffByOne,
        Self::NoFencing,
        Self::ForgetBatches,
        Self::SubackAtCommit,
        Self::RetainedByClock,
        Self::SharedPerNode,
        Self::WillTwice,
        Self::WillNever,
        Self::NobodyGivenUp,
        Self::Overtaking,
        Self::Losing,
        Self::Garbling,
        Self::KeepingRoutes,
        Self::FallingOver,
        Self::StayingFenced,
        Self::SendingAway,
        Self::Forgetting,
        Self::Clinging,
        Self::AckBeforeLogged,
        Self::DoneTooEarly,
        Self::ReceiptUntold,
        Self::FormerOwnersSpeak,
        Self::FreedEarly,
        Self::KeptForever,
        Self::CursorsGoBack,
        Self::SessionsOutlast,
        Self::ShardByTopic,
        Self::LentForGood,
        Self::PromisesToAll,
        Self::PromiseNotSynced,
        Self::NoSteadyTime,
        Self::ReplicantsCounted,
    ];
}

/// The bug that a node runs with, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ActiveMutant(Option<Mutant>);

impl ActiveMutant {
    pub const NOTHING: Self = Self(None);
    /// In a release build nothing can be planted: the compiler leaves out what asks for it.
    pub const IS_POSSIBLE: bool = cfg!(debug_assertions);

    pub const fn new(mutant: Mutant) -> Self {
        Self(Some(mutant))
    }

    pub fn named(name: &str) -> Result<Self, String> {
        if !Self::IS_POSSIBLE {
            return Err("a release build has no bugs to plant: build without --release".to_owned());
        }
        let all = Mutant::ALL;
        let found = all.into_iter().find(|it| format!("{it:?}") == name);
        found.map_or_else(
            || Err(format!("there is no planted bug {name}; there are {all:?}")),
            |mutant| Ok(Self::new(mutant)),
        )
    }

    #[inline]
    pub fn is(self, mutant: Mutant) -> bool {
        Self::IS_POSSIBLE && self.0 == Some(mutant)
    }
}

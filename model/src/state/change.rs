//! Changes to the view, which are streamed to replicants. Applying all changes to an empty view
//! yields the view of the node that emitted them.

use rkyv::with::AsBox;
use rkyv::{Archive, Deserialize, Serialize};

use crate::access::command::{AccessChange, PolicyChange};
use crate::admin::ApiKey;
use crate::cluster::Cluster;
use crate::cluster::alarm::LogAlarm;
use crate::cluster::ban::{Ban, BanSubject};
use crate::cluster::clock::ClockOffset;
use crate::cluster::config::ConfigOverrides;
use crate::cluster::hints::Hints;
use crate::cluster::log_layout::LogLayout;
use crate::cluster::log_limits::LogLimits;
use crate::cluster::member::Member;
use crate::cluster::profile::Profile;
use crate::cluster::rebalance::Rebalance;
use crate::cluster::shard_map::ShardMap;
use crate::ids::{ApiKeyId, NodeId, Origin, Revision, TenantId};
use crate::object::CatalogChange;
use crate::quota::Quotas;
use crate::retained::Retained;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// Every archived change is as large as the largest variant, so all that exceed a route are boxed.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Change {
    /// The cluster was formed, or its version was raised.
    ClusterSet(#[rkyv(with = AsBox)] Cluster),
    /// Adds a member or replaces its record. The other `Set` variants likewise insert or replace.
    MemberSet(#[rkyv(with = AsBox)] Member),
    MemberRemoved {
        node: NodeId,
    },
    /// Sets the record of the hints that peers hold for `node`. `None` removes it.
    HintsSet {
        node: NodeId,
        #[rkyv(with = AsBox)]
        hints: Option<Hints>,
    },
    RouteAdded {
        origin: Origin,
        filter: TopicFilter,
    },
    RouteRemoved {
        node: NodeId,
        filter: TopicFilter,
    },
    /// Removes the route of the pseudo node `from`, and adds one for the pseudo node `to`. This is
    /// what every node applies when a session resumes elsewhere.
    RouteMoved {
        from: NodeId,
        to: NodeId,
        filter: TopicFilter,
    },
    /// Removes all routes of the node with a single change, however many there are.
    RoutesDropped {
        node: NodeId,
    },
    RetainedSet {
        topic: TopicName,
        #[rkyv(with = AsBox)]
        retained: Retained,
    },
    RetainedCleared {
        topic: TopicName,
    },
    BanSet {
        #[rkyv(with = AsBox)]
        subject: BanSubject,
        #[rkyv(with = AsBox)]
        ban: Ban,
    },
    BanRemoved {
        #[rkyv(with = AsBox)]
        subject: BanSubject,
    },
    LogLayoutSet(#[rkyv(with = AsBox)] LogLayout),
    AlarmRaised(#[rkyv(with = AsBox)] LogAlarm),
    AlarmCleared(#[rkyv(with = AsBox)] LogAlarm),
    QuotasSet(#[rkyv(with = AsBox)] Quotas),
    /// `None` if the rebalance was cancelled.
    RebalanceSet(#[rkyv(with = AsBox)] Option<Rebalance>),
    ClockOffsetSet(ClockOffset),
    SettingSet {
        key: String,
        value: String,
    },
    SettingRemoved {
        key: String,
    },
    Access(Box<AccessChange>),
    ApiKeySet {
        id: ApiKeyId,
        key: Box<ApiKey>,
    },
    ApiKeyRemoved {
        id: ApiKeyId,
    },
    ConfigSet(#[rkyv(with = AsBox)] ConfigOverrides),
    /// Keeps a copy of the topic's retained message, which the next change replaces or clears.
    RetainedKept {
        topic: TopicName,
    },
    /// Removes such a copy.
    RetainedReleased {
        topic: TopicName,
        revision: Revision,
    },
    Catalog(Box<CatalogChange>),
    /// `MemberRemoved` removes the profile too.
    ProfileSet {
        node: NodeId,
        profile: Box<Profile>,
    },
    LogLimitsSet(Box<LogLimits>),
    ShardMapSet(Box<ShardMap>),
}

const _: () = assert!(size_of::<ArchivedChange>() <= 32);

impl Change {
    /// False for a usage, which changes often and which no broker reads.
    pub fn affects_catalog(&self) -> bool {
        matches!(self, Self::Catalog(change) if !matches!(**change, CatalogChange::UsageSet(..)))
    }

    /// Whether the change can alter what a connected client may do.
    pub fn affects_access(&self) -> bool {
        self.access_tenant().is_some()
    }

    /// The tenant of those clients. A change of the default tenant can concern all clients.
    pub fn access_tenant(&self) -> Option<TenantId> {
        match self {
            Self::Access(change) => match &**change {
                // Listeners, logins and CAs of other tenants can depend on the list of tenants.
                AccessChange::Live(PolicyChange::TenantSet(_) | PolicyChange::TenantRemoved(_))
                | AccessChange::ImportCommitted => Some(TenantId::DEFAULT),
                AccessChange::Live(change) => Some(change.tenant()),
                AccessChange::ImportCommittedIn(tenant) => Some(*tenant),
                _ => None,
            },
            Self::BanSet { subject, .. } => Some(subject.tenant()),
            _ => None,
        }
    }

    /// Whether the change affects cluster membership, a member's liveness or hints, or the cores
    /// that store a shard.
    pub fn affects_members(&self) -> bool {
        matches!(
            self,
            Self::ClusterSet(_)
                | Self::MemberSet(_)
                | Self::MemberRemoved { .. }
                | Self::HintsSet { .. }
                | Self::LogLayoutSet(_)
                | Self::ShardMapSet(_)
        )
    }
}

//! Changes to the view, which are streamed to replicants. Applying all changes to an empty view
//! yields the view of the node that emitted them.

use rkyv::with::AsBox;
use rkyv::{Archive, Deserialize, Serialize};

use crate::access::command::AccessChange;
use crate::admin::ApiKey;
use crate::cluster::Cluster;
use crate::cluster::alarm::LogAlarm;
use crate::cluster::ban::{Ban, BanSubject};
use crate::cluster::clock::ClockOffset;
use crate::cluster::config::ConfigOverrides;
use crate::cluster::hints::Hints;
use crate::cluster::log_layout::LogLayout;
use crate::cluster::member::Member;
use crate::cluster::rebalance::Rebalance;
use crate::ids::{ApiKeyId, NodeId, Origin, Revision};
use crate::quota::Quotas;
use crate::retained::Retained;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Change {
    /// The cluster was formed, or its version was raised.
    ClusterSet(Cluster),
    /// Adds a member or replaces its record. The other `Set` variants likewise insert or replace.
    MemberSet(Member),
    MemberRemoved {
        node: NodeId,
    },
    /// Sets the record of the hints that peers hold for `node`. `None` removes it.
    HintsSet {
        node: NodeId,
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
    /// Removes all routes of the node with a single change, however many there are.
    RoutesDropped {
        node: NodeId,
    },
    RetainedSet {
        topic: TopicName,
        retained: Retained,
    },
    RetainedCleared {
        topic: TopicName,
    },
    BanSet {
        subject: BanSubject,
        ban: Ban,
    },
    BanRemoved {
        subject: BanSubject,
    },
    LogLayoutSet(LogLayout),
    AlarmRaised(LogAlarm),
    AlarmCleared(LogAlarm),
    QuotasSet(#[rkyv(with = AsBox)] Quotas),
    /// `None` if the rebalance was cancelled.
    RebalanceSet(Option<Rebalance>),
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
    ConfigSet(ConfigOverrides),
    /// Keeps a copy of the topic's retained message, which the next change replaces or clears.
    RetainedKept {
        topic: TopicName,
    },
    /// Removes such a copy.
    RetainedReleased {
        topic: TopicName,
        revision: Revision,
    },
}

impl Change {
    /// Whether the change can alter what a connected client may do.
    pub fn affects_access(&self) -> bool {
        match self {
            Self::Access(change) => {
                matches!(
                    **change,
                    AccessChange::Live(_) | AccessChange::ImportCommitted
                )
            }
            _ => matches!(self, Self::BanSet { .. }),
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
        )
    }
}

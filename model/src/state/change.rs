//! What an entry changed, as replicants are told: folding all changes into an
//! empty view yields the view of the core that emitted them.

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::cluster::ban::{Ban, BanSubject};
use crate::cluster::member::Member;
use crate::ids::{NodeId, Origin};
use crate::retained::Retained;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Change {
    Formed(Cluster),
    MemberSet(Member),
    MemberRemoved {
        node: NodeId,
    },
    RouteAdded {
        origin: Origin,
        filter: TopicFilter,
    },
    RouteRemoved {
        node: NodeId,
        filter: TopicFilter,
    },
    /// All routes of the node; one change however many they are.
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
    SettingSet {
        key: String,
        value: String,
    },
    SettingRemoved {
        key: String,
    },
}

impl Change {
    /// Whether it says who is in the cluster, or up.
    pub const fn is_about_members(&self) -> bool {
        matches!(
            self,
            Self::Formed(_) | Self::MemberSet(_) | Self::MemberRemoved { .. }
        )
    }
}

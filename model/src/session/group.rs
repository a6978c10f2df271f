//! The stored state of a *logged group*: a shared subscription that is served from the message log.

use rkyv::{Archive, Deserialize, Serialize};

use crate::access::UserName;
use crate::digest::RowHasher;
use crate::ids::{Revision, Timestamp};
use crate::retained::QoS;
use crate::session::cursors::CompactCursors;
use crate::session::{Subscription, SubscriptionParams};
use crate::topic::filter::TopicFilter;

/// A row of the cluster state's table of logged groups, which is keyed by `$share/GROUP/FILTER`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct LoggedGroup {
    /// The group receives only messages published after this revision, at which it was created.
    pub since: Revision,
    /// The shard leaders advance these as members consume messages.
    pub cursors: CompactCursors,
    /// When the group is deleted, unless it has members then. `Timestamp::NEVER` while it has a
    /// persistent member.
    pub expires: Timestamp,
    /// The principal to which the backlog is charged: that of the member that made the group
    /// logged.
    pub user: Option<UserName>,
}

impl LoggedGroup {
    /// Approximate memory of a group's row and its index entries, excluding its strings.
    const ROW_OVERHEAD_BYTES: usize = 512;

    /// The bytes that this row counts towards the quota of sessions.
    pub(crate) fn size(&self, filter: &TopicFilter) -> usize {
        let user = self.user.as_ref().map_or(0, |user| user.as_str().len());
        let filters = filter.as_str().len() + filter.pattern().len();
        Self::ROW_OVERHEAD_BYTES + filters + user + self.cursors.bytes()
    }

    /// What the group as a whole reads from the log, as the admin API shows it.
    pub(crate) fn subscription(&self, filter: &TopicFilter) -> Subscription {
        Subscription {
            filter: filter.unshared(),
            since: self.since,
            params: SubscriptionParams {
                // Only each member's own subscription downgrades a message.
                qos: QoS::ExactlyOnce,
                no_local: false,
                retain_as_published: true,
                was_logged: false,
                id: 0,
            },
        }
    }

    pub(crate) fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_u64(self.since.get());
        hasher.write_u64(self.expires.get());
        hasher.write_str(self.user.as_ref().map_or("", UserName::as_str));
        self.cursors.iter().for_each(|cursor| cursor.hash(hasher));
    }
}

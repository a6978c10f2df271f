//! Groups that the message log has messages for, since the session of some member outlives its
//! connection.
//!
//! Such a group has a session of its own, under its shared filter, that no node serves. The leaders of
//! the log's shards deal its messages to the nodes that have members, and note how far it is.

use crate::ids::{Epoch, NodeId, Offset, Revision, SessionId, Timestamp};
use crate::retained::QoS;
use crate::session::client_id::ClientId;
use crate::session::cursors::CompactCursors;
use crate::session::{
    Cursor, FOR_EVER_S, PersistentSession, PersistentSubscription, SubscriptionParams, is_for_group,
};
use crate::state::ClusterState;
use crate::state::apply::execute::Execution;
use crate::state::core_tables::CoreTables;
use crate::topic::filter::TopicFilter;

/// Its messages go through the log for as long as it has any members, or some that are on their way
/// would be lost. So often it is looked whether there are.
const LOOK_AGAIN_MS: u64 = 60_000;

/// How far a group is in one shard of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupCursor {
    /// Messages of later entries are for it, and no others.
    pub since: Revision,
    /// It is done with all messages before this one.
    pub next: Offset,
}

impl Execution<'_> {
    /// What a client's subscription means for its group.
    pub(in crate::state) fn change_membership(
        &mut self,
        client: &ClientId,
        filter: &TopicFilter,
        (before, now): (
            Option<PersistentSubscription>,
            Option<PersistentSubscription>,
        ),
    ) {
        let is_member = |kept: Option<PersistentSubscription>| {
            kept.is_some_and(|it| is_for_group(filter, it.terms))
        };
        match (is_member(before), is_member(now)) {
            (false, true) => self.join_group(client, filter),
            (true, false) => self.leave_group(filter),
            _ => {}
        }
    }

    fn join_group(&mut self, client: &ClientId, filter: &TopicFilter) {
        let group = ClientId::of_group(filter);
        if self.core.rows.sessions.contains(&group) {
            self.core
                .change_session(&group, |session| session.ends = Some(Timestamp::NEVER));
        } else {
            self.begin_group(client, &group, filter);
        }
        self.hold(NodeId::LOG, filter);
    }

    /// It begins where the log is at least: the client has had all before that.
    fn begin_group(&mut self, client: &ClientId, group: &ClientId, filter: &TopicFilter) {
        let member = self.core.rows.sessions.get(client);
        let positions = member.into_iter().flat_map(|it| it.positions.iter());
        let positions = positions.map(|position| Cursor {
            sent: position.next,
            received: Vec::new(),
            ..position
        });
        let positions: Vec<Cursor> = positions.collect();
        *self.sessions_begun += 1;
        let session = PersistentSession {
            id: SessionId::begun(self.revision, *self.sessions_begun),
            epoch: Epoch::new(self.revision),
            user: None,
            expiry_s: FOR_EVER_S,
            ends: Some(Timestamp::NEVER),
            positions: CompactCursors::of(&positions),
            seen: self.time,
            taken: Box::default(),
            awaited: None,
        };
        self.core.set_session(group, session);
        let shared = filter.unshared();
        let subscription = PersistentSubscription {
            since: self.revision,
            terms: SubscriptionParams {
                qos: QoS::ExactlyOnce,
                no_local: false,
                retain_as_published: true,
                was_logged: false,
                id: 0,
            },
        };
        self.core.set_subscription(group, &shared, subscription);
        self.hold(NodeId::LOG, &shared);
        self.hold(NodeId::LOG, filter);
    }

    fn leave_group(&mut self, filter: &TopicFilter) {
        self.let_go(NodeId::LOG, filter);
        if !self.core.sessions.has_others(NodeId::LOG, filter) {
            let (group, time) = (ClientId::of_group(filter), self.time);
            self.core
                .change_session(&group, |session| session.ends = Some(time));
        }
    }

    /// Whether that is a group which goes on, since there are members whose sessions end with their
    /// connections.
    pub(in crate::state) fn goes_on(&mut self, client: &ClientId) -> bool {
        let Some(filter) = client.to_group() else {
            return false;
        };
        let view = &self.view;
        let has_members = view
            .members()
            .any(|member| view.has_route(member.id, &filter));
        if has_members {
            let ends = self.time.plus_millis(LOOK_AGAIN_MS);
            self.core
                .change_session(client, |session| session.ends = Some(ends));
        }
        has_members
    }
}

impl CoreTables {
    pub(in crate::state) fn group(&self, filter: &TopicFilter, shard: u8) -> Option<GroupCursor> {
        let group = ClientId::of_group(filter);
        let session = self.rows.sessions.get(&group)?;
        let kept = self.subscription(&group, &filter.unshared())?;
        let mut positions = session.positions.iter();
        let position = positions.find(|position| position.shard == shard);
        Some(GroupCursor {
            since: kept.since,
            next: position.map_or_else(Default::default, |position| position.next),
        })
    }
}

impl ClusterState {
    /// None unless the log has messages for that group.
    pub fn group(&self, filter: &TopicFilter, shard: u8) -> Option<GroupCursor> {
        self.core.group(filter, shard)
    }
}

//! Holds the delivery state of every MQTT shared subscription (*group*) on the leader of one shard
//! of the message log.
//!
//! The message log stores MQTT messages for persistent sessions, and each of its shards is
//! replicated with Raft. Nodes fetch a group's messages from the shard's leader, which tracks which
//! node got which message. That state is in memory only and valid for one Raft term; the next
//! leader rebuilds it from the nodes' fetch requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::Revision;
use quorate_model::state::GroupCursor;
use quorate_model::topic::filter::TopicFilter;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::message_log::shared::delivery_state::GroupDeliveryState;

/// How long a new leader allows for *recovery*, in which nodes report the messages that they got
/// from the previous leader.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) type DeliveryStateHandle = Arc<tokio::sync::Mutex<GroupDeliveryState>>;

/// The delivery state of all groups in one shard.
#[derive(Default)]
pub(crate) struct SharedDispatcher {
    current: Mutex<Option<TermState>>,
    /// Signalled when messages are requeued, to wake waiting fetches.
    pub(crate) redelivery_ready: Notify,
}

struct TermState {
    term: u64,
    started_at: Instant,
    /// The revision (version number) of the cluster state when the term started. No earlier leader
    /// has served a group that was created later, so such a group needs no recovery.
    start_revision: Revision,
    groups: BTreeMap<TopicFilter, DeliveryStateHandle>,
}

impl SharedDispatcher {
    /// Whether `start_term` has been called for this term or a later one.
    pub(crate) fn has_started_term(&self, term: u64) -> bool {
        let current = self.current.lock();
        current.as_ref().is_some_and(|current| current.term >= term)
    }

    /// Discards the state of earlier terms. `start_revision` must come from a linearizable read
    /// made in this term, so that it covers every group that an earlier leader may have served.
    pub(crate) fn start_term(&self, term: u64, start_revision: Revision) {
        let mut current = self.current.lock();
        if current.as_ref().is_none_or(|current| current.term < term) {
            *current = Some(TermState {
                term,
                started_at: Instant::now(),
                start_revision,
                groups: BTreeMap::new(),
            });
        }
    }

    /// Returns the group's delivery state, or `None` if `term` is not the current one. `cursor` is
    /// the group's stored position in the shard, from which a new state starts.
    pub(crate) fn get_or_create(
        &self,
        term: u64,
        group: &TopicFilter,
        cursor: &GroupCursor,
    ) -> Option<DeliveryStateHandle> {
        let mut current = self.current.lock();
        let current = current.as_mut().filter(|current| current.term == term)?;
        let (started_at, start_revision) = (current.started_at, current.start_revision);
        let state = current.groups.entry(group.clone()).or_insert_with(|| {
            // `cursor.since` is the revision at which the group was created.
            let recovery_deadline =
                (cursor.since <= start_revision).then(|| started_at + RECOVERY_TIMEOUT);
            Arc::new(tokio::sync::Mutex::new(GroupDeliveryState::new(
                group,
                cursor,
                recovery_deadline,
            )))
        });
        Some(Arc::clone(state))
    }

    pub(crate) fn groups(&self) -> Vec<(TopicFilter, DeliveryStateHandle)> {
        let current = self.current.lock();
        let groups = current.iter().flat_map(|current| &current.groups);
        groups
            .map(|(group, state)| (group.clone(), Arc::clone(state)))
            .collect()
    }

    pub(crate) fn group_count(&self) -> u32 {
        let current = self.current.lock();
        current
            .as_ref()
            .map_or(0, |current| current.groups.len() as u32)
    }

    /// Drops the state of a group that no longer exists.
    pub(crate) fn remove(&self, group: &TopicFilter) {
        if let Some(current) = &mut *self.current.lock() {
            current.groups.remove(group);
        }
    }
}

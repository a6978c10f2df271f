//! Holds the delivery state of every group on the leader of one shard. That state is valid for one
//! Raft term; the next leader rebuilds it from the nodes' fetches.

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

#[derive(Default)]
pub(crate) struct SharedDispatcher {
    current: Mutex<Option<TermState>>,
    /// Signalled when messages are requeued, to wake waiting fetches.
    pub(crate) redelivery_ready: Notify,
}

struct TermState {
    term: u64,
    started_at: Instant,
    /// The revision when the term started. A group created later needs no recovery.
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

    pub(crate) fn remove(&self, group: &TopicFilter) {
        if let Some(current) = &mut *self.current.lock() {
            current.groups.remove(group);
        }
    }
}

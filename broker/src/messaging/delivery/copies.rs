//! Lets the sessions of a reactor share one copy of a large stored message, although each asks for
//! it at a different time: a retained message when it subscribes, a logged one when it resumes.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use quorate_model::ids::Revision;
use quorate_model::message_log::MessageId;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::message::{Message, MessageRef};

/// A smaller message costs each session about as much as its other state.
const MIN_SHARED_BYTES: usize = 1024;
/// The number of entries at which the first ones are pruned.
const MIN_PRUNED_LEN: usize = 64;

/// Identifies a message that never changes.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StoredAt {
    Retained(Revision, TopicName),
    Log(MessageId),
}

/// Keeps no message alive: a copy is freed with the last session or output buffer that holds it.
#[derive(Debug, Default)]
pub(crate) struct StoredCopies {
    copies: BTreeMap<StoredAt, Weak<Message>>,
    /// Twice the number of live copies at the latest pruning, which bounds the dead entries.
    prune_at_len: usize,
}

impl StoredCopies {
    /// Returns the reactor's copy of `message`, or `None` if it is too small to be shared.
    pub(crate) fn share(
        &mut self,
        message: &MessageRef<'_>,
        stored_at: impl FnOnce() -> StoredAt,
    ) -> Option<Arc<Message>> {
        if message.memory_size() < MIN_SHARED_BYTES {
            return None;
        }
        let stored_at = stored_at();
        if let Some(copy) = self.copies.get(&stored_at).and_then(Weak::upgrade) {
            return Some(copy);
        }
        if self.copies.len() >= self.prune_at_len.max(MIN_PRUNED_LEN) {
            self.copies.retain(|_, copy| copy.strong_count() > 0);
            self.prune_at_len = 2 * self.copies.len();
        }
        let copy = message.to_shared();
        self.copies.insert(stored_at, Arc::downgrade(&copy));
        Some(copy)
    }

    /// Called when the node resyncs, because it may have joined a cluster with another history.
    pub(crate) fn clear(&mut self) {
        self.copies.clear();
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Offset;
    use quorate_model::retained::QoS;

    use super::*;
    use crate::runtime::fixture::message;

    #[test]
    fn copy_is_shared_while_it_is_held_and_its_entry_is_pruned_afterwards() {
        let mut copies = StoredCopies::default();
        let payload = [0; MIN_SHARED_BYTES];
        let mut share = |offset| {
            let offset = Offset::new(offset);
            let stored_at = || StoredAt::Log(MessageId { shard: 0, offset });
            let message = message(QoS::AtLeastOnce, &payload);
            copies.share(&message, stored_at).unwrap()
        };
        let held = share(0);
        for offset in 1..1_000 {
            assert!(!Arc::ptr_eq(&held, &share(offset)));
        }
        assert!(Arc::ptr_eq(&held, &share(0)));
        assert!(copies.copies.len() <= MIN_PRUNED_LEN);
    }
}

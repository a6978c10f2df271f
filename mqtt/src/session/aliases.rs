//! Assigns MQTT 5 topic aliases for messages sent to a client.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

/// One connection's aliases. They are assigned first come, first served and never evicted, because
/// most clients receive few distinct topics.
#[derive(Debug, Default)]
pub(super) struct OutboundAliases {
    by_topic: BTreeMap<Box<str>, NonZeroU16>,
}

impl OutboundAliases {
    /// Returns the topic's alias and whether the client already knows it. Returns `None` if the
    /// topic has no alias and all `maximum` aliases are in use.
    pub(super) fn get_or_assign(
        &mut self,
        topic: &str,
        maximum: u16,
    ) -> Option<(NonZeroU16, bool)> {
        if let Some(alias) = self.by_topic.get(topic) {
            return Some((*alias, true));
        }
        let used = u16::try_from(self.by_topic.len()).ok()?;
        if used >= maximum {
            return None;
        }
        let alias = NonZeroU16::new(used + 1)?;
        self.by_topic.insert(topic.into(), alias);
        Some((alias, false))
    }

    /// Removes the most recently assigned alias, which must not have been sent to the client.
    pub(super) fn undo_assign(&mut self, topic: &str) {
        self.by_topic.remove(topic);
    }
}

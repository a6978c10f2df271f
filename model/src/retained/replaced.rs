//! The retained messages that have been replaced or cleared, but that a persistent session has yet
//! to acknowledge. They are kept, so that any node can send them to that session again.

use crate::digest::RowHasher;
use crate::ids::Revision;
use crate::retained::{Retained, RetainedMessages};
use crate::table::Schema;
use crate::topic::name::TopicName;

/// A message's topic, and the revision that stored it.
pub(crate) type RetainedId = (TopicName, Revision);

pub(crate) struct ReplacedMessages;

impl Schema for ReplacedMessages {
    const TAG: u8 = 35;
    type Key = RetainedId;
    type Value = Retained;

    fn hash((topic, _): &RetainedId, retained: &Retained, hasher: &mut RowHasher) {
        RetainedMessages::hash(topic, retained, hasher);
    }

    fn row_bytes((topic, _): &RetainedId, retained: &Retained) -> usize {
        RetainedMessages::row_bytes(topic, retained)
    }
}

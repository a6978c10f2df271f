//! The messages that a session's cursor has passed, but that it is still owed: they were stored
//! while its client had a right that it has since lost. See `docs/design/authorization.md`.

use rkyv::{Archive, Deserialize, Serialize};

use crate::access::TopicSet;
use crate::ids::{Offset, Revision};

/// The size of all holds of one session, beyond which its owner adds none.
pub const MAX_HOLD_BYTES: usize = 32 * 1024;

/// What a session stores beside its checkpoint, from cluster version 4 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Withholding {
    pub holds: Vec<Hold>,
    pub login: LoginRights,
}

/// Tells when a session may have lost a right without a change of the policy: by resuming with
/// another grant, address or user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LoginRights {
    /// The `Policy::login_fingerprint` of its latest connection.
    pub fingerprint: u64,
    /// When the fingerprint or the user last changed. A message with an earlier view revision was
    /// stored under other rights. It never decreases.
    pub since: Revision,
}

impl LoginRights {
    /// The size charged to the session. The default is not stored.
    pub(crate) fn bytes(self) -> usize {
        if self == Self::default() { 0 } else { 16 }
    }
}

impl Withholding {
    pub(crate) fn bytes(&self) -> usize {
        total_bytes(&self.holds) + self.login.bytes()
    }
}

/// Withholds the session's messages on `topics` from offset `start` up to `end`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Hold {
    pub shard: u8,
    pub start: Offset,
    pub end: Offset,
    pub topics: TopicSet,
    /// The highest view revision of the messages. A later subscription is owed none of them.
    pub revision: Revision,
    /// The fingerprint of the permissions that deny the messages. `None` once the hold is
    /// *released*: the permissions have changed, and the session is reading the messages again.
    pub denied_by: Option<u64>,
}

impl Hold {
    /// Exceeds the encoded size of a hold without filters.
    const OVERHEAD_BYTES: usize = 80;

    pub const fn filter_bytes(filter: &str) -> usize {
        16 + filter.len()
    }

    pub fn bytes(&self) -> usize {
        let filters = self.topics.all_of.iter().chain(&self.topics.none_of);
        let filters = filters.map(|filter| Self::filter_bytes(filter));
        Self::OVERHEAD_BYTES + filters.sum::<usize>()
    }

    pub fn is_empty(&self) -> bool {
        self.start >= self.end
    }
}

pub(crate) fn total_bytes(holds: &[Hold]) -> usize {
    holds.iter().map(Hold::bytes).sum()
}

/// The first offset in `shard` that is owed to a session with these holds and this cursor.
pub fn first_owed(holds: &[Hold], shard: u8, cursor: Offset) -> Offset {
    let in_shard = holds.iter().filter(|hold| hold.shard == shard);
    in_shard.map(|hold| hold.start).fold(cursor, Ord::min)
}

/// Removes the offsets of `shard` before `next`, and returns whether any was held.
pub fn skip_to(holds: &mut Vec<Hold>, shard: u8, next: Offset) -> bool {
    let was_held = first_owed(holds, shard, next) < next;
    for hold in holds.iter_mut().filter(|hold| hold.shard == shard) {
        hold.start = hold.start.max(next);
    }
    holds.retain(|hold| !hold.is_empty());
    was_held
}

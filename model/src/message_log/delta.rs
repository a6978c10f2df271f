//! The difference between two states of a shard. A core stores one for every few megabytes of the
//! Raft log, and applies those at startup in place of the entries.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Digest, Epoch, NodeId, Offset, SessionId};
use crate::message_log::addressed::AddressedOffsets;
use crate::message_log::objects::ObjectRow;
use crate::message_log::schema::LastRequest;
use crate::message_log::snapshot::{Header, check_restored};
use crate::message_log::{Run, ShardState, UnreleasedId};
use crate::state::RestoreError;

/// Each list holds the changed rows of a table, with `None` for a removed one.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub struct ShardDelta {
    header: Header,
    requests: Vec<(NodeId, Option<LastRequest>)>,
    publishers: Vec<(SessionId, Option<Epoch>)>,
    unreleased: Vec<(UnreleasedId, Option<()>)>,
    runs: Vec<(Offset, Option<Run>)>,
    addressed: Vec<(NodeId, Option<AddressedOffsets>)>,
    objects: Vec<ObjectRow>,
    digest: Digest,
}

impl ShardDelta {
    /// The work is proportional to the difference if `later` is a modified clone of `earlier`.
    pub fn between(earlier: &ShardState, later: &ShardState) -> Self {
        Self {
            header: Header::of(later),
            requests: earlier.requests.changes_to(&later.requests),
            publishers: earlier.publishers.changes_to(&later.publishers),
            unreleased: earlier.unreleased.changes_to(&later.unreleased),
            runs: earlier.runs.changes_to(&later.runs),
            addressed: earlier.addressed.changes_to(&later.addressed),
            objects: earlier.objects.changes_to(&later.objects),
            digest: later.digest(),
        }
    }

    /// Returns the later state. Fails if the delta was not made from `earlier`.
    pub fn apply_to(self, earlier: &ShardState) -> Result<ShardState, RestoreError> {
        let mut state = earlier.clone();
        self.header.write_to(&mut state);
        state.requests.apply_changes(self.requests);
        state.publishers.apply_changes(self.publishers);
        state.unreleased.apply_changes(self.unreleased);
        state.runs.apply_changes(self.runs);
        state.addressed.apply_changes(self.addressed);
        state.objects.apply_rows(self.objects);
        check_restored(&state, self.digest)?;
        Ok(state)
    }
}

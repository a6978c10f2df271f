//! One cursor for all the sessions of a reactor that keep up with the message log.
//!
//! A connected session can *follow* its reactor. Its position in each shard is then the greater of
//! its own cursor and the reactor's, so one command commits the progress of all followers. The
//! reactor's cursor is copied into the session when the session stops following.

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::{Offset, Origin};
use crate::session::PersistentSession;
use crate::table::{Schema, Table};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub(crate) struct ReactorId {
    pub origin: Origin,
    pub reactor: u8,
}

/// The cursor of one reactor, on its way to the cluster state.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReactorCursor {
    pub origin: Origin,
    pub reactor: u8,
    /// Indexed by shard.
    pub offsets: Vec<Offset>,
}

impl ReactorCursor {
    pub(crate) const fn id(&self) -> ReactorId {
        ReactorId {
            origin: self.origin,
            reactor: self.reactor,
        }
    }
}

/// For each shard, the offset before which the reactor's followers have consumed all messages.
pub(crate) struct ReactorCursors;

impl ReactorId {
    pub(crate) fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_u64(self.origin.node.get());
        hasher.write_u64(self.origin.incarnation.get());
        hasher.write_u64(u64::from(self.reactor));
    }
}

impl Schema for ReactorCursors {
    const TAG: u8 = 32;
    type Key = ReactorId;
    type Value = Vec<Offset>;

    fn hash(id: &ReactorId, offsets: &Vec<Offset>, hasher: &mut RowHasher) {
        id.hash(hasher);
        offsets.iter().for_each(|next| hasher.write_u64(next.get()));
    }

    fn row_bytes(_: &ReactorId, offsets: &Vec<Offset>) -> usize {
        32 + 8 * offsets.len()
    }
}

impl Table<ReactorCursors> {
    /// The cursor of the reactor that `session` follows. Empty if there is none.
    fn followed_by(&self, session: &PersistentSession) -> &[Offset] {
        let offsets = session.follows.as_ref().and_then(|id| self.get(id));
        offsets.map_or(&[], Vec::as_slice)
    }

    /// The first offset in `shard` that `session` has not consumed.
    pub(crate) fn position(&self, session: &PersistentSession, shard: u8) -> Offset {
        let followed = self.followed_by(session).get(usize::from(shard));
        (session.cursors.next(shard)).max(followed.copied().unwrap_or_default())
    }

    /// Makes `session` independent of its reactor, without changing its position.
    pub(crate) fn detach(&self, session: &mut PersistentSession) {
        for (shard, next) in (0..=u8::MAX).zip(self.followed_by(session)) {
            session.cursors.skip_to(shard, *next);
        }
        session.follows = None;
    }

    /// Whether the stored cursor is behind `cursor` in any shard.
    pub(crate) fn is_behind(&self, cursor: &ReactorCursor) -> bool {
        let stored = self.get(&cursor.id()).map_or(&[][..], Vec::as_slice);
        let mut offsets = cursor.offsets.iter().enumerate();
        offsets.any(|(shard, next)| *next > stored.get(shard).copied().unwrap_or_default())
    }

    /// Moves a reactor's cursor forward.
    pub(crate) fn advance(&mut self, id: ReactorId, offsets: &[Offset]) {
        let mut merged = self.get(&id).cloned().unwrap_or_default();
        merged.resize(merged.len().max(offsets.len()), Offset::default());
        for (stored, next) in merged.iter_mut().zip(offsets) {
            *stored = (*stored).max(*next);
        }
        self.insert(id, merged);
    }

    pub(crate) fn remove_node(&mut self, origin: Origin) {
        let [first, last] = [0, u8::MAX].map(|reactor| ReactorId { origin, reactor });
        let ids: Vec<ReactorId> = self.range(first..=last).map(|(id, _)| *id).collect();
        for id in ids {
            self.remove(&id);
        }
    }
}

//! Chooses the entries that a full table of `contests` drops.
//!
//! One client can cause any number of entries, by publishing or by subscribing. Each therefore
//! counts both for its publisher and for its *audience*, and those of the largest go first.

use std::cmp::Reverse;
use std::collections::HashMap;

use foldhash::fast::RandomState;
use quorate_mqtt::time::MonotonicTime;

use crate::util::ids::SessionKey;

/// Approximates a set of subscribers by its lowest and highest key. One session cannot take over
/// the topics of others by subscribing to them too: those then have another audience than the ones
/// that it gets alone. Two sessions can, for the subscribers whose keys lie between theirs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Audience {
    lowest: SessionKey,
    highest: SessionKey,
}

/// Whom a topic's entry counts for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cause {
    /// Of all the topic's copies.
    pub(super) audience: Audience,
    /// The client hash of the last copy.
    pub(super) publisher: Option<u64>,
    pub(super) last_copy_at: MonotonicTime,
}

/// The larger of an entry's two totals, the smaller one, and its age. The highest is dropped first.
type Rank = (usize, usize, Reverse<MonotonicTime>);

/// Divides the entries of a table into those that it keeps and those that it drops.
#[derive(Default)]
pub(super) struct Selection {
    audiences: HashMap<Audience, usize, RandomState>,
    publishers: HashMap<Option<u64>, usize, RandomState>,
    /// Entries of equal rank are all dropped, so that the order of a hash table has no effect.
    first_dropped: Option<Rank>,
}

impl Audience {
    /// `None` if there are no sessions.
    pub(super) fn of(sessions: impl Iterator<Item = SessionKey>) -> Option<Self> {
        let audiences = sessions.map(|session| Self {
            lowest: session,
            highest: session,
        });
        audiences.reduce(Self::union)
    }

    fn union(self, other: Self) -> Self {
        Self {
            lowest: self.lowest.min(other.lowest),
            highest: self.highest.max(other.highest),
        }
    }
}

impl Cause {
    pub(super) fn add(&mut self, later: Self) {
        let audience = self.audience.union(later.audience);
        *self = Self { audience, ..later };
    }
}

impl Selection {
    /// Selects entries whose sizes add up to at most `limit`.
    pub(super) fn new(entries: impl Iterator<Item = (Cause, usize)> + Clone, limit: usize) -> Self {
        let mut selection = Self::default();
        for (cause, size) in entries.clone() {
            *selection.audiences.entry(cause.audience).or_default() += size;
            *selection.publishers.entry(cause.publisher).or_default() += size;
        }
        let ranked = entries.map(|(cause, size)| (selection.rank(cause), size));
        let mut ranked: Vec<(Rank, usize)> = ranked.collect();
        ranked.sort_unstable();
        let mut total = 0;
        for (rank, size) in ranked {
            total += size;
            if total > limit {
                selection.first_dropped = Some(rank);
                break;
            }
        }
        selection
    }

    /// `cause` must be that of one of the entries.
    pub(super) fn keeps(&self, cause: Cause) -> bool {
        self.first_dropped
            .is_none_or(|dropped| self.rank(cause) < dropped)
    }

    fn rank(&self, cause: Cause) -> Rank {
        let of_audience = self.audiences[&cause.audience];
        let of_publisher = self.publishers[&cause.publisher];
        (
            of_audience.max(of_publisher),
            of_audience.min(of_publisher),
            Reverse(cause.last_copy_at),
        )
    }
}

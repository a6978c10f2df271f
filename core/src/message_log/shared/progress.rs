//! The two ways in which a group records what has become of its messages.

use quorate_model::ids::Offset;

use super::cursor::Cursor;
use super::schedule::Schedule;

pub(super) enum Progress {
    /// For a logged group: every message is ready at once, and a checkpoint stops at the oldest one
    /// that is unacknowledged.
    Cursor(Cursor),
    /// For an object: a message may have to wait, and a checkpoint passes it by making it pending.
    Schedule(Box<Schedule>),
}

impl Progress {
    /// Returns a message that may have become ready.
    pub(super) fn on_acked(&mut self, offset: Offset) -> Option<Offset> {
        match self {
            Self::Cursor(cursor) => {
                cursor.on_acked(offset);
                None
            }
            Self::Schedule(schedule) => schedule.on_acked(offset),
        }
    }

    /// Whether an unacknowledged message may be assigned now.
    pub(super) fn is_ready(&self, offset: Offset) -> bool {
        match self {
            Self::Cursor(_) => true,
            Self::Schedule(schedule) => schedule.ready(offset).is_some(),
        }
    }

    /// Whether the message is kept here, ready or not, or may be later.
    pub(super) fn is_scheduled(&self, offset: Offset) -> bool {
        match self {
            Self::Cursor(_) => false,
            Self::Schedule(schedule) => {
                schedule.get(offset).is_some() || schedule.may_be_loaded_later(offset)
            }
        }
    }

    pub(super) fn failed_attempts(&self, offset: Offset) -> u32 {
        match self {
            Self::Cursor(_) => 0,
            Self::Schedule(schedule) => schedule.get(offset).map_or(0, |row| row.failed_attempts),
        }
    }

    /// Whether the scan must pause.
    pub(super) fn is_full(&self) -> bool {
        match self {
            Self::Cursor(cursor) => cursor.has_too_many_acks(),
            Self::Schedule(schedule) => schedule.is_full(),
        }
    }
}

//! What a persistent session has last sent to the cluster state, and whether that needs renewing.

use std::mem;

use quorate_model::session::SessionCheckpoint;

/// A checkpoint with more offsets than this takes over 2 KiB.
const MAX_PIPELINED_OFFSETS: usize = 256;
/// A stream's cursor is as large as this many offsets.
const OFFSETS_PER_STREAM: usize = 4;

#[derive(Debug)]
pub(crate) struct CheckpointState {
    /// The session is on its reactor's list of sessions to checkpoint.
    is_scheduled: bool,
    /// The checkpoint most recently proposed.
    last: SessionCheckpoint,
    last_seq: u32,
    status: Status,
    /// The session kept up in the last period, so it may follow its reactor's cursor.
    keeps_up: bool,
    /// The last checkpoint that made the session a follower, until a later one has committed.
    followed_until: Option<u32>,
    /// A PUBREL waits for a checkpoint that is to follow the result of the last.
    is_deferred: bool,
}

/// What has become of the last checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Proposed,
    Committed,
}

impl CheckpointState {
    pub(super) const fn new(stored: SessionCheckpoint) -> Self {
        Self {
            is_scheduled: false,
            last: stored,
            last_seq: 0,
            status: Status::Committed,
            keeps_up: false,
            followed_until: None,
            is_deferred: false,
        }
    }

    pub(super) const fn last(&self) -> &SessionCheckpoint {
        &self.last
    }

    #[cfg(test)]
    pub(crate) const fn last_seq(&self) -> u32 {
        self.last_seq
    }

    /// Returns whether the caller must add the session to its reactor's list.
    pub(crate) const fn schedule(&mut self) -> bool {
        !mem::replace(&mut self.is_scheduled, true)
    }

    /// Defers the checkpoint for a PUBREC if a large one is in flight, and returns whether it has.
    /// Each PUBREC of four bytes could otherwise add 75 KB to the queue of commits.
    pub(crate) fn defer_if_busy(&mut self) -> bool {
        let cursors = self.last.cursors.iter();
        let listed: usize = cursors
            .map(|cursor| cursor.received.len() + cursor.unconfirmed.len())
            .sum();
        let offsets = listed + OFFSETS_PER_STREAM * self.last.streams.len();
        self.is_deferred = !self.is_committed() && offsets > MAX_PIPELINED_OFFSETS;
        self.is_deferred
    }

    /// Whether a deferred checkpoint is due, now that checkpoint `seq` has committed or failed.
    pub(crate) const fn take_deferred(&mut self, seq: u32) -> bool {
        seq == self.last_seq && mem::replace(&mut self.is_deferred, false)
    }

    /// Records that the session has been taken from its reactor's list.
    pub(crate) const fn end_period(&mut self, keeps_up: bool) {
        self.is_scheduled = false;
        self.keeps_up = keeps_up;
    }

    pub(super) const fn keeps_up(&self) -> bool {
        self.keeps_up
    }

    pub(super) const fn fall_behind(&mut self) {
        self.keeps_up = false;
    }

    /// Whether the cluster may regard the session as a follower of its reactor's cursor.
    pub(crate) const fn may_follow(&self) -> bool {
        self.followed_until.is_some()
    }

    /// Has the next checkpoint proposed even if nothing changes, because the cluster may have
    /// rejected the last.
    pub(crate) fn invalidate(&mut self) {
        self.last.cursors.clear();
    }

    /// The reactor's cursor stands for the offsets of a follower.
    pub(super) fn has_changed(&self, checkpoint: &SessionCheckpoint) -> bool {
        match checkpoint.follows {
            Some(_) => !checkpoint.differs_only_in_offsets(&self.last),
            None => *checkpoint != self.last,
        }
    }

    pub(super) fn on_proposed(&mut self, seq: u32, checkpoint: &SessionCheckpoint) {
        assert!(seq > self.last_seq, "checkpoint {seq} is out of order");
        if checkpoint.follows.is_some() {
            self.followed_until = Some(seq);
        }
        self.last.clone_from(checkpoint);
        self.last_seq = seq;
        self.status = Status::Proposed;
    }

    pub(super) fn on_committed(&mut self, seq: u32) {
        self.followed_until.take_if(|followed| *followed < seq);
        if seq == self.last_seq {
            self.status = Status::Committed;
        }
    }

    pub(super) fn is_committed(&self) -> bool {
        self.status == Status::Committed
    }

    /// Whether no checkpoint is in flight or due.
    pub(super) fn is_settled(&self) -> bool {
        self.is_committed() && !self.is_scheduled
    }
}

//! Records when each *right* (a user's permission to log in, publish or subscribe) was granted and
//! revoked.
//!
//! A right is certainly held from when the command that grants it returns until the first attempt
//! to revoke it starts. It is certainly not held once any such attempt has succeeded. In between,
//! it may or may not be held.

use std::ops::Range;

use crate::history::{Access, Micros, Right, RightChange};
use crate::topics;

/// The rights that changed during a run.
#[derive(Debug, Default)]
pub struct Rights(Vec<RightRecord>);

/// A time is `Micros::MAX` if its event never occurred.
#[derive(Debug)]
struct RightRecord {
    right: Right,
    /// Starts at 0 if the right was held from the outset.
    held: Range<Micros>,
    revoked_at: Micros,
}

impl Right {
    /// Whether `user` needs this right for `access` to `topic`.
    pub fn covers(&self, user: Option<&str>, access: Access, topic: &str) -> bool {
        user == Some(self.user.as_str())
            && (self.access == access || self.access == Access::Login)
            && topics::matches(&self.topic, topic)
    }
}

impl Rights {
    /// Records the start of a change, and returns the index to pass to `complete`.
    pub(super) fn invoke(&mut self, at: Micros, right: &Right, change: RightChange) -> usize {
        let index = self.0.iter().position(|record| record.right == *right);
        let index = index.unwrap_or_else(|| {
            let since = match change {
                RightChange::Grant => Micros::MAX,
                RightChange::Remove | RightChange::Deny => 0,
            };
            self.0.push(RightRecord {
                right: right.clone(),
                held: since..Micros::MAX,
                revoked_at: Micros::MAX,
            });
            self.0.len() - 1
        });
        if change != RightChange::Grant {
            let held = &mut self.0[index].held;
            held.end = held.end.min(at);
        }
        index
    }

    pub(super) fn complete(&mut self, at: Micros, index: usize, change: RightChange) {
        let record = &mut self.0[index];
        match change {
            RightChange::Grant => record.held.start = record.held.start.min(at),
            RightChange::Remove | RightChange::Deny => {
                record.revoked_at = record.revoked_at.min(at);
            }
        }
    }

    /// The period in which `user` was certainly allowed `access` to a topic or topic filter. It is
    /// `0..Micros::MAX` if no change concerned that request.
    pub fn held(&self, user: Option<&str>, access: Access, topic: &str) -> Range<Micros> {
        let topic = topics::split_shared(topic).map_or(topic, |(_, filter)| filter);
        let records = self.0.iter();
        let needed = records.filter(|record| record.right.covers(user, access, topic));
        needed.fold(0..Micros::MAX, |held, record| {
            held.start.max(record.held.start)..held.end.min(record.held.end)
        })
    }

    /// Whether a subscription of `user` to `filter` may have lost its right by the end of the run.
    pub fn may_be_suspended(&self, user: Option<&str>, filter: &str) -> bool {
        self.held(user, Access::Subscribe, filter).end < Micros::MAX
    }

    /// Whether the removal of `user` had been invoked by `at`.
    pub fn may_be_removed(&self, user: Option<&str>, at: Micros) -> bool {
        self.0.iter().any(|RightRecord { right, held, .. }| {
            right.access == Access::Login && user == Some(right.user.as_str()) && held.end <= at
        })
    }

    /// The revoked rights, each with the time at which its revocation returned.
    pub fn revoked(&self) -> impl Iterator<Item = (&Right, Micros)> {
        let records = self.0.iter();
        let revoked = records.filter(|record| record.revoked_at < Micros::MAX);
        revoked.map(|record| (&record.right, record.revoked_at))
    }
}

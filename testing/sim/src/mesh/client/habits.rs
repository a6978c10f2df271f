//! What clients do now and then, besides speaking.

use super::Client;
use crate::mesh::event::{Deed, Leaving};
use crate::mesh::plan::Habit;

const SESSION_S: u32 = 60;
/// Of who stays away for longer at times.
const SHORT_SESSION_S: u64 = 3;

impl Client {
    /// How long its session lasts without it.
    pub(super) const fn session_expiry_s(&self) -> u32 {
        match (self.plan.keeps_session, self.plan.habit) {
            (false, _) => 0,
            (true, Some(Habit::StaysAway { .. })) => SHORT_SESSION_S as u32,
            (true, _) => SESSION_S,
        }
    }

    pub(super) fn follow(&mut self, now: u64, habit: Habit) {
        match habit {
            Habit::Breaks { .. } => {
                let is_polite = self.rng.percent(30);
                let why = if is_polite {
                    Leaving::Parted
                } else {
                    Leaving::Broken
                };
                self.leave(now, why);
            }
            Habit::StaysAway { .. } => {
                self.leave(now, Leaving::Parted);
                self.enters_at = now + self.rng.between(100, 2 * SHORT_SESSION_S * 1_000);
            }
            Habit::Hops { .. } => {
                self.former.extend(self.link.take());
                self.look_elsewhere();
                self.enters_at = now;
            }
            Habit::ChangesItsMind { .. } => {
                if !self.dialogue.is_idle() || self.plan.wanted.is_empty() {
                    return;
                }
                let wanted = self.rng.pick(&self.plan.wanted).clone();
                self.observe(Deed::Unsubscribes {
                    session: self.dialogue.number,
                    filter: wanted.filter.clone(),
                });
                if let Some(link) = &mut self.link {
                    self.dialogue.unsubscribe(&mut link.wire, &wanted);
                }
            }
        }
    }
}

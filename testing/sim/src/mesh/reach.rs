//! What mesh runs came to, so that one that reaches nothing is noticed.

use std::fmt;
use std::ops::AddAssign;

use crate::mesh::event::{Deed, Event, Leaving, Observation};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MeshReach {
    pub crashes: u64,
    pub visits: u64,
    pub taken_over: u64,
    pub subscriptions: u64,
    pub published: u64,
    pub acknowledged: u64,
    pub refused: u64,
    pub received: u64,
}

impl MeshReach {
    pub fn observe(&mut self, event: &Event) {
        let deed = match &event.what {
            Observation::Crashed => return self.crashes += 1,
            Observation::Client { deed, .. } => deed,
            _ => return,
        };
        let counted = match deed {
            Deed::Enters { .. } => &mut self.visits,
            Deed::Leaves {
                why: Leaving::Ended(Some(SESSION_TAKEN_OVER)),
                ..
            } => &mut self.taken_over,
            Deed::Subscribed { .. } => &mut self.subscriptions,
            Deed::Publishes(_) => &mut self.published,
            Deed::Acknowledged { is_taken: true, .. } => &mut self.acknowledged,
            Deed::Acknowledged { .. } => &mut self.refused,
            Deed::Received(_) => &mut self.received,
            _ => return,
        };
        *counted += 1;
    }
}

/// The reason code of the standard.
const SESSION_TAKEN_OVER: u8 = 0x8e;

impl AddAssign for MeshReach {
    fn add_assign(&mut self, other: Self) {
        self.crashes += other.crashes;
        self.visits += other.visits;
        self.taken_over += other.taken_over;
        self.subscriptions += other.subscriptions;
        self.published += other.published;
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.received += other.received;
    }
}

impl fmt::Display for MeshReach {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} crashes, {} connections, {} taken over, {} subscriptions; {} published, {} \
             acknowledged, {} refused, {} received",
            self.crashes,
            self.visits,
            self.taken_over,
            self.subscriptions,
            self.published,
            self.acknowledged,
            self.refused,
            self.received,
        )
    }
}

//! Coverage counters of the membership simulation (`--membership`), in which Raft nodes join, leave
//! and change address. They reveal runs that pass only because they exercise nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::AddAssign;

use quorate_model::cluster::event::EventKind;
use quorate_model::ids::ClusterId;

use crate::membership::event::{Event, Observation};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MembershipCoverage {
    /// Nodes admitted to a cluster.
    pub admitted: u64,
    /// Nodes removed from a cluster.
    pub removed: u64,
    /// Completed rotations of the certificate authority.
    pub rotations: u64,
    pub crashes: u64,
    pub snapshots_installed: u64,
    /// Acknowledged writes of cluster settings.
    pub writes: u64,
    /// How often each fault point (a protocol step at which a crash can be injected) was reached.
    pub fault_points: BTreeMap<String, u64>,
    /// The Raft entries, by cluster and revision (log index), whose membership events have been
    /// counted. Every member reports each entry, but it must count only once.
    counted_revisions: BTreeSet<(ClusterId, u64)>,
}

impl MembershipCoverage {
    pub fn observe(&mut self, event: &Event) {
        match &event.observation {
            Observation::Crashed => self.crashes += 1,
            Observation::FaultPointReached { point } => {
                *self.fault_points.entry(point.clone()).or_default() += 1;
            }
            Observation::WriteAcked { .. } => self.writes += 1,
            Observation::Applied(state) if state.is_from_snapshot => self.snapshots_installed += 1,
            Observation::Applied(state) if !state.membership_events.is_empty() => {
                if !self
                    .counted_revisions
                    .insert((state.cluster, state.revision))
                {
                    return;
                }
                for entry in &state.membership_events {
                    self.admitted += u64::from(matches!(entry, EventKind::Admitted { .. }));
                    self.removed += u64::from(matches!(entry, EventKind::Removed { .. }));
                    // A rotation ends with the removal of the old certificate authority.
                    let is_rotation = matches!(entry, EventKind::AuthorityRemoved { .. });
                    self.rotations += u64::from(is_rotation);
                }
            }
            _ => {}
        }
    }
}

impl AddAssign<&Self> for MembershipCoverage {
    fn add_assign(&mut self, other: &Self) {
        self.admitted += other.admitted;
        self.removed += other.removed;
        self.rotations += other.rotations;
        self.crashes += other.crashes;
        self.snapshots_installed += other.snapshots_installed;
        self.writes += other.writes;
        for (point, count) in &other.fault_points {
            *self.fault_points.entry(point.clone()).or_default() += count;
        }
    }
}

impl fmt::Display for MembershipCoverage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} admitted, {} removed, {} rotations, {} crashes, {} snapshots installed, {} writes; \
             fault points:",
            self.admitted,
            self.removed,
            self.rotations,
            self.crashes,
            self.snapshots_installed,
            self.writes
        )?;
        self.fault_points
            .iter()
            .try_for_each(|(point, count)| write!(formatter, " {point} {count}"))
    }
}

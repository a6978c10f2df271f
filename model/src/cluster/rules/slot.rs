//! Assignment of election slots, which stagger the times at which cores (the nodes that run Raft)
//! start elections.
//!
//! Invariant: every core has a unique slot below `MAX_CORES`, and other nodes have none.

use std::collections::BTreeSet;

use crate::cluster::member::Member;
use crate::limits::MAX_CORES;

/// The slot for a joining core. There are `MAX_CORES` slots, so one is free whenever another core
/// may join.
pub(crate) fn lowest_free_slot<'a>(members: impl Iterator<Item = &'a Member>) -> u32 {
    let used: BTreeSet<u32> = members.filter_map(|member| member.election_slot).collect();
    let mut free = 0;
    while used.contains(&free) {
        free += 1;
    }
    free
}

/// Returns the first member whose slot is missing, duplicated, out of range or held by a non-core.
pub(crate) fn find_invalid_slot<'a>(
    mut members: impl Iterator<Item = &'a Member>,
) -> Option<&'a Member> {
    let mut used = BTreeSet::new();
    members.find(|member| match member.election_slot {
        Some(slot) => !member.roles.is_core() || slot as usize >= MAX_CORES || !used.insert(slot),
        None => member.roles.is_core(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::member::Roles;
    use crate::samples::member;

    fn with_slots(slots: &[Option<u32>]) -> Vec<Member> {
        let slots = slots.iter().zip(1..);
        let members = slots.map(|(slot, id)| Member {
            election_slot: *slot,
            ..member(id, &format!("n{id}@h"))
        });
        members.collect()
    }

    #[test]
    fn lowest_free_slot_fills_gaps() {
        for (slots, free) in [
            (vec![], 0),
            (vec![Some(0), Some(1)], 2),
            (vec![Some(1), Some(3)], 0),
            (vec![Some(3), None, Some(0)], 1),
        ] {
            assert_eq!(lowest_free_slot(with_slots(&slots).iter()), free);
        }
    }

    #[test]
    fn invalid_slots_are_detected() {
        let offender =
            |members: &[Member]| find_invalid_slot(members.iter()).map(|member| member.id.get());
        let last = MAX_CORES as u32 - 1;
        assert_eq!(offender(&with_slots(&[Some(last), Some(0)])), None);
        assert_eq!(offender(&with_slots(&[Some(0), Some(last + 1)])), Some(2));
        assert_eq!(offender(&with_slots(&[Some(0), None])), Some(2));
        assert_eq!(offender(&with_slots(&[Some(1), Some(0), Some(1)])), Some(3));

        let mut members = with_slots(&[Some(0), None]);
        members[1].roles = Roles::Replicant;
        assert_eq!(offender(&members), None);
        members[1].election_slot = Some(1);
        assert_eq!(offender(&members), Some(2));
        members[1].roles = Roles::Both;
        assert_eq!(offender(&members), None);
    }
}

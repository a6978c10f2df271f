//! Ownership rules for MQTT client IDs.
//!
//! A node becomes the owner of a client ID with a compare-and-set *claim*. The claim's revision
//! (the index of its Raft entry) is the owner's *epoch*, a fencing token by which commands from
//! previous owners are recognised and rejected.

use crate::ids::{Epoch, Origin, Revision};
use crate::session::owner::Owner;

/// Compare-and-set: succeeds if `expected` is the current owner's epoch, or is `None` and the
/// client has no owner.
///
/// `revision` is the index of the Raft entry being applied, which may contain several claims. A
/// claim cannot replace one from the same entry, because both owners would get the same epoch. Two
/// owners can still share an epoch if the first one's incarnation ends within that entry, but its
/// commands are then rejected for their outdated incarnation.
pub fn may_claim(owner: Option<&Owner>, expected: Option<Epoch>, revision: Revision) -> bool {
    let current = owner.map(|owner| owner.epoch);
    current == expected && current != Some(Epoch::new(revision))
}

/// Only the owning node may release a client, and only under the current epoch.
pub fn may_release(owner: Option<&Owner>, origin: Origin, epoch: Epoch) -> bool {
    owner.is_some_and(|owner| owner.node == origin.node && owner.epoch == epoch)
}

/// Whether a command from `origin` under `epoch` is stale: the client has since been released, or
/// claimed by another node, incarnation or connection.
pub fn is_fenced(current_owner: Option<&Owner>, origin: Origin, epoch: Epoch) -> bool {
    current_owner.is_none_or(|owner| {
        owner.node != origin.node || owner.incarnation != origin.incarnation || owner.epoch != epoch
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{epoch, origin};

    fn owner(node: u64, incarnation: u64, revision: u64) -> Owner {
        let Origin { node, incarnation } = origin(node, incarnation);
        Owner {
            user: None,
            node,
            incarnation,
            epoch: epoch(revision),
            is_connected: true,
            waiters: Box::default(),
        }
    }

    #[test]
    fn claim_requires_the_current_epoch() {
        let holder = owner(1, 1, 5);
        let now = Revision::new(9);
        for (current_owner, expected, granted) in [
            (None, None, true),
            (None, Some(epoch(5)), false),
            (Some(&holder), None, false),
            (Some(&holder), Some(epoch(4)), false),
            (Some(&holder), Some(epoch(5)), true),
        ] {
            let result = may_claim(current_owner, expected, now);
            assert_eq!(result, granted, "{current_owner:?} {expected:?}");
        }
        // Guessing the revision of the entry being applied does not win the claim.
        assert!(!may_claim(Some(&owner(1, 1, 9)), Some(epoch(9)), now));
    }

    #[test]
    fn only_the_owner_can_release() {
        let holder = owner(1, 2, 5);
        assert!(may_release(Some(&holder), origin(1, 2), epoch(5)));
        assert!(!may_release(Some(&holder), origin(2, 2), epoch(5)));
        assert!(!may_release(Some(&holder), origin(1, 2), epoch(4)));
        assert!(!may_release(None, origin(1, 2), epoch(5)));
    }

    #[test]
    fn fencing_checks_node_incarnation_and_epoch() {
        let holder = owner(1, 2, 5);
        assert!(!is_fenced(Some(&holder), origin(1, 2), epoch(5)));
        assert!(is_fenced(Some(&holder), origin(2, 2), epoch(5)));
        assert!(is_fenced(Some(&holder), origin(1, 1), epoch(5)));
        assert!(is_fenced(Some(&holder), origin(1, 2), epoch(4)));
        assert!(is_fenced(None, origin(1, 2), epoch(5)));
    }
}

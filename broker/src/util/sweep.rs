//! Visits every slot of a slab, a bounded number in each turn.

use std::collections::BTreeMap;
use std::ops::Bound;

use quorate_model::ids::TenantId;

/// Walks a table in a circle. A restart continues from the current slot, so that frequent restarts
/// cannot keep the last slots from being visited.
#[derive(Debug, Default)]
pub(crate) struct Sweep {
    /// The size of the table at the last restart. Entries added later need no visit.
    slots: u32,
    next_slot: u32,
    remaining: u32,
    /// Slots that may still be visited in this turn.
    budget: u32,
}

impl Sweep {
    pub(crate) const fn start_turn(&mut self, budget: u32) {
        self.budget = budget;
    }

    /// Accounts for a costly visit. The last one of a turn may exceed the budget.
    pub(crate) const fn spend(&mut self, cost: u32) {
        self.budget = self.budget.saturating_sub(cost);
    }

    pub(crate) const fn restart(&mut self, slots: u32) {
        self.slots = slots;
        self.remaining = slots;
    }

    pub(crate) const fn is_active(&self) -> bool {
        self.remaining > 0
    }

    /// Returns `None` if the sweep or this turn's share of it is complete.
    pub(crate) fn next_slot(&mut self) -> Option<u32> {
        self.budget = self.budget.checked_sub(1).filter(|_| self.is_active())?;
        let slot = self.next_slot % self.slots;
        self.next_slot = slot + 1;
        self.remaining -= 1;
        Some(slot)
    }
}

/// Walks the slots of some tenants, which take turns, so that a large one delays no other.
#[derive(Debug, Default)]
pub(crate) struct TenantSweeps {
    passes: BTreeMap<TenantId, Pass>,
    /// The tenant that has had the latest step.
    last: TenantId,
    /// Steps that may still be taken in this turn.
    budget: u32,
}

#[derive(Clone, Copy, Debug, Default)]
struct Pass {
    next_slot: u32,
    /// Another pass follows. Starting again at once could keep the last slots from being visited.
    is_repeated: bool,
}

impl TenantSweeps {
    pub(crate) const fn start_turn(&mut self, budget: u32) {
        self.budget = budget;
    }

    pub(crate) fn restart(&mut self, tenant: TenantId) {
        let pass = self.passes.entry(tenant).or_default();
        pass.is_repeated = pass.next_slot > 0;
    }

    pub(crate) fn is_active(&self) -> bool {
        !self.passes.is_empty()
    }

    /// The tenant of the slot that [`Self::next_slot`] has just returned.
    pub(crate) const fn latest(&self) -> TenantId {
        self.last
    }

    /// `first_from` finds a tenant's first slot from the given one on. Returns `None` if all sweeps
    /// or this turn's share of them are complete.
    pub(crate) fn next_slot(
        &mut self,
        first_from: impl Fn(TenantId, u32) -> Option<u32>,
    ) -> Option<u32> {
        while self.budget > 0 && self.is_active() {
            self.budget -= 1;
            let after_last = (Bound::Excluded(self.last), Bound::Unbounded);
            let next = self.passes.range(after_last).next();
            let (&tenant, &pass) = next.or_else(|| self.passes.first_key_value())?;
            self.last = tenant;
            if let Some(slot) = first_from(tenant, pass.next_slot) {
                let next_slot = slot + 1;
                self.passes.insert(tenant, Pass { next_slot, ..pass });
                return Some(slot);
            }
            if pass.is_repeated {
                self.passes.insert(tenant, Pass::default());
            } else {
                self.passes.remove(&tenant);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turn(sweep: &mut Sweep) -> Vec<u32> {
        sweep.start_turn(3);
        std::iter::from_fn(|| sweep.next_slot()).collect()
    }

    #[test]
    fn restart_visits_every_slot_again_and_the_unvisited_ones_first() {
        let mut sweep = Sweep::default();
        sweep.restart(4);
        assert_eq!(turn(&mut sweep), [0, 1, 2]);
        sweep.restart(5);
        assert_eq!(turn(&mut sweep), [3, 4, 0]);
        assert_eq!(turn(&mut sweep), [1, 2]);
        assert!(!sweep.is_active());
    }

    #[test]
    fn changed_tenants_take_turns_and_no_other_is_visited() {
        let owners = [1, 1, 1, 3, 2].map(TenantId::new);
        let first_from =
            |tenant, from: u32| (from..5).find(|slot| owners[*slot as usize] == tenant);
        let visit = |sweeps: &mut TenantSweeps, budget| {
            sweeps.start_turn(budget);
            Vec::from_iter(std::iter::from_fn(|| sweeps.next_slot(first_from)))
        };
        let mut sweeps = TenantSweeps::default();
        sweeps.restart(owners[0]);
        sweeps.restart(owners[4]);
        assert_eq!(visit(&mut sweeps, 3), [0, 4, 1]);
        sweeps.restart(owners[0]);
        assert_eq!(visit(&mut sweeps, 100), [2, 0, 1, 2]);
        assert!(!sweeps.is_active());
    }
}

//! Visits every slot of a slab, a bounded number in each turn.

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
}

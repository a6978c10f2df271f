//! A limit on outstanding work that adapts to keep the work's delay near a target.

use std::ops::RangeInclusive;

/// In each round of completions, the limit doubles if they were timely, and halves if they were late.
#[derive(Clone, Debug)]
pub(crate) struct Window {
    limit: usize,
    bounds: RangeInclusive<usize>,
    /// Late work that has not reduced the limit yet: 0 or 1.
    late_remainder: usize,
}

impl Window {
    /// Starts at the lower bound.
    pub(crate) const fn new(bounds: RangeInclusive<usize>) -> Self {
        Self {
            limit: *bounds.start(),
            bounds,
            late_remainder: 0,
        }
    }

    pub(crate) const fn limit(&self) -> usize {
        self.limit
    }

    pub(crate) const fn is_smallest(&self) -> bool {
        self.limit == *self.bounds.start()
    }

    /// Records timely work. Call this only while the limit holds work back: otherwise the work says
    /// nothing about a higher one.
    pub(crate) fn grow(&mut self, completed: usize) {
        self.limit = (self.limit + completed).min(*self.bounds.end());
    }

    /// Records late work.
    pub(crate) fn shrink(&mut self, completed: usize) {
        let late = completed + self.late_remainder;
        self.late_remainder = late % 2;
        self.limit = self
            .limit
            .saturating_sub(late / 2)
            .max(*self.bounds.start());
    }
}

//! Fixed-rate send schedule for latency measurements.

/// Yields the intended send time of each message at a fixed rate. A message keeps its intended time
/// even if it is sent late, so latency measured from that time includes the sender's delay. This
/// avoids coordinated omission.
#[derive(Clone, Debug)]
pub struct Schedule {
    start_ns: u64,
    rate_per_s: u32,
    next_index: u64,
}

impl Schedule {
    pub const fn new(start_ns: u64, rate_per_s: u32) -> Self {
        Self {
            start_ns,
            rate_per_s,
            next_index: 0,
        }
    }

    /// Returns the index and intended send time of the next message, if it is due.
    pub fn pop_due(&mut self, now_ns: u64) -> Option<(u64, u64)> {
        let intended_ns = self.next_ns();
        if intended_ns > now_ns {
            return None;
        }
        let index = self.next_index;
        self.next_index += 1;
        Some((index, intended_ns))
    }

    /// Computed from the start time, so that rounding errors do not accumulate.
    fn next_ns(&self) -> u64 {
        let offset_ns =
            u128::from(self.next_index) * 1_000_000_000 / u128::from(self.rate_per_s.max(1));
        self.start_ns + offset_ns as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pop_all_due(schedule: &mut Schedule, now_ns: u64) -> Vec<(u64, u64)> {
        std::iter::from_fn(|| schedule.pop_due(now_ns)).collect()
    }

    #[test]
    fn messages_become_due_at_fixed_intervals() {
        let mut schedule = Schedule::new(1_000, 1_000_000);
        assert!(pop_all_due(&mut schedule, 999).is_empty());
        assert_eq!(pop_all_due(&mut schedule, 1_000), [(0, 1_000)]);
        assert!(pop_all_due(&mut schedule, 1_999).is_empty());
        assert_eq!(pop_all_due(&mut schedule, 2_000), [(1, 2_000)]);
    }

    #[test]
    fn late_sender_gets_intended_times() {
        let mut schedule = Schedule::new(0, 1_000_000);
        let expected = [(0, 0), (1, 1_000), (2, 2_000), (3, 3_000)];
        assert_eq!(pop_all_due(&mut schedule, 3_500), expected);
    }

    #[test]
    fn rounding_errors_do_not_accumulate() {
        let mut schedule = Schedule::new(0, 3);
        let last = pop_all_due(&mut schedule, 10_000_000_000).last().copied();
        assert_eq!(last, Some((30, 10_000_000_000)));
    }
}

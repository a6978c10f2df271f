//! The memory that sessions share for their *wide* in-flight windows.
//!
//! A session that the budget holds back has messages in flight, so its client's next ack makes it
//! try again.

/// Every session may have this many messages in flight. A window with more is wide.
pub(super) const BASE_WINDOW: usize = 32;

/// The budget as one session sees it, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct WindowBudget {
    pub limit: usize,
    pub used_by_others: usize,
}

impl WindowBudget {
    pub const UNLIMITED: Self = Self {
        limit: usize::MAX,
        used_by_others: 0,
    };

    /// The size up to which the session's window may grow. Half of the budget is reserved for
    /// connections that have acknowledged a message.
    pub(super) const fn allowance(self, has_acked: bool) -> usize {
        let limit = if has_acked {
            self.limit
        } else {
            self.limit / 2
        };
        limit.saturating_sub(self.used_by_others)
    }
}

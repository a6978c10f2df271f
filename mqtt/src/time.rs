//! Monotonic timestamps. The caller reads the clock and passes the time in.

/// Milliseconds since an arbitrary origin that is the same throughout the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct MonotonicTime(u64);

impl MonotonicTime {
    /// A deadline that is never reached.
    pub const NEVER: Self = Self(u64::MAX);

    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    pub const fn millis(self) -> u64 {
        self.0
    }

    #[must_use]
    pub const fn plus_millis(self, millis: u64) -> Self {
        Self(self.0.saturating_add(millis))
    }

    #[must_use]
    pub const fn plus_seconds(self, seconds: u32) -> Self {
        self.plus_millis(seconds as u64 * 1000)
    }

    /// When a message that is published at `self` expires. A Message Expiry Interval of 0 counts as
    /// 1 s, because the message would otherwise expire before any subscriber could get it.
    #[must_use]
    pub fn message_expiry(self, interval_s: Option<u32>) -> Self {
        interval_s.map_or(Self::NEVER, |seconds| self.plus_seconds(seconds.max(1)))
    }

    /// Milliseconds from `self` to `later`, or zero if `later` is not after `self`.
    pub const fn millis_until(self, later: Self) -> u64 {
        later.0.saturating_sub(self.0)
    }
}

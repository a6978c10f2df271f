//! A session's deadlines: keep-alive, will delay and session expiry. The caller supplies the
//! current time.

use crate::time::MonotonicTime;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timer {
    KeepAlive,
    SessionExpiry,
    WillDelay,
}

/// One deadline per [`Timer`]. `MonotonicTime::NEVER` means that the timer is stopped.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timers([MonotonicTime; 3]);

impl Timers {
    const FIRING_ORDER: [Timer; 3] = [Timer::KeepAlive, Timer::WillDelay, Timer::SessionExpiry];

    pub(super) const fn new() -> Self {
        Self([MonotonicTime::NEVER; 3])
    }

    pub(super) const fn set(&mut self, timer: Timer, deadline: MonotonicTime) {
        self.0[timer as usize] = deadline;
    }

    pub(super) const fn stop(&mut self, timer: Timer) {
        self.set(timer, MonotonicTime::NEVER);
    }

    pub(super) fn is_set(&self, timer: Timer) -> bool {
        self.0[timer as usize] != MonotonicTime::NEVER
    }

    pub(super) fn is_due(&self, timer: Timer, now: MonotonicTime) -> bool {
        self.0[timer as usize] <= now
    }

    pub(super) fn next_deadline(&self) -> MonotonicTime {
        self.0.into_iter().min().unwrap_or(MonotonicTime::NEVER)
    }

    /// Stops and returns one expired timer. `WillDelay` fires before `SessionExpiry` if both are
    /// due.
    pub(super) fn take_expired(&mut self, now: MonotonicTime) -> Option<Timer> {
        let is_expired = |timer: &Timer| self.is_due(*timer, now);
        let timer = Self::FIRING_ORDER.into_iter().find(is_expired)?;
        self.stop(timer);
        Some(timer)
    }
}

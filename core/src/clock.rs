//! Sources of time: the machine's wall clock, and cluster time (`peers::cluster_time`).

use std::time::{SystemTime, UNIX_EPOCH};

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::ids::Timestamp;

/// A source of the time since the Unix epoch. It may jump, so it is never used to time leases.
pub trait TimeSource: Send + Sync + 'static {
    fn now(&self) -> Timestamp;

    /// Resolves once `now` returns a meaningful time. A clock that follows the other nodes' clocks
    /// must first hear from them.
    fn ready(&self) -> BoxFuture<'static, ()> {
        std::future::ready(()).boxed()
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl TimeSource for SystemClock {
    fn now(&self) -> Timestamp {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
        // Treat a clock set before 1970 as zero rather than failing.
        Timestamp::new(since_epoch.map_or(0, |elapsed| {
            u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
        }))
    }
}

//! Protocol timeouts, injected into cores and replicants through their settings.
//!
//! Timeouts that decide replicated state are constants instead, because applying a Raft entry must
//! not depend on local configuration.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The protocol timeouts of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The interval between Raft heartbeats, which must exceed the round trip between any two nodes.
    /// Elections, leases and the timeouts of requests follow from it.
    pub heartbeat_interval: Duration,
    /// How long a suspended node must stay silent before the leader marks it down.
    pub max_suspension: Duration,
    /// How long a CONNECT or SUBSCRIBE may wait for the cluster before it is refused.
    pub failover_timeout: Duration,
    /// How long the set of discovered cores must stay unchanged before they form a cluster.
    pub bootstrap_settle: Duration,
    /// Timeout of each Raft read and write that admits a joining node.
    pub admission_timeout: Duration,
    /// How long a leave or forced removal waits for the cluster's decision.
    pub leave_timeout: Duration,
    /// How long a core that aborts its join tries to have its membership removed.
    pub join_abort_timeout: Duration,
    /// Timeout of Raft reads and writes made for the admin API.
    pub query_timeout: Duration,
    /// How long a shard's preferred leader must have been up to date before it takes over.
    pub rebalance_quiet: Duration,
    /// Interval at which a core checks whether its certificate needs renewal.
    pub certificate_check: Duration,
    /// Interval at which listener certificates and the access file are checked for changes.
    pub file_reload: Duration,
}

/// A violated constraint between the fields of a [`Timing`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TimingError {
    #[error("heartbeat_interval must be between 100 ms and 1 s")]
    HeartbeatOutOfRange,
    #[error("certificate_check and file_reload must not be zero")]
    ZeroInterval,
}

impl Timing {
    pub const HEARTBEAT_INTERVALS: RangeInclusive<Duration> =
        Duration::from_millis(100)..=Duration::from_secs(1);

    pub const DEFAULT: Self = Self {
        heartbeat_interval: Duration::from_millis(100),
        max_suspension: Duration::from_secs(8),
        failover_timeout: Duration::from_secs(15),
        bootstrap_settle: Duration::from_secs(5),
        admission_timeout: Duration::from_secs(8),
        leave_timeout: Duration::from_secs(20),
        join_abort_timeout: Duration::from_secs(10),
        query_timeout: Duration::from_secs(8),
        rebalance_quiet: Duration::from_secs(10),
        certificate_check: Duration::from_secs(1),
        file_reload: Duration::from_secs(5),
    };

    /// Shortens only the bootstrap wait and the file polling interval. Shorter leases or timeouts
    /// would fail on a busy machine, and earlier rebalancing would interrupt shards more often.
    pub const FAST: Self = Self {
        bootstrap_settle: Duration::from_secs(1),
        file_reload: Duration::from_millis(250),
        ..Self::DEFAULT
    };

    /// How long a node may serve clients after it has sent a renewal. With one more `lease_renewal`,
    /// for a node that can still send, this must fit into the 2 s of a failover.
    pub fn lease(&self) -> Duration {
        12 * self.heartbeat_interval
    }

    pub fn lease_renewal(&self) -> Duration {
        5 * self.heartbeat_interval
    }

    /// How long a message waits for an earlier one that a lagging node holds up, before it is
    /// delivered out of order.
    pub fn ordering_timeout(&self) -> Duration {
        self.with_latency(Duration::from_millis(5_500))
    }

    /// What a `heartbeat_interval` above the default adds to the wait for another node. It covers the
    /// round trips of a new connection and a relayed commit.
    pub fn extra_latency(&self) -> Duration {
        5 * self
            .heartbeat_interval
            .saturating_sub(Self::DEFAULT.heartbeat_interval)
    }

    /// Adapts a timeout that suits the default `heartbeat_interval`.
    pub fn with_latency(&self, timeout: Duration) -> Duration {
        timeout + self.extra_latency()
    }

    /// Sets `heartbeat_interval`, and lengthens the timeouts that must outlast an election.
    #[must_use]
    pub fn with_heartbeat_interval(mut self, interval: Duration) -> Self {
        self.heartbeat_interval = interval;
        let extra = 3 * self.extra_latency();
        self.failover_timeout += extra;
        self.admission_timeout += extra;
        self.leave_timeout += extra;
        self.query_timeout += extra;
        self
    }

    pub fn validate(&self) -> Result<(), TimingError> {
        if self.certificate_check.is_zero() || self.file_reload.is_zero() {
            return Err(TimingError::ZeroInterval);
        }
        if !Self::HEARTBEAT_INTERVALS.contains(&self.heartbeat_interval) {
            return Err(TimingError::HeartbeatOutOfRange);
        }
        Ok(())
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The values of the `cluster.timing` configuration key. Nodes with different profiles can share a
/// cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimingProfile {
    Default,
    Fast,
}

impl TimingProfile {
    pub const ALL: [Self; 2] = [Self::Default, Self::Fast];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Fast => "fast",
        }
    }

    pub const fn values(self) -> Timing {
        match self {
            Self::Default => Timing::DEFAULT,
            Self::Fast => Timing::FAST,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_heartbeat_interval_gives_a_lease_that_the_cores_accept() {
        let timing = Timing::DEFAULT.with_heartbeat_interval(*Timing::HEARTBEAT_INTERVALS.end());
        assert_eq!(timing.validate(), Ok(()));
        assert!(timing.lease().as_millis() <= crate::cluster::lease::MAX_LEASE_MS.into());
        assert!(timing.failover_timeout > 2 * timing.lease());
    }

    #[test]
    fn inconsistent_timeouts_are_rejected() {
        let rejects = |change: fn(&mut Timing), error: TimingError| {
            let mut timing = Timing::DEFAULT;
            change(&mut timing);
            assert_eq!(timing.validate(), Err(error));
        };
        rejects(
            |timing| timing.heartbeat_interval = Duration::ZERO,
            TimingError::HeartbeatOutOfRange,
        );
        rejects(
            |timing| timing.file_reload = Duration::ZERO,
            TimingError::ZeroInterval,
        );
    }
}

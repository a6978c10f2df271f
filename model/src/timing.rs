//! Protocol timeouts, injected into cores and replicants through their settings.
//!
//! Timeouts that decide replicated state are constants instead, because applying a Raft entry must
//! not depend on local configuration.

use std::time::Duration;

/// The protocol timeouts of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// How long a node may serve clients, counted from when it requested the renewal.
    pub lease: Duration,
    /// How long after the last renewal the leader marks a node down. Must exceed the `lease` of
    /// every node in the cluster; the difference absorbs clock drift.
    pub lease_expiry: Duration,
    /// Interval at which a core renews its own lease and those of its replicants.
    pub lease_renewal: Duration,
    /// Upper bound on the time until a silent node is marked down, allowing for a new leader that
    /// restarts the `lease_expiry` timer.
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
    #[error("lease must be shorter than lease_expiry, or two nodes could serve the same client")]
    LeaseOutlivesExpiry,
    #[error("lease must exceed twice lease_renewal, or one lost renewal fences the node")]
    RenewalTooRare,
    #[error("failover_timeout must exceed twice lease_expiry: a new leader restarts the timers")]
    FailoverTooShort,
    #[error("lease_renewal, certificate_check and file_reload must not be zero")]
    ZeroInterval,
}

impl Timing {
    pub const DEFAULT: Self = Self {
        lease: Duration::from_millis(5_500),
        lease_expiry: Duration::from_secs(6),
        lease_renewal: Duration::from_secs(1),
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

    pub fn validate(&self) -> Result<(), TimingError> {
        let intervals = [self.lease_renewal, self.certificate_check, self.file_reload];
        if intervals.contains(&Duration::ZERO) {
            return Err(TimingError::ZeroInterval);
        }
        if self.lease >= self.lease_expiry {
            return Err(TimingError::LeaseOutlivesExpiry);
        }
        if self.lease <= self.lease_renewal.saturating_mul(2) {
            return Err(TimingError::RenewalTooRare);
        }
        if self.failover_timeout <= self.lease_expiry.saturating_mul(2) {
            return Err(TimingError::FailoverTooShort);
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
    fn leases_are_safe_in_any_mix_of_profiles() {
        let profiles = TimingProfile::ALL.map(TimingProfile::values);
        for holder in profiles {
            for leader in profiles {
                let mixed = Timing {
                    lease_expiry: leader.lease_expiry,
                    lease_renewal: leader.lease_renewal,
                    ..holder
                };
                assert_eq!(mixed.validate(), Ok(()));
            }
        }
    }

    #[test]
    fn inconsistent_timeouts_are_rejected() {
        let rejects = |change: fn(&mut Timing), error: TimingError| {
            let mut timing = Timing::DEFAULT;
            change(&mut timing);
            assert_eq!(timing.validate(), Err(error));
        };
        rejects(
            |timing| timing.lease = timing.lease_expiry,
            TimingError::LeaseOutlivesExpiry,
        );
        rejects(
            |timing| timing.lease_renewal = timing.lease / 2,
            TimingError::RenewalTooRare,
        );
        rejects(
            |timing| timing.failover_timeout = timing.lease_expiry,
            TimingError::FailoverTooShort,
        );
        rejects(
            |timing| timing.file_reload = Duration::ZERO,
            TimingError::ZeroInterval,
        );
    }
}

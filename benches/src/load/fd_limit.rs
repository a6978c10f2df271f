//! Raises the open file limit (`RLIMIT_NOFILE`) for scenarios with many connections.

use anyhow::{Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors needed besides the connections: standard streams, the poller, files in `/proc`.
const RESERVED_FDS: u64 = 64;

/// Raises this process's open file limit to fit `connections` sockets. Child processes spawned
/// afterwards inherit the limit.
pub fn raise_fd_limit(connections: usize) -> Result<()> {
    let needed = connections as u64 + RESERVED_FDS;
    let limits = getrlimit(Resource::Nofile);
    // A limit of `None` means unlimited.
    let is_enough = |limit: Option<u64>| limit.is_none_or(|limit| limit >= needed);
    if is_enough(limits.current) {
        return Ok(());
    }
    // Raise the soft limit to the hard limit. If that is too low as well, try to raise both, which
    // only a privileged process may do.
    let maximum = if is_enough(limits.maximum) {
        limits.maximum
    } else {
        Some(needed)
    };
    let current = maximum;
    let result = setrlimit(Resource::Nofile, Rlimit { current, maximum });
    ensure!(
        result.is_ok(),
        "{connections} connections need {needed} open files but the limit is {}: raise the \
         hard limit (ulimit -Hn) or use fewer connections",
        limits.maximum.unwrap_or_default()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_covers_requested_connections() {
        let hard_limit = getrlimit(Resource::Nofile).maximum.unwrap_or(100_000);
        let connections = hard_limit.min(2_000) - RESERVED_FDS;
        raise_fd_limit(connections as usize).unwrap();
        let soft_limit = getrlimit(Resource::Nofile).current;
        assert!(soft_limit.is_none_or(|limit| limit >= connections + RESERVED_FDS));
    }

    #[test]
    fn fails_when_limit_cannot_be_raised() {
        assert!(raise_fd_limit(usize::MAX / 2).is_err());
    }
}

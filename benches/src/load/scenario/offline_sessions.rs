//! The `offline-sessions` scenario: creates many persistent sessions, disconnects their clients,
//! and measures the broker's memory per session and the rate at which the sessions resume.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::retained::QoS;

use super::client_group::{ClientGroup, ClientOptions};
use crate::load::fd_limit::raise_fd_limit;
use crate::load::options::Target;
use crate::load::pool::ConnectionPool;
use crate::load::report::Report;

/// Number of clients connected at the same time.
const GROUP_SIZE: usize = 1_000;
/// Time for the broker to free the memory of closed connections before its usage is read.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// Create persistent sessions, disconnect their clients, then resume them all on --publish-port
#[derive(Args, Clone, Debug)]
pub struct OfflineSessions {
    /// Number of persistent sessions
    #[arg(long, default_value_t = 100_000, value_name = "COUNT")]
    pub sessions: usize,
    /// Unique topics that each session subscribes to
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    pub topics: usize,
}

impl OfflineSessions {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.sessions > 0, "--sessions must be at least 1");
        raise_fd_limit(GROUP_SIZE)?;
        let version = target.version();
        let options = ClientOptions::persistent(target);
        let meter = target.start_meter()?;
        let mut pool = ConnectionPool::new(target.address()?, version)?;
        let mut groups = Vec::new();
        for first_client in (0..self.sessions).step_by(GROUP_SIZE) {
            let count = GROUP_SIZE.min(self.sessions - first_client);
            let mut group =
                ClientGroup::new(target, &format!("offline-{first_client}"), count, options);
            group.set_filters(QoS::AtLeastOnce, self.topics, |client| {
                let filter = |topic| format!("offline/{}/{topic}", first_client + client);
                (0..self.topics).map(filter).collect()
            });
            group.connect_all(&mut pool, target.concurrent)?;
            group.subscribe_all(&mut pool)?;
            group.close_all(&mut pool);
            groups.push(group);
        }
        std::thread::sleep(SETTLE_TIME);
        let usage = meter.stop()?;

        // Resume on `--publish-port`, which may belong to another node of the cluster.
        let mut pool = ConnectionPool::new(target.publish_address()?, version)?;
        let mut seconds = 0.0;
        let mut resumed = 0;
        for group in &mut groups {
            let start = Instant::now();
            group.connect_all(&mut pool, target.concurrent)?;
            seconds += start.elapsed().as_secs_f64();
            resumed += group.resumed;
            group.disconnect_all(&mut pool)?;
        }
        let mut report = Report::for_target("offline-sessions", target);
        report.add_count("sessions", "sessions", self.sessions as u64);
        let lost = self.sessions - resumed;
        report.add_error_count("lost", "sessions lost", lost as u64);
        let rate = self.sessions as f64 / seconds;
        report.add_number("returns_per_s", "sessions resumed per second", rate, 0);
        let bytes = usage.broker_bytes_per(self.sessions as u64);
        let key = "broker_bytes_per_session";
        report.add_optional(key, "broker memory per session, bytes", bytes, 0);
        Ok(report)
    }
}

//! The `offline-sessions` scenario: creates many persistent sessions, disconnects their clients,
//! and measures the broker's memory per session and the rate at which the sessions resume.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::retained::QoS;

use super::super::fd_limit::raise_fd_limit;
use super::super::options::Target;
use super::super::pool::ConnectionPool;
use super::super::process::ProcessSet;
use super::super::report::Report;
use super::super::subscribe_queue::SubscribeQueue;
use super::client_group::{ClientGroup, ClientOptions};

/// Session expiry interval for MQTT 5. In MQTT 3.1.1, the broker decides how long a session lasts.
const SESSION_EXPIRY_S: u32 = 3_600;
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
        let options = ClientOptions {
            clean_start: false,
            session_expiry_s: version.is_v5().then_some(SESSION_EXPIRY_S),
            ..ClientOptions::DEFAULT
        };
        let broker_memory = || {
            target
                .broker_processes()
                .map(ProcessSet::resident_bytes)
                .transpose()
        };
        let memory_before = broker_memory()?;
        let mut pool = ConnectionPool::new(target.address()?, version)?;
        let mut groups = Vec::new();
        for first_client in (0..self.sessions).step_by(GROUP_SIZE) {
            let count = GROUP_SIZE.min(self.sessions - first_client);
            let mut group =
                ClientGroup::new(target, &format!("offline-{first_client}"), count, options);
            for client in 0..count {
                let topics = (0..self.topics)
                    .map(|topic| format!("offline/{}/{topic}", first_client + client));
                // The last argument is the number of filters per packet: all go in one SUBSCRIBE.
                let subscriptions =
                    SubscribeQueue::new(topics.collect(), QoS::AtLeastOnce, self.topics);
                group.set_subscriptions(client, subscriptions);
            }
            group.connect_all(&mut pool, target.concurrent)?;
            group.subscribe_all(&mut pool)?;
            // `false`: close without DISCONNECT, so that the sessions remain.
            group.close_all(&mut pool, false)?;
            groups.push(group);
        }
        std::thread::sleep(SETTLE_TIME);
        let memory_after = broker_memory()?;

        // Resume on `--publish-port`, which may belong to another node of the cluster.
        let mut pool = ConnectionPool::new(target.publish_address()?, version)?;
        let (mut seconds, mut resumed) = (0.0, 0);
        let mut report = Report::new("offline-sessions");
        for group in &mut groups {
            let start = Instant::now();
            group.connect_all(&mut pool, target.concurrent)?;
            seconds += start.elapsed().as_secs_f64();
            // `group.resumed` counts the CONNACKs with Session Present set.
            resumed += group.resumed;
            // `true`: send DISCONNECT first. In MQTT 5, that packet sets the session expiry to 0,
            // which ends the sessions.
            group.close_all(&mut pool, true)?;
        }
        // Each row has a JSON key, a label and a value. `add_number` also takes the decimal places.
        report.add_text("mqtt", "MQTT", version.to_string());
        report.add_count("sessions", "sessions", self.sessions as u64);
        let lost = self.sessions - resumed;
        report.add_error_count("lost", "sessions lost", lost as u64);
        let rate = self.sessions as f64 / seconds;
        report.add_number("returns_per_s", "sessions resumed per second", rate, 0);
        if let Some((before, after)) = memory_before.zip(memory_after) {
            let bytes = after.saturating_sub(before) as f64 / self.sessions as f64;
            let key = "broker_bytes_per_session";
            report.add_number(key, "broker memory per session, bytes", bytes, 0);
        }
        Ok(report)
    }
}

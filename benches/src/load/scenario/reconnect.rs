//! The `reconnect` scenario: simulates a reconnect storm of clients with persistent sessions and
//! checks that the broker resumes every session.

use std::time::Instant;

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

const SESSION_EXPIRY_S: u32 = 3_600;

/// Drop all connections of clients with persistent sessions at once, then reconnect them
#[derive(Args, Clone, Debug)]
pub struct Reconnect {
    /// Number of clients, each with one subscription
    #[arg(long, default_value_t = 5_000, value_name = "COUNT")]
    pub clients: usize,
    /// Maximum number of concurrent reconnect attempts
    #[arg(long, default_value_t = 200, value_name = "COUNT")]
    pub at_once: usize,
}

impl Reconnect {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.clients > 0, "--clients must be at least 1");
        raise_fd_limit(self.clients)?;
        let mut pool = ConnectionPool::new(target.address()?, target.version())?;
        let options = ClientOptions {
            clean_start: false,
            session_expiry_s: target.version().is_v5().then_some(SESSION_EXPIRY_S),
            ..ClientOptions::DEFAULT
        };
        let mut group = ClientGroup::new(target, "reconnect", self.clients, options);
        for client in 0..self.clients {
            let filter = format!("quorate-bench/reconnect/{client}");
            // One filter per SUBSCRIBE packet.
            let subscriptions = SubscribeQueue::new(vec![filter], QoS::AtLeastOnce, 1);
            group.set_subscriptions(client, subscriptions);
        }
        // The broker's resource usage is `None` unless `--broker-pid` was given.
        let broker_cpu_s = || target.broker_processes().map(ProcessSet::cpu_s).transpose();
        group.connect_all(&mut pool, target.concurrent)?;
        group.subscribe_all(&mut pool)?;

        let cpu_before = broker_cpu_s()?;
        let start = Instant::now();
        // Close without DISCONNECT (`false`), as in a network outage.
        group.close_all(&mut pool, false)?;
        group.connect_latency.clear();
        group.connect_all(&mut pool, self.at_once)?;
        let seconds = start.elapsed().as_secs_f64();
        let cpu_after = broker_cpu_s()?;

        // `resumed` counts the CONNACKs with Session Present set.
        let lost = self.clients - group.resumed;
        // Each metric has a key and a label. `add_number` also takes the number of decimal places.
        let mut report = Report::new("reconnect");
        report.add_text("mqtt", "MQTT", target.version().to_string());
        report.add_count("reconnects", "reconnects", group.connected as u64);
        report.add_number("seconds", "time to reconnect all, s", seconds, 2);
        let rate = group.connected as f64 / seconds;
        report.add_number("reconnects_per_s", "reconnects per second", rate, 0);
        report.add_latency_percentiles(&group.connect_latency);
        report.add_error_count("sessions_lost", "sessions lost", lost as u64);
        group.report_failures(&mut report);
        if let Some((before, after)) = cpu_before.zip(cpu_after) {
            let cpu_used = after - before;
            report.add_number("broker_cpu_s", "broker CPU time, s", cpu_used, 2);
            let per_client = cpu_used / group.connected as f64 * 1e6;
            let key = "broker_cpu_us_per_reconnect";
            report.add_number(key, "broker CPU time per reconnect, µs", per_client, 1);
        }
        self.delete_sessions(&mut pool, &mut group)?;
        Ok(report)
    }

    /// Deletes the sessions from the broker by reconnecting with Clean Start. Connections are
    /// closed with DISCONNECT (`true`).
    fn delete_sessions(&self, pool: &mut ConnectionPool, group: &mut ClientGroup) -> Result<()> {
        group.close_all(pool, true)?;
        group.set_options(ClientOptions::DEFAULT);
        group.connect_all(pool, self.at_once)?;
        group.close_all(pool, true)
    }
}

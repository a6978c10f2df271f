//! The `backlog` scenario: measures how quickly a broker finds the few messages that a persistent
//! session needs among many stored ones. `Target` describes the broker under test.
//!
//! While all subscribers are offline, `publishing` sends messages of which only a few match the
//! measured clients' filter. One more offline session subscribes to everything, so the broker must
//! store them all. `resuming` then reconnects the measured clients and times the delivery.

mod publishing;
mod resuming;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use publishing::{BacklogPublishers, Workload};
use quorate_model::retained::QoS;
use resuming::ResumingClients;

use super::super::fd_limit::raise_fd_limit;
use super::super::options::Target;
use super::super::payload_header::PayloadHeader;
use super::super::pool::ConnectionPool;
use super::super::process::ProcessSet;
use super::super::report::Report;
use super::super::subscribe_queue::SubscribeQueue;
use super::client_group::{ClientGroup, ClientOptions};

/// Session expiry interval for MQTT 5. In MQTT 3.1.1, the broker decides how long a session lasts.
const SESSION_EXPIRY_S: u32 = 3_600;
/// Time for the broker to finish background work after the publishing phase.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// Publish to offline sessions, then resume on --publish-port those that match only a few messages
#[derive(Args, Clone, Debug)]
pub struct Backlog {
    /// QoS 1 messages to publish while the subscribers are offline
    #[arg(long, default_value_t = 1_000_000, value_name = "COUNT")]
    pub messages: u32,
    /// Messages that match the resuming clients' filter; another session, which stays offline,
    /// matches all messages
    #[arg(long, alias = "wanted", default_value_t = 10, value_name = "COUNT")]
    pub matching: u32,
    /// Number of clients that resume; each receives all matching messages
    #[arg(long, default_value_t = 1, value_name = "COUNT")]
    pub clients: usize,
    /// Number of publishers
    #[arg(long, default_value_t = 20, value_name = "COUNT")]
    pub publishers: usize,
    /// Maximum unacknowledged messages per publisher
    #[arg(long, default_value_t = 50, value_name = "COUNT")]
    pub inflight: u16,
    /// Payload size, at least 16 bytes
    #[arg(long, default_value_t = 128, value_name = "BYTES")]
    pub payload: usize,
}

impl Backlog {
    pub fn run(&self, target: &Target) -> Result<Report> {
        let min_bytes = PayloadHeader::BYTES;
        ensure!(
            self.payload >= min_bytes,
            "--payload must be at least {min_bytes}"
        );
        ensure!(self.matching > 0, "--matching must be at least 1");
        ensure!(
            self.matching <= self.messages,
            "--matching must not exceed --messages"
        );
        ensure!(self.clients > 0, "--clients must be at least 1");
        ensure!(self.publishers > 0, "--publishers must be at least 1");
        ensure!(self.inflight > 0, "--inflight must be at least 1");
        raise_fd_limit(self.clients.max(self.publishers))?;
        let version = target.version();
        let prefix = format!("quorate-bench/{}/backlog", std::process::id());
        let matching_topic = format!("{prefix}/matching");
        let mut pool = ConnectionPool::new(target.address()?, version)?;
        let mut catch_all = create_offline_sessions(target, &mut pool, 1, &format!("{prefix}/#"))?;
        let mut group = create_offline_sessions(target, &mut pool, self.clients, &matching_topic)?;

        let mut report = Report::new("backlog");
        report.add_text("mqtt", "MQTT", version.to_string());
        let workload = Workload {
            topics: [matching_topic, format!("{prefix}/other")],
            messages: self.messages,
            matching: self.matching,
            payload_bytes: self.payload,
        };
        let publishers = BacklogPublishers::new(target, workload, self.publishers, self.inflight);
        self.publish(target, publishers, &mut report)?;

        std::thread::sleep(SETTLE_TIME);
        // Despite its name, `--publish-port` is where the clients resume in this scenario. It may
        // belong to another node of the cluster.
        let mut pool = ConnectionPool::new(target.publish_address()?, version)?;
        let client_ids = (0..self.clients).map(|client| group.client_id(client).to_owned());
        let mut resuming = ResumingClients::new(target, client_ids.collect(), SESSION_EXPIRY_S);
        let start = Instant::now();
        resuming.run(&mut pool, u64::from(self.matching))?;
        let rate = f64::from(self.matching) * self.clients as f64 / start.elapsed().as_secs_f64();
        let (first_message, last_message) = (
            resuming.first_message_latency(),
            resuming.last_message_latency(),
        );
        // Percentiles are given per mille: 500 is the median and 1,000 the maximum.
        let key = "connack_p50_us";
        report.add_percentile(
            key,
            "CONNECT to CONNACK p50, µs",
            resuming.connack_latency(),
            500,
        );
        let key = "first_message_p50_us";
        report.add_percentile(key, "CONNECT to first message p50, µs", first_message, 500);
        let key = "first_message_max_us";
        report.add_percentile(
            key,
            "CONNECT to first message max, µs",
            first_message,
            1_000,
        );
        let key = "all_messages_p50_us";
        report.add_percentile(key, "CONNECT to last message p50, µs", last_message, 500);
        let key = "all_messages_max_us";
        report.add_percentile(key, "CONNECT to last message max, µs", last_message, 1_000);
        let key = "returned_per_s";
        // The last argument is the number of decimal places.
        report.add_number(key, "backlog messages delivered per second", rate, 0);

        for group in [&mut group, &mut catch_all] {
            delete_sessions(group, &mut pool, target.concurrent)?;
        }
        Ok(report)
    }

    /// Runs the publishing phase and adds its metrics to `report`. Percentiles are given per mille,
    /// and the last argument of `add_number` is the number of decimal places.
    fn publish(
        &self,
        target: &Target,
        mut publishers: BacklogPublishers,
        report: &mut Report,
    ) -> Result<()> {
        let broker_written_bytes = || {
            target
                .broker_processes()
                .map(ProcessSet::written_bytes)
                .transpose()
        };
        let mut pool = ConnectionPool::new(target.address()?, target.version())?;
        publishers.connect(&mut pool)?;
        let (before, start) = (broker_written_bytes()?, Instant::now());
        publishers.run(&mut pool)?;
        let (after, seconds) = (broker_written_bytes()?, start.elapsed().as_secs_f64());
        let messages = f64::from(self.messages);
        report.add_count("published", "published", self.messages.into());
        let rate = messages / seconds;
        report.add_number("published_per_s", "published per second", rate, 0);
        let pubacks = publishers.puback_latency();
        report.add_percentile("puback_p50_us", "PUBACK p50, µs", pubacks, 500);
        report.add_percentile("puback_p99_us", "PUBACK p99, µs", pubacks, 990);
        if let Some((before, after)) = before.zip(after) {
            let bytes = after.saturating_sub(before) as f64 / messages;
            let key = "broker_written_bytes";
            report.add_number(key, "written to disk per message, bytes", bytes, 0);
        }
        Ok(())
    }
}

/// Connects `count` clients with persistent sessions, subscribes them to `filter` and closes their
/// connections.
fn create_offline_sessions(
    target: &Target,
    pool: &mut ConnectionPool,
    count: usize,
    filter: &str,
) -> Result<ClientGroup> {
    let options = ClientOptions {
        clean_start: false,
        session_expiry_s: target.version().is_v5().then_some(SESSION_EXPIRY_S),
        ..ClientOptions::DEFAULT
    };
    let name = match filter.ends_with('#') {
        true => "backlog-catch-all",
        false => "backlog",
    };
    let mut group = ClientGroup::new(target, name, count, options);
    for client in 0..count {
        // One filter per SUBSCRIBE packet.
        let subscriptions = SubscribeQueue::new(vec![filter.to_owned()], QoS::AtLeastOnce, 1);
        group.set_subscriptions(client, subscriptions);
    }
    group.connect_all(pool, target.concurrent)?;
    group.subscribe_all(pool)?;
    // Close without DISCONNECT: in MQTT 5 the group sends it with a session expiry of 0, which
    // would end these sessions.
    group.close_all(pool, false)?;
    Ok(group)
}

/// Deletes the group's sessions from the broker by reconnecting with Clean Start, with at most
/// `concurrent` connection attempts at a time.
fn delete_sessions(
    group: &mut ClientGroup,
    pool: &mut ConnectionPool,
    concurrent: usize,
) -> Result<()> {
    group.set_options(ClientOptions::DEFAULT);
    group.connect_all(pool, concurrent)?;
    // `true`: send DISCONNECT first.
    group.close_all(pool, true)
}

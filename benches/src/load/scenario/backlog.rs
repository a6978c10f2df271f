//! The `backlog` scenario: measures how quickly a broker finds the few messages that a persistent
//! session needs among many stored ones.
//!
//! While all subscribers are offline, `publishing` sends messages of which only a few match the
//! measured clients' filter. One more offline session subscribes to everything, so the broker must
//! store them all. `resuming` then reconnects the measured clients and times the delivery.

mod publishing;
mod resuming;

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use publishing::{BacklogPublishers, Workload};
use quorate_model::retained::QoS;
use resuming::ResumingClients;

use super::client_group::{ClientGroup, ClientOptions};
use crate::load::fd_limit::raise_fd_limit;
use crate::load::options::Target;
use crate::load::payload_header::PayloadHeader;
use crate::load::pool::ConnectionPool;
use crate::load::report::Report;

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
        let mut create_offline = |name: &str, count: usize, filter: &str| -> Result<ClientGroup> {
            let mut group =
                ClientGroup::new(target, name, count, ClientOptions::persistent(target));
            group.connect_all(&mut pool, target.concurrent)?;
            group.set_filters(QoS::AtLeastOnce, 1, |_| vec![filter.to_owned()]);
            group.subscribe_all(&mut pool)?;
            group.close_all(&mut pool);
            Ok(group)
        };
        let mut catch_all = create_offline("backlog-catch-all", 1, &format!("{prefix}/#"))?;
        let mut group = create_offline("backlog", self.clients, &matching_topic)?;

        let mut report = Report::for_target("backlog", target);
        let workload = Workload {
            topics: [matching_topic, format!("{prefix}/other")],
            messages: self.messages,
            matching: self.matching,
            payload_bytes: self.payload,
        };
        BacklogPublishers::new(target, workload, self.publishers, self.inflight)
            .run(&mut report)?;

        std::thread::sleep(SETTLE_TIME);
        // Despite its name, `--publish-port` is where the clients resume in this scenario. It may
        // belong to another node of the cluster.
        let mut pool = ConnectionPool::new(target.publish_address()?, version)?;
        let client_ids = (0..self.clients).map(|client| group.client_id(client).to_owned());
        let resuming = ResumingClients::new(target, client_ids.collect());
        resuming.run(&mut pool, u64::from(self.matching), &mut report)?;

        group.delete_sessions(&mut pool, target.concurrent)?;
        catch_all.delete_sessions(&mut pool, target.concurrent)?;
        Ok(report)
    }
}

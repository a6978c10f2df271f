//! Frees the messages that a sink's `WHERE` excludes before its worker reaches them, so that they
//! do not fill the sink while its target is down or slow.
//!
//! The lookahead reads each message at most once, and only while the worker is behind. It runs in
//! the worker's task, while that waits.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::{ObjectId, Offset};
use quorate_model::message_log::MessageBatch;
use quorate_rules::Rule;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};

use super::host::Host;
use super::retry::Status;
use super::sink_log::SinkLog;
use crate::contract::Unavailable;
use crate::message::Message;
use crate::settings::Settings;

/// A worker is behind once it has not reached the end of its sink for this long.
const MAX_HEALTHY_LAG: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Lookahead<'a> {
    id: ObjectId,
    host: &'a dyn Host,
    log: &'a SinkLog,
    settings: &'a Settings,
    status: Arc<Mutex<Status>>,
    /// `None` while the worker waits for new messages.
    busy_since: Mutex<Option<Instant>>,
    /// The excluded messages before this offset have been counted.
    counted_to: Mutex<Offset>,
}

impl<'a> Lookahead<'a> {
    pub(super) fn new(
        id: ObjectId,
        host: &'a dyn Host,
        log: &'a SinkLog,
        settings: &'a Settings,
        status: Arc<Mutex<Status>>,
    ) -> Self {
        Self {
            id,
            host,
            log,
            settings,
            status,
            busy_since: Mutex::default(),
            counted_to: Mutex::default(),
        }
    }

    pub(super) fn on_worker_busy(&self) {
        self.busy_since.lock().get_or_insert_with(Instant::now);
    }

    pub(super) fn on_worker_caught_up(&self) {
        *self.busy_since.lock() = None;
    }

    /// Counts the message once, although both the worker and the lookahead may evaluate it. Each of
    /// them proceeds in order from the cursor.
    pub(super) fn count_excluded(&self, offset: Offset) {
        let mut counted_to = self.counted_to.lock();
        if offset >= *counted_to {
            *counted_to = offset.next();
            self.status.lock().skipped += 1;
        }
    }

    pub(super) async fn run(&self) -> Infallible {
        let Some(rule) = self.settings.rule.as_ref().filter(|rule| rule.has_filter()) else {
            return std::future::pending().await;
        };
        // A read never starts before the committed cursor.
        let mut next = Offset::default();
        loop {
            sleep(CHECK_INTERVAL).await;
            if let Err(error) = self.free_excluded(rule, &mut next).await {
                tracing::debug!(
                    error = error.reason,
                    "failed to free a sink's excluded messages; will retry"
                );
            }
        }
    }

    /// Moves `next` to the end of the sink, unless the worker catches up first.
    async fn free_excluded(&self, rule: &Rule, next: &mut Offset) -> Result<(), Unavailable> {
        while self.is_needed() {
            let read = self.log.read(self.id, Some(*next)).await?;
            let excluded = self.find_excluded(rule, &read.batch).await;
            // The rule may have been changed.
            if self.settings.is_stopping() {
                break;
            }
            if !excluded.is_empty() {
                self.log.skip(self.id, excluded).await?;
            }
            *next = read.batch.next;
            if !read.has_more {
                break;
            }
        }
        Ok(())
    }

    fn is_needed(&self) -> bool {
        let busy_since = *self.busy_since.lock();
        if busy_since.is_none_or(|since| since.elapsed() < MAX_HEALTHY_LAG) {
            return false;
        }
        let mut can_skip = false;
        self.host
            .view(&mut |view| can_skip = view.cluster_version() >= 4);
        can_skip
    }

    /// A message for which the rule fails is left to the worker, which makes it a dead letter.
    async fn find_excluded(&self, rule: &Rule, batch: &MessageBatch) -> Vec<Offset> {
        let mut clock = ClockOffset::default();
        self.host.view(&mut |view| clock = view.clock_offset());
        let now = clock.to_wall(self.host.cluster_time());
        let mut excluded = Vec::new();
        for stored in batch.messages() {
            let is_excluded = Message::decode(&stored, clock).is_some_and(|message| {
                let fields = message.fields(self.host.node_name());
                matches!(message.evaluate(rule, &fields, now), Ok(None))
            });
            if is_excluded {
                self.count_excluded(stored.offset);
                excluded.push(stored.offset);
            }
            consume_budget().await;
        }
        excluded
    }
}

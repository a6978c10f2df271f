//! The worker of a source. It acknowledges a message upstream, and moves its position past it, only
//! after Quorate has acknowledged it or stored it as a dead letter.

mod dead_letters;
mod retained;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::ObjectId;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::dead_letters::DeadLetters;
pub use self::dead_letters::UNPUBLISHABLE;
use super::host::Host;
use super::retry::{Retrier, within};
use super::sink_log::SinkLog;
use crate::contract::{Incoming, Opener, Source, Unavailable};
use crate::publisher::{Publisher, Step};
use crate::settings::{InvalidSetting, SKIP_REJECTED, Settings, TIMEOUT};

/// About this much of a Kafka topic is published again when a node fails.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// A connection without messages counts as a success once it has lasted this long.
const STABLE_TIME: Duration = Duration::from_secs(2);

pub(super) struct SourceWorker<'a> {
    id: ObjectId,
    host: &'a dyn Host,
    opener: &'a dyn Opener,
    settings: &'a Settings,
    retrier: &'a mut Retrier,
    publisher: Publisher<'a>,
    dead_letters: DeadLetters<'a>,
    timeout: Duration,
    skips_rejected: bool,
    position: watch::Sender<String>,
    /// A connection has chosen where to start, and saving that has yet to succeed.
    has_unsaved_start: bool,
    /// A rejected message could not be stored. No later one may overtake it if its cause is corrected.
    is_blocked: bool,
    /// That of the current connection. The worker shows as failing while it lasts.
    partial_outage: Option<Unavailable>,
}

/// The messages that may not be acknowledged yet, by their index in the batch.
type Unsettled<'b> = BTreeMap<usize, &'b Incoming>;

impl<'a> SourceWorker<'a> {
    pub(super) fn new(
        id: ObjectId,
        host: &'a dyn Host,
        position: String,
        opener: &'a dyn Opener,
        settings: &'a Settings,
        retrier: &'a mut Retrier,
    ) -> Result<Self, InvalidSetting> {
        Ok(Self {
            id,
            host,
            opener,
            settings,
            publisher: Publisher::new(host, settings.context.source_principal()),
            dead_letters: DeadLetters {
                source: id,
                host,
                context: &settings.context,
                status: retrier.shared_status(),
                partial: None,
                retained: Arc::default(),
            },
            retrier,
            timeout: settings.duration(TIMEOUT)?,
            skips_rejected: settings.is_on(SKIP_REJECTED)?,
            position: watch::Sender::new(position),
            has_unsaved_start: false,
            is_blocked: false,
            partial_outage: None,
        })
    }

    pub(super) async fn run(self, log: &SinkLog) {
        let retries = self.dead_letters.clone().serve_retries(log);
        tokio::join!(retries, self.follow_server());
    }

    async fn follow_server(mut self) {
        // The previous worker may have been aborted.
        self.retrier.status().in_flight = 0;
        let loaded = self.position.borrow().clone();
        let saving = save_positions(self.host, self.id, self.position.subscribe());
        tokio::select! {
            never = saving => never,
            () = self.consume_until_stopped() => {}
        }
        let position = self.position.borrow().clone();
        // The loaded position may be empty, and must not replace one that a successor has saved.
        if position != loaded {
            // If this fails, the next worker repeats a few messages.
            let _ = self.host.save_position(self.id, position).await;
        }
    }

    async fn consume_until_stopped(&mut self) {
        while !self.settings.is_stopping() {
            if let Err(error) = self.consume().await {
                self.retrier.record_refusal(&error.reason);
                self.retrier.back_off().await;
            }
        }
    }

    /// Uses one connection, until it fails or the worker is to stop.
    async fn consume(&mut self) -> Result<(), Unavailable> {
        let stop = &self.settings.context.stop;
        let Some(mut source) = stop.run_until_cancelled(self.connect()).await.transpose()? else {
            return Ok(());
        };
        while let Some(batch) = stop.run_until_cancelled(self.receive(&mut *source)).await {
            let batch = batch?;
            self.record_partial_outage(source.partial_outage());
            // It can change without a message, as when a partition is added.
            self.record_position(source.position());
            self.retrier.status().in_flight = 1;
            self.publish_all(&batch, &mut *source).await;
            self.retrier.status().in_flight = 0;
        }
        let mut is_deleted = false;
        self.host
            .view(&mut |view| is_deleted = view.catalog().is_deleted(self.id));
        source.close(is_deleted).await
    }

    async fn connect(&mut self) -> Result<Box<dyn Source + 'a>, Unavailable> {
        let stored = self.position.borrow().clone();
        let mut source = within(
            self.timeout,
            self.opener.open_source(self.settings, stored.clone())?,
        )
        .await?;
        let position = source.position();
        self.has_unsaved_start |= position != stored;
        if self.has_unsaved_start {
            // Otherwise the next worker would choose its own start, and miss what came in between.
            self.position.send_replace(position.clone());
            self.host.save_position(self.id, position).await?;
            self.has_unsaved_start = false;
        }
        let started = within(self.timeout, source.start()).await;
        self.record_position(source.position());
        started?;
        self.partial_outage = None;
        self.record_partial_outage(source.partial_outage());
        self.retrier.on_connected();
        Ok(source)
    }

    async fn receive(
        &mut self,
        source: &mut (dyn Source + 'a),
    ) -> Result<Vec<Incoming>, Unavailable> {
        let mut receiving = source.receive();
        if let Ok(batch) = timeout(STABLE_TIME, &mut receiving).await {
            return batch;
        }
        self.on_success();
        receiving.await
    }

    fn on_success(&mut self) {
        if self.partial_outage.is_some() {
            self.retrier.reset_backoff();
        } else {
            self.retrier.on_success();
        }
    }

    fn record_partial_outage(&mut self, outage: Option<&Unavailable>) {
        if outage == self.partial_outage.as_ref() {
            return;
        }
        self.partial_outage = outage.cloned();
        match outage {
            Some(outage) => self.retrier.record_failure(&outage.reason),
            None => self.retrier.on_success(),
        }
    }

    fn record_position(&self, position: String) {
        if position != *self.position.borrow() {
            self.position.send_replace(position);
        }
    }

    /// Returns once all messages are acknowledged, or the worker is to stop.
    async fn publish_all(&mut self, batch: &[Incoming], source: &mut (dyn Source + 'a)) {
        let mut unsettled: Unsettled<'_> = batch.iter().enumerate().collect();
        let mut acknowledged = 0;
        while !unsettled.is_empty() && !self.settings.is_stopping() {
            let result = keeping_alive(source, self.settle(&mut unsettled)).await;
            let settled = unsettled.keys().next().copied().unwrap_or(batch.len());
            if settled > acknowledged {
                self.on_success();
                source.acknowledge(settled - acknowledged);
                acknowledged = settled;
                self.record_position(source.position());
            }
            if let Err(error) = result {
                keeping_alive(source, self.retrier.on_failure(error)).await;
            }
        }
    }

    /// Publishes the messages up to the first temporary refusal, and stores the rejected ones. One
    /// that cannot be stored stays unsettled, and is published once its cause is corrected.
    async fn settle(&mut self, unsettled: &mut Unsettled<'_>) -> Result<(), Unavailable> {
        let indexes: Vec<usize> = unsettled.keys().copied().collect();
        let batch: Vec<&Incoming> = unsettled.values().copied().collect();
        let mut rejected = Vec::new();
        let mut next = 0;
        let mut result = Ok(());
        while next < batch.len() && !self.settings.is_stopping() {
            let count = match self.step(&batch[next..]).await {
                Ok(Step::Published(count)) => {
                    self.retrier.status().delivered += count as u64;
                    count
                }
                Ok(Step::Skipped) => {
                    self.retrier.status().skipped += 1;
                    1
                }
                Ok(Step::Rejected(reason)) if self.skips_rejected => {
                    self.retrier.on_discarded(&reason);
                    1
                }
                Ok(Step::Rejected(reason)) if self.dead_letters.are_supported() => {
                    rejected.push((indexes[next], reason));
                    if self.is_blocked {
                        break;
                    }
                    next += 1;
                    continue;
                }
                // The server would delete more messages while the source waited for the upgrade.
                Ok(Step::Rejected(reason)) if matches!(batch[next], Incoming::Lost { .. }) => {
                    self.retrier.on_discarded(&reason);
                    1
                }
                Ok(Step::Rejected(reason)) => {
                    return Err(Unavailable::new(format!(
                        "{reason}; correct that, set `skip_rejected`, or finalize the upgrade to \
                         get dead letters"
                    )));
                }
                Err(error) => {
                    result = Err(error);
                    break;
                }
            };
            for index in &indexes[next..next + count] {
                unsettled.remove(index);
            }
            next += count;
        }
        let stored = self.store_rejected(&rejected, unsettled).await;
        self.is_blocked = stored.is_err();
        stored.and(result)
    }

    async fn step(&mut self, batch: &[&Incoming]) -> Result<Step, Unavailable> {
        let mut retained = self.dead_letters.retained.lock().await;
        let step = self.publisher.step(batch).await?;
        match &step {
            Step::Published(count) => retained.on_published(&batch[..*count]),
            Step::Rejected(_) if !self.skips_rejected => retained.on_rejected(batch[0]),
            Step::Rejected(_) | Step::Skipped => {}
        }
        Ok(step)
    }

    /// `rejected` has keys of `unsettled`, each with its reason.
    async fn store_rejected(
        &mut self,
        rejected: &[(usize, String)],
        unsettled: &mut Unsettled<'_>,
    ) -> Result<(), Unavailable> {
        let mut messages = Vec::with_capacity(rejected.len());
        for (index, reason) in rejected {
            let (Incoming::Message(message)
            | Incoming::Invalid { message, .. }
            | Incoming::Lost { message, .. }) = unsettled[index]
            else {
                unreachable!("a skipped message was rejected");
            };
            messages.push((message, reason.as_str()));
        }
        let mut next = 0;
        while let Some((_, reason)) = rejected.get(next) {
            let stored = self.dead_letters.store_some(&messages[next..]).await;
            let count = stored.map_err(|error| {
                let cause = error.reason;
                Unavailable::new(format!(
                    "cannot keep a rejected message ({cause}): {reason}"
                ))
            })?;
            for (index, _) in &rejected[next..next + count] {
                unsettled.remove(index);
            }
            self.retrier.status().rejected += count as u64;
            next += count;
        }
        Ok(())
    }
}

async fn keeping_alive<T>(source: &mut (dyn Source + '_), work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    tokio::select! {
        result = &mut work => result,
        () = source.idle() => work.await,
    }
}

async fn save_positions(
    host: &dyn Host,
    source: ObjectId,
    mut positions: watch::Receiver<String>,
) -> ! {
    loop {
        // The worker keeps the sender for longer than it polls this.
        let _ = positions.changed().await;
        sleep(SAVE_INTERVAL).await;
        let position = positions.borrow_and_update().clone();
        if host.save_position(source, position).await.is_err() {
            positions.mark_changed();
        }
    }
}

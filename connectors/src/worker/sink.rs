//! The worker of a sink. It delivers one batch at a time, and reads the next meanwhile, so its memory
//! does not depend on its lag.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::{ObjectId, Offset, StreamOffset, Timestamp};
use quorate_model::message_log::objects::{
    Failure, ObjectOutcomes, ObjectTables, Pending, SinkBatch, message_size,
};
use quorate_model::message_log::{FetchedMessage, MessageBatch};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until, timeout};

use super::host::Host;
use super::lookahead::Lookahead;
use super::retry::{Retrier, State, sanitize, timed_out, within};
use super::sink_log::{CHECKPOINT_INTERVAL, SinkLog, cursor_only};
use crate::contract::{Delivery, Opener, Outcome, Sink, Unavailable};
use crate::message::Message;
use crate::settings::{BATCH_DELAY, InvalidSetting, Settings, TIMEOUT};

/// How long a worker that is to stop waits for the requests in flight.
const STOP_GRACE: Duration = Duration::from_secs(2);
/// A sink with a `max_rate` spreads each second's messages over this many batches.
const PACED_BATCHES_PER_SECOND: usize = 4;

pub(super) struct SinkWorker<'a> {
    id: ObjectId,
    host: &'a dyn Host,
    log: &'a SinkLog,
    opener: &'a dyn Opener,
    settings: &'a Settings,
    retrier: &'a mut Retrier,
    lookahead: Arc<Lookahead<'a>>,
    timeout: Duration,
    batch_delay: Duration,
    /// In messages per second.
    max_rate: Option<usize>,
    /// When `max_rate` allows more messages.
    next_send: Instant,
    connection: Option<Box<dyn Sink + 'a>>,
    /// Every earlier message is delivered, skipped, or committed as pending. `None` stands for the
    /// committed cursor.
    cursor: Option<Offset>,
    /// Was read from `cursor`.
    prefetched: Option<SinkBatch>,
    /// The `end` of the read in progress. A replica that has reached it knows the whole batch.
    end: StreamOffset,
}

/// Where the messages of a batch are in the sink.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    AfterCursor,
    Pending,
}

/// Why the worker has left a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    /// All its messages are settled, or the worker is to stop.
    Finished,
    /// The sink no longer holds all of its unsettled messages, so they must be read anew.
    Outdated,
}

/// A batch in progress. Its two lists correspond.
struct Batch<'b> {
    origin: Origin,
    stored: &'b [FetchedMessage<'b>],
    deliveries: &'b [Delivery<'b>],
}

impl<'a> SinkWorker<'a> {
    pub(super) fn new(
        id: ObjectId,
        host: &'a dyn Host,
        log: &'a SinkLog,
        opener: &'a dyn Opener,
        settings: &'a Settings,
        retrier: &'a mut Retrier,
    ) -> Result<Self, InvalidSetting> {
        let lookahead = Lookahead::new(id, host, log, settings, retrier.shared_status());
        Ok(Self {
            id,
            host,
            log,
            opener,
            settings,
            retrier,
            lookahead: Arc::new(lookahead),
            timeout: settings.duration(TIMEOUT)?,
            batch_delay: settings.duration(BATCH_DELAY)?,
            max_rate: settings.max_rate()?,
            next_send: Instant::now(),
            connection: None,
            cursor: None,
            prefetched: None,
            end: StreamOffset::default(),
        })
    }

    pub(super) async fn run(mut self) {
        let lookahead = Arc::clone(&self.lookahead);
        tokio::select! {
            biased;
            () = self.deliver_until_stopped() => {}
            never = lookahead.run() => match never {},
        }
        if let Some(cursor) = self.cursor {
            self.log.commit(vec![cursor_only(self.id, cursor)]).await;
        }
    }

    async fn deliver_until_stopped(&mut self) {
        while !self.is_stopping() {
            self.lookahead.on_worker_busy();
            if let Err(error) = self.step().await {
                self.retrier.on_failure(error).await;
            }
        }
    }

    fn is_stopping(&self) -> bool {
        self.settings.is_stopping()
    }

    async fn step(&mut self) -> Result<(), Unavailable> {
        let log = self.log;
        let id = self.id;
        let next_read = Instant::now() + self.batch_delay;
        let read = match self.prefetched.take() {
            Some(read) => read,
            None => log.read(id, self.cursor).await?,
        };
        self.end = read.end;
        if read.has_retries {
            let retries = log.read_retries(id).await?;
            if !retries.is_empty() {
                return self.process(&retries, Origin::Pending).await.map(drop);
            }
        }
        if read.is_blocked {
            let limit = ObjectTables::MAX_PENDING;
            return Err(Unavailable::new(format!(
                "the sink has at least {limit} dead letters; retry or purge them"
            )));
        }
        if read.has_more {
            let failures_before = self.retrier.status().failures;
            let next = log.read(id, Some(read.batch.next));
            let (processed, next) =
                tokio::join!(self.process(&read.batch, Origin::AfterCursor), next);
            processed?;
            // During an outage, messages of the next batch may have been removed.
            if self.retrier.status().failures == failures_before {
                self.prefetched = next.ok();
            }
            return Ok(());
        }
        if read.batch.is_empty() {
            self.cursor = Some(read.batch.next);
        } else if self.process(&read.batch, Origin::AfterCursor).await? == Ending::Outdated {
            return Ok(());
        }
        self.confirm_health().await?;
        self.lookahead.on_worker_caught_up();
        if read.batch.is_empty() {
            self.idle_until(log.wait(id, read.end)).await;
        }
        self.idle_until(sleep_until(next_read)).await;
        Ok(())
    }

    /// If no message had to be sent, a connection is the only evidence that the sink works.
    async fn confirm_health(&mut self) -> Result<(), Unavailable> {
        let is_running = self.retrier.status().state == State::Running;
        if !is_running && !self.is_stopping() {
            self.connection = self.take_connection().await?;
            self.retrier.on_success();
        }
        Ok(())
    }

    /// Returns early if the worker is to stop.
    async fn idle_until(&mut self, event: impl Future<Output = ()>) {
        let keep_alive = async {
            if let Some(connection) = &mut self.connection {
                connection.idle().await;
                self.connection = None;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = event => {}
            () = keep_alive => {}
            () = self.settings.context.stop.cancelled() => {}
        }
    }

    /// Connects if necessary. `None` if the worker is to stop first.
    async fn take_connection(&mut self) -> Result<Option<Box<dyn Sink + 'a>>, Unavailable> {
        if self.connection.is_some() {
            return Ok(self.connection.take());
        }
        let connecting = within(self.timeout, self.opener.open_sink(self.settings)?);
        let stop = &self.settings.context.stop;
        let connection = stop.run_until_cancelled(connecting).await.transpose()?;
        self.retrier.on_connected();
        Ok(connection)
    }

    /// Under a `max_rate`, the messages are divided into small batches, each with its own checkpoint.
    async fn process(
        &mut self,
        messages: &MessageBatch,
        origin: Origin,
    ) -> Result<Ending, Unavailable> {
        let stored: Vec<FetchedMessage<'_>> = messages.messages().collect();
        let mut clock = ClockOffset::default();
        self.host.view(&mut |view| clock = view.clock_offset());
        let decoded: Option<Vec<Message<'_>>> = stored
            .iter()
            .map(|message| Message::decode(message, clock))
            .collect();
        let decoded = decoded.ok_or_else(|| Unavailable::new("a stored message is malformed"))?;
        let now = self.host.cluster_time();
        let mut deliveries = Vec::with_capacity(decoded.len());
        for message in &decoded {
            deliveries.push(self.prepare(message, now, clock));
            consume_budget().await;
        }
        let mut start = 0;
        while start < deliveries.len() {
            let end = start + self.batch_len(&deliveries[start..]);
            let batch = Batch {
                origin,
                stored: &stored[start..end],
                deliveries: &deliveries[start..end],
            };
            let ending = self.process_batch(&batch).await;
            // Either can leave messages unsettled, which the next batch's cursor would pass.
            if ending == Ending::Outdated || self.is_stopping() {
                return Ok(ending);
            }
            start = end;
        }
        Ok(Ending::Finished)
    }

    /// The messages that the rule has settled do not count, so that a flood of them needs few
    /// checkpoints.
    fn batch_len(&self, deliveries: &[Delivery<'_>]) -> usize {
        let Some(max_rate) = self.max_rate else {
            return deliveries.len();
        };
        let max_messages = max_rate.div_ceil(PACED_BATCHES_PER_SECOND);
        let mut to_send = (0..deliveries.len()).filter(|index| !deliveries[*index].is_settled());
        let last = to_send.nth(max_messages - 1);
        last.map_or(deliveries.len(), |last| last + 1)
    }

    /// Delivers the messages, and records the outcomes of those that have been settled.
    async fn process_batch(&mut self, batch: &Batch<'_>) -> Ending {
        let ending = self.deliver(batch).await;
        let outcomes = self.outcomes(batch);
        if ending == Ending::Outdated {
            // Only a linearizable read is sure to see the messages that this makes pending.
            self.log.commit(vec![outcomes]).await;
            self.cursor = None;
            return ending;
        }
        let cursor = outcomes.cursor;
        if outcomes.unacked.is_empty() && outcomes.acked.is_empty() {
            self.log.advance(self.id, cursor);
        } else {
            // No later cursor may be committed before these rows are.
            self.log.commit(vec![outcomes]).await;
        }
        self.cursor = Some(cursor);
        ending
    }

    /// Applies the rule, which may settle the delivery.
    fn prepare<'b>(
        &self,
        message: &'b Message<'b>,
        now: Timestamp,
        clock: ClockOffset,
    ) -> Delivery<'b>
    where
        'a: 'b,
    {
        let to_instant =
            |time: Timestamp| Instant::now() + Duration::from_millis(time.millis_since(now));
        let mut delivery = Delivery {
            message,
            fields: message.fields(self.host.node_name()),
            selected: None,
            expires: message.record.expires.map(to_instant),
            outcome: OnceLock::new(),
        };
        if let Some(rule) = &self.settings.rule {
            match message.evaluate(rule, &delivery.fields, clock.to_wall(now)) {
                Ok(Some(output)) => delivery.selected = Some(output),
                Ok(None) => delivery.settle(Outcome::Skipped),
                Err(error) => delivery.settle(Outcome::Rejected(format!("rule: {error}"))),
            }
        }
        delivery
    }

    /// Retries the same batch, so that its requests keep their IDs, for as long as the sink holds
    /// its unsettled messages. One that has been removed must not hold back the others.
    async fn deliver(&mut self, batch: &Batch<'_>) -> Ending {
        let mut unsettled = Vec::with_capacity(batch.deliveries.len());
        for (stored, delivery) in batch.stored.iter().zip(batch.deliveries) {
            if batch.origin == Origin::AfterCursor && is_done(delivery) {
                self.lookahead.count_excluded(stored.offset);
            } else {
                unsettled.push(delivery);
            }
        }
        self.record_progress(batch, &mut unsettled);
        self.wait_for_rate(unsettled.len()).await;
        let stop = &self.settings.context.stop;
        while !unsettled.is_empty() && !self.is_stopping() {
            if let Err(error) = self.attempt(batch, &mut unsettled).await {
                self.retrier.on_failure(error).await;
                let check = is_outdated(self.log, self.id, self.end, batch);
                if stop.run_until_cancelled(check).await == Some(true) {
                    return Ending::Outdated;
                }
            }
        }
        Ending::Finished
    }

    /// Waits until `max_rate` allows more messages, and charges `count` of them.
    async fn wait_for_rate(&mut self, count: usize) {
        if let Some(max_rate) = self.max_rate
            && count > 0
        {
            self.idle_until(sleep_until(self.next_send)).await;
            let seconds = count as f64 / max_rate as f64;
            self.next_send = Instant::now() + Duration::from_secs_f64(seconds);
        }
    }

    /// Sends the `unsettled` deliveries once. The timeout restarts whenever one is settled.
    async fn attempt<'b>(
        &mut self,
        batch: &Batch<'b>,
        unsettled: &mut Vec<&'b Delivery<'b>>,
    ) -> Result<(), Unavailable> {
        let Some(mut connection) = self.take_connection().await? else {
            return Ok(());
        };
        let sent = unsettled.clone();
        let mut sending = connection.send(&sent);
        let mut deadline = Instant::now() + self.timeout;
        let result = loop {
            let finished = timeout(CHECKPOINT_INTERVAL, &mut sending).await;
            let has_progressed = self.record_progress(batch, unsettled);
            if has_progressed {
                self.retrier.on_success();
            }
            if self.is_stopping() {
                deadline = deadline.min(Instant::now() + STOP_GRACE);
            } else if has_progressed {
                deadline = Instant::now() + self.timeout;
            }
            match finished {
                Ok(result) => break result,
                Err(_) if Instant::now() < deadline => {}
                Err(_) if self.is_stopping() => return Ok(()),
                Err(_) => return Err(timed_out(self.timeout)),
            }
        };
        drop(sending);
        result?;
        self.connection = Some(connection);
        Ok(())
    }

    /// Counts and removes the deliveries that have been settled, and returns whether there were any. A
    /// slow target can take minutes for a batch, so the cursor follows its first messages.
    fn record_progress(&self, batch: &Batch<'_>, unsettled: &mut Vec<&Delivery<'_>>) -> bool {
        let count_before = unsettled.len();
        let mut status = self.retrier.status();
        for delivery in unsettled.iter() {
            match delivery.outcome.get() {
                Some(Outcome::Delivered) => status.delivered += 1,
                Some(Outcome::Skipped) => status.skipped += 1,
                Some(Outcome::Rejected(_)) => status.rejected += 1,
                None => {}
            }
        }
        unsettled.retain(|delivery| !delivery.is_settled());
        let has_progressed = unsettled.len() < count_before;
        if has_progressed && batch.origin == Origin::AfterCursor {
            let done = batch
                .deliveries
                .iter()
                .take_while(|delivery| is_done(delivery));
            if let Some(last) = batch.stored[..done.count()].last() {
                self.log.advance(self.id, last.offset.next());
            }
        }
        has_progressed
    }

    /// The cursor passes the last settled message. Any unsettled one before that becomes pending, so
    /// that an orderly stop repeats nothing.
    fn outcomes(&self, batch: &Batch<'_>) -> ObjectOutcomes {
        let mut outcomes = cursor_only(self.id, self.cursor.unwrap_or_default());
        let Some(last_settled) = batch.deliveries.iter().rposition(Delivery::is_settled) else {
            return outcomes;
        };
        if batch.origin == Origin::AfterCursor {
            outcomes.cursor = batch.stored[last_settled].offset.next();
        }
        for (stored, delivery) in batch.stored[..=last_settled].iter().zip(batch.deliveries) {
            if !is_done(delivery) {
                outcomes
                    .unacked
                    .push((stored.offset, self.pending_row(stored, delivery)));
            } else if batch.origin == Origin::Pending {
                outcomes.acked.push(stored.offset);
            }
        }
        outcomes
    }

    fn pending_row(&self, stored: &FetchedMessage<'_>, delivery: &Delivery<'_>) -> Pending {
        let bytes = message_size(stored.topic, stored.body);
        let mut row = Pending::new(
            stored.time,
            bytes,
            delivery.message.publisher(),
            Timestamp::default(),
        );
        if let Some(Outcome::Rejected(reason)) = delivery.outcome.get() {
            let reason = sanitize(reason, &self.retrier.secrets, Failure::MAX_REASON_BYTES);
            row.due = Timestamp::NEVER;
            row.failed_attempts = 1;
            row.last_failure = Some(Failure::Sink(reason.into()));
        }
        row
    }
}

/// Whether a limit, an operator or another worker has taken any of the batch's unsettled messages.
/// False if that cannot be found out.
async fn is_outdated(log: &SinkLog, sink: ObjectId, end: StreamOffset, batch: &Batch<'_>) -> bool {
    let mut unsettled = Vec::new();
    for (stored, delivery) in batch.stored.iter().zip(batch.deliveries) {
        if !delivery.is_settled() {
            unsettled.push(stored.offset);
        }
    }
    let Some(&first) = unsettled.first() else {
        return false;
    };
    let current = match batch.origin {
        Origin::AfterCursor => log
            .read(sink, Some(first))
            .await
            .map(|read| extend_to_end(read, end)),
        Origin::Pending => log.read_retries(sink).await,
    };
    let Ok(current) = current else {
        return false;
    };
    let held: Vec<Offset> = current.messages().map(|message| message.offset).collect();
    let is_gone = |offset: &Offset| *offset < current.next && held.binary_search(offset).is_err();
    unsettled.iter().any(is_gone)
}

/// A read's `next` follows its last message, which hides the removal of any later ones. If the
/// replica has reached `end` and holds nothing more, the returned batch covers those offsets too.
fn extend_to_end(read: SinkBatch, end: StreamOffset) -> MessageBatch {
    let is_complete = !read.has_more && !read.is_blocked && read.end >= end;
    let mut batch = read.batch;
    if is_complete {
        batch.next = Offset::MAX;
    }
    batch
}

/// Whether the sink may forget the message.
fn is_done(delivery: &Delivery<'_>) -> bool {
    matches!(
        delivery.outcome.get(),
        Some(Outcome::Delivered | Outcome::Skipped)
    )
}

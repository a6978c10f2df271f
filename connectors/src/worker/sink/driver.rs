//! The event loop of a sink's worker. Everything that waits is a future that ends in an [`Event`], so
//! a slow request holds up no read and no checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use quorate_model::ids::{ObjectId, Offset};
use quorate_model::message_log::objects::{Failure, Listing, ObjectOutcomes, SinkBatch};
use quorate_model::stable_hash::stable_hash;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::attempt::{self, Evaluator};
use super::health::{AttemptId, MAX_REQUESTED_PAUSE};
use super::intake::{Intake, Refill};
use super::outcomes::{Outcomes, publisher};
use super::reader::SinkReader;
use super::scheduler::{Next, Request, Response, Scheduler};
use super::window::Loaded;
use crate::contract::{Fault, Order, Outcome, SendError, Sink, Unavailable};
use crate::settings::{BATCH_DELAY, InvalidSetting, TIMEOUT};
use crate::worker::progress::PartlySent;
use crate::worker::retry::{Retrier, State, sanitize, within};
use crate::worker::sink_log::{CHECKPOINT_INTERVAL, WindowShare, cursor_only, rewinds};

/// How long a worker that is to stop waits for the requests in flight.
const STOP_GRACE: Duration = Duration::from_secs(2);
/// How often the worker looks for removed messages, and for further retries.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// How often a full window is searched for heavy lanes.
const DEFER_INTERVAL: Duration = Duration::from_millis(50);
/// The pause after a read that has failed or found nothing, if the worker cannot wait for news.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The work besides requests. At most one of each runs at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    /// Also the sweep.
    Scan,
    Refill,
    /// Also the listing of retries, which must not overlap a checkpoint.
    Checkpoint,
    Audit,
    Connect,
    /// Asks what the other partitions have delivered.
    Survey,
}

enum Event {
    Responded(AttemptId, Request, Box<Response>),
    Finished(Job, Result<Output, Unavailable>),
}

enum Output {
    /// The job has only paused.
    Nothing,
    /// With the time at which the read started.
    Scanned(SinkBatch, Instant),
    Swept(SinkBatch),
    Refilled(Refill, SinkBatch),
    Retries(Listing),
    Committed(ObjectOutcomes),
    Removed(Audit, BTreeSet<Offset>),
    Connected,
    Surveyed(BTreeMap<ObjectId, u64>),
}

/// Limits and purges take a publisher's oldest messages, so the others are checked only then.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Audit {
    Oldest,
    All,
}

/// Whether the sink has pending messages other than dead letters.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retries {
    None,
    /// The scan and the sweep wait until they are read, because they precede their messages.
    Discovered,
    ListedAt(Instant),
}

struct Driver<'a> {
    reader: SinkReader<'a>,
    sink: &'a dyn Sink,
    retrier: &'a mut Retrier,
    share: WindowShare,
    scheduler: Scheduler,
    intake: Intake<'a>,
    outcomes: Outcomes,
    events: FuturesUnordered<BoxFuture<'a, Event>>,
    running: BTreeSet<Job>,
    retries: Retries,
    /// The latest read of the scan has succeeded.
    can_read: bool,
    next_checkpoint: Instant,
    next_deferral: Instant,
    next_audit: Instant,
    /// How far the reads had come at the previous audit. Later messages have only just been read.
    audited_to: Offset,
    timeout: Duration,
    batch_delay: Duration,
}

/// Delivers until the worker is to stop, and then commits what it has settled.
pub(in crate::worker) async fn run(
    reader: SinkReader<'_>,
    sink: &dyn Sink,
    retrier: &mut Retrier,
) -> Result<(), InvalidSetting> {
    let now = Instant::now();
    let mut driver = Driver {
        reader,
        sink,
        retrier,
        share: reader.log.share_windows(),
        scheduler: Scheduler::new(reader.settings, now)?,
        intake: Intake::new(reader, sink.limits().order),
        outcomes: Outcomes::default(),
        events: FuturesUnordered::new(),
        running: BTreeSet::new(),
        retries: Retries::None,
        can_read: false,
        next_checkpoint: now,
        next_deferral: now,
        next_audit: now,
        audited_to: Offset::default(),
        timeout: reader.settings.duration(TIMEOUT)?,
        batch_delay: reader.settings.duration(BATCH_DELAY)?,
    };
    if sink.may_deny_by_rejecting() && has_just_moved(reader) {
        driver.scheduler.distrust_rejections();
    }
    let status = driver.retrier.status().clone();
    if status.is_inherited
        && let State::Failing(since) = status.state
    {
        driver.scheduler.continue_outage(now - since);
    }
    let work = async {
        driver.deliver().await;
        driver.stop().await;
    };
    reader.effort.run(Box::pin(work)).await;
    Ok(())
}

fn has_just_moved(reader: SinkReader<'_>) -> bool {
    let mut relocation = None;
    let host = reader.host;
    host.view(&mut |view| relocation = view.catalog().relocation(reader.object.id).copied());
    relocation.is_some_and(|relocation| relocation.is_recent(host.cluster_time()))
}

impl<'a> Driver<'a> {
    async fn deliver(&mut self) {
        let stop = &self.reader.settings.context.stop;
        while !stop.is_cancelled() {
            let wake = self.start_work(Instant::now());
            let mut event = tokio::select! {
                biased;
                () = stop.cancelled() => None,
                Some(event) = self.events.next() => Some(event),
                () = sleep_until(wake.unwrap_or(self.next_checkpoint)), if wake.is_some() => None,
            };
            while let Some(ready) = event {
                self.handle(ready).await;
                event = self.events.next().now_or_never().flatten();
            }
        }
    }

    async fn stop(&mut self) {
        let deadline = Instant::now() + STOP_GRACE;
        while self.scheduler.concurrency().in_flight() > 0
            && let Ok(Some(event)) = timeout_at(deadline, self.events.next()).await
        {
            self.handle(event).await;
        }
        while self.running.contains(&Job::Checkpoint)
            && let Some(event) = self.events.next().await
        {
            self.handle(event).await;
        }
        self.events.clear();
        self.retrier.status().clear_gauges();
        let SinkReader { object, log, .. } = self.reader;
        let cursor = self.scheduler.window.cursor();
        self.outcomes.make_all_overdue(cursor);
        while let Some(checkpoint) =
            self.outcomes
                .checkpoint(object.id, cursor, self.reader.supports_gaps())
        {
            log.commit(rewinds(object), checkpoint).await;
        }
        // The cursor may so far only have been left for the node's next shared commit.
        log.commit(rewinds(object), cursor_only(object.id, cursor))
            .await;
    }

    /// Returns when to do so again, unless an event comes first.
    fn start_work(&mut self, now: Instant) -> Option<Instant> {
        self.scheduler.window.set_capacity(self.share.bytes());
        let next_request = self.start_requests(now);
        self.start_checkpoint(now);
        self.start_retries(now);
        if !self.outcomes.is_full() {
            self.start_scan(now);
            self.start_refill(now);
        }
        if now >= self.next_audit && !self.running.contains(&Job::Audit) {
            self.start_audit(Audit::Oldest);
            self.next_audit = now + REVIEW_INTERVAL;
            self.audited_to = self.intake.read_to();
        }
        self.confirm_health();
        self.report_status();
        let window = &self.scheduler.window;
        let is_idle = window.is_empty() && self.outcomes.is_empty();
        let interval = if window.is_full() {
            DEFER_INTERVAL
        } else {
            POLL_INTERVAL
        };
        let next_tick = (!is_idle).then_some(now + interval);
        [next_request, next_tick].into_iter().flatten().min()
    }

    fn start(&mut self, job: Job, work: BoxFuture<'a, Result<Output, Unavailable>>) {
        assert!(self.running.insert(job), "a job is running twice");
        self.events
            .push(work.map(move |result| Event::Finished(job, result)).boxed());
    }

    fn pause(&mut self, job: Job, duration: Duration) {
        self.start(job, sleep(duration).map(|()| Ok(Output::Nothing)).boxed());
    }

    fn start_requests(&mut self, now: Instant) -> Option<Instant> {
        loop {
            let (id, mut request) = match self.scheduler.next(self.sink.limits(), now) {
                Next::Send(id, request) => (id, request),
                Next::WaitUntil(time) => return Some(time),
                Next::Wait => return None,
            };
            self.restore_progress(&mut request.messages);
            let evaluator = Evaluator::new(self.reader);
            let sink = self.sink;
            let limit = self.timeout;
            let plan = self.scheduler.output_plan(&request);
            self.events.push(Box::pin(async move {
                let messages = &mut request.messages;
                let response = attempt::send(sink, evaluator, messages, limit, plan).await;
                Event::Responded(id, request, Box::new(response))
            }));
        }
    }

    fn restore_progress(&self, messages: &mut [Loaded]) {
        for message in messages {
            let saved = self.retrier.status().progress.get(message.offset);
            if let Some(saved) = saved
                && message.accepted.is_empty()
                && saved.fingerprint == self.fingerprint(message)
            {
                message.accepted = saved.accepted.to_vec();
            }
        }
    }

    fn save_progress(&self, messages: &[Loaded], response: &Response) {
        for (message, outcome) in messages.iter().zip(&response.outcomes) {
            if outcome.is_none() && !message.accepted.is_empty() {
                let saved = PartlySent {
                    fingerprint: self.fingerprint(message),
                    accepted: message.accepted.as_slice().into(),
                };
                self.retrier.status().progress.insert(message.offset, saved);
            }
        }
    }

    /// A rewind must send everything again, and a recovery can give the offset to another message.
    fn fingerprint(&self, message: &Loaded) -> u64 {
        let outputs = self.reader.settings.edition(message.edition).output_hash();
        let of_sink = stable_hash(outputs, &rewinds(self.reader.object).to_le_bytes());
        let of_time = stable_hash(of_sink, &message.time.get().to_le_bytes());
        stable_hash(of_time, &message.body)
    }

    fn start_scan(&mut self, now: Instant) {
        if self.running.contains(&Job::Scan) || self.retries == Retries::Discovered {
            return;
        }
        let reader = self.reader;
        if self.scheduler.window.is_full() && now >= self.next_deferral {
            self.next_deferral = now + DEFER_INTERVAL;
            if reader.supports_gaps() && self.sink.limits().order == Order::PerPublisher {
                self.scheduler.make_room(now);
            }
        }
        if !self.scheduler.window.is_full() {
            let read = reader.read(self.intake.scan_start(&self.scheduler.window));
            self.start(
                Job::Scan,
                Box::pin(async move { Ok(Output::Scanned(read.await?, now)) }),
            );
        } else if let Some(from) = self.intake.sweep_start() {
            let read = reader.read(Some(from));
            self.start(
                Job::Scan,
                Box::pin(async move { read.await.map(Output::Swept) }),
            );
        }
    }

    fn start_refill(&mut self, now: Instant) {
        if !self.running.contains(&Job::Refill)
            && let Some(from) = self.scheduler.refill_start(now)
        {
            let refill = self.intake.refill(from, &self.scheduler.window);
            let read = self.reader.read(Some(from));
            let work = async move { Ok(Output::Refilled(refill, read.await?)) };
            self.start(Job::Refill, Box::pin(work));
        }
    }

    fn start_retries(&mut self, now: Instant) {
        let is_due = match self.retries {
            Retries::None => false,
            Retries::Discovered => true,
            Retries::ListedAt(at) => {
                now >= at + REVIEW_INTERVAL || !self.intake.has_loaded_retries()
            }
        };
        if is_due && !self.running.contains(&Job::Checkpoint) {
            let read = self.reader.read_retries();
            self.start(
                Job::Checkpoint,
                Box::pin(async move { read.await.map(Output::Retries) }),
            );
        }
    }

    fn start_checkpoint(&mut self, now: Instant) {
        let is_due = now >= self.next_checkpoint;
        if self.running.contains(&Job::Checkpoint) || !(is_due || self.outcomes.is_urgent()) {
            return;
        }
        let SinkReader { object, log, .. } = self.reader;
        let cursor = self.scheduler.window.cursor();
        if is_due {
            self.next_checkpoint = now + CHECKPOINT_INTERVAL;
            self.outcomes.age(cursor);
        }
        let supports_gaps = self.reader.supports_gaps();
        let Some(checkpoint) = self.outcomes.checkpoint(object.id, cursor, supports_gaps) else {
            return;
        };
        if checkpoint.unacked.is_empty() && checkpoint.acked.is_empty() {
            return log.advance(object, checkpoint.cursor);
        }
        let work = async move {
            log.commit(rewinds(object), checkpoint.clone()).await;
            Ok(Output::Committed(checkpoint))
        };
        self.start(Job::Checkpoint, Box::pin(work));
    }

    fn start_audit(&mut self, audit: Audit) {
        let mut offsets = self.scheduler.offsets_in_flight();
        // A lane can have several publishers or users, and its retries are out of order.
        let mut origins = BTreeSet::new();
        for message in self.scheduler.idle_messages() {
            let publisher = publisher(&message.stored());
            let origin = (publisher, message.sender, message.holds_cursor());
            if audit == Audit::All || origins.insert(origin) {
                offsets.push(message.offset);
            }
        }
        offsets.retain(|offset| *offset < self.audited_to);
        if !offsets.is_empty() {
            let search = self.reader.find_removed(offsets);
            let work = async move { Ok(Output::Removed(audit, search.await?)) };
            self.start(Job::Audit, Box::pin(work));
        }
    }

    /// A quiet partition has no success of its own to show that the target works.
    fn start_survey(&mut self) {
        let SinkReader {
            object,
            settings,
            host,
            ..
        } = self.reader;
        let has_use = settings.context.share.count > 1 && self.scheduler.trusts_other_partitions();
        if has_use && !self.running.contains(&Job::Survey) {
            let survey = host.deliveries(object.id.object());
            let work = async move { Ok(Output::Surveyed(survey.await)) };
            self.start(Job::Survey, Box::pin(work));
        }
    }

    /// While there is nothing to send, a connection is the only evidence that the sink works.
    fn confirm_health(&mut self) {
        let is_needed = match self.retrier.status().state {
            State::Starting => true,
            State::Failing(_) => self.scheduler.window.is_empty(),
            State::Running | State::Paused => false,
        };
        if is_needed && self.can_read && !self.running.contains(&Job::Connect) {
            let connecting = within(self.timeout, self.sink.connect());
            let work = async move { connecting.await.map(|()| Output::Connected) };
            self.start(Job::Connect, Box::pin(work));
        }
    }

    fn report_status(&self) {
        let concurrency = self.scheduler.concurrency();
        let mut status = self.retrier.status();
        status.in_flight = concurrency.in_flight() as u64;
        status.concurrency = concurrency.limit().min(self.sink.limits().requests) as u64;
        status.retrying = self.scheduler.retrying() as u64;
    }

    async fn handle(&mut self, event: Event) {
        match event {
            Event::Responded(id, request, response) => self.on_response(id, request, *response),
            Event::Finished(job, result) => {
                self.running.remove(&job);
                match result {
                    Ok(output) => self.on_output(output).await,
                    Err(error) => self.on_job_failed(job, &error),
                }
            }
        }
    }

    fn on_job_failed(&mut self, job: Job, error: &Unavailable) {
        match job {
            _ if self.reader.settings.is_stopping() => {}
            // The next one follows soon, and the scan reports a lasting problem.
            Job::Audit => tracing::debug!(error = error.reason, "failed to audit a sink's window"),
            Job::Survey => unreachable!("a survey leaves out the nodes that fail"),
            Job::Connect => {
                self.retrier.record_failure(&error.reason);
                let backoff = self.retrier.next_backoff();
                self.pause(job, backoff);
            }
            Job::Scan | Job::Refill | Job::Checkpoint => {
                self.can_read &= job != Job::Scan;
                self.retrier.record_failure(&error.reason);
                let backoff = self.retrier.next_backoff();
                self.pause(job, backoff.min(REVIEW_INTERVAL));
            }
        }
    }

    async fn on_output(&mut self, output: Output) {
        let window = &mut self.scheduler.window;
        match output {
            Output::Nothing => {}
            Output::Scanned(read, started) => self.on_scanned(&read, started).await,
            Output::Swept(read) if read.has_retries && self.retries == Retries::None => {
                self.retries = Retries::Discovered;
                self.pause(Job::Scan, POLL_INTERVAL);
            }
            Output::Swept(read) => self.intake.on_swept(&read, &mut self.scheduler).await,
            Output::Refilled(refill, read) => {
                self.intake.on_refilled(refill, &read, window).await;
                if read.batch.is_empty() {
                    self.pause(Job::Refill, POLL_INTERVAL);
                }
            }
            Output::Retries(retries) if retries.batch.is_empty() => self.retries = Retries::None,
            Output::Retries(retries) => {
                self.intake.on_retries(&retries, window).await;
                self.retries = Retries::ListedAt(Instant::now());
            }
            Output::Committed(checkpoint) => self.intake.on_committed(&checkpoint),
            Output::Removed(_, offsets) if offsets.is_empty() => {}
            Output::Removed(audit, offsets) => {
                self.scheduler.remove(&offsets, Instant::now());
                self.intake.on_removed(&offsets);
                if audit == Audit::Oldest {
                    self.start_audit(Audit::All);
                }
            }
            Output::Connected if window.is_empty() => self.retrier.on_success(),
            Output::Connected => self.retrier.on_connected(),
            Output::Surveyed(deliveries) => {
                self.scheduler.on_deliveries(deliveries);
                self.pause(Job::Survey, REVIEW_INTERVAL);
            }
        }
        let screened = self.intake.take_screened();
        self.retrier.status().skipped += screened.newly_excluded;
        for (offset, held_as) in screened.excluded {
            self.outcomes.ack(offset, held_as);
        }
        self.record(screened.invalid);
    }

    async fn on_scanned(&mut self, read: &SinkBatch, started: Instant) {
        self.can_read = true;
        if read.has_retries && self.retries == Retries::None {
            self.retries = Retries::Discovered;
            return self.pause(Job::Scan, self.batch_delay.min(POLL_INTERVAL));
        }
        self.intake
            .on_scanned(read, &mut self.scheduler.window)
            .await;
        if read.has_more {
            return;
        }
        let SinkReader { object, log, .. } = self.reader;
        let next_read = started + self.batch_delay;
        let news = if !read.batch.is_empty() {
            std::future::ready(()).boxed()
        } else if read.has_retries {
            // The shard would end a wait at once.
            sleep(POLL_INTERVAL).boxed()
        } else {
            log.wait(object.id, read.end).boxed()
        };
        let wait = async move {
            news.await;
            sleep_until(next_read).await;
            Ok(Output::Nothing)
        };
        self.start(Job::Scan, Box::pin(wait));
    }

    fn on_response(&mut self, id: AttemptId, request: Request, response: Response) {
        self.save_progress(&request.messages, &response);
        let has_delivered = response.has_delivered();
        let random = self.reader.host.random();
        let error = self
            .scheduler
            .on_response(id, request, response, random, Instant::now());
        if let Some(error) = &error {
            self.retrier.status().retry_after = error.retry_after.min(MAX_REQUESTED_PAUSE);
        }
        match error {
            Some(error) if self.scheduler.is_failing() || error.fault == Fault::Unavailable => {
                if self.is_refusal(&error) {
                    self.retrier.record_refusal(&error.reason);
                } else {
                    self.retrier.record_failure(&error.reason);
                }
                self.start_survey();
            }
            Some(error) => self.retrier.record_isolated_failure(&error.reason),
            None if has_delivered => self.retrier.on_success(),
            None => {}
        }
        let settled = self.scheduler.take_settled();
        self.record(settled);
    }

    /// An outage or a request for a pause is none. Those move a sink only much later, and its next
    /// worker inherits them.
    fn is_refusal(&self, error: &SendError) -> bool {
        let is_rejection = error.fault == Fault::Rejected;
        let may_be_denial = error.is_denial || (is_rejection && self.sink.may_deny_by_rejecting());
        may_be_denial && error.retry_after.is_zero()
    }

    fn record(&mut self, settled: Vec<(Loaded, Outcome)>) {
        let mut status = self.retrier.status();
        for (message, outcome) in settled {
            status.progress.remove(message.offset);
            let accepted = message.accepted.iter().filter(|is_accepted| **is_accepted);
            let mut outputs = accepted.count() as u64;
            let mut failure = None;
            match outcome {
                Outcome::Delivered => {
                    status.delivered += 1;
                    // Only the outputs of `FOREACH` are listed as accepted.
                    outputs = outputs.max(1);
                }
                Outcome::Skipped => status.skipped += 1,
                Outcome::RuleFailed(error) => {
                    status.rule_failures += 1;
                    status.decode_failures += u64::from(error.is_decoding());
                    failure = Some(format!("rule: {error}"));
                }
                Outcome::Invalid(reason) | Outcome::Rejected(reason) => failure = Some(reason),
            }
            status.outputs += outputs;
            if let Some(reason) = failure {
                status.rejected += 1;
                let reason = sanitize(&reason, &self.retrier.secrets, Failure::MAX_REASON_BYTES);
                self.outcomes.add_dead_letter(&message.stored(), reason);
            } else {
                self.outcomes.ack(message.offset, message.held_as);
            }
        }
    }
}

//! Fills a sink's window. There are three kinds of read after the cursor:
//!
//! - The *scan* reads each message once, in order, while the window has room.
//! - A *refill* reads the messages of deferred lanes again.
//! - While the scan waits, the *sweep* reads on, and loads the messages of publishers that have no
//!   backlog. It settles what a `WHERE` excludes, so that this does not fill the sink while its
//!   target is down or slow. It also finds Sparkplug births before a limit can remove them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_model::ids::{Offset, StreamOffset};
use quorate_model::message_log::objects::{Listing, ObjectOutcomes, Pending, SinkBatch};
use quorate_model::message_log::{FetchedMessage, MessageBatch, Record};
use tokio::time::Instant;

use super::allowance::{Allowances, Buckets};
use super::attempt::{Evaluator, has_filter};
use super::lookahead::Standing;
use super::outcomes::publisher;
use super::reader::SinkReader;
use super::scheduler::Scheduler;
use super::window::{HeldAs, LaneKey, Loaded, SenderKey, Window};
use crate::contract::{Order, Outcome};
use crate::settings::{EditionId, Settings};

/// The sweep starts once the scan has not reached the end of the sink for this long.
const MAX_HEALTHY_LAG: Duration = Duration::from_secs(2);
/// A sweep that only overtakes also waits until the scan has paused for this long. With a faster
/// target, its reads would take the CPU from delivery.
const MIN_SCAN_PAUSE: Duration = Duration::from_millis(50);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
const MAX_LOADED_RETRIES: usize = 4_096;
/// The work that screening may take for one publisher: a quarter of a CPU, after about 32 ms.
const WORK_PER_MILLISECOND: u64 = 256 << 10;
const BURST_WORK: u64 = 32 << 20;
/// A sender gets this many times as much.
const SENDER_MULTIPLE: u64 = 2;
/// This much of each message's work is not charged, because reading it costs about as much.
const FREE_WORK: usize = 8 << 10;
const MAX_UNSCREENED_PUBLISHERS: usize = 1_024;
/// More than the dead letters that can be uncommitted.
const MAX_REJECTED: usize = 32 * 1_024;

/// How far the scan had come when a refill started.
#[derive(Clone, Copy)]
pub(super) struct Refill {
    from: Offset,
    scanned: Offset,
    end: StreamOffset,
}

/// The messages of a read that are settled without a request.
#[derive(Default)]
pub(super) struct Screened {
    pub(super) excluded: Vec<(Offset, HeldAs)>,
    /// How many of those no earlier read has seen.
    pub(super) newly_excluded: u64,
    pub(super) invalid: Vec<(Loaded, Outcome)>,
}

pub(super) struct Intake<'a> {
    reader: SinkReader<'a>,
    order: Order,
    /// The highest [`SinkBatch::end`] of the scan. `None` before its first read.
    end: Option<StreamOffset>,
    /// The excluded messages before this offset are settled. At least the window's `scanned`.
    swept: Offset,
    /// The scan or the sweep has read every earlier message. At least `swept`.
    read_to: Offset,
    latest_scan: Instant,
    next_sweep: Instant,
    /// The pending messages from when they are read until their outcome is committed.
    loaded_retries: BTreeSet<Offset>,
    screened: Screened,
    allowances: Allowances,
    /// The latest message of each publisher or sender that has exceeded its allowance. Later reads
    /// do not apply the rule up to there either, or they would take the time from the scan.
    unscreened: BTreeMap<u64, Offset>,
    /// The newest messages after the cursor that screening has made dead letters. Reads return them
    /// until that is committed.
    rejected: BTreeSet<Offset>,
}

impl<'a> Intake<'a> {
    pub(super) fn new(reader: SinkReader<'a>, order: Order) -> Self {
        Self {
            reader,
            order,
            end: None,
            swept: Offset::default(),
            read_to: Offset::default(),
            latest_scan: Instant::now(),
            next_sweep: Instant::now() + MAX_HEALTHY_LAG,
            loaded_retries: BTreeSet::new(),
            screened: Screened::default(),
            allowances: Allowances {
                clients: Buckets::new(WORK_PER_MILLISECOND, BURST_WORK),
                senders: Buckets::new(
                    SENDER_MULTIPLE * WORK_PER_MILLISECOND,
                    SENDER_MULTIPLE * BURST_WORK,
                ),
            },
            unscreened: BTreeMap::new(),
            rejected: BTreeSet::new(),
        }
    }

    pub(super) fn take_screened(&mut self) -> Screened {
        std::mem::take(&mut self.screened)
    }

    pub(super) const fn read_to(&self) -> Offset {
        self.read_to
    }

    /// `None` stands for the committed cursor.
    pub(super) fn scan_start(&self, window: &Window) -> Option<Offset> {
        self.end.map(|_| window.scanned())
    }

    pub(super) async fn on_scanned(&mut self, read: &SinkBatch, window: &mut Window) {
        self.admit(&read.batch, window).await;
        window.on_scanned(read.batch.next);
        self.swept = self.swept.max(read.batch.next);
        self.read_to = self.read_to.max(read.batch.next);
        self.latest_scan = Instant::now();
        self.end = self.end.max(Some(read.end));
        if !read.has_more {
            self.next_sweep = Instant::now() + MAX_HEALTHY_LAG;
        }
    }

    pub(super) fn sweep_start(&self) -> Option<Offset> {
        let now = Instant::now();
        let may_overtake =
            self.order == Order::PerPublisher && now >= self.latest_scan + MIN_SCAN_PAUSE;
        let is_needed = now >= self.next_sweep
            && (may_overtake || self.sweep_screens())
            && self.reader.supports_gaps();
        is_needed.then_some(self.read_to)
    }

    /// Otherwise it could only exclude the other topics of a stream, whose gaps would free nothing.
    fn sweep_screens(&self) -> bool {
        let has_use = |edition: &Settings| has_filter(edition) || edition.decodes_sparkplug();
        self.reader.settings.editions().any(has_use)
    }

    /// False for the other topics of a stream.
    fn is_selected(&self, stored: &FetchedMessage<'_>) -> bool {
        let settings = self.reader.settings;
        let edition = settings.edition_of(stored, false);
        settings.edition(edition).selects(stored.topic)
    }

    pub(super) async fn on_swept(&mut self, read: &SinkBatch, scheduler: &mut Scheduler) {
        let evaluator = self.evaluator();
        let screens = self.sweep_screens();
        let count = read.batch.count();
        for (index, stored) in read.batch.messages().enumerate() {
            self.reader.effort.proceed().await;
            if !screens && !self.is_selected(&stored) {
                continue;
            }
            let lane = self.lane(&stored);
            let standing = if scheduler.is_proven(lane) {
                Standing::Proven
            } else if !read.has_more && index + 1 == count {
                Standing::Newest
            } else {
                Standing::Unknown
            };
            let window = &mut scheduler.window;
            if window.try_overtake(lane, sender(&stored), &stored, standing) {
                self.load(&evaluator, &stored, lane, HeldAs::Overtaking, None, window);
            } else if screens {
                self.settle_if_excluded(&evaluator, &stored);
            }
        }
        self.forget_settled(&scheduler.window);
        self.read_to = self.read_to.max(read.batch.next);
        if screens {
            self.swept = self.read_to;
        }
        if !read.has_more {
            self.next_sweep = Instant::now() + SWEEP_INTERVAL;
        }
    }

    pub(super) fn refill(&self, from: Offset, window: &Window) -> Refill {
        Refill {
            from,
            scanned: window.scanned(),
            end: self.end.unwrap_or_default(),
        }
    }

    pub(super) async fn on_refilled(
        &mut self,
        refill: Refill,
        read: &SinkBatch,
        window: &mut Window,
    ) {
        // A read ends after its last message. A replica that knows all that the scan had seen, and
        // has nothing more, also vouches for the offsets in between.
        let mut next = read.batch.next;
        if !read.has_more && !read.is_blocked && read.end >= refill.end {
            next = next.max(refill.scanned);
        }
        let plan = window.plan_refill(refill.from..next);
        let evaluator = self.evaluator();
        for stored in read.batch.messages() {
            let lane = self.lane(&stored);
            if plan
                .get(&lane)
                .is_some_and(|lacked| lacked.contains(&stored.offset))
            {
                self.reader.effort.proceed().await;
                self.load(&evaluator, &stored, lane, HeldAs::AfterCursor, None, window);
            }
        }
        window.finish_refill(plan);
    }

    pub(super) fn has_loaded_retries(&self) -> bool {
        !self.loaded_retries.is_empty()
    }

    /// No checkpoint may have committed while the `retries` were being read.
    pub(super) async fn on_retries(&mut self, retries: &Listing, window: &mut Window) {
        let evaluator = self.evaluator();
        for (stored, row) in retries.batch.messages().zip(&retries.pending) {
            let has_room = self.loaded_retries.len() < MAX_LOADED_RETRIES;
            if has_room && self.loaded_retries.insert(stored.offset) {
                self.reader.effort.proceed().await;
                self.load(
                    &evaluator,
                    &stored,
                    self.lane(&stored),
                    HeldAs::Pending,
                    row.as_ref(),
                    window,
                );
            }
        }
    }

    pub(super) fn on_committed(&mut self, checkpoint: &ObjectOutcomes) {
        let dead_letters = checkpoint.unacked.iter().map(|(offset, _)| offset);
        for offset in checkpoint.acked.iter().chain(dead_letters) {
            self.loaded_retries.remove(offset);
        }
    }

    pub(super) fn on_removed(&mut self, offsets: &BTreeSet<Offset>) {
        self.loaded_retries
            .retain(|offset| !offsets.contains(offset));
    }

    /// Loads the scan's messages, unless their lane is deferred or they have overtaken it.
    async fn admit(&mut self, batch: &MessageBatch, window: &mut Window) {
        let evaluator = self.evaluator();
        for stored in batch.messages() {
            self.reader.effort.proceed().await;
            let lane = self.lane(&stored);
            if window.is_deferred(lane) {
                window.pass_over(lane, stored.offset);
                self.settle_if_excluded(&evaluator, &stored);
            } else if window.has_overtaken(lane, stored.offset) {
                // The sweep may have left the other topics of a stream.
                self.settle_if_excluded(&evaluator, &stored);
            } else {
                self.load(&evaluator, &stored, lane, HeldAs::AfterCursor, None, window);
            }
        }
        self.forget_settled(window);
    }

    fn forget_settled(&mut self, window: &Window) {
        self.allowances.forget_repaid();
        if !self.unscreened.is_empty() || !self.rejected.is_empty() {
            let cursor = window.cursor();
            self.unscreened.retain(|_, latest| *latest >= cursor);
            self.rejected = self.rejected.split_off(&cursor);
        }
    }

    /// The outcome of a message that need not wait for the target. All publishers wait for this, so
    /// the rule is left to the request if the publisher is resting, or an allowance is used up.
    fn screen(
        &mut self,
        evaluator: &Evaluator<'_>,
        stored: &FetchedMessage<'_>,
        edition: EditionId,
        is_retry: bool,
    ) -> Option<Outcome> {
        if let Some(outcome) = evaluator.screen_topic(stored, edition, is_retry) {
            return Some(outcome);
        }
        if !has_filter(self.reader.settings.edition(edition)) {
            return None;
        }
        let effort = self.reader.effort;
        let client = publisher(stored);
        let sender = sender(stored);
        let was_left_out =
            self.was_left_out(client, stored.offset) || self.was_left_out(sender, stored.offset);
        if was_left_out || effort.rest_of(client).is_some() {
            return None;
        }
        if stored.offset < self.swept {
            // The first read has paid for it.
            return evaluator.screen_by_rule(stored, edition);
        }
        self.allowances.advance(stored.time);
        if !self.allowances.senders.has_room(sender) {
            self.leave_out(sender, stored.offset);
            return None;
        }
        if !self.allowances.clients.has_room(client) {
            self.leave_out(client, stored.offset);
            return None;
        }
        let (outcome, work) = effort.measure(|| evaluator.screen_by_rule(stored, edition));
        if work > FREE_WORK {
            self.allowances.clients.charge(client, work - FREE_WORK);
            self.allowances.senders.charge(sender, work - FREE_WORK);
        }
        outcome
    }

    fn was_left_out(&self, key: u64, offset: Offset) -> bool {
        let latest = self.unscreened.get(&key);
        latest.is_some_and(|latest| offset <= *latest)
    }

    fn leave_out(&mut self, key: u64, offset: Offset) {
        if self.unscreened.len() < MAX_UNSCREENED_PUBLISHERS || self.unscreened.contains_key(&key) {
            self.unscreened.insert(key, offset);
        }
    }

    fn settle_if_excluded(&mut self, evaluator: &Evaluator<'_>, stored: &FetchedMessage<'_>) {
        if stored.offset < self.swept {
            return;
        }
        let edition = self.reader.settings.edition_of(stored, false);
        if self.screen(evaluator, stored, edition, false) == Some(Outcome::Skipped) {
            self.exclude(stored.offset, HeldAs::AfterCursor);
        }
    }

    fn load(
        &mut self,
        evaluator: &Evaluator<'_>,
        stored: &FetchedMessage<'_>,
        lane: LaneKey,
        held_as: HeldAs,
        row: Option<&Pending>,
        window: &mut Window,
    ) {
        if held_as != HeldAs::Pending && self.rejected.contains(&stored.offset) {
            return;
        }
        // Version 3 also leaves the unsent messages of a batch pending, but without a failure.
        let is_retry = row.is_some_and(|row| row.last_failure.is_some());
        let edition = self.reader.settings.edition_of(stored, is_retry);
        let copy = || Loaded {
            offset: stored.offset,
            time: stored.time,
            topic: stored.topic.into(),
            body: stored.body.into(),
            lane,
            sender: sender(stored),
            edition,
            held_as,
            accepted: Vec::new(),
            unaccepted: None,
            clock: None,
        };
        match self.screen(evaluator, stored, edition, is_retry) {
            None => window.push(copy()),
            Some(Outcome::Skipped) => self.exclude(stored.offset, held_as),
            Some(outcome) => self.reject(copy(), outcome),
        }
    }

    fn reject(&mut self, message: Loaded, outcome: Outcome) {
        if message.holds_cursor() {
            self.rejected.insert(message.offset);
            if self.rejected.len() > MAX_REJECTED {
                self.rejected.pop_first();
            }
        }
        self.screened.invalid.push((message, outcome));
    }

    fn exclude(&mut self, offset: Offset, held_as: HeldAs) {
        self.screened.excluded.push((offset, held_as));
        if held_as == HeldAs::Pending || offset >= self.swept {
            self.screened.newly_excluded += 1;
        }
    }

    fn lane(&self, stored: &FetchedMessage<'_>) -> LaneKey {
        match self.order {
            Order::PerPublisher => publisher(stored),
            Order::Total => 0,
        }
    }

    fn evaluator(&self) -> Evaluator<'a> {
        Evaluator::new(self.reader)
    }
}

fn sender(stored: &FetchedMessage<'_>) -> SenderKey {
    let author = Record::decode(stored.body).map(|record| record.author);
    let holder = author.unwrap_or_default().holder_key();
    Record::address_of(stored.body).key_in(holder)
}

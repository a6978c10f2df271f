//! The messages that a sink's worker has read and not yet settled, in one *lane* per publisher.
//!
//! A lane is in at most one request, which keeps its order. The lanes that are ready take turns.
//!
//! So that one backlog cannot fill the window, the heaviest lanes are *deferred*: they give up their
//! newest messages, the scan passes over their later ones, and a *refill* reads those again. A
//! *parked* lane has given up all of them, and gets no refill until the scheduler unparks it.
//!
//! ```text
//! a deferred lane:   settled | in a request | waiting | only in the shard | not yet scanned
//!                                                  resume              scanned
//! ```
//!
//! If the window stays full, lanes that it does not have can *overtake* the scan. Until the scan
//! has caught up with such a lane, it is not deferred.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::{Offset, Revision, Timestamp};
use quorate_model::message_log::{Addressees, FetchedMessage, LoggedFor};

use super::health::{AttemptId, History};
use super::lookahead::{Lookahead, Standing};
use super::ready::ReadyLanes;
pub(super) use super::ready::{LaneKey, SenderKey};
use crate::contract::{Limits, Outcome};
use crate::settings::EditionId;

/// The memory of a message beyond its topic and record, and that of a lane.
const MESSAGE_OVERHEAD_BYTES: usize = 128;
const LANE_OVERHEAD_BYTES: usize = 384;
/// A window has room for this many messages of any size, so that a few bad ones cannot fill it.
const MIN_MESSAGES: usize = 16;
const MAX_REQUEST_BYTES: usize = 1 << 20;
const MAX_DEFERRED_LANES: usize = 1_024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeldAs {
    AfterCursor,
    /// The same, but the sweep has loaded it, so it counts towards the reserve.
    Overtaking,
    /// It has a row of its own, as a retried dead letter does, and so does not hold the cursor.
    Pending,
}

/// A copy of a stored message, which outlives the batch that it was read in.
pub(super) struct Loaded {
    pub(super) offset: Offset,
    pub(super) time: Timestamp,
    pub(super) topic: Box<str>,
    pub(super) body: Box<[u8]>,
    pub(super) lane: LaneKey,
    pub(super) sender: SenderKey,
    pub(super) edition: EditionId,
    pub(super) held_as: HeldAs,
    /// Under a `FOREACH` rule, by index, the outputs that the target has accepted in earlier attempts.
    pub(super) accepted: Vec<bool>,
    pub(super) unaccepted: Option<Box<Unaccepted>>,
    /// That of its first attempt, so that a retry has the same times even if the clocks are set.
    pub(super) clock: Option<ClockOffset>,
}

/// The outputs of a `FOREACH` rule that earlier attempts have skipped or found to be bad.
#[derive(Default)]
pub(super) struct Unaccepted {
    pub(super) elements: BTreeSet<u32>,
    /// The first outcome that makes the message a dead letter.
    pub(super) failure: Option<Outcome>,
}

/// How many of a lane's messages its next request takes. Only at `Full` does it share a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Pace {
    #[default]
    Full,
    /// Half of the first `suspects`, which have been failing together `since` that attempt.
    Bisecting { suspects: usize, since: AttemptId },
    /// This many, after a dead letter.
    Probation(usize),
    /// The first. The one at `offset` had this `history` when it was parked or removed.
    Resuming { offset: Offset, history: History },
    /// The first, of which an attempt has sent only some outputs, or which needs several turns.
    Continuing,
}

/// Which ready lane tests a target that is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    Newest,
    /// The one with the smallest first message.
    Lightest,
}

/// Whether the target could take more requests than the window offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    Met,
    Starved,
}

#[derive(Default)]
pub(super) struct Window {
    /// Each lane is claimed, deferred, or has waiting messages.
    lanes: BTreeMap<LaneKey, Lane>,
    /// The unclaimed lanes that have waiting messages, each once.
    ready: ReadyLanes,
    /// Where each deferred lane resumes. `resume < scanned`.
    deferred: BTreeMap<LaneKey, Offset>,
    /// Every earlier message is settled, in the window, or deferred.
    scanned: Offset,
    lookahead: Lookahead,
    /// These two include the messages in requests.
    messages: usize,
    bytes: usize,
    /// In bytes. Refills can add half as much again, overtaking a quarter, and each read one batch.
    capacity: usize,
}

#[derive(Default)]
struct Lane {
    waiting: VecDeque<Loaded>,
    waiting_bytes: usize,
    /// While a request has some of the lane's messages, the offset that the cursor must not pass.
    claim: Option<Offset>,
    pace: Pace,
    /// While it is deferred, the offset after its newest message that the scan has seen.
    deferred_to: Offset,
    /// Only a deferred lane is parked, and it then has no message that holds the cursor.
    is_parked: bool,
}

/// What an overtaking message of this size takes of the reserve. It may need a lane of its own.
const fn reserved_bytes(size: usize) -> usize {
    size + MESSAGE_OVERHEAD_BYTES + LANE_OVERHEAD_BYTES
}

impl Loaded {
    pub(super) fn stored(&self) -> FetchedMessage<'_> {
        FetchedMessage {
            offset: self.offset,
            view_revision: Revision::default(),
            time: self.time,
            topic: &self.topic,
            filters: LoggedFor::default(),
            addressees: Addressees::default(),
            body: &self.body,
        }
    }

    pub(super) fn size(&self) -> usize {
        self.topic.len() + self.body.len()
    }

    fn weight(&self) -> usize {
        self.size() + MESSAGE_OVERHEAD_BYTES
    }

    pub(super) fn is_partly_sent(&self) -> bool {
        !self.accepted.is_empty() || self.unaccepted.is_some()
    }

    pub(super) fn holds_cursor(&self) -> bool {
        self.held_as != HeldAs::Pending
    }
}

impl Pace {
    const fn max_messages(self) -> usize {
        match self {
            Self::Full => usize::MAX,
            Self::Bisecting { suspects, .. } => suspects.div_ceil(2),
            Self::Probation(count) => count,
            Self::Resuming { .. } | Self::Continuing => 1,
        }
    }

    pub(super) const fn after_delivering(self, count: usize) -> Self {
        match self {
            Self::Bisecting { suspects, since } if suspects > count => Self::Bisecting {
                suspects: suspects - count,
                since,
            },
            Self::Probation(allowed) if allowed == count => Self::Probation(8 * allowed),
            _ => Self::Full,
        }
    }
}

impl Lane {
    fn claim_next(&mut self) -> Option<Loaded> {
        let message = self.waiting.pop_front()?;
        self.waiting_bytes -= message.weight();
        let claim = self.claim.get_or_insert(Offset::MAX);
        if message.holds_cursor() {
            *claim = message.offset.min(*claim);
        }
        Some(message)
    }

    /// Takes out the waiting messages that `is_removed` selects. It sees them in order.
    fn extract(&mut self, is_removed: impl FnMut(&Loaded) -> bool) -> VecDeque<Loaded> {
        let (removed, kept) = self.waiting.drain(..).partition(is_removed);
        self.waiting = kept;
        self.waiting_bytes -= removed.iter().map(Loaded::weight).sum::<usize>();
        removed
    }
}

impl Window {
    pub(super) const fn set_capacity(&mut self, bytes: usize) {
        self.capacity = bytes;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        let bytes = self.bytes + self.lanes.len() * LANE_OVERHEAD_BYTES;
        bytes >= self.capacity && self.messages >= MIN_MESSAGES
    }

    pub(super) fn has_ready_lane(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn has_ready(&self, is_wanted: impl Fn(LaneKey) -> bool) -> bool {
        self.ready.lanes().any(is_wanted)
    }

    pub(super) fn demand(&self) -> Demand {
        if self.has_ready(|key| !matches!(self.pace(key), Pace::Resuming { .. })) {
            Demand::Met
        } else {
            Demand::Starved
        }
    }

    pub(super) const fn scanned(&self) -> Offset {
        self.scanned
    }

    pub(super) fn on_scanned(&mut self, next: Offset) {
        self.scanned = self.scanned.max(next);
        self.lookahead.on_scanned(self.scanned);
    }

    /// Every earlier message is settled.
    pub(super) fn cursor(&self) -> Offset {
        let resumes = self.deferred.values().copied();
        let mut cursor = resumes.fold(self.scanned, Offset::min);
        for lane in self.lanes.values() {
            let first = lane.waiting.iter().find(|message| message.holds_cursor());
            cursor = cursor.min(first.map_or(Offset::MAX, |message| message.offset));
            cursor = cursor.min(lane.claim.unwrap_or(Offset::MAX));
        }
        cursor
    }

    pub(super) fn push(&mut self, message: Loaded) {
        let lane = self.lanes.entry(message.lane).or_default();
        if lane.claim.is_none() && lane.waiting.is_empty() {
            self.ready.push_back(message.lane, message.sender);
        }
        if message.held_as == HeldAs::Overtaking {
            let bytes = reserved_bytes(message.size());
            self.lookahead.charge(message.sender, bytes);
        }
        self.messages += 1;
        self.bytes += message.weight();
        lane.waiting_bytes += message.weight();
        lane.waiting.push_back(message);
    }

    /// Whether waiting for more messages would not make the next request larger.
    pub(super) fn can_fill(&self, limits: Limits) -> bool {
        let mut messages = 0;
        let mut bytes = 0;
        self.ready.lanes().any(|key| {
            let lane = &self.lanes[&key];
            messages += lane.waiting.len();
            bytes += lane.waiting_bytes;
            let is_limited =
                lane.pace != Pace::Full || lane.waiting.len() >= limits.messages_per_publisher;
            is_limited || messages >= limits.messages || bytes >= MAX_REQUEST_BYTES
        })
    }

    /// Gives the next turn to the first ready lane whose sender `is_preferred`, or else to the `probe`.
    pub(super) fn promote(&mut self, is_preferred: impl Fn(SenderKey) -> bool, probe: Probe) {
        if !self.prefer(|_, sender| is_preferred(sender)) {
            let probed = self.find_probe(probe);
            self.prefer(|key, _| Some(key) == probed);
        }
    }

    /// Gives the next turn to the first ready lane that `is_preferred`. Returns false without one.
    pub(super) fn prefer(&mut self, is_preferred: impl Fn(LaneKey, SenderKey) -> bool) -> bool {
        self.ready.promote(is_preferred)
    }

    fn find_probe(&self, probe: Probe) -> Option<LaneKey> {
        let first_weight = |key: &LaneKey| self.lanes[key].waiting.front().map(Loaded::weight);
        let mut newest_first = self.ready.lanes().rev();
        match probe {
            Probe::Newest => newest_first.next(),
            Probe::Lightest => newest_first.min_by_key(first_weight),
        }
    }

    /// Claims the lanes whose turn it is, and returns their messages lane by lane.
    pub(super) fn take(&mut self, limits: Limits) -> Vec<Loaded> {
        let mut taken: Vec<Loaded> = Vec::new();
        let mut bytes = 0;
        while let Some(key) = self.ready.front() {
            let lane = self.lane(key);
            let is_alone = lane.pace != Pace::Full;
            if is_alone && !taken.is_empty() {
                break;
            }
            let allowed = lane.pace.max_messages().min(limits.messages_per_publisher);
            let end = limits.messages.min(taken.len().saturating_add(allowed));
            while taken.len() < end
                && bytes < MAX_REQUEST_BYTES
                && let Some(next) = lane.waiting.front()
                && taken
                    .first()
                    .is_none_or(|first| first.edition == next.edition)
            {
                bytes += next.size();
                taken.extend(lane.claim_next());
            }
            if lane.claim.is_none() {
                break;
            }
            self.ready.pop_front();
            if is_alone {
                break;
            }
        }
        taken
    }

    /// Takes one more message of a claimed lane.
    pub(super) fn take_next(&mut self, key: LaneKey) -> Option<Loaded> {
        let lane = self.lane(key);
        assert!(lane.claim.is_some(), "lane {key} is not claimed");
        lane.claim_next()
    }

    /// Returns the newest messages of a claim to their lane.
    pub(super) fn put_back(&mut self, messages: Vec<Loaded>) {
        for message in messages.into_iter().rev() {
            let lane = self.lane(message.lane);
            assert!(lane.claim.is_some(), "lane {} is not claimed", message.lane);
            lane.waiting_bytes += message.weight();
            lane.waiting.push_front(message);
        }
    }

    /// Frees the room of a message that has been taken.
    pub(super) fn forget(&mut self, message: &Loaded) {
        self.messages -= 1;
        self.bytes -= message.weight();
        if message.held_as == HeldAs::Overtaking {
            let bytes = reserved_bytes(message.size());
            self.lookahead.credit(message.sender, bytes);
        }
    }

    pub(super) fn pace(&self, key: LaneKey) -> Pace {
        self.lanes[&key].pace
    }

    /// Ends a claim, all of whose messages have been forgotten or put back.
    pub(super) fn release(&mut self, key: LaneKey, pace: Pace) {
        let lane = self.lane(key);
        assert!(lane.claim.take().is_some(), "lane {key} is not claimed");
        lane.pace = pace;
        if lane.waiting.capacity() > 4 * lane.waiting.len().max(1) {
            lane.waiting.shrink_to_fit();
        }
        let Some(sender) = lane.waiting.front().map(|next| next.sender) else {
            return self.remove_if_unused(key);
        };
        if matches!(pace, Pace::Bisecting { .. }) {
            // Only single messages show that the target is down, so get to them quickly.
            self.ready.push_front(key, sender);
        } else {
            self.ready.push_back(key, sender);
        }
    }

    /// Ends a claim whose messages have all been put back unsent. The lane keeps its turn.
    pub(super) fn release_unserved(&mut self, key: LaneKey) {
        let lane = self.lane(key);
        assert!(lane.claim.take().is_some(), "lane {key} is not claimed");
        let sender = lane.waiting[0].sender;
        self.ready.push_front(key, sender);
    }

    pub(super) fn waiting(&self) -> impl Iterator<Item = &Loaded> {
        self.lanes.values().flat_map(|lane| &lane.waiting)
    }

    /// Forgets the waiting messages at these offsets.
    pub(super) fn remove(&mut self, offsets: &BTreeSet<Offset>) {
        let keys: Vec<LaneKey> = self.lanes.keys().copied().collect();
        for key in keys {
            for message in self
                .lane(key)
                .extract(|message| offsets.contains(&message.offset))
            {
                self.forget(&message);
            }
            self.remove_if_unused(key);
        }
        let has_waiting = |lane: &Lane| !lane.waiting.is_empty();
        self.ready
            .retain(|key| self.lanes.get(&key).is_some_and(has_waiting));
    }

    /// Whether the lane has messages beyond those in its request.
    pub(super) fn has_more(&self, key: LaneKey) -> bool {
        let lane = self.lanes.get(&key);
        self.is_deferred(key) || lane.is_some_and(|lane| !lane.waiting.is_empty())
    }

    pub(super) fn is_deferred(&self, key: LaneKey) -> bool {
        self.deferred.contains_key(&key)
    }

    /// Leaves a deferred lane's message, which the scan has found, to a refill.
    pub(super) fn pass_over(&mut self, key: LaneKey, offset: Offset) {
        let lane = self.lane(key);
        lane.deferred_to = lane.deferred_to.max(offset.next());
    }

    /// Returns whether the sweep must load this message as [`HeldAs::Overtaking`]. Otherwise it is
    /// left to the scan. Call it for each message beyond the scan, in order.
    pub(super) fn try_overtake(
        &mut self,
        key: LaneKey,
        sender: SenderKey,
        stored: &FetchedMessage<'_>,
        standing: Standing,
    ) -> bool {
        let is_behind = self.lanes.contains_key(&key) && !self.is_ahead(key);
        if !is_behind && !self.lookahead.may_have_passed(key) {
            let bytes = reserved_bytes(stored.topic.len() + stored.body.len());
            if bytes <= self.lookahead.room(sender, standing, self.capacity) {
                self.lookahead.set_end(key, sender, stored.offset.next());
                return true;
            }
            self.fall_back(key);
        }
        self.lookahead.pass(key, stored.offset, self.capacity);
        false
    }

    /// Leaves the waiting messages of a lane to the scan, so that bursts do not fill the reserve.
    fn fall_back(&mut self, key: LaneKey) {
        let scanned = self.scanned;
        let Some(lane) = self.lanes.get_mut(&key) else {
            return;
        };
        // The lane keeps one message, and so its turn.
        let first = lane.waiting.front().map(|message| message.offset);
        let removed = lane.extract(|message| {
            message.holds_cursor() && message.offset >= scanned && Some(message.offset) != first
        });
        if let Some(oldest) = removed.front() {
            self.lookahead.set_end(key, oldest.sender, oldest.offset);
        }
        for message in &removed {
            self.forget(message);
        }
    }

    /// Whether the sweep has loaded a message that the scan has found.
    pub(super) fn has_overtaken(&self, key: LaneKey, offset: Offset) -> bool {
        self.lookahead.end_of(key).is_some_and(|end| offset < end)
    }

    fn is_ahead(&self, key: LaneKey) -> bool {
        self.lookahead.end_of(key).is_some()
    }

    /// Cuts the heavy lanes down to half of the window together. What they give up is read twice,
    /// so while the target is kept busy, only a lane that stands out counts as heavy.
    pub(super) fn defer_heavy_lanes(&mut self, demand: Demand) {
        let min_bytes = match demand {
            Demand::Met => self.capacity / 32,
            Demand::Starved => self.capacity / MAX_DEFERRED_LANES,
        };
        let mut heavy: Vec<LaneKey> = self.deferred.keys().copied().collect();
        for (key, lane) in &self.lanes {
            if lane.waiting_bytes > min_bytes && !self.is_deferred(*key) && !self.is_ahead(*key) {
                heavy.push(*key);
            }
        }
        heavy.truncate(MAX_DEFERRED_LANES);
        let share = self.share(heavy.len());
        for key in heavy {
            // The lane keeps at least one message, and so its turn.
            self.cut(key, share.max(1));
        }
    }

    /// Whether the lane, with the messages in its request, is heavy and can be deferred as a whole.
    pub(super) fn can_park(&self, key: LaneKey, claimed: &[Loaded]) -> bool {
        let lane = &self.lanes[&key];
        let bytes = lane.waiting_bytes + claimed.iter().map(Loaded::weight).sum::<usize>();
        let is_heavy = bytes > self.capacity / MAX_DEFERRED_LANES;
        let can_defer = self.is_deferred(key) || self.deferred.len() < MAX_DEFERRED_LANES;
        let mut messages = claimed.iter().chain(&lane.waiting);
        // Reading a message again would forget which of its outputs are settled.
        let can_reload = |message: &Loaded| message.holds_cursor() && !message.is_partly_sent();
        is_heavy && can_defer && !self.is_ahead(key) && messages.all(can_reload)
    }

    /// Ends the claim of one lane's failed messages, and parks it. Needs [`Self::can_park`].
    pub(super) fn park_failed(&mut self, claimed: Vec<Loaded>, history: History) {
        let key = claimed[0].lane;
        let offset = claimed[0].offset;
        self.put_back(claimed);
        self.park(key);
        self.release(key, Pace::Resuming { offset, history });
    }

    /// Parks the heavy ready lanes other than the newest and those that `is_spared`, and returns them.
    pub(super) fn park_ready(&mut self, is_spared: impl Fn(LaneKey) -> bool) -> Vec<LaneKey> {
        let mut candidates: Vec<LaneKey> = self.ready.lanes().collect();
        candidates.pop();
        let mut parked = BTreeSet::new();
        for key in candidates {
            if !is_spared(key) && self.can_park(key, &[]) {
                self.park(key);
                parked.insert(key);
            }
        }
        self.ready.retain(|key| !parked.contains(&key));
        parked.into_iter().collect()
    }

    fn park(&mut self, key: LaneKey) {
        self.cut(key, 0);
        let lane = self.lane(key);
        assert!(!lane.is_parked, "lane {key} is parked twice");
        lane.is_parked = true;
        lane.waiting.shrink_to_fit();
    }

    pub(super) fn unpark(&mut self, key: LaneKey) {
        self.lane(key).is_parked = false;
    }

    fn cut(&mut self, key: LaneKey, share: usize) {
        assert!(!self.is_ahead(key), "no refill reads beyond the scan");
        let lane = self.lane(key);
        if lane.waiting_bytes <= share {
            return;
        }
        let mut earlier_bytes = 0;
        let removed = lane.extract(|message| {
            let is_excess = earlier_bytes >= share;
            earlier_bytes += message.weight();
            is_excess && message.holds_cursor()
        });
        if let Some(last) = removed.back() {
            self.pass_over(key, last.offset);
        }
        if let Some(first) = removed.front() {
            self.deferred.insert(key, first.offset);
        }
        for message in &removed {
            self.forget(message);
        }
    }

    fn share(&self, heavy_lanes: usize) -> usize {
        self.capacity / 2 / heavy_lanes.max(1)
    }

    /// The deferred lanes that are not parked and have at most `max_bytes` waiting, each with where it
    /// resumes.
    fn deferred_below(&self, max_bytes: usize) -> impl Iterator<Item = (LaneKey, Offset)> {
        let deferred = self.deferred.iter().map(|(key, resume)| (*key, *resume));
        deferred.filter(move |(key, _)| {
            let lane = &self.lanes[key];
            !lane.is_parked && lane.waiting_bytes <= max_bytes
        })
    }

    /// Where to read for the deferred lanes that run low. The one that is furthest behind goes
    /// first, so that lanes come to share their reads.
    pub(super) fn refill_start(&self) -> Option<Offset> {
        if self.bytes > self.capacity + self.capacity / 2 && self.messages >= MIN_MESSAGES {
            return None;
        }
        let low = self.deferred_below(self.share(self.deferred.len()) / 2);
        low.map(|(_, resume)| resume).min()
    }

    /// The deferred lanes that have room for a read of `offsets`, each with the part that it lacks.
    /// Their messages in that part must be pushed before [`Self::finish_refill`].
    pub(super) fn plan_refill(&self, offsets: Range<Offset>) -> BTreeMap<LaneKey, Range<Offset>> {
        let end = offsets.end.min(self.scanned);
        self.deferred_below(self.share(self.deferred.len()))
            .filter(|(_, resume)| offsets.contains(resume))
            .map(|(key, resume)| (key, resume..end))
            .collect()
    }

    pub(super) fn finish_refill(&mut self, plan: BTreeMap<LaneKey, Range<Offset>>) {
        for (key, offsets) in plan {
            if offsets.end < self.lanes[&key].deferred_to {
                self.deferred.insert(key, offsets.end);
            } else {
                self.deferred.remove(&key);
                self.remove_if_unused(key);
            }
        }
    }

    fn remove_if_unused(&mut self, key: LaneKey) {
        let lane = &self.lanes[&key];
        if lane.claim.is_none() && lane.waiting.is_empty() && !self.is_deferred(key) {
            self.lanes.remove(&key);
        }
    }

    fn lane(&mut self, key: LaneKey) -> &mut Lane {
        match self.lanes.get_mut(&key) {
            Some(lane) => lane,
            None => panic!("lane {key} is in use, but missing"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_that_knows_of_bad_outputs_is_not_parked() {
        let can_park = |unaccepted: Option<Box<Unaccepted>>| {
            let mut window = Window::default();
            window.push(Loaded {
                offset: Offset::default(),
                time: Timestamp::default(),
                topic: Box::default(),
                body: Box::default(),
                lane: 1,
                sender: 1,
                edition: EditionId::default(),
                held_as: HeldAs::AfterCursor,
                accepted: Vec::new(),
                unaccepted,
                clock: None,
            });
            window.can_park(1, &[])
        };
        assert!(can_park(None));
        assert!(!can_park(Some(Box::default())));
    }
}

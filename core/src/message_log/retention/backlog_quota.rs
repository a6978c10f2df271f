//! Bounds what waits for a client that is away: beyond `sessions.max_backlog_messages` or
//! `max_backlog_bytes`, its oldest messages go.
//!
//! The leader of the cluster looks at one session after the other. What it has counted once it does
//! not count again:
//!
//! ```text
//!   next                   counted          end
//!    |  messages and bytes  |  to be counted  |
//!    `─> moves on by what is too much
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_model::ids::{Epoch, Offset, Revision, Timestamp};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::{OfflineSession, SessionsSnapshot};
use quorate_raft_store::StoreError;
use tokio::time::Instant;

use crate::api::control::ControlService;
use crate::config::BacklogQuota;
use crate::message_log::retention::cursor_advance;
use crate::message_log::{BacklogMessage, FilterSet, Shard};
use crate::metrics::Role;

const LOOK: Duration = Duration::from_secs(1);
/// Of each second; the others wait for the next one.
const SEARCH: Duration = Duration::from_millis(150);
/// Messages of one shard that are looked at together.
const AT_ONCE: usize = 10_000;
/// Those beyond so many are counted anew each time.
const MOST_KNOWN: usize = 100_000;
const SAID_AGAIN: Duration = Duration::from_secs(60);

/// What waits for one client.
#[derive(Debug)]
struct Queue {
    epoch: Epoch,
    /// By shard.
    parts: Vec<Part>,
    /// In which it was last looked at.
    round: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Part {
    next: Offset,
    counted: Offset,
    messages: u64,
    bytes: u64,
}

/// The oldest messages of one shard that wait.
#[derive(Debug)]
struct Head {
    waiting: Vec<BacklogMessage>,
    /// There are no others.
    is_all: bool,
}

/// How far sessions are to go on, by shard.
type Passed = BTreeMap<u8, Vec<(ClientId, Offset)>>;

/// What is known of all of them from one look to the next.
#[derive(Debug)]
struct Rounds {
    /// Of those that have more before them than they may.
    queues: BTreeMap<ClientId, Queue>,
    /// Whose turn it is.
    from: ClientId,
    /// All before it have had their turn so often.
    number: u64,
}

/// Runs as long as the life does.
pub(crate) async fn run(control: Arc<ControlService>) {
    let limits = control.core.config().most_waiting;
    if limits == BacklogQuota::default() {
        return;
    }
    let mut rounds = Rounds::new();
    let mut said: Option<Instant> = None;
    loop {
        tokio::time::sleep(LOOK).await;
        if control.core.metrics().role != Role::Leader {
            rounds = Rounds::new();
            continue;
        }
        let shards = control.shards.all();
        let kept = control.core.read_stale(|state| state.kept_sessions());
        let until = Instant::now() + SEARCH;
        let looked = rounds.go_on(&shards, &kept.value, limits, (kept.revision, until));
        let (dropped, passed) = looked.await;
        if dropped == 0 {
            continue;
        }
        if said.is_none_or(|last| last + SAID_AGAIN <= Instant::now()) {
            said = Some(Instant::now());
            let sessions = passed.values().map(Vec::len).max();
            tracing::warn!(
                dropped,
                sessions,
                "clients that are away lose their oldest messages: sessions.max_backlog_messages \
                 or sessions.max_backlog_bytes is reached"
            );
        }
        match pass_over(&control, passed).await {
            true => _ = control.shards.dropped.fetch_add(dropped, Relaxed),
            false => rounds = Rounds::new(),
        }
    }
}

/// Whether the cluster knows of all of it.
async fn pass_over(control: &ControlService, passed: Passed) -> bool {
    for (shard, sessions) in passed {
        if let Err(error) = cursor_advance::pass_over(control, shard, sessions, true).await {
            tracing::debug!(shard, %error, "what is too much waits for now");
            return false;
        }
    }
    true
}

impl Rounds {
    fn new() -> Self {
        Self {
            queues: BTreeMap::new(),
            from: ClientId::least(),
            number: 0,
        }
    }

    /// Looks at one session after the other while there is time. Says how many messages are too
    /// many, and how far the sessions have to go on.
    async fn go_on(
        &mut self,
        shards: &[Shard],
        sessions: &SessionsSnapshot,
        limits: BacklogQuota,
        (known, until): (Revision, Instant),
    ) -> (u64, Passed) {
        let held: Vec<_> = shards.iter().map(Shard::held).collect();
        // Whoever has fewer of all kinds before him need not be asked.
        let least = match limits.bytes {
            Some(_) => 0,
            None => limits.messages.unwrap_or_default(),
        };
        let (mut dropped, mut passed) = (0, Passed::new());
        while Instant::now() < until {
            let (absentees, next) = sessions.absentees(&self.from, &held, (least, AT_ONCE));
            for absentee in absentees {
                if Instant::now() >= until {
                    self.from = absentee.client;
                    return (dropped, passed);
                }
                let known_queue = self.queues.remove(&absentee.client);
                let mut queue = known_queue.unwrap_or_else(|| Queue::new(absentee.epoch));
                queue.round = self.number;
                match queue.bound(shards, &absentee, limits, (known, until)).await {
                    Ok((messages, steps)) => {
                        dropped += messages;
                        for (shard, next) in steps {
                            let steps = passed.entry(shard).or_default();
                            steps.push((absentee.client.clone(), next));
                        }
                    }
                    Err(error) => tracing::warn!(%error, "the message log cannot be searched"),
                }
                if self.queues.len() < MOST_KNOWN {
                    self.queues.insert(absentee.client, queue);
                }
                // Others have their turn.
                tokio::task::yield_now().await;
            }
            let Some(next) = next else {
                // Those that nobody has met are back, or over.
                self.queues.retain(|_, queue| queue.round == self.number);
                self.number += 1;
                self.from = ClientId::least();
                break;
            };
            self.from = next;
            tokio::task::yield_now().await;
        }
        (dropped, passed)
    }
}

impl Queue {
    const fn new(epoch: Epoch) -> Self {
        Self {
            epoch,
            parts: Vec::new(),
            round: 0,
        }
    }

    /// Whether it is still what was counted. A session that has lost messages has another epoch.
    fn is_of(&self, absentee: &OfflineSession) -> bool {
        let is_there = |(next, part): (&Offset, &Part)| *next == part.next;
        let same_length = self.parts.len() == absentee.need.next.len();
        let is_where_it_was = || absentee.need.next.iter().zip(&self.parts).all(is_there);
        same_length && (self.epoch == absentee.epoch || is_where_it_was())
    }

    /// Says how many messages are too many, and how far the session has to go on in which shards.
    async fn bound(
        &mut self,
        shards: &[Shard],
        absentee: &OfflineSession,
        limits: BacklogQuota,
        (known, until): (Revision, Instant),
    ) -> Result<(u64, Vec<(u8, Offset)>), StoreError> {
        if !self.is_of(absentee) {
            self.parts = absentee
                .need
                .next
                .iter()
                .copied()
                .map(Part::begin)
                .collect();
        }
        self.epoch = absentee.epoch;
        let mut wanted = FilterSet::since(&absentee.need.filters);
        for ((shard, part), next) in shards.iter().zip(&mut self.parts).zip(&absentee.need.next) {
            part.follow(*next, shard.free_before());
            while part.counted < shard.end() && Instant::now() < until {
                let bounds = (AT_ONCE, until);
                let count = shard.count(part.counted, known, &mut wanted, bounds);
                let (waiting, counted) = count.await?;
                if counted == part.counted {
                    break;
                }
                part.add(&waiting, counted);
            }
        }
        let (before, mut dropped) = (self.parts.clone(), 0);
        // What was counted in time may take as much time to go.
        let until = until + SEARCH;
        while self.is_too_much(limits) {
            let (mut heads, most) = (Vec::new(), self.most_to_drop(limits));
            for (shard, part) in shards.iter().zip(&self.parts) {
                let bounds = (most, until);
                let (waiting, next) = shard.count(part.next, known, &mut wanted, bounds).await?;
                let is_all = next >= part.counted;
                heads.push(Head { waiting, is_all });
            }
            let gone = self.drop_oldest(&heads, limits);
            dropped += gone;
            if gone == 0 || Instant::now() >= until {
                break;
            }
        }
        let parts = self.parts.iter().zip(before).zip(0..);
        let steps = parts.filter(|((part, before), _)| part.next > before.next);
        Ok((
            dropped,
            steps.map(|((part, _), shard)| (shard, part.next)).collect(),
        ))
    }

    fn is_too_much(&self, limits: BacklogQuota) -> bool {
        let (messages, bytes) = self.sum();
        limits.messages.is_some_and(|most| messages > most)
            || limits.bytes.is_some_and(|most| bytes > most)
    }

    fn sum(&self) -> (u64, u64) {
        let messages = self.parts.iter().map(|it| it.messages);
        let bytes = self.parts.iter().map(|it| it.bytes);
        (messages.sum(), bytes.sum())
    }

    /// How many of each shard may have to go, of those that are looked at together.
    fn most_to_drop(&self, limits: BacklogQuota) -> usize {
        let (messages, bytes) = self.sum();
        let is_too_large = limits.bytes.is_some_and(|most| bytes > most);
        let spare = limits.messages.unwrap_or(u64::MAX);
        match usize::try_from(messages.saturating_sub(spare)) {
            Ok(excess) if !is_too_large => excess.min(AT_ONCE),
            _ => AT_ONCE,
        }
    }

    /// Says how many. Of a shard of which not all is known, nothing goes that is newer than what is.
    fn drop_oldest(&mut self, heads: &[Head], limits: BacklogQuota) -> u64 {
        let unknown = heads.iter().filter(|head| !head.is_all);
        let known_until: Option<Timestamp> = unknown
            .map(|head| {
                head.waiting
                    .last()
                    .map_or_else(Timestamp::default, |it| it.time)
            })
            .min();
        let oldest = heads.iter().enumerate().flat_map(|(shard, head)| {
            let waiting = head.waiting.iter();
            waiting.map(move |it| (*it, shard))
        });
        let mut oldest: Vec<(BacklogMessage, usize)> = oldest.collect();
        oldest.sort_unstable();
        let mut dropped = 0;
        for (waiting, shard) in oldest {
            let is_known = known_until.is_none_or(|until| waiting.time <= until);
            if !is_known || !self.is_too_much(limits) {
                break;
            }
            let part = &mut self.parts[shard];
            part.next = part.next.max(waiting.number.next());
            part.messages = part.messages.saturating_sub(1);
            part.bytes = part.bytes.saturating_sub(waiting.bytes);
            dropped += 1;
        }
        dropped
    }
}

impl Part {
    fn begin(next: Offset) -> Self {
        Self {
            next,
            counted: next,
            ..Self::default()
        }
    }

    /// The session is at `next`, and the log has nothing before `free` any more.
    fn follow(&mut self, next: Offset, free: Offset) {
        if free > self.next.max(next) {
            // Nobody knows how many it has lost.
            *self = Self::begin(free);
        }
        self.next = self.next.max(next);
        self.counted = self.counted.max(next);
    }

    fn add(&mut self, waiting: &[BacklogMessage], counted: Offset) {
        self.messages += waiting.len() as u64;
        self.bytes += waiting.iter().map(|it| it.bytes).sum::<u64>();
        self.counted = counted;
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::state::RetentionNeed;

    use super::*;

    fn waiting(time: u64, number: u64) -> BacklogMessage {
        BacklogMessage {
            time: Timestamp::new(time),
            number: Offset::new(number),
            bytes: 10,
        }
    }

    /// With `messages` of 10 bytes each in each of two shards.
    fn queue(messages: u64) -> Queue {
        let part = Part {
            messages,
            bytes: 10 * messages,
            ..Part::default()
        };
        Queue {
            parts: vec![part; 2],
            ..Queue::new(Epoch::new(Revision::default()))
        }
    }

    fn next(queue: &Queue) -> Vec<u64> {
        queue.parts.iter().map(|part| part.next.get()).collect()
    }

    #[test]
    fn the_oldest_of_all_shards_go() {
        let all = |waiting| Head {
            waiting,
            is_all: true,
        };
        let heads = [
            all(vec![waiting(1, 5), waiting(2, 8), waiting(9, 9)]),
            all(vec![waiting(3, 1), waiting(4, 2), waiting(5, 3)]),
        ];
        let by_count = BacklogQuota {
            messages: Some(2),
            bytes: None,
        };
        let mut bounded = queue(3);
        assert_eq!(bounded.drop_oldest(&heads, by_count), 4);
        assert_eq!(next(&bounded), [9, 3]);
        assert!(!bounded.is_too_much(by_count));
        let by_size = BacklogQuota {
            messages: Some(100),
            bytes: Some(45),
        };
        let mut bounded = queue(3);
        assert_eq!(bounded.drop_oldest(&heads, by_size), 2);
        assert_eq!(next(&bounded), [9, 0]);
    }

    #[test]
    fn nothing_goes_that_may_be_newer_than_what_is_not_known() {
        let heads = [
            Head {
                waiting: vec![waiting(1, 5), waiting(3, 6)],
                is_all: false,
            },
            Head {
                waiting: vec![waiting(2, 1), waiting(4, 2)],
                is_all: true,
            },
        ];
        let limits = BacklogQuota {
            messages: Some(1),
            bytes: None,
        };
        let mut bounded = queue(10);
        assert_eq!(bounded.drop_oldest(&heads, limits), 3);
        assert_eq!(next(&bounded), [7, 2]);
    }

    #[test]
    fn what_was_counted_is_not_counted_again_after_a_drop() {
        let absentee = |epoch, next: [u64; 2]| OfflineSession {
            client: ClientId::new("a").unwrap(),
            epoch: Epoch::new(Revision::new(epoch)),
            need: RetentionNeed {
                next: next.map(Offset::new).to_vec(),
                filters: Vec::new(),
            },
        };
        let mut queue = queue(3);
        queue.parts[0].next = Offset::new(7);
        assert!(queue.is_of(&absentee(5, [7, 0])));
        // It has been back.
        assert!(!queue.is_of(&absentee(5, [9, 0])));
        // It has gone past what it does not want.
        assert!(queue.is_of(&absentee(0, [9, 0])));
    }

    #[test]
    fn what_the_log_has_let_go_of_is_counted_anew() {
        let at = Offset::new;
        let mut part = Part::begin(at(3));
        part.add(&[waiting(1, 4), waiting(1, 6)], at(9));
        part.follow(at(4), at(2));
        assert_eq!((part.next, part.counted, part.messages), (at(4), at(9), 2));
        part.follow(at(4), at(5));
        assert_eq!(part, Part::begin(at(5)));
    }
}

//! Notices when the copies of retained messages may have reached subscribers out of commit order.
//!
//! The copies that come from one *source* arrive in the order of their commits. A topic whose
//! source changes is *contested*: from then on, the reactor remembers each subscriber's last copy,
//! until `retained::repeats` has compared that with the retained message.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::hash::BuildHasher;
use std::mem;

use foldhash::fast::RandomState;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::retained::QoS;
use quorate_model::stable_hash::ClientHash;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::message::{MessageRef, SessionNumber};
use quorate_mqtt::time::MonotonicTime;

use super::contest_shares::{Audience, Cause, Selection};
use crate::internode::proposals::Writer;
use crate::state::mailbox::Path;
use crate::state::turn::{Timer, Turn};
use crate::util::content_hash;
use crate::util::ids::{SessionHandle, SessionKey};

/// A contest is reviewed once neither a copy nor a commit has touched its topic for this long. By
/// then, the copy of the last commit has normally arrived.
const QUIET_MS: u64 = 128;
/// The most topics in each table of histories.
const RECENT_TOPICS: usize = 16_384;
/// A history is not spared once its topic has had no copy for this long.
const MAX_SPARED_MS: u64 = 60_000;
/// At this size, contests are dropped down to `KEPT_BYTES`, which is also the limit for each one.
const MAX_BYTES: usize = 16 * 1024 * 1024;
const KEPT_BYTES: usize = MAX_BYTES / 4 * 3;
/// The approximate memory of a contest without its topic, and of each of its subscribers.
const CONTEST_BYTES: usize = 512;
const SUBSCRIBER_BYTES: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Contests {
    /// Two generations of the topics that have had a copy. A topic is in at most one table.
    recent: HashMap<TopicHash, History, RandomState>,
    older: HashMap<TopicHash, History, RandomState>,
    /// What a `Selection` has kept of the earlier generations, so that no flood ends a history.
    spared: HashMap<TopicHash, History, RandomState>,
    open: HashMap<TopicHash, Contest, RandomState>,
    /// Each open contest once, with the time of its next review, in that order.
    reviews: VecDeque<(MonotonicTime, TopicHash)>,
    /// The memory of `open`.
    bytes: usize,
    has_timer: bool,
    hasher: RandomState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct TopicHash(u64);

/// The last sources of a topic. A subscription is either live or logged, and sees only its own.
#[derive(Clone, Copy, Debug)]
struct History {
    live: Option<Source>,
    logged: Option<Source>,
    /// Whether the last copy was empty.
    is_cleared: bool,
    cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// A QoS 0 message can overtake the others, both in a session's queue and by bypassing the log.
    Reactor {
        writer: Writer,
        lane: u8,
        is_qos0: bool,
    },
    Log(Option<ClientHash>),
    Replay,
}

#[derive(Debug)]
pub(crate) struct Contest {
    pub(crate) topic: TopicName,
    /// The nodes whose copies may not have committed yet.
    pub(crate) writers: BTreeSet<Writer>,
    /// The copies from the log had committed by this revision.
    pub(crate) logged_revision: Revision,
    /// Whether one of the copies was empty. If not, a topic without a retained message has lost it
    /// to a quota, an expiry or an operator, none of which subscribers are told.
    pub(crate) has_deletion: bool,
    /// The retained message at the last review.
    pub(crate) stored: Option<StoredValue>,
    /// When a copy last arrived, or a review found `stored` changed.
    pub(crate) touched_at: MonotonicTime,
    pub(crate) last_copies: BTreeMap<SessionKey, (SessionNumber, LastCopy)>,
    sources: Sources,
    cause: Cause,
    /// A stored message comes once for each recipient, but is hashed only for the first.
    hashed: Option<(Path, u64)>,
}

/// The sources of a contest, other than replays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sources {
    None,
    One(Source),
    Several,
}

/// The copy that a subscriber has had last.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastCopy {
    /// `None` if it may have overtaken an earlier one in the session's queue.
    pub(crate) payload_hash: Option<u64>,
    /// If it came from the log: its publisher, whose later QoS 1 and 2 messages follow from there.
    pub(crate) logged_by: Option<ClientHash>,
}

/// What a review needs of a retained message, which can be too large to read each time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredValue {
    pub(crate) revision: Revision,
    pub(crate) payload_hash: u64,
    /// Its publisher, if it has QoS 1 or 2 and so also goes to the log.
    pub(crate) logged_by: Option<ClientHash>,
}

/// A copy on a contested topic.
#[derive(Clone, Copy, Debug)]
pub(super) struct ContestedCopy {
    topic: TopicHash,
    pub(super) last_copy: LastCopy,
}

impl Source {
    fn new(message: &MessageRef<'_>, path: Path) -> Self {
        match path {
            Path::Live { writer, lane } => Self::Reactor {
                writer,
                lane,
                is_qos0: message.meta.qos == QoS::AtMostOnce,
            },
            Path::Logged(..) | Path::Addressed(_) => Self::Log(message.meta.publisher),
            Path::Replay(_) => Self::Replay,
        }
    }

    const fn writer(self) -> Option<Writer> {
        match self {
            Self::Reactor { writer, .. } => Some(writer),
            Self::Log(_) | Self::Replay => None,
        }
    }
}

impl Contest {
    fn bytes(&self) -> usize {
        CONTEST_BYTES + self.topic.as_str().len() + self.last_copies.len() * SUBSCRIBER_BYTES
    }

    fn add_source(&mut self, source: Source) {
        self.writers.extend(source.writer());
        self.sources = match self.sources {
            known if source == Source::Replay => known,
            Sources::One(known) if known == source => Sources::One(source),
            Sources::None => Sources::One(source),
            Sources::One(_) | Sources::Several => Sources::Several,
        };
    }

    /// If not, no earlier copy can commit after the last one.
    pub(crate) fn has_several_sources(&self) -> bool {
        self.sources == Sources::Several
    }

    fn hash(&mut self, payload: &[u8], path: Path) -> u64 {
        let is_stored = matches!(path, Path::Logged(..) | Path::Replay(_));
        let known = self.hashed.filter(|(last, _)| is_stored && *last == path);
        let hash = known.map_or_else(|| content_hash(payload), |(_, hash)| hash);
        self.hashed = Some((path, hash));
        hash
    }

    pub(crate) fn is_quiet(&self, now: MonotonicTime) -> bool {
        now >= self.touched_at.plus_millis(QUIET_MS)
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.writers.iter().filter_map(|writer| match writer {
            Writer::Local => None,
            Writer::Peer(node) => Some(*node),
        })
    }
}

impl Contests {
    /// Records a copy of a retained message. If its topic is contested, pass the result to `record`
    /// for each recipient.
    pub(super) fn observe(
        &mut self,
        message: &MessageRef<'_>,
        path: Path,
        audience: Audience,
        turn: &mut Turn,
    ) -> Option<ContestedCopy> {
        let topic = TopicHash(self.hasher.hash_one(message.topic));
        let source = Source::new(message, path);
        let (is_live, is_logged) = match path {
            Path::Live { .. } => (true, message.meta.qos == QoS::AtMostOnce),
            Path::Addressed(_) => (true, false),
            Path::Logged(..) => (false, true),
            Path::Replay(_) => (true, true),
        };
        let cause = Cause {
            audience,
            publisher: message.meta.publisher.map(|client| client.0),
            last_copy_at: turn.now(),
        };
        let history = self.history(topic, cause);
        history.cause.add(cause);
        let cause = history.cause;
        let was_cleared = mem::replace(&mut history.is_cleared, message.payload.is_empty());
        let mut previous = [None; 2];
        if is_live {
            previous[0] = history.live.replace(source);
        }
        if is_logged {
            previous[1] = history.logged.replace(source);
        }
        let previous = previous.into_iter().flatten();
        // A replay waits for the copies before it, so it is never late itself.
        let is_contested = source != Source::Replay && previous.clone().any(|last| last != source);
        if is_contested && !self.open.contains_key(&topic) {
            self.open_contest(topic, message.topic, cause, turn);
        }
        let contest = self.open.get_mut(&topic)?;
        contest.cause.add(cause);
        for source in previous.chain([source]) {
            contest.add_source(source);
        }
        if let Path::Logged(_, revision) | Path::Addressed(revision) = path {
            contest.logged_revision = revision.max(contest.logged_revision);
        }
        contest.has_deletion |= was_cleared || message.payload.is_empty();
        if source != Source::Replay {
            contest.touched_at = turn.now();
        }
        let last_copy = LastCopy {
            payload_hash: Some(contest.hash(message.payload, path)),
            logged_by: message
                .meta
                .publisher
                .filter(|_| matches!(path, Path::Logged(..))),
        };
        Some(ContestedCopy { topic, last_copy })
    }

    /// Returns the topic's history, which is created for `cause` if there is none.
    fn history(&mut self, topic: TopicHash, cause: Cause) -> &mut History {
        if self.recent.len() >= RECENT_TOPICS {
            self.start_generation(cause.last_copy_at);
        }
        self.recent.entry(topic).or_insert_with(|| {
            let older = self.older.remove(&topic);
            let known = older.or_else(|| self.spared.remove(&topic));
            known.unwrap_or(History {
                live: None,
                logged: None,
                is_cleared: false,
                cause,
            })
        })
    }

    #[cold]
    fn start_generation(&mut self, now: MonotonicTime) {
        let is_fresh = |cause: Cause| now < cause.last_copy_at.plus_millis(MAX_SPARED_MS);
        let candidates = self.older.values().chain(self.spared.values());
        let fresh = candidates.filter(|history| is_fresh(history.cause));
        let selection = Selection::new(fresh.map(|history| (history.cause, 1)), RECENT_TOPICS);
        let is_spared = |cause: Cause| is_fresh(cause) && selection.keeps(cause);
        let candidates = self.older.drain().chain(mem::take(&mut self.spared));
        self.spared = candidates
            .filter(|(_, history)| is_spared(history.cause))
            .collect();
        mem::swap(&mut self.recent, &mut self.older);
    }

    fn make_room(&mut self) {
        if self.bytes < MAX_BYTES {
            return;
        }
        let contests = self.open.values();
        let entries = contests.map(|contest| (contest.cause, contest.bytes()));
        let selection = Selection::new(entries, KEPT_BYTES);
        self.open
            .retain(|_, contest| selection.keeps(contest.cause));
        self.reviews
            .retain(|(_, hash)| self.open.contains_key(hash));
        self.bytes = self.open.values().map(Contest::bytes).sum();
    }

    fn open_contest(&mut self, hash: TopicHash, topic: &str, cause: Cause, turn: &mut Turn) {
        self.make_room();
        let Ok(topic) = TopicName::stored(topic) else {
            return;
        };
        let contest = Contest {
            topic,
            writers: BTreeSet::new(),
            logged_revision: Revision::default(),
            has_deletion: false,
            stored: None,
            touched_at: turn.now(),
            last_copies: BTreeMap::new(),
            sources: Sources::None,
            cause,
            hashed: None,
        };
        self.insert(hash, contest, turn);
    }

    fn insert(&mut self, hash: TopicHash, contest: Contest, turn: &mut Turn) {
        self.bytes += contest.bytes();
        self.open.insert(hash, contest);
        self.reviews
            .push_back((turn.now().plus_millis(QUIET_MS), hash));
        self.set_timer(turn);
    }

    fn set_timer(&mut self, turn: &mut Turn) {
        if !self.has_timer
            && let Some((due, _)) = self.reviews.front()
        {
            self.has_timer = true;
            turn.set_timer(turn.now().plus_millis(1).max(*due), Timer::Contests);
        }
    }

    pub(super) fn record(&mut self, copy: ContestedCopy, session: SessionHandle) {
        let Some(contest) = self.open.get_mut(&copy.topic) else {
            return;
        };
        let last_copy = (session.number, copy.last_copy);
        if let Some(known) = contest.last_copies.get_mut(&session.key) {
            *known = last_copy;
        } else if contest.bytes() + SUBSCRIBER_BYTES <= KEPT_BYTES {
            contest.last_copies.insert(session.key, last_copy);
            self.bytes += SUBSCRIBER_BYTES;
            self.make_room();
        }
    }

    /// Removes a contest that is due for review. Unless the caller passes it to `keep`, it ends.
    pub(crate) fn take_due(&mut self, now: MonotonicTime) -> Option<Contest> {
        let (due, hash) = *self.reviews.front()?;
        if due > now {
            return None;
        }
        self.reviews.pop_front();
        let Some(contest) = self.open.remove(&hash) else {
            panic!("a review was scheduled without a contest");
        };
        self.bytes -= contest.bytes();
        Some(contest)
    }

    pub(crate) fn keep(&mut self, contest: Contest, turn: &mut Turn) {
        let hash = TopicHash(self.hasher.hash_one(contest.topic.as_str()));
        self.insert(hash, contest, turn);
    }

    /// Must end each run of the timer.
    pub(crate) fn finish_reviews(&mut self, turn: &mut Turn) {
        self.has_timer = false;
        self.set_timer(turn);
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Offset;
    use quorate_model::message_log::MessageId;

    use super::*;
    use crate::messaging::delivery::{DeliveryHandler, LocalDelivery};
    use crate::runtime::fixture::{Fixture, message};

    const LOCAL: Path = Path::Live {
        writer: Writer::Local,
        lane: 0,
    };
    const PEER: Path = Path::Live {
        writer: Writer::Peer(NodeId::new(2)),
        lane: 0,
    };
    const ID: MessageId = MessageId {
        shard: 0,
        offset: Offset::new(1),
    };
    const LOGGED: Path = Path::Logged(ID, Revision::new(1));
    const REPLAY: Path = Path::Replay(Revision::new(1));

    fn audience() -> Audience {
        Audience::of([SessionKey(0)].into_iter()).unwrap()
    }

    fn retained(qos: QoS) -> MessageRef<'static> {
        let mut message = message(qos, b"x");
        message.meta.retain = true;
        message
    }

    #[test]
    fn topic_is_contested_only_when_a_subscription_may_see_two_sources() {
        let qos0 = QoS::AtMostOnce;
        let qos1 = QoS::AtLeastOnce;
        for (copies, is_contested) in [
            (&[(PEER, qos0), (PEER, qos0)][..], false),
            (&[(PEER, qos1), (LOGGED, qos1), (PEER, qos1)], false),
            (&[(PEER, qos0), (REPLAY, qos0)], false),
            (&[(REPLAY, qos0), (PEER, qos0)], true),
            (&[(LOCAL, qos0), (PEER, qos0)], true),
            (&[(PEER, qos1), (PEER, qos0)], true),
            (&[(PEER, qos0), (LOGGED, qos1)], true),
        ] {
            let turn = &mut Fixture::new().turn;
            let mut contests = Contests::default();
            for (path, qos) in copies {
                contests.observe(&retained(*qos), *path, audience(), turn);
            }
            assert_eq!(!contests.open.is_empty(), is_contested, "{copies:?}");
        }
    }

    #[test]
    fn contests_and_their_history_are_bounded() {
        let turn = &mut Fixture::new().turn;
        let mut contests = Contests::default();
        for number in 0..3 * RECENT_TOPICS {
            let topic = number.to_string();
            let mut message = retained(QoS::AtMostOnce);
            message.topic = &topic;
            for path in [LOCAL, PEER] {
                contests.observe(&message, path, audience(), turn);
            }
        }
        assert!(contests.recent.len() + contests.older.len() <= 2 * RECENT_TOPICS);
        assert!(contests.spared.len() <= RECENT_TOPICS);
        assert!(contests.bytes < MAX_BYTES + 2 * CONTEST_BYTES);
        while contests.take_due(MonotonicTime::NEVER).is_some() {}
        assert_eq!(contests.bytes, 0);
    }

    /// Delivers `copies` on each of many topics, between and after the two copies of a bystander,
    /// whose subscriber is the first session. `ends` returns a topic's publisher and session.
    #[track_caller]
    fn assert_flood_spares_bystander(copies: &[Path], ends: fn(usize) -> (u64, usize)) {
        const TOPICS: usize = 3 * RECENT_TOPICS;
        let mut fixture = Fixture::new();
        let sessions: Vec<_> = (0..3).map(|id| fixture.session(&id.to_string())).collect();
        let mut delivery = LocalDelivery::new(fixture.turn.reactor(), 1);
        let mut handler = DeliveryHandler {
            shared: &fixture.shared,
            turn: &mut fixture.turn,
            connections: &mut fixture.connections,
            sessions: &mut fixture.sessions,
            delivery: &mut delivery,
        };
        let mut deliver = |topic: &str, path: Path, (publisher, session): (u64, usize)| {
            let mut message = retained(QoS::AtMostOnce);
            message.topic = topic;
            message.meta.publisher = Some(ClientHash(publisher));
            handler.track_retained(&message, path, [sessions[session]]);
        };
        for (round, path) in [LOCAL, PEER].into_iter().enumerate() {
            deliver("bystander", path, (0, 0));
            for number in round * TOPICS..(round + 1) * TOPICS {
                let topic = number.to_string();
                for copy in copies {
                    deliver(&topic, *copy, ends(number));
                }
            }
        }
        let mut due = std::iter::from_fn(|| delivery.contests().take_due(MonotonicTime::NEVER));
        let contest = due.find(|contest| contest.topic.as_str() == "bystander");
        let contest = contest.expect("the bystander's topic is not contested");
        assert_eq!(contest.writers.len(), 2);
        assert!(contest.last_copies.contains_key(&sessions[0]));
    }

    #[test]
    fn publisher_of_many_contested_topics_displaces_only_its_own() {
        assert_flood_spares_bystander(&[LOCAL, PEER], |number| (1, number % 3));
    }

    #[test]
    fn subscriber_of_many_retained_topics_displaces_only_its_own() {
        assert_flood_spares_bystander(&[REPLAY], |number| (1 + number as u64, 1));
    }
}

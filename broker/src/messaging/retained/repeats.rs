//! Ends the contests of `delivery::contests`: a subscriber whose last copy is not the retained
//! message gets that message again, as a *repeat*.
//!
//! A copy is delivered before its commit, and a slow commit looks like one that has been replaced.
//! The comparison therefore waits until every writer has *reported* a revision by which its copies
//! have committed or failed, and the view has reached that revision.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::Revision;
use quorate_model::retained::{QoS, Retained};
use quorate_model::stable_hash::ClientHash;
use quorate_model::state::command::Command;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::message::{MessageMeta, MessageRef};
use quorate_mqtt::time::MonotonicTime;

use crate::internode::peers::{BatchWriter, Marker};
use crate::internode::proposals::{CommitQuery, Continuation, Writer};
use crate::messaging::delivery::{Contest, DeliveryHandler, LastCopy, LocalDelivery, StoredValue};
use crate::messaging::persistent::LogReader;
use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::session::{Sessions, Target};
use crate::state::turn::Turn;
use crate::util::ids::{ReactorNumber, SessionHandle, SessionKey};
use crate::util::{content_hash, handler};

/// The work of one run of the timer. A review or a repeat takes one unit, and more if it is large.
const MAX_WORK: usize = 4_096;
const BYTES_PER_WORK: usize = 4_096;
const SUBSCRIBERS_PER_WORK: usize = 64;
/// A contest ends this long after its topic has become quiet, even if a subscriber has not caught up.
const MAX_WAIT_MS: u64 = 60_000;
/// A query is repeated if it has no report after this long.
const QUERY_TIMEOUT_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Repeats {
    writers: BTreeMap<Writer, WriterState>,
    /// The askers whose query waits for a barrier. Their further queries are ignored meanwhile.
    answering: BTreeSet<(Writer, ReactorNumber)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct WriterState {
    /// When the unanswered query was sent.
    asked_at: Option<MonotonicTime>,
    report: Option<Report>,
}

/// The copies that had arrived before `asked_at` have committed by `revision`, or have failed.
#[derive(Clone, Copy, Debug)]
struct Report {
    asked_at: MonotonicTime,
    revision: Revision,
}

/// What the view holds for a contested topic.
struct Stored {
    view_revision: Revision,
    cluster_version: u16,
    value: Option<StoredValue>,
}

pub(crate) struct RepeatHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) delivery: &'a mut LocalDelivery,
    pub(crate) log_reader: &'a LogReader,
    pub(crate) repeats: &'a mut Repeats,
}

impl RepeatHandler<'_> {
    pub(crate) fn on_timer(&mut self) {
        let mut budget = MAX_WORK;
        while budget > 0
            && let Some(mut contest) = self.delivery.contests().take_due(self.turn.now())
        {
            budget -= 1;
            self.review(&mut contest, &mut budget);
            if !contest.last_copies.is_empty() {
                self.delivery.contests().keep(contest, self.turn);
            }
        }
        self.delivery.contests().finish_reviews(self.turn);
    }

    pub(crate) fn forget_closed_links(&mut self) {
        let shared = self.shared;
        self.repeats
            .writers
            .retain(|writer, _| is_present(*writer, shared));
    }

    /// Removes the subscribers that need no further review.
    fn review(&mut self, contest: &mut Contest, budget: &mut usize) {
        let now = self.turn.now();
        let topic = contest.topic.as_str();
        if self.delivery.broadcasts().has_topic(topic)
            || self.log_reader.broadcasts().has_topic(topic)
        {
            contest.touched_at = now;
        }
        if !contest.is_quiet(now) {
            return;
        }
        if now >= contest.touched_at.plus_millis(MAX_WAIT_MS) {
            return contest.last_copies.clear();
        }
        let review_work = contest.last_copies.len() / SUBSCRIBERS_PER_WORK;
        *budget = budget.saturating_sub(review_work.min(MAX_WORK / 2));
        let Some(stored) = self.read_view(contest, budget) else {
            return;
        };
        let mut last_copies = contest.last_copies.values();
        let is_settled = !contest.has_several_sources()
            && stored.view_revision >= contest.logged_revision
            && !last_copies.any(|(_, last_copy)| needs_repeat(last_copy, stored.value));
        let lacks_reports = stored.cluster_version < 4 && contest.peers().next().is_some();
        if is_settled || lacks_reports {
            return contest.last_copies.clear();
        }
        if stored.value != contest.stored {
            contest.stored = stored.value;
            contest.touched_at = now;
            return;
        }
        let settled_revision = self.settled_revision(contest);
        if settled_revision.is_none_or(|revision| stored.view_revision < revision) {
            return;
        }
        contest.last_copies.retain(|key, (number, last_copy)| {
            let session = SessionHandle {
                key: *key,
                number: *number,
            };
            needs_repeat(last_copy, stored.value) && self.is_connected(session)
        });
        let mut sessions = contest.last_copies.keys();
        if sessions.any(|session| self.is_caught_up(*session)) {
            self.send_repeats(contest, budget);
        }
    }

    /// Hashes the retained message only if it has changed since the last review.
    fn read_view(&self, contest: &Contest, budget: &mut usize) -> Option<Stored> {
        let mut summarize = |retained: &Retained| match contest.stored {
            Some(known) if known.revision == retained.revision => known,
            _ => {
                let message = &retained.message;
                *budget = budget.saturating_sub(message.payload.len() / BYTES_PER_WORK);
                let publisher = ClientHash(retained.owner.client_hash());
                StoredValue {
                    revision: retained.revision,
                    payload_hash: content_hash(&message.payload),
                    logged_by: (message.qos != QoS::AtMostOnce).then_some(publisher),
                }
            }
        };
        let mut stored = None;
        self.shared.control.view(&mut |view| {
            stored = Some(Stored {
                view_revision: view.revision(),
                cluster_version: view.cluster_version(),
                value: view.retained(&contest.topic).map(&mut summarize),
            });
        });
        stored
    }

    /// Sends at least one repeat, so that a message larger than the budget is not copied in vain.
    fn send_repeats(&mut self, contest: &mut Contest, budget: &mut usize) {
        let mut unchanged = None;
        self.shared.control.view(&mut |view| {
            let retained = view.retained(&contest.topic);
            let revision = retained.map(|retained| retained.revision);
            if revision == contest.stored.map(|stored| stored.revision) {
                unchanged = Some(retained.cloned());
            }
        });
        let Some(retained) = unchanged else {
            return;
        };
        let message = self.repeat_of(&contest.topic, retained.as_ref(), contest.has_deletion);
        let Some(message) = message else {
            return contest.last_copies.clear();
        };
        let work = 1 + message.payload.len() / BYTES_PER_WORK;
        // All subscribers share one allocation of the repeated message.
        let message = message.to_shared();
        let message = MessageRef::from_shared(&message);
        *budget = (*budget).max(1);
        contest.last_copies.retain(|session, _| {
            if *budget == 0 || !self.is_caught_up(*session) {
                return true;
            }
            *budget = budget.saturating_sub(work);
            self.repeat(*session, &message);
            false
        });
    }

    /// The revision by which all of the contest's copies have committed or failed. `None` if some
    /// writers have yet to report; they are then asked.
    fn settled_revision(&mut self, contest: &Contest) -> Option<Revision> {
        let mut settled = Some(contest.logged_revision);
        for writer in &contest.writers {
            if !is_present(*writer, self.shared) {
                continue;
            }
            let state = self.repeats.writers.entry(*writer).or_default();
            match state.report {
                Some(report) if report.asked_at > contest.touched_at => {
                    settled = settled.map(|revision| revision.max(report.revision));
                }
                _ => {
                    settled = None;
                    self.ask(*writer);
                }
            }
        }
        settled
    }

    fn ask(&mut self, writer: Writer) {
        let now = self.turn.now();
        let state = self.repeats.writers.entry(writer).or_default();
        if state
            .asked_at
            .is_some_and(|asked_at| now < asked_at.plus_millis(QUERY_TIMEOUT_MS))
        {
            return;
        }
        state.asked_at = Some(now);
        let lane = self.turn.reactor();
        let id = now.millis();
        match writer {
            Writer::Local => self.on_query(CommitQuery {
                asker: writer,
                lane,
                id,
            }),
            Writer::Peer(_) => self.send(writer, lane, Marker::CommitQuery { id }),
        }
    }

    /// Reports once the retain commands that this node has queued by now have their results.
    pub(crate) fn on_query(&mut self, query: CommitQuery) {
        if !self.shared.proposals.has_pending_retains() {
            self.report(query);
        } else if self.repeats.answering.insert((query.asker, query.lane)) {
            self.turn
                .propose(Command::Barrier, Continuation::CommitQuery(query));
        }
    }

    pub(crate) fn on_barrier_result(&mut self, query: CommitQuery, is_committed: bool) {
        self.repeats.answering.remove(&(query.asker, query.lane));
        if is_committed {
            self.report(query);
        }
    }

    /// A command gets its result only when its node's view includes it.
    fn report(&mut self, query: CommitQuery) {
        let mut revision = None;
        self.shared
            .control
            .view(&mut |view| revision = Some(view.revision()));
        let Some(revision) = revision else {
            return;
        };
        let CommitQuery { asker, lane, id } = query;
        match asker {
            Writer::Local => self.on_report(asker, id, revision),
            Writer::Peer(_) => self.send(asker, lane, Marker::CommitReport { id, revision }),
        }
    }

    pub(crate) fn on_report(&mut self, writer: Writer, id: u64, revision: Revision) {
        let asked_at = MonotonicTime::from_millis(id);
        if let Some(state) = self.repeats.writers.get_mut(&writer)
            && asked_at <= self.turn.now()
        {
            state.asked_at = state.asked_at.filter(|latest| *latest > asked_at);
            state.report = Some(Report { asked_at, revision });
        }
    }

    fn send(&self, writer: Writer, lane: ReactorNumber, marker: Marker) {
        if let Writer::Peer(node) = writer
            && let Some(link) = self.shared.peers.sender(node)
        {
            // If the link has been closed, the query is repeated or no longer needed.
            let _ = link.send(lane, BatchWriter::with_marker(marker), Vec::new());
        }
    }

    /// `None` if the topic has no retained message for a reason that subscribers are not told.
    fn repeat_of<'m>(
        &self,
        topic: &'m TopicName,
        retained: Option<&'m Retained>,
        has_deletion: bool,
    ) -> Option<MessageRef<'m>> {
        let now = self.turn.now();
        let expires = retained.and_then(|retained| retained.message.expires);
        let meta = MessageMeta {
            qos: QoS::AtMostOnce,
            retain: true,
            expires: self.shared.monotonic_expiry(expires, now),
            publisher: retained.map(|retained| ClientHash(retained.owner.client_hash())),
        };
        let (properties, payload): (&[u8], &[u8]) = match retained {
            Some(_) if meta.expires <= now => return None,
            Some(retained) => (&retained.message.properties, &retained.message.payload),
            None if has_deletion => (&[], &[]),
            None => return None,
        };
        Some(MessageRef::new(meta, topic.as_str(), properties, payload))
    }

    fn is_connected(&self, session: SessionHandle) -> bool {
        let entry = self.sessions.resolve(session);
        entry.is_some_and(|entry| entry.connection.is_some())
    }

    /// Whether no earlier copy could follow a repeat, which has QoS 0.
    fn is_caught_up(&self, session: SessionKey) -> bool {
        let entry = &self.sessions[session];
        !self.log_reader.has_backlog(session, self.sessions)
            && entry.session.queued_messages() == 0
            && !entry.is_replaying()
    }

    fn repeat(&mut self, session: SessionKey, message: &MessageRef<'_>) {
        let client = ClientHash::from_client(self.sessions[session].session.client_id());
        let is_own = message.meta.publisher == Some(client);
        let addr = self.turn.addr(session);
        let cache = self.delivery.router_cache();
        let router = self.shared.router.read();
        let subscriber = router.repeat_subscriber(addr, message.topic, is_own, cache);
        drop(router);
        let Some(subscriber) = subscriber else {
            return;
        };
        // The ACL is checked at the subscription's QoS. The message itself has QoS 0.
        let qos = subscriber.options.qos;
        let mut target = Target::new(session, qos, true, subscriber.subscription_id);
        let mut delivery = handler!(self => DeliveryHandler {
            shared, turn, connections, sessions, delivery
        });
        let outcome = delivery.deliver_to_session(message, &mut target, None);
        delivery.count_dropped(session, outcome);
    }
}

fn needs_repeat(last_copy: &LastCopy, stored: Option<StoredValue>) -> bool {
    let Some(stored) = stored else {
        return last_copy.payload_hash != Some(content_hash(&[]));
    };
    // The log keeps one publisher's messages in order. If the publisher of `last_copy` also wrote
    // the retained message, the subscriber will read that from the log.
    let follows_in_log = stored.logged_by.is_some() && stored.logged_by == last_copy.logged_by;
    last_copy.payload_hash != Some(stored.payload_hash) && !follows_in_log
}

/// A peer without a link has been marked down, so none of its commands can commit any more.
fn is_present(writer: Writer, shared: &Shared) -> bool {
    match writer {
        Writer::Local => true,
        Writer::Peer(node) => shared.peers.sender(node).is_some(),
    }
}

use crate::ids::{Digest, NodeId, Offset, Revision, SessionId, Timestamp};
use crate::limits::MAX_COMMANDS;
use crate::message_log::{PublishId, ShardSnapshot, UnreleasedId, read_messages};
use crate::state::command::{Batch, Command, Request};
use crate::state::reply::{Rejection, Replies, Reply, RequestOutcome, RequestRejection};
use crate::state::schema::{AppliedRequest, Publishers, Requests, Unreleased};
use crate::state::table::Table;

/// What the log says beside the messages that it holds. A clone takes constant time and stays
/// as it is.
#[derive(Clone, Debug, Default)]
pub struct ShardState {
    pub(super) progress: Progress,
    pub(super) requests: Table<Requests>,
    pub(super) unreleased: Table<Unreleased>,
    /// The latest owner of each session that something has come from.
    pub(super) publishers: Table<Publishers>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// The last entry.
    pub(super) revision: Revision,
    /// Hash over all entries.
    pub(super) chain: Digest,
    pub(super) time: Timestamp,
    /// That of the message that comes next.
    pub(super) next: Offset,
    /// Nobody needs the messages before it.
    pub(super) free: Offset,
}

/// The effect of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardApplied {
    /// In the order of the batch's requests.
    pub outcomes: Vec<RequestOutcome>,
    /// The number of the entry's first message; each of them has one.
    pub first: Offset,
    /// Those that nobody gets: they have been there before, or were refused.
    pub void: Vec<Offset>,
}

impl ShardState {
    /// Applies the entry at `revision`; `entry` is its encoded form.
    pub fn apply(&mut self, revision: Revision, batch: &Batch, entry: &[u8]) -> ShardApplied {
        self.advance(revision, entry);
        self.progress.time = self.progress.time.max(batch.time);
        let mut applied = ShardApplied {
            outcomes: Vec::with_capacity(batch.requests.len()),
            first: self.progress.next,
            void: Vec::new(),
        };
        for request in &batch.requests {
            let outcome = self.apply_request(request, revision, &mut applied.void);
            applied.outcomes.push(outcome);
        }
        applied
    }

    /// Passes over an entry that holds no batch.
    pub fn skip(&mut self, revision: Revision) {
        self.advance(revision, &[]);
    }

    fn advance(&mut self, revision: Revision, entry: &[u8]) {
        let before = self.progress.revision;
        assert!(
            revision > before,
            "entry {revision} cannot follow entry {before}"
        );
        self.progress.revision = revision;
        self.progress.chain = self.progress.chain.chained(revision, entry);
    }

    fn apply_request(
        &mut self,
        request: &Request,
        revision: Revision,
        void: &mut Vec<Offset>,
    ) -> RequestOutcome {
        let outcome = self.check(request).transpose();
        if let Some(known) = outcome {
            for command in &request.commands {
                if let Command::KeepMessages { messages, .. } = command {
                    self.pass_over(messages, void);
                }
            }
            return known;
        }
        let commands = request.commands.iter();
        let replies = Replies {
            revision,
            replies: commands.map(|it| self.execute(it, void)).collect(),
        };
        let applied = AppliedRequest {
            incarnation: request.origin.incarnation,
            sequence: request.sequence,
            replies: replies.clone(),
        };
        self.requests.insert(request.origin.node, applied);
        Ok(replies)
    }

    /// What the request was answered when it was applied before; none if it is new.
    fn check(&self, request: &Request) -> Result<Option<Replies>, RequestRejection> {
        if request.commands.len() > MAX_COMMANDS {
            return Err(RequestRejection::TooManyCommands {
                commands: request.commands.len() as u64,
                limit: MAX_COMMANDS as u64,
            });
        }
        let (node, found) = (request.origin.node, request.origin.incarnation);
        let Some(last) = self.requests.get(&node) else {
            return Ok(None);
        };
        let current = last.incarnation;
        if found < current {
            return Err(RequestRejection::OldIncarnation {
                node,
                found,
                current,
            });
        }
        match request.sequence {
            _ if found > current => Ok(None),
            sequence if sequence > last.sequence => Ok(None),
            sequence if sequence == last.sequence => Ok(Some(last.replies.clone())),
            found => Err(RequestRejection::StaleSequence {
                found,
                last: last.sequence,
            }),
        }
    }

    fn execute(&mut self, command: &Command, void: &mut Vec<Offset>) -> Reply {
        match command {
            Command::KeepMessages { messages, .. } => self.keep(messages, void),
            Command::ReleaseIds { ids } => {
                for id in ids {
                    if self.is_of_owner(*id) {
                        self.unreleased.remove(&id.unreleased);
                    }
                }
                Reply::Done
            }
            Command::FreeMessages {
                before,
                gone,
                ended,
            } => {
                let before = (*before).min(self.progress.next);
                self.progress.free = self.progress.free.max(before);
                for node in gone {
                    self.requests.remove(node);
                }
                ended.iter().for_each(|session| self.forget(*session));
                Reply::Done
            }
            _ => Reply::Rejected(Rejection::OtherLog),
        }
    }

    fn keep(&mut self, messages: &[u8], void: &mut Vec<Offset>) -> Reply {
        if let Some(Err(fault)) = read_messages(messages).find(Result::is_err) {
            self.pass_over(messages, void);
            let at = fault.at as u64;
            return Reply::Rejected(Rejection::MalformedMessage { at });
        }
        for message in read_messages(messages).flatten() {
            let is_void = message.id.is_some_and(|id| !self.is_first(id));
            void.extend(is_void.then_some(self.progress.next));
            self.progress.next = self.progress.next.next();
        }
        Reply::Appended {
            end: self.progress.next,
        }
    }

    fn is_first(&mut self, id: PublishId) -> bool {
        self.is_of_owner(id) && self.unreleased.insert(id.unreleased, ()).is_none()
    }

    fn is_of_owner(&mut self, id: PublishId) -> bool {
        let session = id.unreleased.session;
        match self.publishers.get(&session) {
            Some(latest) if id.epoch <= *latest => id.epoch == *latest,
            _ => {
                self.publishers.insert(session, id.epoch);
                true
            }
        }
    }

    /// The session is over.
    fn forget(&mut self, session: SessionId) {
        if self.publishers.remove(&session).is_none() {
            return;
        }
        let ids = [0, u16::MAX].map(|packet| UnreleasedId { session, packet });
        let unreleased = self.unreleased.range(ids[0]..=ids[1]);
        let unreleased: Vec<_> = unreleased.map(|(id, ())| *id).collect();
        for id in unreleased {
            self.unreleased.remove(&id);
        }
    }

    /// They are in the entry, so they have their numbers.
    fn pass_over(&mut self, messages: &[u8], void: &mut Vec<Offset>) {
        for _ in read_messages(messages).flatten() {
            void.push(self.progress.next);
            self.progress.next = self.progress.next.next();
        }
    }

    pub fn revision(&self) -> Revision {
        self.progress.revision
    }

    pub fn chain(&self) -> Digest {
        self.progress.chain
    }

    pub fn time(&self) -> Timestamp {
        self.progress.time
    }

    /// The number of the message that comes next.
    pub fn next_message(&self) -> Offset {
        self.progress.next
    }

    /// Nobody needs the messages before it.
    pub fn free_before(&self) -> Offset {
        self.progress.free
    }

    /// The nodes that requests have come from.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.requests.iter().map(|(node, _)| *node)
    }

    /// The sessions that messages of QoS 2 have come from.
    pub fn publishers(&self) -> impl Iterator<Item = SessionId> {
        self.publishers.iter().map(|(session, _)| *session)
    }

    pub fn unreleased_count(&self) -> usize {
        self.unreleased.len()
    }

    /// Equal on all cores at one revision.
    pub fn digest(&self) -> Digest {
        let requests = self.requests.digest();
        requests
            .with(self.unreleased.digest())
            .with(self.publishers.digest())
    }

    pub fn image(&self) -> ShardSnapshot {
        ShardSnapshot::new(self.clone())
    }

    /// Asserts the whole invariant of the state.
    pub fn validate(&self) {
        self.requests.validate();
        self.unreleased.validate();
        self.publishers.validate();
        assert!(self.progress.free <= self.progress.next);
    }
}

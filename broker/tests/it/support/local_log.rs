//! A message log of one shard in memory.

use std::collections::BTreeSet;
use std::sync::Mutex;

use quorate_broker::{AssignmentCallback, Committed, ProposalCallback, ReadCallback};
use quorate_model::ids::{Incarnation, NodeId, Offset, Origin, Revision, Sequence, Timestamp};
use quorate_model::message_log::{
    Assignment, FetchedMessage, GroupFetch, LogRead, MessageBatch, MessageBatchWriter, ShardState,
    read_messages,
};
use quorate_model::protocol::wire;
use quorate_model::state::command::{Batch, Command, Request};
use quorate_model::topic::name::TopicName;

#[derive(Default)]
pub(crate) struct LocalLog(Mutex<State>);

#[derive(Default)]
struct State {
    shard: ShardState,
    sequence: u64,
    is_stalled: bool,
    /// How many messages of QoS 2 were released.
    released: usize,
    messages: Vec<Kept>,
    /// Who waits for what comes next.
    waiting: Vec<(LogRead, ReadCallback)>,
    /// Members of the group have got these.
    done: BTreeSet<Offset>,
}

struct Kept {
    number: Offset,
    view: Revision,
    topic: String,
    rest: Vec<u8>,
}

impl LocalLog {
    pub(crate) fn end(&self) -> Offset {
        self.0.lock().unwrap().shard.next_message()
    }

    /// Leaves all reads unanswered until the next write.
    pub(crate) fn stall_until_next_write(&self) {
        self.0.lock().unwrap().is_stalled = true;
    }

    pub(crate) fn pending_reads(&self) -> usize {
        self.0.lock().unwrap().waiting.len()
    }

    pub(crate) fn released(&self) -> usize {
        self.0.lock().unwrap().released
    }

    pub(crate) fn write(&self, commands: Vec<Command>, done: ProposalCallback) {
        let (decided, answers) = self.0.lock().unwrap().write(commands);
        done(Ok(decided));
        for (portion, done) in answers {
            done(Ok(portion));
        }
    }

    /// The messages that no member has or has had, for a group that has been there from the start.
    pub(crate) fn take_for_group(&self, wish: &GroupFetch, done: AssignmentCallback) {
        let mut state = self.0.lock().unwrap();
        state.done.extend(&wish.done);
        let mut portion = MessageBatchWriter::default();
        for kept in &state.messages {
            let topic = TopicName::new(kept.topic.as_str()).unwrap();
            let is_free = !state.done.contains(&kept.number) && !wish.held.contains(&kept.number);
            if is_free && wish.room > 0 && wish.group.matches(&topic) {
                portion.add(&kept.found());
            }
        }
        let dealt = Assignment {
            dealer: 1,
            noted: Offset::default(),
            is_again: false,
            portion: portion.finish(state.shard.next_message()),
        };
        drop(state);
        done(Ok(Some(dealt)));
    }

    pub(crate) fn read(&self, read: LogRead, done: ReadCallback) {
        let mut state = self.0.lock().unwrap();
        let portion = state.portion(&read);
        if (state.is_stalled || portion.is_empty()) && read.from != LogRead::END {
            return state.waiting.push((read, done));
        }
        drop(state);
        done(Ok(portion));
    }
}

impl Kept {
    fn found(&self) -> FetchedMessage<'_> {
        FetchedMessage {
            number: self.number,
            view: self.view,
            time: Timestamp::new(1_000),
            topic: &self.topic,
            rest: &self.rest,
        }
    }
}

impl State {
    fn write(&mut self, commands: Vec<Command>) -> (Committed, Vec<(MessageBatch, ReadCallback)>) {
        self.sequence += 1;
        self.is_stalled = false;
        let batch = Batch {
            time: Timestamp::new(1_000),
            requests: vec![Request {
                origin: Origin {
                    node: NodeId::new(1),
                    incarnation: Incarnation::new(1),
                },
                sequence: Sequence::new(self.sequence),
                commands: commands.clone(),
            }],
        };
        let revision = self.shard.revision().next();
        let entry = wire::encode_batch(&batch);
        let applied = self.shard.apply(revision, &batch, &entry);
        let mut number = applied.first;
        for command in &commands {
            let (view, messages) = match command {
                Command::KeepMessages { view, messages } => (view, messages),
                Command::ReleaseIds { ids } => {
                    self.released += ids.len();
                    continue;
                }
                _ => continue,
            };
            for message in read_messages(messages).flatten() {
                if !applied.void.contains(&number) {
                    self.messages.push(Kept {
                        number,
                        view: *view,
                        topic: message.topic.to_owned(),
                        rest: message.rest.to_owned(),
                    });
                }
                number = number.next();
            }
        }
        let outcome = applied.outcomes.into_iter().next().unwrap();
        let replies = outcome.unwrap().replies;
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        let answers = waiting.map(|(read, done)| (self.portion(&read), done));
        let answers = answers.collect();
        (Committed { revision, replies }, answers)
    }

    fn portion(&self, read: &LogRead) -> MessageBatch {
        let mut portion = MessageBatchWriter::default();
        for kept in self.messages.iter().filter(|it| it.number >= read.from) {
            portion.add(&kept.found());
        }
        portion.finish(self.shard.next_message())
    }
}

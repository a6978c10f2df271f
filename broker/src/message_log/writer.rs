//! What the reactors have for one shard of the log. It goes in batches: one is on its way while
//! the next is gathered.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_model::ids::{Epoch, Revision, SessionId};
use quorate_model::message_log::{MessageWriter, PublishId, StoredMessage};
use quorate_model::state::command::Command;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::session::AckToken;

use crate::neighbours::PendingAckId;
use crate::seat::ReactorNumber;
use crate::session_table::SessionKey;

/// What one batch carries, unless a single message is larger.
const BATCH_BYTES: usize = 1024 * 1024;
/// With more than that gathered, nothing more is read from those who publish to it.
const FULL_BYTES: usize = 16 * 1024 * 1024;

/// What an id counts that is released.
const RELEASE_BYTES: usize = 64;

/// Who waits until something is written, in the terms of a reactor.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LogWaiter {
    Message(PendingAckId),
    /// A client whose message is complete then.
    Release {
        session: SessionKey,
        number: SessionNumber,
        ticket: AckToken,
    },
}

pub(crate) type LogWaiters = Vec<(ReactorNumber, LogWaiter)>;

#[derive(Debug, Default)]
pub(crate) struct LogWriter(Mutex<Gathered>);

#[derive(Debug, Default)]
struct Gathered {
    batches: VecDeque<LogBatch>,
    bytes: usize,
    is_under_way: bool,
}

/// What is written at once.
#[derive(Debug, Default)]
pub(crate) struct LogBatch {
    /// The latest view that any of the messages was matched with.
    view: Revision,
    released: Vec<PublishId>,
    messages: MessageWriter,
    /// Of topics, contents and ids.
    pub(crate) bytes: usize,
    /// An id is released that the next message may have.
    is_closed: bool,
    /// For whom ids are released, and under which epoch last.
    releasing: BTreeMap<SessionId, Epoch>,
    pub(crate) waiters: LogWaiters,
}

impl LogWriter {
    /// `view` is how far this node's view was when the message was found to be wanted. Says whether
    /// its publisher should be held.
    pub(crate) fn keep(
        &self,
        message: &StoredMessage<'_>,
        view: Revision,
        waiter: Option<(ReactorNumber, LogWaiter)>,
    ) -> bool {
        let mut gathered = self.lock();
        if let (Some(id), Some(last)) = (message.id, gathered.batches.back_mut()) {
            // Under a later epoch, it would make those void.
            let released = last.releasing.get(&id.unreleased.session);
            last.is_closed |= released.is_some_and(|epoch| *epoch < id.epoch);
        }
        let bytes = message.topic.len() + message.rest.len();
        let batch = gathered.batch(bytes);
        batch.messages.add(message);
        batch.bytes += bytes;
        batch.view = batch.view.max(view);
        batch.waiters.extend(waiter);
        gathered.bytes += bytes;
        gathered.is_full()
    }

    /// The id may stand for another message from then on. Without a waiter, its client may use it
    /// at once. Says whether that should be held.
    pub(crate) fn release(
        &self,
        id: PublishId,
        waiter: Option<(ReactorNumber, LogWaiter)>,
    ) -> bool {
        let mut gathered = self.lock();
        let batch = gathered.batch(RELEASE_BYTES);
        batch.released.push(id);
        batch.releasing.insert(id.unreleased.session, id.epoch);
        batch.bytes += RELEASE_BYTES;
        batch.is_closed = waiter.is_none();
        batch.waiters.extend(waiter);
        gathered.bytes += RELEASE_BYTES;
        gathered.is_full()
    }

    /// The next batch, unless one is on its way.
    pub(crate) fn take(&self) -> Option<LogBatch> {
        let mut gathered = self.lock();
        if gathered.is_under_way {
            return None;
        }
        let batch = gathered.batches.pop_front()?;
        gathered.is_under_way = true;
        Some(batch)
    }

    /// The last one is written, or never will be. Says whether those who are held may go on.
    pub(crate) fn end(&self, bytes: usize) -> bool {
        let mut gathered = self.lock();
        let was_full = gathered.is_full();
        gathered.is_under_way = false;
        gathered.bytes -= bytes;
        was_full && !gathered.is_full()
    }

    /// Whether nothing is left to be written.
    pub(crate) fn is_empty(&self) -> bool {
        let gathered = self.lock();
        gathered.batches.is_empty() && !gathered.is_under_way
    }

    fn lock(&self) -> MutexGuard<'_, Gathered> {
        // Nothing panics while it is held.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Gathered {
    const fn is_full(&self) -> bool {
        self.bytes >= FULL_BYTES
    }

    /// The one that takes so much more.
    fn batch(&mut self, bytes: usize) -> &mut LogBatch {
        let has_room = self.batches.back().is_some_and(|last| {
            !last.is_closed && (last.bytes == 0 || last.bytes + bytes <= BATCH_BYTES)
        });
        if !has_room {
            self.batches.push_back(LogBatch::default());
        }
        let last = self.batches.len() - 1;
        &mut self.batches[last]
    }
}

impl LogBatch {
    /// Ids are released last: a message may have come under an older epoch, and would be void.
    pub(crate) fn into_commands(self) -> Vec<Command> {
        let mut commands = Vec::new();
        if !self.messages.is_empty() {
            commands.push(Command::KeepMessages {
                view: self.view,
                messages: self.messages.into_bytes(),
            });
        }
        if !self.released.is_empty() {
            let ids = self.released;
            commands.push(Command::ReleaseIds { ids });
        }
        commands
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use quorate_model::message_log::UnreleasedId;

    use super::*;

    fn id(packet: u16, epoch: u64) -> PublishId {
        PublishId {
            unreleased: UnreleasedId {
                session: SessionId::new(1),
                packet,
            },
            epoch: Epoch::new(Revision::new(epoch)),
        }
    }

    fn keep(writer: &LogWriter, id: PublishId) {
        let message = StoredMessage {
            id: Some(id),
            topic: "t",
            rest: b"",
        };
        writer.keep(&message, Revision::default(), None);
    }

    fn waiter() -> Option<(ReactorNumber, LogWaiter)> {
        let outstanding = PendingAckId {
            place: 0,
            tenant: 0,
        };
        Some((ReactorNumber::new(0), LogWaiter::Message(outstanding)))
    }

    fn batches(writer: &LogWriter) -> usize {
        std::iter::from_fn(|| {
            let batch = writer.take()?;
            writer.end(batch.bytes);
            Some(batch)
        })
        .count()
    }

    #[test]
    fn messages_and_releases_go_together_where_neither_harms_the_other() {
        let writer = LogWriter::default();
        keep(&writer, id(2, 5));
        writer.release(id(1, 5), waiter());
        keep(&writer, id(3, 5));
        assert_eq!(batches(&writer), 1);
        // Nobody waits: the id is used again at once.
        writer.release(id(1, 5), None);
        keep(&writer, id(1, 5));
        assert_eq!(batches(&writer), 2);
        // The message would make the release void.
        writer.release(id(1, 5), waiter());
        keep(&writer, id(2, 6));
        assert_eq!(batches(&writer), 2);
    }
}

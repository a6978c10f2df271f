//! The dead letters of a source. They are its only messages, and are pending from the start.

use crate::tenant;
use rkyv::{Archive, Deserialize, Serialize};

use super::rows::{Failure, Pending, message_size};
use super::tables::ObjectCommand;
use crate::ids::{ObjectId, Revision, Timestamp};
use crate::message_log::ShardCommand;
use crate::message_log::validation::{check_message, require};
use crate::protocol::feed::FeedRefusal;
use crate::stored_message::{Addressees, LoggedForBuf, MessageWriter, StoredMessage};

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DeadLetter {
    pub topic: String,
    /// An encoded `Record`.
    pub record: Vec<u8>,
    pub reason: String,
}

impl DeadLetter {
    /// The limits of one request.
    pub const MAX_BATCH: usize = 2_048;
    pub const MAX_BATCH_BYTES: usize = 5 << 20;

    pub const fn size(&self) -> u32 {
        message_size(self.topic.as_str(), self.record.as_slice())
    }

    /// Validates a worker's `batch`. The commands store it, and must be proposed in one request.
    pub fn commands(source: ObjectId, batch: &[Self]) -> Result<Vec<ShardCommand>, FeedRefusal> {
        let bytes: usize = batch.iter().map(|letter| letter.size() as usize).sum();
        let fits = batch.len() <= Self::MAX_BATCH && bytes <= Self::MAX_BATCH_BYTES;
        require(fits, "too many dead letters in a request")?;
        let mut key = LoggedForBuf::default();
        key.push_object(source);
        let mut messages = MessageWriter::default();
        let mut rows = Vec::with_capacity(batch.len());
        for letter in batch {
            let fits = u16::try_from(tenant::plain(&letter.topic).len()).is_ok()
                && letter.reason.len() <= Failure::MAX_REASON_BYTES;
            require(fits, "a dead letter's topic or reason is too long")?;
            let message = StoredMessage {
                id: None,
                topic: &letter.topic,
                filters: key.get(),
                addressees: Addressees::default(),
                body: &letter.record,
            };
            check_message(&message, false)?;
            messages.add(&message);
            rows.push(Self::row(letter.size(), &letter.reason));
        }
        let append = ShardCommand::Append {
            view_revision: Revision::default(),
            messages: messages.into_bytes(),
        };
        let mark = Box::new(ObjectCommand::MarkAppended(rows));
        Ok(vec![append, ShardCommand::Object(source, mark)])
    }

    /// The shard sets its time.
    pub fn row(bytes: u32, reason: &str) -> Pending {
        Pending {
            failed_attempts: 1,
            last_failure: Some(Failure::Sink(reason.into())),
            ..Pending::new(Timestamp::default(), bytes, 0, Timestamp::NEVER)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Offset;
    use crate::message_log::{Author, Record, ShardState};
    use crate::retained::QoS;
    use crate::samples::{origin, request};
    use crate::state::command::Batch;

    const SOURCE: ObjectId = ObjectId::new(1);

    fn letter(topic: &str, reason: &str) -> DeadLetter {
        let record = Record {
            qos: QoS::AtLeastOnce,
            retain: false,
            publisher: None,
            expires: None,
            author: Author::default(),
            delay: None,
            properties: &[],
            payload: b"payload",
        };
        DeadLetter {
            topic: topic.to_owned(),
            record: record.to_bytes(),
            reason: reason.to_owned(),
        }
    }

    #[test]
    fn each_message_gets_its_own_row_despite_a_repeated_request() {
        let commands = DeadLetter::commands(SOURCE, &[letter("t", "a"), letter("t", "b")]).unwrap();
        let requests = [1, 1, 2].map(|sequence| request(origin(1, 1), sequence, commands.clone()));
        let batch = Batch {
            time: Timestamp::new(1_000),
            requests: requests.to_vec(),
        };
        let mut state = ShardState::default();
        state.apply(state.last_applied().next(), &batch, b"entry");
        state.validate();
        let mut rows = Vec::new();
        for (offset, row) in state.objects().pending_from(SOURCE, Offset::default()) {
            assert_eq!(row.time, batch.time);
            rows.push(format!("{offset}{}", row.last_failure.as_ref().unwrap()));
        }
        assert_eq!(rows, ["0a", "1b", "4a", "5b"]);
        assert_eq!(state.objects().waiting(SOURCE).messages, 0);
    }

    #[test]
    fn forged_dead_letters_are_refused() {
        let long = "x".repeat(1 << 16);
        let mut empty = letter("t", "");
        empty.record.clear();
        for forged in [
            letter("#", ""),
            letter(&long, ""),
            letter("t", &long),
            empty,
        ] {
            assert!(DeadLetter::commands(SOURCE, &[forged]).is_err());
        }
    }
}

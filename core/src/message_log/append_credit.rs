//! Paces the appends to an overfull shard by the progress of its compaction.
//!
//! A compaction frees nothing until it has copied the backlogs that are older than the garbage,
//! which can take a minute. Appends must not stop for that long. Each replica therefore earns
//! *credit* as it applies the copies, and admits a request that its credit covers. Small requests
//! thus pass first, and a node's queue makes its heaviest publishers wait.

use quorate_model::limits::MAX_ENTRY_BYTES;
use quorate_model::message_log::ShardCommand;

/// Copying a whole log lets it grow by this fraction.
pub(super) const COPIED_BYTES_PER_CREDIT: usize = 8;

/// In bytes of messages, and at most `MAX_ENTRY_BYTES`. It is neither stored nor replicated.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AppendCredit(usize);

impl AppendCredit {
    pub(super) fn record(&mut self, applied: &ShardCommand) {
        if let ShardCommand::Compact(compaction) = applied {
            let earned = compaction.kept.encoded_len() / COPIED_BYTES_PER_CREDIT;
            self.0 = (self.0 + earned).min(MAX_ENTRY_BYTES);
        } else {
            self.0 = self.0.saturating_sub(appended_bytes(applied));
        }
    }

    /// Whether there is enough for the heavy publishers too.
    pub(super) const fn is_ample(self) -> bool {
        self.0 >= MAX_ENTRY_BYTES / 4 * 3
    }

    pub(super) fn covers(self, commands: &[ShardCommand]) -> bool {
        let bytes: usize = commands.iter().map(appended_bytes).sum();
        bytes <= self.0
    }
}

fn appended_bytes(command: &ShardCommand) -> usize {
    match command {
        ShardCommand::Append { messages, .. } => messages.len(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::{Offset, Revision, Timestamp};
    use quorate_model::message_log::{
        Addressees, Compaction, FetchedMessage, LoggedFor, MessageBatchWriter,
    };

    use super::*;

    fn append(bytes: usize) -> ShardCommand {
        ShardCommand::Append {
            view_revision: Revision::default(),
            messages: vec![0; bytes],
        }
    }

    fn copy(bytes: usize) -> ShardCommand {
        let from = Offset::default();
        let mut kept = MessageBatchWriter::default();
        kept.add(&FetchedMessage {
            offset: from,
            view_revision: Revision::default(),
            time: Timestamp::default(),
            topic: "t",
            filters: LoggedFor::default(),
            addressees: Addressees::default(),
            body: &vec![0; bytes],
        });
        let kept = kept.finish(from.next());
        ShardCommand::Compact(Box::new(Compaction { from, kept }))
    }

    #[test]
    fn appends_get_an_eighth_of_what_is_copied() {
        let mut credit = AppendCredit::default();
        credit.record(&append(1_000_000));
        assert!(!credit.covers(&[append(100)]));
        credit.record(&copy(8_000));
        assert!(credit.covers(&[append(1_000)]));
        assert!(!credit.covers(&[append(1_000), append(100)]));
        credit.record(&append(1_000));
        assert!(!credit.covers(&[append(100)]));
    }
}

//! Which sinks read which streams.
//!
//! No message is logged for such a *stream sink*. It counts the stream's messages, and has its own
//! cursor, gaps and pending rows among them. From its cursor on, it holds only what the stream does.

use imbl::OrdSet;
use rkyv::{Archive, Deserialize, Serialize};

use super::rows::ObjectCursor;
use crate::digest::RowHasher;
use crate::ids::ObjectId;
use crate::table::{Schema, Table};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Attachment {
    pub stream: ObjectId,
    /// Fences the commands that were built before the sink's latest rewind.
    pub rewinds: u32,
}

/// Makes a sink hold all that its stream does from `cursor` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Rewind {
    pub attachment: Attachment,
    pub cursor: ObjectCursor,
}

#[derive(Clone, Debug, Default)]
pub(super) struct StreamSinks {
    /// By sink.
    pub(super) rows: Table<Attachments>,
    by_stream: OrdSet<(ObjectId, ObjectId)>,
}

pub(super) struct Attachments;

impl StreamSinks {
    pub(super) fn of(&self, stream: ObjectId) -> impl Iterator<Item = ObjectId> {
        let keys = (stream, ObjectId::default())..=(stream, ObjectId::new(u64::MAX));
        self.by_stream.range(keys).map(|(_, sink)| *sink)
    }

    pub(super) fn set(&mut self, sink: ObjectId, new: Option<Attachment>) {
        if let Some(old) = self.rows.remove(&sink) {
            self.by_stream.remove(&(old.stream, sink));
        }
        if let Some(new) = new {
            self.rows.insert(sink, new);
            self.by_stream.insert((new.stream, sink));
        }
    }
}

impl Schema for Attachments {
    const TAG: u8 = 117;
    type Key = ObjectId;
    type Value = Attachment;

    fn hash(sink: &ObjectId, attachment: &Attachment, hasher: &mut RowHasher) {
        hasher.write_u64(sink.get());
        hasher.write_u64(attachment.stream.get());
        hasher.write_u64(attachment.rewinds.into());
    }

    fn row_bytes(_: &ObjectId, _: &Attachment) -> usize {
        128
    }
}

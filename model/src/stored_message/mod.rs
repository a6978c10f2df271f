//! The messages of the message log, as they appear in its commands and RPCs.

mod batch;
mod encoding;

pub use batch::{Compaction, FetchedMessage, MessageBatch, MessageBatchWriter};
pub use encoding::{MalformedMessages, MessageWriter, StoredMessage, read_messages};

//! The messages of the message log, as they appear in its commands and RPCs.

mod addressees;
mod batch;
mod encoding;
mod logged_for;

pub use addressees::{Addressee, Addressees, AddresseesBuf};
pub use batch::{Compaction, FetchedMessage, MessageBatch, MessageBatchWriter, MessageId};
pub use encoding::{MalformedMessages, MessageWriter, StoredMessage, read_messages};
pub use logged_for::{LoggedFor, LoggedForBuf};

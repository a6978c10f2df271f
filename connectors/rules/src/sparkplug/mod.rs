//! Sparkplug B: topics, payloads, and the aliases that a birth message defines.
//!
//! A data message may identify a metric by a number, and omit its type. Both are declared by the
//! latest birth of the same edge node or device, which the caller has to keep as [`Aliases`].

mod aliases;
mod compression;
mod datatype;
mod payload;
mod schema;
mod sequence;
mod topic;

pub use aliases::Aliases;
pub use compression::Envelope;
pub use payload::decode;
pub(crate) use payload::decode_within;
pub use sequence::{birth_death_seq, seq};
pub use topic::{Kind, Topic};

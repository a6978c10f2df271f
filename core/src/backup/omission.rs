//! What a backup of stopped cores lacks or may lack. The file records it, for whoever restores it.

use std::fmt;

use quorate_model::ids::Timestamp;
use rkyv::{Archive, Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Omission {
    /// No directory had a readable replica.
    Missing(Part),
    /// Only a minority was read, so the others may have committed more.
    Minority {
        part: Part,
        last_write: Option<Timestamp>,
    },
    /// Later entries exist, but cannot be used.
    Cut {
        part: Part,
        last_write: Option<Timestamp>,
    },
    /// The replica had installed a snapshot, and had yet to receive the messages before it.
    OlderMessages(Part),
    /// The position of this source may be past records that an incomplete shard lacks.
    SourceAhead { name: String },
}

/// The data of one Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Part {
    State,
    SessionShard(u8),
    ObjectShard(u8),
}

impl Omission {
    /// Whether data is known to be absent, which makes the backup *partial*.
    pub const fn is_certain(&self) -> bool {
        match self {
            Self::Missing(_) | Self::Cut { .. } | Self::OlderMessages(_) => true,
            Self::Minority { .. } | Self::SourceAhead { .. } => false,
        }
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let writes = |last_write: &Option<Timestamp>| match last_write {
            Some(time) => format!("writes after {}", time.rfc3339()),
            None => String::from("all writes"),
        };
        match self {
            Self::Missing(part) => write!(formatter, "{part} is missing"),
            Self::Minority { part, last_write } => {
                let writes = writes(last_write);
                write!(formatter, "{part} may lack {writes}: no majority was read")
            }
            Self::Cut { part, last_write } => {
                let writes = writes(last_write);
                write!(formatter, "{part} lacks {writes}: no intact copy has them")
            }
            Self::OlderMessages(part) => write!(formatter, "{part} lacks its oldest messages"),
            Self::SourceAhead { name } => write!(
                formatter,
                "source {name} will not fetch again the messages that the shards lack"
            ),
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::State => formatter.write_str("the cluster state"),
            Self::SessionShard(number) => write!(formatter, "shard {number} (sessions' messages)"),
            Self::ObjectShard(number) => write!(formatter, "shard {number} (streams and queues)"),
        }
    }
}

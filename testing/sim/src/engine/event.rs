//! The events of a run, and the observations that all scenarios have in common.

use std::fmt;

use quorate_checkers::history::Micros;

/// The machine number of events that come from the driver or from a client.
pub const NO_MACHINE: u64 = 0;

#[derive(Debug, Clone, Hash)]
pub struct Event<O> {
    pub at: Micros,
    pub machine: u64,
    pub observation: O,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum HostEvent {
    FaultStarted {
        description: String,
    },
    /// The driver killed the process.
    Crashed,
    /// The machine lost power; `survived` of its `unsynced` write batches reached the disk.
    PowerLost {
        survived: usize,
        unsynced: usize,
    },
    Paused,
    Resumed,
    /// The node passed a protocol step at which a crash can be injected.
    FaultPointReached {
        point: String,
    },
    /// A line for the timeline.
    Log {
        text: String,
    },
}

impl fmt::Display for HostEvent {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FaultStarted { description: text } | Self::Log { text } => {
                formatter.write_str(text)
            }
            Self::Crashed => formatter.write_str("is killed"),
            Self::PowerLost { survived, unsynced } => write!(
                formatter,
                "loses power and keeps {survived} of {unsynced} unsynced batches"
            ),
            Self::Paused => formatter.write_str("is paused"),
            Self::Resumed => formatter.write_str("resumes"),
            Self::FaultPointReached { point } => write!(formatter, "reaches {point}"),
        }
    }
}

//! What clients did and saw, what failed meanwhile, and what nodes said of themselves: an entry
//! each, in the order of one clock.

use std::io::{self, BufRead};

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Microseconds since the run began, by one monotonic clock.
pub type Micros = u64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub at: Micros,
    pub event: Event,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// What the clocks showed at the beginning, for those who read the logs of nodes.
    Began {
        unix_ms: u64,
    },
    Invoke {
        operation: u64,
        action: Action,
    },
    /// It has happened.
    Ok {
        operation: u64,
        answer: Response,
    },
    /// It has not happened, and will not.
    Fail {
        operation: u64,
        why: String,
    },
    /// It may have happened, or may yet.
    Info {
        operation: u64,
        why: String,
    },
    /// The client has sent a message again that was not acknowledged, on another connection.
    Again {
        operation: u64,
        connection: u32,
    },
    Received(Receipt),
    /// A connection has ended, and not by its client.
    Ended {
        connection: u32,
        why: String,
    },
    /// The process of a node runs.
    Up {
        node: String,
        pid: u32,
    },
    Down {
        node: String,
    },
    /// A process has ended, and nobody made it.
    Crashed {
        node: String,
        how: String,
    },
    Fault {
        fault: u32,
        stage: Stage,
    },
    /// The replicated state that a node had at a revision.
    View {
        node: String,
        revision: u64,
        digest: String,
    },
    /// Who led, as the nodes said.
    Leader {
        node: Option<String>,
        term: u64,
    },
    Phase(Phase),
    /// An operator has said what is to be done with the cluster, while nothing else failed.
    Command {
        what: String,
        refusal: Option<String>,
    },
    /// All that a node knows of routes and clients, when all was quiet.
    Census(Census),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Connect {
        connection: u32,
        client: String,
        node: String,
        /// The session is to outlive the connection.
        is_lasting: bool,
        will: Option<Message>,
    },
    Subscribe {
        connection: u32,
        filter: String,
        qos: u8,
    },
    Unsubscribe {
        connection: u32,
        filter: String,
    },
    Publish {
        connection: u32,
        message: Message,
    },
    /// What is retained there, for one who subscribes.
    Read {
        connection: u32,
        topic: String,
    },
    /// With a goodbye.
    Part {
        connection: u32,
    },
    /// Without one.
    Break {
        connection: u32,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    Done,
    Entered { session_present: bool },
    Retained { message: String },
}

/// No two of them have the same id, whatever restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    pub id: String,
    pub topic: String,
    pub qos: u8,
    pub retain: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    pub connection: u32,
    /// What the payload says it is. One that was damaged is no message that anybody sent.
    pub id: String,
    pub topic: String,
    pub qos: u8,
    pub retain: bool,
    pub duplicate: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    Begins {
        what: String,
        /// Those that it strikes. The others are to go on as if nothing had happened.
        nodes: Vec<String>,
        harm: FaultEffect,
    },
    /// It was seen to do what it is meant to do.
    Bites {
        evidence: String,
    },
    Ends,
}

/// What a fault may excuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultEffect {
    /// The process is gone, and what it had in its memory.
    Death,
    /// The node does not hear of others, or they of it.
    Silence,
    /// All goes on, if more slowly.
    Delay,
    /// Nothing may come of it.
    None,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The cluster is whole, and clients begin.
    Load,
    /// No fault is left.
    Healed,
    /// All nodes serve, know the same, and clients are connected.
    Settled,
    /// Each client publishes once more to all its topics.
    LastWords,
    /// Nothing more is to come.
    Over,
    /// The run was given up before its end. What comes after that says nothing.
    Stopped,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Census {
    pub node: String,
    /// Filters, and the nodes that want them.
    pub routes: Vec<(String, Vec<String>)>,
    /// Client ids, and the nodes that have them.
    pub clients: Vec<(String, String)>,
}

#[derive(Debug, Error)]
pub enum HistoryError {
    #[error("the history can't be read: {0}")]
    Io(#[from] io::Error),
    #[error("line {line} of the history is no entry: {error}")]
    Entry {
        line: usize,
        error: serde_json::Error,
    },
    #[error("line {line} of the history is from another time than the lines around it")]
    Time { line: usize },
}

/// A year. No run is that long.
const LONGEST: Micros = 365 * 24 * 3_600 * 1_000_000;

/// A last line that was cut off by a crash is passed over.
pub fn read(mut lines: impl BufRead) -> Result<Vec<Entry>, HistoryError> {
    let mut entries = Vec::new();
    let mut line = Vec::new();
    while lines.read_until(b'\n', &mut line)? > 0 {
        let last = entries.last().map_or(0, |entry: &Entry| entry.at);
        match serde_json::from_slice::<Entry>(&line) {
            Ok(entry) if entry.at < last || entry.at > LONGEST => {
                let line = entries.len() + 1;
                return Err(HistoryError::Time { line });
            }
            Ok(entry) => entries.push(entry),
            Err(_) if line.last() != Some(&b'\n') => break,
            Err(error) => {
                let line = entries.len() + 1;
                return Err(HistoryError::Entry { line, error });
            }
        }
        line.clear();
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_lines_and_half_a_line_at_the_end_is_no_error() {
        let entry = Entry {
            at: 7,
            event: Event::Down {
                node: "core1".to_owned(),
            },
        };
        let line = serde_json::to_string(&entry).unwrap();
        assert_eq!(line, r#"{"at":7,"event":{"down":{"node":"core1"}}}"#);
        let whole = format!("{line}\n{line}\n");
        assert_eq!(read(whole.as_bytes()).unwrap(), [entry.clone(), entry]);
        let cut = format!("{line}\n{}", &line[..20]);
        assert_eq!(read(cut.as_bytes()).unwrap().len(), 1);
        let broken = format!("{}\n{line}\n", &line[..20]);
        let refused = read(broken.as_bytes()).unwrap_err().to_string();
        assert!(refused.starts_with("line 1 of the history"), "{refused}");
        let earlier = whole + &line.replace('7', "6") + "\n";
        let refused = read(earlier.as_bytes()).unwrap_err().to_string();
        assert!(refused.starts_with("line 3 of the history"), "{refused}");
    }
}

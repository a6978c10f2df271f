//! What can be observed of a mesh run, as one stream. Nothing in it depends on random
//! bytes: digests, which do, are not hashed.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};

use quorate_model::cluster::member::Member;
use quorate_model::retained::QoS;

#[derive(Debug, Clone, Hash)]
pub struct Event {
    /// Microseconds.
    pub at: u64,
    /// 0 for what concerns no single machine.
    pub machine: u64,
    pub what: Observation,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Observation {
    /// A process begins.
    Started { life: u64 },
    /// The process was ended from outside.
    Crashed,
    /// How many of the unsynced batches the machine kept.
    PowerLost { kept: usize, written: usize },
    /// How far the run is.
    Told { what: String },
    /// A fault sets in.
    Fails { what: String },
    /// A core applied an entry, or took over a snapshot.
    Applied(Step),
    /// A replicant holds the view of that revision.
    Follows {
        revision: u64,
        digest: ViewDigest,
        /// How often it had something else than its core, and knew it.
        misfits: u64,
    },
    /// The lives that a core has routes of: machines, and their incarnations.
    Routes { lives: BTreeSet<(u64, u64)> },
    /// A client, by its number, did something or was told something.
    Client { client: u32, deed: Deed },
}

/// The replicated state of a core after one entry.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Step {
    pub revision: u64,
    pub digest: ViewDigest,
    /// Those that it has changed.
    pub lives: Vec<Life>,
    pub cursors: Vec<Cursor>,
}

/// How far a session is in a shard of the message log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Cursor {
    pub session: u64,
    pub shard: u8,
    pub next: u64,
}

/// States hold random keys, so that it says nothing about another run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ViewDigest(pub u128);

impl Hash for ViewDigest {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// A life of a node, as the cluster knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Life {
    pub machine: u64,
    pub incarnation: u64,
    pub is_up: bool,
}

impl Life {
    pub fn of(member: &Member) -> Self {
        Self {
            machine: machine_of(member),
            incarnation: member.incarnation.get(),
            is_up: member.is_up(),
        }
    }
}

/// The machines are numbered in their names.
fn machine_of(member: &Member) -> u64 {
    let name = member.name.as_str();
    let number = name.trim_start_matches("node").split('@').next();
    let number = number.and_then(|number| number.parse().ok());
    number.unwrap_or_else(|| panic!("{name} is no simulated node"))
}

/// Connections, sessions and messages have numbers that are used once in a run.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Deed {
    /// A CONNECT is on its way.
    Knocks { visit: u32, machine: u64 },
    /// The CONNACK has come.
    Enters {
        visit: u32,
        session: u32,
        /// How long the session outlives its connection, and its node.
        expiry_s: u32,
    },
    /// The connection is over.
    Leaves { visit: u32, why: Leaving },
    /// The SUBACK has come.
    Subscribed {
        session: u32,
        filter: String,
        qos: QoS,
    },
    /// An UNSUBSCRIBE is on its way.
    Unsubscribes { session: u32, filter: String },
    /// A PUBLISH is on its way, or a will was left with the CONNECT.
    Publishes(Publication),
    /// A message that was not acknowledged is sent again.
    Repeats { message: u32 },
    /// The PUBACK or PUBREC of a message has come.
    Acknowledged { message: u32, is_taken: bool },
    /// Something was granted, or a message out of the log came, on a connection that the client has
    /// left for another one.
    ServedLate { visit: u32, what: &'static str },
    /// Of QoS 2, a message that comes again before its PUBREL is not received again.
    Received(Receipt),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Leaving {
    /// The client said goodbye.
    Parted,
    /// The client closed the connection without a word.
    Broken,
    /// The broker ended it, with that reason or none.
    Ended(Option<u8>),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Publication {
    pub message: u32,
    pub visit: u32,
    pub topic: String,
    pub qos: QoS,
    pub is_retained: bool,
    pub is_will: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Receipt {
    pub visit: u32,
    pub session: u32,
    pub message: u32,
    pub qos: QoS,
    /// It was kept for whoever subscribes.
    pub is_retained: bool,
    pub is_duplicate: bool,
}

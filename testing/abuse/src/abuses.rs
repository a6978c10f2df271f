//! The abuses. Each is a cast of *actors*: clients that repeat one script.

use self::Node::{First, Second};
use crate::client::Session::{self, Clean, Persistent, PersistentV3};

/// The members of `many-groups`, and the groups of each.
pub(crate) const GROUP_MEMBERS: usize = 45;
pub(crate) const GROUPS_PER_MEMBER: usize = 100;

/// More connections than a node with a low limit on open files can hold.
pub const SILENT_CONNECTIONS: usize = 2_000;

#[derive(Debug)]
pub struct Abuse {
    pub name: &'static str,
    pub help: &'static str,
    /// How many actors there are of each kind.
    cast: &'static [(usize, Node, Session, Script)],
}

/// The endpoint that an actor connects to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Node {
    First,
    Second,
}

/// What an actor does on each of its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Script {
    /// Subscribes to 8,192 wildcard filters that all match one topic, and publishes to it.
    Overlap { levels: usize },
    /// Subscribes to `count` filters that share no levels, and stays connected.
    DeepFilters { count: usize, levels: usize },
    /// Subscribes likewise, and then moves the session back and forth between the nodes.
    MoveSession { count: usize, levels: usize },
    /// Is the only member of `GROUPS_PER_MEMBER` groups, and notes what it receives.
    GroupMember,
    /// Publishes to each of those groups in turn.
    GroupPublisher,
    /// Receives the feed through a shared subscription, and acknowledges nothing.
    NeverAcknowledge,
    /// Subscribes to the feed, and stops reading from its socket.
    NeverRead,
    /// Receives and acknowledges the feed.
    Read,
    /// Publishes the feed: `burst` messages of `bytes` each, at most 20 times a second.
    Feed { bytes: usize, burst: usize },
    /// Retains messages of `bytes` each on new topics, `burst` at a time.
    FillRetained { bytes: usize, burst: usize },
    /// Pipelines thousands of requests that each change the cluster state.
    FloodProposals,
    /// Retains messages on topics with control characters.
    ControlCharacters,
    /// Publishes to the feed at QoS 2 with every packet ID, and releases nothing.
    NeverRelease,
    /// Publishes thousands of QoS 2 messages, and releases them one by one after reconnecting.
    ReleaseSlowly,
    /// Subscribes, and resets the connection at once.
    Storm,
    /// Keeps `SILENT_CONNECTIONS` connections open, and sends nothing on them.
    StaySilent,
    /// Retains one message of `bytes` on the feed.
    RetainOnce { bytes: usize },
    /// Subscribes to the feed once that message is retained, and stops reading from its socket.
    StallOnRetained,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Actor {
    /// Unique within the abuse. Actors are numbered from 0 in the order of the cast.
    pub(crate) number: usize,
    pub(crate) node: Node,
    pub(crate) session: Session,
    pub(crate) script: Script,
}

impl Abuse {
    pub fn find(name: &str) -> Option<&'static Self> {
        ABUSES.iter().find(|abuse| abuse.name == name)
    }

    pub(crate) fn actors(&self) -> Vec<Actor> {
        let mut actors = Vec::new();
        for &(count, node, session, script) in self.cast {
            let numbers = actors.len()..actors.len() + count;
            actors.extend(numbers.map(|number| Actor {
                number,
                node,
                session,
                script,
            }));
        }
        actors
    }
}

/// The overlapping filters come in two depths, so that a limit on levels alone is no defence.
#[rustfmt::skip]
pub const ABUSES: &[Abuse] = &[
    Abuse {
        name: "overlapping-filters",
        help: "publish to 8,192 overlapping, deep wildcard filters of a clean session",
        cast: &[
            (1, First, Clean, Script::Overlap { levels: 128 }),
            (1, First, Clean, Script::Overlap { levels: 16 }),
        ],
    },
    Abuse {
        name: "overlapping-filters-persistent",
        help: "publish to 8,192 overlapping, deep wildcard filters of a persistent session",
        cast: &[
            (1, First, Persistent, Script::Overlap { levels: 128 }),
            (1, First, Persistent, Script::Overlap { levels: 16 }),
        ],
    },
    Abuse {
        name: "many-groups",
        help: "use 4,500 shared groups with persistent members, which must get their messages",
        cast: &[
            (GROUP_MEMBERS, First, Persistent, Script::GroupMember),
            (1, Second, Clean, Script::GroupPublisher),
        ],
    },
    Abuse {
        name: "deep-filters",
        help: "subscribe to 8 MB of filters with 128 levels",
        cast: &[(1, First, Persistent, Script::DeepFilters { count: 30_000, levels: 128 })],
    },
    Abuse {
        name: "moving-session",
        help: "move a session with up to 99,000 deep filters between two nodes",
        cast: &[(1, First, Persistent, Script::MoveSession { count: 99_000, levels: 64 })],
    },
    Abuse {
        name: "unacknowledged-groups",
        help: "send large messages to 15 group members that never acknowledge",
        cast: &[
            (15, First, Clean, Script::NeverAcknowledge),
            (1, First, Clean, Script::Feed { bytes: 900_000, burst: 8 }),
        ],
    },
    Abuse {
        name: "retained-store",
        help: "fill the retained store with small and with large messages",
        cast: &[
            (1, First, Clean, Script::FillRetained { bytes: 16, burst: 500 }),
            (1, First, Clean, Script::FillRetained { bytes: 250_000, burst: 4 }),
        ],
    },
    Abuse {
        name: "proposal-flood",
        help: "flood a node with subscribes, unsubscribes and retained messages",
        cast: &[
            (2, First, Clean, Script::FloodProposals),
            (2, First, Persistent, Script::FloodProposals),
        ],
    },
    Abuse {
        name: "control-characters",
        help: "retain messages on topics with control characters, which must be refused",
        cast: &[(1, First, Clean, Script::ControlCharacters)],
    },
    Abuse {
        name: "unreleased-qos-2",
        help: "leave 65,535 QoS 2 messages unreleased on each of two connections",
        cast: &[
            (1, Second, Clean, Script::Read),
            (2, First, PersistentV3, Script::NeverRelease),
        ],
    },
    Abuse {
        name: "slow-qos-2-release",
        help: "resume a session and release thousands of QoS 2 messages one by one",
        cast: &[
            (1, Second, Persistent, Script::Read),
            (1, First, PersistentV3, Script::ReleaseSlowly),
        ],
    },
    Abuse {
        name: "slow-readers",
        help: "publish to 20 subscribers that do not read",
        cast: &[
            (10, First, Clean, Script::NeverRead),
            (10, First, Persistent, Script::NeverRead),
            (1, First, Clean, Script::Feed { bytes: 16_000, burst: 8 }),
        ],
    },
    Abuse {
        name: "connect-storm",
        help: "connect, subscribe and drop 100 connections as fast as possible",
        cast: &[
            (50, First, Clean, Script::Storm),
            (50, First, Persistent, Script::Storm),
        ],
    },
    Abuse {
        name: "silent-connections",
        help: "hold 2,000 connections that never log in, to use up the node's file descriptors",
        cast: &[(1, First, Clean, Script::StaySilent)],
    },
    Abuse {
        name: "stalled-retained",
        help: "subscribe 400 clients that do not read to a retained message of 900 KB",
        cast: &[
            (1, Second, Clean, Script::RetainOnce { bytes: 900_000 }),
            (200, First, Clean, Script::StallOnRetained),
            (200, First, Persistent, Script::StallOnRetained),
        ],
    },
];

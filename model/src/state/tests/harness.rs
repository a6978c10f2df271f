//! Test fixture for the cluster state machine: a formed cluster, and builders for common commands.
//!
//! A node's *incarnation* increases whenever it restarts; the *founders*, which formed the cluster,
//! start at 1. A *revision* is the index of a Raft entry, and a *route* records that a node has
//! subscribers for a topic filter.

use crate::cluster::ClusterName;
use crate::cluster::candidate::{Candidate, JoinCredential};
use crate::ids::{ClusterId, Epoch, Incarnation, NodeId, Origin, Revision, Sequence, Timestamp};
use crate::protocol::wire;
use crate::retained::{Message, QoS, RetainedQuota};
use crate::samples::member;
use crate::session::client_id::ClientId;
use crate::state::ClusterState;
use crate::state::command::{Batch, Command, Request};
use crate::state::reply::{Applied, Reply, RequestOutcome};
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// A cluster state with the cores (Raft members) 1 and 2, to which tests apply requests directly,
/// without Raft.
pub(super) struct TestCluster {
    pub(super) state: ClusterState,
    /// The timestamp of the next entry, in milliseconds.
    pub(super) time: u64,
    /// The sequence number of the last request.
    pub(super) sequence: u64,
}

impl TestCluster {
    pub(super) fn formed() -> Self {
        let mut cluster = Self {
            // The argument is a hash seed, which does not affect results.
            state: ClusterState::new(7),
            time: 1_000,
            sequence: 0,
        };
        cluster.init_route_index();
        let form = Command::Form {
            id: ClusterId::new(99),
            name: ClusterName::new("test").unwrap(),
            founders: vec![member(1, "core1@h"), member(2, "core2@h")],
        };
        assert_eq!(cluster.execute(1, 1, form), Reply::Done);
        cluster
    }

    /// Matches an arbitrary topic to force the lazily built route index into existence, so that
    /// every later change updates the index incrementally.
    fn init_route_index(&self) {
        let topic = TopicName::new("t").unwrap();
        self.state.view().for_each_target(&topic, |_| {});
    }

    /// Applies `requests` as one Raft entry and checks the state's invariants.
    pub(super) fn apply(&mut self, requests: Vec<Request>) -> Applied {
        let time = Timestamp::new(self.time);
        let batch = Batch { time, requests };
        let entry = wire::encode_batch(&batch);
        let revision = self.state.revision().next();
        let applied = self.state.apply(revision, &batch, &entry);
        self.state.validate();
        applied
    }

    /// Builds a request with the next sequence number, without applying it.
    pub(super) fn request(
        &mut self,
        node: u64,
        incarnation: u64,
        commands: Vec<Command>,
    ) -> Request {
        self.sequence += 1;
        Request {
            origin: origin(node, incarnation),
            sequence: Sequence::new(self.sequence),
            commands,
        }
    }

    /// Applies `commands` as one request from the given incarnation of `node`.
    pub(super) fn submit(
        &mut self,
        node: u64,
        incarnation: u64,
        commands: Vec<Command>,
    ) -> RequestOutcome {
        let request = self.request(node, incarnation, commands);
        self.apply(vec![request]).outcomes.remove(0)
    }

    /// Applies a single command from the given incarnation of `node` and returns its reply.
    pub(super) fn execute(&mut self, node: u64, incarnation: u64, command: Command) -> Reply {
        let mut replies = self
            .submit(node, incarnation, vec![command])
            .unwrap()
            .replies;
        assert_eq!(replies.len(), 1);
        replies.remove(0)
    }

    /// Restores a copy of the state from its snapshot, under a different hash seed, and asserts
    /// that both have the same digest (a hash of their contents).
    pub(super) fn snapshot_round_trip(&self) -> ClusterState {
        let mut snapshot = self.state.snapshot();
        let chunks: Vec<_> = std::iter::from_fn(|| snapshot.next_chunk()).collect();
        let restored = ClusterState::restore(3, &chunks).unwrap();
        restored.validate();
        assert_eq!(restored.digest(), self.state.digest());
        restored
    }

    /// The membership events as text, without the initial `Formed` event.
    pub(super) fn event_log(&self) -> Vec<String> {
        let events = self.state.events().skip(1);
        let lines = events.map(|(_, event)| match &event.requested_by {
            Some(requester) => format!("{}: {}", requester.name(), event.kind),
            None => event.kind.to_string(),
        });
        lines.collect()
    }

    /// The ID of the node that owns the client ID `name`, and its epoch: the revision of its claim.
    pub(super) fn owner_of(&self, name: &str) -> Option<(u64, u64)> {
        self.state
            .owner(&client(name))
            .map(|owner| (owner.node.get(), owner.epoch.revision().get()))
    }
}

pub(super) fn origin(node: u64, incarnation: u64) -> Origin {
    Origin {
        node: NodeId::new(node),
        incarnation: Incarnation::new(incarnation),
    }
}

pub(super) fn client(id: &str) -> ClientId {
    ClientId::new(id).unwrap()
}

pub(super) fn filter(text: &str) -> TopicFilter {
    TopicFilter::new(text).unwrap()
}

pub(super) fn add_route(text: &str) -> Command {
    Command::AddRoute {
        filter: filter(text),
    }
}

/// Takes ownership of the client ID `name`, provided that the current owner's epoch (the Raft index
/// of its own claim) is `expected_epoch`.
pub(super) fn claim(name: &str, expected_epoch: Option<u64>) -> Command {
    Command::Claim {
        client: client(name),
        expected_epoch: expected_epoch.map(|revision| Epoch::new(Revision::new(revision))),
    }
}

/// Registers a new incarnation of the node that sends the command.
pub(super) fn member_up(incarnation: u64) -> Command {
    Command::MemberUp {
        incarnation: Incarnation::new(incarnation),
        addresses: vec!["[::1]:4370".into()],
        version: "0.2.0".into(),
    }
}

pub(super) fn member_down(node: u64, incarnation: u64) -> Command {
    Command::MemberDown {
        node: NodeId::new(node),
        incarnation: Incarnation::new(incarnation),
    }
}

pub(super) fn retain(topic: &str, bytes: usize) -> Command {
    Command::Retain {
        topic: TopicName::new(topic).unwrap(),
        message: Message {
            qos: QoS::AtLeastOnce,
            payload: vec![b'x'; bytes],
            properties: Vec::new(),
            expires: None,
        },
        quota: RetainedQuota::UNLIMITED,
    }
}

/// Joins with the cookie, the cluster's shared secret, which the state machine does not verify.
pub(super) fn join(candidate: Candidate) -> Command {
    Command::AddMember {
        candidate,
        credential: JoinCredential::Cookie,
    }
}

//! Applies generated routes and other commands directly to a `ClusterState`, without Raft.

use quorate_model::cluster::lease::Lease;
use quorate_model::cluster::member::{Liveness, Member, Roles};
use quorate_model::cluster::node_name::{NodeName, NodeNameError};
use quorate_model::cluster::{ClusterName, ClusterNameError};
use quorate_model::ids::{ClusterId, Incarnation, NodeId, Origin, Sequence, Timestamp};
use quorate_model::protocol::wire;
use quorate_model::state::ClusterState;
use quorate_model::state::command::{Batch, Command, Request};
use quorate_model::topic::filter::TopicFilter;

const NODE: NodeId = NodeId::new(1);
const INCARNATION: Incarnation = Incarnation::new(1);

/// The state of a single-node cluster, with helpers that apply commands as that node.
#[derive(Debug)]
pub struct StateFixture {
    state: ClusterState,
    /// Sequence number of the last request built.
    sequence: u64,
    /// Index of the next route to generate with `route_command`.
    next_route: usize,
}

/// Returns the command that creates a cluster of the given nodes, each in its first incarnation.
pub fn form_command(nodes: &[u64]) -> Result<Command, InvalidNameError> {
    let founders = nodes.iter().map(|id| founding_member(*id));
    Ok(Command::Form {
        id: ClusterId::new(1),
        name: ClusterName::new("bench")?,
        founders: founders.collect::<Result<_, _>>()?,
    })
}

#[derive(Debug, thiserror::Error)]
pub enum InvalidNameError {
    #[error(transparent)]
    Cluster(#[from] ClusterNameError),
    #[error(transparent)]
    Node(#[from] NodeNameError),
}

fn founding_member(id: u64) -> Result<Member, NodeNameError> {
    Ok(Member {
        id: NodeId::new(id),
        name: NodeName::new(format!("core{id}@localhost"))?,
        roles: Roles::Both,
        key: [0; 32],
        addresses: Vec::new(),
        max_version: 1,
        memory_limit: None,
        version: "0.1.0".to_owned(),
        incarnation: INCARNATION,
        liveness: Liveness::Up,
        lease: Lease::default(),
        retiring: false,
    })
}

/// Returns an `AddRoute` command whose filter is unique to `index`. One in four has a wildcard.
pub fn route_command(index: usize) -> Option<Command> {
    let plant = index % 97;
    let line = index / 97;
    let pattern = match index % 4 {
        0 => format!("plant/{plant}/+/{line}"),
        _ => format!("plant/{plant}/line/{line}/{index}"),
    };
    let filter = TopicFilter::new(pattern).ok()?;
    Some(Command::AddRoute { filter })
}

/// Builds a batch with one request from the first node.
pub fn single_request_batch(sequence: u64, commands: Vec<Command>) -> Batch {
    Batch {
        time: Timestamp::new(1_790_000_000_000 + sequence),
        requests: vec![Request {
            origin: Origin {
                node: NODE,
                incarnation: INCARNATION,
            },
            sequence: Sequence::new(sequence),
            commands,
        }],
    }
}

impl StateFixture {
    pub fn with_single_node() -> Self {
        let mut fixture = Self {
            state: ClusterState::new(1),
            sequence: 0,
            next_route: 0,
        };
        let form = fixture.build_batch(form_command(&[1]).into_iter().collect());
        fixture.apply(form);
        fixture
    }

    pub fn state(&self) -> &ClusterState {
        &self.state
    }

    pub fn apply_routes(&mut self, count: usize) {
        let batch = self.next_batch(count);
        self.apply(batch);
    }

    /// Builds a batch of the next `count` routes and its encoded Raft entry, without applying it.
    pub fn next_batch(&mut self, count: usize) -> (Batch, Vec<u8>) {
        let commands = (self.next_route..self.next_route + count)
            .filter_map(route_command)
            .collect();
        self.next_route += count;
        self.build_batch(commands)
    }

    pub fn apply(&mut self, (batch, entry): (Batch, Vec<u8>)) {
        let revision = self.state.revision().next();
        let applied = self.state.apply(revision, &batch, &entry);
        assert!(applied.outcomes.iter().all(Result::is_ok));
    }

    /// Applies `commands` as one Raft entry.
    pub fn apply_commands(&mut self, commands: Vec<Command>) {
        let (_, entry) = self.build_batch(commands);
        // Apply a decoded copy, as a follower would.
        if let Ok(batch) = wire::decode_batch(&entry) {
            self.apply((batch, entry));
        }
    }

    fn build_batch(&mut self, commands: Vec<Command>) -> (Batch, Vec<u8>) {
        self.sequence += 1;
        let batch = single_request_batch(self.sequence, commands);
        let entry = wire::encode_batch(&batch);
        (batch, entry)
    }
}

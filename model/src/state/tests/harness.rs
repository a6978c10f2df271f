//! Test fixture for the cluster state machine.

use super::*;

/// A cluster state to which tests apply requests directly, without Raft.
pub(super) struct TestCluster {
    pub(super) state: ClusterState,
    /// The timestamp of the next entry, in milliseconds.
    pub(super) time: u64,
    /// The sequence number of the last request.
    sequence: u64,
}

impl TestCluster {
    pub(super) fn unformed() -> Self {
        let state = ClusterState::new(7);
        Self {
            state,
            time: 1_000,
            sequence: 0,
        }
    }

    /// A cluster of the nodes 1 and 2, both with `roles`.
    pub(super) fn formed_by(roles: Roles) -> Self {
        let mut cluster = Self::unformed();
        cluster.accepts(form([1, 2].map(|id| member(candidate(id, roles))).into()));
        cluster
    }

    pub(super) fn formed() -> Self {
        Self::formed_by(Roles::Core)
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
        request(origin(node, incarnation), self.sequence, commands)
    }

    pub(super) fn submit(
        &mut self,
        node: u64,
        incarnation: u64,
        commands: Vec<Command>,
    ) -> RequestOutcome {
        let request = self.request(node, incarnation, commands);
        self.apply(vec![request]).outcomes.remove(0)
    }

    /// Applies a command from the first incarnation of `node`, and returns all that it produced.
    pub(super) fn effects(&mut self, node: u64, command: Command) -> Applied {
        let request = self.request(node, 1, vec![command]);
        self.apply(vec![request])
    }

    /// Applies a command from the given incarnation of `node`.
    pub(super) fn execute(&mut self, node: u64, incarnation: u64, command: Command) -> Reply {
        let outcome = self.submit(node, incarnation, vec![command]);
        let mut replies = outcome.unwrap().replies;
        assert_eq!(replies.len(), 1);
        replies.remove(0)
    }

    /// Applies a command from the first incarnation of node 1, as do `accepts` and `rejects`.
    pub(super) fn run(&mut self, command: Command) -> Reply {
        self.execute(1, 1, command)
    }

    #[track_caller]
    pub(super) fn accepts(&mut self, command: Command) {
        assert_eq!(self.run(command), Reply::Done);
    }

    #[track_caller]
    pub(super) fn rejects(&mut self, command: Command, rejection: &Rejection) {
        assert_eq!(self.run(command).into_result().as_ref(), Err(rejection));
    }

    /// Claims the session of client `name` for `node`, which must succeed.
    #[track_caller]
    pub(super) fn grant(&mut self, node: u64, name: &str, request: SessionRequest) -> SessionGrant {
        match self.execute(node, 1, claim_session(name, request)) {
            Reply::SessionClaimed(grant) | Reply::SessionResumed(grant, ..) => grant,
            other => panic!("{other:?}"),
        }
    }

    /// Registers `incarnation` of `node`.
    pub(super) fn start(&mut self, node: u64, incarnation: u64) -> Reply {
        self.execute(node, incarnation, member_up(incarnation))
    }

    /// Restores a copy of the state from its snapshot, under a different hash seed, and asserts
    /// that both have the same digest.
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

    pub(super) fn member(&self, id: u64) -> &Member {
        self.state.view().member(NodeId::new(id)).unwrap()
    }

    pub(super) fn owner_of(&self, name: &str) -> Option<(u64, Epoch)> {
        let owner = self.state.owner(&client(name))?;
        Some((owner.node.get(), owner.epoch))
    }

    pub(super) fn epoch_of(&self, name: &str) -> Option<Epoch> {
        self.owner_of(name).map(|(_, epoch)| epoch)
    }

    /// The route targets that match the topic `name`, as sorted `Debug` strings.
    pub(super) fn targets(&self, name: &str) -> Vec<String> {
        let view = self.state.view();
        let mut targets = Vec::new();
        view.for_each_target(&topic(name), |target| {
            targets.push(match target {
                Target::Log(_) => String::from("Log"),
                _ => format!("{target:?}"),
            });
        });
        targets.sort();
        targets
    }
}

/// The `targets` entry for a node that reads the topic from the message log.
pub(super) fn reader(node: u64) -> String {
    format!("{:?}", Target::LogReader(NodeId::new(node)))
}

pub(super) fn too_large(kind: CommandLimit, limit: usize) -> Rejection {
    let limit = limit as u64;
    Rejection::TooLarge { kind, limit }
}

pub(super) fn member_up(incarnation: u64) -> Command {
    Command::MemberUp {
        incarnation: Incarnation::new(incarnation),
        addresses: vec!["[::1]:4370".into()],
        max_version: 1,
        memory_limit: None,
        version: "0.2.0".into(),
    }
}

pub(super) fn member_down(node: u64, incarnation: u64) -> Command {
    Command::MemberDown {
        node: NodeId::new(node),
        incarnation: Incarnation::new(incarnation),
    }
}

/// The reply to a claim that must wait for the first incarnation of `node`.
pub(super) fn waits_for(node: u64) -> Reply {
    let holder = origin(node, 1);
    Reply::HandoverPending { holder }
}

pub(super) fn release(name: &str, epoch: Epoch) -> Command {
    let client = client(name);
    Command::Release { client, epoch }
}

/// A session request by a node that still holds the session in memory.
pub(super) fn local_session(expected: Option<Epoch>) -> SessionRequest {
    SessionRequest {
        has_local_state: true,
        ..session(expected, 60)
    }
}

/// A checkpoint with `cursors` and one arbitrary packet ID that awaits its PUBREL.
pub(super) fn commit_cursors(name: &str, epoch: Epoch, cursors: Vec<Cursor>) -> Command {
    Command::CommitCursors {
        client: client(name),
        epoch,
        checkpoint: SessionCheckpoint {
            follows: None,
            cursors,
            replay: None,
            streams: Vec::new(),
        },
    }
}

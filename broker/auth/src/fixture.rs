//! Builds policies for tests.

use quorate_model::access::command::{AccessCommand, Edit};
use quorate_model::access::{PasswordHash, Policy, UserName};
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::lease::Lease;
use quorate_model::cluster::member::{Liveness, Member, Roles};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, Incarnation, NodeId, Origin, Sequence, Timestamp};
use quorate_model::protocol::wire;
use quorate_model::state::ClusterState;
use quorate_model::state::command::{Batch, Command, Request};

pub(crate) const CLUSTER: ClusterId = ClusterId::new(1);

/// The policy of a new cluster to which `users` were added.
pub(crate) fn policy_with(users: &[(&str, PasswordHash)]) -> Policy {
    let node = NodeId::new(1);
    let incarnation = Incarnation::new(1);
    let form = Command::Form {
        id: CLUSTER,
        name: ClusterName::new("test").unwrap(),
        founders: vec![Member {
            id: node,
            name: NodeName::new("node@127.0.0.1").unwrap(),
            roles: Roles::Both,
            key: [1; 32],
            addresses: vec!["127.0.0.1:4370".to_owned()],
            max_version: 1,
            memory_limit: None,
            version: "0.1.0".to_owned(),
            incarnation,
            liveness: Liveness::Up,
            lease: Lease::default(),
            retiring: false,
        }],
    };
    let additions = users.iter().map(|(name, password)| {
        Command::Access(Box::new(AccessCommand::Edit(Edit::AddUser {
            name: UserName::new(*name).unwrap(),
            password: password.clone(),
            is_superuser: false,
            replace: false,
        })))
    });
    let mut state = ClusterState::new(7);
    for (sequence, commands) in [(1, vec![form]), (2, additions.collect())] {
        let batch = Batch {
            time: Timestamp::new(1_000),
            requests: vec![Request {
                origin: Origin { node, incarnation },
                sequence: Sequence::new(sequence),
                commands,
            }],
        };
        let revision = state.revision().next();
        let _ = state.apply(revision, &batch, &wire::encode_batch(&batch));
    }
    assert_eq!(state.view().policy().user_count(), users.len());
    state.view().policy().clone()
}

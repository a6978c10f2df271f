//! Sample values. The golden files contain them, so they must not change.

use quorate_model::cluster::candidate::{Candidate, JoinCredential};
use quorate_model::cluster::lease::Lease;
use quorate_model::cluster::member::{Liveness, Member, Roles};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{Incarnation, NodeId, Origin, Sequence};
use quorate_model::state::command::{Command, Request};

pub(crate) fn member(id: u64, roles: Roles) -> Member {
    Member {
        id: NodeId::new(id),
        name: NodeName::new(format!("node{id}@10.0.0.{id}")).unwrap(),
        roles,
        key: [id as u8; 32],
        addresses: vec![format!("10.0.0.{id}:4370"), "[2001:db8::1]:4370".into()],
        max_version: 1,
        memory_limit: Some(8 << 30),
        version: "0.1.0".into(),
        incarnation: Incarnation::new(1),
        liveness: Liveness::Up,
        lease: Lease::default(),
        retiring: false,
    }
}

pub(crate) fn join(id: u64, roles: Roles, credential: JoinCredential) -> Command {
    let member = member(id, roles);
    let candidate = Candidate {
        id: member.id,
        name: member.name,
        roles,
        key: member.key,
        addresses: member.addresses,
        version: member.version,
    };
    Command::AddMember {
        candidate,
        credential,
    }
}

pub(crate) fn request<C>(
    node: u64,
    incarnation: u64,
    sequence: u64,
    commands: Vec<C>,
) -> Request<C> {
    Request {
        origin: Origin {
            node: NodeId::new(node),
            incarnation: Incarnation::new(incarnation),
        },
        sequence: Sequence::new(sequence),
        commands,
    }
}

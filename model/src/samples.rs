//! Builders of values and commands for this crate's unit tests.

use crate::cluster::ClusterName;
use crate::cluster::candidate::{Candidate, JoinCredential};
use crate::cluster::lease::Lease;
use crate::cluster::member::{Liveness, Member, Roles};
use crate::cluster::node_name::NodeName;
use crate::cluster::rules::VoterHealth;
use crate::cluster::token::{Token, TokenRole};
use crate::ids::{
    ClusterId, Epoch, Incarnation, NodeId, Offset, Origin, Revision, Sequence, Timestamp,
};
use crate::retained::{Message, QoS, RetainedOwner};
use crate::session::client_id::ClientId;
use crate::session::reader_id::ReaderId;
use crate::session::will::Will;
use crate::session::{
    Cursor, SessionRequest, Subscription, SubscriptionParams, SubscriptionRequest,
};
use crate::state::command::{Command, Request};
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

pub(crate) fn client(id: &str) -> ClientId {
    ClientId::new(id).unwrap()
}

pub(crate) fn session_reader(id: &str) -> ReaderId {
    ReaderId::Session(client(id))
}

pub(crate) fn filter(text: &str) -> TopicFilter {
    TopicFilter::new(text).unwrap()
}

pub(crate) fn topic(text: &str) -> TopicName {
    TopicName::new(text).unwrap()
}

pub(crate) fn epoch(revision: u64) -> Epoch {
    Epoch::new(Revision::new(revision))
}

pub(crate) fn origin(node: u64, incarnation: u64) -> Origin {
    Origin {
        node: NodeId::new(node),
        incarnation: Incarnation::new(incarnation),
    }
}

pub(crate) fn request<C>(origin: Origin, sequence: u64, commands: Vec<C>) -> Request<C> {
    Request {
        origin,
        sequence: Sequence::new(sequence),
        commands,
    }
}

/// A node named `core{id}@h`, whatever its roles. `id` must be at least 1.
pub(crate) fn candidate(id: u64, roles: Roles) -> Candidate {
    Candidate {
        id: NodeId::new(id),
        name: NodeName::new(format!("core{id}@h")).unwrap(),
        roles,
        key: [id as u8; 32],
        addresses: vec!["10.0.0.1:4370".to_owned()],
        version: "0.1.0".to_owned(),
    }
}

pub(crate) fn core(id: u64) -> Candidate {
    candidate(id, Roles::Core)
}

pub(crate) fn replicant(id: u64) -> Candidate {
    candidate(id, Roles::Replicant)
}

pub(crate) fn named(name: &str, candidate: Candidate) -> Candidate {
    let name = NodeName::new(name).unwrap();
    Candidate { name, ..candidate }
}

/// The record of `node` while it is up in its first incarnation.
pub(crate) fn member(node: Candidate) -> Member {
    Member {
        id: node.id,
        name: node.name,
        roles: node.roles,
        key: node.key,
        addresses: node.addresses,
        max_version: 1,
        memory_limit: None,
        version: node.version,
        incarnation: Incarnation::new(1),
        liveness: Liveness::Up,
        lease: Lease::default(),
        retiring: false,
    }
}

/// The voters 1 to `count`, which are alive unless listed in `dead`.
pub(crate) fn voter_health(count: u64, dead: &[u64]) -> VoterHealth {
    let alive = (1..=count).filter(|id| !dead.contains(id));
    VoterHealth {
        voters: (1..=count).map(NodeId::new).collect(),
        alive: alive.map(NodeId::new).collect(),
    }
}

/// A token that expires on 29 February 2024.
pub(crate) fn token(role: TokenRole, used_by: Option<u64>) -> Token {
    Token {
        role,
        key: [7; 32],
        created: Timestamp::new(1_000),
        created_by: NodeId::new(1),
        expires: Timestamp::new(1_709_210_096_007),
        used_by: used_by.map(NodeId::new),
    }
}

pub(crate) fn message(payload: &str) -> Message {
    Message {
        qos: QoS::AtLeastOnce,
        payload: payload.into(),
        properties: Vec::new(),
        expires: None,
    }
}

pub(crate) fn will(payload: &str, delay_s: u32) -> Will {
    Will {
        author: None,
        topic: topic("will/topic"),
        message: message(payload),
        retain: false,
        delay_s,
        expiry_s: None,
        is_persistent: false,
    }
}

/// A cursor that has sent nothing beyond `next`.
pub(crate) fn cursor(shard: u8, next: u64, received: &[u64]) -> Cursor {
    Cursor {
        shard,
        next: Offset::new(next),
        sent: Offset::new(next),
        received: received.iter().copied().map(Offset::new).collect(),
        unconfirmed: Vec::new(),
    }
}

/// Resumes a session, or creates one at offset 5 of shard 0.
pub(crate) fn session(expected: Option<Epoch>, expiry_s: u32) -> SessionRequest {
    SessionRequest {
        cursors: vec![cursor(0, 5, &[])],
        ..SessionRequest::new(expected, expiry_s)
    }
}

pub(crate) fn form(founders: Vec<Member>) -> Command {
    Command::Form {
        id: ClusterId::new(99),
        name: ClusterName::new("test").unwrap(),
        founders,
    }
}

/// Joins with the cookie, which the state machine does not verify.
pub(crate) fn join(candidate: Candidate) -> Command {
    Command::AddMember {
        candidate,
        credential: JoinCredential::Cookie,
    }
}

/// The command with which node `id` asks to leave the cluster.
pub(crate) fn retire(id: u64) -> Command {
    Command::RetireMember {
        node: NodeId::new(id),
        requested_by: NodeId::new(id),
    }
}

pub(crate) fn remove(id: u64) -> Command {
    let node = NodeId::new(id);
    Command::RemoveMember { node }
}

pub(crate) fn add_route(text: &str) -> Command {
    let filter = filter(text);
    Command::AddRoute { filter }
}

pub(crate) fn retain(name: &str, message: Message, owner: RetainedOwner) -> Command {
    Command::Retain {
        publisher: None,
        topic: topic(name),
        message,
        owner,
    }
}

pub(crate) fn claim(name: &str, expected_epoch: Option<Epoch>) -> Command {
    Command::Claim {
        client: client(name),
        expected_epoch,
    }
}

pub(crate) fn claim_with_will(name: &str, expected_epoch: Option<Epoch>, will: Will) -> Command {
    Command::ClaimWithWill {
        client: client(name),
        will,
        expected_epoch,
    }
}

pub(crate) fn claim_session(name: &str, request: SessionRequest) -> Command {
    let client = client(name);
    Command::ClaimSession { client, request }
}

pub(crate) fn drop_session(name: &str) -> Command {
    let client = client(name);
    Command::DropSession { client }
}

pub(crate) fn subscribe(name: &str, epoch: Epoch, text: &str, qos: QoS) -> Command {
    let subscription = Subscription {
        filter: filter(text),
        since: Revision::default(),
        params: SubscriptionParams {
            qos,
            no_local: false,
            retain_as_published: true,
            was_logged: false,
            id: 7,
        },
    };
    Command::Subscribe {
        client: client(name),
        request: SubscriptionRequest {
            epoch,
            subscription,
            wants_retained: false,
        },
    }
}

pub(crate) fn unsubscribe(name: &str, epoch: Epoch, text: &str) -> Command {
    Command::Unsubscribe {
        client: client(name),
        epoch,
        filter: filter(text),
    }
}

pub(crate) fn leave_session(name: &str, epoch: Epoch, expiry_s: Option<u32>) -> Command {
    Command::LeaveSession {
        client: client(name),
        epoch,
        expiry_s,
    }
}

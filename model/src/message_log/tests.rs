//! Tests of the state machine of one shard of the message log, which stores MQTT messages for
//! persistent sessions. Each shard is its own Raft group.
//!
//! Every appended message takes the next offset. One that must not be delivered, such as a
//! duplicate, keeps its offset and is reported as *discarded*. To detect a resent QoS 2 message,
//! the shard remembers its ID as *unreleased* until a `ReleaseIds` command, which follows the
//! client's PUBREL. The shard discards the QoS 2 messages, and ignores the releases, of a node that
//! no longer owns (serves) the client.
//!
//! `Trim` marks the messages before an offset as no longer needed, and drops the deduplication
//! state of removed nodes and ended sessions. The tests also cover snapshots and message framing.

#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;
use crate::ids::{
    Epoch, Incarnation, NodeId, Offset, Origin, Revision, Sequence, SessionId, Timestamp,
};
use crate::state::command::{Batch, Command, Request};
use crate::state::reply::{Rejection, Reply, RequestRejection};

/// A QoS 2 publish ID of the test session at epoch 1. The epoch increases whenever a node takes
/// ownership of the client.
fn publish_id(packet_id: u16) -> PublishId {
    publish_id_at_epoch(1, packet_id)
}

fn publish_id_at_epoch(epoch: u64, packet_id: u16) -> PublishId {
    let session = SessionId::new(7);
    PublishId {
        unreleased: UnreleasedId { session, packet_id },
        epoch: Epoch::new(Revision::new(epoch)),
    }
}

/// An `Append` command with one message per packet ID. ID 0 yields a message without a QoS 2 ID.
fn append(packet_ids: &[u16]) -> Command {
    let ids = packet_ids
        .iter()
        .map(|packet_id| (*packet_id > 0).then(|| publish_id(*packet_id)));
    append_with_ids(&ids.collect::<Vec<_>>())
}

fn append_with_ids(ids: &[Option<PublishId>]) -> Command {
    let mut messages = MessageWriter::default();
    for id in ids {
        messages.add(&StoredMessage {
            id: *id,
            topic: "a/topic",
            body: b"message body",
        });
    }
    Command::Append {
        // The revision (Raft index) of the cluster state that the sender had applied; arbitrary
        // here.
        view_revision: Revision::new(1),
        messages: messages.into_bytes(),
    }
}

/// A request from `node`. Its `incarnation` increases when it restarts, and `sequence` with each
/// new request.
fn request(node: u64, incarnation: u64, sequence: u64, commands: Vec<Command>) -> Request {
    Request {
        origin: Origin {
            node: NodeId::new(node),
            incarnation: Incarnation::new(incarnation),
        },
        sequence: Sequence::new(sequence),
        commands,
    }
}

/// Applies `requests` as the next Raft entry and checks the state's invariants.
fn apply(state: &mut ShardState, requests: Vec<Request>) -> ShardApplied {
    let revision = state.revision().next();
    let time = Timestamp::new(revision.get() * 10);
    // The last argument stands in for the encoded form of the entry.
    let applied = state.apply(revision, &Batch { time, requests }, b"entry");
    state.validate();
    applied
}

fn discarded(applied: &ShardApplied) -> Vec<u64> {
    applied
        .discarded
        .iter()
        .map(|offset| offset.get())
        .collect()
}

#[test]
fn qos2_message_is_deduplicated_until_released() {
    let mut state = ShardState::default();
    let applied = apply(
        &mut state,
        vec![request(1, 1, 1, vec![append(&[0, 5, 6, 5])])],
    );
    // The second packet 5, at offset 3, is a duplicate.
    assert_eq!(
        (applied.first_offset.get(), discarded(&applied)),
        (0, vec![3])
    );
    // The publisher has reconnected to another node and resends packet 5.
    let applied = apply(&mut state, vec![request(2, 1, 1, vec![append(&[5, 7])])]);
    assert_eq!(
        (applied.first_offset.get(), discarded(&applied)),
        (4, vec![4])
    );
    // Once released, ID 5 can be used for a new message. ID 6 is still a duplicate.
    let ids = vec![publish_id(5)];
    let release = Command::ReleaseIds { ids };
    let commands = vec![release, append(&[5, 6])];
    let applied = apply(&mut state, vec![request(2, 1, 2, commands)]);
    assert_eq!(
        (applied.first_offset.get(), discarded(&applied)),
        (6, vec![7])
    );
    assert_eq!(state.unreleased_count(), 3);
}

/// The client resends and releases a message through a new owner before the request of its
/// partitioned former owner arrives.
#[test]
fn commands_from_former_owner_are_ignored() {
    let mut state = ShardState::default();
    let [old_owner_id, new_owner_id] = [1, 2].map(|epoch| publish_id_at_epoch(epoch, 5));
    let release = Command::ReleaseIds {
        ids: vec![new_owner_id],
    };
    let commands = vec![append_with_ids(&[Some(new_owner_id)]), release];
    assert!(
        apply(&mut state, vec![request(2, 1, 1, commands)])
            .discarded
            .is_empty()
    );
    let late = apply(
        &mut state,
        vec![request(
            1,
            1,
            1,
            vec![append_with_ids(&[Some(old_owner_id)])],
        )],
    );
    assert_eq!(discarded(&late), [1]);
    // Nor can the former owner release the ID of the new owner's message.
    let commands = vec![
        append_with_ids(&[Some(new_owner_id)]),
        Command::ReleaseIds {
            ids: vec![old_owner_id],
        },
    ];
    assert!(
        apply(&mut state, vec![request(2, 1, 2, commands)])
            .discarded
            .is_empty()
    );
    assert_eq!(state.unreleased_count(), 1);

    // The end of the session drops its remaining ID.
    let end_session = Command::Trim {
        before: Offset::new(0),
        removed_nodes: Vec::new(),
        ended_sessions: vec![SessionId::new(7)],
    };
    apply(&mut state, vec![request(2, 1, 3, vec![end_session])]);
    assert_eq!(state.unreleased_count(), 0);
}

#[test]
fn retried_and_stale_requests_have_no_effect() {
    let mut state = ShardState::default();
    // The arguments are the node, its incarnation and the sequence number.
    let first = request(1, 1, 1, vec![append(&[0, 0])]);
    let outcomes = apply(&mut state, vec![first.clone()]).outcomes;
    let retried = apply(&mut state, vec![first.clone()]);
    assert_eq!(retried.outcomes, outcomes);
    assert_eq!(discarded(&retried), [2, 3]);

    apply(&mut state, vec![request(1, 1, 2, vec![append(&[0])])]);
    let late = apply(&mut state, vec![first]);
    let stale = RequestRejection::StaleSequence {
        found: Sequence::new(1),
        last: Sequence::new(2),
    };
    assert_eq!((late.outcomes, late.discarded.len()), (vec![Err(stale)], 2));

    apply(&mut state, vec![request(1, 2, 1, vec![append(&[0])])]);
    let old_incarnation = apply(&mut state, vec![request(1, 1, 3, vec![append(&[0])])]);
    let rejection = RequestRejection::OldIncarnation {
        node: NodeId::new(1),
        found: Incarnation::new(1),
        current: Incarnation::new(2),
    };
    assert_eq!(old_incarnation.outcomes, [Err(rejection)]);
    assert_eq!(old_incarnation.discarded.len(), 1);
}

#[test]
fn malformed_message_rejects_whole_append() {
    let mut state = ShardState::default();
    let Command::Append {
        view_revision,
        mut messages,
    } = append(&[3, 4])
    else {
        unreachable!();
    };
    let position = messages.len() as u64;
    // Two valid messages are followed by garbage.
    messages.extend([9; 20]);
    let applied = apply(
        &mut state,
        vec![request(
            1,
            1,
            1,
            vec![Command::Append {
                view_revision,
                messages,
            }],
        )],
    );
    let replies = &applied.outcomes[0].as_ref().unwrap().replies;
    assert_eq!(
        *replies,
        [Reply::Rejected(Rejection::MalformedMessage { position })]
    );
    assert_eq!(discarded(&applied), [0, 1]);
    assert_eq!(state.unreleased_count(), 0);
}

#[test]
fn cluster_state_command_is_rejected() {
    let mut state = ShardState::default();
    let command = Command::RemoveSetting {
        key: String::from("key"),
    };
    let applied = apply(&mut state, vec![request(1, 1, 1, vec![command])]);
    let replies = &applied.outcomes[0].as_ref().unwrap().replies;
    assert_eq!(*replies, [Reply::Rejected(Rejection::WrongRaftGroup)]);
}

#[test]
fn trim_offset_is_monotonic_and_capped_at_end() {
    let mut state = ShardState::default();
    apply(&mut state, vec![request(1, 1, 1, vec![append(&[0; 10])])]);
    let mut sequence = 1;
    let mut trim = |state: &mut ShardState, before| {
        sequence += 1;
        let before = Offset::new(before);
        let removed_nodes = vec![NodeId::new(9)];
        let command = Command::Trim {
            before,
            removed_nodes,
            ended_sessions: Vec::new(),
        };
        apply(state, vec![request(1, 1, sequence, vec![command])]);
        state.trim_offset().get()
    };
    assert_eq!(
        [4, 2, 99].map(|before| trim(&mut state, before)),
        [4, 4, 10]
    );
}

fn requests() -> impl Strategy<Value = Vec<Request>> {
    let command = prop_oneof![
        4 => prop::collection::vec(0..6_u16, 0..4).prop_map(|packet_ids| append(&packet_ids)),
        1 => (1..6_u16).prop_map(|packet_id| Command::ReleaseIds { ids: vec![publish_id(packet_id)] }),
        1 => (0..50_u64).prop_map(|before| Command::Trim {
            before: Offset::new(before),
            removed_nodes: vec![NodeId::new(before % 4)],
            ended_sessions: vec![SessionId::new(before % 16)],
        }),
    ];
    // The node, incarnation, sequence number and commands of a request.
    let fields = (
        1..4_u64,
        1..3_u64,
        1..6_u64,
        prop::collection::vec(command, 0..3),
    );
    let any_request = fields.prop_map(|(node, incarnation, sequence, commands)| {
        request(node, incarnation, sequence, commands)
    });
    prop::collection::vec(any_request, 1..40)
}

proptest! {
    #[test]
    fn snapshot_round_trips(requests in requests()) {
        let mut state = ShardState::default();
        for request in requests {
            apply(&mut state, vec![request]);
        }
        let mut snapshot = state.snapshot();
        let chunks: Vec<_> = std::iter::from_fn(|| snapshot.next_chunk()).collect();
        let mut validator = ShardChunkValidator::default();
        chunks.iter().for_each(|chunk| validator.push(chunk).unwrap());
        prop_assert_eq!(validator.finish().unwrap(), state.revision());
        let restored = ShardState::restore(&chunks).unwrap();
        restored.validate();
        // `progress` says how far the Raft log has been applied; the digest is a hash of the state.
        prop_assert_eq!(restored.progress, state.progress);
        prop_assert_eq!(restored.digest(), state.digest());
        prop_assert!(ShardState::restore(&chunks[..chunks.len() - 1]).is_err());
    }

    #[test]
    fn messages_round_trip(
        messages in prop::collection::vec(
            (prop::option::of(any::<(u64, u16)>()), ".{0,20}", prop::collection::vec(any::<u8>(), 0..50)),
            0..10,
        ),
        start in any::<prop::sample::Index>(),
    ) {
        let mut writer = MessageWriter::default();
        let messages: Vec<_> = messages
            .iter()
            .map(|(id, topic, body)| StoredMessage {
                id: id.map(|(epoch, packet_id)| publish_id_at_epoch(epoch, packet_id)),
                topic,
                body,
            })
            .collect();
        messages.iter().for_each(|message| writer.add(message));
        let bytes = writer.into_bytes();
        let decoded: Vec<_> = read_messages(&bytes).map(Result::unwrap).collect();
        prop_assert_eq!(&decoded, &messages);
        // Decoding from an arbitrary position must terminate without panicking.
        let start = start.index(bytes.len() + 1);
        let decoded_count = read_messages(&bytes[start..]).take_while(Result::is_ok).count();
        prop_assert!(decoded_count <= bytes.len());
    }
}

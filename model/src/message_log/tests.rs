//! Tests of the state machine of a shard, its snapshots and its message framing.

use proptest::prelude::*;

use super::*;
use crate::ids::{Incarnation, NodeId, Offset, Revision, Sequence, SessionId, Timestamp};
use crate::protocol::wire;
use crate::samples::{epoch, origin, request};
use crate::state::command::{Batch, Command, Request};
use crate::state::reply::RequestRejection;

fn publish_id(packet_id: u16) -> PublishId {
    publish_id_at_epoch(1, packet_id)
}

fn publish_id_at_epoch(revision: u64, packet_id: u16) -> PublishId {
    let session = SessionId::new(7);
    PublishId {
        unreleased: UnreleasedId { session, packet_id },
        epoch: epoch(revision),
    }
}

/// An `Append` command with one message per packet ID. ID 0 yields a message without a QoS 2 ID.
fn append(packet_ids: &[u16]) -> ShardCommand {
    let ids = packet_ids
        .iter()
        .map(|packet_id| (*packet_id > 0).then(|| publish_id(*packet_id)));
    append_with_ids(&ids.collect::<Vec<_>>())
}

fn append_with_ids(ids: &[Option<PublishId>]) -> ShardCommand {
    let mut messages = MessageWriter::default();
    for id in ids {
        messages.add(&StoredMessage {
            id: *id,
            topic: "a/topic",
            filters: LoggedFor::new("a/+\0"),
            body: b"message body",
            addressees: Addressees::default(),
        });
    }
    ShardCommand::Append {
        view_revision: Revision::new(1),
        messages: messages.into_bytes(),
    }
}

/// Applies `request` as the next Raft entry and checks the state's invariants.
fn apply(state: &mut ShardState, request: Request<ShardCommand>) -> ShardApplied {
    let requests = vec![request];
    let index = state.last_applied().next();
    let time = Timestamp::new(index.get() * 10);
    let applied = state.apply(index, &Batch { time, requests }, b"entry");
    state.validate();
    applied
}

/// Applies a request from the first incarnation of `node`.
fn send(
    state: &mut ShardState,
    node: u64,
    sequence: u64,
    commands: Vec<ShardCommand>,
) -> ShardApplied {
    apply(state, request(origin(node, 1), sequence, commands))
}

fn release(id: PublishId) -> ShardCommand {
    ShardCommand::ReleaseIds { ids: vec![id] }
}

fn trim(before: u64, removed_node: u64, ended_session: u64) -> ShardCommand {
    ShardCommand::Trim {
        before: Offset::new(before),
        removed_nodes: vec![NodeId::new(removed_node)],
        ended_sessions: vec![SessionId::new(ended_session)],
    }
}

fn discarded(applied: &ShardApplied) -> Vec<u64> {
    applied.discarded.iter().copied().map(Offset::get).collect()
}

#[test]
fn qos2_message_is_deduplicated_until_released() {
    let mut state = ShardState::default();
    let applied = send(&mut state, 1, 1, vec![append(&[0, 5, 6, 5])]);
    // The second packet 5, at offset 3, is a duplicate.
    assert_eq!(applied.first_offset.get(), 0);
    assert_eq!(discarded(&applied), [3]);
    // The publisher has reconnected to another node and resends packet 5.
    let applied = send(&mut state, 2, 1, vec![append(&[5, 7])]);
    assert_eq!(applied.first_offset.get(), 4);
    assert_eq!(discarded(&applied), [4]);
    // Once released, ID 5 can be used for a new message. ID 6 is still a duplicate.
    let commands = vec![release(publish_id(5)), append(&[5, 6])];
    let applied = send(&mut state, 2, 2, commands);
    assert_eq!(applied.first_offset.get(), 6);
    assert_eq!(discarded(&applied), [7]);
    assert_eq!(state.unreleased_count(), 3);
}

/// The client resends and releases a message through a new owner before the request of its
/// partitioned former owner arrives.
#[test]
fn commands_from_former_owner_are_ignored() {
    let mut state = ShardState::default();
    let [old_id, new_id] = [1, 2].map(|epoch| publish_id_at_epoch(epoch, 5));
    let commands = vec![append_with_ids(&[Some(new_id)]), release(new_id)];
    assert!(send(&mut state, 2, 1, commands).discarded.is_empty());
    let late = send(&mut state, 1, 1, vec![append_with_ids(&[Some(old_id)])]);
    assert_eq!(discarded(&late), [1]);
    // Nor can the former owner release the ID of the new owner's message.
    let commands = vec![append_with_ids(&[Some(new_id)]), release(old_id)];
    assert!(send(&mut state, 2, 2, commands).discarded.is_empty());
    assert_eq!(state.unreleased_count(), 1);

    // The end of the session drops its remaining ID.
    send(&mut state, 2, 3, vec![trim(0, 9, 7)]);
    assert_eq!(state.unreleased_count(), 0);
}

#[test]
fn old_request_is_rejected_only_if_its_session_may_have_been_forgotten() {
    let mut state = ShardState::default();
    let old = |command| {
        vec![
            command,
            ShardCommand::ReceivedAt {
                time: Timestamp::new(0),
            },
        ]
    };
    state.time = Timestamp::new(60_000);
    let mut first = old(append(&[5]));
    first.push(ShardCommand::MarkCounted {
        through: Revision::new(2),
    });
    assert!(send(&mut state, 2, 1, first).discarded.is_empty());
    assert!(
        send(&mut state, 2, 2, old(append(&[6])))
            .discarded
            .is_empty()
    );

    send(&mut state, 2, 3, vec![trim(0, 9, 7)]);
    for (sequence, command) in [(1, release(publish_id(4))), (2, append(&[5]))] {
        let late = send(&mut state, 1, sequence, old(command));
        assert_eq!(late.outcomes, [Err(RequestRejection::Outdated)]);
    }
    assert_eq!(state.unreleased_count(), 0);
}

#[test]
fn lookup_keeps_a_stored_id_and_excludes_a_late_append() {
    let mut state = ShardState::default();
    let append_as_former_owner = |packet_id| {
        let id = publish_id_at_epoch(1, packet_id);
        vec![append_with_ids(&[Some(id)])]
    };
    send(&mut state, 1, 1, append_as_former_owner(5));
    let lookups = [5, 6].map(|packet_id| ShardCommand::LookUpId {
        id: publish_id_at_epoch(2, packet_id),
    });
    let applied = send(&mut state, 2, 1, lookups.to_vec());
    let replies = [true, false].map(|is_stored| ShardReply::LookedUp { is_stored });
    assert_eq!(applied.outcomes, [Ok(replies.to_vec())]);

    let late = send(&mut state, 1, 2, append_as_former_owner(6));
    assert_eq!(discarded(&late), [1]);
    assert_eq!(state.unreleased_count(), 1);
}

#[test]
fn retried_and_stale_requests_have_no_effect() {
    let mut state = ShardState::default();
    let first = request(origin(1, 1), 1, vec![append(&[0, 0])]);
    let outcomes = apply(&mut state, first.clone()).outcomes;
    let retried = apply(&mut state, first.clone());
    assert_eq!(retried.outcomes, outcomes);
    assert_eq!(discarded(&retried), [2, 3]);

    send(&mut state, 1, 2, vec![append(&[0])]);
    let late = apply(&mut state, first);
    let stale = RequestRejection::StaleSequence {
        found: Sequence::new(1),
        last: Sequence::new(2),
    };
    assert_eq!((late.outcomes, late.discarded.len()), (vec![Err(stale)], 2));

    apply(&mut state, request(origin(1, 2), 1, vec![append(&[0])]));
    let old_incarnation = send(&mut state, 1, 3, vec![append(&[0])]);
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
    let mut command = append(&[3, 4]);
    let ShardCommand::Append { messages, .. } = &mut command else {
        unreachable!();
    };
    let position = messages.len() as u64;
    // Two valid messages are followed by garbage.
    messages.extend([9; 20]);
    let applied = send(&mut state, 1, 1, vec![command]);
    let replies = applied.outcomes[0].as_ref().unwrap();
    assert_eq!(*replies, [ShardReply::MalformedMessage { position }]);
    assert_eq!(discarded(&applied), [0, 1]);
    assert_eq!(state.unreleased_count(), 0);
}

#[test]
fn shard_and_metadata_group_do_not_decode_each_others_input() {
    let for_shard = request(origin(1, 1), 1, vec![append(&[0])]);
    let for_metadata = request(origin(1, 1), 1, vec![Command::Barrier]);
    wire::decode_request::<Command>(&wire::encode_request(&for_shard)).unwrap_err();
    wire::decode_request::<ShardCommand>(&wire::encode_request(&for_metadata)).unwrap_err();

    let entry = wire::encode_batch(&Batch {
        time: Timestamp::new(1),
        requests: vec![for_shard],
    });
    wire::check_batch::<ShardCommand>(&entry).unwrap();
    wire::check_batch::<Command>(&entry).unwrap_err();
}

#[test]
fn entry_takes_no_more_memory_than_its_length() {
    let encoded = wire::encode_batch(&Batch {
        time: Timestamp::new(1),
        requests: vec![request(origin(1, 1), 1, vec![append(&[1, 2, 3])])],
    });
    assert!(encoded.capacity() > encoded.len());
    let entry = wire::compress_batch(encoded);
    assert_eq!(entry.capacity(), entry.len());
}

#[test]
fn trim_offset_is_monotonic_and_capped_at_end() {
    let mut state = ShardState::default();
    send(&mut state, 1, 1, vec![append(&[0; 10])]);
    for (sequence, before, expected) in [(2, 4, 4), (3, 2, 4), (4, 99, 10)] {
        send(&mut state, 1, sequence, vec![trim(before, 9, 9)]);
        assert_eq!(state.trim_offset().get(), expected, "before {before}");
    }
}

fn requests() -> impl Strategy<Value = Vec<Request<ShardCommand>>> {
    let command = prop_oneof![
        4 => prop::collection::vec(0..6_u16, 0..4).prop_map(|packet_ids| append(&packet_ids)),
        1 => (1..6_u16).prop_map(|packet_id| release(publish_id(packet_id))),
        1 => (0..50_u64).prop_map(|before| trim(before, before % 4, before % 16)),
    ];
    let commands = prop::collection::vec(command, 0..3);
    let fields = (1..4_u64, 1..3_u64, 1..6_u64, commands);
    let any_request = fields.prop_map(|(node, incarnation, sequence, commands)| {
        request(origin(node, incarnation), sequence, commands)
    });
    prop::collection::vec(any_request, 1..40)
}

proptest! {
    /// With thousands of rows, the states share most of the nodes of their tables.
    #[test]
    fn delta_leads_from_one_state_to_the_next(
        initial in 0..3_000_u16,
        changes in prop::collection::vec((1..3_000_u16, 0..80_u16, any::<bool>()), 0..12),
    ) {
        let mut earlier = ShardState::default();
        send(&mut earlier, 1, 1, vec![append(&Vec::from_iter(1..initial))]);
        let mut later = earlier.clone();
        for (sequence, (first, count, is_release)) in (2..).zip(changes) {
            let packet_ids = Vec::from_iter(first..first + count);
            let command = if is_release {
                let ids = packet_ids.into_iter().map(publish_id).collect();
                ShardCommand::ReleaseIds { ids }
            } else {
                append(&packet_ids)
            };
            send(&mut later, 1, sequence, vec![command]);
        }
        let rebuilt = ShardDelta::between(&earlier, &later).apply_to(&earlier).unwrap();
        prop_assert_eq!(rebuilt.digest(), later.digest());
        prop_assert_eq!(rebuilt.last_applied(), later.last_applied());
    }

    #[test]
    fn snapshot_round_trips(requests in requests()) {
        let mut state = ShardState::default();
        for request in requests {
            apply(&mut state, request);
        }
        let mut snapshot = state.snapshot();
        let chunks: Vec<_> = std::iter::from_fn(|| snapshot.next_chunk()).collect();
        let mut validator = ShardChunkValidator::default();
        chunks.iter().for_each(|chunk| validator.push(chunk).unwrap());
        prop_assert_eq!(validator.finish().unwrap(), state.last_applied());
        let restored = ShardState::restore(&chunks).unwrap();
        restored.validate();
        prop_assert_eq!(restored.last_applied(), state.last_applied());
        prop_assert_eq!(restored.chain_hash(), state.chain_hash());
        prop_assert_eq!(restored.time(), state.time());
        prop_assert_eq!(restored.next_offset(), state.next_offset());
        prop_assert_eq!(restored.trim_offset(), state.trim_offset());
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
                filters: LoggedFor::new(topic),
                body,
addressees: Addressees::default(),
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

#[test]
fn only_its_addressee_learns_that_a_message_has_been_trimmed() {
    let addressee = NodeId::new(2);
    let bystander = NodeId::new(3);
    let mut addressees = AddresseesBuf::default();
    addressees.push(addressee, None);
    let mut messages = MessageWriter::default();
    messages.add(&StoredMessage {
        id: None,
        topic: "t",
        filters: LoggedFor::default(),
        addressees: addressees.get(),
        body: b"",
    });
    let addressed = ShardCommand::Append {
        view_revision: Revision::new(1),
        messages: messages.into_bytes(),
    };
    let mut state = ShardState::default();
    let appends = vec![append(&[0]), addressed, append(&[0])];
    send(&mut state, 1, 1, appends);
    assert_eq!(state.addressed(), Offset::new(1)..Offset::new(2));
    send(&mut state, 1, 2, vec![trim(1, 9, 9)]);
    assert!(!state.may_lack_addressed_from(addressee, Offset::new(0)));
    send(&mut state, 1, 3, vec![trim(3, 9, 9)]);
    assert!(state.addressed().is_empty());
    assert!(state.may_lack_addressed_from(addressee, Offset::new(1)));
    assert!(!state.may_lack_addressed_from(addressee, Offset::new(2)));
    assert!(!state.may_lack_addressed_from(bystander, Offset::new(0)));

    let empty = ShardState::default();
    let from_delta = ShardDelta::between(&empty, &state).apply_to(&empty);
    let mut snapshot = state.snapshot();
    let from_snapshot = ShardState::restore(std::iter::from_fn(|| snapshot.next_chunk()));
    for restored in [from_delta.unwrap(), from_snapshot.unwrap()] {
        assert!(restored.may_lack_addressed_from(addressee, Offset::new(1)));
    }
}

#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;
use crate::ids::{
    Epoch, Incarnation, NodeId, Offset, Origin, Revision, Sequence, SessionId, Timestamp,
};
use crate::state::command::{Batch, Command, Request};
use crate::state::reply::{Rejection, Reply, RequestRejection};

/// Of one client, as long as it is served by its first node.
fn id(packet: u16) -> PublishId {
    of_owner(1, packet)
}

fn of_owner(epoch: u64, packet: u16) -> PublishId {
    let session = SessionId::new(7);
    PublishId {
        unreleased: UnreleasedId { session, packet },
        epoch: Epoch::new(Revision::new(epoch)),
    }
}

/// One message for each packet id; 0 stands for none.
fn keep(packets: &[u16]) -> Command {
    let ids = packets
        .iter()
        .map(|packet| (*packet > 0).then(|| id(*packet)));
    keep_under(&ids.collect::<Vec<_>>())
}

fn keep_under(ids: &[Option<PublishId>]) -> Command {
    let mut messages = MessageWriter::default();
    for id in ids {
        messages.add(&StoredMessage {
            id: *id,
            topic: "a/topic",
            rest: b"what it says",
        });
    }
    Command::KeepMessages {
        view: Revision::new(1),
        messages: messages.into_bytes(),
    }
}

fn request(node: u64, life: u64, sequence: u64, commands: Vec<Command>) -> Request {
    Request {
        origin: Origin {
            node: NodeId::new(node),
            incarnation: Incarnation::new(life),
        },
        sequence: Sequence::new(sequence),
        commands,
    }
}

fn apply(state: &mut ShardState, requests: Vec<Request>) -> ShardApplied {
    let revision = state.revision().next();
    let time = Timestamp::new(revision.get() * 10);
    let applied = state.apply(revision, &Batch { time, requests }, b"entry");
    state.validate();
    applied
}

fn void(applied: &ShardApplied) -> Vec<u64> {
    applied.void.iter().map(|number| number.get()).collect()
}

#[test]
fn a_message_is_kept_once_until_its_publisher_releases_it() {
    let mut state = ShardState::default();
    let applied = apply(
        &mut state,
        vec![request(1, 1, 1, vec![keep(&[0, 5, 6, 5])])],
    );
    assert_eq!((applied.first.get(), void(&applied)), (0, vec![3]));
    // Its publisher has gone to another node.
    let applied = apply(&mut state, vec![request(2, 1, 1, vec![keep(&[5, 7])])]);
    assert_eq!((applied.first.get(), void(&applied)), (4, vec![4]));
    let ids = vec![id(5)];
    let release = Command::ReleaseIds { ids };
    let commands = vec![release, keep(&[5, 6])];
    let applied = apply(&mut state, vec![request(2, 1, 2, commands)]);
    assert_eq!((applied.first.get(), void(&applied)), (6, vec![7]));
    assert_eq!(state.unreleased_count(), 3);
}

/// The client has sent it again elsewhere, and has an answer, before a node that was cut off
/// gets its request through.
#[test]
fn what_a_former_owner_says_comes_too_late() {
    let mut state = ShardState::default();
    let [first, second] = [1, 2].map(|epoch| of_owner(epoch, 5));
    let release = Command::ReleaseIds { ids: vec![second] };
    let commands = vec![keep_under(&[Some(second)]), release];
    assert!(
        apply(&mut state, vec![request(2, 1, 1, commands)])
            .void
            .is_empty()
    );
    let late = apply(
        &mut state,
        vec![request(1, 1, 1, vec![keep_under(&[Some(first)])])],
    );
    assert_eq!(void(&late), [1]);
    let next = vec![
        keep_under(&[Some(second)]),
        Command::ReleaseIds { ids: vec![first] },
    ];
    assert!(
        apply(&mut state, vec![request(2, 1, 2, next)])
            .void
            .is_empty()
    );
    assert_eq!(state.unreleased_count(), 1);

    let over = Command::FreeMessages {
        before: Offset::new(0),
        gone: Vec::new(),
        ended: vec![SessionId::new(7)],
    };
    apply(&mut state, vec![request(2, 1, 3, vec![over])]);
    assert_eq!(state.unreleased_count(), 0);
}

#[test]
fn a_request_takes_effect_once_and_never_after_a_later_one() {
    let mut state = ShardState::default();
    let first = request(1, 1, 1, vec![keep(&[0, 0])]);
    let answers = apply(&mut state, vec![first.clone()]).outcomes;
    let repeated = apply(&mut state, vec![first.clone()]);
    assert_eq!(repeated.outcomes, answers);
    assert_eq!(void(&repeated), [2, 3]);

    apply(&mut state, vec![request(1, 1, 2, vec![keep(&[0])])]);
    let late = apply(&mut state, vec![first]);
    let stale = RequestRejection::StaleSequence {
        found: Sequence::new(1),
        last: Sequence::new(2),
    };
    assert_eq!((late.outcomes, late.void.len()), (vec![Err(stale)], 2));

    apply(&mut state, vec![request(1, 2, 1, vec![keep(&[0])])]);
    let old_life = apply(&mut state, vec![request(1, 1, 3, vec![keep(&[0])])]);
    let rejection = RequestRejection::OldIncarnation {
        node: NodeId::new(1),
        found: Incarnation::new(1),
        current: Incarnation::new(2),
    };
    assert_eq!(old_life.outcomes, [Err(rejection)]);
    assert_eq!(old_life.void.len(), 1);
}

#[test]
fn what_is_no_message_is_refused_with_all_that_came_with_it() {
    let mut state = ShardState::default();
    let Command::KeepMessages { view, mut messages } = keep(&[3, 4]) else {
        unreachable!();
    };
    let at = messages.len() as u64;
    messages.extend([9; 20]);
    let applied = apply(
        &mut state,
        vec![request(
            1,
            1,
            1,
            vec![Command::KeepMessages { view, messages }],
        )],
    );
    let replies = &applied.outcomes[0].as_ref().unwrap().replies;
    assert_eq!(
        *replies,
        [Reply::Rejected(Rejection::MalformedMessage { at })]
    );
    assert_eq!(void(&applied), [0, 1]);
    assert_eq!(state.unreleased_count(), 0);
}

#[test]
fn what_is_for_the_cluster_is_refused() {
    let mut state = ShardState::default();
    let command = Command::RemoveSetting {
        key: String::from("key"),
    };
    let applied = apply(&mut state, vec![request(1, 1, 1, vec![command])]);
    let replies = &applied.outcomes[0].as_ref().unwrap().replies;
    assert_eq!(*replies, [Reply::Rejected(Rejection::OtherLog)]);
}

#[test]
fn no_more_is_free_than_there_is_and_nothing_is_needed_again() {
    let mut state = ShardState::default();
    apply(&mut state, vec![request(1, 1, 1, vec![keep(&[0; 10])])]);
    let mut sequence = 1;
    let mut free = |state: &mut ShardState, before| {
        sequence += 1;
        let before = Offset::new(before);
        let gone = vec![NodeId::new(9)];
        let command = Command::FreeMessages {
            before,
            gone,
            ended: Vec::new(),
        };
        apply(state, vec![request(1, 1, sequence, vec![command])]);
        state.free_before().get()
    };
    assert_eq!(
        [4, 2, 99].map(|before| free(&mut state, before)),
        [4, 4, 10]
    );
}

fn requests() -> impl Strategy<Value = Vec<Request>> {
    let command = prop_oneof![
        4 => prop::collection::vec(0..6_u16, 0..4).prop_map(|packets| keep(&packets)),
        1 => (1..6_u16).prop_map(|packet| Command::ReleaseIds { ids: vec![id(packet)] }),
        1 => (0..50_u64).prop_map(|before| Command::FreeMessages {
            before: Offset::new(before),
            gone: vec![NodeId::new(before % 4)],
            ended: vec![SessionId::new(before % 16)],
        }),
    ];
    let drawn = (
        1..4_u64,
        1..3_u64,
        1..6_u64,
        prop::collection::vec(command, 0..3),
    );
    let drawn =
        drawn.prop_map(|(node, life, sequence, commands)| request(node, life, sequence, commands));
    prop::collection::vec(drawn, 1..40)
}

proptest! {
    #[test]
    fn a_snapshot_is_the_state(requests in requests()) {
        let mut state = ShardState::default();
        for request in requests {
            apply(&mut state, vec![request]);
        }
        let mut image = state.image();
        let chunks: Vec<_> = std::iter::from_fn(|| image.next_chunk()).collect();
        let mut check = ShardChunkValidator::default();
        chunks.iter().for_each(|chunk| check.take(chunk).unwrap());
        prop_assert_eq!(check.finish().unwrap(), state.revision());
        let restored = ShardState::restore(&chunks).unwrap();
        restored.validate();
        prop_assert_eq!(restored.progress, state.progress);
        prop_assert_eq!(restored.digest(), state.digest());
        prop_assert!(ShardState::restore(&chunks[..chunks.len() - 1]).is_err());
    }

    #[test]
    fn messages_are_read_as_they_were_written(
        messages in prop::collection::vec(
            (prop::option::of(any::<(u64, u16)>()), ".{0,20}", prop::collection::vec(any::<u8>(), 0..50)),
            0..10,
        ),
        cut in any::<prop::sample::Index>(),
    ) {
        let mut writer = MessageWriter::default();
        let messages: Vec<_> = messages
            .iter()
            .map(|(id, topic, rest)| StoredMessage {
                id: id.map(|(epoch, packet)| of_owner(epoch, packet)),
                topic,
                rest,
            })
            .collect();
        messages.iter().for_each(|message| writer.add(message));
        let bytes = writer.into_bytes();
        let read: Vec<_> = read_messages(&bytes).map(Result::unwrap).collect();
        prop_assert_eq!(&read, &messages);
        // Whatever is there is read without harm.
        let cut = cut.index(bytes.len() + 1);
        let whole = read_messages(&bytes[cut..]).take_while(Result::is_ok).count();
        prop_assert!(whole <= bytes.len());
    }
}

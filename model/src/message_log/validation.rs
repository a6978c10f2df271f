//! What a core checks before it proposes a replicant's commands to a shard.
//!
//! `apply` accepts any command, but the index and the readers of an object rely on its messages
//! being well-formed. A correct node of any supported release passes these checks.

use super::command::ShardCommand;
use super::record::Record;
use crate::ids::{ObjectId, Timestamp};
use crate::object::{MAX_OBJECTS, ShardCatalog};
use crate::protocol::feed::FeedRefusal;
use crate::stored_message::{LoggedFor, LoggedForBuf, StoredMessage, read_messages};

/// Above a broker's own limit of 4 MiB, and low enough for a compaction's entry.
const MAX_MESSAGE_BYTES: usize = 5 << 20;
/// The start of the year 9000, which no clock reaches and every format can express.
const MAX_TIME: Timestamp = Timestamp::new(221_845_392_000_000);

/// `catalog` is `None` for a session shard.
pub fn check_replicant_write(
    commands: &[ShardCommand],
    catalog: Option<&ShardCatalog>,
) -> Result<(), FeedRefusal> {
    for command in commands {
        match command {
            ShardCommand::Append { messages, .. } => match catalog {
                Some(catalog) => check_object_append(messages, catalog)?,
                None => check_session_append(messages)?,
            },
            ShardCommand::ReleaseIds { .. }
            | ShardCommand::LookUpId { .. }
            | ShardCommand::ReceivedAt { .. } => {}
            // Any other command is reserved for cores, including those that are yet to be added.
            _ => {
                let detail = String::from(
                    "a replicant may only append messages, and release or look up IDs",
                );
                return Err(FeedRefusal::NotAllowed { detail });
            }
        }
    }
    Ok(())
}

/// Nothing would ever remove an object's rows from a session shard.
fn check_session_append(messages: &[u8]) -> Result<(), FeedRefusal> {
    let mut messages = read_messages(messages).flatten();
    let has_key = messages.any(|message| message.filters.object_keys().next().is_some());
    require(!has_key, "a session shard holds no objects")
}

fn check_object_append(messages: &[u8], catalog: &ShardCatalog) -> Result<(), FeedRefusal> {
    // Consecutive messages tend to have the same keys.
    let mut checked_keys = None;
    let mut is_delayed = false;
    for message in read_messages(messages) {
        let message = message.map_err(FeedRefusal::malformed)?;
        if checked_keys != Some(message.filters) {
            is_delayed = check_keys(message.filters, catalog)? == [ObjectId::DELAYED];
            checked_keys = Some(message.filters);
        }
        check_message(&message, is_delayed)?;
    }
    Ok(())
}

/// The state machine counts a message for each key that parses, and the index for each distinct
/// text. They agree only if the keys are distinct and canonical.
fn check_keys(keys: LoggedFor<'_>, catalog: &ShardCatalog) -> Result<Vec<ObjectId>, FeedRefusal> {
    let parsed = keys.object_keys().filter_map(ObjectId::from_key);
    let ids: Vec<ObjectId> = parsed.take(MAX_OBJECTS).collect();
    let mut canonical = LoggedForBuf::default();
    for id in &ids {
        canonical.push_object(*id);
    }
    let is_canonical = canonical.get() == keys && ids.is_sorted_by(|a, b| a < b);
    require(is_canonical, "a message's object keys are invalid")?;
    require(!ids.is_empty(), "a message is for no object")?;
    let is_mixed = ids.len() > 1 && ids.contains(&ObjectId::DELAYED);
    require(!is_mixed, "a delayed message is also for an object")?;
    for id in &ids {
        // The rows of a deleted object are removed, but not those of one that never existed.
        if !catalog.contains(*id) && !catalog.whole().is_deleted(*id) {
            return Err(FeedRefusal::unavailable(
                "this core knows no such object in this shard",
            ));
        }
        let object = catalog.get(*id);
        require(
            object.is_none_or(|object| object.spec.captures_messages()),
            "the object captures no messages",
        )?;
    }
    Ok(ids)
}

pub(super) fn check_message(
    message: &StoredMessage<'_>,
    is_delayed: bool,
) -> Result<(), FeedRefusal> {
    let bytes = message.topic.len() + message.body.len();
    require(bytes <= MAX_MESSAGE_BYTES, "a message is too large")?;
    let is_forbidden = |byte| matches!(byte, b'+' | b'#' | 0);
    let is_topic = !message.topic.is_empty() && !message.topic.bytes().any(is_forbidden);
    require(is_topic, "a message's topic is invalid")?;
    require(
        message.addressees.is_empty(),
        "a message of an object is addressed",
    )?;
    let Some(record) = Record::decode(message.body) else {
        return Err(FeedRefusal::malformed("a message's record is invalid"));
    };
    let due = record.delay.map(|delay| delay.due);
    require(
        due.is_some() == is_delayed,
        "a message's delay does not match its keys",
    )?;
    let mut times = due.into_iter().chain(record.expires);
    require(
        times.all(|time| time <= MAX_TIME),
        "a message's time is out of range",
    )
}

pub(super) fn require(condition: bool, detail: &str) -> Result<(), FeedRefusal> {
    if condition {
        Ok(())
    } else {
        Err(FeedRefusal::malformed(detail))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::ids::{Offset, Revision};
    use crate::message_log::objects::ObjectCommand;
    use crate::message_log::{Addressees, Author, Delay, MessageWriter, ShardState};
    use crate::object::{
        Catalog, CatalogCommand, ObjectKind, ObjectName, ObjectShard, ObjectSpec, Options,
    };
    use crate::retained::QoS;
    use crate::samples::{filter, origin, request};
    use crate::state::command::Batch;
    use crate::topic::name::TopicName;

    const NOW: Timestamp = Timestamp::new(1_000);
    /// Each is repeated or invalid in some combination. Object 3 is a source, and 9 does not exist.
    const KEYS: [&str; 9] = [
        "$object/0\0",
        "$object/1\0",
        "$object/2\0",
        "$object/3\0",
        "$object/9\0",
        "$object/01\0",
        "$object/+2\0",
        "$object/1",
        "t/#\0",
    ];

    fn catalog() -> ShardCatalog {
        let mut catalog = Catalog::default();
        for kind in [ObjectKind::Stream, ObjectKind::Sink, ObjectKind::Source] {
            let create = CatalogCommand::Create {
                name: ObjectName::new("o").unwrap(),
                spec: ObjectSpec::new(kind, vec![filter("t")]),
                secrets: Options::default(),
            };
            catalog.execute(create, NOW).unwrap();
        }
        ShardCatalog::new(catalog, ObjectShard::FIRST)
    }

    fn record(due: Option<Timestamp>) -> Vec<u8> {
        let record = Record {
            qos: QoS::AtLeastOnce,
            retain: false,
            publisher: None,
            expires: None,
            author: Author::default(),
            delay: due.map(|due| Delay {
                due,
                address: Ipv4Addr::LOCALHOST.into(),
                is_stored_user: false,
                is_granted: true,
                stamp: None,
            }),
            properties: &[],
            payload: b"payload",
        };
        record.to_bytes()
    }

    fn append(revision: u64, topic: &str, keys: &str, body: &[u8]) -> ShardCommand {
        let mut messages = MessageWriter::default();
        messages.add(&StoredMessage {
            id: None,
            topic,
            filters: LoggedFor::new(keys),
            addressees: Addressees::default(),
            body,
        });
        ShardCommand::Append {
            view_revision: Revision::new(revision),
            messages: messages.into_bytes(),
        }
    }

    fn forged_append() -> impl Strategy<Value = ShardCommand> {
        let revision = select(vec![0, 0, 0, u64::MAX]);
        let topic = select(vec!["t", "t", "t", "t", "", "t/#"]);
        let keys = prop::collection::vec(select(KEYS.to_vec()), 0..3);
        let body = prop_oneof![
            3 => Just(record(None)),
            2 => select(vec![NOW, Timestamp::NEVER]).prop_map(|due| record(Some(due))),
            1 => prop::collection::vec(any::<u8>(), 0..40),
        ];
        (revision, topic, keys, body).prop_map(|(revision, topic, keys, body)| {
            append(revision, topic, &keys.concat(), &body)
        })
    }

    #[test]
    fn replicant_may_append_to_the_right_shard_but_not_change_objects() {
        let catalog = catalog();
        let is_accepted = |command: &ShardCommand, catalog| {
            check_replicant_write(std::slice::from_ref(command), catalog).is_ok()
        };
        let captured = append(0, "t", "$object/1\0$object/2\0", &record(None));
        let delayed = append(0, "t", KEYS[0], &record(Some(NOW)));
        for command in [captured, delayed] {
            assert!(is_accepted(&command, Some(&catalog)));
            assert!(!is_accepted(&command, None));
        }
        let forget = ShardCommand::Object(ObjectId::new(1), Box::new(ObjectCommand::Forget));
        assert!(!is_accepted(&forget, Some(&catalog)));
    }

    proptest! {
        #[test]
        fn accepted_appends_keep_every_object_consistent_and_readable(
            mut commands in prop::collection::vec(forged_append(), 0..64),
        ) {
            let catalog = catalog();
            commands.retain(|command| {
                check_replicant_write(std::slice::from_ref(command), Some(&catalog)).is_ok()
            });
            // What the index finds for each object.
            let mut indexed = [0; 3];
            for command in &commands {
                let ShardCommand::Append { messages, .. } = command else {
                    unreachable!("only appends are generated");
                };
                for message in read_messages(messages).flatten() {
                    prop_assert!(Record::decode(message.body).is_some());
                    prop_assert!(TopicName::new(message.topic).is_ok());
                    for (id, count) in (0..).zip(&mut indexed) {
                        let key = ObjectId::new(id).key();
                        *count += u64::from(message.filters.filters().any(|other| other == key));
                    }
                }
            }
            let mut state = ShardState::default();
            let requests = vec![request(origin(1, 1), 1, commands)];
            state.apply(state.last_applied().next(), &Batch { time: NOW, requests }, b"entry");
            state.validate();
            let objects = state.objects();
            prop_assert!(objects.ids().all(|id| id.get() < 3));
            for (id, count) in (0..).zip(indexed) {
                prop_assert_eq!(objects.stats(ObjectId::new(id)).held.messages, count);
            }
            let mut stuck = objects.dead_letters_from(ObjectId::DELAYED, Offset::default());
            prop_assert_eq!(stuck.next(), None);
        }
    }
}

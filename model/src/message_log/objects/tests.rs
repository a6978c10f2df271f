//! Tests of the commands that change what objects hold.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::ids::{ObjectId, Offset, Timestamp};
use crate::message_log::{Addressees, LoggedFor, StoredMessage};
use crate::object::{
    Catalog, CatalogCommand, ObjectKind, ObjectName, ObjectSpec, Options, StreamInput, StreamStart,
};
use crate::object::{ObjectShard, ShardCatalog};
use crate::samples::filter;

const ID: ObjectId = ObjectId::new(1);
const NOW: Timestamp = Timestamp::new(1_000);
const UNTRIED: Pending = Pending::new(NOW, 1, 0, NOW);
const DEAD: Pending = Pending {
    due: Timestamp::NEVER,
    failed_attempts: 1,
    time: NOW,
    bytes: 1,
    key: 0,
    last_failure: None,
};

/// Each message has one byte, and its ordinal as its offset.
fn append(tables: &mut ObjectTables, count: u64) {
    let message = StoredMessage {
        id: None,
        topic: "t",
        filters: LoggedFor::new("$object/1\0"),
        addressees: Addressees::default(),
        body: b"",
    };
    let first = tables.stats(ID).appended;
    let mut appended = Appended::default();
    for offset in first..first + count {
        tables.append(&mut appended, &message, Offset::new(offset), NOW);
    }
    tables.finish_append(appended);
}

fn checkpoint(tables: &mut ObjectTables, cursor: u64, unacked: &[(u64, Pending)], acked: &[u64]) {
    let checkpoint = ObjectCheckpoint {
        cursor: ObjectCursor {
            offset: Offset::new(cursor),
            passed: Amount {
                messages: cursor,
                bytes: cursor,
            },
            time: NOW,
        },
        unacked: unacked
            .iter()
            .map(|(offset, row)| (Offset::new(*offset), row.clone()))
            .collect(),
        acked: acked.iter().copied().map(Offset::new).collect(),
    };
    tables.execute(ID, &ObjectCommand::Checkpoint(checkpoint), NOW);
    tables.validate();
}

fn held(tables: &ObjectTables) -> Vec<u64> {
    held_by(tables, ID)
}

fn held_by(tables: &ObjectTables, id: ObjectId) -> Vec<u64> {
    let offsets = (0..tables.stats(id).appended).map(Offset::new);
    let held = offsets.filter(|offset| tables.holds_any(id, *offset, *offset));
    let held: Vec<u64> = held.map(Offset::get).collect();
    assert_eq!(tables.stats(id).held.bytes, held.len() as u64);
    held
}

#[test]
fn late_checkpoint_of_a_deposed_leader_loses_and_revives_nothing() {
    let mut tables = ObjectTables::default();
    append(&mut tables, 8);
    checkpoint(&mut tables, 4, &[(1, DEAD), (2, UNTRIED)], &[]);
    assert_eq!(held(&tables), [1, 2, 4, 5, 6, 7]);
    checkpoint(&mut tables, 3, &[(0, UNTRIED), (1, UNTRIED)], &[]);
    assert_eq!(held(&tables), [1, 2, 4, 5, 6, 7]);
    checkpoint(&mut tables, 6, &[(3, DEAD), (4, UNTRIED)], &[2]);
    assert_eq!(held(&tables), [1, 4, 6, 7]);
    assert_eq!(tables.stats(ID).dead_letters, 1);
}

#[test]
fn rows_restore_the_derived_indexes_and_each_command_visits_few() {
    let count = ObjectTables::ROWS_PER_COMMAND as u64 + 1;
    let mut original = ObjectTables::default();
    append(&mut original, count);
    let dead: Vec<_> = (0..count).map(|offset| (offset, DEAD)).collect();
    checkpoint(&mut original, count, &dead, &[]);
    let mut tables = ObjectTables::default();
    original
        .row_batches()
        .for_each(|rows| tables.apply_rows(rows));
    assert_eq!(tables.stats(ID), original.stats(ID));

    let retry =
        ObjectCommand::Resolve(PendingAction::RetryDeadLetters, Offset::new(0)..Offset::MAX);
    let (_, next) = tables.execute(ID, &retry, NOW).unwrap();
    assert!(tables.dead_letters_from(ID, Offset::new(0)).eq([next]));
    for is_last in [false, true] {
        tables.execute(ID, &ObjectCommand::Forget, NOW);
        tables.validate();
        assert_eq!(tables.is_empty(), is_last);
    }
}

#[test]
fn restore_keeps_the_offsets_of_a_stream_and_reuses_none() {
    let mut catalog = Catalog::default();
    let create = CatalogCommand::Create {
        name: ObjectName::new("s").unwrap(),
        spec: ObjectSpec::new(ObjectKind::Stream, vec![filter("t")]),
        secrets: Options::default(),
    };
    catalog.execute(create, NOW).unwrap();
    let mut backup = ObjectTables::default();
    append(&mut backup, 3);
    // The backup is of a cluster that has just been restored itself.
    backup.rebuild(&ShardCatalog::new(catalog.clone(), ObjectShard::FIRST), NOW);
    let mut issued = backup.stats(ID).next_offset;
    for seconds in [10, 11] {
        let mut tables = backup.clone();
        tables.rebuild(
            &ShardCatalog::new(catalog.clone(), ObjectShard::FIRST),
            NOW.plus_millis(seconds * 1_000),
        );
        append(&mut tables, 100);
        let progress = tables.progress(ID).unwrap();
        assert_eq!(progress.stream_offset(2).get(), 2);
        assert!(progress.stream_offset(3) > issued);
        // A reader of the lost messages continues with the first new one.
        assert_eq!(progress.ordinal(issued), 3);
        assert_eq!(progress.ordinal(progress.stream_offset(50)), 50);
        issued = progress.next_offset();
    }
}

fn place(ordinal: u64) -> Place {
    Place {
        offset: Offset::new(ordinal),
        passed: Amount {
            messages: ordinal,
            bytes: ordinal,
        },
    }
}

fn evict(tables: &mut ObjectTables, gaps: &[(u64, u64)]) {
    let to_gap = |&(start, end): &(u64, u64)| Gap {
        start: place(start),
        end: place(end),
    };
    let eviction = Eviction {
        gaps: gaps.iter().map(to_gap).collect(),
        is_drop: true,
        ..Eviction::default()
    };
    tables.execute(ID, &ObjectCommand::Evict(Box::new(eviction)), NOW);
    tables.validate();
}

#[test]
fn checkpoint_revives_no_message_that_was_removed_meanwhile() {
    let mut tables = ObjectTables::default();
    append(&mut tables, 8);
    evict(&mut tables, &[(1, 2), (3, 6)]);
    assert_eq!(held(&tables), [0, 2, 6, 7]);
    assert_eq!(
        tables.max_held_bytes_in(ID, Offset::new(3)..Offset::new(6)),
        0
    );
    assert_eq!(
        tables.max_held_bytes_in(ID, Offset::new(1)..Offset::new(7)),
        3
    );
    checkpoint(&mut tables, 4, &[(1, DEAD), (2, DEAD), (3, UNTRIED)], &[]);
    assert_eq!(held(&tables), [2, 6, 7]);
    assert_eq!(tables.stats(ID).first_offset.get(), 6);
    assert_eq!(tables.stats(ID).dropped, 4);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// The commands are in any order, as those of deposed leaders and unfenced workers can be.
    #[test]
    fn gaps_agree_with_a_set_of_offsets(
        steps in prop::collection::vec(
            (prop::collection::vec((0..600_u64, 1..4_u64), 0..90), 0..120_u64),
            1..6,
        ),
    ) {
        let mut tables = ObjectTables::default();
        append(&mut tables, 604);
        let mut expected: BTreeSet<u64> = (0..604).collect();
        let mut dropped = 0;
        for (runs, cursor) in steps {
            let earlier = tables.clone();
            let gaps: Vec<_> = runs.iter().map(|(start, length)| (*start, start + length)).collect();
            evict(&mut tables, &gaps);
            let new_gaps = earlier.new_gaps(&tables);
            for offset in gaps.iter().flat_map(|(start, end)| *start..*end) {
                if expected.remove(&offset) {
                    dropped += 1;
                    let is_passed = offset < tables.stats(ID).first_offset.get();
                    let is_new = new_gaps.iter().any(|(_, gap)| {
                        (gap.start.offset..gap.end.offset).contains(&Offset::new(offset))
                    });
                    prop_assert!(is_passed || is_new);
                }
            }
            checkpoint(&mut tables, cursor, &[], &[]);
            expected.retain(|offset| *offset >= cursor);
            prop_assert_eq!(held(&tables), Vec::from_iter(expected.iter().copied()));
            prop_assert_eq!(tables.stats(ID).dropped, dropped);

            let mut restored = earlier.clone();
            restored.apply_rows(earlier.changes_to(&tables));
            prop_assert_eq!(restored.digest(), tables.digest());
            prop_assert_eq!(restored.stats(ID), tables.stats(ID));
        }
    }
}

#[test]
fn gaps_that_contradict_the_stored_ones_are_ignored() {
    let mut tables = ObjectTables::default();
    append(&mut tables, 8);
    evict(&mut tables, &[(2, 3)]);
    for (start, end) in [(6, 5), (5, 5), (7, 9)] {
        evict(&mut tables, &[(start, end)]);
        assert_eq!(held(&tables), [0, 1, 3, 4, 5, 6, 7]);
    }
}

#[test]
fn delayed_message_is_attempted_before_the_retries_that_were_due_earlier() {
    let held_back = Pending {
        due: Timestamp::new(1),
        failed_attempts: 1,
        ..UNTRIED
    };
    let row = |offset, row| ObjectRow::Pending(ObjectId::DELAYED, Offset::new(offset), row);
    let due = |tables: &ObjectTables| -> Vec<u64> {
        let offsets = tables.due(ObjectId::DELAYED, NOW);
        offsets.map(Offset::get).collect()
    };
    let mut tables = ObjectTables::default();
    tables.apply_rows(vec![row(0, Some(UNTRIED)), row(1, Some(UNTRIED))]);
    assert_eq!(due(&tables), [0, 1]);
    tables.apply_rows(vec![row(0, Some(held_back))]);
    assert_eq!(due(&tables), [1, 0]);
    tables.apply_rows(vec![row(0, None)]);
    assert_eq!(due(&tables), [1]);
}

#[test]
fn held_back_messages_are_checked_last_and_few_at_a_time() {
    let row = |offset, reason| {
        let row = Pending {
            failed_attempts: 1,
            last_failure: Some(Failure::Rejected(reason)),
            ..UNTRIED
        };
        ObjectRow::Pending(ObjectId::DELAYED, Offset::new(offset), Some(row))
    };
    let mut tables = ObjectTables::default();
    tables.apply_rows((0..2_000).map(|offset| row(offset, 0x87)).collect());
    tables.apply_rows(vec![row(2_000, 0x97)]);
    let due = tables.due(ObjectId::DELAYED, NOW).map(Offset::get);
    assert!(due.eq([2_000].into_iter().chain(0..1_024)));
}

#[test]
fn principals_and_their_clients_take_turns_among_the_due_messages() {
    // The principal, the client and the due time.
    let messages = [
        (9, 9, 1),
        (9, 9, 1),
        (9, 9, 1),
        (9, 8, 3),
        (9, 8, 2),
        (7, 7, 4),
        (7, 7, NOW.get() + 1),
        (6, 6, NOW.get() + 1),
    ];
    let mut rows = Vec::new();
    for (offset, (principal, client, due)) in (0..).map(Offset::new).zip(messages) {
        let row = Pending::new(NOW, 1, principal, Timestamp::new(due));
        rows.push(ObjectRow::Pending(ObjectId::DELAYED, offset, Some(row)));
        let charge = DelayedCharge {
            principal,
            client,
            bytes: 1,
        };
        rows.push(ObjectRow::DelayedCharge(offset, Some(charge)));
    }
    let due = |tables: &ObjectTables| -> Vec<u64> {
        let offsets = tables.due(ObjectId::DELAYED, NOW);
        offsets.map(Offset::get).collect()
    };
    for rows in [rows.clone(), rows.into_iter().rev().collect()] {
        let mut tables = ObjectTables::default();
        tables.apply_rows(rows);
        assert_eq!(due(&tables), [0, 5, 4, 1, 3, 2]);
        tables.apply_rows(vec![
            ObjectRow::DelayedCharge(Offset::new(4), None),
            ObjectRow::Pending(ObjectId::DELAYED, Offset::new(4), None),
            ObjectRow::Pending(ObjectId::DELAYED, Offset::new(5), None),
            ObjectRow::DelayedCharge(Offset::new(5), None),
        ]);
        assert_eq!(due(&tables), [0, 3, 1, 2]);
    }
}

const SINK: ObjectId = ObjectId::new(2);

fn cursor_at(ordinal: u64) -> ObjectCursor {
    ObjectCursor {
        offset: Offset::new(ordinal),
        passed: place(ordinal).passed,
        time: NOW,
    }
}

fn rewind(tables: &mut ObjectTables, rewinds: u32, ordinal: u64) {
    let rewind = Rewind {
        attachment: Attachment {
            stream: ID,
            rewinds,
        },
        cursor: cursor_at(ordinal),
    };
    tables.execute(SINK, &ObjectCommand::Rewind(Box::new(rewind)), NOW);
    tables.validate();
}

fn deliver(tables: &mut ObjectTables, rewinds: u32, cursor: u64, dead: &[u64]) {
    let checkpoint = ObjectCheckpoint {
        cursor: cursor_at(cursor),
        unacked: dead.iter().map(|at| (Offset::new(*at), DEAD)).collect(),
        acked: Vec::new(),
    };
    let command = match rewinds {
        0 => ObjectCommand::Checkpoint(checkpoint),
        _ => ObjectCommand::RewoundCheckpoint(rewinds, Box::new(checkpoint)),
    };
    tables.execute(SINK, &command, NOW);
    tables.validate();
}

fn expiry(cursor: u64) -> ObjectCommand {
    ObjectCommand::Remove {
        pending: Vec::new(),
        cursor: cursor_at(cursor),
        is_expiry: true,
    }
}

#[test]
fn stream_sink_counts_what_its_stream_removes_and_keeps_its_dead_letters() {
    let mut tables = ObjectTables::default();
    append(&mut tables, 8);
    evict(&mut tables, &[(6, 7)]);
    rewind(&mut tables, 0, 0);
    append(&mut tables, 2);
    deliver(&mut tables, 0, 4, &[0, 2, 3]);
    evict(&mut tables, &[(3, 5), (8, 9)]);
    tables.execute(ID, &expiry(1), NOW);
    assert_eq!(held_by(&tables, SINK), [0, 2, 3, 5, 7, 9]);

    rewind(&mut tables, 1, 0);
    assert_eq!(held_by(&tables, SINK), [0, 1, 2, 3, 5, 7, 9]);
    tables.execute(ID, &expiry(7), NOW);
    assert_eq!(held_by(&tables, SINK), [0, 3, 7, 9]);
    let stats = tables.stats(SINK);
    assert_eq!(
        (stats.dropped, stats.expired, stats.dead_letters),
        (2, 3, 2)
    );
}

#[test]
fn commands_from_before_a_rewind_skip_nothing() {
    let mut tables = ObjectTables::default();
    rewind(&mut tables, 0, 0);
    append(&mut tables, 4);
    for rewinds in [0, 1] {
        deliver(&mut tables, rewinds, 3, &[]);
        assert_eq!(held_by(&tables, SINK), [3]);
        rewind(&mut tables, rewinds + 1, 1);
        deliver(&mut tables, rewinds, 4, &[]);
        let eviction = Eviction {
            cursor: cursor_at(3),
            rewinds,
            ..Eviction::default()
        };
        tables.execute(SINK, &ObjectCommand::Evict(Box::new(eviction)), NOW);
        tables.execute(SINK, &expiry(3), NOW);
        rewind(&mut tables, rewinds, 4);
        assert_eq!(held_by(&tables, SINK), [1, 2, 3]);
    }
}

#[test]
fn rewind_removes_many_dead_letters_in_several_commands() {
    let count = ObjectTables::ROWS_PER_COMMAND as u64 + 1;
    let mut tables = ObjectTables::default();
    append(&mut tables, count);
    rewind(&mut tables, 0, 0);
    deliver(&mut tables, 0, count, &Vec::from_iter(0..count));
    for is_last in [false, true] {
        rewind(&mut tables, 1, 0);
        assert_eq!(tables.is_attached(SINK, 1), is_last);
    }
    assert_eq!(tables.stats(SINK), tables.stats(ID));
}

#[test]
fn restored_stream_sink_continues_although_the_catalog_lacks_its_rewind() {
    let name = ObjectName::new("s").unwrap();
    let mut sink = ObjectSpec::new(ObjectKind::Sink, Vec::new());
    sink.sink_mut().unwrap().input = Some(StreamInput {
        stream: name.clone(),
        start: StreamStart::Earliest,
        rewinds: 0,
    });
    let mut catalog = Catalog::default();
    for spec in [ObjectSpec::new(ObjectKind::Stream, vec![filter("t")]), sink] {
        let create = CatalogCommand::Create {
            name: name.clone(),
            spec,
            secrets: Options::default(),
        };
        catalog.execute(create, NOW).unwrap();
    }
    assert!(
        catalog
            .execute(CatalogCommand::Delete { id: ID }, NOW)
            .is_err()
    );
    let mut original = ObjectTables::default();
    append(&mut original, 3);
    rewind(&mut original, 1, 1);
    let mut tables = ObjectTables::default();
    tables.apply_rows(original.row_batches().flatten().collect());
    assert_eq!(tables.digest(), original.digest());
    tables.rebuild(&ShardCatalog::new(catalog.clone(), ObjectShard::FIRST), NOW);
    append(&mut tables, 1);
    deliver(&mut tables, 0, 2, &[]);
    assert_eq!(held_by(&tables, SINK), [2, 3]);
}

//! The leader's ledgers of all objects, and the work that one step spends on them.
//!
//! An object has a ledger of its waiting messages while it is at least half full, and one of its
//! dead letters while it has any. A new leader counts them all again.

use std::collections::BTreeMap;

use quorate_model::ids::{ObjectId, Offset, Timestamp};
use quorate_model::message_log::Record;
use quorate_model::message_log::objects::{ObjectCommand, ObjectTables, Selection};
use quorate_model::object::{Holding, Object, ObjectKind, Overflow, Part, Publisher, ShardCatalog};
use quorate_model::tenant;

use super::holders::{Cuts, Largest, Tally};
use super::ledger::{Ledger, PageBudget};
use super::limits;
use super::snapshot::ObjectSnapshot;
use crate::message_log::Shard;
use crate::message_log::index::IndexError;

/// Counting follows both the appends and the evictions, so it gets more than those.
const PAGES_TO_COUNT: u32 = 24;
const PAGES_TO_EVICT: u32 = 12;
/// A longer name of a publisher is cut in an object's usage, because every view holds that. A cut
/// name still exceeds this length. It covers the default of `mqtt.max_client_id_bytes`.
pub const MAX_PUBLISHER_NAME_BYTES: usize = 1_024 + tenant::PREFIX_BYTES;

#[derive(Clone, Default)]
pub(super) struct Accounts {
    ledgers: BTreeMap<(ObjectId, Part), Ledger>,
    /// What the ledgers have been told about. Empty while there are none.
    seen: ObjectTables,
    /// Where the previous step has used up its budgets. The next starts after that.
    last_counted: Option<(ObjectId, Part)>,
    last_evicted: Option<(ObjectId, Part)>,
}

#[derive(Default)]
pub(super) struct Evictions {
    pub(super) commands: Vec<(ObjectId, ObjectCommand)>,
    /// Some object may still exceed its limit afterwards.
    pub(super) has_more: bool,
    /// For each object that loses waiting messages to its size limit.
    pub(super) payments: BTreeMap<ObjectId, Payment>,
}

/// The largest publishers that pay for an eviction, with what they held before it.
pub(super) struct Payment {
    largest: Vec<Largest>,
    total: u64,
    /// Whether they were singled out, instead of losing the oldest messages like all others.
    pub(super) is_selective: bool,
}

impl Payment {
    fn new(tally: &Tally, cuts: &Cuts) -> Self {
        let mut largest = tally.largest_payers(cuts);
        largest.truncate(Holding::MAX_REPORTED);
        Self {
            largest,
            total: tally.total(),
            is_selective: cuts.has_payers(),
        }
    }

    /// Reads the names from messages that the eviction may remove. May wait for the disk.
    pub(super) fn name_payers(self, shard: &Shard) -> Result<Vec<Holding>, IndexError> {
        name_all(shard, self.largest, self.total)
    }
}

impl Accounts {
    /// Opens and closes ledgers, and tells them what has changed. Does no I/O.
    pub(super) fn update(&mut self, catalog: &ShardCatalog, tables: &ObjectTables) {
        self.ledgers.retain(|(id, part), ledger| {
            let limit = catalog
                .get(*id)
                .map(|_| limits::limit(*id, *part, catalog, tables));
            // Lower than for opening, so that an object is not counted again and again.
            let is_needed = needs_ledger(*id, *part, tables, ledger.limit() / 3);
            // The limit decides the weights of dead letters, but otherwise only the size of spans.
            let tolerance = match part {
                Part::Waiting => ledger.limit() / 4,
                Part::DeadLetters => 0,
            };
            is_needed && limit.is_some_and(|limit| limit.abs_diff(ledger.limit()) <= tolerance)
        });
        if !self.ledgers.is_empty() {
            self.report_changes(tables);
        }
        for object in catalog.iter() {
            for part in parts_with_ledgers(object.id, catalog, tables) {
                let open = || {
                    Ledger::new(
                        object.id,
                        object.name.tenant(),
                        selection(part),
                        limits::limit(object.id, part, catalog, tables),
                    )
                };
                self.ledgers.entry((object.id, part)).or_insert_with(open);
            }
        }
        for ((id, _), ledger) in &mut self.ledgers {
            let progress = tables.progress(*id);
            ledger.on_cursor(progress.map(|progress| progress.cursor).unwrap_or_default());
        }
        self.seen = if self.ledgers.is_empty() {
            ObjectTables::default()
        } else {
            tables.clone()
        };
    }

    fn report_changes(&mut self, tables: &ObjectTables) {
        for (id, offset) in self.seen.changed_pending(tables) {
            let rows = [self.seen.pending(id, offset), tables.pending(id, offset)];
            for part in [Part::Waiting, Part::DeadLetters] {
                if let Some(ledger) = self.ledgers.get_mut(&(id, part)) {
                    ledger.on_row_changed(offset, rows);
                }
            }
            // The cursor may not reach a retry in a gap for a long time.
            if let [Some(retry), None] = rows.map(|row| row.filter(|row| !row.is_dead_letter()))
                && tables.next_held(id, offset) > offset
                && let Some(ledger) = self.ledgers.get_mut(&(id, Part::Waiting))
            {
                ledger.on_gap(offset..offset.next(), retry.bytes.into());
            }
        }
        for (id, gap) in self.seen.new_gaps(tables) {
            if let Some(ledger) = self.ledgers.get_mut(&(id, Part::Waiting)) {
                // A gap that has grown may start in a span that has not changed.
                let start = self.seen.next_held(id, gap.start.offset);
                let later = self.seen.gaps_after(id, gap.start.offset);
                let joined = later.take_while(|old| old.start.offset < gap.end.offset);
                let added = joined.fold(gap.amount(), |rest, old| rest - old.amount());
                ledger.on_gap(start..gap.end.offset, added.bytes);
            }
        }
    }

    /// Whether there is any ledger, or `update` would open one.
    pub(super) fn is_needed(&self, catalog: &ShardCatalog, tables: &ObjectTables) -> bool {
        let needs_ledger = |object: &Object| {
            parts_with_ledgers(object.id, catalog, tables)
                .next()
                .is_some()
        };
        !self.ledgers.is_empty() || catalog.iter().any(needs_ledger)
    }

    pub(super) fn ledger(&self, id: ObjectId, part: Part) -> Option<&Ledger> {
        self.ledgers.get(&(id, part))
    }

    /// The ledgers after `last`, and then the others.
    fn in_turn(&self, last: Option<(ObjectId, Part)>) -> Vec<(ObjectId, Part)> {
        let mut keys: Vec<_> = self.ledgers.keys().copied().collect();
        let passed = keys.partition_point(|key| Some(*key) <= last);
        keys.rotate_left(passed);
        keys
    }

    /// Counts some messages of the `snapshot` last passed to `update`. Returns whether any are
    /// left. May wait for the disk.
    pub(super) fn count(
        &mut self,
        shard: &Shard,
        snapshot: &ObjectSnapshot,
    ) -> Result<bool, IndexError> {
        let mut budget = PageBudget(PAGES_TO_COUNT);
        for key in self.in_turn(self.last_counted) {
            if let Some(ledger) = self.ledgers.get_mut(&key) {
                ledger.count(shard, snapshot, &mut budget)?;
            }
            if budget.is_used_up() {
                self.last_counted = Some(key);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether [`Self::evict`] has anything to do.
    pub(super) fn has_excess(&self, catalog: &ShardCatalog, tables: &ObjectTables) -> bool {
        let mut ledgers = self.ledgers.iter();
        ledgers.any(|((id, part), ledger)| {
            let object = catalog.get(*id);
            object.is_some_and(|object| excess(object, *part, catalog, tables, ledger) > 0)
        })
    }

    /// Plans to remove some of what exceeds the size limits from the `snapshot` last passed to
    /// `update`. `unexpired` is what the age limits leave of it. The ledgers assume that the commands
    /// commit, so call this on a copy until they have. May wait for the disk.
    pub(super) fn evict(
        &mut self,
        shard: &Shard,
        snapshot: &ObjectSnapshot,
        unexpired: &ObjectTables,
        catalog: &ShardCatalog,
    ) -> Result<Evictions, IndexError> {
        let mut budget = PageBudget(PAGES_TO_EVICT);
        let mut commands = Vec::new();
        let mut payments = BTreeMap::new();
        let tables = &snapshot.tables;
        for key in self.in_turn(self.last_evicted) {
            let (id, part) = key;
            let Some((object, ledger)) = catalog.get(id).zip(self.ledgers.get_mut(&key)) else {
                continue;
            };
            let excess = excess(object, part, catalog, unexpired, ledger);
            if excess == 0 {
                continue;
            }
            let is_out_of_gaps =
                part == Part::Waiting && tables.gap_count(id) >= ObjectTables::MAX_GAPS;
            let tally = ledger.counted();
            let mut cuts = if tally.is_even(excess) || is_out_of_gaps {
                Cuts {
                    oldest: excess,
                    ..Cuts::default()
                }
            } else {
                tally.cuts(excess)
            };
            if cuts.oldest > 0 {
                let removal = match part {
                    Part::Waiting => limits::oldest_waiting(id, tables, cuts.oldest),
                    Part::DeadLetters => {
                        let weight = |bytes| ledger.weight(bytes);
                        limits::oldest_dead_letters(id, tables, cuts.oldest, weight)
                    }
                };
                let command = removal.command(id, snapshot)?;
                commands.extend(command.map(|command| (id, command)));
            }
            if part == Part::Waiting {
                payments.insert(id, Payment::new(&tally, &cuts));
            }
            let evictions = ledger.take_payments(shard, snapshot, &mut cuts, &mut budget)?;
            for eviction in evictions {
                let command = ObjectCommand::Evict(Box::new(eviction));
                // The ledger has deducted these messages, so their removal is no news to it.
                self.seen.execute(id, &command, Timestamp::default());
                commands.push((id, command));
            }
            if budget.is_used_up() {
                self.last_evicted = Some(key);
                break;
            }
        }
        let has_more = !commands.is_empty() || budget.is_used_up();
        Ok(Evictions {
            commands,
            has_more,
            payments,
        })
    }
}

const fn selection(part: Part) -> Selection {
    match part {
        Part::Waiting => Selection::Waiting,
        Part::DeadLetters => Selection::DeadLetters,
    }
}

/// What counts towards the limit for `part`.
pub(super) fn held_bytes(id: ObjectId, part: Part, tables: &ObjectTables) -> u64 {
    match part {
        // They count towards the limit of the sink's stream.
        Part::Waiting if tables.attachment(id).is_some() => 0,
        Part::Waiting => tables.waiting(id).bytes,
        Part::DeadLetters => tables.dead_letters(id).bytes,
    }
}

fn parts_with_ledgers(
    id: ObjectId,
    catalog: &ShardCatalog,
    tables: &ObjectTables,
) -> impl Iterator<Item = Part> {
    let half_full = limits::limit(id, Part::Waiting, catalog, tables) / 2;
    let parts = [Part::Waiting, Part::DeadLetters].into_iter();
    parts.filter(move |part| needs_ledger(id, *part, tables, half_full))
}

fn needs_ledger(id: ObjectId, part: Part, tables: &ObjectTables, min_waiting_bytes: u64) -> bool {
    match part {
        Part::Waiting => held_bytes(id, part, tables) >= min_waiting_bytes,
        Part::DeadLetters => held_bytes(id, part, tables) > 0,
    }
}

/// How much of what is counted must be removed.
fn excess(
    object: &Object,
    part: Part,
    catalog: &ShardCatalog,
    tables: &ObjectTables,
    ledger: &Ledger,
) -> u64 {
    let limit = limits::limit(object.id, part, catalog, tables);
    let held = match (part, object.spec.overflow) {
        (Part::Waiting, Overflow::Refuse) => return 0,
        // Such a source leaves further messages on its server instead.
        (_, Overflow::Refuse) if object.spec.kind() == ObjectKind::Source => return 0,
        (Part::Waiting, Overflow::DropOldest) => tables.waiting(object.id).bytes,
        (Part::DeadLetters, _) => ledger.counted_weight(),
    };
    if held <= limit {
        return 0;
    }
    let counted = ledger.counted_weight().min(held);
    counted.saturating_sub(limits::size_after_removal(limit))
}

/// Reads the names of the largest holders. May wait for the disk.
pub(super) fn name_largest(shard: &Shard, tally: &Tally) -> Result<Vec<Holding>, IndexError> {
    name_all(shard, tally.largest(), tally.total())
}

fn name_all(shard: &Shard, ranked: Vec<Largest>, total: u64) -> Result<Vec<Holding>, IndexError> {
    let mut holdings = Vec::new();
    for largest in ranked.into_iter().take(Holding::MAX_REPORTED) {
        let Some(publisher) = name(shard, largest)? else {
            continue;
        };
        let percent = (largest.count.weight * 100).div_ceil(total) as u8;
        holdings.push(Holding { publisher, percent });
    }
    Ok(holdings)
}

/// `None` for anonymous clients of which none stands out.
fn name(shard: &Shard, largest: Largest) -> Result<Option<Publisher>, IndexError> {
    let publisher = read_publisher(shard, largest.count.last)?;
    if largest.is_one_client {
        return Ok(publisher);
    }
    let principal = publisher.and_then(|publisher| publisher.principal);
    Ok(principal.map(|principal| Publisher {
        principal: Some(principal),
        client_id: None,
    }))
}

/// Reads the name of the largest holder of delayed messages. May wait for the disk.
pub(super) fn name_largest_delayed(shard: &Shard) -> Result<Vec<Holding>, IndexError> {
    let tables = shard.objects();
    let Some(holder) = tables.largest_delayed_holder() else {
        return Ok(Vec::new());
    };
    let Some(mut publisher) = read_publisher(shard, holder.offset)? else {
        return Ok(Vec::new());
    };
    // For this quota, each anonymous client is a principal of its own.
    if !holder.is_one_client && publisher.principal.is_some() {
        publisher.client_id = None;
    }
    let total = ObjectTables::delayed_charge(tables.stats(ObjectId::DELAYED).held);
    let percent = (holder.charge * 100).div_ceil(total).min(100) as u8;
    Ok(vec![Holding { publisher, percent }])
}

/// `None` if the message has been removed.
fn read_publisher(shard: &Shard, offset: Offset) -> Result<Option<Publisher>, IndexError> {
    let mut publisher = None;
    shard.read_messages_while(&[offset], usize::MAX, |message| {
        let author = Record::decode(message.body).map(|record| record.author);
        publisher = author.map(|author| Publisher {
            principal: author.principal.map(shorten),
            client_id: author.client_id.map(shorten),
        });
        true
    })?;
    Ok(publisher)
}

fn shorten(name: &str) -> String {
    if name.len() <= MAX_PUBLISHER_NAME_BYTES {
        return name.to_owned();
    }
    let end = name.ceil_char_boundary(MAX_PUBLISHER_NAME_BYTES);
    format!("{}…", &name[..end])
}

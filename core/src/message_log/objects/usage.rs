//! Decides what the leader reports to operators about an object: the time until it is full, its
//! largest holders and its cap. Each report is a command to the metadata group, so only material
//! changes count.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_model::ids::ObjectId;
use quorate_model::message_log::objects::ObjectTables;
use quorate_model::object::{
    Catalog, Holding, Object, ObjectKind, ObjectStatus, ObjectUsage, Overflow, Part,
};
use tokio::time::Instant;

use super::accounts::{Accounts, held_bytes};
use super::forecast::Forecast;
use super::holders::Tally;

pub(super) const INTERVAL: Duration = Duration::from_secs(5);
const MATERIAL_PERCENT: u8 = 5;

#[derive(Default)]
pub(super) struct Reporter {
    forecasts: BTreeMap<ObjectId, Forecast>,
    /// The version of each ledger from which the holders were last named, and when that was.
    named: BTreeMap<(ObjectId, Part), (u64, Instant)>,
    /// The delayed messages have no ledger.
    delayed_named_at: Option<Instant>,
    /// For the objects that have dropped messages under this leader, while their alarm lasts.
    payers: BTreeMap<ObjectId, NamedPayers>,
}

/// The publishers that paid for an object's latest eviction.
struct NamedPayers {
    holdings: Vec<Holding>,
    named_at: Instant,
    reported_at: Option<Instant>,
}

/// What is to become of the holders in a report.
pub(super) enum Holders {
    Unchanged,
    None,
    LargestOf(Tally),
    LargestOfDelayed,
    Named(Vec<Holding>),
}

impl Reporter {
    pub(super) fn retain(&mut self, exists: impl Fn(ObjectId) -> bool) {
        self.forecasts.retain(|id, _| exists(*id));
        self.named.retain(|(id, _), _| exists(*id));
    }

    pub(super) fn retain_payers(&mut self, is_dropping: impl Fn(ObjectId) -> bool) {
        self.payers.retain(|id, _| is_dropping(*id));
    }

    pub(super) fn has_payers_within(&self, id: ObjectId, age: Duration) -> bool {
        let payers = self.payers.get(&id);
        payers.is_some_and(|payers| !payers.holdings.is_empty() && payers.named_at.elapsed() < age)
    }

    pub(super) fn set_payers(&mut self, id: ObjectId, holdings: Vec<Holding>) {
        let reported_at = self.payers.get(&id).and_then(|payers| payers.reported_at);
        let payers = NamedPayers {
            holdings,
            named_at: Instant::now(),
            reported_at,
        };
        self.payers.insert(id, payers);
    }

    /// Replaces [`Self::holders`] for an object that drops messages. What an eviction leaves may
    /// all belong to bystanders.
    pub(super) fn payers(&mut self, id: ObjectId, old: &ObjectUsage, is_urgent: bool) -> Holders {
        self.named.remove(&(id, Part::Waiting));
        let was_filling = old.full_in_secs.is_some();
        let Some(payers) = self.payers.get_mut(&id) else {
            // Otherwise the previous leader has named them.
            return if was_filling {
                Holders::None
            } else {
                Holders::Unchanged
            };
        };
        let is_due = payers.reported_at.is_none_or(|at| at.elapsed() >= INTERVAL);
        if !is_due && !is_urgent && !was_filling {
            return Holders::Unchanged;
        }
        payers.reported_at = Some(Instant::now());
        Holders::Named(payers.holdings.clone())
    }

    /// `None` once the object drops or refuses, which has an alarm of its own.
    pub(super) fn seconds_left(
        &mut self,
        object: &Object,
        max_bytes: u64,
        status: &ObjectStatus,
        tables: &ObjectTables,
        now: Instant,
    ) -> Option<u64> {
        let spec = &object.spec;
        let bytes = held_bytes(object.id, Part::Waiting, tables);
        let is_meant_to_fill =
            spec.kind() == ObjectKind::Stream && spec.overflow == Overflow::DropOldest;
        let has_only_retries = spec.kind() == ObjectKind::Source;
        if is_meant_to_fill || has_only_retries || !Forecast::is_needed(bytes, max_bytes) {
            self.forecasts.remove(&object.id);
            return None;
        }
        let forecast = self.forecasts.entry(object.id);
        let forecast = forecast.or_insert_with(|| Forecast::new(now, bytes));
        let seconds = forecast.update(now, bytes, max_bytes);
        let is_at_limit = status.is_dropping && bytes >= max_bytes - max_bytes / 10;
        if is_at_limit || status.is_refusing() {
            return None;
        }
        seconds
    }

    /// An alarm must name its cause from the start, so a new status `is_urgent`.
    pub(super) fn holders(
        &mut self,
        key: (ObjectId, Part),
        accounts: &Accounts,
        tables: &ObjectTables,
        is_urgent: bool,
    ) -> Holders {
        let (id, part) = key;
        let Some(ledger) = accounts.ledger(id, part) else {
            self.named.remove(&key);
            return Holders::None;
        };
        let is_due = self.named.get(&key).is_none_or(|(version, at)| {
            *version != ledger.version() && (is_urgent || at.elapsed() >= INTERVAL)
        });
        let expected = held_bytes(id, part, tables).min(ledger.limit());
        if !is_due || ledger.counted_weight() < expected - expected / 4 {
            return Holders::Unchanged;
        }
        self.named.insert(key, (ledger.version(), Instant::now()));
        Holders::LargestOf(ledger.counted())
    }

    /// Like [`Self::holders`], for the delayed messages, whose status is `status`.
    pub(super) fn delayed_holders(&mut self, status: &ObjectStatus, is_urgent: bool) -> Holders {
        if !status.is_refusing() {
            return Holders::None;
        }
        let named_at = self.delayed_named_at;
        if !is_urgent && named_at.is_some_and(|at| at.elapsed() < INTERVAL) {
            return Holders::Unchanged;
        }
        self.delayed_named_at = Some(Instant::now());
        Holders::LargestOfDelayed
    }
}

/// The size of `part` that the object's other partitions are to assume. Their errors add up to
/// 1/32 of its limit.
pub(super) fn reported_bytes(
    catalog: &Catalog,
    id: ObjectId,
    part: Part,
    tables: &ObjectTables,
) -> u64 {
    let partitions = catalog.live_partitions_of(id).count() as u64;
    let Some(object) = catalog.get(id).filter(|_| partitions > 1) else {
        return 0;
    };
    let reported = catalog.usage(id).bytes(part);
    let held = held_bytes(id, part, tables);
    let is_close = held.abs_diff(reported) <= object.spec.max_bytes / 32 / partitions;
    if is_close && held > 0 { reported } else { held }
}

pub(super) fn is_material(old: &ObjectUsage, new: &ObjectUsage) -> bool {
    let is_same_time = match (old.full_in_secs, new.full_in_secs) {
        (Some(old), Some(new)) => old.abs_diff(new) <= (old / 5).max(INTERVAL.as_secs()),
        (old, new) => old == new,
    };
    let is_same_cap = match (old.cap_bytes, new.cap_bytes) {
        (Some(old), Some(new)) => old.abs_diff(new) <= old / 16,
        (old, new) => old == new,
    };
    !is_same_time
        || old.waiting_bytes != new.waiting_bytes
        || old.dead_letter_bytes != new.dead_letter_bytes
        || old.waiting_publishers != new.waiting_publishers
        || !is_same_cap
        || !are_alike(&old.largest, &new.largest)
        || !are_alike(&old.largest_in_dead_letters, &new.largest_in_dead_letters)
}

fn are_alike(old: &[Holding], new: &[Holding]) -> bool {
    let is_alike = |(old, new): (&Holding, &Holding)| {
        old.publisher == new.publisher && old.percent.abs_diff(new.percent) < MATERIAL_PERCENT
    };
    old.len() == new.len() && old.iter().zip(new).all(is_alike)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cap_is_reported_when_it_starts_ends_or_changes_materially() {
        let [none, low, similar, high] =
            [None, Some(100), Some(105), Some(120)].map(|cap_bytes| ObjectUsage {
                cap_bytes,
                ..ObjectUsage::default()
            });
        assert!(is_material(&none, &low) && is_material(&low, &none));
        assert!(is_material(&low, &high) && !is_material(&low, &similar));
    }
}

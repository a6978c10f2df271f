//! Orders the changes of a plan, and checks that the catalog and the tenant have room for them.
//!
//! A plan is not committed atomically, and a deletion cannot be undone. Deletions therefore come
//! last, except for those whose room another change needs. The checks predict those of the state
//! machine, which has the final say.

use std::collections::{BTreeMap, VecDeque};

use quorate_admin::api::{ChangeAction, Problem};
use quorate_model::ids::TenantId;
use quorate_model::limits::CommandLimit;
use quorate_model::object::{
    Catalog, CatalogCommand, CatalogRejection, MAX_CONNECTORS, MAX_OBJECTS, MAX_SINKS_PER_STREAM,
    Object, ObjectName,
};
use quorate_model::quota::Exceeded;
use quorate_model::state::reply::Rejection;

use super::declarations::Change;
use crate::admin::problems::from_rejection;

/// Keeps a Raft entry within its limit even if every change is of the largest size.
const MAX_BATCH_CHANGES: usize = 20;

/// What a tenant's storage quota leaves for the reservations of its objects.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    pub(super) max_stored_bytes: u64,
    /// Retained messages, sessions and wills.
    pub(super) used_bytes: u64,
}

/// What a deletion frees, or another change takes.
#[derive(Debug, Default)]
struct Footprint {
    /// Negative for an update that lowers a size limit.
    reserved_bytes: i128,
    partitions: usize,
    workers: usize,
    /// The stream that the sink reads.
    stream: Option<ObjectName>,
}

impl Footprint {
    fn of_object(catalog: &Catalog, object: &Object) -> Self {
        let is_connector = object.spec.connector().is_some();
        let live = catalog.live_partitions_of(object.id).count();
        Self {
            reserved_bytes: i128::from(object.spec.reserved_bytes()),
            partitions: catalog.partitions_of(object.id).count(),
            workers: if is_connector { live } else { 0 },
            stream: object.spec.input_stream().cloned(),
        }
    }

    fn of_change(catalog: &Catalog, change: &Change) -> Self {
        let (old, new) = match &change.command {
            CatalogCommand::Create { spec, .. } => (None, spec),
            CatalogCommand::Update { expected, spec, .. } => (Some(expected), spec),
            CatalogCommand::Delete { id } => {
                let object = catalog.get(*id);
                return object.map_or_else(Self::default, |old| Self::of_object(catalog, old));
            }
            _ => return Self::default(),
        };
        // Another number of partitions adds a whole generation of them.
        let partitions = if old.is_some_and(|old| old.partitions() == new.partitions()) {
            0
        } else {
            usize::from(new.partitions().get())
        };
        let is_connector = new.connector().is_some();
        let freed_bytes = old.map_or(0, |old| old.reserved_bytes());
        Self {
            reserved_bytes: i128::from(new.reserved_bytes()) - i128::from(freed_bytes),
            partitions,
            workers: if is_connector { partitions } else { 0 },
            stream: new.input_stream().filter(|_| old.is_none()).cloned(),
        }
    }
}

/// The limit that a change would exceed.
#[derive(Clone, Copy, Debug)]
enum Shortage {
    /// With the tenant's `max_stored_bytes`.
    Bytes(u64),
    Partitions,
    Workers,
    SinksOfStream,
}

impl Shortage {
    fn is_eased_by(self, freed: &Footprint, needed: &Footprint) -> bool {
        match self {
            Self::Bytes(_) | Self::Partitions => true,
            Self::Workers => freed.workers > 0,
            Self::SinksOfStream => freed.stream == needed.stream,
        }
    }
}

/// The rows of a table that all tenants share. `own <= total`.
#[derive(Clone, Copy, Debug, Default)]
struct Rows {
    own: usize,
    total: usize,
}

/// The catalog's usage after the changes that have been scheduled.
#[derive(Debug)]
struct Usage {
    tenant: TenantId,
    reserved_bytes: i128,
    partitions: Rows,
    workers: Rows,
    sinks: BTreeMap<ObjectName, usize>,
}

impl Usage {
    fn of(catalog: &Catalog, tenant: TenantId) -> Self {
        let mut usage = Self {
            tenant,
            reserved_bytes: 0,
            partitions: Rows::default(),
            workers: Rows::default(),
            sinks: BTreeMap::new(),
        };
        for object in catalog.iter() {
            let footprint = Footprint::of_object(catalog, object);
            if object.name.tenant() == tenant {
                usage.add(&footprint);
            } else {
                usage.partitions.total += footprint.partitions;
                usage.workers.total += footprint.workers;
            }
        }
        usage
    }

    fn add(&mut self, taken: &Footprint) {
        self.reserved_bytes += taken.reserved_bytes;
        self.partitions.own += taken.partitions;
        self.partitions.total += taken.partitions;
        self.workers.own += taken.workers;
        self.workers.total += taken.workers;
        if let Some(stream) = &taken.stream {
            *self.sinks.entry(stream.clone()).or_default() += 1;
        }
    }

    fn remove(&mut self, freed: &Footprint) {
        self.reserved_bytes -= freed.reserved_bytes;
        self.partitions.own -= freed.partitions;
        self.partitions.total -= freed.partitions;
        self.workers.own -= freed.workers;
        self.workers.total -= freed.workers;
        if let Some(stream) = &freed.stream {
            *self.sinks.entry(stream.clone()).or_default() -= 1;
        }
    }

    /// `peak_bytes` is the most that a tenant with a budget should reserve along the way.
    fn shortage(
        &self,
        needed: &Footprint,
        budget: Option<Budget>,
        peak_bytes: i128,
    ) -> Option<Shortage> {
        let fits = |added: usize, rows: Rows, limit: usize| {
            self.tenant.has_room_for(added, rows.own, rows.total, limit)
        };
        let sinks = needed.stream.as_ref().and_then(|name| self.sinks.get(name));
        if sinks.is_some_and(|count| *count >= MAX_SINKS_PER_STREAM) {
            return Some(Shortage::SinksOfStream);
        }
        if !fits(needed.workers, self.workers, MAX_CONNECTORS) {
            return Some(Shortage::Workers);
        }
        if !fits(needed.partitions, self.partitions, MAX_OBJECTS) {
            return Some(Shortage::Partitions);
        }
        let budget = budget.filter(|_| needed.reserved_bytes > 0)?;
        let available = i128::from(budget.max_stored_bytes) - i128::from(budget.used_bytes);
        if self.reserved_bytes + needed.reserved_bytes > available.min(peak_bytes) {
            return Some(Shortage::Bytes(budget.max_stored_bytes));
        }
        None
    }

    fn rejection(&self, shortage: Shortage) -> Rejection {
        match shortage {
            Shortage::Bytes(limit) => Rejection::from(Exceeded {
                kind: CommandLimit::TenantReservedBytes,
                limit,
            }),
            Shortage::SinksOfStream => Rejection::Catalog(CatalogRejection::TooManySinks),
            Shortage::Partitions | Shortage::Workers if self.tenant.is_default() => {
                Rejection::Catalog(CatalogRejection::TooMany)
            }
            Shortage::Partitions | Shortage::Workers => {
                Rejection::Catalog(CatalogRejection::TenantShare)
            }
        }
    }
}

/// Fails if a change does not fit even after all deletions. `changes` were planned for `catalog`,
/// and delete a stream only after its sinks.
pub(super) fn order(
    changes: Vec<Change>,
    catalog: &Catalog,
    tenant: TenantId,
    budget: Option<Budget>,
) -> Result<Vec<Change>, Problem> {
    let mut usage = Usage::of(catalog, tenant);
    let mut final_bytes = usage.reserved_bytes;
    let mut deletions = VecDeque::new();
    let mut others = Vec::new();
    for change in changes {
        let footprint = Footprint::of_change(catalog, &change);
        if is_deletion(&change) {
            final_bytes -= footprint.reserved_bytes;
            deletions.push_back((change, footprint));
        } else {
            final_bytes += footprint.reserved_bytes;
            others.push((change, footprint));
        }
    }
    // A higher peak would take room from the tenant's backlogs, which `loss` has not counted.
    let peak_bytes = usage.reserved_bytes.max(final_bytes);
    others.sort_by_key(|(_, footprint)| footprint.reserved_bytes >= 0);

    let mut ordered = Vec::new();
    for (change, needed) in others {
        while let Some(shortage) = usage.shortage(&needed, budget, peak_bytes) {
            let position = deletions
                .iter()
                .position(|(_, freed)| shortage.is_eased_by(freed, &needed));
            let Some((deletion, freed)) = position.and_then(|index| deletions.remove(index)) else {
                let problem = from_rejection(&usage.rejection(shortage));
                let error = format!("{}: {}", change.subject(), problem.error);
                return Err(Problem { error, ..problem });
            };
            usage.remove(&freed);
            ordered.push(deletion);
        }
        usage.add(&needed);
        ordered.push(change);
    }
    ordered.extend(deletions.into_iter().map(|(deletion, _)| deletion));
    Ok(ordered)
}

/// Splits ordered changes into Raft entries. The commands of an entry fail one by one, so a deletion
/// never follows another kind of change in the same entry.
pub(super) fn batches(changes: &mut [Change]) -> Vec<&mut [Change]> {
    let runs = changes.chunk_by_mut(|earlier, later| is_deletion(earlier) || !is_deletion(later));
    runs.flat_map(|run| run.chunks_mut(MAX_BATCH_CHANGES))
        .collect()
}

fn is_deletion(change: &Change) -> bool {
    change.info.action == ChangeAction::Delete
}

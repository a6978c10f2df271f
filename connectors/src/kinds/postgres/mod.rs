//! The PostgreSQL sink. A request is one pipelined transaction, with one bound array of text for
//! each column, which the server converts to the column's type. If the table rejects rows, the
//! server also finds out which, so the number of round trips does not depend on them. Nothing
//! outlives a transaction, so that a pooler can share the sessions.
//!
//! - `presence`: reads and corrects a table of clients.
//! - `values`: converts a message to a row.
//! - `plan`: writes the statements.
//! - `locks`: keeps concurrent upserts from deadlocking.
//! - `pool`: the connections.
//! - `errors`: tells a bad row from a bad server.

mod errors;
mod locks;
mod plan;
mod pool;
mod presence;
mod values;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join3};
use parking_lot::Mutex;
use quorate_model::stable_hash::stable_hash;
use tokio::time::Instant;
use tokio_postgres::Error;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};

use self::errors::{blame_server, blames_statement, classify, may_blame_row, rejection};
use self::locks::{KeyLocks, Keys};
use self::plan::{
    Conflict, DESCRIBE, Description, LIST_REJECTED, MAX_REJECTION_BYTES, Plan, TABLE, TableSpec,
    UPSERT_KEY, UPSERT_VERSION,
};
use self::pool::{CONCURRENCY, Connection, Pool, SSL_MODE};
use self::presence::ClientTable;
use self::values::{Cells, cells};
use crate::contract::{
    Attempt, Delivery, Encoded, Fault, Kind, Limits, Open, OpenedSink, Order, Outcome,
    PresenceTable, SendError, Sending, Sink, Unavailable, encode_all,
};
use crate::settings::{EditionId, OptionSpec, PerEdition, Settings, TIMEOUT};

const SHARED_TABLE: OptionSpec = OptionSpec::new(
    "shared_table",
    "Other clusters fill this presence table too, so do not correct the rows of unknown clients",
)
.switch("false");

pub(super) const SINK: Kind = Kind {
    name: "PostgreSQL",
    schemes: &["postgres", "postgresql"],
    example_url: "postgres://USER:PASSWORD@HOST:5432/DATABASE",
    own_options: &[
        TABLE,
        UPSERT_KEY,
        UPSERT_VERSION,
        SSL_MODE,
        CONCURRENCY,
        SHARED_TABLE,
    ],
    open: Open::Sink(open),
};

const MAX_ROWS: usize = 4_096;
/// How soon a change of the table is noticed. Until then, values are cast to its former types.
const PLAN_LIFETIME: Duration = Duration::from_secs(2);
/// For this long after a rejected row, requests expect more, and do not try a plain `INSERT` first.
const REJECTION_MEMORY: Duration = Duration::from_secs(1);

type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);
type Row<'a> = Encoded<'a, Cells<'a>>;
/// By the index of the row.
type Rejections = BTreeMap<usize, Outcome>;

struct PostgresSink<'a> {
    pool: Pool,
    locks: KeyLocks,
    tables: PerEdition<Table<'a>>,
    current: EditionId,
    order: Order,
    is_shared_table: bool,
    timeout: Duration,
    max_rows: Mutex<usize>,
}

/// The table of one edition.
struct Table<'a> {
    spec: TableSpec<'a>,
    /// For a table that is missing or does not fit. An earlier edition's may be gone for good, so
    /// its messages become dead letters if newer ones succeed.
    schema_fault: Fault,
    plan: Mutex<Option<(Instant, Arc<Plan>)>>,
    rejected_at: Mutex<Option<Instant>>,
}

fn open(settings: &Settings) -> OpenedSink<'_> {
    let mut order = Order::PerPublisher;
    let mut tables = settings.per_edition(|edition| {
        let spec = TableSpec::new(edition)?;
        if spec.needs_total_order() {
            order = Order::Total;
        }
        Ok(Table {
            spec,
            schema_fault: Fault::Ambiguous,
            plan: Mutex::default(),
            rejected_at: Mutex::default(),
        })
    })?;
    let current = settings.current_edition();
    tables[current].schema_fault = Fault::Unavailable;
    let timeout = settings.duration(TIMEOUT)?;
    Ok(Box::new(PostgresSink {
        pool: Pool::new(settings)?,
        // The server may then wait for a lock for half the timeout, and must still respond in time.
        locks: KeyLocks::new(timeout / 3),
        tables,
        current,
        order,
        is_shared_table: settings.is_on(SHARED_TABLE)?,
        timeout,
        max_rows: Mutex::new(MAX_ROWS),
    }))
}

impl Sink for PostgresSink<'_> {
    fn limits(&self) -> Limits {
        let rows = *self.max_rows.lock();
        Limits {
            messages: rows,
            messages_per_publisher: rows,
            requests: self.pool.limit(),
            order: self.order,
            timeout_fault: Fault::Stalled,
        }
    }

    fn connect(&self) -> Attempt<'_, ()> {
        Box::pin(async move {
            let checked = self.check().await;
            let (connection, _) = checked.map_err(|error| Unavailable::new(error.reason))?;
            self.pool.put_back(connection);
            Ok(())
        })
    }

    fn send<'a>(&'a self, request: &'a [&'a Delivery<'a>]) -> Sending<'a> {
        Box::pin(async move {
            let Some(first) = request.first() else {
                return Ok(());
            };
            let connection = self.pool.take().await?;
            let started = Instant::now();
            let table = &self.tables[first.edition];
            let result = table.write(&connection, &self.locks, request).await;
            let fault = result.as_ref().err().map(|error| error.fault);
            if matches!(fault, None | Some(Fault::Stalled)) {
                let mut max_rows = self.max_rows.lock();
                *max_rows = row_limit(*max_rows, request.len(), started.elapsed(), self.timeout);
            }
            // The server may have become a standby, and a new connection finds the primary.
            if fault != Some(Fault::Unavailable) {
                self.pool.put_back(connection);
            }
            result
        })
    }

    fn presence_table(&self) -> Attempt<'_, Option<Box<dyn PresenceTable + '_>>> {
        Box::pin(async move {
            if self.is_shared_table {
                return Ok(None);
            }
            let checked = self.check().await;
            let (connection, plan) = checked.map_err(|error| Unavailable::new(error.reason))?;
            let Some(table) = ClientTable::new(&self.pool, &plan) else {
                return Ok(None);
            };
            self.pool.put_back(connection);
            let table: Box<dyn PresenceTable> = Box::new(table);
            Ok(Some(table))
        })
    }
}

impl PostgresSink<'_> {
    async fn check(&self) -> Result<(Connection, Arc<Plan>), SendError> {
        let connection = self.pool.take().await?;
        let table = &self.tables[self.current];
        let plan = table.prepare(&connection).await?;
        table.check(&connection, &plan).await?;
        Ok((connection, plan))
    }
}

impl Table<'_> {
    async fn write<'a>(
        &self,
        connection: &Connection,
        locks: &KeyLocks,
        request: &[&'a Delivery<'a>],
    ) -> Result<(), SendError> {
        let plan = match self.plan_within(PLAN_LIFETIME) {
            Some(plan) => plan,
            None => self.prepare(connection).await?,
        };
        let mut rows = encode_all(
            request,
            |delivery| cells(&plan.columns, delivery),
            |row| row.iter().flatten().map(|cell| cell.len()).sum(),
        );
        if rows.is_empty() {
            return Ok(());
        }
        sort_by_key(&mut rows, &plan);
        let guard = match keys_to_lock(&rows, &plan) {
            Some(keys) => Some(locks.acquire(keys).await?),
            None => None,
        };
        let mut inserted = self.insert(connection, &plan, &rows).await;
        drop(guard);
        let is_all_rejected = match &inserted {
            Ok(rejections) => rejections.len() == rows.len(),
            Err(error) => error.fault == Fault::Rejected,
        };
        // The table may have got a mandatory column since the plan was made. Nothing is stored, so
        // the whole request can wait.
        if is_all_rejected && let Err(error) = self.prepare(connection).await {
            inserted = Err(error);
        }
        let mut rejections = inserted.inspect_err(|error| {
            if error.fault != Fault::Rejected {
                *self.plan.lock() = None;
            }
        })?;
        if !rejections.is_empty() {
            *self.rejected_at.lock() = Some(Instant::now());
        }
        for (index, (delivery, _)) in rows.iter().enumerate() {
            if let Some(outcome) = rejections.remove(&index) {
                delivery.settle(outcome);
            }
        }
        Ok(())
    }

    async fn insert(
        &self,
        connection: &Connection,
        plan: &Plan,
        rows: &[Row<'_>],
    ) -> Result<Rejections, SendError> {
        let arrays = transpose(plan, rows);
        let parameters = parameters(&arrays);
        let rejected_at = *self.rejected_at.lock();
        let mut rejection = None;
        let expects_rejection = rejected_at.is_some_and(|time| time.elapsed() < REJECTION_MEMORY);
        let needs_steps = plan.observes_order && plan.has_plpgsql && repeats_key(rows, plan);
        if !expects_rejection && !needs_steps {
            let insert = connection.client.execute_typed(&plan.insert, &parameters);
            match self.transaction(connection, insert).await {
                Ok(_) => return Ok(Rejections::new()),
                Err(error) if may_blame_row(&error) => rejection = Some(error),
                Err(error) => return Err(self.diagnose(connection, plan, error).await),
            }
        }
        connection.expect_rows(rows.len(), rows.len() * MAX_REJECTION_BYTES);
        let isolating = Box::pin(isolate(connection, plan, &parameters));
        let mut error = match self.transaction(connection, isolating).await {
            Ok(rejections) => return Ok(rejections),
            Err(error) => error,
        };
        // Without PL/pgSQL, or with a deferred constraint, the worker has to split the request.
        *self.rejected_at.lock() = None;
        if let Some(rejection) = rejection.filter(|_| blames_statement(&error)) {
            error = rejection;
        }
        Err(self.diagnose(connection, plan, error).await)
    }

    /// A row can cause an error that seems to be the statement's, as when a trigger takes a table's
    /// name from it. The statement then works without rows.
    async fn diagnose(&self, connection: &Connection, plan: &Plan, error: Error) -> SendError {
        let is_rejection = may_blame_row(&error);
        if !is_rejection && !blames_statement(&error) {
            return classify(error);
        }
        if let Err(error) = self.check(connection, plan).await {
            return error;
        }
        if is_rejection {
            return classify(error);
        }
        // Some privileges are checked only for a row, such as that on a sequence.
        let mut fault = Fault::Ambiguous;
        if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) {
            fault = self.schema_fault;
        }
        SendError::new(fault, classify(error).reason)
    }

    /// Renews an ageing plan in the same round trip, so that a busy sink never waits for one.
    async fn transaction<T>(
        &self,
        connection: &Connection,
        statements: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let renewal = async {
            if self.plan_within(PLAN_LIFETIME / 2).is_none() {
                let json = self.describe(connection).await?;
                let description = parse_description(&json);
                // The plan then expires, and `prepare` reports the problem.
                let _ = description.and_then(|description| self.adopt(&description));
            }
            Ok(())
        };
        let both = async {
            let (renewed, result) = join(renewal, statements).await;
            renewed.and(result)
        };
        let both = Box::pin(both);
        if self.spec.needs_total_order() {
            return connection.ordered_transaction(both).await;
        }
        connection.transaction(both).await
    }

    /// Inserting nothing checks the statement and the privileges.
    async fn check(&self, connection: &Connection, plan: &Plan) -> Result<(), SendError> {
        let arrays = transpose(plan, &[]);
        let parameters = parameters(&arrays);
        let insert = connection.client.execute_typed(&plan.insert, &parameters);
        let result = connection.transaction(insert).await;
        result.map(drop).map_err(|error| self.blame_table(error))
    }

    fn plan_within(&self, max_age: Duration) -> Option<Arc<Plan>> {
        let (time, plan) = self.plan.lock().clone()?;
        (time.elapsed() < max_age).then_some(plan)
    }

    async fn prepare(&self, connection: &Connection) -> Result<Arc<Plan>, SendError> {
        let blame = |error| self.blame_table(error);
        let json = self.describe(connection).await.map_err(blame)?;
        let mut description = parse_description(&json)?;
        if let Some(create) = self.spec.create_statement(&description) {
            let creating = connection.client.batch_execute(&create);
            let created = connection.transaction(creating).await;
            let json = self.describe(connection).await.map_err(blame)?;
            description = parse_description(&json)?;
            // Another connection may have won a race to create it.
            if !description.exists {
                created.map_err(blame)?;
            }
        }
        self.adopt(&description)
    }

    async fn describe(&self, connection: &Connection) -> Result<String, Error> {
        let name: [Parameter<'_>; 1] = [(&self.spec.name, Type::TEXT)];
        let row = connection.client.query_typed_one(DESCRIBE, &name).await?;
        row.try_get(0)
    }

    fn adopt(&self, description: &Description) -> Result<Arc<Plan>, SendError> {
        let plan = self.spec.plan(description);
        let plan = Arc::new(plan.map_err(|reason| SendError::new(self.schema_fault, reason))?);
        *self.plan.lock() = Some((Instant::now(), Arc::clone(&plan)));
        Ok(plan)
    }

    fn blame_table(&self, error: Error) -> SendError {
        if blames_statement(&error) || may_blame_row(&error) {
            return SendError::new(self.schema_fault, classify(error).reason);
        }
        blame_server(error)
    }
}

fn parse_description(json: &str) -> Result<Description, SendError> {
    serde_json::from_str(json).map_err(|error| {
        SendError::new(
            Fault::Unavailable,
            format!("cannot describe the table: {error}"),
        )
    })
}

async fn isolate(
    connection: &Connection,
    plan: &Plan,
    parameters: &[Parameter<'_>],
) -> Result<Rejections, Error> {
    let client = &connection.client;
    let (declared, inserted, rejected) = join3(
        client.execute_typed(&plan.declare, parameters),
        client.batch_execute(&plan.isolate),
        client.query_typed(LIST_REJECTED, &[]),
    )
    .await;
    declared?;
    inserted?;
    let mut rejections = Rejections::new();
    for row in rejected? {
        let index: i64 = row.try_get(0)?;
        rejections.insert(index as usize, rejection(row.try_get(1)?, row.try_get(2)?));
    }
    Ok(rejections)
}

/// Concurrent upserts must lock their rows in the same order, or they would deadlock. Those without
/// a version are not concurrent.
///
/// If the table observes the order, each publisher's rows stay together, at the place of the first.
fn sort_by_key(rows: &mut [Row<'_>], plan: &Plan) {
    let Conflict::Replace {
        key,
        version: Some(_),
    } = &plan.conflict
    else {
        return;
    };
    if !plan.observes_order {
        rows.sort_by(|(_, left), (_, right)| key_cells(left, key).cmp(key_cells(right, key)));
        return;
    }
    let mut first_keys = BTreeMap::<u64, Vec<Option<String>>>::new();
    for (delivery, cells) in rows.iter() {
        let first_key = || {
            key_cells(cells, key)
                .map(|cell| cell.map(str::to_owned))
                .collect()
        };
        first_keys
            .entry(delivery.message.publisher())
            .or_insert_with(first_key);
    }
    rows.sort_by_cached_key(|(delivery, _)| first_keys.get(&delivery.message.publisher()));
}

/// `None` if the requests are not concurrent, or [`sort_by_key`] sorts each of them completely.
fn keys_to_lock(rows: &[Row<'_>], plan: &Plan) -> Option<Keys> {
    let Conflict::Replace {
        key,
        version: Some(_),
    } = &plan.conflict
    else {
        return None;
    };
    if !plan.observes_order {
        return None;
    }
    let mut hashes = BTreeSet::new();
    for (_, cells) in rows {
        // A key with a NULL conflicts with no other.
        let hash = key_cells(cells, key)
            .try_fold(0, |seed, cell| Some(stable_hash(seed, cell?.as_bytes())));
        hashes.extend(hash);
    }
    let is_sorted =
        rows.is_sorted_by(|(_, left), (_, right)| key_cells(left, key).le(key_cells(right, key)));
    Some(Keys { hashes, is_sorted })
}

/// Compares text, so the server may find further keys to be equal.
fn repeats_key(rows: &[Row<'_>], plan: &Plan) -> bool {
    let Conflict::Replace { key, .. } = &plan.conflict else {
        return false;
    };
    let mut seen = BTreeSet::<Vec<Option<&str>>>::new();
    for (_, cells) in rows {
        if !seen.insert(key_cells(cells, key).collect()) {
            return true;
        }
    }
    false
}

fn key_cells<'a>(
    cells: &'a [Option<Cow<'a, str>>],
    key: &'a [usize],
) -> impl Iterator<Item = Option<&'a str>> {
    key.iter().map(move |index| cells[*index].as_deref())
}

fn transpose<'a>(plan: &Plan, rows: &'a [Row<'_>]) -> Vec<Vec<Option<&'a str>>> {
    let column = |index: usize| {
        rows.iter()
            .map(|(_, cells)| cells[index].as_deref())
            .collect()
    };
    (0..plan.columns.len()).map(column).collect()
}

fn parameters<'a>(arrays: &'a [Vec<Option<&str>>]) -> Vec<Parameter<'a>> {
    let mut parameters: Vec<Parameter<'a>> = Vec::new();
    for array in arrays {
        parameters.push((array, Type::TEXT_ARRAY));
    }
    parameters
}

/// Gives a table with slow triggers statements that finish in time.
fn row_limit(limit: usize, rows: usize, elapsed: Duration, timeout: Duration) -> usize {
    if elapsed > timeout / 2 {
        (rows / 4).clamp(1, limit)
    } else if elapsed < timeout / 8 {
        (rows * 4).clamp(limit, MAX_ROWS)
    } else {
        limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_shrink_only_while_they_approach_the_timeout() {
        let next = |limit, rows, seconds| {
            row_limit(
                limit,
                rows,
                Duration::from_secs(seconds),
                Duration::from_secs(30),
            )
        };
        assert_eq!(next(MAX_ROWS, 1, 0), MAX_ROWS);
        assert_eq!(next(MAX_ROWS, 400, 22), 100);
        assert_eq!(next(100, 100, 6), 100);
        assert_eq!(next(100, 100, 1), 400);
        assert_eq!(next(1, 1, 22), 1);
    }
}

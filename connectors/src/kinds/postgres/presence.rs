//! Reads and corrects a table that has a row for each client.

use tokio_postgres::types::Type;

use super::Parameter;
use super::plan::{Column, Conflict, Plan};
use super::pool::Pool;
use crate::contract::{Attempt, PresenceRow, PresenceTable, Unavailable};

/// A page ends once its client IDs have this size.
const PAGE_BYTES: usize = 64 << 10;

pub(super) struct ClientTable<'a> {
    pool: &'a Pool,
    scan: String,
    find: String,
    mark_disconnected: String,
}

impl<'a> ClientTable<'a> {
    /// `None` unless the plan upserts `connected` by `clientid` and `version`.
    pub(super) fn new(pool: &'a Pool, plan: &Plan) -> Option<Self> {
        let Conflict::Replace { key, version } = &plan.conflict else {
            return None;
        };
        let [key] = key.as_slice() else {
            return None;
        };
        let find = |input, types| {
            let mut columns = plan.columns.iter();
            columns.find_map(|column| name_if(column, input, types))
        };
        let client = name_if(
            &plan.columns[*key],
            "clientid",
            &["text", "character varying"],
        )?;
        let version = name_if(
            &plan.columns[(*version)?],
            "version",
            &["bigint", "numeric"],
        )?;
        let connected = find("connected", &["boolean"][..])?;
        let set_reason = find("reason", &["text"][..])
            .map(|reason| format!(", {reason} = coalesce(stored.{reason}, 'unknown')"))
            .unwrap_or_default();
        let table = &plan.table;
        let select = format!(
            "SELECT {client}::text, {connected} IS TRUE, coalesce({version}, 0)::bigint \
             FROM {table}"
        );
        Some(Self {
            pool,
            scan: format!(
                "SELECT * FROM (SELECT *, sum(octet_length(id)) OVER (ORDER BY id) AS bytes \
                 FROM ({select} WHERE {client} > $1 ORDER BY 1 LIMIT $2) page (id, a, b)) sized \
                 WHERE bytes - octet_length(id) < {PAGE_BYTES} ORDER BY id"
            ),
            find: format!("{select} WHERE {client} = ANY($1)"),
            mark_disconnected: format!(
                "UPDATE {table} AS stored SET {connected} = false, \
                 {version} = wrong.corrected{set_reason} \
                 FROM unnest($1, $2, $3) wrong (id, seen, corrected) \
                 WHERE stored.{client} = wrong.id AND coalesce(stored.{version}, 0) = wrong.seen"
            ),
        })
    }

    /// The client IDs in a page fit the connection's usual limit, so only its rows are announced.
    async fn query(
        &self,
        sql: &str,
        parameters: &[Parameter<'_>],
        max_rows: usize,
    ) -> Result<Vec<PresenceRow>, Unavailable> {
        let connection = self.pool.take().await;
        let connection = connection.map_err(|error| Unavailable::new(error.reason))?;
        connection.expect_rows(max_rows, 0);
        let statement = connection.client.query_typed(sql, parameters);
        let mut rows = Vec::new();
        for row in connection.transaction(statement).await? {
            rows.push(PresenceRow {
                client: row.try_get(0)?,
                is_connected: row.try_get(1)?,
                version: row.try_get(2)?,
            });
        }
        self.pool.put_back(connection);
        Ok(rows)
    }
}

/// The column's quoted name, if it holds the field `input` as one of `types`.
fn name_if<'a>(column: &'a Column, input: &str, types: &[&str]) -> Option<&'a str> {
    let is_suitable = column.holds(input) && types.contains(&column.type_name.as_str());
    is_suitable.then_some(column.quoted.as_str())
}

impl PresenceTable for ClientTable<'_> {
    fn scan<'a>(&'a self, after: &'a str, limit: usize) -> Attempt<'a, Vec<PresenceRow>> {
        Box::pin(async move {
            let count = limit as i64;
            let parameters: [Parameter<'_>; 2] = [(&after, Type::TEXT), (&count, Type::INT8)];
            self.query(&self.scan, &parameters, limit).await
        })
    }

    fn find<'a>(&'a self, clients: &'a [&'a str]) -> Attempt<'a, Vec<PresenceRow>> {
        Box::pin(async move {
            let found = self
                .query(&self.find, &[(&clients, Type::TEXT_ARRAY)], clients.len())
                .await;
            if found.is_ok() || clients.iter().all(|id| id.is_ascii()) {
                return found;
            }
            // One ID that the database's encoding lacks fails the query. Every encoding has ASCII.
            let mut ascii = clients.to_vec();
            ascii.retain(|id| id.is_ascii());
            self.query(&self.find, &[(&ascii, Type::TEXT_ARRAY)], ascii.len())
                .await
        })
    }

    fn mark_disconnected<'a>(&'a self, rows: &'a [(&'a PresenceRow, i64)]) -> Attempt<'a, ()> {
        let clients: Vec<&str> = rows.iter().map(|(row, _)| row.client.as_str()).collect();
        let seen: Vec<i64> = rows.iter().map(|(row, _)| row.version).collect();
        let corrected: Vec<i64> = rows.iter().map(|(_, version)| *version).collect();
        Box::pin(async move {
            let parameters: [Parameter<'_>; 3] = [
                (&clients, Type::TEXT_ARRAY),
                (&seen, Type::INT8_ARRAY),
                (&corrected, Type::INT8_ARRAY),
            ];
            self.query(&self.mark_disconnected, &parameters, 0).await?;
            Ok(())
        })
    }
}

//! Looks up a login's password hash and rules in PostgreSQL, with queries and tables as in EMQX.
//!
//! Both queries are sent at once, in one read-only transaction, so a login takes one round trip.
//! The hash is checked afterwards on the thread pool, and holds no connection meanwhile.
//!
//! - `query`: turns the operator's query into a statement with bound parameters.
//! - `hashing`: converts the hashes of a table.

mod hashing;
mod query;
#[cfg(test)]
mod tests;

use std::error::Error as _;
use std::time::{Duration, Instant};

use futures::future::join;
use parking_lot::Mutex;
use quorate_conf::{PostgresAuthConfig, Secret, SslMode, resolve_secret};
use quorate_model::access::{Grant, Method, PasswordHash, Principal, Rule, UserName};
use quorate_model::ids::TenantId;
use quorate_model::stable_hash::stable_hash;
use quorate_outbound::{TlsOptions, TlsPart};
use quorate_postgres::{Access, Connection, Pool, PoolOptions, is_out_of_connections};
use serde_json::Value;
use tokio::time::timeout;
use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use self::hashing::Hashing;
use self::query::{Parameters, Query, Row, Shape};
use super::{Answer, Failure};
use crate::acl::{self, MAX_RULES, RuleRow};
use crate::error::{Refusal, SetupError};
use crate::login::{Login, Rights};
use crate::template::Field;
use crate::tenancy::Tenancy;

const USER: Shape = Shape {
    key: "auth.postgres.user_query",
    required: &["password_hash"],
    optional: &["salt", "is_superuser"],
    as_json: &["tenant"],
    checks_spelling: true,
    max_rows: 1,
};
const ACL: Shape = Shape {
    key: "auth.postgres.acl_query",
    required: &["permission", "action", "topic"],
    optional: &["qos", "retain"],
    as_json: &[],
    checks_spelling: false,
    // The extra row reveals that there are too many.
    max_rows: MAX_RULES + 1,
};

pub(crate) struct Database {
    pool: Pool,
    user_query: Query,
    acl_query: Option<Query>,
    hashing: Hashing,
    timeout: Duration,
    pub(crate) recheck_interval: Duration,
    /// The time from the start of one recheck to the next. `None` if there are none.
    pub(crate) recheck_spacing: Option<Duration>,
    /// When a lookup last succeeded.
    answered_at: Mutex<Option<Instant>>,
    latest_hash: Mutex<Option<PasswordHash>>,
}

/// The parameters of both queries for one login.
struct Lookup {
    user: Parameters,
    acl: Parameters,
}

/// What the queries have returned. Without a query for rules, `acl` is empty.
#[derive(Default)]
struct Rows {
    user: Option<Row>,
    acl: Vec<Row>,
}

/// Tells whether a client's rows have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RowsDigest(pub(crate) u64);

impl Rows {
    /// Neighbouring rules with one permission may come in any order, as they do without `ORDER BY`.
    fn digest(&self) -> RowsDigest {
        let hash_row = |seed: u64, row: &Row| {
            let values = row.0.iter();
            values.fold(seed, |hash, value| stable_hash(hash, value.as_bytes()))
        };
        let mut digest = self.user.as_ref().map_or(0, |user| hash_row(0, user));
        for run in self.acl.chunk_by(|a, b| a.0.first() == b.0.first()) {
            let hashes = run.iter().map(|row| hash_row(digest, row));
            digest = hashes.fold(digest, u64::wrapping_add);
        }
        RowsDigest(digest)
    }
}

impl Database {
    /// Returns `None` if no database is configured. Opens no connection.
    pub(crate) fn new(config: &PostgresAuthConfig) -> Result<Option<Self>, SetupError> {
        if !config.is_enabled() {
            return Ok(None);
        }
        let user_query = Query::parse(&USER, config.user_query.as_deref().unwrap_or_default())?;
        let acl_query = config.acl_query.as_deref();
        let acl_query = acl_query.map(|text| Query::parse(&ACL, text)).transpose()?;
        let has_rules_by_name = acl_query.iter().any(|query| query.uses(Field::UserName));
        if has_rules_by_name && !user_query.uses(Field::UserName) {
            let reason = "it uses ${username}, which user_query does not verify, so a client \
                          could choose its rules; use the same placeholder in both";
            return Err(SetupError::new(ACL.key, reason));
        }
        Ok(Some(Self {
            pool: new_pool(config)?,
            user_query,
            acl_query,
            hashing: Hashing::new(config)?,
            timeout: config.timeout.get(),
            recheck_interval: config.recheck_interval.get(),
            recheck_spacing: Duration::from_secs(1).checked_div(u32::from(config.recheck_rate)),
            answered_at: Mutex::default(),
            latest_hash: Mutex::default(),
        }))
    }

    pub(super) fn max_requests(&self) -> usize {
        self.pool.limit()
    }

    pub(super) fn latest_hash(&self) -> Option<PasswordHash> {
        self.latest_hash.lock().clone()
    }

    pub(super) async fn ask(&self, login: &Login) -> Result<Answer, Failure> {
        let name = login.name_for_backend(self.user_query.uses(Field::UserName));
        let (Some(name), Some(lookup)) = (name, self.lookup(login)) else {
            return Ok(Answer::Pass);
        };
        let started = Instant::now();
        let result = timeout(self.timeout, self.fetch(&lookup)).await;
        match result.map(|fetched| fetched.or_else(ignore_data_exception)) {
            Ok(Ok(rows)) => {
                *self.answered_at.lock() = Some(Instant::now());
                self.interpret(&name, &login.tenancy, &rows)
            }
            Ok(Err(error)) => Err(self.classify(&error, started)),
            Err(_) => {
                // After a failover or a change of a firewall, the others are silent too, and each
                // would cost a further login.
                self.pool.close_idle();
                let reason = format!("no response within {:?}", self.timeout);
                Err(self.failure(reason, started))
            }
        }
    }

    /// Runs the queries again for a connected client. A data exception is an error here, because
    /// its values were valid, and another user's row may be the cause.
    pub(crate) async fn recheck(&self, login: &Login) -> Result<(RowsDigest, Rights), String> {
        let Some(lookup) = self.lookup(login) else {
            return Ok((Rows::default().digest(), Rights::Ended));
        };
        match timeout(self.timeout, self.fetch(&lookup)).await {
            Ok(Ok(rows)) => Ok((rows.digest(), self.rights(&rows))),
            Ok(Err(error)) if is_data_exception(&error) => Err("a data exception".to_owned()),
            Ok(Err(error)) => Err(describe(&error)),
            Err(_) => Err(format!("no response within {:?}", self.timeout)),
        }
    }

    fn rights(&self, rows: &Rows) -> Rights {
        let Some(user) = &rows.user else {
            return Rights::Ended;
        };
        let Ok([hash, _, is_superuser, _, _]) = user.values::<5>() else {
            return Rights::Unknown;
        };
        if hash.is_empty() {
            return Rights::Ended;
        }
        let grant = self.grant(is_superuser, &rows.acl);
        grant.map_or(Rights::Unknown, |grant| Rights::Granted(Box::new(grant)))
    }

    /// Drops the credentials that [`Self::recheck`] does not need.
    pub(crate) fn strip(&self, login: &mut Login) {
        let uses = |field: Field| {
            self.user_query.uses(field) || self.acl_query.iter().any(|query| query.uses(field))
        };
        if !uses(Field::UserName) {
            login.user_name = None;
        }
        if !uses(Field::Password) {
            login.password = None;
        }
    }

    /// Returns `None` if one of the login's values is not text, so that no row can match it.
    fn lookup(&self, login: &Login) -> Option<Lookup> {
        let acl = match &self.acl_query {
            Some(query) => query.bind(login)?,
            None => Parameters::new(),
        };
        let user = self.user_query.bind(login)?;
        Some(Lookup { user, acl })
    }

    async fn fetch(&self, lookup: &Lookup) -> Result<Rows, Error> {
        if let Some(connection) = self.pool.take_idle() {
            match self.fetch_on(connection, lookup).await {
                // The server may have restarted since, and reading again is harmless.
                Err(error) if is_connection_lost(&error) => {}
                result => return result,
            }
        }
        let connection = self.pool.open(self.pool.unlimited_route(), ()).await?;
        self.fetch_on(connection, lookup).await
    }

    async fn fetch_on(&self, connection: Connection, lookup: &Lookup) -> Result<Rows, Error> {
        connection.expect_rows(ACL.max_rows, ACL.max_bytes());
        let client = &connection.client;
        let user = self.user_query.run(client, &lookup.user);
        let acl = async {
            match &self.acl_query {
                Some(query) => query.run(client, &lookup.acl).await,
                None => Ok(Vec::new()),
            }
        };
        let both = async {
            let (user, acl) = join(user, acl).await;
            // An error in the first query is the cause of one in the second.
            let user = user?.pop();
            Ok(Rows { user, acl: acl? })
        };
        let result = connection.transaction(both).await;
        if !result.as_ref().is_err_and(is_connection_lost) {
            self.pool.put_back(connection);
        }
        result
    }

    fn classify(&self, error: &Error, started: Instant) -> Failure {
        if error.as_db_error().is_some_and(is_out_of_connections) && self.pool.size() > 0 {
            self.pool.stop_growing();
            return Failure::NoConnection;
        }
        let reason = describe(error);
        if error.code() == Some(&SqlState::QUERY_CANCELED) {
            return Failure::SlowQuery(reason);
        }
        self.failure(reason, started)
    }

    /// Failures that come quickly empty the queue by themselves. The shortest of the timeouts,
    /// that for locks, is half of the whole.
    fn failure(&self, reason: String, started: Instant) -> Failure {
        let has_answered_since = self.answered_at.lock().is_some_and(|time| time > started);
        if started.elapsed() >= self.timeout / 2 && !has_answered_since {
            Failure::Stalled(reason)
        } else {
            Failure::Other(reason)
        }
    }

    fn interpret(
        &self,
        name: &UserName,
        tenancy: &Tenancy,
        rows: &Rows,
    ) -> Result<Answer, Failure> {
        let Some(user) = &rows.user else {
            return Ok(Answer::Pass);
        };
        let [hash, salt, is_superuser, tenant, is_respelled] =
            user.values().map_err(Failure::InvalidRow)?;
        if hash.is_empty() {
            return Ok(Answer::Deny);
        }
        let hash = self.hashing.convert(hash, salt);
        let hash = hash.map_err(Failure::InvalidRow)?;
        *self.latest_hash.lock() = Some(hash.clone());
        if is_respelled == "true" {
            // Revocations, bans and rules would take it for another user.
            let refusal = if self.user_query.uses(Field::UserName) {
                Refusal::Malformed("the user name is not spelled as in PostgreSQL")
            } else {
                Refusal::Malformed("the client ID is not spelled as in PostgreSQL")
            };
            return Ok(Answer::Verify(hash, Err(refusal), rows.digest()));
        }
        // Only a client that knows the password learns of a bad tenant or rule.
        let verdict = self.tenant(tenant, tenancy).and_then(|tenant| {
            let grant = self.grant(is_superuser, &rows.acl);
            let grant = grant.map_err(Refusal::InvalidRow)?;
            let name = name.moved_to(tenant);
            let method = Method::Http(Box::new(grant));
            Ok(Some(Box::new(Principal { name, method })))
        });
        Ok(Answer::Verify(hash, verdict, rows.digest()))
    }

    fn grant(&self, is_superuser: &str, acl: &[Row]) -> Result<Grant, &'static str> {
        let is_superuser = matches!(is_superuser.trim_end(), "true" | "1");
        let has_rules = self.acl_query.is_some() && !is_superuser;
        let rules = has_rules.then(|| parse_rules(acl)).transpose()?;
        Ok(Grant {
            is_superuser,
            rules,
            ..Grant::default()
        })
    }

    /// `column` is JSON, or empty if the query has no column `tenant`.
    fn tenant(&self, column: &str, tenancy: &Tenancy) -> Result<TenantId, Refusal> {
        if column.is_empty() {
            return Ok(tenancy.tenant());
        }
        let name = serde_json::from_str::<String>(column);
        let name = name.map_err(|_| Refusal::UnknownTenant)?;
        // A column of type `char(n)` is padded.
        let tenant = tenancy.resolve(Some(&Value::from(name.trim_end())))?;
        let has_rules_by_tenant = self.acl_query.iter().any(|query| query.uses(Field::Tenant));
        if has_rules_by_tenant && tenant != tenancy.tenant() {
            let reason = "its tenant is not the ${tenant} by which acl_query has selected rules";
            return Err(Refusal::InvalidRow(reason));
        }
        Ok(tenant)
    }
}

fn new_pool(config: &PostgresAuthConfig) -> Result<Pool, SetupError> {
    let password = config.password.as_ref().map(resolve_secret).transpose();
    let password = password.map_err(|error| SetupError::new("auth.postgres.password", error))?;
    let identity = config.cert.as_deref().zip(config.key.as_deref());
    let servers = config.servers.iter();
    let options = PoolOptions {
        servers: Vec::from_iter(servers.map(|server| (server.host(), server.port()))),
        database: config.database.as_deref().unwrap_or(&config.username),
        user: &config.username,
        password: password.as_ref().map(Secret::reveal),
        ssl_mode: match config.sslmode {
            SslMode::Disable => quorate_postgres::SslMode::Disable,
            SslMode::Prefer => quorate_postgres::SslMode::Prefer,
            SslMode::Require => quorate_postgres::SslMode::Require,
            SslMode::VerifyFull => quorate_postgres::SslMode::VerifyFull,
        },
        tls: TlsOptions::from_files(config.ca.as_deref(), identity),
        access: Access::ReadOnly,
        timeout: config.timeout.get(),
        max_size: usize::from(config.pool_size),
    };
    Pool::new(&options).map_err(|error| {
        let key = match error.part {
            TlsPart::Ca => "auth.postgres.ca",
            TlsPart::Cert => "auth.postgres.cert",
            TlsPart::Key => "auth.postgres.key",
        };
        SetupError::new(key, error)
    })
}

/// One bad row spoils all, because leaving out a denial would widen the client's rights.
fn parse_rules(rows: &[Row]) -> Result<Vec<Rule>, &'static str> {
    if rows.len() > MAX_RULES {
        return Err("acl_query returns too many rules");
    }
    let rules = rows.iter().map(|row| {
        let [permission, action, topic, qos, retain] = row.values()?;
        acl::parse_row(&RuleRow {
            permission,
            action,
            topic,
            qos,
            retain,
        })
    });
    rules.collect()
}

/// The message of such an error quotes the value, which may be a password.
fn is_data_exception(error: &Error) -> bool {
    let code = error.code().map(SqlState::code);
    code.is_some_and(|code| code.starts_with("22"))
}

/// Any client can cause one, for example with a name that is not a UUID.
fn ignore_data_exception(error: Error) -> Result<Rows, Error> {
    if !is_data_exception(&error) {
        return Err(error);
    }
    let code = error.code().map(SqlState::code);
    tracing::debug!(code, "auth.postgres: data exception; the user is unknown");
    Ok(Rows::default())
}

/// Whether the error ends the connection: it comes from the socket, a pooler or a shutdown.
fn is_connection_lost(error: &Error) -> bool {
    let code = error.code().map(SqlState::code);
    code.is_none_or(|code| code.starts_with("08") || code.starts_with("57P"))
}

/// Leaves out the details and the context of a server's error, which can quote parameters.
fn describe(error: &Error) -> String {
    let is_undefined = error.code() == Some(&SqlState::UNDEFINED_COLUMN);
    match (error.as_db_error(), error.source()) {
        (Some(error), _) if is_undefined && error.message().contains("query_result.username") => {
            let advice = "must select the user's name AS username, or a client could respell it";
            format!("{} {advice}", USER.key)
        }
        (Some(error), _) if is_undefined && error.message().contains("query_result.clientid") => {
            let advice = "must select the client's ID AS clientid, or a client could respell it";
            format!("{} {advice}", USER.key)
        }
        (Some(error), _) => format!("PostgreSQL {}: {}", error.code().code(), error.message()),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

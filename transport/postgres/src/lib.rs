//! A pool of connections to PostgreSQL, which are opened as requests need them.
//!
//! Each request is one [transaction](Connection::transaction) with its own timeouts, and leaves
//! nothing in the session, so a pooler such as PgBouncer may share that. Callers must keep it so:
//! `tokio_postgres` prepares named statements in its methods without `_typed`.
//!
//! The server is not trusted. A result must have few columns, all of built-in types, and a caller
//! must [announce](Connection::expect_rows) a large one.
//!
//! The pool never waits for a free connection. Its caller keeps to [`Pool::limit`], and puts a
//! deadline on each request.
//!
//! - `guard`: checks and bounds the server's messages.
//! - `handshake`: negotiates TLS, and installs the guard.

mod guard;
mod handshake;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all, join3};
use parking_lot::Mutex;
use quorate_outbound::{Reach, TlsError, TlsOptions, Trust};
use tokio::time::Instant;
use tokio_postgres::config::{self, TargetSessionAttrs};
use tokio_postgres::error::DbError;
use tokio_postgres::{Client, Config, Error};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

use self::guard::Allowance;
use self::handshake::{Connector, delegate_negotiation};

/// The next request closes a connection that has been unused for this long.
const MAX_IDLE_TIME: Duration = Duration::from_secs(60);
/// How long the pool does not grow after it has been refused a connection.
const REFUSAL_MEMORY: Duration = Duration::from_secs(30);

/// Not `Debug`, because it has the password.
pub struct PoolOptions<'a> {
    /// Hosts and ports, which are tried in order.
    pub servers: Vec<(&'a str, u16)>,
    pub database: &'a str,
    pub user: &'a str,
    pub password: Option<&'a str>,
    pub ssl_mode: SslMode,
    /// A CA implies `VerifyFull`, and a client certificate at least `Require`.
    pub tls: TlsOptions<'a>,
    pub access: Access,
    /// The caller's deadline for one request, including connecting.
    pub timeout: Duration,
    pub max_size: usize,
}

/// As libpq's `sslmode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SslMode {
    Disable,
    Prefer,
    Require,
    VerifyFull,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// A standby will do.
    ReadOnly,
    /// Connects only to the primary, and commits durably.
    ReadWrite,
}

/// Each connection holds a `Permit`, with which the caller can account for its socket.
pub struct Pool<Permit = ()> {
    /// Has no hosts. A [`Route`] adds those.
    config: Config,
    servers: Vec<(String, u16)>,
    ssl_mode: config::SslMode,
    tls: MakeRustlsConnect,
    max_size: usize,
    /// Starts a transaction. Each connection, also while it is being opened, holds one reference.
    begin: Arc<str>,
    /// The most recently used is last.
    idle: Mutex<Vec<(Instant, Connection<Permit>)>>,
    /// When a connection was last refused, and how many others there were.
    refusal: Mutex<Option<(Instant, usize)>>,
}

/// The servers that one attempt to connect tries.
pub struct Route(Box<Config>);

/// Dropping it closes it, so an abandoned request leaves no transaction open.
pub struct Connection<Permit = ()> {
    pub client: Client,
    begin: Arc<str>,
    allowance: Allowance,
    _driver: AbortOnDropHandle<Result<(), Error>>,
    _permit: Permit,
}

impl<Permit> Pool<Permit> {
    /// Reads the TLS files, but opens no connection.
    pub fn new(options: &PoolOptions<'_>) -> Result<Self, TlsError> {
        let (ssl_mode, tls) = options.encryption();
        let mut config = Config::new();
        config
            .user(options.user)
            .dbname(options.database)
            .application_name("quorate");
        delegate_negotiation(&mut config);
        if options.access == Access::ReadWrite {
            config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        }
        // A silent host must leave time for the others.
        config.connect_timeout(options.timeout / options.servers.len().max(1) as u32);
        if let Some(password) = options.password {
            config.password(password);
        }
        let mut servers = Vec::new();
        for (host, port) in &options.servers {
            servers.push((host.trim_matches(['[', ']']).to_owned(), *port));
        }
        Ok(Self {
            config,
            servers,
            ssl_mode,
            tls: MakeRustlsConnect::new(tls.client_config()?),
            max_size: options.max_size,
            begin: options.begin_statement().into(),
            idle: Mutex::default(),
            refusal: Mutex::default(),
        })
    }

    /// How many connections the caller may use at a time.
    pub fn limit(&self) -> usize {
        match *self.refusal.lock() {
            Some((time, size)) if time.elapsed() < REFUSAL_MEMORY => size.clamp(1, self.max_size),
            _ => self.max_size,
        }
    }

    /// Includes the connections that are in use or being opened.
    pub fn size(&self) -> usize {
        Arc::strong_count(&self.begin) - 1
    }

    /// Lowers the limit to the present size for a while, after a further connection was refused.
    pub fn stop_growing(&self) {
        *self.refusal.lock() = Some((Instant::now(), self.size()));
    }

    pub fn take_idle(&self) -> Option<Connection<Permit>> {
        let mut idle = self.idle.lock();
        idle.retain(|(since, connection)| {
            since.elapsed() < MAX_IDLE_TIME && !connection.client.is_closed()
        });
        idle.pop().map(|(_, connection)| connection)
    }

    /// For servers that the cluster's operator has chosen.
    pub fn unlimited_route(&self) -> Route {
        let mut config = Box::new(self.config.clone());
        for (host, port) in &self.servers {
            config.host(host).port(*port);
        }
        Route(config)
    }

    /// Leaves out the servers that have no address within `reach`, and fails if none is left.
    pub async fn route_within(&self, reach: &Reach) -> io::Result<Route> {
        if matches!(reach, Reach::Any) {
            return Ok(self.unlimited_route());
        }
        let servers = self.servers.iter();
        let lookups = servers.map(|(host, port)| reach.resolve(host, *port));
        let results = join_all(lookups).await;
        let mut config = Box::new(self.config.clone());
        let mut failure = None;
        for ((host, port), result) in self.servers.iter().zip(results) {
            match result {
                Ok(addresses) => {
                    for address in addresses {
                        // The host then serves only to verify the certificate.
                        config.host(host).hostaddr(address.ip()).port(*port);
                    }
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        match failure {
            Some(error) if config.get_hosts().is_empty() => Err(error),
            _ => Ok(Route(config)),
        }
    }

    pub async fn open(&self, route: Route, permit: Permit) -> Result<Connection<Permit>, Error> {
        let begin = Arc::clone(&self.begin);
        let allowance = Allowance::default();
        let connector = Connector {
            ssl_mode: self.ssl_mode,
            tls: self.tls.clone(),
            allowance: allowance.clone(),
        };
        let connecting = Box::pin(route.0.connect(connector));
        let (client, driver) = connecting.await?;
        Ok(Connection {
            client,
            begin,
            allowance,
            _driver: AbortOnDropHandle::new(tokio::spawn(driver)),
            _permit: permit,
        })
    }

    pub fn put_back(&self, connection: Connection<Permit>) {
        connection.allowance.set(0, 0);
        self.idle.lock().push((Instant::now(), connection));
    }

    pub fn close_idle(&self) {
        self.idle.lock().clear();
    }
}

impl<Permit> Connection<Permit> {
    /// Until the connection is put back, each response may have this many rows, of `bytes` in all,
    /// beyond the usual limit.
    pub fn expect_rows(&self, rows: usize, bytes: usize) {
        self.allowance.set(rows, bytes);
    }

    /// Takes one round trip. `statements` must send all its requests when it is first polled.
    pub async fn transaction<T>(
        &self,
        statements: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let begin = self.client.batch_execute(&self.begin);
        // After an error, this rolls back.
        let commit = self.client.batch_execute("COMMIT");
        let (begun, result, committed) = join3(begin, statements, commit).await;
        begun?;
        let value = result?;
        committed?;
        Ok(value)
    }

    /// Like [`Self::transaction`], but takes a second round trip for the commit, so that it cannot
    /// overwrite what a later transaction has written.
    ///
    /// The network or a proxy can deliver a request long after the caller has abandoned it. Here,
    /// late statements are never committed, and a late commit is of rows that are still locked.
    pub async fn ordered_transaction<T>(
        &self,
        statements: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let begin = self.client.batch_execute(&self.begin);
        let (begun, result) = join(begin, statements).await;
        // After an error, this rolls back.
        let committed = self.client.batch_execute("COMMIT").await;
        begun?;
        let value = result?;
        committed?;
        Ok(value)
    }
}

impl<'a> PoolOptions<'a> {
    fn encryption(&self) -> (config::SslMode, TlsOptions<'a>) {
        let mut tls = self.tls;
        let has_ca = matches!(tls.trust, Trust::Ca(_));
        if self.ssl_mode != SslMode::VerifyFull && !has_ca {
            tls.trust = Trust::AnyCertificate;
        }
        let mode = match self.ssl_mode {
            _ if has_ca || tls.identity.is_some() => config::SslMode::Require,
            SslMode::Disable => config::SslMode::Disable,
            SslMode::Prefer => config::SslMode::Prefer,
            SslMode::Require | SslMode::VerifyFull => config::SslMode::Require,
        };
        (mode, tls)
    }

    /// The server gives up before the caller does, so that it can name the cause. The settings are
    /// local, because a pooler may share the session.
    fn begin_statement(&self) -> String {
        let timeout_ms = self.timeout.as_millis().clamp(2, i32::MAX as u128);
        let statement_ms = timeout_ms * 3 / 4;
        let lock_ms = timeout_ms / 2;
        let timeouts = format!(
            "SET LOCAL statement_timeout = {statement_ms}; SET LOCAL lock_timeout = {lock_ms}; \
             SET LOCAL idle_in_transaction_session_timeout = {timeout_ms}"
        );
        match self.access {
            Access::ReadOnly => format!("BEGIN READ ONLY; {timeouts}"),
            // A commit must be on disk before it is reported.
            Access::ReadWrite => format!(
                "BEGIN; {timeouts}; SELECT set_config('synchronous_commit', 'on', true) \
                 WHERE current_setting('synchronous_commit') = 'off'"
            ),
        }
    }
}

/// Whether the server or its pooler has no room for a further connection.
pub fn is_out_of_connections(error: &DbError) -> bool {
    match error.code().code() {
        "53300" => true,
        // PgBouncer has one code for all its errors.
        "08P01" => error.message().contains("no more connections"),
        _ => false,
    }
}

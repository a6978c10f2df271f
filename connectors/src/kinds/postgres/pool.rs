//! A sink's connections, which are opened as its requests need them.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join3;
use parking_lot::Mutex;
use quorate_outbound::Trust;
use tokio::time::Instant;
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres::{Client, Config, Error};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

use super::errors::blame_server;
use crate::contract::{Fault, SendError, Unavailable};
use crate::settings::{InvalidSetting, OptionSpec, PASSWORD, Settings, TIMEOUT, TLS_CA, USERNAME};
use crate::sockets::{SocketPermit, Sockets};

pub(super) const SSL_MODE: OptionSpec = OptionSpec::new(
    "sslmode",
    "disable, prefer, require or verify-full; a CA implies verify-full",
)
.or("prefer");
pub(super) const CONCURRENCY: OptionSpec = OptionSpec::new(
    "concurrency",
    "Most connections, each with one request at a time",
)
.or("8");

/// The next request closes a connection that has been unused for this long.
const MAX_IDLE_TIME: Duration = Duration::from_secs(60);
/// How long the pool does not grow after it has been refused a connection.
const REFUSAL_MEMORY: Duration = Duration::from_secs(30);

pub(super) struct Pool {
    config: Config,
    tls: MakeRustlsConnect,
    sockets: Sockets,
    max_size: usize,
    /// Starts a transaction. Each connection, also while it is being opened, holds one reference.
    begin: Arc<str>,
    /// The most recently used is last.
    idle: Mutex<Vec<(Instant, Connection)>>,
    /// When a connection was last refused, and how many others there were.
    refusal: Mutex<Option<(Instant, usize)>>,
}

/// Dropping it closes it, so an abandoned request leaves no transaction open.
pub(super) struct Connection {
    pub(super) client: Client,
    begin: Arc<str>,
    _driver: AbortOnDropHandle<Result<(), Error>>,
    _permit: SocketPermit,
}

impl Pool {
    pub(super) fn new(settings: &Settings) -> Result<Self, InvalidSetting> {
        let (config, tls) = connection_config(settings)?;
        Ok(Self {
            config,
            tls,
            sockets: settings.context.sockets.clone(),
            max_size: settings.number(CONCURRENCY, 1..=256)?,
            begin: begin_statement(settings.duration(TIMEOUT)?).into(),
            idle: Mutex::default(),
            refusal: Mutex::default(),
        })
    }

    /// How many connections the caller may use at a time.
    pub(super) fn limit(&self) -> usize {
        match *self.refusal.lock() {
            Some((time, size)) if time.elapsed() < REFUSAL_MEMORY => size.clamp(1, self.max_size),
            _ => self.max_size,
        }
    }

    pub(super) async fn take(&self) -> Result<Connection, SendError> {
        if let Some(connection) = self.take_idle() {
            return Ok(connection);
        }
        self.open().await.inspect_err(|error| {
            if error.fault == Fault::Overloaded {
                *self.refusal.lock() = Some((Instant::now(), self.size()));
            }
        })
    }

    pub(super) fn put_back(&self, connection: Connection) {
        self.idle.lock().push((Instant::now(), connection));
    }

    fn size(&self) -> usize {
        Arc::strong_count(&self.begin) - 1
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|(since, connection)| {
            since.elapsed() < MAX_IDLE_TIME && !connection.client.is_closed()
        });
        idle.pop().map(|(_, connection)| connection)
    }

    async fn open(&self) -> Result<Connection, SendError> {
        let permit = if self.size() == 0 {
            self.sockets.acquire().map_err(Unavailable::from)?
        } else {
            let reason = "the node has no connection to spare; raise its limit on open files";
            let spare = self.sockets.acquire_spare();
            spare.ok_or_else(|| SendError::new(Fault::Overloaded, reason))?
        };
        let begin = Arc::clone(&self.begin);
        let connecting = Box::pin(self.config.connect(self.tls.clone()));
        let (client, driver) = connecting.await.map_err(blame_server)?;
        Ok(Connection {
            client,
            begin,
            _driver: AbortOnDropHandle::new(tokio::spawn(driver)),
            _permit: permit,
        })
    }
}

impl Connection {
    /// Takes one round trip. `statements` must send all its requests when it is first polled.
    pub(super) async fn transaction<T>(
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
}

/// A commit must be on disk before it is reported. The server gives up before the worker does, so
/// that it can name the cause. The settings are local, because a pooler may share the session.
fn begin_statement(timeout: Duration) -> String {
    let timeout_ms = timeout.as_millis().clamp(2, i32::MAX as u128);
    let statement_ms = timeout_ms * 3 / 4;
    let lock_ms = timeout_ms / 2;
    format!(
        "BEGIN; SET LOCAL statement_timeout = {statement_ms}; SET LOCAL lock_timeout = {lock_ms}; \
         SET LOCAL idle_in_transaction_session_timeout = {timeout_ms}; \
         SELECT set_config('synchronous_commit', 'on', true) \
         WHERE current_setting('synchronous_commit') = 'off'"
    )
}

fn connection_config(settings: &Settings) -> Result<(Config, MakeRustlsConnect), InvalidSetting> {
    let Some(user) = settings.get(USERNAME) else {
        return Err(InvalidSetting::new(
            "PostgreSQL needs a user name, as in postgres://USER@HOST/DATABASE",
        ));
    };
    let modes = [
        ("disable", (SslMode::Disable, false)),
        ("prefer", (SslMode::Prefer, false)),
        ("require", (SslMode::Require, false)),
        ("verify-ca", (SslMode::Require, true)),
        ("verify-full", (SslMode::Require, true)),
    ];
    let (mut mode, verifies) = settings.choice(SSL_MODE, &modes)?;
    if settings.has_tls_options() {
        if mode == SslMode::Disable {
            return Err(SSL_MODE.invalid("`disable` contradicts the TLS options"));
        }
        mode = SslMode::Require;
    }
    let mut tls = settings.tls_options()?;
    if !verifies && settings.get(TLS_CA).is_none() {
        tls.trust = Trust::AnyCertificate;
    }
    let mut config = Config::new();
    config
        .user(user)
        .dbname(settings.url.resource())
        .ssl_mode(mode);
    config
        .application_name("quorate")
        .target_session_attrs(TargetSessionAttrs::ReadWrite);
    // A silent host must leave time for the others.
    config.connect_timeout(settings.duration(TIMEOUT)? / settings.url.hosts.len() as u32);
    if let Some(password) = settings.get(PASSWORD) {
        config.password(password);
    }
    for (host, port) in settings.url.addresses(5432) {
        config.host(host.trim_matches(['[', ']'])).port(port);
    }
    Ok((config, MakeRustlsConnect::new(tls.client_config()?)))
}

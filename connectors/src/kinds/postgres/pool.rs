//! A sink's connections, within the node's budget of sockets.

use quorate_outbound::Reach;
use quorate_postgres::{Access, PoolOptions, SslMode};

use super::errors::blame_server;
use crate::contract::{Fault, SendError, Unavailable};
use crate::settings::{InvalidSetting, OptionSpec, PASSWORD, Settings, TIMEOUT, USERNAME};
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

pub(super) type Connection = quorate_postgres::Connection<SocketPermit>;

pub(super) struct Pool {
    connections: quorate_postgres::Pool<SocketPermit>,
    reach: Reach,
    sockets: Sockets,
}

impl Pool {
    pub(super) fn new(settings: &Settings) -> Result<Self, InvalidSetting> {
        let Some(user) = settings.get(USERNAME) else {
            return Err(InvalidSetting::new(
                "PostgreSQL needs a user name, as in postgres://USER@HOST/DATABASE",
            ));
        };
        let database = settings.url.resource();
        let options = PoolOptions {
            servers: settings.url.addresses(5432).collect(),
            database: &database,
            user,
            password: settings.get(PASSWORD),
            ssl_mode: ssl_mode(settings)?,
            tls: settings.tls_options()?,
            access: Access::ReadWrite,
            timeout: settings.duration(TIMEOUT)?,
            max_size: settings.number(CONCURRENCY, 1..=256)?,
        };
        Ok(Self {
            connections: quorate_postgres::Pool::new(&options)?,
            reach: settings.context.tenancy.reach(),
            sockets: settings.context.sockets.clone(),
        })
    }

    /// How many connections the caller may use at a time.
    pub(super) fn limit(&self) -> usize {
        self.connections.limit()
    }

    pub(super) async fn take(&self) -> Result<Connection, SendError> {
        if let Some(connection) = self.connections.take_idle() {
            return Ok(connection);
        }
        self.open().await.inspect_err(|error| {
            if error.fault == Fault::Overloaded {
                self.connections.stop_growing();
            }
        })
    }

    pub(super) fn put_back(&self, connection: Connection) {
        self.connections.put_back(connection);
    }

    async fn open(&self) -> Result<Connection, SendError> {
        let permit = if self.connections.size() == 0 {
            self.sockets.acquire().map_err(Unavailable::from)?
        } else {
            let reason = "the node has no connection to spare; raise its limit on open files";
            let spare = self.sockets.acquire_spare();
            spare.ok_or_else(|| SendError::new(Fault::Overloaded, reason))?
        };
        let route = self.connections.route_within(&self.reach).await;
        let route = route.map_err(Unavailable::from)?;
        let opened = self.connections.open(route, permit).await;
        opened.map_err(blame_server)
    }
}

fn ssl_mode(settings: &Settings) -> Result<SslMode, InvalidSetting> {
    let modes = [
        ("disable", SslMode::Disable),
        ("prefer", SslMode::Prefer),
        ("require", SslMode::Require),
        ("verify-ca", SslMode::VerifyFull),
        ("verify-full", SslMode::VerifyFull),
    ];
    let mode = settings.choice(SSL_MODE, &modes)?;
    if mode == SslMode::Disable && settings.has_tls_options() {
        return Err(SSL_MODE.invalid("`disable` contradicts the TLS options"));
    }
    Ok(mode)
}

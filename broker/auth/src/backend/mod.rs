//! The servers that a node asks about each login: an HTTP service and a PostgreSQL database.

mod http;
mod postgres;

use ::http::StatusCode;
use quorate_model::access::{PasswordHash, Principal};

pub(crate) use self::http::HttpBackend;
pub(crate) use self::postgres::{Database, RowsDigest};
use crate::error::Refusal;
use crate::login::{Login, Verdict, Voucher};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackendKind {
    Http,
    Postgres,
}

pub(crate) enum Backend {
    Http(Box<HttpBackend>),
    Postgres(Box<Database>),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Allow(Principal),
    /// The verdict applies if the login's password matches the hash.
    Verify(PasswordHash, Verdict, RowsDigest),
    Deny,
    /// The backend allows the client, but in a tenant that it cannot enter.
    Refuse(Refusal),
    Pass,
    /// The HTTP backend has passed the login on with this 4xx status, which a refusal reports.
    PassWithStatus(StatusCode),
}

/// Why a backend has not answered. The text is for the log.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The server has no room for a further connection. The login can wait for one of the others.
    NoConnection,
    /// The server has given up on the query, which the client's values may have made slow.
    SlowQuery(String),
    /// The server has answered no request for seconds, so the waiting logins would wait in vain.
    Stalled(String),
    InvalidRow(&'static str),
    Other(String),
}

impl BackendKind {
    pub(crate) const fn voucher(self) -> Voucher {
        match self {
            Self::Http => Voucher::Http,
            Self::Postgres => Voucher::Postgres,
        }
    }

    pub(crate) const ALL: [Self; 2] = [Self::Http, Self::Postgres];

    pub(crate) const fn section(self) -> &'static str {
        match self {
            Self::Http => "auth.http",
            Self::Postgres => "auth.postgres",
        }
    }

    /// The refusal for a login that the backend could not be asked about.
    pub(crate) const fn unavailable(self) -> Refusal {
        match self {
            Self::Http => Refusal::Unavailable,
            Self::Postgres => Refusal::DatabaseUnavailable,
        }
    }
}

impl Backend {
    /// How many requests may be in progress now.
    pub(crate) fn max_requests(&self) -> usize {
        match self {
            Self::Http(backend) => backend.max_requests,
            Self::Postgres(database) => database.max_requests(),
        }
    }

    pub(crate) async fn ask(&self, login: &Login) -> Result<Answer, Failure> {
        match self {
            Self::Http(backend) => Box::pin(backend.ask(login)).await.map_err(Failure::Other),
            Self::Postgres(database) => Box::pin(database.ask(login)).await,
        }
    }

    /// A hash that costs what those of the backend's users cost.
    pub(crate) fn decoy(&self) -> Option<PasswordHash> {
        match self {
            Self::Http(_) => None,
            Self::Postgres(database) => database.latest_hash(),
        }
    }
}

//! Decides by its SQLSTATE what an error blames.

use quorate_postgres::is_out_of_connections;
use tokio_postgres::Error;
use tokio_postgres::error::{DbError, SqlState};

use crate::contract::{Fault, Outcome, SendError, Unavailable};

/// The classes that blame a row: a key that one upsert repeats, data, constraints, views' checks,
/// limits, and an exception that a trigger raises.
pub(super) const ROW_CLASSES: [&str; 6] = ["21", "22", "23", "44", "54", "P0"];
/// These blame a row if the statement works without one. They come from the input functions of
/// types such as `tsvector`, `ltree` and PostGIS's `geometry`.
pub(super) const INPUT_CODES: [&str; 3] = ["42601", "42622", "XX000"];
/// A missing privilege, or a row that row-level security forbids.
pub(super) const NO_PRIVILEGE: &str = "42501";

pub(super) fn classify(error: Error) -> SendError {
    match error.as_db_error() {
        Some(error) => {
            let code = error.code();
            SendError {
                may_be_partial: *code == SqlState::LOCK_NOT_AVAILABLE,
                ..SendError::new(fault_of(error), reason(code.code(), error.message()))
            }
        }
        None => SendError::new(Fault::Ambiguous, Unavailable::from(error).reason),
    }
}

/// For a step that involves no row.
pub(super) fn blame_server(error: Error) -> SendError {
    let mut error = classify(error);
    error.may_be_partial = false;
    if error.fault != Fault::Overloaded {
        error.fault = Fault::Unavailable;
    }
    error
}

/// Whether the server has refused a statement as such, for example because its table is missing.
pub(super) fn blames_statement(error: &Error) -> bool {
    let class = error.code().and_then(|code| code.code().get(..2));
    matches!(class, Some("0A" | "3F" | "42"))
}

pub(super) fn may_blame_row(error: &Error) -> bool {
    error.as_db_error().map(fault_of) == Some(Fault::Rejected)
}

pub(super) fn rejection(code: &str, message: &str) -> Outcome {
    Outcome::Rejected(reason(code, message))
}

fn reason(code: &str, message: &str) -> String {
    format!("PostgreSQL {code}: {message}")
}

fn fault_of(error: &DbError) -> Fault {
    match error.code().code() {
        NO_PRIVILEGE if error.routine() == Some("ExecWithCheckOptions") => Fault::Rejected,
        _ if is_out_of_connections(error) => Fault::Overloaded,
        code => fault_of_code(code),
    }
}

fn fault_of_code(code: &str) -> Fault {
    let class = code.get(..2).unwrap_or_default();
    if ROW_CLASSES.contains(&class) || INPUT_CODES.contains(&code) {
        return Fault::Rejected;
    }
    match (class, code) {
        // A deadlock, a serialization failure, or too many connections.
        ("40", _) | (_, "53300") => Fault::Overloaded,
        // The statement timeout.
        (_, "57014") => Fault::Stalled,
        // The connection, a standby, the login, the schema, resources, locks, a shutdown and I/O.
        ("08" | "25" | "28" | "3D" | "3F" | "42" | "53" | "55" | "57" | "58", _) => {
            Fault::Unavailable
        }
        _ => Fault::Ambiguous,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_of_the_server_blame_no_row() {
        for (code, expected) in [
            (SqlState::UNDEFINED_TABLE, Fault::Unavailable),
            (SqlState::INSUFFICIENT_PRIVILEGE, Fault::Unavailable),
            (SqlState::DISK_FULL, Fault::Unavailable),
            (SqlState::LOCK_NOT_AVAILABLE, Fault::Unavailable),
            (SqlState::READ_ONLY_SQL_TRANSACTION, Fault::Unavailable),
            (SqlState::TOO_MANY_CONNECTIONS, Fault::Overloaded),
            (SqlState::QUERY_CANCELED, Fault::Stalled),
            (SqlState::CHECK_VIOLATION, Fault::Rejected),
            (SqlState::NAME_TOO_LONG, Fault::Rejected),
            (SqlState::from_code("U0001"), Fault::Ambiguous),
        ] {
            assert_eq!(fault_of_code(code.code()), expected, "{code:?}");
        }
    }
}

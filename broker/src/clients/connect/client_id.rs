//! The client IDs that the server assigns, and those that a client may choose.

use quorate_auth::{Refusal, Verdict};
use quorate_model::access::{NameSource, UserName};
use quorate_model::session::client_id::ClientId;

use crate::shared::Shared;
use crate::state::connection::Connection;
use crate::util::random_bytes;

const ASSIGNED_PREFIX: &str = "auto-";
const ASSIGNED_DIGITS: usize = 16;

/// Returns a random ID for a client that has sent none.
pub(super) fn generate() -> String {
    let number = u64::from_le_bytes(random_bytes());
    format!("{ASSIGNED_PREFIX}{number:0ASSIGNED_DIGITS$x}")
}

fn has_assigned_form(id: &str) -> bool {
    id.strip_prefix(ASSIGNED_PREFIX).is_some_and(|digits| {
        digits.len() == ASSIGNED_DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

/// Turns a successful login into a refusal if `auth.client_id_pattern` forbids its client ID.
///
/// A client with a name needs an ID that belongs to that name, and a client without one needs an ID
/// that belongs to none. Assigned IDs are exempt, also when a client returns with one.
pub(super) fn check(
    shared: &Shared,
    connection: Option<&Connection>,
    id: &ClientId,
    verdict: Verdict,
) -> Verdict {
    let principal = verdict?;
    let auth = shared.auth.read();
    let Some(pattern) = &auth.client_id_pattern else {
        return Ok(principal);
    };
    let name = match pattern.source() {
        NameSource::UserName => {
            let name = principal.as_ref().map(|principal| principal.name.plain());
            // Such a name only repeats the ID that the client has chosen.
            name.filter(|name| !name.starts_with(UserName::CLIENT_ID_PREFIX))
        }
        NameSource::CommonName => {
            let names = connection.and_then(Connection::client_names);
            names.and_then(|names| names.common_name.as_deref())
        }
    };
    let is_superuser = principal
        .as_deref()
        .is_some_and(|principal| shared.policy.get().is_superuser(principal));
    if pattern.name_in(id.as_str()) == name || has_assigned_form(id.as_str()) || is_superuser {
        Ok(principal)
    } else {
        Err(Refusal::ClientIdNotAllowed)
    }
}

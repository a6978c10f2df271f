//! Names the original publisher of a republished message.
//!
//! A copy has the sink's user, and the client ID `sink:NAME/USER/CLIENT`. A copy of a copy names
//! the same publisher. Only the broker's record of the author goes into the ID, and `USER` has no
//! slash, so no client can have its copies charged to another user.

use quorate_model::access::UserName;
use quorate_model::ids::TenantId;
use quorate_model::message_log::Author;
use quorate_model::retained::RetainedOwner;
use quorate_model::session::client_id::ClientId;
use quorate_model::stable_hash::{ClientHash, stable_hash};
use quorate_mqtt::message::Attribution;

use crate::contract::Outcome;
use crate::message::Message;

/// The rest of a longer client ID is replaced with a hash.
const MAX_CLIENT_ID_BYTES: usize = 256;

/// `principal` is the sink's stored user name.
pub(super) fn attribute(principal: &str, message: &Message<'_>) -> Result<Attribution, Outcome> {
    let tenant = TenantId::of(principal);
    let suffix = suffix_of(message.record.author);
    let mut owner = Some(principal.to_owned());
    let mut client = principal.to_owned();
    if TenantId::of(message.stored_topic) != tenant {
        // The copy stays the sink's, so that a tenant cannot purge the operator's records.
        client.push('@');
        client.push_str(&message.tenant);
    } else if let Some(user) = user_in(&suffix) {
        owner = (!user.is_empty()).then(|| tenant.qualify(&user).into_owned());
    }
    client.push_str(&suffix);
    let client = ClientId::stored(client.as_str())
        .map_err(|error| Outcome::Invalid(format!("its publisher cannot be named: {error}")))?;
    // Not the hash of the original client, or No Local would withhold the copy from it.
    let hash = ClientHash::from_client(&client);
    Ok(Attribution {
        client,
        address: message.address,
        retained_owner: RetainedOwner::new(owner.as_deref(), hash.0),
    })
}

/// The client that first published a message with this plain user name and client ID. `None` unless
/// that is a copy, and has the original's whole ID.
pub fn original_client<'a>(user: &str, client: &'a str) -> Option<&'a str> {
    let suffix = client.strip_prefix(user)?.strip_prefix('/')?;
    let (_, original) = suffix.split_once('/')?;
    (original.len() <= MAX_CLIENT_ID_BYTES).then_some(original)
}

/// What follows the sink's name in the client ID. Empty if no client has published the message.
fn suffix_of(author: Author<'_>) -> String {
    let Some(client) = author.client_id else {
        return String::new();
    };
    let user = author.principal.unwrap_or_default();
    if user.starts_with(UserName::SINK_PREFIX)
        && let Some(suffix) = client.strip_prefix(user)
    {
        return suffix.to_owned();
    }
    let user = user.replace('%', "%25").replace('/', "%2F");
    if client.len() <= MAX_CLIENT_ID_BYTES {
        return format!("/{user}/{client}");
    }
    let start = &client[..client.ceil_char_boundary(MAX_CLIENT_ID_BYTES)];
    let hash = stable_hash(0, client.as_bytes());
    format!("/{user}/{start}~{hash:016x}")
}

/// Empty for an anonymous client. `None` unless `suffix` names a client of the sink's tenant.
fn user_in(suffix: &str) -> Option<String> {
    let (user, _) = suffix.strip_prefix('/')?.split_once('/')?;
    Some(user.replace("%2F", "/").replace("%25", "%"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suffix(user: &str, client: &str) -> String {
        suffix_of(Author {
            client_id: Some(client),
            principal: Some(user).filter(|user| !user.is_empty()),
        })
    }

    #[test]
    fn copy_names_its_original_user_whatever_the_client_id() {
        let long = "€".repeat(20_000);
        for user in ["", "a", "a/b", "a%2Fb", "%25/"] {
            for client in ["c", "b/c", "sink:r/victim/c", long.as_str()] {
                let first = suffix(user, client);
                assert!(first.len() < 2 * MAX_CLIENT_ID_BYTES);
                assert_eq!(user_in(&first).as_deref(), Some(user));
                let copy = format!("sink:r{first}");
                assert_eq!(suffix("sink:r", &copy), first);
                let whole = Some(client).filter(|client| *client != long);
                assert_eq!(original_client("sink:r", &copy), whole);
            }
        }
        assert_ne!(suffix("a", &long), suffix("a", &format!("{long}x")));
        assert_eq!(user_in(&suffix("sink:r", "sink:r@acme/a/c")), None);
    }
}

//! Drops all persistent sessions of a principal, on request or because its user is removed.
//!
//! A *drop* is one row, however many sessions there are. From then on, a claim treats those
//! sessions as expired, and each entry deletes a bounded number of them. Sessions that the
//! principal gets later are unaffected.
//!
//! An import can remove millions of users in one step. Their names are collected while it is
//! staged. Once it is committed, each entry turns a bounded number of them into drops, and a claim
//! or transfer does so first for its own principal. Such a late drop covers the same sessions,
//! because nothing else gives a principal a session.

use crate::access::UserName;
use crate::state::apply::sessions;
use crate::state::apply::transaction::Transaction;
use crate::state::clients::Client;
use crate::state::core_tables::CoreTables;
use crate::state::notice::Notice;
use crate::state::view::ClusterView;

/// How many of an import's removed users one entry turns into drops.
const MAX_USERS_PER_ENTRY: usize = 5_000;
/// How many sessions, subscriptions and finished drops one entry deletes. The last session is
/// deleted completely even if that exceeds the limit.
const MAX_ROWS_PER_ENTRY: usize = 2_000;
/// The same limit in bytes of client IDs and subscriptions.
const MAX_BYTES_PER_ENTRY: usize = 1024 * 1024;

/// Drops the sessions that `user` got before this entry.
pub(super) fn drop_sessions(tx: &mut Transaction<'_>, user: &UserName) {
    let clients = tx.core.client_table();
    if clients.oldest_session_before(user, tx.revision).is_some() {
        tx.core.rows.session_drops.insert(user.clone(), tx.revision);
    }
}

/// Whether a committed import has removed users whose sessions have yet to be dropped.
pub(in crate::state) fn has_removed_users(view: &ClusterView, core: &CoreTables) -> bool {
    view.tables.access.draft.is_none() && core.rows.removed_users.len() > 0
}

/// Must precede a claim by `user`, or a transfer to it.
pub(super) fn drop_if_removed(tx: &mut Transaction<'_>, user: &UserName) {
    if has_removed_users(tx.view, tx.core) && tx.core.rows.removed_users.remove(user).is_some() {
        drop_sessions(tx, user);
    }
}

/// Does one entry's share of the work.
pub(in crate::state) fn sweep(tx: &mut Transaction<'_>) {
    let mut users = 0;
    while users < MAX_USERS_PER_ENTRY
        && has_removed_users(tx.view, tx.core)
        && let Some(user) = tx.core.rows.removed_users.pop_first()
    {
        users += 1;
        drop_sessions(tx, &user);
    }
    let mut rows = 0;
    let mut bytes = 0;
    while rows < MAX_ROWS_PER_ENTRY
        && bytes < MAX_BYTES_PER_ENTRY
        && let Some((user, before)) = tx.core.rows.session_drops.first()
    {
        rows += 1;
        let Some(client) = tx.core.client_table().oldest_session_before(user, *before) else {
            tx.core.rows.session_drops.pop_first();
            continue;
        };
        bytes += client.as_str().len()
            + tx.core
                .client_table()
                .subscription_bytes(&client, MAX_BYTES_PER_ENTRY);
        rows += tx.with_client(&client, delete);
    }
}

/// Deletes a session, and tells its owner to discard its copy. Returns the number of subscriptions.
pub(super) fn delete(tx: &mut Transaction<'_>, client: &mut Client) -> usize {
    let subscriptions = sessions::delete_session(tx, client);
    if let Some(owner) = &client.owner {
        let notice = Notice::Kicked {
            client: client.id.clone(),
            epoch: owner.epoch,
        };
        tx.notices.push((owner.node, notice));
        // A connected client keeps its owner until that node has closed the connection.
        if !owner.is_connected {
            tx.core.abandon(client, tx.time);
        }
    }
    subscriptions
}

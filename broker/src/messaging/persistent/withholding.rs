//! Decides whether a message from the log is passed to a persistent session or withheld from it.
//! See `docs/design/authorization.md`.

use quorate_model::ids::Offset;
use quorate_model::session::Subscription;
use quorate_model::stable_hash::ClientHash;
use quorate_model::tenant;

use super::record::LoggedMessage;
use crate::shared::Shared;
use crate::state::session::{Cause, Decided, SessionEntry, Target};

#[derive(Clone, Copy, Debug)]
pub(super) enum Disposition {
    /// Pass it on. Delivery drops it if it is denied.
    Deliver,
    /// The session has had it.
    Skip,
    Withheld,
    /// Stop reading here: a review or a release of earlier messages is due, or the holds are full.
    Defer,
}

/// The session's permissions must be current.
pub(super) fn dispose(
    logged: &LoggedMessage<'_>,
    target: &Target,
    entry: &mut SessionEntry,
    dispatched: &[Offset],
    shared: &Shared,
) -> Disposition {
    if let Some(disposition) = dispose_by_holds(logged, entry, dispatched) {
        return disposition;
    }
    let SessionEntry {
        session,
        access,
        persistent: Some(persistent),
        ..
    } = entry
    else {
        return Disposition::Deliver;
    };
    let id = logged.id();
    let topic = logged.message.topic;
    let withheld = persistent.withheld();
    let meets_hold = withheld.is_some_and(|withheld| withheld.is_open_for(id, topic));
    let client = session.client_id();
    let view_revision = logged.origin.view_revision;
    let decided = || Decided {
        id,
        topic,
        view_revision,
        cause: Cause::Rule(access.ruling(client, topic, target.qos)),
        fingerprint: access.fingerprint(client),
    };
    if access.may_receive(client, topic, target) {
        if meets_hold {
            persistent.open_withheld().exclude(&decided());
        }
        return Disposition::Deliver;
    }
    if session.has_log_message(logged.stamp.position) {
        if meets_hold {
            persistent.open_withheld().close_before(id, topic);
        }
        return Disposition::Skip;
    }
    let policy = shared.policy.get();
    let identity = access.identity().client(client);
    let is_revoked = policy.is_revoked_after(view_revision, identity, topic, target.qos);
    let may_be_owed = is_revoked || persistent.predates_login(view_revision);
    if may_be_owed && persistent.open_withheld().withhold(decided()) {
        Disposition::Withheld
    } else if is_revoked {
        Disposition::Defer
    } else {
        // Also if the holds are full. A client whose tokens all differ can fill them with messages
        // to which it never had a right, and would then wait forever.
        Disposition::Deliver
    }
}

/// Like [`dispose`], for a message that only suspended subscriptions can want. `Deliver` means that
/// it is dropped.
pub(super) fn dispose_suspended(
    logged: &LoggedMessage<'_>,
    entry: &mut SessionEntry,
    dispatched: &[Offset],
    shared: &Shared,
) -> Disposition {
    // The review may restore the subscription. Nothing would then release a hold that was made
    // under the present permissions.
    if entry.access.awaits_review() {
        return Disposition::Defer;
    }
    if let Some(disposition) = dispose_by_holds(logged, entry, dispatched) {
        return disposition;
    }
    let Some(persistent) = &mut entry.persistent else {
        return Disposition::Skip;
    };
    let id = logged.id();
    let topic = logged.message.topic;
    if entry.session.has_log_message(logged.stamp.position) {
        if persistent.withheld().is_some() {
            persistent.open_withheld().close_before(id, topic);
        }
        return Disposition::Skip;
    }
    let access = &entry.access;
    let client = entry.session.client_id();
    let view_revision = logged.origin.view_revision;
    let is_own = logged.origin.publisher == Some(ClientHash::from_client(client));
    let readers = access.suspended_readers(topic);
    let mut readers = readers
        .filter(|reader| reader.since <= view_revision && !(reader.params.no_local && is_own))
        .peekable();
    if readers.peek().is_none() {
        return Disposition::Skip;
    }
    let policy = shared.policy.get();
    let identity = access.identity().client(client);
    let is_revoked = |reader: &Subscription| {
        policy.is_filter_revoked_after(view_revision, identity, &reader.filter, reader.params.qos)
    };
    let predates_login = persistent.predates_login(view_revision);
    let Some(reader) = readers.find(|reader| predates_login || is_revoked(reader)) else {
        return Disposition::Deliver;
    };
    let decided = Decided {
        id,
        topic,
        view_revision,
        cause: Cause::Suspension(tenant::plain(reader.filter.pattern()).to_owned()),
        fingerprint: access.fingerprint(client),
    };
    if persistent.open_withheld().withhold(decided) {
        Disposition::Withheld
    } else {
        // Each message for an overlapping subscription can take another hold. Waiting for room
        // would stop that subscription too, for as long as the rule exists.
        Disposition::Deliver
    }
}

/// The disposition that follows from the session's holds, whatever its rights.
fn dispose_by_holds(
    logged: &LoggedMessage<'_>,
    entry: &SessionEntry,
    dispatched: &[Offset],
) -> Option<Disposition> {
    let persistent = entry.persistent.as_ref()?;
    let id = logged.id();
    if !persistent.withheld()?.is_owed(id, logged.message.topic) {
        return Some(Disposition::Skip);
    }
    if entry.is_release_due() {
        let mut read_offsets = persistent.next_offsets(dispatched);
        read_offsets[usize::from(id.shard)] = id.offset;
        if !entry.session.must_read_beyond(&read_offsets) {
            return Some(Disposition::Defer);
        }
    }
    None
}

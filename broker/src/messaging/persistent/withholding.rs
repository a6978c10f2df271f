//! Decides whether a message from the log is passed to a persistent session or withheld from it.
//! See `docs/design/authorization.md`.

use quorate_model::ids::Offset;

use super::record::LoggedMessage;
use crate::shared::Shared;
use crate::state::session::{Decided, SessionEntry, Target};

#[derive(Clone, Copy, Debug)]
pub(super) enum Disposition {
    /// Pass it on. Delivery drops it if it is denied.
    Deliver,
    /// The session has had it.
    Skip,
    Withheld,
    /// Stop reading here: earlier messages are about to be released, or the holds are full.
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
    let is_release_due = entry.is_release_due();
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
    if withheld.is_some_and(|withheld| !withheld.is_owed(id, topic)) {
        return Disposition::Skip;
    }
    if is_release_due {
        let mut read_offsets = persistent.next_offsets(dispatched);
        read_offsets[usize::from(id.shard)] = id.offset;
        if !session.must_read_beyond(&read_offsets) {
            return Disposition::Defer;
        }
    }
    let meets_hold = withheld.is_some_and(|withheld| withheld.is_open_for(id, topic));
    let client = session.client_id();
    let view_revision = logged.origin.view_revision;
    let decided = || Decided {
        id,
        topic,
        view_revision,
        ruling: access.ruling(client, topic, target.qos),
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

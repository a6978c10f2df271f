//! Tells the router whether each member of a shared subscription is connected, and whether it is
//! *busy*, that is, has a queue of unsent messages. A group prefers connected, idle members.

use quorate_mqtt::time::MonotonicTime;

use crate::shared::Shared;
use crate::state::session::{ClientTraffic, SessionEntry};
use crate::util::ids::{ConnectionKey, SessionAddr};

/// Minimum interval between reports to the router that a busy member is making progress.
const PROGRESS_REPORT_INTERVAL_MS: u64 = 20;

/// Sets or clears the connection of the session at `addr`.
pub(crate) fn set_connection(
    shared: &Shared,
    addr: SessionAddr,
    entry: &mut SessionEntry,
    connection: Option<ConnectionKey>,
) {
    entry.connection = connection;
    entry.busy_since = None;
    entry.traffic = ClientTraffic::default();
    if let Some(replays) = &mut entry.retained_cursors {
        // Forget which retained messages the previous connection received live.
        replays.delivered_live.clear();
    }
    let mut shared_filters = entry.filters.shared().peekable();
    if shared_filters.peek().is_some() {
        let is_connected = connection.is_some();
        shared.router.read().set_connected(addr, is_connected);
        for filter in shared_filters {
            shared.router.read().recount(addr, filter);
            shared.mailboxes.notify_group_changed(filter);
        }
    }
}

/// `since` is when the member became busy or last made progress, or `None` if it is idle.
pub(super) fn set_busy(
    shared: &Shared,
    addr: SessionAddr,
    entry: &mut SessionEntry,
    since: Option<MonotonicTime>,
) {
    entry.busy_since = since;
    shared.router.read().set_busy(addr, since.is_some());
}

/// Marks a busy member as idle if its queue is empty. Otherwise an ack from its client shows that
/// it is making progress.
#[inline]
pub(crate) fn report_queue(
    shared: &Shared,
    addr: SessionAddr,
    entry: &mut SessionEntry,
    acked_at: Option<MonotonicTime>,
) {
    let Some(since) = entry.busy_since else {
        return;
    };
    if entry.session.queued_messages() == 0 {
        set_busy(shared, addr, entry, None);
    } else if acked_at.is_some_and(|now| since.plus_millis(PROGRESS_REPORT_INTERVAL_MS) <= now) {
        set_busy(shared, addr, entry, acked_at);
    }
}

//! Tells the router whether each member of a shared subscription is connected, and whether it is
//! *busy*, that is, has unsent messages or many unacknowledged ones. A group prefers connected,
//! idle members.

use quorate_mqtt::time::MonotonicTime;

use crate::shared::Shared;
use crate::state::session::{ClientTraffic, SessionEntry};
use crate::util::ids::{ConnectionKey, SessionAddr};

/// Minimum interval between reports to the router that a busy member is making progress.
const PROGRESS_REPORT_INTERVAL_MS: u64 = 20;
/// A member with more unacknowledged messages is busy, however large its send quota.
const MAX_IDLE_INFLIGHT: usize = 32;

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
    if connection.is_some() {
        let tenant = entry.session.client_id().tenant();
        let now = || shared.clock.now();
        entry.traffic.tenant = shared.tenant_traffic.meters(tenant, addr.reactor, now);
    }
    if let Some(replays) = &mut entry.retained_cursors {
        // Forget which retained messages the previous connection received live.
        replays.delivered_live.clear();
    }
    let mut shared_filters = entry.filters.shared().peekable();
    if shared_filters.peek().is_some() {
        let is_connected = connection.is_some();
        let max_packet_bytes = entry.session.negotiated().max_packet_bytes;
        shared
            .router
            .read()
            .set_max_packet_bytes(addr, max_packet_bytes);
        shared.router.read().set_connected(addr, is_connected);
        for filter in shared_filters {
            shared.router.read().recount(addr, filter);
            shared.mailboxes.notify_group_changed(filter);
        }
    }
}

/// `since` is when the member became busy or last made progress, or `None` if it is idle.
fn set_busy(
    shared: &Shared,
    addr: SessionAddr,
    entry: &mut SessionEntry,
    since: Option<MonotonicTime>,
) {
    entry.busy_since = since;
    shared.router.read().set_busy(addr, since.is_some());
}

fn is_behind(entry: &SessionEntry) -> bool {
    entry.session.queued_messages() > 0 || entry.session.inflight_messages() > MAX_IDLE_INFLIGHT
}

fn report_room(shared: &Shared, addr: SessionAddr, entry: &SessionEntry) {
    let has_room = entry.session.queued_messages() == 0;
    shared.router.read().set_has_room(addr, has_room);
}

/// Marks a member that has just been given a message as busy, if it has fallen behind.
pub(super) fn report_delivery(
    shared: &Shared,
    addr: SessionAddr,
    entry: &mut SessionEntry,
    now: MonotonicTime,
) {
    if !is_behind(entry) {
        return;
    }
    report_room(shared, addr, entry);
    if entry.busy_since.is_none() {
        set_busy(shared, addr, entry, Some(now));
    }
}

/// Marks a busy member as idle if it has caught up. Otherwise an ack from its client shows that it
/// is making progress.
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
    if !is_behind(entry) {
        return set_busy(shared, addr, entry, None);
    }
    report_room(shared, addr, entry);
    if acked_at.is_some_and(|now| since.plus_millis(PROGRESS_REPORT_INTERVAL_MS) <= now) {
        set_busy(shared, addr, entry, acked_at);
    }
}

//! Reports that a client has connected or disconnected: in the metrics, in traces and as a client
//! event under `$SYS`. The cluster itself reports the clients of a node that goes down.
//!
//! An event that a stream, queue or sink captures is first stored in the cluster state, and then
//! published like a will. That command precedes the one which records the disconnect, so if this
//! node fails, the cluster either has the event or still counts the client as connected.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_model::ids::Timestamp;
use quorate_model::session::event::{ClientEvent, ConnectionFields, DisconnectCause, Transition};
use quorate_model::session::will::WillId;
use quorate_model::state::command::Command;
use quorate_mqtt::message::Message;
use quorate_mqtt::reason::ReasonCode;

use crate::internode::proposals::{Continuation, DueWill};
use crate::shared::Shared;
use crate::state::session::{SessionEntry, Sessions};
use crate::state::turn::{Effect, Turn};
use crate::telemetry::disconnects::Disconnect;
use crate::telemetry::incidents::{IncidentKind, Occurrence};
use crate::telemetry::trace::{Subject, TraceKind};
use crate::util::ids::SessionKey;

pub(crate) fn on_connected(
    entry: &mut SessionEntry,
    clean_start: bool,
    shared: &Shared,
    turn: &mut Turn,
) {
    entry.since = shared.clock.wall_now();
    entry.disconnect_cause = None;
    shared.metrics.connects.fetch_add(1, Ordering::Relaxed);
    let subject = Subject::client(entry.session.client_id());
    shared.tracer.record(TraceKind::Connected, subject, || {
        format!(
            "from {} epoch={}",
            entry.access.identity().address,
            entry.epoch.revision()
        )
    });
    announce_connected(entry, clean_start, shared, turn);
}

/// Also called when a connection gets a new epoch, because the cluster may have announced the end
/// of the previous one.
pub(crate) fn announce_connected(
    entry: &SessionEntry,
    clean_start: bool,
    shared: &Shared,
    turn: &mut Turn,
) {
    let transition = connected(entry, clean_start, shared);
    announce(entry, transition, shared.clock.wall_now(), shared, turn);
}

/// The `connected` event for a sink's roll call. `None` if the client is offline.
pub(crate) fn repeated_event(
    entry: &SessionEntry,
    shared: &Shared,
    turn: &Turn,
) -> Option<Arc<Message>> {
    entry.connection?;
    let transition = connected(entry, false, shared);
    let event = describe(entry, transition, shared.clock.wall_now(), shared);
    let due = DueWill::from_stored(will_id(entry, &event), &event.to_will(), turn.now());
    Some(due.will.message)
}

fn connected(entry: &SessionEntry, clean_start: bool, shared: &Shared) -> Transition {
    let timeout_ms = u64::from(entry.session.negotiated().keep_alive_timeout_ms);
    let ms_per_second = u64::from(shared.limits.get().keep_alive_percent) * 10;
    Transition::Connected {
        keepalive: timeout_ms.checked_div(ms_per_second).unwrap_or(0) as u32,
        clean_start,
        expiry_interval: entry.session.session_expiry_s(),
        connack: ReasonCode::Success.byte(),
    }
}

/// Must be called before the session learns that its connection has closed.
pub(crate) fn on_disconnected(entry: &mut SessionEntry, shared: &Shared, turn: &mut Turn) {
    let reason = entry.session.close_reason();
    let time = shared.clock.wall_now();
    let client = entry.session.client_id();
    let cause = cause_of(entry);
    shared.metrics.disconnects[cause as usize].fetch_add(1, Ordering::Relaxed);
    shared.tracer.record(
        TraceKind::Disconnected,
        Subject::client(client),
        || match reason {
            Some(reason) if reason.is_error() => format!("{} ({reason})", cause.name()),
            _ => cause.name().to_owned(),
        },
    );
    let is_for_suspension = cause == DisconnectCause::NotAuthorized
        && !shared.policy.get().tenants().is_active(client.tenant());
    let disconnect = Disconnect {
        client: client.clone(),
        address: entry.access.identity().address,
        time,
        epoch: entry.epoch,
        cause,
        is_for_suspension,
    };
    let holder = entry.access.identity().holder();
    shared.disconnects.record(holder, disconnect);
    let transition = Transition::Disconnected {
        disconnected_at: time.get(),
        reason: cause.name(),
    };
    announce(entry, transition, time, shared, turn);
    entry.since = time;
    entry.disconnect_cause = Some(cause);
}

/// Records the end of a connection as an incident, unless healthy clients' connections end that way
/// too. Must be called before the session learns of it.
pub(crate) fn record_abnormal_end(session: SessionKey, sessions: &mut Sessions) {
    let Some(reason) = sessions[session].session.close_reason() else {
        return;
    };
    let cause = cause_of(&sessions[session]);
    let detail = match cause {
        DisconnectCause::Normal | DisconnectCause::Redirected | DisconnectCause::Shutdown => return,
        DisconnectCause::ProtocolError => reason.to_string(),
        _ => String::new(),
    };
    let kind = IncidentKind::Disconnect(cause);
    sessions.record_incident(session, kind, Occurrence::once("", &detail));
}

const fn cause_of(entry: &SessionEntry) -> DisconnectCause {
    match (entry.session.close_reason(), entry.disconnect_cause) {
        // A malformed filter has the same reason code.
        (Some(ReasonCode::TopicFilterInvalid), Some(DisconnectCause::ObjectChanged)) => {
            DisconnectCause::ObjectChanged
        }
        // A WebSocket error has no reason code.
        (None, Some(recorded)) => recorded,
        (reason, _) => cause(reason),
    }
}

pub(crate) const fn cause(close_reason: Option<ReasonCode>) -> DisconnectCause {
    let Some(reason) = close_reason else {
        return DisconnectCause::TcpClosed;
    };
    match reason {
        ReasonCode::Success => DisconnectCause::Normal,
        ReasonCode::KeepAliveTimeout => DisconnectCause::KeepAliveTimeout,
        ReasonCode::SessionTakenOver => DisconnectCause::TakenOver,
        ReasonCode::AdministrativeAction => DisconnectCause::Kicked,
        ReasonCode::NotAuthorized | ReasonCode::BadUserNameOrPassword => {
            DisconnectCause::NotAuthorized
        }
        ReasonCode::PacketTooLarge => DisconnectCause::PacketTooLarge,
        ReasonCode::QuotaExceeded => DisconnectCause::QuotaExceeded,
        ReasonCode::ServerBusy | ReasonCode::ServerUnavailable => DisconnectCause::ServerBusy,
        ReasonCode::UseAnotherServer => DisconnectCause::Redirected,
        ReasonCode::ServerShuttingDown => DisconnectCause::Shutdown,
        _ => DisconnectCause::ProtocolError,
    }
}

/// Publishes the event if it has subscribers, an object captures it, or a trace is active.
fn announce(
    entry: &SessionEntry,
    transition: Transition,
    time: Timestamp,
    shared: &Shared,
    turn: &mut Turn,
) {
    let event = describe(entry, transition, time, shared);
    let topic = event.topic();
    // These lookups bypass the match caches, which a wave of connects would flush.
    let mut is_wanted = shared.tracer.is_active() || shared.router.read().has_match(topic.as_str());
    // This guess applies only while the node reloads its view.
    let mut is_captured = shared.has_captured_events.load(Ordering::Relaxed);
    shared.control.view(&mut |view| {
        view.for_each_target(&topic, |_| is_wanted = true);
        let mut objects = Vec::new();
        view.catalog().find_matching(topic.as_str(), &mut objects);
        is_captured = !objects.is_empty();
    });
    if !is_wanted && !is_captured {
        return;
    }
    let id = will_id(entry, &event);
    let event = event.to_will();
    let due = DueWill::from_stored(id.clone(), &event, turn.now());
    if is_captured {
        shared.has_captured_events.store(true, Ordering::Relaxed);
        turn.propose(
            Command::StoreEvent { id, event },
            Continuation::Will(Box::new(due)),
        );
    } else {
        turn.emit(Effect::PublishEvent(due.will.message));
    }
}

fn describe<'a>(
    entry: &'a SessionEntry,
    transition: Transition,
    time: Timestamp,
    shared: &'a Shared,
) -> ClientEvent<'a> {
    let identity = entry.access.identity();
    let version = entry.session.negotiated().version;
    let listener = shared.listeners[usize::from(identity.listener)].config();
    ClientEvent {
        clientid: entry.session.client_id().as_str(),
        username: identity.user().map(|user| user.as_str()),
        node: &shared.config.node_name,
        epoch: entry.epoch.revision().get(),
        ts: time.get(),
        connection: Some(ConnectionFields {
            ipaddress: identity.address,
            sockport: listener.common.bind.port(),
            proto_name: version.protocol_name(),
            proto_ver: version.level(),
            connected_at: entry.since.get(),
        }),
        transition,
    }
}

fn will_id(entry: &SessionEntry, event: &ClientEvent<'_>) -> WillId {
    WillId {
        client: entry.session.client_id().clone(),
        kind: event.will_kind(),
        epoch: entry.epoch,
    }
}

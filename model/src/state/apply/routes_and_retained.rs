//! Command handlers for routes and retained messages.

use crate::access::UserName;
use crate::ids::Timestamp;
use crate::retained::{Message, Retained, RetainedOwner};
use crate::state::apply::quotas;
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::change::Change;
use crate::state::clients::Client;
use crate::state::command::RetainOnce;
use crate::state::reply::Reply;
use crate::state::retained_writes;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

pub(super) fn add_route(tx: &mut Transaction<'_>, filter: &TopicFilter) -> CommandResult {
    let origin = tx.origin;
    if !tx.view.has_route(origin.node, filter) {
        quotas::check_route(tx, filter)?;
        let filter = filter.clone();
        tx.emit(Change::RouteAdded { origin, filter });
    }
    Ok(Reply::Done)
}

pub(super) fn remove_route(tx: &mut Transaction<'_>, filter: &TopicFilter) -> CommandResult {
    let node = tx.origin.node;
    if tx.view.has_route(node, filter) {
        let filter = filter.clone();
        tx.emit(Change::RouteRemoved { node, filter });
    }
    Ok(Reply::Done)
}

pub(super) fn retain(
    tx: &mut Transaction<'_>,
    topic: &TopicName,
    message: &Message,
    owner: &RetainedOwner,
) -> CommandResult {
    quotas::check_retained_of_tenant(tx, topic, message, owner)?;
    tx.view.check_retained(topic, message, owner)?;
    record_write(tx, topic);
    keep_if_unacknowledged(tx, topic);
    let topic = topic.clone();
    let retained = Retained {
        revision: tx.revision,
        message: message.clone(),
        owner: owner.clone(),
    };
    tx.emit(Change::RetainedSet { topic, retained });
    Ok(Reply::Done)
}

pub(super) fn retain_once(
    tx: &mut Transaction<'_>,
    client: &mut Client,
    command: &RetainOnce,
) -> CommandResult {
    let packet_id = command.id.packet_id;
    let session = client.session.as_mut();
    let session = session.filter(|session| session.id == command.id.session);
    if let Some(session) = &session
        && command.is_retransmission
        && session.retained_ids.contains(&packet_id)
    {
        return Ok(Reply::Done);
    }
    match &command.value {
        Some((message, owner)) => retain(tx, &command.topic, message, owner)?,
        None => clear_retained(tx, &command.topic)?,
    };
    if let Some(session) = session {
        session.add_retained_id(packet_id);
    }
    Ok(Reply::Done)
}

pub(super) fn update_retained(
    tx: &mut Transaction<'_>,
    topic: &TopicName,
    message: &Message,
    owner: &RetainedOwner,
    published_at: Timestamp,
) -> CommandResult {
    let writes = &tx.core.rows.retained_writes;
    let last_write = writes.get(&retained_writes::bucket(topic));
    let may_be_outdated = last_write.is_some_and(|time| *time >= published_at);
    if may_be_outdated && !is_held_by(tx, topic, owner) {
        return Ok(Reply::Done);
    }
    retain(tx, topic, message, owner)
}

fn is_held_by(tx: &Transaction<'_>, topic: &TopicName, owner: &RetainedOwner) -> bool {
    let retained = tx.view.retained(topic);
    retained.is_some_and(|retained| retained.owner == *owner)
}

fn record_write(tx: &mut Transaction<'_>, topic: &TopicName) {
    if tx.view.cluster_version() >= 4 {
        let writes = &mut tx.core.rows.retained_writes;
        writes.insert(retained_writes::bucket(topic), tx.time);
    }
}

pub(super) fn clear_retained(tx: &mut Transaction<'_>, topic: &TopicName) -> CommandResult {
    record_write(tx, topic);
    if tx.view.retained(topic).is_some() {
        keep_if_unacknowledged(tx, topic);
        let topic = topic.clone();
        tx.emit(Change::RetainedCleared { topic });
    }
    Ok(Reply::Done)
}

pub(super) fn clear_retained_of(
    tx: &mut Transaction<'_>,
    topic: &TopicName,
    user: &UserName,
) -> CommandResult {
    let retained = tx.view.retained(topic);
    if retained.is_some_and(|retained| retained.owner.user() == Some(user.as_str())) {
        return clear_retained(tx, topic);
    }
    Ok(Reply::Done)
}

/// Keeps the message that is about to be replaced or cleared, if a session may need it again.
fn keep_if_unacknowledged(tx: &mut Transaction<'_>, topic: &TopicName) {
    let Some(retained) = tx.view.retained(topic) else {
        return;
    };
    let id = (topic.clone(), retained.revision);
    if tx.core.clients.totals.is_unacknowledged(&id) && tx.view.has_room_to_keep(topic, retained) {
        let topic = topic.clone();
        tx.emit(Change::RetainedKept { topic });
    }
}

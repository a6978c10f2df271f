//! Finds, retries and purges an object's messages by their publisher, or by the reason of their
//! failure. Any replica serves this, one page at a time, but only the leader cancels delayed
//! messages.

use std::collections::BTreeMap;

use quorate_model::ids::{ObjectId, Offset};
use quorate_model::message_log::objects::{
    BulkAction, Listing, ObjectCommand, Resolution, Search, message_size,
};
use quorate_model::message_log::{
    FetchedMessage, LoggedFor, MessageBatchWriter, Record, ShardCommand, Urgency,
};
use quorate_model::protocol::feed::FeedRefusal;

use super::read::{catch_up, check_version, query};
use super::snapshot::ObjectSnapshot;
use crate::message_log::Shard;
use crate::message_log::index::IndexError;
use crate::message_log::server::LogServer;
use crate::message_log::shared::fetch;

pub(super) async fn find(
    log: &LogServer,
    shard: &Shard,
    search: Search,
) -> Result<Listing, FeedRefusal> {
    catch_up(log.peers.core(), shard).await?;
    query(shard, move |shard, snapshot| {
        let mut batch = MessageBatchWriter::default();
        let mut pending = Vec::new();
        let limit = search.page.limit.max(1) as usize;
        let next = visit_matches(shard, snapshot, &search, |message| {
            if pending.len() >= limit {
                return false;
            }
            let row = snapshot.tables.pending(search.page.object, message.offset);
            pending.push(row.cloned());
            let filters = LoggedFor::default();
            batch.add(&FetchedMessage { filters, ..message });
            true
        })?;
        Ok(Listing {
            batch: batch.finish(next.unwrap_or(search.end)),
            pending,
            next,
        })
    })
    .await
}

pub(super) async fn resolve(
    log: &LogServer,
    shard: &Shard,
    action: BulkAction,
    search: Search,
) -> Result<Resolution, FeedRefusal> {
    check_version(log.peers.core())?;
    catch_up(log.peers.core(), shard).await?;
    let id = search.page.object;
    if id == ObjectId::DELAYED && action == BulkAction::Purge {
        return cancel_delayed(log, shard, search).await;
    }
    let plan = query(shard, move |shard, snapshot| {
        let mut offsets = Vec::new();
        let mut bytes = 0;
        let next = visit_matches(shard, snapshot, &search, |message| {
            offsets.push(message.offset);
            bytes += u64::from(message_size(message.topic, message.body));
            true
        })?;
        let count = offsets.len() as u64;
        let command = match action {
            _ if offsets.is_empty() => None,
            BulkAction::Count => None,
            BulkAction::Retry => Some(ObjectCommand::Retry(offsets)),
            BulkAction::Purge => Some(purge_command(snapshot, id, offsets)?),
        };
        Ok((Resolution { count, bytes, next }, command))
    });
    let (resolution, command) = plan.await?;
    if let Some(command) = command {
        commit(log, shard, id, command).await?;
    }
    Ok(resolution)
}

/// Purges a page of delayed messages. Those that a node may be publishing are neither removed nor
/// counted, so the caller must come back for them.
async fn cancel_delayed(
    log: &LogServer,
    shard: &Shard,
    search: Search,
) -> Result<Resolution, FeedRefusal> {
    let id = ObjectId::DELAYED;
    let core = log.peers.core();
    let Some(term) = fetch::start_term(core, shard).await else {
        return Err(FeedRefusal::unavailable(
            "only the shard's leader can cancel delayed messages",
        ));
    };
    let page = query(shard, move |shard, snapshot| {
        let mut sizes = BTreeMap::new();
        let next = visit_matches(shard, snapshot, &search, |message| {
            let size = message_size(message.topic, message.body);
            sizes.insert(message.offset, u64::from(size));
            true
        })?;
        Ok((sizes, next))
    });
    let (sizes, next) = page.await?;
    let matching: Vec<Offset> = sizes.keys().copied().collect();
    let offsets = fetch::withhold_delayed(core, shard, term, &matching).await?;
    let count = offsets.len() as u64;
    let bytes: u64 = offsets.iter().filter_map(|offset| sizes.get(offset)).sum();
    if count > 0 {
        let build = query(shard, move |_, snapshot| {
            purge_command(snapshot, id, offsets.clone())
        });
        let command = build.await?;
        commit(log, shard, id, command).await?;
    }
    Ok(Resolution { count, bytes, next })
}

fn purge_command(
    snapshot: &ObjectSnapshot,
    id: ObjectId,
    offsets: Vec<Offset>,
) -> Result<ObjectCommand, IndexError> {
    let mut eviction = snapshot.eviction(id, &offsets)?;
    // A checkpoint that commits first can make any of them pending.
    eviction.pending = offsets;
    Ok(ObjectCommand::Evict(Box::new(eviction)))
}

async fn commit(
    log: &LogServer,
    shard: &Shard,
    id: ObjectId,
    command: ObjectCommand,
) -> Result<(), FeedRefusal> {
    let commands = vec![ShardCommand::Object(id, Box::new(command))];
    let written = log.write(shard.number, commands, Urgency::Immediate).await;
    written.map_err(FeedRefusal::unavailable)?;
    Ok(())
}

/// Visits the matching messages of one page, until `visitor` returns `false`. Returns where the
/// next page starts.
fn visit_matches(
    shard: &Shard,
    snapshot: &ObjectSnapshot,
    search: &Search,
    mut visitor: impl FnMut(FetchedMessage<'_>) -> bool,
) -> Result<Option<Offset>, IndexError> {
    let id = search.page.object;
    let selection = search.page.selection;
    let offsets = search.page.from..search.end;
    let end = snapshot.visit_page(shard, id, selection, offsets, |message| {
        let author = Record::decode(message.body).map(|record| record.author);
        let row = snapshot.tables.pending(id, message.offset);
        let author = author.unwrap_or_default();
        !search.filter.matches(message.topic, author, row) || visitor(message)
    })?;
    let following = snapshot.first_selected(id, selection, end)?;
    Ok(following.filter(|offset| *offset < search.end))
}

//! Finds, retries and purges an object's messages by their publisher, or by the reason of their
//! failure. Any replica serves this, one page at a time.

use quorate_model::ids::Offset;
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
            BulkAction::Purge => {
                let mut eviction = snapshot.eviction(id, &offsets)?;
                // A checkpoint that commits first can make any of them pending.
                eviction.pending = offsets;
                Some(ObjectCommand::Evict(Box::new(eviction)))
            }
        };
        Ok((Resolution { count, bytes, next }, command))
    });
    let (resolution, command) = plan.await?;
    if let Some(command) = command {
        let commands = vec![ShardCommand::Object(id, Box::new(command))];
        let written = log.write(shard.number, commands, Urgency::Immediate).await;
        written.map_err(FeedRefusal::unavailable)?;
    }
    Ok(resolution)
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

//! Starts and rewinds the sinks that read a stream.
//!
//! A start becomes an offset before it is committed, so it does not depend on when the object
//! shard's leader puts it into effect.

use std::time::Duration;

use quorate_admin::api::{Code, ObjectInfo, ObjectSettings, Problem};
use quorate_connectors::edit;
use quorate_model::ids::{ObjectId, Offset, StreamOffset};
use quorate_model::message_log::objects::{
    BulkAction, ListRequest, MessageFilter, ObjectRequest, ObjectResponse, Selection,
    StreamPosition,
};
use quorate_model::object::ObjectKind::{Sink, Stream};
use quorate_model::object::{
    Catalog, CatalogCommand, Object, PartitionOffset, StreamInput, StreamStart,
};
use quorate_model::state::command::Command;

use super::declarations::Change;
use super::messages::{self, Scan, malformed_response};
use super::{catalog, streams, workers};
use crate::admin::access::{blocking, confirm, try_again};
use crate::admin::caller::Caller;
use crate::admin::discard::{self, Loss};
use crate::admin::local_node::LocalNode;
use crate::admin::scope::Scope;

const COUNT_TIME_LIMIT: Duration = Duration::from_secs(3);
const MESSAGES_PER_PAGE: u32 = 1_000;

pub(super) fn check_version(cluster_version: u16) -> Result<(), Problem> {
    if cluster_version >= 4 {
        return Ok(());
    }
    let error = "a sink cannot read a stream until the upgrade is finalized";
    let hint = "upgrade all nodes, and run `quorate cluster upgrade finalize`";
    Err(Problem::new(Code::NotAllowed, error).with_hint(hint))
}

/// Replaces the start in a new sink's settings with an offset.
pub(super) async fn resolve_start(
    node: &LocalNode,
    scope: Scope,
    settings: &mut ObjectSettings,
) -> Result<(), Problem> {
    let Some(name) = &settings.stream else {
        return Ok(());
    };
    check_version(catalog::cluster_version(node).await?)?;
    let stream = catalog::find(&catalog::current(node).await?, scope, Stream, name)?;
    let start = match &settings.start {
        Some(text) => streams::parse_start(text, node.time_of_day())?,
        None => StreamStart::Latest,
    };
    settings.start = Some(seek(node, stream.id, start).await?.offset.to_string());
    Ok(())
}

/// The same for the sinks that a file creates. `catalog` lacks the streams that it creates too.
pub(super) async fn resolve_declared_starts(
    node: &LocalNode,
    catalog: &Catalog,
    changes: &mut [Change],
) -> Result<(), Problem> {
    for change in changes {
        if let CatalogCommand::Create { spec, .. } = &mut change.command
            && let Some(input) = spec.input_mut()
        {
            let offset = match catalog.find(Stream, &input.stream) {
                Some(stream) => seek(node, stream.id, input.start).await?.offset,
                None => StreamOffset::default(),
            };
            input.start = StreamStart::Offset(offset);
        }
    }
    Ok(())
}

/// Waits until the object shard has put a stream sink's start into effect.
pub(super) async fn await_start(
    node: &LocalNode,
    sink: ObjectId,
    input: &StreamInput,
) -> Result<(), Problem> {
    let empty_read = ObjectRequest::ReadRewoundSink(input.rewinds, sink, Some(Offset::MAX));
    let response = messages::read(node, empty_read).await;
    response.map(drop).map_err(|_| {
        try_again("the change is stored, and takes effect once the message log is available")
    })
}

pub(super) async fn rewind(
    node: &LocalNode,
    caller: &Caller,
    scope: Scope,
    name: &str,
    from: &str,
) -> Result<ObjectInfo, Problem> {
    let start = streams::parse_start(from, node.time_of_day())?;
    let (catalog, mut secrets) = catalog::current_with_secrets(node).await?;
    let object = catalog::find(&catalog, scope, Sink, name)?;
    let Some((old, stream)) = object.spec.input().zip(catalog.stream_of(&object.spec)) else {
        let error = format!("sink `{name}` reads no stream, so its delivered messages are gone");
        let hint = "only a sink that was created with --stream can be rewound";
        return Err(Problem::new(Code::Conflict, error).with_hint(hint));
    };
    let position = seek(node, stream.id, start).await?;
    discard::check(caller, loss(node, &object, position.shard_offset)).await?;

    let input = StreamInput {
        stream: old.stream.clone(),
        start: StreamStart::Offset(position.offset),
        rewinds: old.rewinds + 1,
    };
    let mut spec = object.spec.clone();
    if let Some(sink) = spec.sink_mut() {
        sink.input = Some(input.clone());
        sink.forget_editions();
    }
    let command = Command::Catalog(Box::new(CatalogCommand::Update {
        id: object.id,
        expected: object.spec.clone(),
        spec,
        secrets: secrets.remove(&object.id).unwrap_or_default(),
    }));
    let target = format!("{}: offset {}", object.name, position.offset);
    let (revision, _) = node.commit(caller, "sink.rewind", target, command).await?;
    confirm(node, revision).await?;
    await_start(node, object.id, &input).await?;
    workers::reconcile(node, &object).await;
    catalog::show(node, scope, Sink, name).await
}

async fn seek(
    node: &LocalNode,
    object: ObjectId,
    start: StreamStart,
) -> Result<StreamPosition, Problem> {
    let position = streams::seek(node, object, start).await?;
    position.map_err(streams::outside_stream)
}

/// The waiting messages that a rewind to `start` skips, those that lose their earlier rule, and the
/// dead letters that the replay would not deliver again.
async fn loss(node: &LocalNode, sink: &Object, start: Offset) -> Result<Loss, Problem> {
    let cursor = seek(node, sink.id, StreamStart::Earliest)
        .await?
        .shard_offset;
    let last_edition = sink.spec.earlier_editions().last();
    let edited = last_edition.and_then(|edition| edition.end_in(0));
    let edited = edited.unwrap_or(start);
    let mut loss = Loss::default();
    for (offsets, effect) in [
        (cursor..start, "skips"),
        (start..edited, "applies the current rule to"),
    ] {
        let all = MessageFilter::default();
        let [start, end] =
            [offsets.start, offsets.end].map(|offset| PartitionOffset::new(sink.id, offset));
        let mut scan = Scan::new(node, sink.id, Selection::Waiting, all, Some(start..end)).await?;
        scan.run_for(node, BulkAction::Count, COUNT_TIME_LIMIT)
            .await?;
        let bound = if scan.is_done() { "" } else { "more than " };
        let name = sink.name.plain();
        loss.include(Loss::new(scan.count, |messages| {
            format!("this {effect} {bound}{messages} that sink `{name}` has yet to deliver")
        }));
    }
    // The retries before `edited` have been counted as waiting.
    let retries = count_unselected(node, sink, Selection::Retries, start.max(edited)).await?;
    let dead_letters = count_unselected(node, sink, Selection::DeadLetters, start).await?;
    let name = sink.name.plain();
    loss.include(Loss::new(retries + dead_letters, |messages| {
        format!(
            "this discards {messages} among the dead letters of sink `{name}`, \
             on topics that it no longer selects"
        )
    }));
    Ok(loss)
}

async fn count_unselected(
    node: &LocalNode,
    sink: &Object,
    selection: Selection,
    start: Offset,
) -> Result<u64, Problem> {
    let mut count = 0;
    let mut next = Some(start);
    while let Some(from) = next {
        let request = ObjectRequest::List(ListRequest {
            object: sink.id,
            selection,
            from,
            limit: MESSAGES_PER_PAGE,
        });
        let ObjectResponse::List(listing) = messages::read(node, request).await? else {
            return Err(malformed_response());
        };
        next = listing.next;
        let spec = sink.spec.clone();
        let count_page =
            move || edit::count_unselected(&spec, &listing.batch).map_err(Problem::usage);
        count += blocking(count_page).await?;
    }
    Ok(count)
}

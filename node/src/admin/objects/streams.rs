//! Streams: `/api/v1/streams`.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::api::{
    BulkQuery, BulkResult, DiscardOptions, ObjectInfo, ObjectPage, ObjectSettings, Problem,
    StreamPage, StreamQuery, TenantParam, TestOptions,
};
use quorate_admin::{JsonBody, PageRequest, PathParam, QueryParams};
use quorate_conf::HumanDuration;
use quorate_model::ids::{ObjectId, TenantId, Timestamp};
use quorate_model::message_log::objects::{
    ObjectRequest, ObjectResponse, SeekError, StreamPosition, StreamRead,
};
use quorate_model::object::ObjectKind::Stream;
use quorate_model::object::StreamStart;
use quorate_model::topic::filter::TopicFilter;
use tokio::time::Instant;
use utoipa_axum::routes;

use super::bulk::{self, Operation};
use super::catalog;
use super::messages::{self, PAGE_BYTES, malformed_response, message_info};
use super::settings::parse_filter;
use crate::admin::caller::Caller;
use crate::admin::decoding::{TypesOf, decode_all};
use crate::admin::local_node::{HandlerState, LocalNode, Router};
use crate::admin::scope::Scope;
use crate::admin::search::Search;

/// A request starts no further read after this time, whether it searches or waits.
const SCAN_TIME_LIMIT: Duration = Duration::from_secs(2);

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_streams, create_stream))
        .routes(routes!(show_stream, update_stream, delete_stream))
        .routes(routes!(read_stream, purge_stream_messages))
}

/// List streams, sorted by name.
#[utoipa::path(
    get, path = "/api/v1/streams", tag = "streams and queues",
    params(Search, PageRequest, TenantParam),
    responses((status = OK, body = ObjectPage), Problem)
)]
async fn list_streams(
    State(node): HandlerState,
    scope: Scope,
    Search { search }: Search,
    page: PageRequest,
) -> Result<Json<ObjectPage>, Problem> {
    catalog::list(&node, scope, Stream, &search, &page)
        .await
        .map(Json)
}

/// Create a stream. It captures every matching message that is published after the response.
#[utoipa::path(
    post, path = "/api/v1/streams", tag = "streams and queues",
    params(DiscardOptions, TenantParam),
    request_body = ObjectSettings,
    responses((status = CREATED, body = ObjectInfo), Problem)
)]
async fn create_stream(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    JsonBody(settings): JsonBody<ObjectSettings>,
) -> Result<(StatusCode, Json<ObjectInfo>), Problem> {
    let info = catalog::create(
        &node,
        &caller,
        scope,
        Stream,
        &settings,
        TestOptions::default(),
    )
    .await?;
    Ok((StatusCode::CREATED, Json(info)))
}

/// Get a stream's settings and statistics.
#[utoipa::path(
    get, path = "/api/v1/streams/{name}", tag = "streams and queues",
    params(("name" = String, Path, description = "Stream name"), TenantParam),
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn show_stream(
    State(node): HandlerState,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<Json<ObjectInfo>, Problem> {
    catalog::show(&node, scope, Stream, &name).await.map(Json)
}

/// Change some of a stream's settings. Lower limits also apply to the messages that it holds.
#[utoipa::path(
    patch, path = "/api/v1/streams/{name}", tag = "streams and queues",
    params(("name" = String, Path, description = "Stream name"), DiscardOptions, TenantParam),
    request_body = ObjectSettings,
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn update_stream(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    JsonBody(settings): JsonBody<ObjectSettings>,
) -> Result<Json<ObjectInfo>, Problem> {
    let info = catalog::update(
        &node,
        &caller,
        scope,
        Stream,
        &name,
        &settings,
        TestOptions::default(),
    )
    .await?;
    Ok(Json(info))
}

/// Delete a stream, and disconnect its subscribers. One that holds messages needs `force`.
#[utoipa::path(
    delete, path = "/api/v1/streams/{name}", tag = "streams and queues",
    params(("name" = String, Path, description = "Stream name"), DiscardOptions, TenantParam),
    responses((status = NO_CONTENT, description = "Stream deleted"), Problem)
)]
async fn delete_stream(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<StatusCode, Problem> {
    catalog::delete(&node, &caller, scope, Stream, &name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Read a stream's messages. Repeat the request with `from` set to `next` until `at_end`.
#[utoipa::path(
    get, path = "/api/v1/streams/{name}/messages", tag = "streams and queues",
    params(("name" = String, Path, description = "Stream name"), StreamQuery, TenantParam),
    responses((status = OK, body = StreamPage), Problem)
)]
async fn read_stream(
    State(node): HandlerState,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(query): QueryParams<StreamQuery>,
) -> Result<Json<StreamPage>, Problem> {
    let stream = catalog::find(&catalog::local(&node)?, scope, Stream, &name)?.id;
    let limit = PageRequest::check_limit(query.limit.unwrap_or(PageRequest::DEFAULT_LIMIT))?;
    let topics = query.topic.as_deref();
    let topics = topics
        .map(|text| parse_unshared_filter(scope.tenant, text))
        .transpose()?;
    let now = node.time_of_day();
    let start = parse_start(query.from.as_deref().unwrap_or("earliest"), now)?;
    let mut position = seek(&node, stream, start).await?;
    let skips = query.skip_removed && matches!(position, Err(SeekError::Removed { .. }));
    if skips {
        position = seek(&node, stream, StreamStart::Earliest).await?;
    }
    let position = position.map_err(outside_stream)?;
    let mut page = read_page(&node, stream, position, topics, limit, query.wait).await?;
    page.skipped |= skips;
    page.messages = decode_all(&node, TypesOf::Tenant(scope.tenant), page.messages).await?;
    Ok(Json(page))
}

/// Delete one publisher's messages from a stream. The others keep their offsets.
#[utoipa::path(
    delete, path = "/api/v1/streams/{name}/messages", tag = "streams and queues",
    params(
        ("name" = String, Path, description = "Stream name"),
        BulkQuery,
        DiscardOptions,
        TenantParam,
    ),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn purge_stream_messages(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(query): QueryParams<BulkQuery>,
) -> Result<Json<BulkResult>, Problem> {
    let result = bulk::run(
        &node,
        &caller,
        scope,
        Stream,
        &name,
        Operation::PurgeMessages,
        query,
    )
    .await?;
    Ok(Json(result))
}

fn parse_unshared_filter(tenant: TenantId, text: &str) -> Result<TopicFilter, Problem> {
    let filter = parse_filter(tenant, text)?;
    if filter.share_group().is_some() {
        return Err(Problem::usage("give a topic filter without `$share/`"));
    }
    Ok(filter)
}

/// `now` is the time of day.
pub(super) fn parse_start(text: &str, now: Timestamp) -> Result<StreamStart, Problem> {
    if let Ok(age) = text.parse::<HumanDuration>() {
        let age_ms = age.get().as_millis() as u64;
        return Ok(StreamStart::Time(now.minus_millis(age_ms)));
    }
    text.parse().map_err(|error| {
        Problem::usage(format!("cannot read from {text:?}: {error}"))
            .with_hint("an age, such as 15m, also works")
    })
}

pub(super) fn outside_stream(error: SeekError) -> Problem {
    Problem::usage(error).with_hint("start from that offset, `earliest` or `latest`")
}

pub(super) async fn seek(
    node: &LocalNode,
    stream: ObjectId,
    start: StreamStart,
) -> Result<Result<StreamPosition, SeekError>, Problem> {
    match messages::read(node, ObjectRequest::Seek(stream, start)).await? {
        ObjectResponse::Seek(result) => Ok(result),
        _ => Err(malformed_response()),
    }
}

/// Repeats the core's bounded reads, because `topics` may match few of the messages.
async fn read_page(
    node: &LocalNode,
    stream: ObjectId,
    mut position: StreamPosition,
    topics: Option<TopicFilter>,
    limit: u32,
    waits: bool,
) -> Result<StreamPage, Problem> {
    let deadline = Instant::now() + SCAN_TIME_LIMIT;
    let clock = node.cluster.clock_offset();
    let mut page = StreamPage {
        messages: Vec::new(),
        next: position.offset.get(),
        at_end: false,
        skipped: false,
    };
    let mut bytes = 0;
    loop {
        let request = ObjectRequest::Read(StreamRead {
            streams: vec![(stream, position)],
            topics: topics.clone(),
            max_messages: limit - page.messages.len() as u32,
            max_bytes: PAGE_BYTES - bytes,
            waits: page.at_end,
        });
        let ObjectResponse::Read(read) = messages::read(node, request).await? else {
            return Err(malformed_response());
        };
        if let Some(part) = read.parts.first() {
            // With one stream, its messages are those of the batch.
            for ((offset, _), message) in part.messages.iter().zip(read.batch.messages()) {
                let mut info = message_info(&message, clock)?;
                info.offset = Some(offset.get());
                page.messages.push(info);
            }
            bytes += read.batch.encoded_len() as u32;
            position = part.next;
            page.next = position.offset.get();
            page.at_end = part.is_at_end;
            page.skipped |= part.missed > 0;
        }
        let is_full = page.messages.len() >= limit as usize || bytes >= PAGE_BYTES;
        let must_wait = waits && page.messages.is_empty();
        let is_complete = page.at_end && !must_wait;
        if is_full || is_complete || Instant::now() >= deadline {
            return Ok(page);
        }
    }
}

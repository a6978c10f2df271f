//! Retained messages: `/api/v1/retained`. They are read from this node's view, and deleted through
//! Raft.

use std::future::ready;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use quorate_admin::api::{
    Code, DiscardOptions, MessageProperties, Payload, Problem, RetainedDeleted, RetainedFilter,
    RetainedMessage, RetainedPage, TenantParam, UserProperty,
};
use quorate_admin::{PageRequest, QueryParams};
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::TenantId;
use quorate_model::retained::Retained;
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use quorate_model::tenant::plain;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::codec::parse_properties;
use serde::Deserialize;
use tokio::time::Instant;
use utoipa_axum::routes;

use super::paging::{KeyKind, fetch_page};
use crate::admin::access::blocking;
use crate::admin::caller::Caller;
use crate::admin::decoding::{TypesOf, decode, decode_all};
use crate::admin::discard::{self, Loss};
use crate::admin::local_node::{HandlerState, Router, log_change};
use crate::admin::scope::Scope;
use crate::admin::search::Search;

const PREVIEW_BYTES: usize = 128;
/// One request deletes no more than this many messages, and starts no batch after this time.
const MAX_DELETED: usize = 50_000;
const DELETE_TIME_LIMIT: Duration = Duration::from_secs(3);
/// Limits on one Raft entry, so that clients' commands do not queue behind it for long.
const MAX_BATCH_TOPICS: usize = 500;
const MAX_BATCH_BYTES: usize = 512 * 1024;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_retained, delete_retained))
        .routes(routes!(show_retained))
}

/// List retained messages, sorted by topic.
#[utoipa::path(
    get, path = "/api/v1/retained", tag = "topics",
    params(RetainedFilter, PageRequest, TenantParam),
    responses((status = OK, body = RetainedPage), Problem)
)]
async fn list_retained(
    State(node): HandlerState,
    scope: Scope,
    Search { search }: Search,
    QueryParams(query): QueryParams<RetainedFilter>,
    page: PageRequest,
) -> Result<Json<RetainedPage>, Problem> {
    let tenant = scope.tenant;
    let filter = query.filter.map(|text| parse_filter(tenant, &text));
    let filter = filter.transpose()?;
    let list = node.view(ClusterView::retained_list)?;
    let offset = node.cluster.clock_offset();
    let fetch = |from: String, limit: u32| {
        let list = list.clone();
        let filter = filter.clone();
        let search = search.clone();
        blocking(move || {
            let from = page_start(tenant, &from);
            let selector = (filter.as_ref(), search.as_str());
            let (topics, total) = list.page(tenant, selector, &from, limit as usize);
            let preview =
                |topic| Some(message_info(topic, list.get(topic)?, PREVIEW_BYTES, offset));
            let messages: Vec<RetainedMessage> = topics.iter().filter_map(preview).collect();
            Ok((messages, total as u64))
        })
    };
    let key = |message: &RetainedMessage| message.topic.clone();
    let found = fetch_page(&node, tenant, KeyKind::RetainedTopic, &page, fetch, key).await?;
    Ok(Json(RetainedPage {
        messages: decode_all(&node, TypesOf::Tenant(tenant), found.rows).await?,
        total: found.total,
        next: found.next,
    }))
}

/// The stored form of a page's start. An empty one has no prefix, which would skip the `$` topics.
fn page_start(tenant: TenantId, from: &str) -> String {
    if from.is_empty() {
        return String::new();
    }
    tenant.qualify_topic(from).into_owned()
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct TopicQuery {
    /// Topic name, without wildcards
    topic: String,
}

/// Get the retained message of a topic, with its whole payload and its properties.
#[utoipa::path(
    get, path = "/api/v1/retained/message", tag = "topics",
    params(TopicQuery, TenantParam),
    responses(
        (status = OK, body = RetainedMessage),
        (status = NOT_FOUND, description = "No retained message", body = Problem),
        Problem
    )
)]
async fn show_retained(
    State(node): HandlerState,
    scope: Scope,
    QueryParams(query): QueryParams<TopicQuery>,
) -> Result<Json<RetainedMessage>, Problem> {
    let topic = TopicName::in_tenant(scope.tenant, &query.topic).map_err(Problem::usage)?;
    let list = node.view(ClusterView::retained_list)?;
    let retained = list.get(&topic).ok_or_else(|| {
        Problem::new(
            Code::NotFound,
            format!("no retained message on {:?}", topic.plain()),
        )
        .with_hint("run `quorate retained list` to see the topics")
    })?;
    let message = RetainedMessage {
        properties: properties(&retained.message.properties),
        ..message_info(&topic, retained, usize::MAX, node.cluster.clock_offset())
    };
    let message = decode(&node, TypesOf::Tenant(scope.tenant), message).await?;
    Ok(Json(message))
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct FilterQuery {
    /// Topic name, or topic filter with wildcards
    filter: String,
}

/// Delete the retained messages that match a filter. Subscribers are not notified.
#[utoipa::path(
    delete, path = "/api/v1/retained", tag = "topics",
    params(FilterQuery, DiscardOptions, TenantParam),
    responses((status = OK, body = RetainedDeleted), Problem)
)]
async fn delete_retained(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    QueryParams(query): QueryParams<FilterQuery>,
) -> Result<Json<RetainedDeleted>, Problem> {
    // Only a core may propose the audit entry.
    node.core()?;
    let tenant = scope.tenant;
    let filter = parse_filter(tenant, &query.filter)?;
    // Afterwards, the view includes every message that was acknowledged before this request.
    node.propose(vec![Command::Barrier]).await?;
    let record = node.audit_record(&caller, "retained.delete", query.filter);
    let list = node.view(ClusterView::retained_list)?;
    let scan = blocking(move || Ok(list.page(tenant, (Some(&filter), ""), "", MAX_DELETED)));
    let (topics, total) = scan.await?;
    let loss = Loss::new(total as u64, |messages| {
        format!("this discards {messages} retained on matching topics")
    });
    discard::check(&caller, ready(Ok(loss))).await?;
    let mut deleted = 0;
    let deadline = Instant::now() + DELETE_TIME_LIMIT;
    while deleted < topics.len() && Instant::now() < deadline {
        let mut bytes = 0;
        let batch = topics[deleted..]
            .iter()
            .take(MAX_BATCH_TOPICS)
            .take_while(|topic| {
                bytes += topic.as_str().len();
                bytes <= MAX_BATCH_BYTES
            });
        let mut commands: Vec<_> = batch
            .cloned()
            .map(|topic| Command::ClearRetained {
                publisher: None,
                topic,
            })
            .collect();
        let is_first_batch = deleted == 0;
        deleted += commands.len();
        if is_first_batch {
            commands.push(Command::Audit {
                record: Box::new(record.clone()),
                describes_previous: false,
            });
        }
        node.propose(commands).await?;
        if is_first_batch {
            log_change(&record);
        }
    }
    Ok(Json(RetainedDeleted {
        deleted: deleted as u64,
        remaining: (total - deleted) as u64,
    }))
}

fn parse_filter(tenant: TenantId, text: &str) -> Result<TopicFilter, Problem> {
    let filter = TopicFilter::in_tenant(tenant, text).map_err(Problem::usage)?;
    match filter.share_group() {
        Some(_) => Err(Problem::usage(
            "a shared subscription matches no retained messages",
        )),
        None => Ok(filter),
    }
}

fn message_info(
    topic: &TopicName,
    retained: &Retained,
    max_bytes: usize,
    offset: ClockOffset,
) -> RetainedMessage {
    let payload = &retained.message.payload;
    RetainedMessage {
        topic: topic.plain().to_owned(),
        qos: retained.message.qos as u8,
        payload: Payload::new(&payload[..payload.len().min(max_bytes)], payload.len()),
        properties: MessageProperties::default(),
        user: retained.owner.user().map(plain).map(str::to_owned),
        revision: retained.revision.get(),
        expires: retained.message.expires.map(|time| offset.format(time)),
    }
}

pub(crate) fn properties(encoded: &[u8]) -> MessageProperties {
    let mut buffer = Vec::new();
    let properties = parse_properties(encoded, &mut buffer).unwrap_or_default();
    let user_property = |(name, value): (&str, &str)| UserProperty {
        name: name.to_owned(),
        value: value.to_owned(),
    };
    MessageProperties {
        payload_format_indicator: properties.payload_is_utf8.map(u8::from),
        message_expiry_interval: None,
        content_type: properties.content_type.map(str::to_owned),
        response_topic: properties.response_topic.map(str::to_owned),
        correlation_data: properties
            .correlation_data
            .map(|data| String::from_utf8_lossy(data).into_owned()),
        user_properties: properties
            .user_properties
            .iter()
            .map(user_property)
            .collect(),
    }
}

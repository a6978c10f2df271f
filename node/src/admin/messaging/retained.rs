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
use quorate_model::retained::list::RetainedList;
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use quorate_model::tenant::plain;
use quorate_model::text::contains_ignore_case;
use quorate_model::topic::filter::{TopicFilter, pattern_matches};
use quorate_model::topic::name::TopicName;
use quorate_mqtt::codec::parse_properties;
use serde::Deserialize;
use tokio::time::Instant;
use utoipa_axum::routes;

use super::paging::{KeyKind, abbreviate, expand_topic, fetch_page};
use crate::admin::access::{blocking, check_plain};
use crate::admin::caller::Caller;
use crate::admin::decoding::{TypesOf, decode, decode_all};
use crate::admin::discard::{self, Loss};
use crate::admin::local_node::{HandlerState, Router, log_change};
use crate::admin::scope::Scope;
use crate::admin::search::Search;
use crate::terminal::escape_backquotes;

const SHARE_LEVEL: &str = "$share";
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
    let selector = match &query.filter {
        Some(text) => Selector::parse(tenant, text)?,
        None => Selector::All,
    };
    let list = node.view(ClusterView::retained_list)?;
    let offset = node.cluster.clock_offset();
    let fetch = |from: String, limit: u32| {
        let list = list.clone();
        let selector = selector.clone();
        let search = search.clone();
        blocking(move || {
            let from = page_start(tenant, &from);
            let (topics, total) =
                selector.page(&list, tenant, search.as_str(), &from, limit as usize);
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
    topic: Option<String>,
    /// Instead of `topic`, the `short_topic` of a message whose topic may not fit a URL
    short_topic: Option<String>,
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
    let name = match (query.topic, query.short_topic) {
        (Some(topic), None) => topic,
        (None, Some(short_topic)) => {
            check_plain(&short_topic)?;
            let topic = expand_topic(&node, scope.tenant, &short_topic).await?;
            topic.ok_or_else(|| not_retained(&short_topic))?
        }
        _ => return Err(Problem::usage("give either `topic` or `short_topic`")),
    };
    let topic = TopicName::in_tenant(scope.tenant, &name).map_err(Problem::usage)?;
    let list = node.view(ClusterView::retained_list)?;
    let retained = list.get(&topic).ok_or_else(|| not_retained(&name))?;
    let message = RetainedMessage {
        properties: properties(&retained.message.properties),
        ..message_info(&topic, retained, usize::MAX, node.cluster.clock_offset())
    };
    let message = decode(&node, TypesOf::Tenant(scope.tenant), message).await?;
    Ok(Json(message))
}

fn not_retained(topic: &str) -> Problem {
    let error = escape_backquotes(&format!("no retained message on {topic:?}"));
    Problem::new(Code::NotFound, error).with_hint("run `quorate retained list` to see the topics")
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct FilterQuery {
    /// Topic name, or topic filter with wildcards
    filter: Option<String>,
    /// Instead of `filter`, the `short_topic` of a message whose topic may not fit a URL
    short_topic: Option<String>,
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
    let (target, selector) = match (query.filter, query.short_topic) {
        (Some(filter), None) => {
            let selector = Selector::parse(tenant, &filter)?;
            (filter, Some(selector))
        }
        (None, Some(short_topic)) => {
            check_plain(&short_topic)?;
            (short_topic, None)
        }
        _ => return Err(Problem::usage("give either `filter` or `short_topic`")),
    };
    // Afterwards, the view includes every message that was acknowledged before this request.
    node.propose(vec![Command::Barrier]).await?;
    let selector = match selector {
        Some(selector) => selector,
        None => match expand_topic(&node, tenant, &target).await? {
            Some(topic) => Selector::parse(tenant, &topic)?,
            None => {
                return Ok(Json(RetainedDeleted {
                    deleted: 0,
                    remaining: 0,
                }));
            }
        },
    };
    let record = node.audit_record(&caller, "retained.delete", target);
    let list = node.view(ClusterView::retained_list)?;
    let scan = blocking(move || Ok(selector.page(&list, tenant, "", "", MAX_DELETED)));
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

/// The topics that a request is about.
#[derive(Clone)]
enum Selector {
    All,
    Filter(TopicFilter),
    /// A plain pattern whose first level is `$share`. Clients can publish on such topics, but as a
    /// [`TopicFilter`] it would be a shared subscription.
    UnderShare(String),
}

impl Selector {
    fn parse(tenant: TenantId, text: &str) -> Result<Self, Problem> {
        if text.split('/').next() != Some(SHARE_LEVEL) {
            let filter = TopicFilter::in_tenant(tenant, text).map_err(Problem::usage)?;
            return Ok(Self::Filter(filter));
        }
        // The rules for wildcards are those under any other first level.
        TopicFilter::in_tenant(tenant, &text.replacen('$', "_", 1)).map_err(Problem::usage)?;
        Ok(Self::UnderShare(text.to_owned()))
    }

    /// Like [`RetainedList::page`].
    fn page(
        &self,
        list: &RetainedList,
        tenant: TenantId,
        search: &str,
        from: &str,
        limit: usize,
    ) -> (Vec<TopicName>, usize) {
        let pattern = match self {
            Self::All => return list.page(tenant, (None, search), from, limit),
            Self::Filter(filter) => return list.page(tenant, (Some(filter), search), from, limit),
            Self::UnderShare(pattern) => pattern,
        };
        let start = tenant.qualify_topic(SHARE_LEVEL);
        let mut page = Vec::new();
        let mut total = 0;
        for topic in list.starting_with(tenant, &start) {
            let name = topic.plain();
            if pattern_matches(pattern, name) && contains_ignore_case(name, search) {
                total += 1;
                if page.len() < limit && topic.as_str() >= from {
                    page.push(topic.clone());
                }
            }
        }
        (page, total)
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
        short_topic: abbreviate(topic.plain()),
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

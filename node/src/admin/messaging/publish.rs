//! Publishing over HTTP: `/api/v1/publish`. A node without a broker passes the message to one that
//! has one.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use quorate_admin::api::{Code, Problem, PublishRequest, Published, TenantParam};
use quorate_admin::{HttpError, JsonBody};
use quorate_model::ids::{TenantId, Timestamp};
use quorate_model::object::DelayedTopic;
use quorate_model::retained::QoS;
use quorate_model::text;
use quorate_model::topic::name::TopicName;
use quorate_model::topic::reserved::{
    CERTIFICATES_PREFIX, DELAYED_PREFIX, QUEUE_PREFIX, STREAM_PREFIX, reserved_prefix,
};
use quorate_mqtt::codec::UserProperties;
use quorate_mqtt::packet::PublishProperties;
use quorate_mqtt::reason::ReasonCode;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use utoipa_axum::routes;

use crate::admin::access::{check_plain, local_policy};
use crate::admin::caller::Caller;
use crate::admin::local_node::{HandlerState, LocalNode, Router};
use crate::admin::members::Query;
use crate::admin::publish_tally::{AuditedMessage, PERIOD};
use crate::admin::scope::Scope;

/// Long enough for a failed node to be marked down.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a message may wait for the rates of its tenant.
const MAX_RATE_WAIT: Duration = Duration::from_secs(5);
/// Bounds how often a waiting message tries again.
const MIN_RATE_WAIT: Duration = Duration::from_millis(10);

/// Untagged, because release 0.3 sends and expects a bare `Published`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(in crate::admin) enum Outcome {
    /// The tenant has used up its rates, so nothing was published.
    Throttled {
        retry_after: Duration,
    },
    Published(Published),
}

pub(super) fn router() -> Router {
    Router::new().routes(routes!(publish))
}

/// Publish a message. The audit log records its topic, QoS, retain flag and size.
#[utoipa::path(
    post, path = "/api/v1/publish", tag = "tools",
    params(TenantParam),
    request_body = PublishRequest,
    responses((status = OK, body = Published), Problem)
)]
async fn publish(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    JsonBody(request): JsonBody<PublishRequest>,
) -> Result<Json<Published>, HttpError> {
    let size = request.payload_encoding.decode(&request.payload)?.len();
    let result = match publish_on_any_node(&node, scope.tenant, &request).await {
        Ok(Outcome::Published(published)) => Ok(published),
        Ok(Outcome::Throttled { retry_after }) => {
            let reason = "the tenant has used up its rate of messages or bytes";
            return Err(HttpError::too_many_requests(reason, retry_after));
        }
        Err(problem) => Err(problem),
    };
    // After any other error, the message may still have reached subscribers.
    let is_refused = |problem: &Problem| matches!(problem.code, Code::Usage | Code::Conflict);
    if !result.as_ref().is_err_and(is_refused) {
        let message = AuditedMessage::new(&request, size, result.is_ok());
        if let Some(target) = node.publishes.add(&caller, message) {
            node.audit_publish(&caller, target).await;
        }
    }
    Ok(Json(result?))
}

/// Audits the summaries of publishes at the end of each period. Never returns.
pub(crate) async fn run_publish_audit(node: Arc<LocalNode>) {
    loop {
        sleep(PERIOD).await;
        flush_publish_audit(&node).await;
    }
}

/// Audits the publishes that have no entry yet, with one entry per actor. The entries are written
/// concurrently, so they share Raft entries and one timeout.
pub(crate) async fn flush_publish_audit(node: &LocalNode) {
    let summaries = node.publishes.end_period();
    let mut audits = Vec::new();
    for (caller, target) in &summaries {
        audits.push(node.audit_publish(caller, target.clone()));
    }
    join_all(audits).await;
}

async fn publish_on_any_node(
    node: &LocalNode,
    tenant: TenantId,
    request: &PublishRequest,
) -> Result<Outcome, Problem> {
    if node.broker().is_ok() {
        return publish_locally(node, tenant, request).await;
    }
    // The message is sent only once, so first find a node that responds.
    for member in node.members.serving() {
        let probe = Query::GroupMembers(Vec::new());
        if node
            .members
            .ask::<Vec<u64>>(member.id, &probe)
            .await
            .is_ok()
        {
            let query = Query::Publish(request.clone()).in_tenant(tenant);
            return node
                .members
                .ask_once(member.id, &query, MAX_RATE_WAIT + PUBLISH_TIMEOUT)
                .await;
        }
    }
    Err(
        Problem::new(Code::Unavailable, "no node is serving MQTT clients")
            .with_hint("start a replicant, or run `quorate cluster status`"),
    )
}

pub(in crate::admin) async fn publish_locally(
    node: &LocalNode,
    tenant: TenantId,
    request: &PublishRequest,
) -> Result<Outcome, Problem> {
    if !tenant.is_default() && !local_policy(node)?.tenants().is_active(tenant) {
        let problem = Problem::new(Code::Conflict, "the tenant is suspended or being deleted");
        return Err(problem.with_hint("run `quorate tenant list` to see its state"));
    }
    let topic = TopicName::in_tenant(tenant, &request.topic).map_err(Problem::usage)?;
    let delivered = delivered_topic(topic.plain(), node.time_of_day())?;
    // The broker makes this check only of the whole topic.
    if delivered.split('/').next() == Some("$SYS") {
        return Err(refusal(ReasonCode::NotAuthorized));
    }
    if delivered.starts_with(CERTIFICATES_PREFIX) {
        let problem = Problem::usage(format!("only a sink publishes to {CERTIFICATES_PREFIX}"));
        return Err(problem.with_hint("create one with --sparkplug-certificates"));
    }
    let payload = request.payload_encoding.decode(&request.payload)?;
    let qos = match request.qos {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        2 => QoS::ExactlyOnce,
        _ => return Err(Problem::usage("qos must be 0, 1 or 2")),
    };
    let mut buffer = Vec::new();
    let properties = properties(request, &payload, &mut buffer)?;
    let broker = node.broker()?;
    let deadline = Instant::now() + MAX_RATE_WAIT;
    while let Err(retry_after) = broker.charge_tenant(&topic, &properties, &payload) {
        if Instant::now() + retry_after > deadline {
            return Ok(Outcome::Throttled { retry_after });
        }
        sleep(retry_after.max(MIN_RATE_WAIT)).await;
    }
    let publish = broker.publish(&topic, (qos, request.retain), &properties, &payload);
    let result = timeout(PUBLISH_TIMEOUT, publish).await;
    let result = result.unwrap_or(Err(ReasonCode::ServerBusy));
    Ok(Outcome::Published(Published {
        has_subscribers: result.map_err(refusal)?,
    }))
}

/// Returns the plain topic that subscribers see, which lacks any `$delayed/SECONDS/`. Fails if that topic
/// has a reserved prefix. `now` is the time of day.
pub(in crate::admin) fn delivered_topic(mut topic: &str, now: Timestamp) -> Result<&str, Problem> {
    if topic.starts_with(DELAYED_PREFIX) {
        topic = DelayedTopic::parse(topic, now)
            .map_err(Problem::usage)?
            .topic;
        check_plain(topic)?;
    }
    let problem = match reserved_prefix(topic) {
        None => return Ok(topic),
        Some(DELAYED_PREFIX) => Problem::usage("a message can be delayed only once"),
        Some(prefix @ (STREAM_PREFIX | QUEUE_PREFIX)) => {
            Problem::usage(format!("{prefix} is only for subscriptions"))
                .with_hint("publish to a topic that the stream or queue captures")
        }
        Some(prefix) => Problem::usage(format!("topics that start with {prefix} are reserved")),
    };
    Err(problem)
}

/// Makes the checks that the decoder makes of a client's PUBLISH.
fn properties<'a>(
    request: &'a PublishRequest,
    payload: &[u8],
    buffer: &'a mut Vec<u8>,
) -> Result<PublishProperties<'a>, Problem> {
    let given = &request.properties;
    let invalid =
        |error: &dyn ToString| Problem::usage(format!("invalid property: {}", error.to_string()));
    let pairs = given
        .user_properties
        .iter()
        .map(|pair| (pair.name.as_str(), pair.value.as_str()));
    let strings = [
        given.content_type.as_deref(),
        given.correlation_data.as_deref(),
    ];
    let pair_strings = pairs.clone().flat_map(|(name, value)| [name, value]);
    for string in strings.into_iter().flatten().chain(pair_strings) {
        text::check(string).map_err(|error| invalid(&error))?;
    }
    let response_topic = given.response_topic.as_deref();
    response_topic
        .map(TopicName::new)
        .transpose()
        .map_err(|error| invalid(&error))?;
    let payload_is_utf8 = match given.payload_format_indicator {
        Some(2..) => return Err(invalid(&"payload_format_indicator must be 0 or 1")),
        Some(1) if std::str::from_utf8(payload).is_err() => {
            return Err(invalid(&"the payload is not UTF-8"));
        }
        indicator => indicator.map(|indicator| indicator == 1),
    };
    Ok(PublishProperties {
        payload_is_utf8,
        expiry_s: given.message_expiry_interval,
        content_type: given.content_type.as_deref(),
        response_topic,
        correlation_data: given.correlation_data.as_deref().map(str::as_bytes),
        user_properties: UserProperties::build(pairs, buffer),
    })
}

fn refusal(reason: ReasonCode) -> Problem {
    let (code, hint) = match reason {
        ReasonCode::ServerBusy => {
            let error = "the message was not confirmed; some subscribers may have received it";
            return Problem::new(Code::TryAgain, error).with_hint("run `quorate cluster alarms`");
        }
        ReasonCode::ServerUnavailable => (
            Code::Unavailable,
            "the node is overloaded, fenced or stopping; use another",
        ),
        ReasonCode::NotAuthorized => (Code::Usage, "only the broker publishes to $SYS"),
        ReasonCode::TopicNameInvalid => (
            Code::Usage,
            "the topic has too many levels, a control character or a non-character",
        ),
        ReasonCode::MalformedPacket => (
            Code::Usage,
            "a property contains a control character or a non-character",
        ),
        ReasonCode::ImplementationSpecificError => (
            Code::Usage,
            "the topic or a property contains U+FEFF, and `mqtt.allow_byte_order_mark` is false",
        ),
        ReasonCode::QuotaExceeded => (
            Code::Conflict,
            "a stream, queue, backlog or limit in `quotas` is full; run `quorate cluster alarms`",
        ),
        _ => (
            Code::Usage,
            "the limits in the `mqtt` section of the configuration apply",
        ),
    };
    Problem::new(code, format!("the message was refused: {reason}")).with_hint(hint)
}

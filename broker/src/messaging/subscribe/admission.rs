//! Decides whether a session may have a subscription.

use quorate_model::limits::{Resource, Scope};
use quorate_model::quota::{Exceeded, SMALL_USAGE_BYTES};
use quorate_model::retained::QoS;
use quorate_model::routing::route_bytes;
use quorate_model::state::view::ClusterView;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::shape::{MAX_DEEP_BYTES, Shape, is_deep_wildcard};
use quorate_mqtt::limits::Limits;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::time::MonotonicTime;

use crate::messaging::authorization::refuses_prefix;
use crate::shared::Shared;
use crate::state::quotas::Holder;
use crate::state::session::{FilterSet, SessionEntry, group_cost};

/// Limits the sum of `group_cost` over one client's filters. A single message can match all of its
/// groups, and then costs a delivery for each and is forwarded with all of their names.
const MAX_GROUP_COST: usize = 320 * 1024;
/// Limits the groups of one principal that a topic can match, on all nodes together. An addressed
/// message has at least twice as much room for its filters and groups.
const MAX_OVERLAP_BYTES: usize = 1024 * 1024;
/// A principal may have this much of that on each node, however many nodes there are.
const MIN_NODE_OVERLAP_BYTES: usize = 8 * 1024;
/// An anonymous client may have this much of shared filters, whatever the others have.
const ANONYMOUS_GROUP_BYTES: usize = 1024;
/// Each checkpoint of a session lists its positions in all streams.
const MAX_OBJECT_SUBSCRIPTIONS: usize = 2_048;
/// The reply to a claim has each filter of a persistent session up to twice, for its subscription
/// and its replay, and must fit into the 24 MiB of a call between nodes.
const MAX_PERSISTENT_BYTES: usize = 10 * 1024 * 1024;
/// Covers what that reply adds to each copy of a filter.
const FILTER_OVERHEAD_BYTES: usize = 48;

/// The reason code for a filter that exceeds a limit per client, and the name of that limit.
type ClientLimit = (ReasonCode, &'static str);

/// The one place that admits a SUBSCRIBE. Returns the reason to refuse a well-formed filter.
/// `is_overloaded` is set if too many others await their SUBACK. Locks the router and the view.
pub(super) fn admit(
    entry: &SessionEntry,
    (filter, qos): (&TopicFilter, QoS),
    is_overloaded: bool,
    shared: &Shared,
    now: MonotonicTime,
) -> Result<(), ReasonCode> {
    if is_overloaded {
        return Err(ReasonCode::QuotaExceeded);
    }
    let limits = &*shared.limits.get();
    if filter.share_group().is_some() && !limits.shared_subscriptions {
        return Err(ReasonCode::SharedSubscriptionsNotSupported);
    }
    if filter.is_wildcard() && !limits.wildcard_subscriptions {
        return Err(ReasonCode::WildcardSubscriptionsNotSupported);
    }
    let client = entry.session.client_id();
    if !filter.is_for_object() && refuses_prefix(shared, client, filter.pattern(), now) {
        return Err(ReasonCode::TopicFilterInvalid);
    }
    let filters = &entry.filters;
    let refuse = |(reason, limit): ClientLimit| {
        shared.quotas.report_filter(client, limit, now);
        reason
    };
    check_form(filter, limits).map_err(refuse)?;
    // Replacing an existing subscription uses no further quota.
    if !filters.contains(filter) {
        check_logged_length(entry, filter).map_err(refuse)?;
        check_client_limits(filters, filter, shared).map_err(refuse)?;
        check_persistent_size(entry, filter).map_err(refuse)?;
        check_group_overlap(entry, filter, shared).map_err(refuse)?;
        let quotas = check_complex_shapes(entry, filter, shared)
            .and_then(|()| check_routes(filters, filter, shared));
        if let Err(exceeded) = quotas {
            shared.quotas.report(exceeded, now);
            return Err(ReasonCode::QuotaExceeded);
        }
    }
    // `admit_to_object` checks the rights to a stream or queue, and explains a denial.
    if filter.is_for_object() || entry.access.may_subscribe(client, filter, qos) {
        Ok(())
    } else {
        Err(ReasonCode::NotAuthorized)
    }
}

fn check_form(filter: &TopicFilter, limits: &Limits) -> Result<(), ClientLimit> {
    let pattern = filter.pattern();
    let limit = if limits.has_too_many_levels(pattern) {
        "mqtt.max_topic_levels"
    } else if limits.forbids_text(&filter.plain()) {
        "mqtt.allow_control_characters"
    } else if pattern.len() > MAX_DEEP_BYTES && is_deep_wildcard(pattern) {
        "the limit of 2KB on a wildcard filter with more than 8 levels"
    } else {
        return Ok(());
    };
    Err((ReasonCode::TopicFilterInvalid, limit))
}

/// A logged message lists its matching patterns, at most one of each shape. Only nine shapes can
/// then be longer than this limit, so that the list stays within 3 MiB, whoever subscribes.
fn check_logged_length(entry: &SessionEntry, filter: &TopicFilter) -> Result<(), ClientLimit> {
    let pattern = filter.pattern();
    let may_be_logged = entry.persistent.is_some() || filter.share_group().is_some();
    if may_be_logged && pattern.len() > MAX_DEEP_BYTES && pattern.contains('+') {
        let limit = "the limit of 2KB on a persistent or shared filter with `+`";
        return Err((ReasonCode::TopicFilterInvalid, limit));
    }
    Ok(())
}

fn check_client_limits(
    filters: &FilterSet,
    filter: &TopicFilter,
    shared: &Shared,
) -> Result<(), ClientLimit> {
    let limits = shared.limits.get();
    let bytes = filter.plain().len();
    let max_shapes = shared.limits.key(|mqtt| mqtt.max_filter_shapes) as usize;
    let limit = if filters.len() >= limits.max_subscriptions {
        "mqtt.max_subscriptions"
    } else if filters.bytes() + bytes > limits.max_subscription_bytes {
        "mqtt.max_subscription_bytes"
    } else if filter.share_group().is_some()
        && filters.group_cost() + group_cost(filter) > MAX_GROUP_COST
    {
        "the limit of 10,240 shared subscriptions and 320KB of group names per client"
    } else if filter.is_for_object()
        && filters.len() >= MAX_OBJECT_SUBSCRIPTIONS
        && filters.for_objects().count() >= MAX_OBJECT_SUBSCRIPTIONS
    {
        "the limit of 2,048 subscriptions to streams and queues per client"
    } else if filters.len() >= max_shapes
        && filter.is_wildcard()
        && filters.shapes().len() >= max_shapes
        && !filters.shapes().contains(&Shape::of(filter.pattern()))
    {
        "mqtt.max_filter_shapes"
    } else {
        return Ok(());
    };
    Err((ReasonCode::QuotaExceeded, limit))
}

/// Keeps a session small enough to resume, however far the limits per client are raised.
fn check_persistent_size(entry: &SessionEntry, filter: &TopicFilter) -> Result<(), ClientLimit> {
    let filters = &entry.filters;
    let overhead = (filters.len() + 1) * FILTER_OVERHEAD_BYTES;
    let bytes = filters.bytes() + filter.plain().len() + overhead;
    if entry.persistent.is_some() && bytes > MAX_PERSISTENT_BYTES {
        let limit = "the limit of 10MB on the filters of a persistent session";
        return Err((ReasonCode::QuotaExceeded, limit));
    }
    Ok(())
}

/// Keeps a principal's groups from taking the others' room in an addressed message. No node knows
/// the principals of the others' groups, so each allows an equal part of the limit.
fn check_group_overlap(
    entry: &SessionEntry,
    filter: &TopicFilter,
    shared: &Shared,
) -> Result<(), ClientLimit> {
    if filter.share_group().is_none() {
        return Ok(());
    }
    let holder = Holder::of(entry.access.identity());
    let overlap = shared.quotas.grown_overlap(holder.as_ref(), filter);
    let Some(overlap) = overlap.filter(|bytes| *bytes > MIN_NODE_OVERLAP_BYTES) else {
        return Ok(());
    };
    let mut nodes = 1;
    shared
        .control
        .view(&mut |view| nodes = serving_nodes(view).max(1));
    if overlap * nodes <= MAX_OVERLAP_BYTES {
        return Ok(());
    }
    if holder.is_none() {
        // No filter is empty, so further ones cannot change the result.
        let groups = entry.filters.shared().take(ANONYMOUS_GROUP_BYTES);
        let own: usize = groups.map(|group| group.as_str().len()).sum();
        if own + filter.as_str().len() <= ANONYMOUS_GROUP_BYTES {
            return Ok(());
        }
    }
    let limit = "this node's part of the limit of 1MB on a principal's overlapping groups";
    Err((ReasonCode::QuotaExceeded, limit))
}

fn serving_nodes(view: &ClusterView) -> usize {
    let members = view.members();
    let serving = members.filter(|member| member.is_up() && member.roles.is_replicant());
    serving.count()
}

/// Checks the complex shapes of the client, its principal and this node. The cluster checks those
/// of all persistent sessions, which can move between nodes.
fn check_complex_shapes(
    entry: &SessionEntry,
    filter: &TopicFilter,
    shared: &Shared,
) -> Result<(), Exceeded> {
    let filters = &entry.filters;
    let shape = Shape::if_complex(filter.pattern());
    let Some(shape) = shape.filter(|shape| !filters.shapes().contains(shape)) else {
        return Ok(());
    };
    let quotas = shared.cluster_quotas();
    let resource = Resource::ComplexShapes;
    let own = filters.shapes().complex_count();
    quotas.check(resource, Scope::Client, own as u64 + 1)?;
    let holder = Holder::of(entry.access.identity());
    let name = holder.as_ref().map(Holder::name);
    let router = shared.router.read();
    let principals = shared.quotas.shapes();
    let usage = (router.deep_shapes(), &*principals);
    quotas.check_shape(&shape, name.as_deref(), usage, || own == 0)
}

/// Checks the principal's share of the routes. Its clients are assumed to subscribe to as much on
/// each of the other nodes as they do here, unless that is more than all routes together.
fn check_routes(
    filters: &FilterSet,
    filter: &TopicFilter,
    shared: &Shared,
) -> Result<(), Exceeded> {
    let growth = route_bytes(filter) as u64;
    let local = filters.principal_route_bytes() + growth;
    let mut result = Ok(());
    // The cluster itself checks the ceiling, which is the only limit on a small principal.
    if local > SMALL_USAGE_BYTES {
        shared.control.view(&mut |view| {
            let total = view.route_bytes() + growth;
            let own = (local * serving_nodes(view) as u64).min(total).max(local);
            result = view.quotas().check_growth(Resource::RouteBytes, total, own);
        });
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fixture::Fixture;

    #[test]
    fn full_session_may_only_replace_subscriptions() {
        let mut fixture = Fixture::new();
        let session = fixture.session("a");
        let entry = &mut fixture.sessions[session];
        let shared = &fixture.shared;
        let [first, second, third] = ["1", "2", "3"].map(|name| TopicFilter::new(name).unwrap());
        let qos = QoS::AtMostOnce;
        let now = fixture.turn.now();
        let refused = Err(ReasonCode::QuotaExceeded);
        assert_eq!(admit(entry, (&first, qos), true, shared, now), refused);
        entry.filters.insert(first.clone());
        entry.filters.insert(second);
        assert_eq!(admit(entry, (&third, qos), false, shared, now), refused);
        assert_eq!(admit(entry, (&first, qos), false, shared, now), Ok(()));
    }

    #[test]
    fn only_a_persistent_session_is_limited_to_what_a_claim_can_return() {
        let mut fixture = Fixture::new();
        let sessions = [
            (fixture.persistent_session("a"), 174),
            (fixture.session("b"), 200),
        ];
        for (session, expected) in sessions {
            let entry = &mut fixture.sessions[session];
            for number in 0..200 {
                let text = format!("{number:03}{}", "x".repeat(60_000));
                let filter = TopicFilter::new(text.as_str()).unwrap();
                if check_persistent_size(entry, &filter).is_ok() {
                    entry.filters.insert(filter);
                }
            }
            assert_eq!(entry.filters.len(), expected);
        }
    }
}

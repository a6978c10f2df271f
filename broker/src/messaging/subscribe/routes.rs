//! Keeps this node's routes in step with its subscriptions when no SUBSCRIBE is involved.
//!
//! Route commands are proposed under the router lock, so that a filter's `AddRoute` and
//! `RemoveRoute` commands are ordered like its first subscribe and last unsubscribe.

use std::num::NonZeroU32;

use quorate_model::access::UserName;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::retained::QoS;
use quorate_model::session::{SessionGrant, Subscription};
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::packet::{RetainHandling, SubscriptionOptions};

use crate::internode::proposals::{Continuation, ResyncGuard};
use crate::shared::Shared;
use crate::state::routing::{Router, Subscriber};
use crate::state::session::SessionEntry;
use crate::state::turn::Turn;
use crate::util::ids::SessionKey;

/// Registers a stored subscription with this node's router. A logged subscription covers the
/// messages published after revision `since`. The limits were applied when it was made, and the
/// caller must have it reviewed against the rules.
pub(crate) fn restore_subscription(
    session: SessionKey,
    entry: &mut SessionEntry,
    subscription: Subscription,
    shared: &Shared,
    turn: &mut Turn,
) {
    let is_logged = subscription.is_logged();
    let Subscription {
        filter,
        since,
        params,
    } = subscription;
    let subscriber = Subscriber {
        addr: turn.addr(session),
        subscription_id: NonZeroU32::new(params.id),
        options: SubscriptionOptions {
            qos: params.qos,
            no_local: params.no_local,
            retain_as_published: params.retain_as_published,
            // This option is not stored. From here on, it only decides about repeats.
            retain_handling: RetainHandling::IfNew,
        },
        logged_since: if is_logged { since } else { Subscriber::LIVE },
    };
    let mut router = shared.router.write();
    if router
        .subscribe(subscriber, entry.session.number(), &filter)
        .is_first
    {
        add_route(&router, filter.clone(), None, turn);
    }
    let max_packet_bytes = entry.session.negotiated().max_packet_bytes;
    router.set_max_packet_bytes(turn.addr(session), max_packet_bytes);
    drop(router);
    entry.filters.insert(filter);
}

/// Adds the route again if the filter still has local subscribers.
pub(crate) fn resync_route(
    filter: TopicFilter,
    guard: Option<ResyncGuard>,
    shared: &Shared,
    turn: &mut Turn,
) {
    let router = shared.router.read();
    if router.needs_route(&filter) {
        add_route(&router, filter, guard, turn);
    }
    drop(router);
}

fn add_route(router: &Router, filter: TopicFilter, guard: Option<ResyncGuard>, turn: &mut Turn) {
    let continuation = Continuation::ResyncRoute {
        filter: filter.clone(),
        guard,
    };
    turn.propose(route_command(router, filter, None), continuation);
}

/// The command that adds this node's route for the local subscribers of `filter`. `user` is the
/// principal of the one that has just subscribed, if any.
pub(super) fn route_command(
    router: &Router,
    filter: TopicFilter,
    user: Option<&UserName>,
) -> Command {
    if router.has_reliable_member(&filter) {
        let user = user.cloned();
        Command::AddGroupRoute { filter, user }
    } else {
        Command::AddRoute { filter }
    }
}

/// Records that an `AddRoute` has committed. Must precede `Proposals::clear_pending_route`, after
/// which other subscriptions rely on the route.
pub(crate) fn record_route(filter: &TopicFilter, revision: Revision, shared: &Shared) {
    let watermark = shared.watermark();
    if revision > watermark {
        shared.recent_routes.record(filter, revision, watermark);
    }
}

/// Returns a revision from which this node has had the route, or `None` if the view lacks it or it
/// does not suffice for a subscription at `qos`.
pub(super) fn existing_route(filter: &TopicFilter, qos: QoS, shared: &Shared) -> Option<Revision> {
    let mut view_revision = None;
    shared.control.view(&mut |view| {
        let local_node = view.local_node();
        let has_route = local_node.is_none_or(|node| view.has_route(node, filter));
        let is_sufficient = qos == QoS::AtMostOnce || !is_unlogged_on_several_nodes(view, filter);
        view_revision = (has_route && is_sufficient).then(|| view.revision());
    });
    // The recorded revision is the higher one only if this node has moved to another cluster.
    Some(view_revision?.min(shared.recent_routes.revision(filter)))
}

/// A group is in this state if QoS 0 members added the later routes. Another local member with
/// QoS 1 does not prove otherwise, because its `AddGroupRoute` may have been rejected.
fn is_unlogged_on_several_nodes(view: &ClusterView, filter: &TopicFilter) -> bool {
    let members = view.members();
    let mut holders = members.filter(|member| view.has_route(member.id, filter));
    filter.share_group().is_some()
        && !view.has_route(NodeId::LOG, filter)
        && holders.nth(1).is_some()
}

/// Removes a subscription from the router. If it was the filter's last live subscription on
/// this node, also removes the route.
pub(crate) fn remove_from_router(
    session: SessionKey,
    filter: TopicFilter,
    shared: &Shared,
    turn: &mut Turn,
) {
    let group = filter.share_group().map(|_| filter.clone());
    let mut router = shared.router.write();
    if router.unsubscribe(turn.addr(session), &filter) {
        turn.propose(Command::RemoveRoute { filter }, Continuation::Nothing);
    }
    drop(router);
    if let Some(group) = group {
        shared.mailboxes.notify_group_changed(&group);
    }
}

/// Undoes the routing for a grant that will not be used. The claim added a route for each live
/// subscription; a route is kept only if a local subscriber needs it.
pub(crate) fn drop_unused_routes(grant: &SessionGrant, shared: &Shared, turn: &mut Turn) {
    let unlogged = grant
        .subscriptions
        .iter()
        .filter(|subscription| !subscription.is_logged());
    for Subscription { filter, .. } in unlogged {
        let router = shared.router.write();
        if !router.needs_route(filter) {
            let filter = filter.clone();
            turn.propose(Command::RemoveRoute { filter }, Continuation::Nothing);
        }
        drop(router);
    }
}

//! Checks claims and subscriptions against the quotas before anything is changed. The tables keep
//! the usage up to date as rows come and go.

use crate::access::UserName;
use crate::ids::{NodeId, TenantId};
use crate::limits::{CommandLimit, Resource, Scope};
use crate::object::Object;
use crate::quota::{Exceeded, SMALL_USAGE_BYTES, holder_name};
use crate::retained::{self, Message, RetainedOwner};
use crate::routing::{LOGGED_GROUP_BYTES, route_bytes};
use crate::session::client_id::ClientId;
use crate::session::will::Will;
use crate::session::{
    PersistentSession, PersistentSubscription, SessionRequest, Subscription, is_logged_for_group,
};
use crate::state::apply::transaction::Transaction;
use crate::state::clients::Client;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;
use crate::topic::shape::Shape;

/// Checks only the ceiling. A route serves all subscribers on its node, so the brokers enforce the
/// principals' shares.
pub(super) fn check_route(tx: &Transaction<'_>, filter: &TopicFilter) -> Result<(), Exceeded> {
    let total = tx.view.route_bytes() + route_bytes(filter) as u64;
    (tx.view.quotas()).check(Resource::RouteBytes, Scope::Ceiling, total)
}

/// Checks that the ceiling on routes has room for one more logged group and its two routes.
pub(super) fn check_new_group(tx: &Transaction<'_>, filter: &TopicFilter) -> Result<(), Exceeded> {
    let growth = LOGGED_GROUP_BYTES + 2 * route_bytes(filter);
    let total = tx.view.route_bytes() + growth as u64;
    (tx.view.quotas()).check(Resource::RouteBytes, Scope::Ceiling, total)
}

/// Checks that the quota of sessions has room for a group's row of `size` bytes.
pub(super) fn check_group_row(
    tx: &Transaction<'_>,
    tenant: TenantId,
    size: usize,
) -> Result<(), Exceeded> {
    let tenant = tx.view.charged_tenant(tenant);
    let size = size as u64;
    check_stored(tx, CommandLimit::TenantStoredBytes, tenant, size)?;
    let total = tx.core.clients.stored.session_bytes.total() + size;
    let own = tx.core.clients.totals.of_tenant(tenant).session_bytes + size;
    (tx.view.quotas()).check_growth(Resource::SessionBytes, total, own)
}

/// Checks whether `max_stored_bytes` lets the tenant store a further `growth` bytes.
fn check_stored(
    tx: &Transaction<'_>,
    kind: CommandLimit,
    tenant: TenantId,
    growth: u64,
) -> Result<(), Exceeded> {
    let clients = tx.core.clients.totals.of_tenant(tenant);
    let client_bytes = clients.session_bytes + clients.will_bytes;
    tx.view.check_stored(kind, tenant, client_bytes, growth)
}

/// Repeats the view's check of `max_stored_bytes`, with the tenant's sessions and wills.
pub(super) fn check_retained_of_tenant(
    tx: &Transaction<'_>,
    topic: &TopicName,
    message: &Message,
    owner: &RetainedOwner,
) -> Result<(), Exceeded> {
    let tenant = topic.tenant();
    if tenant.is_default() {
        return Ok(());
    }
    let freed = tx.view.retained(topic).map_or(0, |old| old.size(topic));
    let growth = retained::row_size(topic, message, owner).saturating_sub(freed);
    check_stored(tx, CommandLimit::TenantStoredBytes, tenant, growth)
}

/// An object reserves all that it can hold, so that its messages need no further check.
pub(super) fn check_object(tx: &Transaction<'_>, object: &Object) -> Result<(), Exceeded> {
    let old = tx.view.catalog().get(object.id);
    let freed = old.map_or(0, |old| old.spec.reserved_bytes());
    let growth = object.spec.reserved_bytes().saturating_sub(freed);
    let tenant = object.name.tenant();
    check_stored(tx, CommandLimit::TenantReservedBytes, tenant, growth)
}

/// A takeover adds no connection.
pub(super) fn check_connection(tx: &Transaction<'_>, client: &Client) -> Result<(), Exceeded> {
    let tenant = client.id.tenant();
    let owner = client.owner.as_ref();
    if tenant.is_default() || owner.is_some_and(|owner| owner.is_connected) {
        return Ok(());
    }
    let quota = tx.view.policy().tenants().quotas(tenant).max_connections;
    let connections = || tx.core.connections_of(tenant) + 1;
    Exceeded::check(CommandLimit::TenantConnections, quota, connections)
}

fn check_new_session(tx: &Transaction<'_>, tenant: TenantId) -> Result<(), Exceeded> {
    let quota = tx.view.policy().tenants().quotas(tenant).max_sessions;
    let sessions = || tx.core.clients.totals.of_tenant(tenant).sessions + 1;
    Exceeded::check(CommandLimit::TenantSessions, quota, sessions)
}

pub(super) fn check_claim(
    tx: &Transaction<'_>,
    client: &Client,
    request: &SessionRequest,
) -> Result<(), Exceeded> {
    check_connection(tx, client)?;
    let user = request.user.as_ref().map(UserName::as_str);
    let owner = client.owner.as_ref();
    if let Some(user) = user
        && owner.is_none_or(|owner| owner.user() != Some(user))
    {
        let clients = tx.core.clients.stored.owned.of(user) + 1;
        (tx.view.quotas()).check(Resource::ClientsPerPrincipal, Scope::Ceiling, clients)?;
    }
    if let Some(will) = &request.will {
        check_will(tx, &client.id, will)?;
    }
    let may_create = request.expiry_s > 0 || request.has_local_state;
    if may_create && client.session.is_none() {
        check_new_session(tx, client.id.tenant())?;
        let size = PersistentSession::min_size(&client.id);
        check_session_growth(tx, user, &client.id, size)?;
    }
    Ok(())
}

/// Checks that `user` has room for the client's session. The total does not grow, and neither does
/// a tenant's share.
pub(super) fn check_transfer(
    tx: &Transaction<'_>,
    client: &Client,
    user: &UserName,
) -> Result<(), Exceeded> {
    if !client.id.tenant().is_default() {
        return Ok(());
    }
    let subscriptions = tx
        .core
        .client_table()
        .subscription_bytes(&client.id, usize::MAX);
    let size = PersistentSession::min_size(&client.id) + subscriptions;
    let usage = &tx.core.clients.stored.session_bytes;
    let own = usage.of(user.as_str()) + size as u64;
    (tx.view.quotas()).check_growth(Resource::SessionBytes, usage.total(), own)
}

/// A will that is no larger than the one it replaces is always accepted.
pub(super) fn check_will(
    tx: &Transaction<'_>,
    client: &ClientId,
    will: &Will,
) -> Result<(), Exceeded> {
    let (user, size) = will.charge(client);
    let usage = &tx.core.clients.stored.will_bytes;
    let tenant = tx.view.charged_tenant(client.tenant());
    let check_growth = |growth: u64| {
        check_stored(tx, CommandLimit::TenantStoredBytes, tenant, growth)?;
        let own = if tenant.is_default() {
            user.map_or(size, |user| usage.of(user) + growth)
        } else {
            tx.core.clients.totals.of_tenant(tenant).will_bytes + growth
        };
        (tx.view.quotas()).check_growth(Resource::WillBytes, usage.total() + growth, own)
    };
    // The replaced will matters only close to a limit.
    if check_growth(size).is_ok() {
        return Ok(());
    }
    let replaced = tx.core.client_table().will_bytes(client);
    let freed = replaced.map_or(0, |bytes| Will::row_size(client, bytes)) as u64;
    if size <= freed {
        return Ok(());
    }
    check_growth(size - freed)
}

pub(super) fn check_subscription(
    tx: &Transaction<'_>,
    client: &Client,
    subscription: &Subscription,
    previous: Option<PersistentSubscription>,
) -> Result<(), Exceeded> {
    let filter = &subscription.filter;
    let needs_routes = subscription.is_logged() || is_logged_for_group(filter, subscription.params);
    if needs_routes && previous.is_none_or(|previous| previous.params.qos < subscription.params.qos)
    {
        check_route(tx, filter)?;
    }
    if is_logged_for_group(filter, subscription.params) && !tx.view.has_route(NodeId::LOG, filter) {
        check_new_group(tx, filter)?;
    }
    if previous.is_some() {
        return Ok(());
    }
    if let Some(shape) = Shape::if_complex(filter.pattern()) {
        check_shape(tx, client, &shape)?;
    }
    let (user, size) = client.subscription_charge(filter);
    check_session_growth(tx, user, &client.id, size as usize)
}

fn check_shape(tx: &Transaction<'_>, client: &Client, shape: &Shape) -> Result<(), Exceeded> {
    let quotas = tx.view.quotas();
    let totals = &tx.core.clients.totals;
    let is_first = || is_small_and_simple(tx, &client.id);
    if tx.view.cluster_version() < 4 {
        return v3::check_shape(quotas, shape, &totals.complex_shapes, is_first);
    }
    let usage = (&totals.complex_shapes, &totals.principal_shapes);
    let holder = holder_name(client.id.tenant(), client.session_user());
    quotas.check_shape(shape, holder.as_deref(), usage, is_first)
}

/// Whether the session has no complex shape. A large session is assumed to have one, which bounds
/// the work.
fn is_small_and_simple(tx: &Transaction<'_>, client: &ClientId) -> bool {
    let mut subscriptions = tx.core.client_table().subscriptions(client);
    let mut bytes = 0;
    subscriptions.all(|(filter, _)| {
        bytes += PersistentSubscription::size(client, filter.as_str().len()) as u64;
        bytes <= SMALL_USAGE_BYTES && Shape::if_complex(filter.pattern()).is_none()
    })
}

fn check_session_growth(
    tx: &Transaction<'_>,
    user: Option<&str>,
    client: &ClientId,
    growth: usize,
) -> Result<(), Exceeded> {
    let usage = &tx.core.clients.stored.session_bytes;
    let quotas = tx.view.quotas();
    let total = usage.total() + growth as u64;
    let tenant = tx.view.charged_tenant(client.tenant());
    if !tenant.is_default() {
        check_stored(tx, CommandLimit::TenantStoredBytes, tenant, growth as u64)?;
        let own = tx.core.clients.totals.of_tenant(tenant).session_bytes + growth as u64;
        return quotas.check_growth(Resource::SessionBytes, total, own);
    }
    let mut own = user.map_or(0, |user| usage.of(user)) + growth as u64;
    // The limits per client bound an anonymous session, so it only matters whether the session is
    // small enough to use the reserve.
    if user.is_none()
        && quotas
            .check(Resource::SessionBytes, Scope::Reserve, total)
            .is_err()
    {
        let limit = SMALL_USAGE_BYTES as usize;
        own += tx.core.client_table().subscription_bytes(client, limit) as u64;
    }
    quotas.check_growth(Resource::SessionBytes, total, own)
}

mod v3 {
    use crate::quota::{Exceeded, Quotas};
    use crate::topic::shape::{Shape, ShapeSet};

    /// Principals have no share, and the reserve is for the first complex shape of each client.
    pub(super) fn check_shape(
        quotas: &Quotas,
        shape: &Shape,
        in_use: &ShapeSet,
        is_first: impl FnOnce() -> bool,
    ) -> Result<(), Exceeded> {
        if in_use.contains(shape) {
            return Ok(());
        }
        quotas.check_new_shape(in_use.complex_count(), is_first)
    }
}

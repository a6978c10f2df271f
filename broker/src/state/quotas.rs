//! This node's part in the quotas: what each principal uses here, and the reporting of refusals.
//!
//! The cluster state attributes sessions, wills and retained messages to principals. It cannot do
//! so for routes, each of which serves all subscribers on a node, so every node accounts for the
//! subscriptions of its own sessions. A tenant other than the default one counts as one principal.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use quorate_model::access::UserName;
use quorate_model::ids::TenantId;
use quorate_model::limits::{CommandLimit, Resource};
use quorate_model::quota::{Exceeded, holder_name};
use quorate_model::session::client_id::ClientId;
use quorate_model::stable_hash::stable_hash;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::shape::{PrincipalShapes, Shape};
use quorate_mqtt::time::MonotonicTime;

use crate::state::connection::Identity;
use crate::state::group_overlap::GroupOverlaps;
use crate::telemetry::metrics::Metrics;
use crate::util::LogThrottle;

/// Has an entry for each principal with a session on this node.
type Accounts = Mutex<BTreeMap<Holder, Weak<Account>>>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holder {
    /// A principal of the default tenant.
    User(UserName),
    Tenant(TenantId),
}

impl Holder {
    /// `None` for an anonymous client of the default tenant.
    pub(crate) fn of(identity: &Identity) -> Option<Self> {
        if identity.tenant.is_default() {
            return identity.user().cloned().map(Self::User);
        }
        Some(Self::Tenant(identity.tenant))
    }

    pub(crate) fn name(&self) -> Cow<'_, str> {
        match self {
            Self::User(user) => Cow::Borrowed(user.as_str()),
            Self::Tenant(tenant) => holder_name(*tenant, None).unwrap_or_default(),
        }
    }
}

pub(crate) struct LocalQuotas {
    accounts: Arc<Accounts>,
    anonymous: Arc<Account>,
    filters: Arc<FilterUsage>,
    metrics: Arc<Metrics>,
    /// Indexed by `Resource`.
    quota_warnings: [LogThrottle; Resource::ALL.len()],
    filter_warning: LogThrottle,
}

/// The filters of all principals. No other lock may be taken while one of these is held.
#[derive(Debug, Default)]
struct FilterUsage {
    shapes: Mutex<PrincipalShapes>,
    groups: Mutex<GroupOverlaps>,
}

/// One principal's usage of this node. Each of its sessions holds one reference.
#[derive(Debug)]
pub(crate) struct Account {
    /// The sum of `route_bytes` over the sessions' subscriptions.
    pub(crate) route_bytes: AtomicU64,
    /// `None` in the account of all anonymous clients, which share only the limit on their groups.
    holder: Option<Holder>,
    accounts: Weak<Accounts>,
    filters: Arc<FilterUsage>,
}

impl LocalQuotas {
    pub(crate) fn new(metrics: &Arc<Metrics>) -> Self {
        let filters = Arc::<FilterUsage>::default();
        let anonymous = Account {
            route_bytes: AtomicU64::new(0),
            holder: None,
            accounts: Weak::new(),
            filters: Arc::clone(&filters),
        };
        Self {
            accounts: Arc::default(),
            anonymous: Arc::new(anonymous),
            filters,
            metrics: Arc::clone(metrics),
            quota_warnings: Default::default(),
            filter_warning: LogThrottle::default(),
        }
    }

    /// Returns the principal's account, opening one if it has no session here yet.
    pub(crate) fn account(&self, holder: Option<Holder>) -> Arc<Account> {
        let Some(holder) = holder else {
            return Arc::clone(&self.anonymous);
        };
        let mut accounts = self.accounts.lock();
        if let Some(account) = accounts.get(&holder).and_then(Weak::upgrade) {
            return account;
        }
        let account = Arc::new(Account {
            route_bytes: AtomicU64::new(0),
            holder: Some(holder.clone()),
            accounts: Arc::downgrade(&self.accounts),
            filters: Arc::clone(&self.filters),
        });
        accounts.insert(holder, Arc::downgrade(&account));
        account
    }

    /// The number of the principal's sessions on this node.
    pub(crate) fn session_count(&self, holder: &Holder) -> usize {
        let accounts = self.accounts.lock();
        accounts.get(holder).map_or(0, Weak::strong_count)
    }

    /// The complex shapes of the principals' sessions on this node. No other lock may be taken
    /// while this one is held.
    pub(crate) fn shapes(&self) -> MutexGuard<'_, PrincipalShapes> {
        self.filters.shapes.lock()
    }

    /// The overlap of the principal's groups once it has joined `group`, if that makes it grow.
    pub(crate) fn grown_overlap(
        &self,
        holder: Option<&Holder>,
        group: &TopicFilter,
    ) -> Option<usize> {
        let groups = self.filters.groups.lock();
        groups.grown_by(principal_key(holder), group)
    }

    /// Counts a request that exceeded a quota, and logs some of them.
    pub(crate) fn report(&self, Exceeded { kind, limit }: Exceeded, now: MonotonicTime) {
        let CommandLimit::Quota(resource, _) = kind else {
            return;
        };
        let counter = &self.metrics.quota_rejections[resource as usize];
        let total = counter.fetch_add(1, Ordering::Relaxed) + 1;
        if self.quota_warnings[resource as usize].should_log(now) {
            tracing::warn!(total, "request refused: {kind} would exceed {limit}");
        }
    }

    /// Counts a topic filter that exceeded a limit per client, and logs some of them.
    pub(crate) fn report_filter(&self, client: &ClientId, limit: &str, now: MonotonicTime) {
        let total = self.metrics.refused_filters.fetch_add(1, Ordering::Relaxed) + 1;
        if self.filter_warning.should_log(now) {
            tracing::warn!(?client, total, "subscription refused by {limit}");
        }
    }
}

impl Account {
    pub(crate) const fn is_anonymous(&self) -> bool {
        self.holder.is_none()
    }

    /// Counts the filter's shape, if it is complex, and its group, if it is shared.
    pub(crate) fn add_filter(&self, filter: &TopicFilter) {
        if let Some(holder) = &self.holder
            && let Some(shape) = Shape::if_complex(filter.pattern())
        {
            self.filters.shapes.lock().add(&holder.name(), &shape);
        }
        if filter.share_group().is_some() {
            let principal = principal_key(self.holder.as_ref());
            self.filters.groups.lock().add(principal, filter);
        }
    }

    pub(crate) fn remove_filter(&self, filter: &TopicFilter) {
        if let Some(holder) = &self.holder
            && let Some(shape) = Shape::if_complex(filter.pattern())
        {
            self.filters.shapes.lock().remove(&holder.name(), &shape);
        }
        if filter.share_group().is_some() {
            let principal = principal_key(self.holder.as_ref());
            self.filters.groups.lock().remove(principal, filter);
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        if let Some(holder) = &self.holder
            && let Some(accounts) = self.accounts.upgrade()
        {
            let mut accounts = accounts.lock();
            // Another reactor may already have opened a new account for the principal.
            if accounts.get(holder).map(Weak::strong_count) == Some(0) {
                accounts.remove(holder);
            }
        }
    }
}

fn principal_key(holder: Option<&Holder>) -> u64 {
    holder.map_or(0, |holder| stable_hash(0, holder.name().as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_clients_of_a_tenant_count_for_that_tenant() {
        let identities = [0, 1, 2].map(|tenant| Identity {
            tenant: TenantId::new(tenant),
            ..crate::runtime::fixture::anonymous()
        });
        let [default, first, second] = identities.each_ref().map(Identity::holder);
        assert!(default != first && first != second);
        let [default, first, second] = identities.each_ref().map(Holder::of);
        assert!(default.is_none() && first.is_some() && first != second);
    }

    #[test]
    fn account_ends_with_its_last_session() {
        let quotas = LocalQuotas::new(&Arc::default());
        let user = Holder::User(UserName::new("fleet").unwrap());
        let sessions = [(); 2].map(|()| quotas.account(Some(user.clone())));
        assert_eq!(quotas.session_count(&user), 2);
        drop(sessions);
        assert!(quotas.accounts.lock().is_empty());
    }
}

//! This node's part in the quotas: what each principal uses here, and the reporting of refusals.
//!
//! The cluster state attributes sessions, wills and retained messages to principals. It cannot do
//! so for routes, each of which serves all subscribers on a node, so every node accounts for the
//! subscriptions of its own sessions.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use quorate_model::access::UserName;
use quorate_model::limits::{CommandLimit, Resource};
use quorate_model::quota::Exceeded;
use quorate_model::session::client_id::ClientId;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::shape::{PrincipalShapes, Shape};
use quorate_mqtt::time::MonotonicTime;

use crate::telemetry::metrics::Metrics;
use crate::util::LogThrottle;

/// Has an entry for each principal with a session on this node.
type Accounts = Mutex<BTreeMap<UserName, Weak<Account>>>;

pub(crate) struct LocalQuotas {
    accounts: Arc<Accounts>,
    shapes: Arc<Mutex<PrincipalShapes>>,
    metrics: Arc<Metrics>,
    /// Indexed by `Resource`.
    quota_warnings: [LogThrottle; Resource::ALL.len()],
    filter_warning: LogThrottle,
}

/// One principal's usage of this node. Each of its sessions holds one reference.
#[derive(Debug)]
pub(crate) struct Account {
    /// The sum of `route_bytes` over the sessions' subscriptions.
    pub(crate) route_bytes: AtomicU64,
    user: UserName,
    accounts: Weak<Accounts>,
    shapes: Arc<Mutex<PrincipalShapes>>,
}

impl LocalQuotas {
    pub(crate) fn new(metrics: &Arc<Metrics>) -> Self {
        Self {
            accounts: Arc::default(),
            shapes: Arc::default(),
            metrics: Arc::clone(metrics),
            quota_warnings: Default::default(),
            filter_warning: LogThrottle::default(),
        }
    }

    /// Returns the principal's account, opening one if it has no session here yet.
    pub(crate) fn account(&self, user: &UserName) -> Arc<Account> {
        let mut accounts = self.accounts.lock();
        if let Some(account) = accounts.get(user).and_then(Weak::upgrade) {
            return account;
        }
        let account = Arc::new(Account {
            route_bytes: AtomicU64::new(0),
            user: user.clone(),
            accounts: Arc::downgrade(&self.accounts),
            shapes: Arc::clone(&self.shapes),
        });
        accounts.insert(user.clone(), Arc::downgrade(&account));
        account
    }

    /// The number of the principal's sessions on this node.
    pub(crate) fn session_count(&self, user: &UserName) -> usize {
        self.accounts.lock().get(user).map_or(0, Weak::strong_count)
    }

    /// The complex shapes of the principals' sessions on this node. No other lock may be taken
    /// while this one is held.
    pub(crate) fn shapes(&self) -> MutexGuard<'_, PrincipalShapes> {
        self.shapes.lock()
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
    /// Counts the filter's shape, if it is complex.
    pub(crate) fn add_shape(&self, filter: &TopicFilter) {
        if let Some(shape) = Shape::if_complex(filter.pattern()) {
            self.shapes.lock().add(self.user.as_str(), &shape);
        }
    }

    pub(crate) fn remove_shape(&self, filter: &TopicFilter) {
        if let Some(shape) = Shape::if_complex(filter.pattern()) {
            self.shapes.lock().remove(self.user.as_str(), &shape);
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        if let Some(accounts) = self.accounts.upgrade() {
            let mut accounts = accounts.lock();
            // Another reactor may already have opened a new account for the principal.
            if accounts.get(&self.user).map(Weak::strong_count) == Some(0) {
                accounts.remove(&self.user);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_ends_with_its_last_session() {
        let quotas = LocalQuotas::new(&Arc::default());
        let user = UserName::new("fleet").unwrap();
        let sessions = [quotas.account(&user), quotas.account(&user)];
        assert_eq!(quotas.session_count(&user), 2);
        drop(sessions);
        assert!(quotas.accounts.lock().is_empty());
    }
}

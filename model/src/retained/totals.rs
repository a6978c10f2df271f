//! Aggregates derived from the retained message table: its size by owner, and an index by expiry
//! time.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{TenantId, Timestamp};
use crate::limits::{Resource, Scope};
use crate::quota::{Exceeded, Quotas, SMALL_USAGE_BYTES, TenantRetained, Usage};
use crate::retained::{Retained, RetainedOwner};
use crate::topic::name::TopicName;

/// What some messages count towards the quotas.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RetainedUsage {
    bytes: Usage,
    bytes_by_client: BTreeMap<RetainedOwner, u64>,
    /// Only the tenants that have a message, and never the default one.
    pub(crate) by_tenant: BTreeMap<TenantId, TenantRetained>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RetainedTotals {
    usage: RetainedUsage,
    /// The topics of the messages that have an expiry time, ordered by that time.
    by_expiry: BTreeSet<(Timestamp, TopicName)>,
}

impl RetainedUsage {
    pub(crate) fn add(&mut self, topic: &TopicName, retained: &Retained) {
        let owner = &retained.owner;
        let size = retained.size(topic);
        self.bytes.add(owner.user(), size);
        *self.bytes_by_client.entry(owner.clone()).or_default() += size;
        if !topic.tenant().is_default() {
            let used = self.by_tenant.entry(topic.tenant()).or_default();
            used.messages += 1;
            used.bytes += size;
        }
    }

    pub(crate) fn remove(&mut self, topic: &TopicName, retained: &Retained) {
        let owner = &retained.owner;
        let size = retained.size(topic);
        self.bytes.remove(owner.user(), size);
        if let Some(used) = self.bytes_by_client.get_mut(owner) {
            *used -= size;
            if *used == 0 {
                self.bytes_by_client.remove(owner);
            }
        }
        if let Some(used) = self.by_tenant.get_mut(&topic.tenant()) {
            used.messages -= 1;
            used.bytes -= size;
            if used.messages == 0 {
                self.by_tenant.remove(&topic.tenant());
            }
        }
    }

    /// Nothing for the default tenant.
    pub(crate) fn of_tenant(&self, tenant: TenantId) -> TenantRetained {
        self.by_tenant.get(&tenant).copied().unwrap_or_default()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.total()
    }

    /// Checks whether `owner` may store `size` bytes in place of `replaced`, which is given as its
    /// owner and size. A message that is no larger than the one it replaces is always accepted.
    pub(crate) fn check(
        &self,
        quotas: &Quotas,
        tenant: TenantId,
        (owner, size): (&RetainedOwner, u64),
        replaced: Option<(&RetainedOwner, u64)>,
    ) -> Result<(), Exceeded> {
        let (previous, freed) = replaced.unwrap_or((owner, 0));
        if size <= freed {
            return Ok(());
        }
        let after = |used: u64, is_freed: bool| used + size - if is_freed { freed } else { 0 };
        let used_by_client = self.bytes_by_client.get(owner).copied().unwrap_or(0);
        let client = after(used_by_client, previous == owner);
        let principal = match owner.user() {
            _ if !tenant.is_default() => after(self.of_tenant(tenant).bytes, true),
            Some(user) => after(self.bytes.of(user), previous.user() == Some(user)),
            None => client,
        };
        let resource = Resource::RetainedBytes;
        quotas.check_growth(resource, after(self.bytes(), true), principal)?;
        if client > SMALL_USAGE_BYTES {
            quotas.check(resource, Scope::Client, client)
        } else {
            Ok(())
        }
    }
}

impl RetainedTotals {
    pub(crate) fn from_rows<'a>(rows: impl Iterator<Item = (&'a TopicName, &'a Retained)>) -> Self {
        let mut totals = Self::default();
        rows.for_each(|(topic, retained)| totals.add(topic, retained));
        totals
    }

    pub(crate) fn add(&mut self, topic: &TopicName, retained: &Retained) {
        self.usage.add(topic, retained);
        if let Some(expires) = retained.message.expires {
            self.by_expiry.insert((expires, topic.clone()));
        }
    }

    pub(crate) fn remove(&mut self, topic: &TopicName, retained: &Retained) {
        self.usage.remove(topic, retained);
        if let Some(expires) = retained.message.expires {
            self.by_expiry.remove(&(expires, topic.clone()));
        }
    }

    pub(crate) const fn usage(&self) -> &RetainedUsage {
        &self.usage
    }

    /// The topics of the messages that expire before `time`, earliest first.
    pub(crate) fn expired_before(&self, time: Timestamp) -> impl Iterator<Item = &TopicName> {
        let entries = self.by_expiry.iter();
        entries
            .take_while(move |(expires, _)| *expires < time)
            .map(|(_, topic)| topic)
    }
}

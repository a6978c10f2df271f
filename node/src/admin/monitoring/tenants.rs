//! How tenants appear in metrics and alarms.

use std::time::Duration;

use prometheus_client::metrics::gauge::ConstGauge;
use quorate_admin::api::{Alarm, Entity, EntityKind, Problem, TenantUsage};
use quorate_model::access::{Tenant, Tenants};
use quorate_model::ids::TenantId;
use quorate_model::object::ObjectName;
use quorate_model::tenant::{plain, without_prefixes};
use tokio::time::timeout;

use super::objects::Labels;
use super::scrape::Scrape;
use crate::admin::local_node::LocalNode;
use crate::admin::scope::unescape_prefixes;
use crate::admin::tenant_usage::{tenants_in_use, usage};
use crate::terminal::with_tenant_flag;

/// Leaves time for the other metrics within the 10 s that Prometheus allows by default.
const USAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Who scrapes the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scraper {
    Anonymous,
    Operator,
    Confined(TenantId),
}

/// Decides which tenants a scrape shows.
pub(super) struct Audience {
    pub(super) scraper: Scraper,
    pub(super) tenants: Tenants,
}

impl Audience {
    fn sees(&self, tenant: TenantId) -> bool {
        match self.scraper {
            Scraper::Anonymous => tenant.is_default(),
            Scraper::Operator => true,
            Scraper::Confined(own) => tenant == own,
        }
    }

    pub(super) fn omits_tenants(&self) -> bool {
        self.scraper == Scraper::Anonymous && !self.tenants.is_empty()
    }

    /// The labels that name an object. `None` if the scrape must not show it.
    pub(super) fn labels(&self, name: &ObjectName) -> Option<Labels> {
        let tenant = name.tenant();
        if !self.sees(tenant) {
            return None;
        }
        let mut labels = vec![("name", name.plain().to_owned())];
        if !tenant.is_default() {
            labels.push(("tenant", self.tenants.name_of(tenant)?.to_owned()));
        }
        Some(labels)
    }

    /// Empty if the other nodes do not provide the figures in time.
    pub(super) async fn usage(&self, node: &LocalNode) -> Vec<(Tenant, TenantUsage)> {
        if node.quorum.is_lost() {
            return Vec::new();
        }
        match timeout(USAGE_TIMEOUT, Box::pin(self.measure(node))).await {
            Ok(Ok(rows)) => rows,
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    }

    /// The operator's scrape omits the idle tenants.
    async fn measure(&self, node: &LocalNode) -> Result<Vec<(Tenant, TenantUsage)>, Problem> {
        let ids = match self.scraper {
            Scraper::Anonymous => return Ok(Vec::new()),
            Scraper::Operator => tenants_in_use(node).await?,
            Scraper::Confined(own) => vec![own],
        };
        let figures = usage(node, &ids).await?;
        let rows = ids.into_iter().zip(figures);
        let rows = rows.filter_map(|(id, usage)| Some((self.tenants.get(id)?.clone(), usage)));
        Ok(rows.collect())
    }
}

/// A metric's name, help text and value.
type Metric = (&'static str, &'static str, fn(&TenantUsage) -> f64);

const GAUGES: [Metric; 8] = [
    (
        "quorate_tenant_connections",
        "Number of a tenant's connected clients in the cluster.",
        |usage| usage.connections as f64,
    ),
    (
        "quorate_tenant_sessions",
        "Number of a tenant's persistent sessions.",
        |usage| usage.sessions as f64,
    ),
    (
        "quorate_tenant_retained_messages",
        "Number of a tenant's retained messages.",
        |usage| usage.retained_messages as f64,
    ),
    (
        "quorate_tenant_stored_bytes",
        "Size of what counts towards a tenant's max_stored_bytes, in bytes.",
        |usage| usage.stored_bytes.total as f64,
    ),
    (
        "quorate_tenant_published_messages_per_second",
        "Messages that a tenant's clients publish per second, in the cluster.",
        |usage| usage.published.messages,
    ),
    (
        "quorate_tenant_published_bytes_per_second",
        "Bytes that a tenant's clients publish per second, in the cluster.",
        |usage| usage.published.bytes,
    ),
    (
        "quorate_tenant_delivered_messages_per_second",
        "Messages that a tenant's clients are sent per second, in the cluster.",
        |usage| usage.delivered.messages,
    ),
    (
        "quorate_tenant_delivered_bytes_per_second",
        "Bytes that a tenant's clients are sent per second, in the cluster.",
        |usage| usage.delivered.bytes,
    ),
];

pub(super) fn metrics(scrape: &mut Scrape<'_>, rows: &[(Tenant, TenantUsage)]) {
    if rows.is_empty() {
        return;
    }
    for (name, help, value) in GAUGES {
        let series = rows.iter().map(|(tenant, usage)| {
            let labels = [("tenant", tenant.name.as_str())];
            (labels, ConstGauge::new(value(usage)))
        });
        scrape.family(name, help, series);
    }
    let mut limits = Vec::new();
    for (tenant, _) in rows {
        let quotas = tenant.settings.quotas;
        for (quota, limit) in [
            ("connections", quotas.max_connections),
            ("sessions", quotas.max_sessions),
            ("stored_bytes", quotas.max_stored_bytes),
            ("message_rate", quotas.max_message_rate),
            ("byte_rate", quotas.max_byte_rate),
        ] {
            let labels = [("tenant", tenant.name.as_str()), ("quota", quota)];
            limits.extend(limit.map(|limit| (labels, ConstGauge::new(limit as f64))));
        }
    }
    scrape.family(
        "quorate_tenant_quota_limit",
        "Each quota that is set for a tenant.",
        limits,
    );
}

/// Shows the stored names in an alarm as `TENANT:NAME`. Its commands get the tenant of its subject.
pub(super) fn name_tenants(alarm: &mut Alarm, tenants: &Tenants) {
    if !tenants.are_in_use() {
        return;
    }
    alarm.summary = tenants.with_full_names(&unescape_prefixes(&alarm.summary));
    alarm.action = without_prefixes(&alarm.action).into_owned();
    let involved = alarm.involved.iter();
    alarm.involved = Vec::from_iter(involved.filter_map(|stored| with_tenant(stored, tenants)));
    let Some(subject) = &mut alarm.subject else {
        return;
    };
    let names = subject.match_indices('$');
    let mut owners = names.map(|(start, _)| TenantId::of(&subject[start..]));
    if let Some(owner) = owners.find(|owner| !owner.is_default()) {
        let name = tenants.name_of(owner).unwrap_or("(deleted)");
        alarm.action = with_tenant_flag(&alarm.action, name);
    }
    *subject = tenants.with_full_names(subject);
}

/// Splits a stored name into its tenant and its plain form. `None` if the tenant has been deleted.
fn with_tenant(stored: &Entity, tenants: &Tenants) -> Option<Entity> {
    let (group, qualified) = match stored.kind {
        // Only the pattern of `$share/GROUP/PATTERN` has a prefix.
        EntityKind::Group => {
            let (slash, _) = stored.name.match_indices('/').nth(1)?;
            stored.name.split_at(slash + 1)
        }
        _ => ("", stored.name.as_str()),
    };
    let owner = TenantId::of(qualified);
    let tenant = tenants.name_of(owner)?;
    Some(Entity {
        kind: stored.kind,
        name: [group, plain(qualified)].concat(),
        tenant: (!owner.is_default()).then(|| tenant.to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entity_of_a_deleted_tenant_is_not_taken_for_one_of_the_default_tenant() {
        let tenants = Tenants::default();
        let deleted = TenantId::new(1).qualify("a/b");
        for (kind, prefix) in [(EntityKind::Client, ""), (EntityKind::Group, "$share/g/")] {
            let own = Entity::new(kind, format!("{prefix}a/b"));
            assert_eq!(with_tenant(&own, &tenants).as_ref(), Some(&own));
            let foreign = Entity::new(kind, format!("{prefix}{deleted}"));
            assert_eq!(with_tenant(&foreign, &tenants), None);
        }
    }

    #[test]
    fn only_the_operator_and_the_tenant_itself_see_a_tenant() {
        let own = TenantId::new(1);
        let visible = |scraper| {
            let tenants = Tenants::default();
            let audience = Audience { scraper, tenants };
            [TenantId::DEFAULT, own, TenantId::new(2)].map(|tenant| audience.sees(tenant))
        };
        assert_eq!(visible(Scraper::Anonymous), [true, false, false]);
        assert_eq!(visible(Scraper::Confined(own)), [false, true, false]);
        assert_eq!(visible(Scraper::Operator), [true; 3]);
    }
}

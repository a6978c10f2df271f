//! What one node knows about a client.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::UNIX_EPOCH;

use quorate_admin::api::{Finding, FindingExample, Occurrences, Problem};
use quorate_broker::{Incident, IncidentKind, RequestFailure};
use quorate_model::access::{Method, Policy, Principal};
use quorate_model::ids::{TenantId, Timestamp};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::event::DisconnectCause;
use quorate_model::tenant;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::catalog;
use crate::admin::access::local_policy;
use crate::admin::local_node::LocalNode;
use crate::terminal::escape_backquotes;

#[derive(Default, Serialize, Deserialize)]
pub(in crate::admin) struct NodeRecords {
    pub(super) started: String,
    pub(super) failures: Vec<(Stage, Finding)>,
    /// The tenant's messages that were dropped on the way to another node, by that node's name.
    #[serde(default)]
    pub(super) not_forwarded: BTreeMap<String, (Stage, Finding)>,
    /// The TLS connections from the client's addresses that were closed without any data.
    #[serde(default)]
    pub(super) unused_tls: Vec<(Stage, Finding)>,
    /// What holds up the client's connection now; `None` unless it is connected to this node.
    pub(super) conditions: Option<Vec<Finding>>,
    pub(super) has_overflowed: bool,
}

/// Where a failure happened, which determines what shows that it is over.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// Before the CONNECT, so the connection may have been another client's.
    Handshake,
    Login,
    /// Lasts for as long as it is reported.
    Credentials,
    Subscription,
    Session,
}

/// Without `addresses`, the failed handshakes are the latest from any address.
pub(in crate::admin) async fn local_records(
    node: &LocalNode,
    tenant: TenantId,
    client: &str,
    addresses: &[IpAddr],
) -> Result<NodeRecords, Problem> {
    let client = ClientId::in_tenant(tenant, client).map_err(Problem::usage)?;
    let mut records = NodeRecords {
        started: time_of(node.started_at),
        ..NodeRecords::default()
    };
    if let Ok(core) = node.core() {
        for (cause, loss) in core.backlog_losses(&client) {
            let mut finding = catalog::backlog_loss(cause);
            finding.occurrences = Some(Occurrences {
                count: loss.messages,
                first: time_of(loss.first),
                last: time_of(loss.last),
                node: node.config.node.name.to_string(),
                address: None,
            });
            records.failures.push((Stage::Session, finding));
        }
    }
    let Ok(broker) = node.broker() else {
        return Ok(records);
    };

    let node_name = node.node_names();
    for (destination, incident) in broker.metrics().forward_incidents.of(tenant) {
        let mut finding = with_incident(node, catalog::not_forwarded(), incident);
        if let Some(occurrences) = &mut finding.occurrences {
            occurrences.address = None;
        }
        let failure = (Stage::Session, finding);
        records
            .not_forwarded
            .insert(node_name(destination), failure);
    }
    let mut add = |stage: Stage, finding: Finding, incident: Incident| {
        let mut finding = with_incident(node, finding, incident);
        escape_details(&mut finding);
        records.failures.push((stage, finding));
    };
    let refusals = &broker.metrics().refusals;
    // These may be the devices of any tenant.
    if tenant.is_default() {
        for (cause, incident) in refusals.failed_handshakes(addresses) {
            add(Stage::Handshake, catalog::refusal(cause), incident);
        }
        for &address in addresses {
            if let Some(incident) = refusals.unused_tls(address) {
                let finding = with_incident(node, catalog::unused_tls(), incident);
                records.unused_tls.push((Stage::Handshake, finding));
            }
        }
    }
    for (cause, incident) in refusals.refused_logins(&client) {
        add(Stage::Login, catalog::refusal(cause), incident);
    }
    let examination = broker.examine(client).await;
    for (kind, incident) in examination.incidents {
        let stage = match kind {
            IncidentKind::Request(
                RequestFailure::SubscriptionDenied | RequestFailure::SubscriptionRefused,
            ) => Stage::Subscription,
            _ => Stage::Session,
        };
        let mut finding = with_incident(node, catalog::incident(kind), incident);
        // The broker explains these with backquotes of its own, and with only validated names.
        let is_explained = stage == Stage::Subscription
            || matches!(
                kind,
                IncidentKind::Disconnect(DisconnectCause::ObjectChanged)
            );
        if !is_explained {
            escape_details(&mut finding);
        }
        records.failures.push((stage, finding));
    }
    records.conditions = examination
        .obstacles
        .map(|obstacles| obstacles.into_iter().map(catalog::obstacle).collect());
    if let Some(principal) = &examination.principal
        && let Ok(policy) = local_policy(node)
        && uses_old_password(&policy, principal)
    {
        records
            .failures
            .push((Stage::Credentials, catalog::old_password()));
    }
    records.has_overflowed = examination.has_overflowed || refusals.has_overflowed();
    Ok(records)
}

fn uses_old_password(policy: &Policy, principal: &Principal) -> bool {
    let Method::Password(hash) = &principal.method else {
        return false;
    };
    policy
        .old_password(&principal.name)
        .is_some_and(|old| old.hash == *hash)
}

fn with_incident(node: &LocalNode, mut finding: Finding, incident: Incident) -> Finding {
    finding.occurrences = Some(Occurrences {
        count: incident.count,
        first: time_of(incident.first),
        last: time_of(incident.last),
        node: node.config.node.name.to_string(),
        address: Some(incident.address.to_string()),
    });
    for (topic, detail) in incident.examples.into_iter().rev() {
        finding.examples.push(FindingExample {
            topic: example_text(&topic),
            detail: example_text(&detail),
        });
    }
    finding
}

/// A detail may quote what the client has sent, such as its user name.
fn escape_details(finding: &mut Finding) {
    for example in &mut finding.examples {
        example.detail = example.detail.as_deref().map(escape_backquotes);
    }
}

/// The prefix is not always first: in the filter of a shared subscription, it follows the group.
fn example_text(recorded: &str) -> Option<String> {
    let text = tenant::without_prefixes(recorded);
    (!text.is_empty()).then(|| text.into_owned())
}

/// Uses this node's own clock, as do the connects and disconnects with which the time is compared.
fn time_of(instant: Instant) -> String {
    let since_epoch = UNIX_EPOCH.elapsed().unwrap_or_default();
    let since_epoch = since_epoch.saturating_sub(instant.elapsed());
    Timestamp::new(since_epoch.as_millis() as u64).rfc3339()
}

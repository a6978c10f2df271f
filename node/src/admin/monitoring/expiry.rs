//! The metrics and alarms for certificates and revocation lists that are about to expire, or
//! cannot be reloaded.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use prometheus_client::metrics::gauge::ConstGauge;
use quorate_admin::api::{Alarm, Severity};
use quorate_broker::Expiry;
use quorate_model::ids::Timestamp;
use tokio::time::sleep;

use super::alarm::about_object;
use super::objects::Labels;
use super::scrape::Scrape;
use super::tenants::{Audience, Scraper};
use crate::admin::access::blocking;
use crate::admin::local_node::LocalNode;
use crate::certificates::{CLUSTER_CA, Outbound};

const MAX_CONNECTOR_ALARMS: usize = 10;

/// Follows the certificates with which this node connects to other servers. Never returns.
pub(crate) async fn watch_outbound(node: Arc<LocalNode>) {
    let interval = node.config.cluster.timeouts().file_reload;
    loop {
        let node = Arc::clone(&node);
        let refreshed = blocking(move || {
            let loaded = node.live_config.get();
            let statuses = node.worker_statuses().into_iter();
            let running = Vec::from_iter(statuses.map(|(object, _)| object));
            node.certificates.refresh_outbound(&loaded.config, &running);
            Ok(())
        });
        // It fails only while the runtime shuts down.
        let _ = refreshed.await;
        sleep(interval).await;
    }
}

fn expiries(node: &LocalNode) -> Vec<(String, Expiry)> {
    let core = node.core().ok();
    let broker = node.broker.admin();
    node.certificates.expiries(core, broker.as_ref())
}

pub(super) fn metrics(scrape: &mut Scrape<'_>, node: &LocalNode, audience: &Audience) {
    let mut rows: Vec<(Labels, Expiry)> = Vec::new();
    if !matches!(audience.scraper, Scraper::Confined(_)) {
        for (key, expiry) in expiries(node) {
            rows.push((vec![("certificate", key)], expiry));
        }
    }
    for ((kind, name), certificates) in &node.certificates.outbound().connectors {
        let Some(names) = audience.labels(name) else {
            continue;
        };
        for (option, expiry) in &certificates.expiries {
            let mut labels = vec![
                ("certificate", (*option).to_owned()),
                ("kind", kind.to_string()),
            ];
            labels.extend_from_slice(&names);
            rows.push((labels, expiry.clone()));
        }
    }
    let seconds = |time: Timestamp| ConstGauge::new(time.get() / 1_000);
    scrape.family(
        "quorate_certificate_expiry_timestamp_seconds",
        "When the first certificate or revocation list of a loaded file expires, or the last of \
         the CAs that verify another server, in seconds since the Unix epoch. The label is the \
         file's configuration key, cluster_ca, or the option of a sink or source, which adds its \
         kind and name.",
        rows.iter()
            .map(|(labels, expiry)| (labels.as_slice(), seconds(expiry.expires))),
    );
    scrape.family(
        "quorate_certificate_renewal_timestamp_seconds",
        "From when its renewal is overdue, in seconds since the Unix epoch: 28 days before it \
         expires, or a quarter of its lifetime if that is less.",
        rows.iter()
            .map(|(labels, expiry)| (labels.as_slice(), seconds(expiry.renew_by))),
    );
}

/// This node's alarms. They use the machine's clock, as TLS does.
pub(super) fn local_alarms(node: &LocalNode) -> Vec<Alarm> {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = Timestamp::new(since_epoch.unwrap_or_default().as_millis() as u64);
    let expiries = expiries(node);
    let mut alarms: Vec<Alarm> = expiries
        .iter()
        .filter_map(|(key, file)| alarm(key, file, now))
        .collect();
    alarms.extend(connector_alarms(&node.certificates.outbound(), now));
    alarms.extend(node.broker.reloader.failure().map(reload_alarm));
    alarms
}

/// These are warnings, like a connector's failure, because its messages wait. They omit the
/// certificate's subject, which a tenant may have chosen.
fn connector_alarms(outbound: &Outbound, now: Timestamp) -> Vec<Alarm> {
    let mut overdue = Vec::new();
    for ((kind, name), certificates) in &outbound.connectors {
        let expiries = certificates.expiries.iter();
        let due = expiries.filter(|(_, expiry)| now >= expiry.renew_by);
        if let Some((option, expiry)) = due.min_by_key(|(_, expiry)| expiry.expires) {
            overdue.push((*kind, name, *option, expiry));
        }
    }
    // Tenants cannot displace the alarms of the cluster's own connectors.
    overdue.sort_by_key(|(_, name, _, expiry)| (!name.tenant().is_default(), expiry.expires));
    overdue.truncate(MAX_CONNECTOR_ALARMS);
    let mut alarms = Vec::new();
    for (kind, name, option, expiry) in overdue {
        let (alarm_name, verb) = name_and_verb(expiry, now);
        let time = expiry.expires.rfc3339();
        let flag = option.replace('_', "-");
        let raised = super::alarm::alarm(
            alarm_name,
            Severity::Warning,
            format!("The certificate in {option} of the {kind} \"{name}\" {verb} at {time}"),
            format!("Replace it with `quorate {kind} update {name} --{flag} FILE`."),
        );
        alarms.push(about_object(raised, kind, name));
    }
    alarms
}

fn name_and_verb(expiry: &Expiry, now: Timestamp) -> (&'static str, &'static str) {
    if now >= expiry.expires {
        ("certificate_expired", "expired")
    } else {
        ("certificate_expiring", "expires")
    }
}

fn reload_alarm(error: String) -> Alarm {
    Alarm {
        name: "certificate_reload_failed".to_owned(),
        severity: Severity::Warning,
        node: None,
        subject: None,
        involved: Vec::new(),
        summary: format!("Certificates or keys could not be reloaded: {error}"),
        action: "Correct the file. Until then, the listener or authenticator keeps what it has \
                 loaded."
            .to_owned(),
    }
}

fn alarm(key: &str, expiry: &Expiry, now: Timestamp) -> Option<Alarm> {
    if now < expiry.renew_by {
        return None;
    }
    let has_expired = now >= expiry.expires;
    let (name, verb) = name_and_verb(expiry, now);
    // Handshakes fail only with an expired certificate; the dates of CAs and lists are not checked.
    let severity = if has_expired && key.ends_with(".cert") {
        Severity::Critical
    } else {
        Severity::Warning
    };
    let (noun, action) = if key.ends_with(".crl") {
        let action = "Fetch the CA's current list. The old one stays in force, but lacks later \
                      revocations.";
        ("revocation list", action)
    } else if key == CLUSTER_CA {
        ("certificate", "Run `quorate cluster rotate-ca`.")
    } else if key.starts_with("transport.") {
        ("certificate", "Replace it, and restart the node.")
    } else {
        let action = "Replace it, or remove it from the file if it is unused.";
        ("certificate", action)
    };
    let owner = &expiry.name;
    let time = expiry.expires.rfc3339();
    Some(Alarm {
        name: name.to_owned(),
        severity,
        node: None,
        subject: Some(key.to_owned()),
        involved: Vec::new(),
        summary: format!("The {noun} of {owner} in {key} {verb} at {time}"),
        action: action.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_warns_ahead_and_is_critical_only_if_handshakes_fail() {
        let expiry = Expiry {
            name: "CN=broker".to_owned(),
            renew_by: Timestamp::new(10),
            expires: Timestamp::new(20),
        };
        assert!(alarm("admin.cert", &expiry, Timestamp::new(9)).is_none());
        for (key, now, name, severity) in [
            ("admin.cert", 10, "certificate_expiring", Severity::Warning),
            ("admin.cert", 20, "certificate_expired", Severity::Critical),
            ("transport.ca", 20, "certificate_expired", Severity::Warning),
            ("tls.a.crl", 20, "certificate_expired", Severity::Warning),
        ] {
            let alarm = alarm(key, &expiry, Timestamp::new(now)).unwrap();
            assert_eq!(alarm.name, name);
            assert_eq!(alarm.severity, severity);
        }
    }
}

//! The connections that this node has refused: the most recent ones, their counts by cause, and a
//! rate-limited log. They are kept apart from the disconnects, which a flood must not displace.

use std::cmp::Reverse;
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use parking_lot::Mutex;
use quorate_listener::network;
use quorate_model::ids::TenantId;
use quorate_model::session::client_id::ClientId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::time::MonotonicTime;
use tokio::time::Instant;

use crate::telemetry::incidents::{Incident, Incidents, Occurrence, shorten};
use crate::telemetry::recent::Recent;
use crate::util::{LogThrottle, content_hash};

const MAX_REPORTED_INCIDENTS: usize = 10;
const FIRST_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
const LAST_ADDRESS: IpAddr = IpAddr::V6(Ipv6Addr::from_bits(u128::MAX));
/// A refusal counts as recent for at least this long, and at most twice as long.
const WINDOW_MS: u64 = 30_000;

/// Why a connection got no successful CONNACK. The discriminant indexes [`Self::ALL`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RefusalCause {
    BadCredentials,
    NotAuthorized,
    Banned,
    ClientIdInvalid,
    TlsHandshake,
    /// The PROXY header or the WebSocket handshake was invalid.
    Handshake,
    ConnectTimeout,
    ProtocolError,
    PacketTooLarge,
    QuotaExceeded,
    ServerBusy,
    Redirected,
    ConnectionLimit,
    AddressLimit,
    DescriptorLimit,
}

impl RefusalCause {
    pub const ALL: [Self; 15] = [
        Self::BadCredentials,
        Self::NotAuthorized,
        Self::Banned,
        Self::ClientIdInvalid,
        Self::TlsHandshake,
        Self::Handshake,
        Self::ConnectTimeout,
        Self::ProtocolError,
        Self::PacketTooLarge,
        Self::QuotaExceeded,
        Self::ServerBusy,
        Self::Redirected,
        Self::ConnectionLimit,
        Self::AddressLimit,
        Self::DescriptorLimit,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::BadCredentials => "bad_credentials",
            Self::NotAuthorized => "not_authorized",
            Self::Banned => "banned",
            Self::ClientIdInvalid => "client_id_invalid",
            Self::TlsHandshake => "tls_handshake",
            Self::Handshake => "handshake",
            Self::ConnectTimeout => "connect_timeout",
            Self::ProtocolError => "protocol_error",
            Self::PacketTooLarge => "packet_too_large",
            Self::QuotaExceeded => "quota_exceeded",
            Self::ServerBusy => "server_busy",
            Self::Redirected => "redirected",
            Self::ConnectionLimit => "connection_limit",
            Self::AddressLimit => "address_limit",
            Self::DescriptorLimit => "descriptor_limit",
        }
    }

    pub(crate) const fn of(reason: ReasonCode) -> Self {
        match reason {
            ReasonCode::BadUserNameOrPassword | ReasonCode::BadAuthenticationMethod => {
                Self::BadCredentials
            }
            ReasonCode::NotAuthorized => Self::NotAuthorized,
            ReasonCode::Banned => Self::Banned,
            ReasonCode::ClientIdentifierNotValid => Self::ClientIdInvalid,
            ReasonCode::PacketTooLarge => Self::PacketTooLarge,
            ReasonCode::QuotaExceeded => Self::QuotaExceeded,
            ReasonCode::ServerBusy | ReasonCode::ServerUnavailable => Self::ServerBusy,
            ReasonCode::UseAnotherServer => Self::Redirected,
            _ => Self::ProtocolError,
        }
    }
}

/// What is known about a connection when it is refused.
#[derive(Clone, Copy)]
pub(crate) struct Refusal<'a> {
    pub(crate) cause: RefusalCause,
    /// `None` if the client has sent no CONNECT.
    pub(crate) client: Option<&'a str>,
    pub(crate) detail: &'a dyn Display,
}

impl<'a> Refusal<'a> {
    /// `cause` is one of the three limits on connections.
    pub(crate) const fn at_limit(cause: RefusalCause) -> Self {
        let detail = match cause {
            RefusalCause::ConnectionLimit => &"the listener has max_connections connections",
            RefusalCause::AddressLimit => {
                &"the address has max_connections_per_address connections"
            }
            _ => &"no file descriptor is left for clients",
        };
        Self::before_connect(cause, detail)
    }

    pub(crate) const fn before_connect(cause: RefusalCause, detail: &'a dyn Display) -> Self {
        Self {
            cause,
            client: None,
            detail,
        }
    }
}

#[derive(Clone, Debug)]
pub struct RefusedConnection {
    pub cause: RefusalCause,
    /// Qualified with the tenant that the login has claimed.
    pub client: Option<String>,
    pub address: IpAddr,
    pub detail: String,
    pub(crate) at: MonotonicTime,
}

#[derive(Debug, Default)]
pub struct Refusals {
    records: Mutex<Records>,
    /// One for each cause, so that a flood of one kind hides no other.
    warnings: [LogThrottle; RefusalCause::ALL.len()],
}

#[derive(Debug, Default)]
struct Records {
    newest: Recent<IpAddr, RefusedConnection>,
    counts: [Counts; RefusalCause::ALL.len()],
    /// By the hash of the client ID, and by address, because any device can present an ID.
    logins: Incidents<(u64, IpAddr), RefusalCause>,
    /// The connections that presented no client ID.
    handshakes: Incidents<IpAddr, RefusalCause>,
    /// Mostly health checks, which must not displace `handshakes`.
    unused_tls: Incidents<IpAddr, ()>,
}

/// The refusals of one cause.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    total: u64,
    /// The number of the latest window of `WINDOW_MS` that has a refusal.
    window: u64,
    in_window: u64,
    in_previous_window: u64,
}

impl Counts {
    const fn advance_to(&mut self, now: MonotonicTime) {
        let window = now.millis() / WINDOW_MS;
        // Threads can report slightly out of order.
        if window <= self.window {
            return;
        }
        let is_adjacent = window == self.window + 1;
        self.in_previous_window = if is_adjacent { self.in_window } else { 0 };
        self.in_window = 0;
        self.window = window;
    }
}

impl Refusals {
    pub(crate) fn record(&self, address: IpAddr, refusal: Refusal<'_>, now: MonotonicTime) {
        let cause = refusal.cause;
        let refused = RefusedConnection {
            cause,
            client: refusal.client.map(|client| shorten(client).to_owned()),
            address: address.to_canonical(),
            detail: shorten(&refusal.detail.to_string()).to_owned(),
            at: now,
        };
        let client = refused.client.as_deref();
        let address = refused.address;
        let detail = refused.detail.as_str();
        let reason = cause.name();
        if self.warnings[cause as usize].should_log(now) {
            let total = self.records.lock().counts[cause as usize].total + 1;
            tracing::warn!(
                reason, %address, client, ?detail, total,
                "refused a connection; `quorate client disconnects` lists the others"
            );
        } else {
            tracing::debug!(reason, %address, client, ?detail, "refused a connection");
        }
        let mut records = self.records.lock();
        let counts = &mut records.counts[cause as usize];
        counts.advance_to(now);
        counts.total += 1;
        counts.in_window += 1;
        let occurrence = Occurrence::once("", detail);
        let source = (address, None);
        let client = refusal.client.filter(|client| !client.is_empty());
        let client = client.map(|client| content_hash(client.as_bytes()));
        if let Some(client) = client {
            let key = ((client, address), cause);
            records
                .logins
                .record(key, source, occurrence, Instant::now());
        } else {
            let key = (address, cause);
            records
                .handshakes
                .record(key, source, occurrence, Instant::now());
        }
        records.newest.record(network(address), client, refused);
    }

    /// A client has hung up right after its TLS handshake. Some stacks check the certificate only
    /// then, but health checks do the same, so this is only evidence for a diagnosis.
    pub(crate) fn record_unused_tls(&self, address: IpAddr) {
        let address = address.to_canonical();
        let occurrence = Occurrence::times(1);
        let mut records = self.records.lock();
        records
            .unused_tls
            .record((address, ()), (address, None), occurrence, Instant::now());
    }

    /// The connections from `address` that were closed right after their TLS handshake.
    pub fn unused_tls(&self, address: IpAddr) -> Option<Incident> {
        let records = self.records.lock();
        let (_, incident) = records.unused_tls.select(&(address..=address)).pop()?;
        Some(incident.clone())
    }

    /// The latest refusals of the client ID, by cause and address.
    pub fn refused_logins(&self, client: &ClientId) -> Vec<(RefusalCause, Incident)> {
        let client = content_hash(client.as_str().as_bytes());
        let subjects = (client, FIRST_ADDRESS)..=(client, LAST_ADDRESS);
        let records = self.records.lock();
        latest(records.logins.select(&subjects))
    }

    /// The latest refusals without a client ID from `addresses` or, if there are none, from any.
    pub fn failed_handshakes(&self, addresses: &[IpAddr]) -> Vec<(RefusalCause, Incident)> {
        let records = self.records.lock();
        if addresses.is_empty() {
            return latest(records.handshakes.select(&(FIRST_ADDRESS..=LAST_ADDRESS)));
        }
        let mut incidents = Vec::new();
        for &address in addresses {
            incidents.extend(records.handshakes.select(&(address..=address)));
        }
        latest(incidents)
    }

    /// Whether recent logins or handshakes have been forgotten for lack of space.
    pub fn has_overflowed(&self) -> bool {
        let records = self.records.lock();
        records.logins.has_overflowed() || records.handshakes.has_overflowed()
    }

    /// The refusals since the node started, by the name of their cause.
    pub fn totals(&self) -> [(&'static str, u64); RefusalCause::ALL.len()] {
        let counts = self.records.lock().counts;
        RefusalCause::ALL.map(|cause| (cause.name(), counts[cause as usize].total))
    }

    /// The number of refusals for `cause` in about the last minute.
    pub(crate) fn recent_count(&self, cause: RefusalCause, now: MonotonicTime) -> u64 {
        let mut counts = self.records.lock().counts[cause as usize];
        counts.advance_to(now);
        counts.in_window + counts.in_previous_window
    }

    /// The refusals without a client ID belong to the default tenant.
    pub(crate) fn newest(
        &self,
        tenant: TenantId,
        client: Option<&str>,
        limit: usize,
    ) -> Vec<RefusedConnection> {
        let client = client.map(shorten);
        let is_selected = |refused: &&RefusedConnection| {
            let presented = refused.client.as_deref();
            tenant.owns(presented.unwrap_or_default()) && (client.is_none() || presented == client)
        };
        let records = self.records.lock();
        let selected = records.newest.newest_first().filter(is_selected);
        selected.take(limit).cloned().collect()
    }
}

fn latest(mut incidents: Vec<(RefusalCause, &Incident)>) -> Vec<(RefusalCause, Incident)> {
    incidents.sort_unstable_by_key(|(_, incident)| Reverse(incident.last));
    let latest = incidents.into_iter().take(MAX_REPORTED_INCIDENTS);
    latest
        .map(|(cause, incident)| (cause, incident.clone()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::incidents::MAX_TEXT_BYTES;
    use crate::telemetry::recent::CAPACITY;

    #[test]
    fn flood_of_refusals_is_bounded_and_stops_being_recent() {
        let refusals = Refusals::default();
        let client = "é".repeat(MAX_TEXT_BYTES);
        let cause = RefusalCause::Banned;
        let refusal = Refusal {
            cause,
            client: Some(&client),
            detail: &"detail",
        };
        let at = MonotonicTime::from_millis;
        let bystander = Refusal {
            cause: RefusalCause::BadCredentials,
            client: Some("bystander"),
            ..refusal
        };
        refusals.record([10, 0, 0, 1].into(), bystander, at(0));
        for _ in 0..=CAPACITY {
            refusals.record([10, 0, 0, 1].into(), refusal, at(WINDOW_MS - 1));
        }

        let newest = refusals.newest(TenantId::DEFAULT, Some(&client), usize::MAX);
        assert_eq!(newest.len(), CAPACITY - 1);
        assert_eq!(
            refusals
                .newest(TenantId::DEFAULT, Some("bystander"), usize::MAX)
                .len(),
            1
        );
        assert_eq!(newest[0].client.as_ref().unwrap().len(), MAX_TEXT_BYTES);
        let count = CAPACITY as u64 + 1;
        assert_eq!(refusals.recent_count(cause, at(2 * WINDOW_MS - 1)), count);
        assert_eq!(refusals.recent_count(cause, at(2 * WINDOW_MS)), 0);
        assert!(refusals.totals().contains(&("banned", count)));
        for (client, count) in [("bystander", 1), (client.as_str(), count)] {
            let logins = refusals.refused_logins(&ClientId::new(client).unwrap());
            assert_eq!((logins.len(), logins[0].1.count), (1, count));
        }
    }

    #[test]
    fn refusal_is_listed_only_in_the_tenant_of_its_client_id() {
        let refusals = Refusals::default();
        let qualified = TenantId::new(1).qualify("meter");
        for client in [None, Some("meter"), Some(&*qualified)] {
            let refusal = Refusal {
                cause: RefusalCause::Banned,
                client,
                detail: &"detail",
            };
            refusals.record([10, 0, 0, 1].into(), refusal, MonotonicTime::from_millis(0));
        }
        let count = |tenant| refusals.newest(TenantId::new(tenant), None, 9).len();
        assert_eq!([0, 1, 2].map(count), [2, 1, 0]);
    }

    #[test]
    fn tls_health_check_is_not_a_failed_handshake() {
        let refusals = Refusals::default();
        let balancer = IpAddr::from([10, 0, 0, 1]);
        refusals.record_unused_tls(balancer);
        assert!(refusals.failed_handshakes(&[]).is_empty());
        let refusal = Refusal::before_connect(RefusalCause::TlsHandshake, &"detail");
        refusals.record(balancer, refusal, MonotonicTime::from_millis(0));
        refusals.record_unused_tls(balancer);
        let failed = refusals.failed_handshakes(&[balancer]);
        assert_eq!((failed.len(), failed[0].1.count), (1, 1));
    }
}

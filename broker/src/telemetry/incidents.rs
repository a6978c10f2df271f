//! What has gone wrong for each client, as evidence for its diagnosis.
//!
//! Only failures are recorded, so a healthy client costs nothing. Repeats are counted in one
//! [`Incident`], which outlives the client's session. See `docs/design/monitoring.md`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::access::UserName;
use quorate_model::fair_map::FairMap;
use quorate_model::ids::{NodeId, TenantId};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::event::DisconnectCause;
use tokio::time::Instant;

const MAX_EXAMPLES: usize = 3;
/// Clients choose their IDs and topics, and parts of the details.
pub(super) const MAX_TEXT_BYTES: usize = 256;
/// A repeat within this time is only counted, unless there is room for its example.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// An incident that recurs after this long is counted from zero.
const MAX_GAP: Duration = Duration::from_hours(1);
/// One message can be dropped for any number of subscribers, and an eviction costs more than a
/// delivery. The tenants that evict in a `REFRESH_INTERVAL` divide this many among them.
const MAX_DROP_EVICTIONS: usize = 1_000;

/// What can go wrong for a client that has been accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IncidentKind {
    Request(RequestFailure),
    Delivery(DeliveryFailure),
    Disconnect(DisconnectCause),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestFailure {
    PublishDenied,
    PublishInvalid,
    PayloadInvalid,
    PublishRefused,
    /// The message was delivered, but not retained or not captured by an object.
    PublishNotStored,
    /// The message was not refused for its U+FEFF, which disconnects some subscribers.
    ByteOrderMarkAllowed,
    ByteOrderMarkRefused,
    SubscriptionDenied,
    SubscriptionRefused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeliveryFailure {
    QueueFull,
    Expired,
    TooLarge,
    Denied,
    MemoryLimit,
    SessionEnded,
    StreamGap,
}

impl From<RequestFailure> for IncidentKind {
    fn from(failure: RequestFailure) -> Self {
        Self::Request(failure)
    }
}

impl From<DeliveryFailure> for IncidentKind {
    fn from(failure: DeliveryFailure) -> Self {
        Self::Delivery(failure)
    }
}

/// One or more failures that happened together. `topic` and `detail` are empty if unknown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Occurrence<'a> {
    count: u64,
    topic: &'a str,
    detail: &'a str,
}

impl<'a> Occurrence<'a> {
    pub(crate) fn once(topic: &'a str, detail: &'a str) -> Self {
        Self {
            count: 1,
            topic: shorten(topic),
            detail: shorten(detail),
        }
    }

    pub(crate) const fn times(count: u64) -> Self {
        Self {
            count,
            topic: "",
            detail: "",
        }
    }

    /// Describes a failure that another place counts.
    pub(crate) fn explanation(detail: &'a str) -> Self {
        Self {
            count: 0,
            ..Self::once("", detail)
        }
    }
}

/// The failures of one kind and one client.
#[derive(Clone, Debug)]
pub struct Incident {
    pub count: u64,
    pub first: Instant,
    pub last: Instant,
    /// As of `last`.
    pub address: IpAddr,
    /// Distinct pairs of topic and detail, oldest first. One of the two may be empty.
    pub examples: Vec<(String, String)>,
    refreshed_at: Instant,
}

impl Incident {
    /// Also true if the occurrence has neither a topic nor a detail.
    fn has_example(&self, Occurrence { topic, detail, .. }: Occurrence<'_>) -> bool {
        let is_blank = topic.is_empty() && detail.is_empty();
        let mut examples = self.examples.iter();
        is_blank || examples.any(|example| example.0 == topic && example.1 == detail)
    }
}

/// The incidents of each subject `K` and kind `C`.
///
/// A device can make up client IDs, but hardly networks or authenticated users, so those are
/// charged for the space. The kind tells further devices apart that share an address.
#[derive(Debug)]
pub(super) struct Incidents<K, C> {
    /// No key has the kind `None`, which serves as the lower bound of a subject's keys.
    map: FairMap<(K, Option<C>), Source<C>, Incident>,
    /// The start of the latest `REFRESH_INTERVAL` with evictions.
    evicting_since: Option<Instant>,
    /// How many of them each tenant has caused. Empty once that interval is known to be over.
    evictions: BTreeMap<TenantId, usize>,
    max_evictions: usize,
}

type Source<C> = (C, IpAddr, Option<UserName>);

impl<K, C> Default for Incidents<K, C> {
    fn default() -> Self {
        Self {
            map: FairMap::default(),
            evicting_since: None,
            evictions: BTreeMap::new(),
            max_evictions: usize::MAX,
        }
    }
}

impl<K: Ord + Clone, C: Ord + Copy> Incidents<K, C> {
    /// For a subject whose tenant is unknown or unproven.
    pub(super) fn record(
        &mut self,
        key: (K, C),
        source: (IpAddr, Option<&UserName>),
        occurrence: Occurrence<'_>,
        now: Instant,
    ) {
        self.record_in(TenantId::DEFAULT, key, source, occurrence, now);
    }

    fn record_in(
        &mut self,
        tenant: TenantId,
        key: (K, C),
        source: (IpAddr, Option<&UserName>),
        occurrence: Occurrence<'_>,
        now: Instant,
    ) {
        let (subject, kind) = key;
        let (address, user) = source;
        let key = (subject, Some(kind));
        if self
            .evicting_since
            .is_some_and(|since| now - since >= REFRESH_INTERVAL)
        {
            self.evictions.clear();
        }
        if let Some(incident) = self.map.get_mut(&key) {
            let is_fresh = now - incident.refreshed_at < REFRESH_INTERVAL;
            let is_full = incident.examples.len() == MAX_EXAMPLES;
            if is_fresh && (is_full || incident.has_example(occurrence)) {
                incident.count += occurrence.count;
                incident.last = now;
                incident.address = address;
                return;
            }
        } else if self.has_used_up_evictions(tenant) {
            return;
        }

        let mut incident = Incident {
            count: occurrence.count,
            first: now,
            last: now,
            address,
            examples: Vec::new(),
            refreshed_at: now,
        };
        if let Some(previous) = self.map.remove(&key)
            && now - previous.last < MAX_GAP
        {
            incident.count += previous.count;
            incident.first = previous.first;
            incident.examples = previous.examples;
        }
        if !incident.has_example(occurrence) {
            if incident.examples.len() == MAX_EXAMPLES {
                incident.examples.remove(0);
            }
            let example = (occurrence.topic.to_owned(), occurrence.detail.to_owned());
            incident.examples.push(example);
        }
        let source = (kind, network(address), user.cloned());
        let evicted = self.map.insert_in(tenant, key, source, incident);
        if evicted.is_some_and(|evicted| now - evicted.last < MAX_GAP) {
            if self.evictions.is_empty() {
                self.evicting_since = Some(now);
            }
            *self.evictions.entry(tenant).or_default() += 1;
        }
    }

    fn has_used_up_evictions(&self, tenant: TenantId) -> bool {
        let count = self.evictions.get(&tenant);
        count.is_some_and(|count| *count >= self.max_evictions / self.evictions.len())
    }

    /// The incidents of the subjects in the range.
    pub(super) fn select(&self, subjects: &RangeInclusive<K>) -> Vec<(C, &Incident)> {
        let entries = self.map.range((subjects.start().clone(), None)..);
        entries
            .take_while(|((subject, _), _)| subjects.contains(subject))
            .filter(|(_, incident)| incident.count > 0)
            .filter_map(|((_, kind), incident)| Some(((*kind)?, incident)))
            .collect()
    }

    /// Whether recent incidents have been evicted, so that their absence proves nothing.
    pub(super) fn has_overflowed(&self) -> bool {
        self.evicting_since
            .is_some_and(|since| since.elapsed() < MAX_GAP)
    }
}

/// The incidents of one reactor's clients. Each class has its own space, so that a fleet that times
/// out at once, for example, erases no denials.
#[derive(Debug)]
pub(crate) struct SessionIncidents {
    requests: Incidents<ClientId, IncidentKind>,
    deliveries: Incidents<ClientId, IncidentKind>,
    disconnects: Incidents<ClientId, IncidentKind>,
}

impl Default for SessionIncidents {
    fn default() -> Self {
        Self {
            requests: Incidents::default(),
            deliveries: Incidents {
                max_evictions: MAX_DROP_EVICTIONS,
                ..Incidents::default()
            },
            disconnects: Incidents::default(),
        }
    }
}

impl SessionIncidents {
    #[cold]
    pub(crate) fn record(
        &mut self,
        client: &ClientId,
        source: (IpAddr, Option<&UserName>),
        kind: IncidentKind,
        occurrence: Occurrence<'_>,
    ) {
        let incidents = match kind {
            IncidentKind::Request(_) => &mut self.requests,
            IncidentKind::Delivery(_) => &mut self.deliveries,
            IncidentKind::Disconnect(_) => &mut self.disconnects,
        };
        let key = (client.clone(), kind);
        incidents.record_in(client.tenant(), key, source, occurrence, Instant::now());
    }

    pub(crate) fn of(&self, client: &ClientId) -> Vec<(IncidentKind, Incident)> {
        let subjects = client.clone()..=client.clone();
        let classes = self.classes().into_iter();
        classes
            .flat_map(|incidents| incidents.select(&subjects))
            .map(|(kind, incident)| (kind, incident.clone()))
            .collect()
    }

    pub(crate) fn has_overflowed(&self) -> bool {
        self.classes().into_iter().any(Incidents::has_overflowed)
    }

    const fn classes(&self) -> [&Incidents<ClientId, IncidentKind>; 3] {
        [&self.requests, &self.deliveries, &self.disconnects]
    }
}

/// The QoS 0 messages that this node has dropped instead of forwarding them. It does not know their
/// subscribers, so they are recorded by tenant and destination.
#[derive(Debug, Default)]
pub struct ForwardIncidents(Mutex<Incidents<TenantId, NodeId>>);

impl ForwardIncidents {
    /// Skips the drop if the lock is taken: on a congested link, all reactors get here for every
    /// message, and must not wait for each other. The metric has the exact count.
    #[cold]
    pub(crate) fn record(&self, destination: NodeId, topic: &str) {
        let Some(mut incidents) = self.0.try_lock() else {
            return;
        };
        let tenant = TenantId::of(topic);
        let key = (tenant, destination);
        let source = (IpAddr::V6(Ipv6Addr::UNSPECIFIED), None);
        let occurrence = Occurrence::once(topic, "");
        incidents.record_in(tenant, key, source, occurrence, Instant::now());
    }

    /// By destination. The incidents have no meaningful address.
    pub fn of(&self, tenant: TenantId) -> Vec<(NodeId, Incident)> {
        let incidents = self.0.lock();
        let selected = incidents.select(&(tenant..=tenant)).into_iter();
        selected
            .map(|(node, incident)| (node, incident.clone()))
            .collect()
    }
}

/// One IPv6 host can use a whole /64.
fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
    }
}

pub(crate) fn shorten(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(network: u16, host: u16) -> (IpAddr, Option<&'static UserName>) {
        (IpAddr::from([0xfd00, 0, 0, network, 0, 0, 0, host]), None)
    }

    #[test]
    fn repeats_are_counted_in_one_incident_until_a_long_gap() {
        let mut incidents = Incidents::<u16, u8>::default();
        let mut record = |topic: &str, now| {
            incidents.record((1, 0), host(1, 1), Occurrence::once(topic, ""), now);
            let incident = incidents.select(&(1..=1))[0].1;
            let topics = incident.examples.iter().map(|(topic, _)| topic.as_str());
            format!("{} {}", incident.count, topics.collect::<String>())
        };
        let start = Instant::now();
        let burst = ["a", "a", "b", "c", "d"].map(|topic| record(topic, start));
        assert_eq!(burst, ["1 a", "2 a", "3 ab", "4 abc", "5 abc"]);
        assert_eq!(record("e", start + REFRESH_INTERVAL), "6 bce");
        assert_eq!(record("f", start + REFRESH_INTERVAL + MAX_GAP), "1 f");
    }

    #[test]
    fn dropped_forwards_are_shown_only_to_their_tenant() {
        let incidents = ForwardIncidents::default();
        let tenant = TenantId::new(1);
        for node in [7, 7, 8] {
            incidents.record(NodeId::new(node), &tenant.qualify_topic("a"));
        }
        let recorded = incidents.of(tenant).into_iter();
        let counts = Vec::from_iter(recorded.map(|(node, incident)| (node.get(), incident.count)));
        assert_eq!(counts, [(7, 2), (8, 1)]);
        assert!(incidents.of(TenantId::DEFAULT).is_empty());
    }

    #[test]
    fn incidents_of_many_users_cost_another_tenant_none() {
        let mut incidents = SessionIncidents::default();
        let kinds = [
            IncidentKind::Request(RequestFailure::PublishDenied),
            IncidentKind::Delivery(DeliveryFailure::QueueFull),
        ];
        let mut record = |tenant: TenantId, name: &str| {
            let client = ClientId::in_tenant(tenant, name).unwrap();
            let user = UserName::in_tenant(tenant, name).unwrap();
            let source = (IpAddr::from([10, 0, 0, 1]), Some(&user));
            for kind in kinds {
                incidents.record(&client, source, kind, Occurrence::times(1));
            }
            client
        };
        let [quiet, busy] = [1, 2].map(TenantId::new);
        let earlier = record(quiet, "earlier");
        for number in 0..5_200 {
            record(busy, &number.to_string());
        }
        let later = record(quiet, "later");
        assert_eq!(incidents.of(&earlier).len(), kinds.len());
        assert_eq!(incidents.of(&later).len(), kinds.len());
    }

    #[test]
    fn flood_with_changing_ids_and_addresses_erases_no_other_incident() {
        let mut incidents = Incidents::<u16, u8>::default();
        let once = Occurrence::times(1);
        let now = Instant::now();
        incidents.record((0, 0), host(1, 1), once, now);
        // This one shares the flood's network, but not its kind.
        incidents.record((1, 1), host(2, 1), once, now);
        assert!(!incidents.has_overflowed());
        for id in 2..5_000 {
            incidents.record((id, 0), host(2, id), once, now);
        }
        assert_eq!(incidents.select(&(0..=1)).len(), 2);
        assert!(incidents.select(&(2..=2)).is_empty());
        assert!(incidents.has_overflowed());
    }
}

//! What the admin API can ask of a running broker: reports on its sessions and traffic, traces,
//! publishing, and moving clients to other nodes.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use quorate_conf::ListenerId;
use quorate_listener::{Expiry, ReloadableTls};
use quorate_model::access::{Coverage, UserName, WillAuthor};
use quorate_model::ids::{Epoch, NodeId, ObjectId, TenantId, Timestamp};
use quorate_model::object::ObjectFilter;
use quorate_model::retained::QoS;
use quorate_model::session::Subscription;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::event::DisconnectCause;
use quorate_model::session::report::SubscriptionSelector;
use quorate_model::stable_hash::ClientHash;
use quorate_model::tenant;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_model::topic::reserved::reserved_prefix;
use quorate_mqtt::codec::write_properties;
use quorate_mqtt::message::{Attribution, Message, MessageMeta};
use quorate_mqtt::packet::{Publication, PublishProperties};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{NegotiatedLimits, PendingMessage};
use quorate_mqtt::time::MonotonicTime;
use tokio::sync::oneshot;

use super::examination::{Examination, examine};
use crate::internode::peers::LinkFault;
use crate::messaging::objects;
use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::mailbox::{Inspection, PublishRequest, ReactorEvent, SourceBatch};
use crate::state::session::{SessionEntry, Sessions};
use crate::state::tenant_traffic::TenantRates;
use crate::telemetry::disconnects::Disconnect;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::refusals::{RefusalCause, RefusedConnection};
use crate::telemetry::scanners::Scanner;
use crate::telemetry::trace::Tracer;
use crate::telemetry::traffic::{Rate, TreeKey, TreeReport, Watched};
use crate::util::ids::{ReactorNumber, SessionAddr, SessionKey};
use crate::util::random_bytes;

const MAX_REPORTED_SUBSCRIPTIONS: usize = 1_000;
/// Filters can be 64 KiB long, so their total length in a report is limited too.
const MAX_REPORTED_FILTER_BYTES: usize = 256 * 1024;
const MAX_REPORTED_MESSAGES: usize = 20;
/// Limits how long a search for subscribers occupies a reactor.
const MAX_SCANNED_FILTERS: usize = 200_000;
/// The sessions that a reactor visits at a time for a ranking, or for the members of groups.
const MAX_SCANNED_SESSIONS: u32 = 32_768;

/// Resolves to whether the message had subscribers.
type PublishResult = oneshot::Receiver<Result<bool, ReasonCode>>;

/// A handle to a broker for the admin API. Its futures never complete if a reactor is hung or has
/// stopped, so callers must apply a timeout.
#[derive(Clone)]
pub struct BrokerAdmin(pub(super) Arc<Shared>);

#[derive(Debug)]
pub struct ClientReport {
    pub client: ClientId,
    /// `None` if the client is offline.
    pub address: Option<SocketAddr>,
    pub user: Option<UserName>,
    pub listener: String,
    pub negotiated: NegotiatedLimits,
    pub expiry_s: u32,
    pub epoch: Epoch,
    /// When the client connected or, if it is offline, disconnected.
    pub since: Timestamp,
    pub disconnect_cause: Option<DisconnectCause>,
    pub subscription_count: usize,
    pub load: ClientLoad,
    /// The first subscriptions and messages. Empty unless details were requested.
    pub subscriptions: Vec<SubscriptionReport>,
    pub messages: Vec<PendingMessage>,
}

#[derive(Debug)]
pub struct ListenerReport {
    pub id: ListenerId,
    /// The bound address, which has the port that the system chose for port 0.
    pub address: SocketAddr,
    pub connections: usize,
    pub allows_anonymous: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct ClientLoad {
    pub published: Rate,
    pub delivered: Rate,
    pub queued: usize,
    pub inflight: usize,
}

/// The messages of a shared subscription's members on one node.
#[derive(Clone, Copy, Debug, Default)]
pub struct GroupLoad {
    pub delivered: u64,
    /// Includes the messages for the members' other subscriptions.
    pub queued: u64,
}

#[derive(Debug)]
pub struct SubscriptionReport {
    pub client: ClientId,
    pub is_connected: bool,
    pub subscription: Subscription,
    pub is_persistent: bool,
    /// Whether the ACL rules let the client receive the queried topic, or any topic of the filter.
    pub is_allowed: bool,
}

/// Whether the consumers of a queue can take its new topics.
#[derive(Debug)]
pub enum ConsumerCheck {
    AllFit,
    /// This subscription is served now, but its filter or its client's rights are too narrow.
    Unfit(ClientId, TopicFilter),
    /// There are too many subscriptions to check them all.
    TooMany,
}

impl BrokerAdmin {
    /// Whether the broker refuses clients because it has no valid lease.
    pub fn is_fenced(&self) -> bool {
        !self.0.lease.is_valid_at(self.0.clock.now())
    }

    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// Some of the principals whose scans of streams have been paced for several seconds.
    pub fn scanners(&self) -> Vec<Scanner> {
        self.0.scanners.list(self.0.clock.now())
    }

    /// Zero for the default tenant, which is not measured.
    pub fn tenant_rates(&self, tenant: TenantId) -> TenantRates {
        self.0.tenant_traffic.rates(tenant, self.0.clock.now())
    }

    /// Counts a message for [`Self::publish`] towards the rates of its tenant, or returns the least
    /// time that it must wait.
    pub fn charge_tenant(
        &self,
        topic: &TopicName,
        properties: &PublishProperties<'_>,
        payload: &[u8],
    ) -> Result<(), Duration> {
        let shared = &self.0;
        let now = shared.clock.now();
        let traffic = &shared.tenant_traffic;
        // The meters of all reactors lead to the same limit.
        let Some(meters) = traffic.meters(topic.tenant(), ReactorNumber::new(0), || now) else {
            return Ok(());
        };
        let limit = &meters.limit;
        limit.follow(shared.policy.version(), || shared.policy.get_with_version());
        let mut encoded = Vec::new();
        write_properties(properties, &mut encoded);
        let bytes = topic.plain().len() + encoded.len() + payload.len();
        limit.charge_request(bytes, payload, now)
    }

    /// How long ago a session last lost messages for lack of space, and its tenant.
    pub fn last_overflow(&self) -> Option<(Duration, TenantId)> {
        let (at, tenant) = (*self.0.metrics.last_overflow.lock())?;
        let age_ms = self.0.clock.now().millis().saturating_sub(at.millis());
        Some((Duration::from_millis(age_ms), tenant))
    }

    pub fn tracer(&self) -> &Tracer {
        &self.0.tracer
    }

    pub fn subscription_count(&self) -> usize {
        self.0.router.read().subscription_count()
    }

    pub fn member_count(&self, group: &TopicFilter) -> usize {
        self.0.router.read().member_count(group)
    }

    /// The open listeners, in the order in which they were first opened.
    pub fn listeners(&self) -> Vec<ListenerReport> {
        let listeners = &self.0.listeners;
        let policy = self.0.policy.get();
        let reports = listeners.iter().filter_map(|(index, listener)| {
            Some(ListenerReport {
                id: listener.config().id.clone(),
                address: listeners.address(index)?,
                connections: listener.connection_count(),
                allows_anonymous: self.0.authenticator.allows_anonymous(index, &policy),
            })
        });
        reports.collect()
    }

    /// Starts or renews the measurement of a tenant's busiest topics. Returns `None` if there are
    /// too many.
    pub fn poll_topic_rates(&self, tenant: TenantId) -> Option<Watched<Vec<(String, Rate)>>> {
        let now = self.0.clock.now();
        self.0.topic_watches.poll_ranking(tenant, now)
    }

    /// Starts or renews a topic tree. Returns `None` if there are too many.
    pub fn poll_topic_tree(
        &self,
        key: TreeKey,
        expanded: &[String],
    ) -> Option<Watched<TreeReport>> {
        let now = self.0.clock.now();
        self.0.topic_watches.poll_tree(key, expanded, now)
    }

    pub fn degraded_links(&self) -> Vec<(NodeId, LinkFault)> {
        self.0.peers.degraded_links()
    }

    /// What expires first in each of the listeners' TLS files, by the key that names the file.
    pub fn certificate_expiries(&self) -> Vec<(String, Expiry)> {
        let mut all = Vec::new();
        for (_, listener) in self.0.listeners.open() {
            let section = listener.config().id.section();
            let expiries = listener.tls().map(ReloadableTls::expiries);
            for (key, expiry) in expiries.unwrap_or_default() {
                all.push((format!("{section}.{key}"), expiry));
            }
        }
        all
    }

    /// Disconnects the client, and keeps its session. Returns whether it was connected here.
    pub async fn kick(&self, client: ClientId) -> bool {
        let (reply, result) = oneshot::channel();
        let mailbox = self.0.mailboxes.for_client(&client);
        mailbox.push(ReactorEvent::Kick { client, reply });
        result.await.unwrap_or(false)
    }

    /// Stores a `connected` event in `sink` for each of `clients` that is connected here.
    pub async fn repeat_connected(
        &self,
        sink: ObjectId,
        clients: Vec<ClientId>,
    ) -> Result<(), ReasonCode> {
        if self.0.mailboxes.is_any_congested() || self.0.metrics.health.is_refusing() {
            return Err(ReasonCode::ServerBusy);
        }
        let mut results = Vec::with_capacity(clients.len());
        for client in clients {
            let (reply, result) = oneshot::channel();
            let mailbox = self.0.mailboxes.for_client(&client);
            mailbox.push(ReactorEvent::RepeatConnected {
                client,
                sink,
                reply,
            });
            results.push(result);
        }
        for result in results {
            result.await.unwrap_or(Err(ReasonCode::ServerUnavailable))?;
        }
        Ok(())
    }

    /// Disconnects up to `count` clients with the reason Use Another Server. Returns their number.
    pub async fn redirect(&self, count: usize) -> usize {
        let mailboxes = &self.0.mailboxes;
        let mut moved = 0;
        // A random start spreads small counts over the reactors too.
        let reactors = mailboxes.len();
        let first = usize::from(u16::from_le_bytes(random_bytes()));
        // The first pass takes even shares, and the second what is still missing.
        let shares = (1..=reactors).rev().chain(std::iter::repeat_n(1, reactors));
        for (index, shares) in shares.enumerate() {
            if moved == count {
                break;
            }
            let count = (count - moved).div_ceil(shares);
            let (reply, result) = oneshot::channel();
            mailboxes[(first + index) % reactors].push(ReactorEvent::RedirectSome { count, reply });
            moved += result.await.unwrap_or(0);
        }
        moved
    }

    /// Returns up to `limit` recent refusals, newest first, each with its time of day.
    pub fn refusals(
        &self,
        tenant: TenantId,
        client: Option<&ClientId>,
        limit: usize,
    ) -> Vec<(Timestamp, RefusedConnection)> {
        let client = client.map(ClientId::as_str);
        let refusals = self.0.metrics.refusals.newest(tenant, client, limit);
        let now = self.0.clock.now();
        let wall_now = self.0.clock.wall_now();
        let with_time = |refused: RefusedConnection| {
            let age_ms = refused.at.millis_until(now);
            (wall_now.minus_millis(age_ms), refused)
        };
        refusals.into_iter().map(with_time).collect()
    }

    /// The number of connections that were refused for `cause` in about the last minute.
    pub fn recent_refusals(&self, cause: RefusalCause) -> u64 {
        let now = self.0.clock.now();
        self.0.metrics.refusals.recent_count(cause, now)
    }

    /// Returns up to `limit` recent disconnects, newest first.
    pub fn disconnects(
        &self,
        tenant: TenantId,
        client: Option<&ClientId>,
        limit: usize,
    ) -> Vec<Disconnect> {
        self.0.disconnects.newest(tenant, client, limit)
    }

    /// Reports what has gone wrong for the client on this node, and what holds it up now.
    pub async fn examine(&self, client: ClientId) -> Examination {
        let owner = self.0.mailboxes.owning_reactor(client.as_str());
        let is_fenced = self.is_fenced();
        let results = self.inspect(move |tables| {
            let is_owner = tables.reactor == owner;
            is_owner.then(|| examine(&client, tables.sessions, tables.connections, is_fenced))
        });
        results
            .await
            .into_iter()
            .flatten()
            .next()
            .unwrap_or_default()
    }

    /// Reports on those of `clients` that have a session on this node.
    pub async fn describe(
        &self,
        clients: Vec<ClientId>,
        include_details: bool,
    ) -> Vec<ClientReport> {
        let reports = self.inspect(move |tables| {
            let reports = clients
                .iter()
                .filter_map(|client| tables.describe(client, include_details));
            reports.collect::<Vec<_>>()
        });
        reports.await.into_iter().flatten().collect()
    }

    /// Returns up to `limit` matching subscriptions per reactor, and their total number.
    pub async fn subscribers(
        &self,
        selector: SubscriptionSelector,
        limit: usize,
    ) -> (Vec<SubscriptionReport>, usize) {
        let found = self
            .inspect(move |tables| tables.subscribers(&selector, limit))
            .await;
        let total = found.iter().map(|(_, total)| total).sum();
        (
            found.into_iter().flat_map(|(reports, _)| reports).collect(),
            total,
        )
    }

    /// Finds a consumer of a queue that would be cut off from it if it captured `topics`.
    pub async fn check_consumers(
        &self,
        queue: SubscriptionSelector,
        topics: Vec<TopicFilter>,
    ) -> ConsumerCheck {
        let checks = self
            .inspect(move |tables| tables.check_consumers(&queue, &topics))
            .await;
        let mut checks = checks.into_iter();
        let failed = checks.find(|check| !matches!(check, ConsumerCheck::AllFit));
        failed.unwrap_or(ConsumerCheck::AllFit)
    }

    /// Reports on the `limit` connected clients of `tenant` with the highest `measure` above 0, in
    /// any order.
    pub async fn rank_clients(
        &self,
        tenant: TenantId,
        measure: fn(&ClientLoad) -> f64,
        limit: usize,
    ) -> Vec<ClientReport> {
        let slot_counts = self.inspect(|tables| tables.sessions.slot_count()).await;
        let slot_count = slot_counts.into_iter().max().unwrap_or(0);
        let mut highest = Vec::new();
        for start in (0..slot_count).step_by(MAX_SCANNED_SESSIONS as usize) {
            let end = slot_count.min(start + MAX_SCANNED_SESSIONS);
            let found = self
                .inspect(move |tables| tables.rank(tenant, start..end, measure, limit))
                .await;
            highest.extend(found.into_iter().flatten());
            keep_highest(&mut highest, limit);
        }
        let clients = highest.into_iter().map(|(_, client)| client).collect();
        let mut reports = self.describe(clients, false).await;
        reports.retain(|report| measure(&report.load) > 0.0);
        reports
    }

    /// Returns the load of each of `groups`.
    pub async fn group_loads(&self, groups: Vec<TopicFilter>) -> Vec<GroupLoad> {
        let mut loads = vec![GroupLoad::default(); groups.len()];
        for (load, group) in loads.iter_mut().zip(&groups) {
            if let Some(identity) = self.0.router.read().group_identity(group) {
                load.delivered = identity.delivered.load(Ordering::Relaxed);
            }
        }
        for counts in self.inspect(move |tables| tables.queued_for(&groups)).await {
            for (load, queued) in loads.iter_mut().zip(counts) {
                load.queued += queued;
            }
        }
        loads
    }

    /// Runs `query` on every reactor.
    async fn inspect<T: Send + 'static>(
        &self,
        query: impl Fn(&Tables<'_>) -> T + Send + Sync + 'static,
    ) -> Vec<T> {
        let query = Arc::new(query);
        let results = self.0.mailboxes.iter().enumerate().map(|(index, mailbox)| {
            // Weak, because the mailbox of a stopped reactor keeps the closure.
            let shared = Arc::downgrade(&self.0);
            let query = Arc::clone(&query);
            let (reply, result) = oneshot::channel();
            let inspect = move |sessions: &Sessions, connections: &Connections| {
                if let Some(shared) = &shared.upgrade().filter(|_| !reply.is_closed()) {
                    let reactor = ReactorNumber::new(index);
                    let _ = reply.send(query(&Tables {
                        shared,
                        reactor,
                        sessions,
                        connections,
                        now: shared.clock.now(),
                        wall_now: shared.clock.wall_now(),
                    }));
                }
            };
            mailbox.push(ReactorEvent::Inspect(Inspection(Box::new(inspect))));
            result
        });
        join_all(results).await.into_iter().flatten().collect()
    }

    /// Publishes a message, subject to the limits for clients but not to ACL rules. Completes when
    /// a PUBACK would be sent, with whether the message had subscribers. A `$delayed/` is part of
    /// the topic's plain form.
    pub async fn publish(
        &self,
        topic: &TopicName,
        (qos, retain): (QoS, bool),
        properties: &PublishProperties<'_>,
        payload: &[u8],
    ) -> Result<bool, ReasonCode> {
        let result = self.submit(topic, (qos, retain), properties, payload, None, None)?;
        result.await.unwrap_or(Err(ReasonCode::ServerUnavailable))
    }

    /// Publishes the messages in order, as a client whose ID and user name are `principal`. Completes
    /// when their PUBACKs would be sent, or fails with the index of the first that is refused.
    /// The principal and the topics are stored names of one tenant. A message that has an entry
    /// in `attributions` is authorised in the same way, but stored as that says.
    pub async fn publish_as(
        &self,
        principal: &str,
        messages: &[Publication<'_>],
        attributions: &[Attribution],
    ) -> Result<(), (usize, ReasonCode)> {
        let invalid_principal = (0, ReasonCode::NotAuthorized);
        let client = ClientId::stored(principal).map_err(|_| invalid_principal)?;
        let user = UserName::stored(principal).map_err(|_| invalid_principal)?;
        let source = Arc::new(SourceBatch {
            client,
            author: WillAuthor {
                user: Some(user),
                address: Ipv4Addr::UNSPECIFIED.into(),
                is_stored_user: false,
                is_granted: false,
            },
            is_refused: AtomicBool::new(false),
        });
        let mut results = Vec::with_capacity(messages.len());
        let mut outcome = Ok(());
        for (index, message) in messages.iter().enumerate() {
            match self.submit_for_source(message, &source, attributions.get(index)) {
                Ok(result) => results.push(result),
                Err(reason) => {
                    outcome = Err((index, reason));
                    break;
                }
            }
        }
        for (index, result) in results.into_iter().enumerate() {
            let result = result.await.unwrap_or(Err(ReasonCode::ServerUnavailable));
            result.map_err(|reason| (index, reason))?;
        }
        outcome
    }

    fn submit_for_source(
        &self,
        message: &Publication<'_>,
        source: &Arc<SourceBatch>,
        attribution: Option<&Attribution>,
    ) -> Result<PublishResult, ReasonCode> {
        // The topic may derive from a payload, so its prefix is not trusted.
        let topic = TopicName::in_tenant(source.client.tenant(), tenant::plain(message.topic));
        let topic = topic.map_err(|_| ReasonCode::TopicNameInvalid)?;
        if topic.as_str() != message.topic || reserved_prefix(message.topic).is_some() {
            return Err(ReasonCode::TopicNameInvalid);
        }
        let flags = (message.qos, message.retain);
        self.submit(
            &topic,
            flags,
            &message.properties,
            message.payload,
            Some(Arc::clone(source)),
            attribution.cloned(),
        )
    }

    /// Checks the limits, and passes the message to a reactor.
    fn submit(
        &self,
        topic: &TopicName,
        (qos, retain): (QoS, bool),
        properties: &PublishProperties<'_>,
        payload: &[u8],
        source: Option<Arc<SourceBatch>>,
        attribution: Option<Attribution>,
    ) -> Result<PublishResult, ReasonCode> {
        let shared = &self.0;
        let plain = topic.plain();
        let mut encoded = Vec::new();
        let limits = &shared.limits.get();
        write_properties(properties, &mut encoded);
        if plain.split('/').next() == Some("$SYS") {
            return Err(ReasonCode::NotAuthorized);
        } else if limits.has_too_many_levels(plain) || limits.forbids_text(plain) {
            return Err(ReasonCode::TopicNameInvalid);
        } else if limits.forbids_properties(properties) {
            return Err(ReasonCode::MalformedPacket);
        } else if limits.forbids_byte_order_mark(plain, &encoded) {
            return Err(ReasonCode::ImplementationSpecificError);
        } else if plain.len() + encoded.len() + payload.len() > limits.max_packet_bytes as usize {
            return Err(ReasonCode::PacketTooLarge);
        } else if qos > limits.max_qos {
            return Err(ReasonCode::QoSNotSupported);
        } else if retain && !limits.retain_available {
            return Err(ReasonCode::RetainNotSupported);
        } else if shared.mailboxes.is_any_congested()
            || shared.metrics.health.is_refusing()
            || shared.metrics.is_shutting_down.load(Ordering::Relaxed)
        {
            return Err(ReasonCode::ServerUnavailable);
        }
        let expires = shared.clock.now().message_expiry(properties.expiry_s);
        let sender = source
            .as_ref()
            .map(|source| ClientHash::from_client(&source.client));
        let publisher = match &attribution {
            Some(attribution) => Some(ClientHash::from_client(&attribution.client)),
            None => sender,
        };
        let meta = MessageMeta {
            qos,
            retain,
            expires,
            publisher,
        };
        let message = Arc::new(Message::new(meta, topic.as_str(), &encoded, payload));
        let size = message.memory_size();
        let (reply, result) = oneshot::channel();
        // Each sender always uses the same reactor, so that its messages stay in order.
        let reactor = sender.map_or(0, |hash| hash.0 as usize % shared.mailboxes.len());
        let event = ReactorEvent::Publish(PublishRequest {
            message,
            reply,
            source,
            attribution: attribution.map(Box::new),
        });
        shared.mailboxes[reactor].push_with_size(event, size);
        Ok(result)
    }

    /// Sets the values of topics under `$SYS/broker/`, and sends the changed ones to this node's
    /// subscribers. Does nothing while a reactor is congested.
    pub fn set_statistics(&self, values: Vec<(String, String)>) {
        if self.0.mailboxes.is_any_congested() {
            return;
        }
        let changed = self.0.statistics.update(values);
        let size = changed.iter().map(|message| message.memory_size()).sum();
        self.0.mailboxes[0].push_with_size(ReactorEvent::Statistics(changed), size);
    }
}

fn keep_highest<T>(scored: &mut Vec<(f64, T)>, limit: usize) {
    if scored.len() > limit {
        scored.select_nth_unstable_by(limit, |(a, _), (b, _)| b.total_cmp(a));
        scored.truncate(limit);
    }
}

/// What a query can read on one reactor.
struct Tables<'a> {
    shared: &'a Shared,
    reactor: ReactorNumber,
    sessions: &'a Sessions,
    connections: &'a Connections,
    now: MonotonicTime,
    wall_now: Timestamp,
}

impl Tables<'_> {
    fn load(&self, entry: &SessionEntry) -> ClientLoad {
        // The wall clock may have been set back since the client connected.
        let age_ms = self.wall_now.get().abs_diff(entry.since.get());
        ClientLoad {
            published: entry.traffic.published.rate(age_ms, self.now),
            delivered: entry.traffic.delivered.rate(age_ms, self.now),
            queued: entry.session.queued_messages(),
            inflight: entry.session.inflight_messages(),
        }
    }

    fn rank(
        &self,
        tenant: TenantId,
        slots: Range<u32>,
        measure: fn(&ClientLoad) -> f64,
        limit: usize,
    ) -> Vec<(f64, ClientId)> {
        let mut scored = Vec::new();
        let entries = slots.filter_map(|slot| self.sessions.get(SessionKey(slot)));
        for entry in entries.filter(|entry| entry.connection.is_some()) {
            let score = measure(&self.load(entry));
            let client = entry.session.client_id();
            if score > 0.0 && client.tenant() == tenant {
                scored.push((score, client));
            }
        }
        keep_highest(&mut scored, limit);
        let scored = scored.into_iter();
        scored
            .map(|(score, client)| (score, client.clone()))
            .collect()
    }

    /// The messages in the queues of each group's members. Only the first members of a very large
    /// group count.
    fn queued_for(&self, groups: &[TopicFilter]) -> Vec<u64> {
        let router = self.shared.router.read();
        let max_members = MAX_SCANNED_SESSIONS as usize / groups.len().max(1);
        let queued = |group| {
            let members = router.member_addrs(group).take(max_members);
            let local = members.filter(|addr| addr.reactor == self.reactor);
            let entries = local.filter_map(|addr| self.sessions.get(addr.session));
            entries
                .map(|entry| entry.session.queued_messages() as u64)
                .sum()
        };
        groups.iter().map(queued).collect()
    }

    fn describe(&self, client: &ClientId, include_details: bool) -> Option<ClientReport> {
        let session = self.sessions.find(client)?;
        let addr = SessionAddr {
            reactor: self.reactor,
            session,
        };
        let entry = &self.sessions[session];
        let connection = entry.connection.and_then(|key| self.connections.get(key));
        let listener = &self.shared.listeners[usize::from(entry.access.identity().listener)];
        let limit = |limit| if include_details { limit } else { 0 };
        let mut bytes = 0;
        let filters = entry
            .filters
            .iter()
            .take(limit(MAX_REPORTED_SUBSCRIPTIONS))
            .take_while(|filter| {
                bytes += filter.as_str().len();
                bytes <= MAX_REPORTED_FILTER_BYTES
            });
        let report =
            |filter: &TopicFilter| self.subscription(addr, entry, filter, filter.pattern());
        Some(ClientReport {
            client: client.clone(),
            address: connection.map(|connection| connection.peer),
            user: entry.access.user().cloned(),
            listener: listener.config().id.to_string(),
            negotiated: *entry.session.negotiated(),
            expiry_s: entry.session.session_expiry_s(),
            epoch: entry.epoch,
            since: entry.since,
            disconnect_cause: entry.disconnect_cause,
            subscription_count: entry.filters.len(),
            load: self.load(entry),
            subscriptions: filters.filter_map(report).collect(),
            messages: entry.session.pending_messages(limit(MAX_REPORTED_MESSAGES)),
        })
    }

    fn subscribers(
        &self,
        selector: &SubscriptionSelector,
        limit: usize,
    ) -> (Vec<SubscriptionReport>, usize) {
        let mut addresses = BTreeSet::new();
        let mut total = 0;
        self.shared
            .router
            .read()
            .for_each_selected(selector, |addr| {
                if addr.reactor == self.reactor {
                    total += 1;
                    if addresses.len() < limit {
                        addresses.insert(addr);
                    }
                }
            });
        // The router does not keep the text of filters, so they are taken from the sessions.
        let filters = addresses.into_iter().flat_map(|addr| {
            let entry = &self.sessions[addr.session];
            entry
                .filters
                .iter()
                .map(move |filter| (addr, entry, filter))
        });
        let selected = filters
            .take(MAX_SCANNED_FILTERS)
            .filter(|(_, _, filter)| selector.selects(filter));
        let reports = selected.filter_map(|(addr, entry, filter)| {
            let topics = match selector {
                SubscriptionSelector::Matching(topic) => topic.as_str(),
                SubscriptionSelector::Exactly(_) => filter.pattern(),
            };
            self.subscription(addr, entry, filter, topics)
        });
        (reports.take(limit).collect(), total)
    }

    fn check_consumers(
        &self,
        queue: &SubscriptionSelector,
        topics: &[TopicFilter],
    ) -> ConsumerCheck {
        let mut addresses = BTreeSet::new();
        self.shared.router.read().for_each_selected(queue, |addr| {
            if addr.reactor == self.reactor && addresses.len() <= MAX_SCANNED_FILTERS {
                addresses.insert(addr);
            }
        });
        let mut filters = addresses.into_iter().flat_map(|addr| {
            let filters = self.sessions[addr.session].filters.for_objects();
            filters.map(move |filter| (addr, filter))
        });
        let scanned = filters.by_ref().take(MAX_SCANNED_FILTERS);
        for (addr, filter) in scanned.filter(|(_, filter)| queue.selects(filter)) {
            let Some(subscription) = self.shared.router.read().subscription(addr, filter) else {
                continue;
            };
            let entry = &self.sessions[addr.session];
            let client = entry.session.client_id();
            let qos = subscription.params.qos;
            let is_denied = |topics: &TopicFilter| {
                entry.access.coverage(client, topics.as_str(), None, qos) != Coverage::All
            };
            let parsed = ObjectFilter::parse(client.tenant(), filter.as_str());
            let is_too_narrow = parsed.is_ok_and(|parsed| !parsed.covers(topics));
            let is_unfit = is_too_narrow || topics.iter().any(is_denied);
            let is_cut_off = is_unfit && objects::resolve(entry, filter, qos, self.shared).is_ok();
            // The session's next publisher must not pay for these checks.
            entry.access.take_work();
            if is_cut_off {
                return ConsumerCheck::Unfit(client.clone(), filter.clone());
            }
        }
        match filters.next() {
            Some(_) => ConsumerCheck::TooMany,
            None => ConsumerCheck::AllFit,
        }
    }

    /// `topics` is the topic or pattern for which the ACL rules are checked.
    fn subscription(
        &self,
        addr: SessionAddr,
        entry: &SessionEntry,
        filter: &TopicFilter,
        topics: &str,
    ) -> Option<SubscriptionReport> {
        let client = entry.session.client_id();
        let suspended = entry.access.suspended(filter);
        let active = self.shared.router.read().subscription(addr, filter);
        let subscription = active.or_else(|| suspended.cloned())?;
        let group = filter.share_group();
        let qos = subscription.params.qos;
        let is_denied = if filter.is_for_object() {
            let resolved = objects::resolve(entry, filter, qos, self.shared);
            resolved.is_err_and(|denial| denial.reason() == ReasonCode::NotAuthorized)
        } else {
            entry.access.coverage(client, topics, group, qos) == Coverage::None
        };
        // The session's next publisher must not pay for this check.
        entry.access.take_work();
        Some(SubscriptionReport {
            client: client.clone(),
            is_connected: entry.connection.is_some(),
            subscription,
            is_persistent: entry.persistent.is_some(),
            is_allowed: suspended.is_none() && !is_denied,
        })
    }
}

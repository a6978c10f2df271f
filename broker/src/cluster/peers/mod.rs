//! `Peers`: the broker's connection to the rest of the cluster.
//!
//! It keeps one link to every other node that serves clients. If there is no direct connection, a
//! core relays the link.
//!
//! `Peers` also accepts the other nodes' links, and passes cluster events to the reactors through
//! their mailboxes: bans, takeovers and changes to the lease.

mod driver;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::{fmt, mem};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use quorate_model::access::Tenants;
use quorate_model::cluster::member::Member;
use quorate_model::ids::{Incarnation, NodeId, Origin, Revision, TenantId};
use quorate_model::state::notice::Notice;
use quorate_model::state::view::ClusterView;
use quorate_model::topic::filter::TopicFilter;
use quorate_sync::{ReadGuard, ShardedLock};
use quorate_transport::{ForwardHandler, OneWayReceiver, StreamRoute, Transport};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use super::lease::ServingLease;
use super::peer_context::PeerContext;
use crate::internode::control_plane::ControlPlane;
use crate::internode::peers::{
    BatchKey, LinkFault, MemberCounts, PeerEvents, PeerReceiver, PeerSender,
};
use crate::state::mailbox::{Mailboxes, ReactorEvent};

/// A cheaply cloneable handle to the links to other nodes. It is created before the broker and
/// outlives it.
#[derive(Clone, Default)]
pub struct Peers {
    inner: Arc<PeersInner>,
}

#[derive(Default)]
pub(super) struct PeersInner {
    /// The peers: the other nodes that are up and serve clients, each with its incarnation.
    members: Mutex<BTreeMap<NodeId, Incarnation>>,
    /// The other core nodes, which can act as relays.
    cores: Mutex<Vec<NodeId>>,
    /// The sending end of the link to each peer.
    senders: RwLock<BTreeMap<NodeId, Arc<PeerSender>>>,
    /// The length of `senders`, readable without its lock.
    peer_count: AtomicU32,
    /// Whether any member is suspended.
    has_suspended: AtomicBool,
    lease: Mutex<ServingLease>,
    /// A copy of those in the view. Nothing else is locked, and nothing is logged, while it is.
    tenants: Arc<Mutex<Tenants>>,
    /// Counts the links opened so far; it supplies the low half of each link ID.
    link_counter: AtomicU32,
    /// The receiving end of each peer's link to this node.
    receivers: Mutex<BTreeMap<NodeId, Arc<PeerReceiver>>>,
    /// What this node has announced to its peers. Locked after `senders`, and held while counts are
    /// queued, so that they stay in order.
    pub(super) own_counts: Mutex<MemberCounts>,
    /// What each peer has announced.
    pub(super) peer_counts: ShardedLock<BTreeMap<NodeId, MemberCounts>>,
    /// The node-to-node transport and its tokio runtime. `None` until `set_transport` is called.
    network: RwLock<Option<(Transport, Handle)>>,
    /// Weak, so that a stopped broker is freed while this handle lives on.
    broker: RwLock<Weak<PeerContext>>,
    /// Held by the link whose report about hints is being committed.
    pub(super) hint_reports: tokio::sync::Mutex<()>,
    /// The latest loss of hints for this node that the reactors have been told of.
    hints_lost_at: Mutex<Option<Revision>>,
    /// This node's incarnation, if the view last showed it as up.
    up_as: Mutex<Option<Incarnation>>,
    /// Notified when a reactor's mailbox is no longer congested.
    pub(super) capacity_available: Notify,
}

impl Peers {
    /// Updates the links after a membership change. The caller must keep readers out of `view`
    /// during the call, so that any node that they find there already has a link.
    pub fn members_changed(&self, view: &ClusterView) {
        let own_id = view.local_node();
        let serving = view.members().filter(|member| {
            member.is_up() && member.roles.is_replicant() && Some(member.id) != own_id
        });
        let serving = serving.map(|member| (member.id, member.incarnation));
        *self.inner.members.lock() = serving.collect();
        let has_suspended = view.members().any(Member::is_suspended);
        self.inner
            .has_suspended
            .store(has_suspended, Ordering::Relaxed);
        let cores = view.members().filter(|member| member.is_staying_core());
        let other_cores = cores.filter(|member| Some(member.id) != own_id);
        *self.inner.cores.lock() = other_cores.map(|member| member.id).collect();
        // Once the message log is in use, the broker must check each publish against the persistent
        // sessions' subscriptions.
        if view.is_log_used()
            && let Some(broker) = self.inner.broker()
        {
            broker.log.mark_used();
        }
        // Drop the receivers of nodes that have been removed from the cluster. A node that is
        // merely down keeps its receiver, so that its link can resume.
        self.inner
            .receivers
            .lock()
            .retain(|node, _| view.member(*node).is_some());
        self.inner
            .peer_counts
            .write()
            .retain(|node, _| view.member(*node).is_some());
        self.reconcile_links();
        for (node, sender) in self.inner.senders.read().iter() {
            sender.set_peer_suspended(view.is_suspended(*node));
        }
        self.check_for_lost_hints(view);
        self.check_for_ended_incarnation(view);
        if let Some(broker) = self.inner.broker() {
            broker.mailboxes.broadcast(|| ReactorEvent::MembersChanged);
        }
    }

    /// The routes end with the incarnation. The reactors learn of that here, before any of them can
    /// add a route again.
    fn check_for_ended_incarnation(&self, view: &ClusterView) {
        let member = view.local_node().and_then(|node| view.member(node));
        let member = member.filter(|member| member.is_up());
        let current = member.map(|member| member.incarnation);
        let previous = mem::replace(&mut *self.inner.up_as.lock(), current);
        let has_ended = previous.is_some() && previous != current;
        if has_ended && let Some(broker) = self.inner.broker() {
            broker.mailboxes.broadcast(|| ReactorEvent::RoutesLost);
        }
    }

    fn check_for_lost_hints(&self, view: &ClusterView) {
        let hints = view.local_node().and_then(|node| view.hints(node));
        let lost_at = hints.and_then(|hints| hints.lost_at);
        let previous = mem::replace(&mut *self.inner.hints_lost_at.lock(), lost_at);
        if lost_at > previous
            && let Some(broker) = self.inner.broker()
        {
            tracing::warn!(
                "messages that another node buffered for this one were lost; disconnecting \
                 subscribers without a persistent session"
            );
            broker.mailboxes.broadcast(|| ReactorEvent::MessagesLost);
        }
    }

    /// Passes each notice to that client's reactor.
    pub fn apply_notices(&self, notices: Vec<Notice>) {
        let Some(broker) = self.inner.broker() else {
            return;
        };
        for notice in notices {
            // A will that this node took would stay with it. The cluster offers it to another.
            if matches!(notice, Notice::WillDue { .. }) && self.is_hung() {
                continue;
            }
            let mailbox = broker.mailboxes.for_client(notice.client());
            mailbox.push(ReactorEvent::Notice(notice));
        }
    }

    /// Enforces the users, rules and bans in `view` from now on. The caller must hold the lock on
    /// the view, so that calls are made in the order of the changes.
    pub fn access_changed(&self, view: &ClusterView) {
        self.access_changed_in(view, TenantId::DEFAULT);
    }

    /// Like [`Self::access_changed`], for a change of one tenant. Unless that is the default tenant,
    /// only its own sessions are reviewed.
    pub fn access_changed_in(&self, view: &ClusterView, tenant: TenantId) {
        *self.inner.tenants.lock() = view.policy().tenants().clone();
        let Some(broker) = self.inner.broker() else {
            return;
        };
        broker.policy.set(view.policy());
        broker.mailboxes.broadcast(|| {
            if tenant.is_default() {
                ReactorEvent::AccessChanged
            } else {
                ReactorEvent::TenantAccessChanged(tenant)
            }
        });
    }

    /// Returns a function that reads the tenants. It is safe to call while the view is locked, as it
    /// may be when a line is logged.
    pub fn tenant_reader(&self) -> Box<dyn Fn() -> Tenants + Send + Sync> {
        let tenants = Arc::clone(&self.inner.tenants);
        Box::new(move || tenants.lock().clone())
    }

    /// Like [`Self::access_changed`], for the streams and queues in `view`.
    pub fn catalog_changed(&self, view: &ClusterView) {
        if let Some(broker) = self.inner.broker() {
            if view.is_log_used() {
                broker.log.mark_used();
            }
            broker.log.windows.retain(|id| view.catalog().contains(id));
            broker.mailboxes.broadcast(|| ReactorEvent::CatalogChanged);
        }
    }

    /// Reports that no node is serving clients, which is taken to hold `until` then. Meanwhile,
    /// this node accepts publishes although it is fenced and its rules may be outdated.
    pub fn report_outage(&self, until: Instant) {
        if let Some(broker) = self.inner.broker() {
            broker.policy.set_outage(broker.clock.monotonic_at(until));
            broker.lease.notify_reactors();
        }
    }

    /// Registers all local clients and their topic filters again, because the cluster may have
    /// dropped them, for example when this node rejoined. The future completes when every reactor
    /// has finished and dropped its clone of `done`.
    pub fn resync(&self) -> BoxFuture<'static, ()> {
        let Some(broker) = self.inner.broker() else {
            return std::future::ready(()).boxed();
        };
        let network = self.inner.network();
        let incarnation = network.map(|(transport, _)| transport.incarnation());
        for sender in self.inner.senders.read().values() {
            self.inner.notify_reactors(sender.invalidate_hint_record());
            // Remove the QoS 0 messages from before the rejoin now. An idle link would do that only
            // when a new message opens its stream, and would remove that message too.
            if let Some(incarnation) = incarnation {
                self.inner
                    .notify_reactors(sender.set_own_incarnation(incarnation));
            }
        }
        let (done, mut all_done) = mpsc::channel::<()>(1);
        broker
            .mailboxes
            .broadcast(|| ReactorEvent::Resync(done.clone()));
        drop(done);
        async move { while all_done.recv().await.is_some() {} }.boxed()
    }

    /// Stores the latest lease and passes it on if the broker has started.
    pub fn set_lease(&self, lease: ServingLease) {
        *self.inner.lease.lock() = lease;
        if let Some(broker) = self.inner.broker() {
            broker.lease.set(lease);
        }
    }

    /// Disconnects all clients, telling them to use another server.
    pub fn redirect_clients(&self) {
        if let Some(broker) = self.inner.broker() {
            broker.mailboxes.broadcast(|| ReactorEvent::RedirectClients);
        }
    }

    /// Returns whether the lease has expired, so that this node must not serve clients.
    pub fn is_fenced(&self) -> bool {
        self.inner.lease.lock().is_expired()
    }

    /// Returns whether a reactor is hung while another node could serve its clients. This node
    /// should then let its lease expire.
    pub fn is_hung(&self) -> bool {
        let is_hung =
            |broker: Arc<PeerContext>| broker.metrics.health.is_hung.load(Ordering::Relaxed);
        self.inner.broker().is_some_and(is_hung) && !self.inner.members.lock().is_empty()
    }

    /// Connects this handle to the newly started broker, and tells the broker what it has missed:
    /// the current lease, the policy, and whether the message log is in use.
    pub(crate) fn attach(&self, broker: &Arc<PeerContext>, control: &dyn ControlPlane) {
        *self.inner.broker.write() = Arc::downgrade(broker);
        // `members_changed` makes the same check, but may have run before the broker existed.
        control.view(&mut |view| {
            broker.policy.set(view.policy());
            if view.is_log_used() {
                broker.log.mark_used();
            }
        });
        // The view may already make this node the publisher of the delayed messages.
        broker.mailboxes.broadcast(|| ReactorEvent::CatalogChanged);
        broker.lease.set(*self.inner.lease.lock());
    }

    /// Forgets the stopped broker, its lease and its links, before the node enters another cluster.
    pub fn detach(&self) {
        let inner = &self.inner;
        *inner.broker.write() = Weak::new();
        *inner.lease.lock() = ServingLease::Expired;
        inner.members.lock().clear();
        inner.cores.lock().clear();
        inner.has_suspended.store(false, Ordering::Relaxed);
        self.reconcile_links();
        inner.receivers.lock().clear();
        *inner.own_counts.lock() = MemberCounts::default();
        inner.peer_counts.write().clear();
        *inner.hints_lost_at.lock() = None;
        *inner.up_as.lock() = None;
    }

    /// Returns whether any other node serves clients.
    #[inline]
    pub(crate) fn has_peers(&self) -> bool {
        self.count() > 0
    }

    /// The number of other nodes that serve clients.
    #[inline]
    pub(crate) fn count(&self) -> u32 {
        self.inner.peer_count.load(Ordering::Relaxed)
    }

    pub(crate) fn has_suspended(&self) -> bool {
        self.inner.has_suspended.load(Ordering::Relaxed)
    }

    pub(crate) fn sender(&self, node: NodeId) -> Option<Arc<PeerSender>> {
        self.inner.sender(node)
    }

    /// Tells the peers how many connected members this node has in `group`, unless they know that
    /// closely enough.
    pub(crate) fn announce_members(&self, group: &TopicFilter, count: u32) {
        let senders = self.inner.senders.read();
        let mut own_counts = self.inner.own_counts.lock();
        if own_counts.update(group, count) {
            for sender in senders.values() {
                sender.queue_member_count(group, count);
            }
        }
    }

    /// The counts that the peers have announced. Lock the view first, if it is needed too.
    pub(crate) fn member_counts(&self) -> ReadGuard<'_, BTreeMap<NodeId, MemberCounts>> {
        self.inner.peer_counts.read()
    }

    pub(crate) fn degraded_links(&self) -> Vec<(NodeId, LinkFault)> {
        let senders = self.inner.senders.read();
        senders
            .iter()
            .filter_map(|(node, sender)| Some((*node, sender.fault()?)))
            .collect()
    }

    /// Returns whether the peers have acknowledged all batches queued for them.
    pub(crate) fn is_flushed(&self) -> bool {
        let senders = self.inner.senders.read();
        senders.values().all(|sender| sender.is_empty())
    }

    /// Acknowledges a peer's batch after its messages have been delivered to the local sessions.
    pub(crate) fn ack_batch(&self, batch: &BatchKey) {
        let receiver = &batch.receiver;
        // Record the ack, so that `new_sender` can send it if there is no link to the peer yet.
        receiver.ack(batch.link_id, batch.lane, batch.seq);
        // The ack travels on this node's own link to the peer.
        if let Some(sender) = self.inner.sender(receiver.node) {
            sender.queue_ack(batch.link_id, batch.lane, batch.seq);
        }
    }

    /// Resumes the paused reads from peers and clients, because the proposal queue or a mailbox has
    /// room again.
    pub(crate) fn notify_capacity_available(&self, mailboxes: &Mailboxes) {
        self.inner.capacity_available.notify_waiters();
        mailboxes.broadcast(|| ReactorEvent::CapacityAvailable);
    }

    /// Opens and closes links to match `members`.
    fn reconcile_links(&self) {
        let inner = &self.inner;
        let network = inner.network();
        let mut closed = Vec::new();
        {
            let mut senders = inner.senders.write();
            // Read `members` while holding the `senders` lock. Otherwise this call could apply an
            // outdated copy after a concurrent call has applied a newer one.
            let members = inner.members.lock().clone();
            senders.retain(|node, sender| {
                let is_current = members.get(node) == Some(&sender.peer.incarnation);
                if !is_current {
                    closed.push(Arc::clone(sender));
                }
                is_current
            });
            for (node, incarnation) in members {
                if let Some((transport, runtime)) = &network
                    && !senders.contains_key(&node)
                {
                    let peer = Origin { node, incarnation };
                    let sender = inner.new_sender(transport.incarnation(), peer);
                    // The caller may be outside the tokio runtime.
                    let _entered = runtime.enter();
                    let link = driver::run_link(Arc::clone(inner), Arc::clone(&sender));
                    transport.runtime().spawn(Box::pin(link));
                    senders.insert(node, sender);
                }
            }
            inner
                .peer_count
                .store(senders.len() as u32, Ordering::Relaxed);
        }
        // Closing a link returns its unacknowledged batches to the reactors that sent them.
        for sender in closed {
            inner.notify_reactors(sender.close());
        }
    }
}

impl PeersInner {
    /// Creates the sending end of a link to `peer`. The link ID has this node's `incarnation` in
    /// its high half, so IDs increase across restarts.
    fn new_sender(&self, incarnation: Incarnation, peer: Origin) -> Arc<PeerSender> {
        let counter = self.link_counter.fetch_add(1, Ordering::Relaxed) + 1;
        let link_id = incarnation.get() << 32 | u64::from(counter);
        let sender = Arc::new(PeerSender::new(peer, link_id, incarnation));
        sender.reset_member_counts(&self.own_counts.lock());
        // The peer may have sent batches before this link existed; acknowledge them now.
        if let Some(receiver) = self.receivers.lock().get(&peer.node) {
            sender.queue_acks(&receiver.acks());
        }
        sender
    }

    /// Returns whether this incarnation of the node is known to serve clients.
    pub(super) fn is_peer(&self, origin: Origin) -> bool {
        self.members.lock().get(&origin.node) == Some(&origin.incarnation)
    }

    pub(super) fn is_own_incarnation(&self, incarnation: Incarnation) -> bool {
        let network = self.network();
        network.is_some_and(|(transport, _)| transport.incarnation() == incarnation)
    }

    /// Picks a core node through which to reach `peer`, taking the next one on each attempt.
    pub(super) fn pick_relay(&self, peer: NodeId, attempt: usize) -> Option<NodeId> {
        let cores = self.cores.lock();
        let mut candidates = cores.iter().copied().filter(|core| *core != peer);
        let count = candidates.clone().count();
        candidates.nth(attempt % count.max(1))
    }

    pub(super) fn sender(&self, node: NodeId) -> Option<Arc<PeerSender>> {
        self.senders.read().get(&node).cloned()
    }

    /// Returns the receiving end of `node`'s link, creating it on first use.
    pub(super) fn receiver(&self, node: NodeId) -> Arc<PeerReceiver> {
        let mut receivers = self.receivers.lock();
        let receiver = receivers
            .entry(node)
            .or_insert_with(|| Arc::new(PeerReceiver::new(node)));
        Arc::clone(receiver)
    }

    /// Returns `None` before the broker has started and after it has been dropped.
    pub(super) fn broker(&self) -> Option<Arc<PeerContext>> {
        self.broker.read().upgrade()
    }

    pub(super) fn network(&self) -> Option<(Transport, Handle)> {
        self.network.read().clone()
    }

    pub(super) fn notify_reactors(&self, events: PeerEvents) {
        let Some(broker) = self.broker() else {
            return;
        };
        for (reactor, pending_acks) in events.acked {
            if let Some(mailbox) = broker.mailboxes.get(reactor.index()) {
                mailbox.push(ReactorEvent::PeerAcked(pending_acks));
            }
        }
        for (reactor, unacked) in events.unacked {
            if let Some(mailbox) = broker.mailboxes.get(reactor.index()) {
                mailbox.push(ReactorEvent::UnackedBatches(unacked));
            }
        }
        if events.load_changed {
            broker
                .mailboxes
                .broadcast(|| ReactorEvent::BackpressureChanged);
        }
    }
}

impl ForwardHandler for Peers {
    fn set_transport(&self, transport: &Transport) {
        *self.inner.network.write() = Some((transport.clone(), transport.forwarding_threads()));
        self.reconcile_links();
    }

    fn receive(
        &self,
        from: Origin,
        route: StreamRoute,
        stream: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        // A relayed stream means that the peer cannot reach this node directly. The opposite
        // direction may be broken too, so make this node's link check that the peer responds.
        if route == StreamRoute::Relayed
            && let Some(sender) = self.inner.sender(from.node)
        {
            sender.mark_suspect();
        }
        driver::receive_loop(Arc::clone(&self.inner), from, stream).boxed()
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Peers")
    }
}

//! This node among the others that serve clients.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::ban::BanSubject;
use quorate_model::ids::{Incarnation, NodeId, Origin};
use quorate_model::protocol::control::ClientReport;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::notice::Notice;
use quorate_model::state::view::ClusterView;
use quorate_transport::{ForwardHandler, OneWayReceiver, StreamRoute, Transport};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};

use super::driver;
use super::intake::{BatchKey, PeerReceiver};
use super::line::{PeerEvents, PeerSender};
use super::tenure::ServingLease;
use crate::banned::Banned;
use crate::mailbox::ReactorEvent;
use crate::shared::Shared;

/// How long reactors may take to act on a notice: one that stops does not any more.
pub(crate) const ACT: Duration = Duration::from_secs(2);

/// A handle; clones share it. It is there before the broker, and outlives it.
#[derive(Clone, Default)]
pub struct Peers {
    inner: Arc<Inner>,
}

#[derive(Default)]
pub(super) struct Inner {
    /// Those that serve clients, as the cluster knows them.
    members: Mutex<BTreeMap<NodeId, Incarnation>>,
    /// Those besides this node.
    cores: Mutex<Vec<NodeId>>,
    lines: RwLock<BTreeMap<NodeId, Arc<PeerSender>>>,
    has_lines: AtomicBool,
    tenure: Mutex<ServingLease>,
    last_line: AtomicU32,
    intakes: Mutex<BTreeMap<NodeId, Arc<PeerReceiver>>>,
    network: RwLock<Option<(Transport, Handle)>>,
    /// It ends before this, and takes what it holds with it.
    broker: OnceLock<Weak<Shared>>,
    /// The mailbox of some reactor has room again.
    pub(super) room: Notify,
}

impl Peers {
    /// Takes note of who serves clients. Called whenever members have changed, while nobody
    /// can look at the view: so whoever finds a node in it finds the line to it, too.
    pub fn members_changed(&self, view: &ClusterView) {
        let own = view.own();
        let serving = view.members().filter(|member| {
            member.is_up() && member.roles.is_replicant() && Some(member.id) != own
        });
        let serving = serving.map(|member| (member.id, member.incarnation));
        *locked(&self.inner.members) = serving.collect();
        let cores = view.members().filter(|member| member.is_staying_core());
        let others = cores.filter(|member| Some(member.id) != own);
        *locked(&self.inner.cores) = others.map(|member| member.id).collect();
        if view.is_log_used()
            && let Some(broker) = self.inner.broker()
        {
            broker.log.use_it();
        }
        // Whoever is only down goes on where it was.
        locked(&self.inner.intakes).retain(|node, _| view.member(*node).is_some());
        self.settle();
    }

    /// Returns when nothing is left of what the notices end.
    pub fn notices(&self, notices: Vec<Notice>) -> BoxFuture<'static, ()> {
        let Some(broker) = self.inner.broker() else {
            return std::future::ready(()).boxed();
        };
        let (done, all_done) = mpsc::channel(1);
        for notice in notices {
            match notice {
                Notice::Taken { client, epoch } => {
                    let done = done.clone();
                    broker.mailbox_of(&client).put(ReactorEvent::Taken {
                        client,
                        epoch,
                        done,
                    });
                }
                Notice::WillDue {
                    client,
                    will,
                    epoch,
                } => broker.mailbox_of(&client).put(ReactorEvent::WillDue {
                    client,
                    epoch,
                    will,
                }),
                Notice::Kicked { client, epoch } => {
                    let mailbox = broker.mailbox_of(&client);
                    mailbox.put(ReactorEvent::Kicked { client, epoch });
                }
                Notice::Wanted { client, epoch } => {
                    let mailbox = broker.mailbox_of(&client);
                    mailbox.put(ReactorEvent::Wanted { client, epoch });
                }
                Notice::Left { client } => {
                    broker.mailbox_of(&client).put(ReactorEvent::Left(client));
                }
            }
        }
        drop(done);
        wait(all_done)
    }

    /// Has those who were banned go.
    pub fn banned(&self, subjects: impl IntoIterator<Item = BanSubject>) {
        if let Some(broker) = self.inner.broker() {
            let banned: Arc<Banned> = Arc::new(subjects.into_iter().collect());
            for mailbox in &broker.mailboxes {
                mailbox.put(ReactorEvent::Banned(Arc::clone(&banned)));
            }
        }
    }

    /// Has the cluster told of all that this node has for its clients. Returns when it knows.
    pub fn announce(&self) -> BoxFuture<'static, ()> {
        let Some(broker) = self.inner.broker() else {
            return std::future::ready(()).boxed();
        };
        let (done, mut all_done) = mpsc::channel::<()>(1);
        for mailbox in &broker.mailboxes {
            mailbox.put(ReactorEvent::Announce(done.clone()));
        }
        drop(done);
        async move { while all_done.recv().await.is_some() {} }.boxed()
    }

    /// Has the broker serve for so long.
    pub fn serve(&self, tenure: ServingLease) {
        *locked(&self.inner.tenure) = tenure;
        if let Some(broker) = self.inner.broker() {
            broker.serve(tenure);
        }
    }

    /// Has all clients look for another node.
    pub fn send_away(&self) {
        if let Some(broker) = self.inner.broker() {
            for mailbox in &broker.mailboxes {
                mailbox.put(ReactorEvent::SendAway);
            }
        }
    }

    /// Whether it may not serve.
    pub fn is_fenced(&self) -> bool {
        locked(&self.inner.tenure).is_over()
    }

    pub(crate) fn attach(&self, broker: &Arc<Shared>) {
        // A process has one broker at most.
        let _ = self.inner.broker.set(Arc::downgrade(broker));
        broker.control.view(&mut |view| {
            if view.is_log_used() {
                broker.log.use_it();
            }
        });
        broker.serve(*locked(&self.inner.tenure));
    }

    /// Whether there is any other node that serves clients.
    #[inline]
    pub(crate) fn are_there(&self) -> bool {
        self.inner.has_lines.load(Ordering::Relaxed)
    }

    pub(crate) fn line(&self, node: NodeId) -> Option<Arc<PeerSender>> {
        self.inner.line(node)
    }

    /// Whether the other nodes have accepted all that this one had for them.
    pub(crate) fn have_all(&self) -> bool {
        let lines = self.inner.lines.read();
        let lines = lines.unwrap_or_else(PoisonError::into_inner);
        lines.values().all(|line| line.is_empty())
    }

    /// This node has handed out a batch of another one.
    pub(crate) fn accept(&self, batch: &BatchKey) {
        let BatchKey {
            from,
            line,
            lane,
            number,
        } = batch;
        from.accept(*line, *lane, *number);
        if let Some(back) = self.inner.line(from.node) {
            back.accept(*line, *lane, *number);
        }
    }

    pub(crate) fn tell_of_room(&self) {
        self.inner.room.notify_waiters();
    }

    /// Makes the lines what the members want them to be.
    fn settle(&self) {
        let inner = &self.inner;
        let network = inner.network();
        let mut ended = Vec::new();
        {
            let mut lines = inner.lines.write().unwrap_or_else(PoisonError::into_inner);
            // Only now: what others settle meanwhile may be newer.
            let members = locked(&inner.members).clone();
            lines.retain(|node, line| {
                let stays = members.get(node) == Some(&line.to.incarnation);
                if !stays {
                    ended.push(Arc::clone(line));
                }
                stays
            });
            for (node, incarnation) in members {
                if let Some((transport, runtime)) = &network
                    && !lines.contains_key(&node)
                {
                    let to = Origin { node, incarnation };
                    let line = inner.new_line(transport.incarnation(), to);
                    // Whoever learns of members may be outside of it.
                    let _entered = runtime.enter();
                    let driver = driver::run(Arc::clone(inner), Arc::clone(&line));
                    transport.runtime().spawn(Box::pin(driver));
                    lines.insert(node, line);
                }
            }
            inner.has_lines.store(!lines.is_empty(), Ordering::Relaxed);
        }
        for line in ended {
            inner.relieve(line.end());
        }
    }
}

impl Inner {
    /// Lines are numbered within the lives of this node, which are numbered themselves.
    fn new_line(&self, life: Incarnation, to: Origin) -> Arc<PeerSender> {
        let number = self.last_line.fetch_add(1, Ordering::Relaxed) + 1;
        let number = life.get() << 32 | u64::from(number);
        let line = Arc::new(PeerSender::new(to, number));
        // The other node may have sent something before this one knew of it.
        if let Some(intake) = locked(&self.intakes).get(&to.node) {
            line.accept_all(&intake.accepted());
        }
        line
    }

    /// Whether it serves clients, as far as this node knows.
    pub(super) fn is_neighbour(&self, life: Origin) -> bool {
        locked(&self.members).get(&life.node) == Some(&life.incarnation)
    }

    pub(super) fn is_own(&self, life: Incarnation) -> bool {
        let network = self.network();
        network.is_some_and(|(transport, _)| transport.incarnation() == life)
    }

    /// A core that may reach a node which this one does not; another one each time.
    pub(super) fn carrier(&self, to: NodeId, turn: usize) -> Option<NodeId> {
        let cores = locked(&self.cores);
        let mut others = cores.iter().copied().filter(|core| *core != to);
        let count = others.clone().count();
        others.nth(turn % count.max(1))
    }

    pub(super) fn line(&self, node: NodeId) -> Option<Arc<PeerSender>> {
        let lines = self.lines.read().unwrap_or_else(PoisonError::into_inner);
        lines.get(&node).cloned()
    }

    pub(super) fn intake(&self, node: NodeId) -> Arc<PeerReceiver> {
        let mut intakes = locked(&self.intakes);
        let intake = intakes
            .entry(node)
            .or_insert_with(|| Arc::new(PeerReceiver::new(node)));
        Arc::clone(intake)
    }

    pub(super) fn broker(&self) -> Option<Arc<Shared>> {
        self.broker.get()?.upgrade()
    }

    pub(super) fn network(&self) -> Option<(Transport, Handle)> {
        let network = self.network.read().unwrap_or_else(PoisonError::into_inner);
        network.clone()
    }

    /// Tells the reactors what they need not wait for any longer.
    pub(super) fn relieve(&self, relief: PeerEvents) {
        let Some(broker) = self.broker() else {
            return;
        };
        for (reactor, outstanding) in relief.accepted {
            if let Some(mailbox) = broker.mailboxes.get(reactor.index()) {
                mailbox.put(ReactorEvent::Accepted(outstanding));
            }
        }
        for (reactor, orphans) in relief.orphans {
            if let Some(mailbox) = broker.mailboxes.get(reactor.index()) {
                mailbox.put(ReactorEvent::Orphans(orphans));
            }
        }
        if relief.has_other_load {
            for mailbox in &broker.mailboxes {
                mailbox.put(ReactorEvent::LineLoad);
            }
        }
    }
}

impl ForwardHandler for Peers {
    fn begin(&self, transport: &Transport) {
        {
            let network = &self.inner.network;
            let mut network = network.write().unwrap_or_else(PoisonError::into_inner);
            *network = Some((transport.clone(), Handle::current()));
        }
        self.settle();
    }

    fn receive(
        &self,
        from: Origin,
        way: StreamRoute,
        flow: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        if way == StreamRoute::ByCore
            && let Some(back) = self.inner.line(from.node)
        {
            back.doubt();
        }
        driver::receive(Arc::clone(&self.inner), from, flow).boxed()
    }

    fn describe(&self, clients: Vec<ClientId>) -> BoxFuture<'static, Vec<ClientReport>> {
        let (answer, mut answers) = mpsc::channel(clients.len().max(1));
        if let Some(broker) = self.inner.broker() {
            let in_full = clients.len() == 1;
            for client in clients {
                broker.mailbox_of(&client).put(ReactorEvent::Describe {
                    client,
                    in_full,
                    answer: answer.clone(),
                });
            }
        }
        drop(answer);
        async move {
            let mut reports = Vec::new();
            while let Some(report) = answers.recv().await {
                reports.push(report);
            }
            reports
        }
        .boxed()
    }
}

/// Until nobody holds the other end any more.
fn wait(mut all_done: mpsc::Receiver<()>) -> BoxFuture<'static, ()> {
    async move {
        if tokio::time::timeout(ACT, all_done.recv()).await.is_err() {
            tracing::warn!("the broker did not act in time on what the cluster decided");
        }
    }
    .boxed()
}

fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    // Nothing panics while one of these is held.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Neighbours")
    }
}

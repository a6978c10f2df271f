//! What the parts of a replicant share.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use quorate_model::ids::{NodeId, Origin, Revision};
use quorate_model::protocol::control::{NodeReport, Role};
use quorate_model::protocol::feed::{FeedUpdate, VIEW_EVENTS};
use quorate_model::state::view::ClusterView;
use quorate_transport::admission::PeerHint;
use quorate_transport::{PeerDirectory, RefusalLog, Transport};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::entering::JoinError;
use crate::following::{Divergence, ViewReplica};
use crate::identity::ReplicantIdentity;
use crate::lease::Lease;
use crate::log::LogWriters;
use crate::node::ReplicantSettings;
use crate::proposer::Proposer;
use crate::standing::{Readiness, ReadinessInputs};
use crate::surroundings::Platform;

/// Why a view is of no use any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outdated {
    Unusable,
    /// The cluster was set back to an older state.
    OtherHistory,
}

pub(crate) struct Inner {
    pub(crate) settings: ReplicantSettings,
    pub(crate) surroundings: Arc<dyn Platform>,
    identity: Mutex<ReplicantIdentity>,
    pub(crate) directory: Arc<PeerDirectory>,
    pub(crate) refusals: Arc<RefusalLog>,
    /// None until there is a snapshot.
    following: RwLock<Option<ViewReplica>>,
    /// Why it does not grow any longer; it stays until there is another one.
    outdated: Mutex<Option<Outdated>>,
    pub(crate) applied: watch::Sender<Revision>,
    /// Up to where this node has acted on what it was told.
    heeded: AtomicU64,
    /// How far the core is that is followed.
    end: AtomicU64,
    pub(crate) watermark: watch::Sender<Revision>,
    pub(crate) lease: Mutex<Lease>,
    /// Of the present membership.
    pub(crate) transport: Mutex<Option<Transport>>,
    /// The core that is followed, whom proposals go to, and the way there.
    pub(crate) followed: watch::Sender<Option<(NodeId, Transport)>>,
    pub(crate) proposer: tokio::sync::Mutex<Proposer>,
    pub(crate) log_writers: LogWriters,
    pub(crate) standing: watch::Sender<Readiness>,
    /// The cluster knows that this life has begun.
    pub(crate) is_announced: watch::Sender<bool>,
    /// It knows also what the clients of this node want.
    pub(crate) is_settled: watch::Sender<bool>,
    pub(crate) obstacle: Mutex<Option<JoinError>>,
    pub(crate) failure: watch::Sender<Option<String>>,
    pub(crate) is_stopping: watch::Sender<bool>,
    /// It has told the cluster that it goes, and does not come back in another life.
    pub(crate) is_parting: AtomicBool,
    pub(crate) is_over: watch::Sender<bool>,
    pub(crate) snapshots: AtomicU64,
    pub(crate) misfits: AtomicU64,
}

impl Inner {
    pub(crate) fn new(
        settings: ReplicantSettings,
        surroundings: Arc<dyn Platform>,
        identity: ReplicantIdentity,
    ) -> Self {
        let origin = Origin {
            node: identity.node,
            incarnation: identity.incarnation,
        };
        let lease = Lease::new(settings.timing.lease);
        Self {
            settings,
            surroundings,
            identity: Mutex::new(identity),
            directory: Arc::default(),
            refusals: Arc::default(),
            following: RwLock::default(),
            outdated: Mutex::default(),
            applied: watch::Sender::default(),
            heeded: AtomicU64::new(0),
            end: AtomicU64::new(0),
            watermark: watch::Sender::default(),
            lease: Mutex::new(lease),
            transport: Mutex::default(),
            followed: watch::Sender::default(),
            proposer: tokio::sync::Mutex::new(Proposer::new(origin)),
            log_writers: LogWriters::default(),
            standing: watch::Sender::new(Readiness::Outside),
            is_announced: watch::Sender::new(false),
            is_settled: watch::Sender::new(false),
            obstacle: Mutex::default(),
            failure: watch::Sender::new(None),
            is_stopping: watch::Sender::new(false),
            is_parting: AtomicBool::new(false),
            is_over: watch::Sender::new(false),
            snapshots: AtomicU64::new(0),
            misfits: AtomicU64::new(0),
        }
    }

    pub(crate) fn identity(&self) -> ReplicantIdentity {
        locked(&self.identity).clone()
    }

    pub(crate) fn origin(&self) -> Origin {
        let identity = locked(&self.identity);
        Origin {
            node: identity.node,
            incarnation: identity.incarnation,
        }
    }

    /// Changes the identity on the disk and then here. Says whether it could; the node ends
    /// if not.
    pub(crate) fn change(&self, change: impl FnOnce(&mut ReplicantIdentity)) -> bool {
        let mut identity = locked(&self.identity);
        let mut changed = identity.clone();
        change(&mut changed);
        match self.surroundings.save_identity(&changed) {
            Ok(()) => {
                *identity = changed;
                true
            }
            Err(error) => {
                self.fail(error.to_string());
                false
            }
        }
    }

    pub(crate) fn fail(&self, why: String) {
        self.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            failure.get_or_insert(why);
            is_first
        });
    }

    pub(crate) fn following(&self) -> RwLockReadGuard<'_, Option<ViewReplica>> {
        // A view that is half changed has another digest, and is given up for it.
        self.following
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn following_mut(&self) -> RwLockWriteGuard<'_, Option<ViewReplica>> {
        self.following
            .write()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Not with one that is older than what this node has told its clients.
    pub(crate) fn begin_view(&self, following: ViewReplica) -> bool {
        let revision = following.revision();
        let is_of_another_history = *locked(&self.outdated) == Some(Outdated::OtherHistory);
        {
            let mut present = self.following_mut();
            let known = present.as_ref().map(ViewReplica::revision);
            if !is_of_another_history && known.is_some_and(|known| revision < known) {
                return false;
            }
            self.note_members(following.view());
            let banned = following.view().banned();
            self.settings.heed.banned(banned.cloned().collect());
            *present = Some(following);
        }
        *locked(&self.outdated) = None;
        self.applied.send_replace(revision);
        true
    }

    /// Another one has to be got.
    pub(crate) fn give_up_view(&self, is_of_another_history: bool) {
        *locked(&self.outdated) = Some(match is_of_another_history {
            true => Outdated::OtherHistory,
            false => Outdated::Unusable,
        });
        self.judge();
    }

    pub(crate) fn lacks_view(&self) -> bool {
        locked(&self.outdated).is_some() || self.following().is_none()
    }

    pub(crate) fn forget_view(&self) {
        *self.following_mut() = None;
        *locked(&self.outdated) = None;
    }

    pub(crate) fn grow(&self, steps: &FeedUpdate) -> Result<(), Divergence> {
        {
            let mut following = self.following_mut();
            let Some(following) = &mut *following else {
                return Ok(());
            };
            let grown = following.grow(steps)?;
            tracing::trace!(
                target: VIEW_EVENTS,
                revision = %steps.revision,
                digest = %following.view().digest(),
                "applied"
            );
            if grown.has_other_members {
                self.note_members(following.view());
            }
            for node in grown.removed {
                self.directory.bury(node);
            }
            self.settings.heed.banned(grown.banned);
        }
        self.applied.send_replace(steps.revision);
        Ok(())
    }

    fn note_members(&self, view: &ClusterView) {
        let own = self.origin().node;
        for member in view.members().filter(|member| member.id != own) {
            let (name, addresses) = (member.name.clone(), member.addresses.clone());
            self.directory
                .set_member(member.id, name, addresses, member.incarnation);
        }
        self.settings.heed.members_changed(view);
    }

    /// Those that may be followed: as the view says, and without a good one as the disk says.
    pub(crate) fn cores(&self) -> Vec<NodeId> {
        let mut cores = BTreeSet::new();
        if self.lacks_view()
            && let Some(membership) = &locked(&self.identity).membership
        {
            cores.extend(membership.cores.iter().map(|core| core.node));
        }
        if let Some(following) = &*self.following() {
            let members = following.view().members();
            let staying = members.filter(|member| member.is_staying_core());
            cores.extend(staying.map(|member| member.id));
        }
        cores.into_iter().collect()
    }

    /// The cores, as a later start is to find them.
    pub(crate) fn core_hints(&self) -> Option<Vec<PeerHint>> {
        let following = self.following();
        let members = following.as_ref()?.view().members();
        let cores = members.filter(|member| member.roles.is_core());
        let hints = cores.map(|member| PeerHint {
            node: member.id,
            name: member.name.clone(),
            addresses: member.addresses.clone(),
            incarnation: member.incarnation,
        });
        Some(hints.collect())
    }

    pub(crate) fn snapshots(&self) -> u64 {
        self.snapshots.load(Relaxed)
    }

    pub(crate) fn heed(&self, revision: Revision) {
        self.heeded.store(revision.get(), Relaxed);
    }

    pub(crate) fn heeded(&self) -> Revision {
        Revision::new(self.heeded.load(Relaxed))
    }

    pub(crate) fn set_end(&self, end: Revision) {
        self.end.store(end.get(), Relaxed);
    }

    pub(crate) fn lag(&self) -> u64 {
        let end = self.end.load(Relaxed);
        end.saturating_sub(self.applied.borrow().get())
    }

    /// Looks at where this node stands with its cluster.
    pub(crate) fn judge(&self) {
        let facts = ReadinessInputs {
            is_inside: self.followed.borrow().is_some(),
            is_settled: *self.is_settled.borrow(),
            leased_until: locked(&self.lease).until(),
            has_view: !self.lacks_view(),
            lag: self.lag(),
        };
        self.standing.send_if_modified(|standing| {
            let next = standing.next(&facts, Instant::now());
            let is_other = next != *standing;
            match next {
                Readiness::Fenced if is_other => tracing::warn!(
                    "no leader has heard of this node for 5.5 s, or it has not caught up since: until then it acknowledges nothing"
                ),
                _ if is_other => {
                    tracing::info!(from = ?standing, to = ?next, "this replicant stands otherwise");
                }
                _ => {}
            }
            *standing = next;
            is_other
        });
    }

    pub(crate) fn report(&self) -> NodeReport {
        let identity = self.identity();
        let credentials = identity.membership.map(|membership| membership.credentials);
        NodeReport {
            node: identity.node,
            name: identity.name,
            role: match *self.standing.borrow() {
                Readiness::Outside | Readiness::CatchingUp => Role::CatchingUp,
                Readiness::Ready => Role::Ready,
                Readiness::Fenced => Role::Fenced,
            },
            term: 0,
            leader: None,
            applied: self.applied.borrow().get(),
            last_log: self.end.load(Relaxed),
            version: self.settings.version.clone(),
            authority: credentials.as_ref().map_or(0, |it| it.signer()),
            trusted: credentials.as_ref().map_or(0, |it| it.newest_trusted()),
            clients: (self.settings.clients)(),
        }
    }
}

/// Nothing panics while one of these is held.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

//! A core that is in no cluster looks for others, and does what the rules say.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use quorate_model::cluster::probe::{BootstrapPromise, ProbeResponse};
use quorate_model::cluster::rules::{BootstrapAction, BootstrapState, ProbeRound, WaitReason};
use quorate_model::ids::{ClusterId, NodeId};
use quorate_transport::admission::{ProbeError, Prober};
use quorate_transport::{JoinConnectionError, find_members};
use tokio::time::Instant;

use crate::bootstrap::mode::BootstrapDiscovery;
use crate::bootstrap::startup::{founding_membership, new_node_id};
use crate::membership::join::JoinOptions;
use crate::node::active_member::ActiveMember;
use crate::node::core_node::{CoreNode, Inner};
use crate::node::error::NodeError;
use crate::node::identity::{Candidacy, MembershipState};
use crate::node::platform::{DiskError, FaultPoint};

/// Between two rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// While there is nothing to look for.
const IDLE: Duration = Duration::from_millis(200);
/// After somebody outside the cluster has said no.
const REFUSED: Duration = Duration::from_secs(5);
/// After joins that came to nothing.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// Between the first two looks of a member at the others, who may be on their way into the cluster. The
/// pause doubles from then on.
const LOOK_SOON: Duration = Duration::from_secs(2);
/// Two clusters of one name are a mistake that somebody has made, and no emergency.
const LOOK_AGAIN: Duration = Duration::from_secs(60);
/// An election takes less.
const LEADERLESS: Duration = Duration::from_secs(5);
const ASKED_AT_ONCE: usize = 128;

/// What came of asking at one address.
pub type ProbeOutcome = (String, Result<ProbeResponse, ProbeError>);

/// What a node knows of others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BootstrapStatus {
    pub met: Vec<ProbeOutcome>,
    /// Why it is in no cluster yet.
    pub waits_for: Option<String>,
}

pub(crate) struct Bootstrapper {
    inner: Arc<Inner>,
    lookout: Arc<dyn BootstrapDiscovery>,
    forming: Option<BootstrapState>,
    began: Instant,
    /// Joins that this node has begun since it was last in a cluster.
    joins: u32,
    told: Option<String>,
    /// As a member.
    without_leader: Option<Instant>,
    /// When it has last looked, as a member, whether there is another cluster, and for how long that is
    /// enough.
    compared: Option<(Instant, Duration)>,
}

/// Runs until the node stops.
pub(crate) async fn run(inner: Arc<Inner>, lookout: Arc<dyn BootstrapDiscovery>) {
    let mut seeking = Bootstrapper {
        inner: Arc::clone(&inner),
        lookout,
        forming: None,
        began: Instant::now(),
        joins: 0,
        told: None,
        without_leader: None,
        compared: None,
    };
    let seek = async {
        loop {
            let pause = seeking.look().await;
            tokio::time::sleep(pause).await;
        }
    };
    tokio::select! {
        biased;
        () = inner.stopping() => {}
        () = seek => {}
    }
}

impl CoreNode {
    /// Whom this node has met where its discovery leads.
    pub fn sought(&self) -> BootstrapStatus {
        self.inner.sought.borrow().clone()
    }

    /// A node that has left its cluster looks for one again, as at its first start. Nothing
    /// changes for others.
    pub async fn seek_again(&self) -> Result<(), DiskError> {
        let inner = &self.inner;
        if inner.world.settings.beginning.lookout().is_none() {
            return Ok(());
        }
        let node = new_node_id(&inner.world);
        let founder_name = inner.world.settings.name.clone();
        let changed = inner.change(move |identity| {
            if let MembershipState::Out { claims, .. } = &identity.standing
                && identity.joining.is_none()
            {
                let promise = claims.map(|cluster| BootstrapPromise {
                    founder: node,
                    founder_name,
                    cluster,
                });
                identity.standing = MembershipState::Waiting(Candidacy {
                    node,
                    only_joins: true,
                    promise,
                    has_claimed: false,
                });
            }
        });
        changed.await
    }
}

impl Bootstrapper {
    /// One round; how long to wait for the next.
    async fn look(&mut self) -> Duration {
        let identity = self.inner.identity();
        let candidacy = match identity.standing {
            _ if identity.joining.is_some() => return IDLE,
            MembershipState::Waiting(candidacy) => candidacy,
            MembershipState::In(membership) => {
                self.joins = 0;
                self.arrive();
                return self.look_after_members(membership.cluster).await;
            }
            MembershipState::Fresh | MembershipState::Out { .. } => {
                self.tell(BootstrapStatus::default());
                return IDLE;
            }
        };
        if let Err(error) = self.inner.open_lobby().await {
            self.inner.fail(error.to_string());
            return IDLE;
        }
        self.compared = None;
        let Some(places) = self.lookout.places().borrow().clone() else {
            self.tell(BootstrapStatus::default());
            return IDLE;
        };
        let met = self.meet_all(places, None).await;
        let step = self.decide(candidacy, &met);
        if !matches!(self.inner.identity().standing, MembershipState::Waiting(_)) {
            return IDLE;
        }
        let waits_for = match &step {
            BootstrapAction::Wait(waiting) => Some(in_words(waiting, &met)),
            // Why it is still outside, if it has tried.
            BootstrapAction::Join(_) => self.refused_join(),
            // It may have been refused before, and be so again.
            BootstrapAction::Form => self.told.clone(),
            _ => None,
        };
        self.tell(BootstrapStatus {
            met: met.clone(),
            waits_for,
        });
        match self.take(step, &met).await {
            Ok(pause) => pause,
            Err(error) => {
                self.inner.fail(error.to_string());
                IDLE
            }
        }
    }

    fn refused_join(&self) -> Option<String> {
        let work = self.inner.work.borrow();
        let outcome = work.as_ref()?.outcome.as_ref()?;
        outcome.as_ref().err().map(ToString::to_string)
    }

    /// Somebody may have formed another cluster by hand.
    async fn look_for_rivals(&mut self, cluster: ClusterId) {
        let places = self.lookout.places().borrow().clone();
        let is_due = self
            .compared
            .is_none_or(|(at, pause)| at.elapsed() >= pause);
        let Some(places) = places.filter(|_| is_due) else {
            return;
        };
        let longer = |(_, pause): (Instant, Duration)| LOOK_AGAIN.min(pause * 2);
        self.compared = Some((Instant::now(), self.compared.map_or(LOOK_SOON, longer)));
        let met = self.meet_all(places, None).await;
        for (address, met) in &met {
            let other = met.as_ref().ok().and_then(|sighting| sighting.cluster);
            if let Some(other) = other.filter(|other| *other != cluster) {
                tracing::warn!(
                    %address, id = %other, own = %cluster,
                    "there is another cluster of this name; have the cores of one leave it, or stop them"
                );
            }
        }
        self.tell(BootstrapStatus {
            met,
            waits_for: None,
        });
    }

    /// The others may all have moved since this node last heard of them.
    async fn look_after_members(&mut self, cluster: ClusterId) -> Duration {
        let life = self.inner.life();
        let has_leader = |life: &Arc<ActiveMember>| life.core.metrics().leader.is_some();
        let Some(life) = life.filter(|life| !has_leader(life)) else {
            self.without_leader = None;
            self.look_for_rivals(cluster).await;
            return IDLE;
        };
        let since = *self.without_leader.get_or_insert_with(Instant::now);
        let places = self.lookout.places().borrow().clone();
        if let Some(places) = places
            && since.elapsed() >= LEADERLESS
        {
            let world = &self.inner.world;
            find_members(
                &world.settings.environment,
                &world.settings.transport,
                || world.surroundings.bind_for_visit(),
                self.others(places),
                cluster,
                &life.directory,
            )
            .await;
            return LEADERLESS;
        }
        IDLE
    }

    fn others(&self, mut places: Vec<String>) -> Vec<String> {
        let own = &self.inner.world.settings.advertise;
        places.retain(|place| !own.contains(place));
        places
    }

    /// `began` is how this node stood when it began to ask.
    fn decide(&mut self, began: Candidacy, met: &[ProbeOutcome]) -> BootstrapAction {
        let (node, began_with) = (began.node, began.promise);
        let expects = self.lookout.expects().filter(|_| !began.only_joins);
        let kept = self.forming.take();
        let kept = kept.filter(|kept| kept.is_of(node, expects));
        let make = || {
            let settings = &self.inner.world.settings;
            BootstrapState::new(
                node,
                settings.name.clone(),
                expects,
                &settings.timing,
                settings.planted,
            )
        };
        let forming = self.forming.insert(kept.unwrap_or_else(make));
        let silent = met
            .iter()
            .filter_map(|(address, met)| match met.as_ref().err()? {
                error if error.is_foreign() => None,
                ProbeError::Visit(JoinConnectionError::NobodyAnswers { tried }) => Some(format!(
                    "{tried}; start that core, which may have a cluster, or correct the address"
                )),
                error => Some(format!("{address}: {error}")),
            });
        let round = ProbeRound {
            began_with,
            seen: met.iter().filter_map(|(_, it)| it.clone().ok()).collect(),
            silent: silent.collect(),
        };
        let now_ms = self.began.elapsed().as_millis() as u64;
        let promise = promise_of(&self.inner);
        match forming.step(now_ms, promise.as_ref(), &round) {
            // It had enough promises once, and they hold, whether those who gave them are seen or not.
            BootstrapAction::Release | BootstrapAction::Wait(WaitReason::ForCores { .. })
                if self.has_claimed() =>
            {
                BootstrapAction::Form
            }
            step => step,
        }
    }

    fn has_claimed(&self) -> bool {
        let standing = self.inner.identity().standing;
        matches!(standing, MembershipState::Waiting(candidacy) if candidacy.has_claimed)
    }

    async fn take(
        &mut self,
        step: BootstrapAction,
        met: &[ProbeOutcome],
    ) -> Result<Duration, NodeError> {
        match step {
            BootstrapAction::Wait(_) => {}
            BootstrapAction::Join(cluster) => return self.join(cluster, met).await,
            BootstrapAction::Propose => {
                self.inner.propose().await?;
                return Ok(Duration::ZERO);
            }
            BootstrapAction::Ask(nodes) => {
                self.ask(&nodes, met).await;
                return Ok(Duration::ZERO);
            }
            BootstrapAction::Release => self.release().await?,
            BootstrapAction::Form => return self.form(met).await,
        }
        Ok(PAUSE)
    }

    /// What they answer, the next round sees.
    async fn ask(&self, nodes: &[NodeId], met: &[ProbeOutcome]) {
        let Some(promise) = promise_of(&self.inner) else {
            return;
        };
        let is_asked =
            |met: &&ProbeOutcome| met.1.as_ref().is_ok_and(|it| nodes.contains(&it.node));
        let places = met.iter().filter(is_asked);
        let places = places.map(|(address, _)| address.clone()).collect();
        self.meet_all(places, Some(promise)).await;
    }

    async fn release(&self) -> Result<(), NodeError> {
        // Somebody may be having it form the cluster that it has promised.
        let _changing = self.inner.changing.lock().await;
        let held = promise_of(&self.inner);
        let released = self.inner.change(|identity| {
            if let MembershipState::Waiting(candidacy) = &mut identity.standing
                && candidacy.promise == held
            {
                candidacy.promise = None;
            }
        });
        Ok(released.await?)
    }

    async fn form(&mut self, met: &[ProbeOutcome]) -> Result<Duration, NodeError> {
        let Some(promise) = promise_of(&self.inner) else {
            return Ok(PAUSE);
        };
        let reach = |point| self.inner.world.surroundings.reach(point);
        reach(FaultPoint::FormingAgreed);
        let claimed = self.inner.claim(&*self.lookout, promise.cluster).await?;
        if let Err(why) = claimed {
            self.tell(BootstrapStatus {
                met: met.to_vec(),
                waits_for: Some(why),
            });
            return Ok(REFUSED);
        }
        reach(FaultPoint::FormingClaimed);
        let inner = &self.inner;
        let _changing = inner.changing.lock().await;
        let membership = founding_membership(&inner.world, promise.founder, promise.cluster)?;
        let formed = inner.change(move |identity| {
            let is_agreed = matches!(&identity.standing, MembershipState::Waiting(candidacy)
                if candidacy.promise.as_ref() == Some(&promise));
            if is_agreed && identity.joining.is_none() {
                identity.standing = MembershipState::In(membership);
            }
        });
        formed.await?;
        if inner.identity().membership().is_some() && !*inner.is_stopping.borrow() {
            inner.world.surroundings.reach(FaultPoint::FormingBegun);
            inner.live().await?;
        }
        Ok(IDLE)
    }

    async fn join(
        &mut self,
        cluster: ClusterId,
        met: &[ProbeOutcome],
    ) -> Result<Duration, NodeError> {
        let inside = met.iter().filter(|(_, it)| {
            let cluster_of = it.as_ref().ok().and_then(|it| it.cluster);
            cluster_of == Some(cluster)
        });
        let inside: Vec<&String> = inside.map(|(address, _)| address).collect();
        let Some(core) = inside.get(self.joins as usize % inside.len().max(1)) else {
            return Ok(PAUSE);
        };
        tracing::info!(%core, "found a cluster");
        let node = CoreNode {
            inner: Arc::clone(&self.inner),
        };
        let order = JoinOptions {
            core: (*core).clone(),
            token: None,
            may_wipe: false,
        };
        // Somebody may have had it form a cluster meanwhile.
        let is_waiting =
            |standing: &MembershipState| matches!(standing, MembershipState::Waiting(_));
        if let Err(error) = node.join_if(order, is_waiting).await {
            tracing::warn!(%error, "this node does not join the cluster that it has found");
        }
        self.joins += 1;
        // The first one may just have come too early.
        let pause = PAUSE * 2_u32.saturating_pow(self.joins.saturating_sub(1).min(10));
        Ok(pause.min(LONGEST_PAUSE))
    }

    async fn meet_all(
        &self,
        places: Vec<String>,
        asked: Option<BootstrapPromise>,
    ) -> Vec<ProbeOutcome> {
        let meetings = self.others(places).into_iter().map(|place| {
            let asked = asked.clone();
            async move {
                let met = self.meet(&place, asked).await;
                (place, met)
            }
        });
        let met = stream::iter(meetings).buffered(ASKED_AT_ONCE);
        met.collect().await
    }

    async fn meet(
        &self,
        place: &str,
        asked: Option<BootstrapPromise>,
    ) -> Result<ProbeResponse, ProbeError> {
        let world = &self.inner.world;
        let settings = &world.settings;
        let Some(cookie) = &settings.cookie else {
            let why = String::from("this node has no node.cookie to show");
            return Err(ProbeError::Unusable(why));
        };
        let seeker = Prober {
            environment: &settings.environment,
            transport: &settings.transport,
            cookie,
            pki: settings.pki.as_ref(),
            cluster_name: &settings.cluster_name,
            expects: self.lookout.expects(),
            now: world.clock.now(),
        };
        let socket = world.surroundings.bind_for_visit();
        let socket = socket.map_err(|error| JoinConnectionError::Endpoint(error.to_string()))?;
        seeker.meet(place, socket, asked).await
    }

    /// It waits for nothing any more. Whom it has met may still be of use to who asks.
    fn arrive(&mut self) {
        self.told = None;
        let sought = &self.inner.sought;
        sought.send_if_modified(|known| known.waits_for.take().is_some());
    }

    /// In the log once for each reason.
    fn tell(&mut self, sought: BootstrapStatus) {
        if sought.waits_for != self.told {
            self.told.clone_from(&sought.waits_for);
            if let Some(waits_for) = &self.told {
                tracing::info!("in no cluster yet: {waits_for}");
            }
        }
        self.inner.sought.send_if_modified(|known| {
            let is_news = *known != sought;
            *known = sought;
            is_news
        });
    }
}

/// With what else may be wrong if too few are there.
fn in_words(waiting: &WaitReason, met: &[ProbeOutcome]) -> String {
    let is_missing = matches!(
        waiting,
        WaitReason::ForCores { .. } | WaitReason::ForCluster
    );
    let mut foreign = met.iter().filter_map(|(address, met)| match met {
        Err(error @ ProbeError::Refused(_)) => Some((address, error)),
        _ => None,
    });
    match foreign.next() {
        Some((address, error)) if is_missing => format!("{waiting}; {address}: {error}"),
        _ => waiting.to_string(),
    }
}

fn promise_of(inner: &Inner) -> Option<BootstrapPromise> {
    match inner.identity().standing {
        MembershipState::Waiting(candidacy) => candidacy.promise,
        _ => None,
    }
}

//! What every core tells the leader of the nodes that follow it, and learns from it.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::{Origin, Revision};
use quorate_model::protocol::control::{ControlRequest, ControlResponse};
use quorate_model::state::command::Command;
use quorate_transport::Backoff;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::api::control::{self, ControlService};
use crate::feed::{FeedSubscribers, SubscriberReport};
use crate::metrics::Role;
use crate::state::observer::ApplyObserver;

/// However many nodes arrive, the leader is not told of them more often.
const APART: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_millis(1_500);
const LOOK: Duration = Duration::from_millis(500);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The parts of a core that speak with the leader about replicants.
pub(crate) struct LeaseAgent {
    pub(crate) control: Arc<ControlService>,
    pub(crate) followers: Arc<FeedSubscribers>,
    /// This node, if it serves clients itself.
    pub(crate) own: Option<Origin>,
    pub(crate) observer: Arc<dyn ApplyObserver>,
    pub(crate) watermark: watch::Sender<Revision>,
    /// What the leader has granted last.
    pub(crate) granted: watch::Sender<Option<Arc<LeaseGrant>>>,
    /// How many entries this node has heeded, if it serves clients.
    pub(crate) heeded: watch::Sender<u64>,
    /// Until when this node may serve clients.
    pub(crate) serves_until: watch::Sender<Option<Instant>>,
}

/// Leases of this node and of those who follow it. They count once all is known here that was
/// decided before: others may have got their clients meanwhile.
#[derive(Debug)]
pub(crate) struct LeaseGrant {
    asked: Instant,
    heard: SubscriberReport,
    lives: Vec<Origin>,
    decided: Revision,
}

impl LeaseGrant {
    /// The next one that counts, by the number of entries that are known; none at the end. It
    /// may be one of many, if they come faster than it is known what they need.
    async fn next(
        granted: &mut watch::Receiver<Option<Arc<Self>>>,
        known: &mut watch::Receiver<u64>,
    ) -> Option<Arc<Self>> {
        granted.changed().await.ok()?;
        let grant = granted.borrow_and_update().clone()?;
        let is_enough = |entries: &u64| *entries > grant.decided.get();
        known.wait_for(is_enough).await.ok()?;
        Some(grant)
    }
}

impl LeaseAgent {
    /// Has the leader know once a second who lives.
    pub(crate) async fn renew(self: Arc<Self>) {
        let interval = self.control.core.config().timing.lease_renewal;
        let mut backoff = Backoff::default();
        loop {
            let heard = self.followers.heard();
            let followers = heard.iter().map(|(life, _)| *life);
            let lives: Vec<Origin> = followers.chain(self.own).collect();
            if !lives.is_empty() {
                let asked = Instant::now();
                let answer = self.ask(ControlRequest::Renew { lives }).await;
                let Some(ControlResponse::Renewed { lives, decided }) = answer else {
                    backoff.wait().await;
                    continue;
                };
                backoff.reset();
                self.granted.send_replace(Some(Arc::new(LeaseGrant {
                    asked,
                    heard,
                    lives,
                    decided,
                })));
                tokio::time::sleep(APART).await;
            }
            tokio::select! {
                () = self.followers.arrived.notified() => {}
                () = tokio::time::sleep(interval) => {}
            }
        }
    }

    /// Has those who follow this core know of their leases.
    pub(crate) async fn lease_followers(self: Arc<Self>) {
        let mut granted = self.granted.subscribe();
        let mut applied = self.control.core.watch_applied();
        while let Some(grant) = LeaseGrant::next(&mut granted, &mut applied).await {
            self.followers.lease(&grant.heard, &grant.lives);
        }
    }

    /// Has this node serve as long as it may.
    pub(crate) async fn lease_own(self: Arc<Self>) {
        let lease = self.control.core.config().timing.lease;
        let mut granted = self.granted.subscribe();
        let mut heeded = self.heeded.subscribe();
        while let Some(grant) = LeaseGrant::next(&mut granted, &mut heeded).await {
            if self.own.is_some_and(|own| grant.lives.contains(&own)) {
                self.serves_until.send_replace(Some(grant.asked + lease));
            }
        }
    }

    /// Has it know how far they are, whenever that changes.
    pub(crate) async fn report(self: Arc<Self>) {
        let mut applied = self.control.core.watch_applied();
        let mut backoff = Backoff::default();
        loop {
            let mut heeded = self.followers.take_progress();
            if let Some(own) = self.own {
                let entries = *applied.borrow_and_update();
                self.observer.heeded().await;
                self.heeded.send_replace(entries);
                // Entries are counted from 0, as revisions are.
                heeded.push((own.node, Revision::new(entries.saturating_sub(1))));
            }
            if !heeded.is_empty() {
                let answer = self.ask(ControlRequest::Progress { heeded }).await;
                let Some(ControlResponse::Watermark(revision)) = answer else {
                    backoff.wait().await;
                    self.followers.tell_all_again();
                    continue;
                };
                backoff.reset();
                self.raise(revision);
            }
            tokio::select! {
                () = self.followers.progressed.notified() => {}
                it = applied.changed(), if self.own.is_some() => if it.is_err() { return },
            }
        }
    }

    /// Learns from it how far all nodes are.
    pub(crate) async fn learn(self: Arc<Self>) {
        let mut backoff = Backoff::default();
        loop {
            let known = *self.watermark.borrow();
            match self.ask(ControlRequest::Watermark { known }).await {
                Some(ControlResponse::Watermark(revision)) => {
                    backoff.reset();
                    self.raise(revision);
                }
                _ => {
                    backoff.wait().await;
                    // Another leader has to be told all of it.
                    self.followers.tell_all_again();
                }
            }
        }
    }

    /// The leader's part: declares those down whose leases are over.
    pub(crate) async fn bury(self: Arc<Self>) {
        let core = &self.control.core;
        loop {
            let looked = Instant::now();
            tokio::time::sleep(LOOK).await;
            let metrics = core.metrics();
            if metrics.role != Role::Leader {
                continue;
            }
            let leases = &self.control.leases;
            let leads = self.control.leads_in(metrics.term).await;
            if !leads || metrics.has_lost_majority() || looked.elapsed() > 4 * LOOK {
                // Nobody could be heard: that is not their silence.
                leases.forget(metrics.term);
                continue;
            }
            let at = core.entry_time();
            let expired = core.read_stale(|state| leases.expired(metrics.term, state));
            if expired.value.is_empty() || !self.control.leads_in(metrics.term).await {
                continue;
            }
            for Origin { node, incarnation } in expired.value {
                let name = core.read_stale(|state| {
                    let member = state.view().member(node);
                    member.map(|member| member.name.to_string())
                });
                let name = name.value.unwrap_or_default();
                let expiry = core.config().timing.lease_expiry.as_secs_f32();
                tracing::warn!(
                    name,
                    "a node is given up: nobody has heard of it for {expiry} s"
                );
                let command = Command::GiveUp {
                    node,
                    incarnation,
                    at,
                };
                if let Err(error) = core.propose_within(command, COMMIT_TIMEOUT).await {
                    tracing::warn!(name, %error, "it is not declared down yet");
                }
            }
        }
    }

    fn raise(&self, revision: Revision) {
        self.watermark.send_if_modified(|watermark| {
            let is_more = revision > *watermark;
            *watermark = revision.max(*watermark);
            is_more
        });
    }

    /// None if there is no leader, or it does not answer.
    async fn ask(&self, request: ControlRequest) -> Option<ControlResponse> {
        let core = &self.control.core;
        let leader = core.metrics().leader?;
        if leader == core.node() {
            return self.control.serve(leader, request).await.ok();
        }
        let transport = self.control.transport.get()?;
        control::ask(transport, leader, &request, TIMEOUT)
            .await
            .ok()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_grant_counts_once_all_is_known_that_was_decided_before() {
        let granted = watch::Sender::default();
        let known = watch::Sender::new(3);
        let grant = |decided| {
            granted.send_replace(Some(Arc::new(LeaseGrant {
                asked: Instant::now(),
                heard: Vec::new(),
                lives: Vec::new(),
                decided: Revision::new(decided),
            })));
        };
        let (mut grants, mut entries) = (granted.subscribe(), known.subscribe());
        let mut next = pin!(LeaseGrant::next(&mut grants, &mut entries));
        assert!(next.as_mut().now_or_never().is_none());
        // The entries 0 to 2 are known.
        grant(3);
        assert!(next.as_mut().now_or_never().is_none());
        // Another one does not make it wait for more.
        grant(9);
        known.send_replace(4);
        let counts = next.now_or_never().flatten().unwrap();
        assert_eq!(counts.decided, Revision::new(3));
    }
}

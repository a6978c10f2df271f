//! Answers replicants.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_model::cluster::rules;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::mutant::Mutant;
use quorate_model::protocol::feed::{FeedPoll, FeedRefusal, FeedRequest, FeedResponse, FeedUpdate};
use quorate_model::protocol::wire;
use quorate_model::state::command::Request;
use quorate_transport::{KnownPeer, RefusalLog};
use tokio::sync::watch;
use tokio::time::Instant;

use super::log::FeedLog;
use super::ring::RingRange;
use super::subscribers::FeedSubscribers;
use super::transfers::Transfers;
use crate::metrics::Role;
use crate::state::core::Core;

/// How long a question may be held back when there is no news. Whoever hears nothing for
/// longer takes the core for dead.
const HOLD: Duration = Duration::from_millis(300);

/// A snapshot of so many takes a leader's time from those who wait for commits.
const MANY_ROUTES: usize = 100_000;

pub(crate) struct FeedServer {
    core: Core,
    log: Arc<FeedLog>,
    followers: Arc<FeedSubscribers>,
    transfers: Transfers,
    watermark: watch::Receiver<Revision>,
    refusals: Arc<RefusalLog>,
}

impl FeedServer {
    pub(crate) fn new(
        core: Core,
        log: Arc<FeedLog>,
        followers: Arc<FeedSubscribers>,
        watermark: watch::Receiver<Revision>,
        refusals: Arc<RefusalLog>,
    ) -> Self {
        Self {
            core,
            log,
            followers,
            transfers: Transfers::default(),
            watermark,
            refusals,
        }
    }

    pub(crate) async fn answer(&self, from: &KnownPeer, request: &[u8]) -> Bytes {
        let answer = match FeedRequest::decode(request) {
            Ok(_) if !self.is_member(from) => FeedResponse::Refused(FeedRefusal::Undecided {
                detail: String::from("this core does not know of this life of the node yet"),
            }),
            Ok(FeedRequest::Follow(follow)) => self.follow(from, follow).await,
            Ok(FeedRequest::Snapshot { piece: 0, .. }) if self.leaves_to_others(from.node) => {
                FeedResponse::Refused(FeedRefusal::Leads)
            }
            Ok(FeedRequest::Snapshot { piece, moment }) => {
                self.followers.hear(from.life(), moment, None);
                self.log.renew_pin(from.node);
                let image = || {
                    self.core
                        .read_stale(|state| self.log.begin_snapshot(from.node, state))
                        .value
                };
                self.transfers.piece(from.node, piece, image)
            }
            Ok(FeedRequest::Propose { request }) => match self.propose(from.node, &request).await {
                Ok(outcome) => FeedResponse::Proposed { outcome },
                Err(refusal) => FeedResponse::Refused(refusal),
            },
            Err(error) => FeedResponse::Refused(malformed(error)),
        };
        if let FeedResponse::Refused(refusal) = &answer
            && matches!(
                refusal,
                FeedRefusal::Malformed { .. } | FeedRefusal::NotAllowed { .. }
            )
        {
            let node = from.name.as_str();
            self.refusals.request(node, &refusal.to_string());
        }
        answer.encode().into()
    }

    /// A certificate may outlive the membership that it was made for, and a connection the
    /// life that opened it.
    fn is_member(&self, from: &KnownPeer) -> bool {
        let known = self.core.read_stale(|state| {
            let member = state.view().member(from.node);
            member.map(|member| member.incarnation)
        });
        let is_over = known.value.is_some_and(|known| known > from.incarnation);
        if is_over {
            let detail = format!("it asks in its life {}, which is over", from.incarnation);
            self.refusals.request(from.name.as_str(), &detail);
        }
        known.value.is_some() && !is_over
    }

    /// Whether another core should give that replicant its snapshot. Who comes back has found
    /// none.
    fn leaves_to_others(&self, replicant: NodeId) -> bool {
        let metrics = self.core.metrics();
        let leads_others = metrics.role == Role::Leader && metrics.voters.len() > 1;
        let routes = self.core.read_stale(|state| state.view().route_count());
        leads_others && routes.value >= MANY_ROUTES && self.transfers.turn_away(replicant)
    }

    /// Returns when there is something to be told, or after a while.
    async fn follow(&self, from: &KnownPeer, follow: FeedPoll) -> FeedResponse {
        let heeded = Some(follow.heeded);
        self.followers.hear(from.life(), follow.moment, heeded);
        self.transfers.end(from.node);
        let until = Instant::now() + HOLD;
        let (mut news, mut watermark) = (self.log.watch(), self.watermark.clone());
        loop {
            news.borrow_and_update();
            let known = *watermark.borrow_and_update();
            // Before it is looked how far this core is, which is not less than the lease needs.
            let leased = self.followers.leased(from.node);
            let stretch = match self.log.after(from.node, &follow) {
                Ok(stretch) => stretch,
                Err(why) => return FeedResponse::StartOver(why),
            };
            let stretch = self.mutated(stretch);
            let is_over = Instant::now() >= until;
            if stretch.is_some() || known > follow.watermark || is_over {
                let nothing = FeedUpdate {
                    revision: follow.after,
                    chain: follow.chain,
                    digest: None,
                    changes: Vec::new(),
                    partial: Vec::new(),
                    notices: Vec::new(),
                    end: self.log.end().unwrap_or(follow.after),
                    watermark: known,
                    leased,
                };
                return FeedResponse::Steps(match stretch {
                    None => nothing,
                    Some(stretch) => FeedUpdate {
                        revision: stretch.end.revision,
                        chain: stretch.end.chain,
                        digest: Some(stretch.end.digest),
                        changes: stretch.changes,
                        partial: stretch.partial,
                        notices: stretch.notices,
                        ..nothing
                    },
                });
            }
            tokio::select! {
                // When this core's life ends, there is nothing more to be told.
                Ok(()) = news.changed() => {}
                Ok(()) = watermark.changed() => {}
                () = tokio::time::sleep_until(until) => {}
            }
        }
    }

    fn mutated(&self, stretch: Option<RingRange>) -> Option<RingRange> {
        let mut stretch = stretch?;
        // Not always, or nobody would get anywhere.
        let is_misled = stretch.end.revision.get().is_multiple_of(64);
        let is_mutant = self.core.planted().is(Mutant::FeedOffByOne);
        if is_mutant && is_misled && !stretch.changes.is_empty() {
            stretch.changes.remove(0);
        }
        Some(stretch)
    }

    /// Has the leader write what a replicant wants. Whoever gets no answer asks again, and
    /// is answered as the first time.
    async fn propose(&self, from: NodeId, bytes: &[u8]) -> Result<Vec<u8>, FeedRefusal> {
        let request = wire::decode_request(bytes).map_err(malformed)?;
        if request.origin.node != from {
            let detail = format!("node {from} proposes in the name of {}", request.origin);
            return Err(FeedRefusal::NotAllowed { detail });
        }
        check_commands(&request)?;
        self.core.relay(request, bytes).await
    }
}

fn check_commands(request: &Request) -> Result<(), FeedRefusal> {
    let mut commands = request.commands.iter();
    let node = request.origin.node;
    match commands.find(|command| !rules::may_replicant_propose(node, command)) {
        None => Ok(()),
        Some(_) => Err(FeedRefusal::NotAllowed {
            detail: String::from("it is for cores to propose"),
        }),
    }
}

fn malformed(error: impl ToString) -> FeedRefusal {
    FeedRefusal::Malformed {
        detail: error.to_string(),
    }
}

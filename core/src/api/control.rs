//! Answers what members ask about membership.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use quorate_model::cluster::member::Member;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::rules::{VoterHealth, check_force_leave, check_leave};
use quorate_model::ids::{NodeId, Origin};
use quorate_model::mutant::Mutant;
use quorate_model::protocol::control::{
    ClientReports, ControlRefusal, ControlRequest, ControlResponse, NodeReport,
};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_transport::{ForwardHandler, KnownPeer, Service, Transport};
use tokio::time::Instant;

use crate::lease::table::LeaseTable;
use crate::membership::certificates::certify;
use crate::message_log::shards::{self, Shards};
use crate::metrics::Role;
use crate::node::platform::{FaultPoint, Platform};
use crate::sessions::list::{self, ListedSession};
use crate::state::clock::WallClock;
use crate::state::core::Core;

/// A core that does not answer within this is taken for dead, when it is about
/// leaving, and says nothing, when it is about showing.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_millis(700);
/// What one answer tells of.
pub(crate) const MOST_CLIENTS: u32 = 1_001;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(8);
/// How long the leader may take to find a majority.
const CONFIRM: Duration = Duration::from_secs(1);
/// How long a question may be held back when there is no news.
const HOLD: Duration = Duration::from_secs(1);
/// Shorter than whoever waits for it has.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct ControlService {
    pub(crate) core: Core,
    pub(crate) name: NodeName,
    pub(crate) version: String,
    /// The serials of the authority that signed this node's certificate, and of
    /// the newest that it trusts.
    pub(crate) authority: AtomicU32,
    pub(crate) trusted: AtomicU32,
    pub(crate) transport: std::sync::OnceLock<Transport>,
    pub(crate) surroundings: Arc<dyn Platform>,
    pub(crate) clients: Arc<dyn Fn() -> Option<u64> + Send + Sync>,
    pub(crate) courier: Arc<dyn ForwardHandler>,
    pub(crate) leases: LeaseTable,
    pub(crate) shards: Arc<Shards>,
    pub(crate) clock: Arc<dyn WallClock>,
}

impl ControlService {
    pub(crate) async fn answer(&self, from: &KnownPeer, request: &[u8]) -> Bytes {
        let answer = match ControlRequest::decode(request) {
            Ok(request) if !self.may_ask(from, &request) => {
                Err(not_allowed("this node may not ask for that"))
            }
            Ok(request) => self.serve_peer(from.node, request).await,
            Err(error) => Err(ControlRefusal::Malformed {
                detail: error.to_string(),
            }),
        };
        Bytes::from(answer.unwrap_or_else(ControlResponse::Refused).encode())
    }

    /// A node speaks for itself; for others, cores do.
    fn may_ask(&self, from: &KnownPeer, request: &ControlRequest) -> bool {
        match request {
            ControlRequest::Report => true,
            ControlRequest::Leave { node } => *node == from.node || from.roles.is_core(),
            ControlRequest::ForceLeave { .. } => from.roles.is_core(),
            ControlRequest::TakeOver => self.core.metrics().leader == Some(from.node),
            ControlRequest::Renew { .. }
            | ControlRequest::Progress { .. }
            | ControlRequest::Watermark { .. } => from.roles.is_core(),
            ControlRequest::Certify { .. }
            | ControlRequest::Clients { .. }
            | ControlRequest::Sessions { .. }
            | ControlRequest::NeediestSessions { .. }
            | ControlRequest::Describe { .. } => true,
            ControlRequest::LedShards | ControlRequest::Time => from.roles.is_core(),
        }
    }

    async fn serve_peer(
        &self,
        from: NodeId,
        request: ControlRequest,
    ) -> Result<ControlResponse, ControlRefusal> {
        let is_of_others = match &request {
            ControlRequest::Leave { node } => *node != from,
            ControlRequest::ForceLeave { .. } => true,
            ControlRequest::Report
            | ControlRequest::TakeOver
            | ControlRequest::Renew { .. }
            | ControlRequest::Progress { .. }
            | ControlRequest::Watermark { .. }
            | ControlRequest::Certify { .. }
            | ControlRequest::Clients { .. }
            | ControlRequest::Sessions { .. }
            | ControlRequest::NeediestSessions { .. }
            | ControlRequest::Describe { .. }
            | ControlRequest::LedShards
            | ControlRequest::Time => false,
        };
        // A certificate of the operator's own may be that of a node which has left.
        if is_of_others && self.member(|member| member.id == from).await?.is_none() {
            return Err(not_allowed("this node is no member of the cluster"));
        }
        let is_own_leave = request == ControlRequest::Leave { node: from };
        match self.serve(from, request).await {
            Err(ControlRefusal::NotLeader {
                leader: Some(leader),
            }) if is_own_leave => self.relay_leave(leader, from).await,
            answer => answer,
        }
    }

    /// The leader may not accept the certificate of the node that asks; it would get
    /// nowhere then.
    async fn relay_leave(
        &self,
        leader: NodeId,
        node: NodeId,
    ) -> Result<ControlResponse, ControlRefusal> {
        let transport = self.transport.get();
        let transport = transport.ok_or_else(|| undecided("this node has just started"))?;
        let request = ControlRequest::Leave { node };
        match ask(transport, leader, &request, RELAY_TIMEOUT).await {
            Ok(ControlResponse::Refused(refusal)) => Err(refusal),
            Ok(answer) => Ok(answer),
            Err(detail) => Err(undecided(detail)),
        }
    }

    pub(crate) async fn serve(
        &self,
        from: NodeId,
        request: ControlRequest,
    ) -> Result<ControlResponse, ControlRefusal> {
        match request {
            ControlRequest::Report => Ok(ControlResponse::Report(self.report())),
            ControlRequest::Leave { node } => self.leave(node).await,
            ControlRequest::ForceLeave { name } => self.force_leave(from, &name).await,
            ControlRequest::TakeOver => {
                self.core.take_over(from);
                Ok(ControlResponse::TakingOver)
            }
            ControlRequest::Renew { lives } => self.renew(&lives).await,
            ControlRequest::Progress { heeded } => {
                let term = self.term_of_mine()?;
                let leases = &self.leases;
                self.core
                    .read_stale(|state| leases.progress(term, &heeded, state));
                Ok(ControlResponse::Watermark(*leases.watermark().borrow()))
            }
            ControlRequest::Watermark { known } => {
                self.term_of_mine()?;
                let mut watermark = self.leases.watermark();
                let higher = watermark.wait_for(|watermark| *watermark > known);
                // No news is an answer, too: whoever asks learns that there is a leader.
                let _ = tokio::time::timeout(HOLD, higher).await;
                Ok(ControlResponse::Watermark(*watermark.borrow()))
            }
            ControlRequest::Certify { held } => certify(self, from, &held)
                .map(ControlResponse::Certified)
                .map_err(undecided),
            ControlRequest::Clients { from, limit } => {
                Ok(ControlResponse::Clients(self.served_clients(&from, limit)))
            }
            ControlRequest::Sessions { from, limit } => {
                let listed = list::list(self, ListedSession::From(from), limit);
                Ok(ControlResponse::Sessions(listed.await?))
            }
            ControlRequest::NeediestSessions { limit } => {
                let listed = list::list(self, ListedSession::Neediest, limit);
                Ok(ControlResponse::Sessions(listed.await?))
            }
            ControlRequest::LedShards => Ok(ControlResponse::LedShards(self.shards.led())),
            ControlRequest::Time => Ok(ControlResponse::Time(self.clock.now())),
            ControlRequest::Describe { clients } => {
                let reports = self.courier.describe(clients).await;
                Ok(ControlResponse::Described(reports))
            }
        }
    }

    /// As far as this core knows.
    fn served_clients(&self, from: &str, limit: u32) -> ClientReports {
        // No client has the id that is empty.
        let from = ClientId::new(from).ok();
        let limit = limit.min(MOST_CLIENTS) as usize;
        let found = self.core.read_stale(|state| ClientReports {
            clients: state
                .owners_from(from.as_ref())
                .take(limit)
                .map(|(client, owner)| (client.clone(), owner.node))
                .collect(),
            total: state.owner_count() as u64,
        });
        found.value
    }

    /// The term in which this core leads.
    fn term_of_mine(&self) -> Result<u64, ControlRefusal> {
        let metrics = self.core.metrics();
        match metrics.role {
            Role::Leader => Ok(metrics.term),
            _ => Err(ControlRefusal::NotLeader {
                leader: metrics.leader,
            }),
        }
    }

    /// A leader that was replaced must not keep a node in the belief that it may serve: it
    /// asks a majority first.
    async fn renew(&self, lives: &[Origin]) -> Result<ControlResponse, ControlRefusal> {
        let term = self.term_of_mine()?;
        let confirmed = self.core.read_within(CONFIRM, |state| {
            let lives = lives.iter().filter(|life| {
                let member = state.view().member(life.node);
                member.is_some_and(|it| it.is_up() && it.incarnation == life.incarnation)
            });
            (lives.copied().collect(), state.revision())
        });
        let (up, decided) = confirmed.await.map_err(undecided)?.value;
        if self.term_of_mine()? != term {
            return Err(undecided("the lead has changed meanwhile"));
        }
        let lives = self.leases.renew(term, up, Instant::now());
        Ok(ControlResponse::Renewed { lives, decided })
    }

    /// Whether this core leads in that term, by what a majority says now.
    pub(crate) async fn leads_in(&self, term: u64) -> bool {
        let confirmed = self.core.read_within(CONFIRM, |_| ()).await;
        confirmed.is_ok() && self.term_of_mine().is_ok_and(|mine| mine == term)
    }

    pub(crate) fn report(&self) -> NodeReport {
        let metrics = self.core.metrics();
        let index =
            |revision: Option<quorate_model::ids::Revision>| revision.map_or(0, |it| it.get());
        NodeReport {
            node: metrics.node,
            name: self.name.clone(),
            role: metrics.role,
            term: metrics.term,
            leader: metrics.leader,
            applied: index(metrics.applied),
            last_log: index(metrics.last_log),
            version: self.version.clone(),
            authority: self.authority.load(Relaxed),
            trusted: self.trusted.load(Relaxed),
            clients: (self.clients)(),
        }
    }

    async fn leave(&self, node: NodeId) -> Result<ControlResponse, ControlRefusal> {
        let tier = self.tier().await?;
        let Some(member) = self.member(|member| member.id == node).await? else {
            return Ok(ControlResponse::Gone);
        };
        if member.retiring {
            return Ok(ControlResponse::Leaving);
        }
        check_leave(&tier, node).map_err(not_allowed)?;
        if node == self.core.node() {
            return Ok(ControlResponse::YouLead);
        }
        self.retire(node, node).await
    }

    pub(crate) async fn force_leave(
        &self,
        from: NodeId,
        name: &NodeName,
    ) -> Result<ControlResponse, ControlRefusal> {
        let tier = self.tier().await?;
        let Some(member) = self.member(|member| member.name == *name).await? else {
            return Err(ControlRefusal::UnknownNode { name: name.clone() });
        };
        let answers = member.id == self.core.node() || self.ask_report(member.id).await.is_some();
        check_force_leave(&tier, member.id, answers).map_err(not_allowed)?;
        let unled = match member.roles.is_core() {
            true => shards::unled(self).await,
            false => Vec::new(),
        };
        if !unled.is_empty() {
            return Err(undecided(format_args!(
                "the cores that answer are no majority for shards {unled:?} of the message log; \
                 start those that do not first"
            )));
        }
        self.retire(member.id, from).await
    }

    async fn retire(
        &self,
        node: NodeId,
        asked_by: NodeId,
    ) -> Result<ControlResponse, ControlRefusal> {
        if self.core.planted().is(Mutant::Clinging) {
            return Ok(ControlResponse::Leaving);
        }
        let command = Command::RetireMember { node, asked_by };
        let committed = self.core.propose_within(command, COMMIT_TIMEOUT).await;
        match committed.map_err(undecided)?.reply.granted() {
            Err(rejection) => Err(not_allowed(rejection)),
            Ok(_) => {
                self.surroundings.reach(FaultPoint::LeaveMarked);
                Ok(ControlResponse::Leaving)
            }
        }
    }

    /// The voters, and which of them answer now.
    pub(crate) async fn tier(&self) -> Result<VoterHealth, ControlRefusal> {
        let metrics = self.core.metrics();
        if metrics.role != Role::Leader {
            let leader = metrics.leader;
            return Err(ControlRefusal::NotLeader { leader });
        }
        // Who is leaving already is as good as gone.
        let retiring: BTreeSet<NodeId> = self
            .core
            .read_stale(|state| {
                let members = state.view().members().filter(|member| member.retiring);
                members.map(|member| member.id).collect()
            })
            .value;
        let voters: BTreeSet<NodeId> = metrics.voters.difference(&retiring).copied().collect();
        let asked = voters.iter().map(|node| async move {
            let answers = *node == metrics.node || self.ask_report(*node).await.is_some();
            answers.then_some(*node)
        });
        let alive: BTreeSet<NodeId> = join_all(asked).await.into_iter().flatten().collect();
        Ok(VoterHealth { voters, alive })
    }

    async fn member(
        &self,
        is_it: impl Fn(&Member) -> bool,
    ) -> Result<Option<Member>, ControlRefusal> {
        let read = self.core.read_within(COMMIT_TIMEOUT, |state| {
            state.view().members().find(|member| is_it(member)).cloned()
        });
        Ok(read.await.map_err(undecided)?.value)
    }

    /// What another node says of itself, if it answers soon.
    pub(crate) async fn ask_report(&self, node: NodeId) -> Option<NodeReport> {
        let transport = self.transport.get()?;
        match ask(transport, node, &ControlRequest::Report, REPORT_TIMEOUT).await {
            Ok(ControlResponse::Report(report)) => Some(report),
            _ => None,
        }
    }
}

/// One question to one node.
pub(crate) async fn ask(
    transport: &Transport,
    node: NodeId,
    request: &ControlRequest,
    timeout: Duration,
) -> Result<ControlResponse, String> {
    let call = transport.call(node, Service::Control, request.encode().into(), timeout);
    let answer = call.await.map_err(|error| error.to_string())?;
    ControlResponse::decode(&answer).map_err(|error| error.to_string())
}

fn not_allowed(reason: impl ToString) -> ControlRefusal {
    ControlRefusal::NotAllowed {
        detail: reason.to_string(),
    }
}

pub(crate) fn undecided(reason: impl ToString) -> ControlRefusal {
    ControlRefusal::Undecided {
        detail: reason.to_string(),
    }
}

//! The leader's side of a leave: checks that a member may be removed, and marks it as retiring.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_model::cluster::member::Member;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::rules::{
    LeaveRefusal, VoterHealth, check_force_leave, check_leave, check_room_to_leave,
};
use quorate_model::ids::NodeId;
use quorate_model::message_log::LogAlarm;
use quorate_model::protocol::control::{ControlRefusal, ControlResponse};
use quorate_model::state::command::Command;

use crate::local::platform::{FaultPoint, Platform};
use crate::message_log::shards::Shards;
use crate::metrics::Role;
use crate::peers::client::{Peers, not_allowed, unavailable};

const COMMIT_TIMEOUT: Duration = Duration::from_secs(8);

pub(crate) struct RemovalService {
    pub(crate) peers: Peers,
    pub(crate) shards: Arc<Shards>,
    pub(crate) platform: Arc<dyn Platform>,
}

impl RemovalService {
    /// Starts the voluntary removal of `node`, unless that would lose the quorum or leave its
    /// messages to a full disk. The leader cannot remove itself: it is told to transfer leadership
    /// first.
    pub(crate) async fn leave(&self, node: NodeId) -> Result<ControlResponse, ControlRefusal> {
        let voter_health = self.voter_health().await?;
        let Some(member) = self.find_member(|member| member.id == node).await? else {
            return Ok(ControlResponse::Removed);
        };
        // An earlier request has already started the removal.
        if member.retiring {
            return Ok(ControlResponse::Leaving);
        }
        check_leave(&voter_health, node).map_err(not_allowed)?;
        let room = self.peers.core().read_local(|state| {
            let is_full = |voter| state.view().has_alarm(&LogAlarm::FullDisk(voter));
            check_room_to_leave(&voter_health.voters, node, is_full)
        });
        room.map_err(not_allowed)?;
        if node == self.peers.core().node() {
            return Ok(ControlResponse::MustTransferLeader);
        }
        self.retire(node, node).await
    }

    /// Starts the removal of an unreachable node. Refused if the node still responds, or if the
    /// remaining cores lack a quorum for the cluster state or for a shard of the message log.
    pub(crate) async fn force_leave(
        &self,
        from: NodeId,
        name: &NodeName,
    ) -> Result<ControlResponse, ControlRefusal> {
        let voter_health = self.voter_health().await?;
        let Some(member) = self.find_member(|member| member.name == *name).await? else {
            return Err(ControlRefusal::UnknownNode { name: name.clone() });
        };
        let is_reachable = self.peers.is_reachable(member.id).await;
        check_force_leave(&voter_health, member.id, is_reachable).map_err(not_allowed)?;
        if member.roles.is_core() {
            self.check_shard_quorums().await?;
        }
        self.retire(member.id, from).await
    }

    /// Applies the checks of a forced leave to a core that another wants to replace. Only a core
    /// that still responds is refused as `NotAllowed`; a missing quorum may return.
    pub(crate) async fn check_replacement(
        &self,
        node: NodeId,
    ) -> Result<ControlResponse, ControlRefusal> {
        let (voter_health, is_reachable) =
            tokio::join!(self.voter_health(), self.peers.is_reachable(node));
        if is_reachable {
            return Err(not_allowed(LeaveRefusal::StillAlive));
        }
        check_force_leave(&voter_health?, node, false).map_err(unavailable)?;
        self.check_shard_quorums().await?;
        Ok(ControlResponse::Replaceable)
    }

    async fn check_shard_quorums(&self) -> Result<(), ControlRefusal> {
        let leaderless_shards = self.shards.leaderless(&self.peers).await;
        if !leaderless_shards.is_empty() {
            return Err(unavailable(format_args!(
                "message log shards {leaderless_shards:?} have no quorum among the reachable cores; \
                 start the unreachable cores first"
            )));
        }
        Ok(())
    }

    /// Marks `node` as retiring in the cluster state. A background task on the leader then removes
    /// it from the Raft groups.
    async fn retire(
        &self,
        node: NodeId,
        requested_by: NodeId,
    ) -> Result<ControlResponse, ControlRefusal> {
        let command = Command::RetireMember { node, requested_by };
        let core = self.peers.core();
        let committed = core.propose_with_timeout(command, COMMIT_TIMEOUT).await;
        let reply = committed.map_err(unavailable)?.reply;
        reply.into_result().map_err(not_allowed)?;
        self.platform.fault_point(FaultPoint::LeaveMarked);
        Ok(ControlResponse::Leaving)
    }

    /// Probes the voters and returns which of them are reachable. Fails unless this core is the
    /// leader.
    pub(crate) async fn voter_health(&self) -> Result<VoterHealth, ControlRefusal> {
        let metrics = self.peers.core().metrics();
        if metrics.role != Role::Leader {
            let leader = metrics.leader;
            return Err(ControlRefusal::NotLeader { leader });
        }
        // Members that are already leaving do not count towards the quorum.
        let retiring: BTreeSet<NodeId> = self.peers.core().read_local(|state| {
            let members = state.view().members().filter(|member| member.retiring);
            members.map(|member| member.id).collect()
        });
        let voters: BTreeSet<NodeId> = metrics.voters.difference(&retiring).copied().collect();
        let probes = voters.iter().map(|node| async move {
            let is_reachable = self.peers.is_reachable(*node).await;
            is_reachable.then_some(*node)
        });
        let alive: BTreeSet<NodeId> = join_all(probes).await.into_iter().flatten().collect();
        Ok(VoterHealth { voters, alive })
    }

    /// Looks up a member with a linearizable read.
    pub(crate) async fn find_member(
        &self,
        predicate: impl Fn(&Member) -> bool,
    ) -> Result<Option<Member>, ControlRefusal> {
        let core = self.peers.core();
        let read = core.read_with_timeout(COMMIT_TIMEOUT, |state| {
            let mut members = state.view().members();
            members.find(|member| predicate(member)).cloned()
        });
        Ok(read.await.map_err(unavailable)?.value)
    }
}

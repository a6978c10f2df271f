//! `ClusterHandle`: one interface to this node's cluster role, so that callers need not distinguish
//! cores from replicants.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use quorate_broker::{Committed, Unavailable, UnavailableCause};
use quorate_core::{CoreNode, ProposeError};
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::protocol::control::{ControlRequest, ControlResponse, NodeReport};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Replies;
use quorate_model::state::view::ClusterView;
use quorate_model::timing::Timing;
use quorate_replicant::Replicant;
use quorate_transport::{ClusterClock, MessageLog, Serve, Transport};
use tokio::time::{Instant, sleep, timeout};

/// The most nodes that `diagnose` asks for their status. This many are enough to tell an isolated
/// node from a cluster-wide outage.
const MAX_PROBED_PEERS: usize = 9;
/// Also the interval between probes.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// A lease with less time left is *overdue*: it has missed a renewal.
const MIN_LEASE_LEFT: Duration = Duration::from_millis(400);

const CORE_STAGGER: Duration = Duration::from_millis(300);

/// The result of probing another node that serves clients.
#[derive(Clone, Copy, Debug)]
struct Probe {
    is_core: bool,
    /// `None` if the node did not respond.
    lease_left: Option<Duration>,
}

/// Why a node's lease is not being renewed, judging by the other nodes that serve clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Diagnosis {
    /// Another node is having its lease renewed, or most nodes are silent.
    Isolated,
    /// All nodes respond, and none is having its lease renewed.
    Outage,
    /// Probably an outage, but the silent nodes may be serving behind a partition
    /// (`docs/design/authorization.md`).
    Ambiguous,
}

/// A surviving core explains the silence of other cores, so they do not count towards isolation.
fn diagnose(is_core: bool, probes: &[Probe]) -> Diagnosis {
    let (responding, silent): (Vec<&Probe>, Vec<&Probe>) =
        probes.iter().partition(|probe| probe.lease_left.is_some());
    let has_core = is_core || responding.iter().any(|probe| probe.is_core);
    let missing = silent.iter().filter(|probe| !(has_core && probe.is_core));
    let is_renewed = |probe: &&Probe| probe.lease_left >= Some(MIN_LEASE_LEFT);
    if responding.iter().any(is_renewed) || missing.count() > responding.len() {
        Diagnosis::Isolated
    } else if silent.is_empty() {
        Diagnosis::Outage
    } else {
        Diagnosis::Ambiguous
    }
}

#[derive(Clone)]
pub enum ClusterHandle {
    Core(CoreNode),
    Replicant(Replicant),
}

impl ClusterHandle {
    /// Commits the commands in order and waits until this node has applied them, retrying without a
    /// time limit. Fails if the node has not joined the cluster yet, or if its incarnation ends
    /// because it stops or is marked down.
    pub async fn propose(&self, commands: Vec<Command>) -> Result<Committed, Unavailable> {
        let replies = match self {
            Self::Core(node) => {
                let core = node.core();
                let core =
                    core.ok_or_else(|| Unavailable::other("this node is not in a cluster"))?;
                core.propose_many(commands).await.map_err(from_core)
            }
            Self::Replicant(node) => node.propose(commands).await.map_err(Unavailable::other),
        };
        replies.map(committed)
    }

    pub fn message_log(&self) -> MessageLog {
        match self {
            Self::Core(node) => node.message_log(),
            Self::Replicant(node) => node.message_log(),
        }
    }

    /// Calls `read` with the local view, unless the node has none yet.
    pub fn view(&self, read: impl FnOnce(&ClusterView)) {
        match self {
            Self::Core(node) => node.view(read),
            Self::Replicant(node) => node.view(read),
        }
    }

    pub async fn call(
        &self,
        node: NodeId,
        request: ControlRequest,
    ) -> Result<ControlResponse, String> {
        match self {
            Self::Core(core) => core.call_member(node, request).await,
            Self::Replicant(replicant) => replicant.call(node, request).await,
        }
    }

    /// The cores to send cluster-level requests to, in order of preference. A core returns only
    /// itself; a replicant lists its upstream first.
    pub fn cores(&self) -> Vec<NodeId> {
        let node = match self {
            Self::Core(node) => {
                let own_id = node
                    .identity()
                    .membership()
                    .map(|membership| membership.node);
                return own_id.into_iter().collect();
            }
            Self::Replicant(node) => node,
        };
        let upstream = node.upstream().map(|(core, _)| core);
        let mut cores: Vec<NodeId> = upstream.into_iter().collect();
        node.view(|view| {
            let members = view.members().filter(|member| member.is_staying_core());
            let members = members.map(|core| core.id);
            cores.extend(members.filter(|core| Some(*core) != upstream));
        });
        cores
    }

    /// Runs `attempt` on the `cores`, and returns the first success. Each attempt starts a little
    /// after the previous one, whether or not that has finished, so that a dead core costs
    /// little time.
    pub async fn first_core<T, E, F>(&self, attempt: impl Fn(NodeId) -> F) -> Option<T>
    where
        F: Future<Output = Result<T, E>>,
    {
        let attempt = &attempt;
        let attempts = (0..).zip(self.cores()).map(|(position, core)| async move {
            if position > 0 {
                sleep(CORE_STAGGER * position).await;
            }
            attempt(core).await
        });
        let mut attempts: FuturesUnordered<_> = attempts.collect();
        loop {
            if let Ok(result) = attempts.next().await? {
                return Some(result);
            }
        }
    }

    /// This node's own status. `None` while a core is not in a cluster.
    pub fn report(&self) -> Option<NodeReport> {
        match self {
            Self::Core(node) => node.report(),
            Self::Replicant(node) => Some(node.report()),
        }
    }

    /// `None` while this node is not in a cluster.
    pub fn transport(&self) -> Option<Transport> {
        match self {
            Self::Core(node) => node.transport(),
            Self::Replicant(node) => node.upstream().map(|(_, transport)| transport),
        }
    }

    /// Sets the handler of the requests that other nodes send to `Service::Admin`.
    pub fn set_admin_handler(&self, handler: Arc<dyn Serve>) {
        match self {
            Self::Core(node) => node.set_admin_handler(handler),
            Self::Replicant(node) => node.set_admin_handler(handler),
        }
    }

    /// The revision of this node's view, less any trailing quiet entries if it is a core. Other
    /// nodes get a core's promptly, and a replicant's within a heartbeat.
    pub fn announced_revision(&self) -> Revision {
        match self {
            Self::Core(node) => node.announced_revision(),
            Self::Replicant(_) => {
                let mut revision = Revision::default();
                self.view(|view| revision = view.revision());
                revision
            }
        }
    }

    pub fn timing(&self) -> &Timing {
        match self {
            Self::Core(node) => node.timing(),
            Self::Replicant(node) => node.timing(),
        }
    }

    /// The clock of all stored deadlines.
    pub fn clock(&self) -> &ClusterClock {
        match self {
            Self::Core(node) => node.cluster_clock(),
            Self::Replicant(node) => node.cluster_clock(),
        }
    }

    /// Converts stored times for display. Locks the view.
    pub fn clock_offset(&self) -> ClockOffset {
        let mut offset = ClockOffset::default();
        self.view(|view| offset = view.clock_offset());
        offset
    }

    /// How many cores must vote before this newly formed cluster serves clients; 0 once they have.
    pub fn awaited_cores(&self) -> u16 {
        let mut count = 0;
        self.view(|view| count = view.cluster().map_or(0, |cluster| cluster.awaited_cores));
        count
    }

    pub fn lease_deadline(&self) -> Option<Instant> {
        match self {
            Self::Core(node) => node.lease_deadline(),
            Self::Replicant(node) => node.lease_deadline(),
        }
    }

    pub(crate) fn is_lease_overdue(&self) -> bool {
        self.lease_deadline()
            .is_none_or(|deadline| deadline < Instant::now() + MIN_LEASE_LEFT)
    }

    /// Probes some of the other nodes, to find out whether this one lacks a renewal because the
    /// cores have failed or because it is isolated. Cores that serve no clients are not probed,
    /// because losing them affects all nodes equally.
    pub(crate) async fn diagnose(&self) -> Diagnosis {
        let mut others: Option<Vec<(NodeId, bool)>> = None;
        self.view(|view| {
            // `is_replicant` also holds for a core that serves clients.
            let serving = view
                .members()
                .filter(|member| member.is_up() && member.roles.is_replicant());
            let serving: Vec<(NodeId, bool)> = serving
                .map(|member| (member.id, member.roles.is_core()))
                .collect();
            // Probe the next nodes in ID order, wrapping around, to spread the load evenly.
            let local_index = serving.partition_point(|(id, _)| Some(*id) < view.local_node());
            let ring = serving.iter().cycle().skip(local_index).take(serving.len());
            let ring = ring.filter(|(id, _)| Some(*id) != view.local_node());
            others = Some(ring.take(MAX_PROBED_PEERS).copied().collect());
        });
        // A node has no view while it rejoins, and so cannot know that it is the only one.
        let Some(others) = others else {
            return Diagnosis::Isolated;
        };
        let probes = others.into_iter().map(|(node, is_core)| async move {
            let limit = self.timing().with_latency(PROBE_TIMEOUT);
            let call = timeout(limit, self.call(node, ControlRequest::Report));
            let lease_left = match call.await {
                Ok(Ok(ControlResponse::Report(report))) => {
                    Some(Duration::from_millis(report.lease_left_ms))
                }
                _ => None,
            };
            Probe {
                is_core,
                lease_left,
            }
        });
        let probes = join_all(probes).await;
        diagnose(matches!(self, Self::Core(_)), &probes)
    }

    pub(crate) fn watermark(&self) -> Revision {
        match self {
            Self::Core(node) => node.watermark(),
            Self::Replicant(node) => node.watermark(),
        }
    }

    /// Waits until every node that serves clients has applied `revision` or is suspended. Returns
    /// false if this is a core and its incarnation stops first.
    pub async fn wait_until_visible(&self, revision: Revision) -> bool {
        match self {
            Self::Core(node) => node.wait_applied_by_all(revision).await,
            Self::Replicant(node) => {
                node.wait_until_visible(revision).await;
                true
            }
        }
    }

    pub async fn failed(&self) -> String {
        match self {
            Self::Core(node) => node.failed().await,
            Self::Replicant(node) => node.failed().await,
        }
    }

    pub async fn shutdown(&self) {
        match self {
            Self::Core(node) => node.shutdown().await,
            Self::Replicant(node) => {
                node.deregister().await;
                node.shutdown().await;
            }
        }
    }
}

fn from_core(error: ProposeError) -> Unavailable {
    let cause = if matches!(error, ProposeError::NotFinalized { .. }) {
        UnavailableCause::NotFinalized
    } else {
        UnavailableCause::Other
    };
    Unavailable {
        cause,
        reason: error.to_string(),
    }
}

fn committed(Replies { revision, replies }: Replies) -> Committed {
    Committed { revision, replies }
}

#[cfg(test)]
mod tests {
    use super::Diagnosis::{Ambiguous, Isolated, Outage};
    use super::*;

    #[test]
    fn unfinalized_upgrade_is_told_from_other_failures() {
        let not_finalized = from_core(ProposeError::NotFinalized { required: 4 });
        assert_eq!(not_finalized.cause, UnavailableCause::NotFinalized);
        let timed_out = from_core(ProposeError::Timeout);
        assert_eq!(timed_out.cause, UnavailableCause::Other);
    }

    #[test]
    fn outage_is_told_from_isolation() {
        let probe = |is_core, millis: Option<u64>| Probe {
            is_core,
            lease_left: millis.map(Duration::from_millis),
        };
        let [silent, overdue, serving] =
            [None, Some(200), Some(800)].map(|left| probe(false, left));
        let [silent_core, fenced_core, serving_core] =
            [None, Some(0), Some(800)].map(|left| probe(true, left));
        for (is_core, probes, expected) in [
            (false, vec![], Outage),
            (false, vec![overdue, fenced_core], Outage),
            (false, vec![overdue, silent], Ambiguous),
            (false, vec![overdue, serving], Isolated),
            (false, vec![silent], Isolated),
            (false, vec![overdue, silent, silent], Isolated),
            (false, vec![silent_core, silent_core, silent_core], Isolated),
            (
                false,
                vec![silent_core, silent_core, fenced_core],
                Ambiguous,
            ),
            (true, vec![silent_core, silent_core], Ambiguous),
            (true, vec![silent_core, serving_core], Isolated),
            (true, vec![silent_core, silent_core, silent], Isolated),
        ] {
            assert_eq!(diagnose(is_core, &probes), expected, "{probes:?}");
        }
    }
}

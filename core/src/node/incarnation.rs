//! How a life of a core stands with its cluster, which has to know when it begins and ends.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::Incarnation;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, RequestRejection};
use quorate_transport::{Backoff, Refusal};
use tokio::sync::watch;

use crate::membership::admission;
use crate::node::active_member::{ActiveMember, GOODBYE};
use crate::node::core_node::NodeContext;
use crate::raft::propose::proposer::ProposeError;

/// How often a node without a vote asks others whether it is still wanted.
const DOUBT_PAUSE: Duration = Duration::from_secs(3);

/// How this life stands with the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum IncarnationStatus {
    /// The cluster does not know yet that this life has begun.
    Unannounced,
    Up,
    /// The cluster has given this life up, after it was not heard of for a lease.
    Lapsed,
    /// The cluster has removed the node.
    Removed,
    /// The cluster knows a later life of this node: its data was copied, or
    /// set back to an older state.
    Outlived {
        detail: String,
    },
}

impl ActiveMember {
    /// So that nobody has to wait until the lease of a node that served clients is over.
    pub(crate) async fn say_down(&self) {
        let serves = self.core.read_stale(|state| {
            let own = state.view().member(self.node);
            own.is_some_and(|own| own.roles.is_replicant())
        });
        if serves.value && *self.outlook.borrow() == IncarnationStatus::Up {
            let down = Command::MemberDown {
                node: self.node,
                incarnation: self.transport.incarnation(),
            };
            // Without a majority, it ends by itself.
            let _ = self.core.propose_within(down, GOODBYE).await;
        }
    }
}

/// Tells the cluster that this life has begun, again and again until it knows;
/// then watches whether it is still wanted.
pub(crate) async fn announce(
    world: Arc<NodeContext>,
    life: Arc<ActiveMember>,
    incarnation: Incarnation,
    outlook: watch::Sender<IncarnationStatus>,
) {
    let ended = tokio::select! {
        biased;
        ended = judged(&life) => ended,
        ended = announce_until_known(&world, &life, incarnation, &outlook) => ended,
    };
    outlook.send_replace(ended);
}

/// Waits until a core says that this life is over.
async fn judged(life: &ActiveMember) -> IncarnationStatus {
    let mut verdict = life.transport.watch_verdict();
    let judged = verdict.wait_for(Option::is_some).await;
    let judged = judged.ok().and_then(|verdict| verdict.clone());
    match judged {
        Some(Refusal::Removed { .. }) => IncarnationStatus::Removed,
        Some(refusal) => outlived(refusal.to_string()),
        // The transport has ended, and this life with it.
        None => std::future::pending().await,
    }
}

async fn announce_until_known(
    world: &NodeContext,
    life: &ActiveMember,
    incarnation: Incarnation,
    outlook: &watch::Sender<IncarnationStatus>,
) -> IncarnationStatus {
    let mut changed = life.roster.watch();
    let mut backoff = Backoff::default();
    loop {
        match propose_up(world, life, incarnation).await {
            Ok(()) => break,
            Err(Some(end)) => return end,
            Err(None) => backoff.wait().await,
        }
    }
    outlook.send_replace(IncarnationStatus::Up);
    loop {
        let node = life.node;
        let (is_entombed, is_down) = life
            .core
            .read_stale(|state| {
                let member = state.view().member(node);
                let is_down = member.is_some_and(|it| !it.is_up() && it.incarnation == incarnation);
                (state.is_entombed(node), is_down)
            })
            .value;
        if is_entombed {
            return IncarnationStatus::Removed;
        }
        if is_down {
            return IncarnationStatus::Lapsed;
        }
        tokio::select! {
            biased;
            it = changed.changed() => if it.is_err() {
                // Nothing is applied any more: this life is ending.
                std::future::pending::<()>().await;
            },
            () = tokio::time::sleep(DOUBT_PAUSE) => ask_around(life).await,
        }
    }
}

/// A node without a vote calls nobody. Its removal is an entry that only the
/// leader of that moment may have sent it; any core tells it when it calls, by
/// refusing it, see [`judged`].
async fn ask_around(life: &ActiveMember) {
    let node = life.node;
    if life.core.metrics().voters.contains(&node) {
        return;
    }
    let peers = life.core.read_stale(|state| admission::peers(state, node));
    for peer in peers.value {
        life.control.ask_report(peer.node).await;
    }
}

async fn propose_up(
    world: &NodeContext,
    life: &ActiveMember,
    incarnation: Incarnation,
) -> Result<(), Option<IncarnationStatus>> {
    let command = Command::MemberUp {
        incarnation,
        addresses: world.settings.advertise.clone(),
        version: world.settings.version.clone(),
    };
    match life.core.propose(command).await {
        Ok(committed) => match committed.reply.granted() {
            Err(Rejection::OtherIncarnation { current, .. }) => {
                Err(Some(outlived(format!("it has seen incarnation {current}"))))
            }
            Err(rejection) => {
                tracing::error!(%rejection, "the cluster does not take this node's announcement");
                Err(None)
            }
            Ok(_) => Ok(()),
        },
        Err(ProposeError::Rejected(RequestRejection::Entombed { .. })) => {
            Err(Some(IncarnationStatus::Removed))
        }
        Err(ProposeError::Rejected(RequestRejection::Down { .. })) => {
            Err(Some(IncarnationStatus::Lapsed))
        }
        Err(ProposeError::Rejected(rejection @ RequestRejection::OldIncarnation { .. })) => {
            Err(Some(outlived(rejection.to_string())))
        }
        // Not formed yet, or not admitted yet as far as the leader knows.
        Err(_) => Err(None),
    }
}

fn outlived(detail: String) -> IncarnationStatus {
    IncarnationStatus::Outlived { detail }
}

//! The bootstrap protocol: how new cores (nodes that run Raft) form exactly one cluster.
//!
//! One core, the *founder*, creates the cluster. It first needs a *promise* from enough cores: a
//! record on their disks that they will form a cluster with no other founder. Each core repeatedly
//! probes all discovered addresses and passes the results to `BootstrapState::step`. With N =
//! `cluster.bootstrap_expect`:
//!
//! ```text
//! every discovered core responds, there are at least N, and the set has settled
//!   `- the one with the lowest name becomes the founder and promises itself
//!        `- it asks the next lowest for the same promise
//!             `- with N promises it forms the cluster; the others see it and join
//! ```
//!
//! A node holds one promise at a time, and releases it only after the founder has released its own.
//! With fewer than 2N nodes, two founders can therefore never both collect N promises, whatever the
//! network does. Larger sets rely on the settle time, which lets the nodes discover each other
//! before any becomes a founder.

use std::collections::BTreeSet;

use crate::cluster::node_name::NodeName;
use crate::cluster::probe::{BootstrapPromise, ProbeResponse};
use crate::ids::{ClusterId, NodeId};
use crate::timing::Timing;

/// One node's bootstrap state machine.
#[derive(Clone, Debug)]
pub struct BootstrapState {
    node: NodeId,
    name: NodeName,
    /// The number of cores needed to form a cluster. `None` if this node only joins existing
    /// clusters.
    expected_cores: Option<u16>,
    /// The time (ms) since which the set of responding cores has been unchanged, and that set.
    /// `None` while any address is unresponsive.
    stable_set: Option<(u64, BTreeSet<NodeId>)>,
    /// How long `stable_set` must stay unchanged to count as settled.
    settle_ms: u64,
}

/// The result of probing every discovered address once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeRound {
    /// This node's own promise when the round started.
    pub promise_at_start: Option<BootstrapPromise>,
    pub responses: Vec<ProbeResponse>,
    /// One message per unresponsive address that may belong to a core, with the cause.
    pub failures: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapAction {
    Wait(WaitReason),
    Join(ClusterId),
    /// Become the founder: make a promise to this node itself, if it still holds none.
    Propose,
    /// Ask these nodes for the promise that this node, the founder, has made.
    RequestPromises(Vec<NodeId>),
    /// Discard this node's promise, which is no longer valid.
    ReleasePromise,
    /// Form the cluster: enough promises have been collected.
    Form,
}

/// Why bootstrap cannot proceed yet. The messages are shown to operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WaitReason {
    #[error(
        "no existing cluster found yet; to form one, set cluster.bootstrap_expect on all cores, \
or run `quorate node init` on one"
    )]
    NoCluster,
    #[error("found {present} of {expected} cores")]
    TooFewCores { present: usize, expected: u16 },
    /// An address does not respond, and may belong to a core that already has a cluster.
    #[error("{detail}")]
    Unreachable { detail: String },
    #[error("found all {present} cores; waiting in case more appear")]
    Settling { present: usize },
    #[error("waiting for {founder} to form the cluster")]
    AwaitingFounder { founder: NodeName },
    #[error("this node has promised to form a cluster with {founder}, which is not responding")]
    FounderUnreachable { founder: NodeName },
    #[error("{name} has promised to form a cluster with {founder}, which is not responding")]
    PeerPromisedElsewhere { name: NodeName, founder: NodeName },
    #[error(
        "{name} is joining a cluster that this node has not found yet; if that cluster no longer \
exists, run `quorate node leave` on {name}"
    )]
    PeerJoining { name: NodeName },
    #[error("found two clusters with this name, {first} and {second}; stop one of them")]
    TwoClusters { first: ClusterId, second: ClusterId },
    #[error(
        "{name} expects {theirs} cores but this node expects {ours}; \
set cluster.bootstrap_expect to the same value on both"
    )]
    ExpectedCoresMismatch {
        name: NodeName,
        theirs: u16,
        ours: u16,
    },
    #[error("two nodes are named {name}; give each a unique node.name")]
    DuplicateName { name: NodeName },
}

impl BootstrapState {
    pub const fn new(
        node: NodeId,
        name: NodeName,
        expected_cores: Option<u16>,
        timing: &Timing,
    ) -> Self {
        Self {
            node,
            name,
            expected_cores,
            stable_set: None,
            settle_ms: timing.bootstrap_settle.as_millis() as u64,
        }
    }

    /// Whether this state was created with these arguments. If not, the caller starts a new one.
    pub fn is_configured_for(&self, node: NodeId, expected_cores: Option<u16>) -> bool {
        self.node == node && self.expected_cores == expected_cores
    }

    /// Decides the next action after a probe round. `promise` is the promise currently on this
    /// node's disk.
    pub fn step(
        &mut self,
        now_ms: u64,
        promise: Option<&BootstrapPromise>,
        round: &ProbeRound,
    ) -> BootstrapAction {
        let others = self.other_cores(&round.responses);
        let present = self.record_present(now_ms, &others, &round.failures);
        if let Some(action) = join_existing_cluster(&others) {
            return action;
        }
        let Some(expected) = self.expected_cores else {
            return BootstrapAction::Wait(WaitReason::NoCluster);
        };
        // This node's promise changed during the round, so the responses may predate it.
        if promise != round.promise_at_start.as_ref() {
            return BootstrapAction::Wait(WaitReason::AwaitingFounder {
                founder: promise
                    .map_or_else(|| self.name.clone(), |promise| promise.founder_name.clone()),
            });
        }
        match promise {
            Some(own) if own.founder == self.node => {
                let all_responded = round.failures.is_empty();
                self.step_as_founder(own, expected, &others, all_responded)
            }
            Some(promise) => step_as_supporter(promise, &others),
            None => self.step_unpromised(now_ms, expected, &others, round, present),
        }
    }

    /// The other cores, deduplicated by node ID. If a node responded at several addresses and its
    /// state changed in between, keeps the most committed response (in a cluster, then promised).
    fn other_cores<'a>(&self, responses: &'a [ProbeResponse]) -> Vec<&'a ProbeResponse> {
        let mut others: Vec<&ProbeResponse> = responses
            .iter()
            .filter(|peer| peer.node != self.node && peer.roles.is_core())
            .collect();
        others.sort_by_key(|peer| (peer.node, peer.cluster.is_none(), peer.promise.is_none()));
        others.dedup_by_key(|peer| peer.node);
        others
    }

    /// Updates `stable_set` and returns the number of responding cores, including this node.
    fn record_present(
        &mut self,
        now_ms: u64,
        others: &[&ProbeResponse],
        failures: &[String],
    ) -> usize {
        let mut present: BTreeSet<NodeId> = others.iter().map(|peer| peer.node).collect();
        present.insert(self.node);
        let count = present.len();
        if !failures.is_empty() {
            self.stable_set = None;
        } else if self
            .stable_set
            .as_ref()
            .is_none_or(|(_, previous)| *previous != present)
        {
            self.stable_set = Some((now_ms, present));
        }
        count
    }

    fn has_settled(&self, now_ms: u64) -> bool {
        let since = self.stable_set.as_ref().map(|(since, _)| *since);
        since.is_some_and(|since| now_ms.saturating_sub(since) >= self.settle_ms)
    }

    /// The founder's step: collects promises until it has `expected`, including its own.
    fn step_as_founder(
        &self,
        own: &BootstrapPromise,
        expected: u16,
        others: &[&ProbeResponse],
        all_responded: bool,
    ) -> BootstrapAction {
        let expected = usize::from(expected);
        let has_promised = |peer: &&&ProbeResponse| peer.promise.as_ref() == Some(own);
        let missing = expected.saturating_sub(1 + others.iter().filter(has_promised).count());
        if missing == 0 {
            return BootstrapAction::Form;
        }
        let mut available: Vec<&&ProbeResponse> = others
            .iter()
            .filter(|peer| is_available(peer) && peer.expected_cores == self.expected_cores)
            .collect();
        available.sort_unstable_by_key(|peer| (&peer.name, peer.node));
        if available.len() >= missing {
            let targets = available.iter().take(missing).map(|peer| peer.node);
            return BootstrapAction::RequestPromises(targets.collect());
        }
        // Too few cores are available. If founders compete, all but the one with the lowest name
        // back off by releasing their promise.
        let rivals = others.iter().filter_map(|peer| peer.promise.as_ref());
        let rivals = rivals.filter(|promise| *promise != own);
        match rivals.min_by_key(|promise| (&promise.founder_name, promise.founder)) {
            // Back off only if every core responded: unresponsive ones may hold the missing
            // promises.
            Some(rival)
                if all_responded
                    && (&rival.founder_name, rival.founder) < (&self.name, self.node) =>
            {
                BootstrapAction::ReleasePromise
            }
            _ => BootstrapAction::Wait(WaitReason::TooFewCores {
                present: expected - missing + available.len(),
                expected: expected as u16,
            }),
        }
    }

    /// The step of a node without a promise: waits, or becomes the founder if it has the lowest
    /// name.
    fn step_unpromised(
        &self,
        now_ms: u64,
        expected: u16,
        others: &[&ProbeResponse],
        round: &ProbeRound,
        present: usize,
    ) -> BootstrapAction {
        if let Some(reason) = self.find_conflict(expected, others) {
            return BootstrapAction::Wait(reason);
        }
        if let Some(detail) = round.failures.first() {
            let detail = detail.clone();
            return BootstrapAction::Wait(WaitReason::Unreachable { detail });
        }
        // If another node is already a founder, wait for it. Ignore founders without
        // `expected_cores`: they were told to form a cluster alone and do not retry by themselves.
        let mut participants = others.iter().filter(|peer| peer.expected_cores.is_some());
        let founder = participants.find_map(|peer| {
            let promise = peer.promise.as_ref()?;
            (promise.founder == peer.node).then(|| peer.name.clone())
        });
        if let Some(founder) = founder {
            return BootstrapAction::Wait(WaitReason::AwaitingFounder { founder });
        }
        let available = others
            .iter()
            .filter(|peer| is_available(peer) && peer.expected_cores.is_some());
        if 1 + available.clone().count() < usize::from(expected) {
            // No peer that takes part is a founder (see above), so a peer's promise is reported as
            // one to a founder that is not responding.
            let promised = others
                .iter()
                .find_map(|peer| Some((peer, peer.promise.as_ref()?)));
            return BootstrapAction::Wait(match promised {
                Some((peer, promise)) => WaitReason::PeerPromisedElsewhere {
                    name: peer.name.clone(),
                    founder: promise.founder_name.clone(),
                },
                None => WaitReason::TooFewCores { present, expected },
            });
        }
        if !self.has_settled(now_ms) {
            return BootstrapAction::Wait(WaitReason::Settling { present });
        }
        let lowest = available.map(|peer| (&peer.name, peer.node)).min();
        match lowest {
            Some((name, node)) if (name, node) < (&self.name, self.node) => {
                let founder = name.clone();
                BootstrapAction::Wait(WaitReason::AwaitingFounder { founder })
            }
            _ => BootstrapAction::Propose,
        }
    }

    /// Returns a reason not to form a cluster with `others` at all, if there is one.
    fn find_conflict(&self, ours: u16, others: &[&ProbeResponse]) -> Option<WaitReason> {
        let mut names = BTreeSet::from([&self.name]);
        others.iter().find_map(|peer| {
            let name = peer.name.clone();
            if !names.insert(&peer.name) {
                return Some(WaitReason::DuplicateName { name });
            }
            if peer.is_joining {
                return Some(WaitReason::PeerJoining { name });
            }
            let theirs = peer.expected_cores.filter(|theirs| *theirs != ours)?;
            Some(WaitReason::ExpectedCoresMismatch { name, theirs, ours })
        })
    }
}

/// Whether a node that holds the promise `held` may give the promise `requested`.
pub fn may_promise(held: Option<&BootstrapPromise>, requested: &BootstrapPromise) -> bool {
    held.is_none_or(|held| held == requested)
}

/// Whether the node is free to give a promise.
fn is_available(response: &ProbeResponse) -> bool {
    response.promise.is_none() && !response.is_joining && response.cluster.is_none()
}

/// The action to take if any other core already belongs to a cluster. `None` if none does.
fn join_existing_cluster(others: &[&ProbeResponse]) -> Option<BootstrapAction> {
    let clusters: BTreeSet<ClusterId> = others.iter().filter_map(|peer| peer.cluster).collect();
    let mut clusters = clusters.into_iter();
    let first = clusters.next()?;
    Some(match clusters.next() {
        Some(second) => BootstrapAction::Wait(WaitReason::TwoClusters { first, second }),
        None => BootstrapAction::Join(first),
    })
}

/// The step of a node that has promised another founder: it keeps the promise for as long as the
/// founder does.
fn step_as_supporter(promise: &BootstrapPromise, others: &[&ProbeResponse]) -> BootstrapAction {
    let founder = promise.founder_name.clone();
    let is_founder = |peer: &&&ProbeResponse| peer.node == promise.founder;
    match others.iter().find(is_founder) {
        // A founder that is joining a cluster may still return to its promise.
        Some(response) if response.promise.as_ref() == Some(promise) || response.is_joining => {
            BootstrapAction::Wait(WaitReason::AwaitingFounder { founder })
        }
        // The founder has released its promise, so this node may do so too.
        Some(_) => BootstrapAction::ReleasePromise,
        // Another node ID under the founder's name means that the founder lost its disk, and its
        // promise with it.
        None if others.iter().any(|peer| peer.name == founder) => BootstrapAction::ReleasePromise,
        None => BootstrapAction::Wait(WaitReason::FounderUnreachable { founder }),
    }
}

#[cfg(test)]
mod tests;

//! How cores that start for the first time come to form one cluster, and not two.
//!
//! ```text
//! all that were found answer, are N or more, and the same for a while
//!   `- the lowest of them promises itself to form a cluster
//!        `- asks the next lowest for the same promise
//!             `- has N promises: forms it; the others see that, and join
//! ```
//!
//! A node has one promise at a time, and lets go of it only when its founder has. Of fewer than
//! 2 N nodes no two founders can have N promises, whoever sees whom. The time of waiting is for
//! those that are more: it gives them the chance to see each other first.

use std::collections::BTreeSet;

use crate::cluster::node_name::NodeName;
use crate::cluster::probe::{BootstrapPromise, ProbeResponse};
use crate::ids::{ClusterId, NodeId};
use crate::mutant::{ActiveMutant, Mutant};
use crate::timing::Timing;

/// One node's part in it.
#[derive(Clone, Debug)]
pub struct BootstrapState {
    node: NodeId,
    name: NodeName,
    /// None: this node joins a cluster, and forms none.
    expects: Option<u16>,
    /// Since when these are there, and answer.
    steady: Option<(u64, BTreeSet<NodeId>)>,
    settle_ms: u64,
    planted: ActiveMutant,
}

/// What came of asking everybody that was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeRound {
    /// This node's own promise when it began to ask.
    pub began_with: Option<BootstrapPromise>,
    pub seen: Vec<ProbeResponse>,
    /// Where somebody may be who did not answer, and why.
    pub silent: Vec<String>,
}

/// What a node does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapAction {
    Wait(WaitReason),
    Join(ClusterId),
    /// It promises itself to form a cluster, if it still has no promise.
    Propose,
    /// These are asked for the promise that this node has given itself.
    Ask(Vec<NodeId>),
    /// Its promise is void.
    Release,
    /// It forms the cluster that it has promised to form.
    Form,
}

/// Why nothing happens yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WaitReason {
    #[error(
        "no core of a cluster was found yet; to form one, set cluster.bootstrap_expect on all cores, \
         or run `quorate node init` on one"
    )]
    ForCluster,
    #[error("{present} of {expected} cores are there")]
    ForCores { present: usize, expected: u16 },
    /// A core may be there that has a cluster.
    #[error("{silent}")]
    ForAnswer { silent: String },
    #[error("all {present} cores are there; waiting whether others come")]
    Steady { present: usize },
    #[error("{founder} is to form the cluster")]
    ForFounder { founder: NodeName },
    #[error("this node has promised to form a cluster with {founder}, which does not answer")]
    FounderSilent { founder: NodeName },
    #[error("{name} has promised to form a cluster with {founder}, which does not answer")]
    Promised { name: NodeName, founder: NodeName },
    #[error(
        "{name} is on its way into a cluster that this node does not see yet; if there is none any \
         more, run `quorate node leave` there"
    )]
    ForJoiner { name: NodeName },
    #[error("there are two clusters of this name, {one} and {other}; stop one of them")]
    TwoClusters { one: ClusterId, other: ClusterId },
    #[error("{name} expects {theirs} cores, this node {ours}; set cluster.bootstrap_expect alike")]
    OtherNumber {
        name: NodeName,
        theirs: u16,
        ours: u16,
    },
    #[error("two nodes are called {name}; give each a name of its own")]
    SameName { name: NodeName },
}

impl WaitReason {
    /// Whether somebody has to do something.
    pub const fn needs_help(&self) -> bool {
        matches!(
            self,
            Self::TwoClusters { .. } | Self::OtherNumber { .. } | Self::SameName { .. }
        )
    }
}

impl BootstrapState {
    pub const fn new(
        node: NodeId,
        name: NodeName,
        expects: Option<u16>,
        timing: &Timing,
        planted: ActiveMutant,
    ) -> Self {
        Self {
            node,
            name,
            expects,
            steady: None,
            settle_ms: timing.bootstrap_settle.as_millis() as u64,
            planted,
        }
    }

    pub fn is_of(&self, node: NodeId, expects: Option<u16>) -> bool {
        self.node == node && self.expects == expects
    }

    /// `promise` is what this node has on its disk now.
    pub fn step(
        &mut self,
        now_ms: u64,
        promise: Option<&BootstrapPromise>,
        round: &ProbeRound,
    ) -> BootstrapAction {
        let others = self.others(&round.seen);
        let present = self.note_present(now_ms, &others, &round.silent);
        if let Some(step) = join(&others) {
            return step;
        }
        let Some(expected) = self.expects else {
            return BootstrapAction::Wait(WaitReason::ForCluster);
        };
        // Who answered before this node gave its word may not have heard of it.
        if promise != round.began_with.as_ref() {
            return BootstrapAction::Wait(WaitReason::ForFounder {
                founder: promise.map_or_else(|| self.name.clone(), |it| it.founder_name.clone()),
            });
        }
        match promise {
            Some(own) if own.founder == self.node => {
                let has_heard_all = round.silent.is_empty();
                self.gather(own, expected, &others, has_heard_all)
            }
            Some(given) => follow(given, &others),
            None => self.begin(now_ms, expected, &others, round, present),
        }
    }

    /// Each once, at however many addresses it was met; by what binds it most if it has changed
    /// meanwhile.
    fn others<'a>(&self, seen: &'a [ProbeResponse]) -> Vec<&'a ProbeResponse> {
        let mut others: Vec<&ProbeResponse> = seen
            .iter()
            .filter(|it| it.node != self.node && self.counts(it))
            .collect();
        others.sort_by_key(|it| (it.node, it.cluster.is_none(), it.promise.is_none()));
        others.dedup_by_key(|it| it.node);
        others
    }

    fn counts(&self, sighting: &ProbeResponse) -> bool {
        sighting.roles.is_core() || self.planted.is(Mutant::ReplicantsCounted)
    }

    /// How many there are with this node.
    fn note_present(&mut self, now_ms: u64, others: &[&ProbeResponse], silent: &[String]) -> usize {
        let mut present: BTreeSet<NodeId> = others.iter().map(|it| it.node).collect();
        present.insert(self.node);
        let count = present.len();
        if !silent.is_empty() {
            self.steady = None;
        } else if self
            .steady
            .as_ref()
            .is_none_or(|(_, them)| *them != present)
        {
            self.steady = Some((now_ms, present));
        }
        count
    }

    fn is_steady(&self, now_ms: u64) -> bool {
        if self.planted.is(Mutant::NoSteadyTime) {
            return true;
        }
        let since = self.steady.as_ref().map(|(since, _)| *since);
        since.is_some_and(|since| now_ms.saturating_sub(since) >= self.settle_ms)
    }

    /// The founder's way to enough promises.
    fn gather(
        &self,
        own: &BootstrapPromise,
        expected: u16,
        others: &[&ProbeResponse],
        has_heard_all: bool,
    ) -> BootstrapAction {
        let expected = usize::from(expected);
        let has_promised = |it: &&&ProbeResponse| {
            it.promise.as_ref() == Some(own)
                || !it.roles.is_core() && self.planted.is(Mutant::ReplicantsCounted)
        };
        let missing = expected.saturating_sub(1 + others.iter().filter(has_promised).count());
        if missing == 0 {
            return BootstrapAction::Form;
        }
        let mut free: Vec<&&ProbeResponse> = others
            .iter()
            .filter(|it| is_free(it) && it.expects == self.expects)
            .collect();
        free.sort_unstable_by_key(|it| (&it.name, it.node));
        if free.len() >= missing {
            let asked = free.iter().take(missing).map(|it| it.node);
            return BootstrapAction::Ask(asked.collect());
        }
        // Several have begun, and none can have enough. The lowest of them goes on.
        let rivals = others.iter().filter_map(|it| it.promise.as_ref());
        let rivals = rivals.filter(|promise| *promise != own);
        match rivals.min_by_key(|it| (&it.founder_name, it.founder)) {
            // Those who are silent may have promised enough.
            Some(rival)
                if has_heard_all
                    && (&rival.founder_name, rival.founder) < (&self.name, self.node) =>
            {
                BootstrapAction::Release
            }
            _ => BootstrapAction::Wait(WaitReason::ForCores {
                present: expected - missing + free.len(),
                expected: expected as u16,
            }),
        }
    }

    fn begin(
        &self,
        now_ms: u64,
        expected: u16,
        others: &[&ProbeResponse],
        round: &ProbeRound,
        present: usize,
    ) -> BootstrapAction {
        if let Some(reason) = self.misfit(expected, others) {
            return BootstrapAction::Wait(reason);
        }
        if let Some(silent) = round.silent.first() {
            let silent = silent.clone();
            return BootstrapAction::Wait(WaitReason::ForAnswer { silent });
        }
        // Without a number, one was told to form a cluster alone, and does not go on by itself.
        let mut goes_on = others.iter().filter(|it| it.expects.is_some());
        let founder = goes_on.find_map(|it| {
            let promise = it.promise.as_ref()?;
            (promise.founder == it.node).then(|| it.name.clone())
        });
        if let Some(founder) = founder {
            return BootstrapAction::Wait(WaitReason::ForFounder { founder });
        }
        let free = others
            .iter()
            .filter(|it| is_free(it) && it.expects.is_some());
        if 1 + free.clone().count() < usize::from(expected) {
            let promised = others
                .iter()
                .find_map(|it| Some((it, it.promise.as_ref()?)));
            return BootstrapAction::Wait(match promised {
                Some((it, promise)) => WaitReason::Promised {
                    name: it.name.clone(),
                    founder: promise.founder_name.clone(),
                },
                None => WaitReason::ForCores { present, expected },
            });
        }
        if !self.is_steady(now_ms) {
            return BootstrapAction::Wait(WaitReason::Steady { present });
        }
        let lowest = free.map(|it| (&it.name, it.node)).min();
        match lowest {
            Some((name, node)) if (name, node) < (&self.name, self.node) => {
                let founder = name.clone();
                BootstrapAction::Wait(WaitReason::ForFounder { founder })
            }
            _ => BootstrapAction::Propose,
        }
    }

    /// What speaks against forming a cluster with these at all.
    fn misfit(&self, ours: u16, others: &[&ProbeResponse]) -> Option<WaitReason> {
        let mut names = BTreeSet::from([&self.name]);
        others.iter().find_map(|it| {
            let name = it.name.clone();
            if !names.insert(&it.name) {
                return Some(WaitReason::SameName { name });
            }
            if it.is_joining {
                return Some(WaitReason::ForJoiner { name });
            }
            let theirs = it.expects.filter(|theirs| *theirs != ours)?;
            Some(WaitReason::OtherNumber { name, theirs, ours })
        })
    }
}

/// Whether a node that has this promise may give the one that it is asked for.
pub fn may_promise(
    held: Option<&BootstrapPromise>,
    asked: &BootstrapPromise,
    planted: ActiveMutant,
) -> bool {
    held.is_none_or(|held| held == asked) || planted.is(Mutant::PromisesToAll)
}

fn is_free(sighting: &ProbeResponse) -> bool {
    sighting.promise.is_none() && !sighting.is_joining && sighting.cluster.is_none()
}

fn join(others: &[&ProbeResponse]) -> Option<BootstrapAction> {
    let clusters: BTreeSet<ClusterId> = others.iter().filter_map(|it| it.cluster).collect();
    let mut clusters = clusters.into_iter();
    let one = clusters.next()?;
    Some(match clusters.next() {
        Some(other) => BootstrapAction::Wait(WaitReason::TwoClusters { one, other }),
        None => BootstrapAction::Join(one),
    })
}

/// Who has given its word to another node keeps it for as long as that does.
fn follow(given: &BootstrapPromise, others: &[&ProbeResponse]) -> BootstrapAction {
    let founder = given.founder_name.clone();
    let is_founder = |it: &&&ProbeResponse| it.node == given.founder;
    match others.iter().find(is_founder) {
        // One that is joining may come back to it.
        Some(seen) if seen.promise.as_ref() == Some(given) || seen.is_joining => {
            BootstrapAction::Wait(WaitReason::ForFounder { founder })
        }
        Some(_) => BootstrapAction::Release,
        // A name is one node's: this one has lost its disk, and what it was to form with that.
        None if others.iter().any(|it| it.name == founder) => BootstrapAction::Release,
        None => BootstrapAction::Wait(WaitReason::FounderSilent { founder }),
    }
}

#[cfg(test)]
mod tests;

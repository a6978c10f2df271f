//! Event loop of the simulator's bootstrap scenario, in which new cores agree on which of them
//! creates the cluster. They probe each other in rounds. A core that proposes itself is a
//! *founder*, and forms the cluster once enough cores have durably *promised* to support it and no
//! other. Replicants only answer probes.
//!
//! A probe asks a node for its state, and may also ask for its promise. A core holds at most one
//! promise, which names a founder and the cluster to be formed; a founder first promises itself.
//!
//! A run starts with a phase of crashes, partitions and message loss. It fails if two clusters
//! form, or if some core has not joined a cluster by the deadline.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use quorate_checkers::rng::Rng;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::probe::{BootstrapPromise, ProbeResponse};
use quorate_model::cluster::rules::{BootstrapAction, ProbeRound, may_promise};
use quorate_model::ids::ClusterId;

use super::node::{Disk, Node};
use super::plan::{BootstrapFaultKind, BootstrapPlan, FAULT_PHASE_MS};

pub(crate) const SINGLE_CLUSTER: &str = "bootstrap forms one cluster";

/// Time allowed after the fault phase for all cores to join the cluster.
const CONVERGENCE_TIMEOUT_MS: u64 = 60_000;
const PROBE_TIMEOUT_MS: u64 = 2_000;
const PROBE_INTERVAL_MS: u64 = 500;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BootstrapOutcome {
    /// The violated invariant, if any, and the details.
    pub violation: Option<(&'static str, String)>,
    /// The time at which all cores were in one cluster.
    pub converged_at_ms: Option<u64>,
    pub events: u64,
    /// Number of times that a node decided to release its promise.
    pub promises_released: u64,
    pub crashes: u64,
}

/// A scheduled event. Unless documented otherwise, the first field is the node concerned.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Start(u64),
    Crash(u64),
    /// The node starts a round of probes.
    StartRound(u64),
    /// A probe arrives: sender, receiver, round and the promise that it requests, if any.
    Probe(u64, u64, u64, Option<PromiseIndex>),
    /// A probe response arrives: sender, receiver, round and index into `Run::responses`.
    Response(u64, u64, u64, usize),
    /// The node's round with this ID ends, because all nodes have responded or it timed out.
    EndRound(u64, u64),
    /// The write at this index of `Run::writes` becomes durable.
    WriteSynced(u64, usize),
    /// The node tries to join the cluster that it has found, which is in `process.joining`.
    TryJoin(u64),
}

/// Index into `Run::promises`. Events hold indices instead of values, so that they can be `Ord`.
type PromiseIndex = usize;

struct Run<'a> {
    plan: &'a BootstrapPlan,
    rng: Rng,
    now_ms: u64,
    /// Min-heap of `(time, sequence number, node incarnation, event)`. The incarnation tells a
    /// node's runs apart, so that events from before a crash can be dropped.
    events: BinaryHeap<Reverse<(u64, u64, u64, Event)>>,
    next_seq: u64,
    nodes: Vec<Node>,
    /// Every promise that a founder has requested. Like `responses` and `writes`, this list only
    /// grows, so the indices in events stay valid.
    promises: Vec<BootstrapPromise>,
    responses: Vec<ProbeResponse>,
    writes: Vec<PendingWrite>,
    formed_clusters: BTreeSet<ClusterId>,
    outcome: BootstrapOutcome,
}

#[derive(Clone)]
struct PendingWrite {
    update: DiskUpdate,
    /// The probing node and round to respond to once the write is durable.
    reply_to: Option<(u64, u64)>,
}

/// An update of a node's durable state. Its preconditions are checked again when it is synced.
#[derive(Clone)]
enum DiskUpdate {
    Promise(BootstrapPromise),
    /// Discards this promise, so that the node is free to give another.
    Release(BootstrapPromise),
    /// Creates the cluster named in this promise, which is the founder's own.
    Form(BootstrapPromise),
    Join(ClusterId),
}

/// Runs `plan` until all cores have joined or a check fails.
pub(crate) fn run(plan: &BootstrapPlan) -> BootstrapOutcome {
    let nodes = plan.cores + plan.replicants;
    let mut run = Run {
        plan,
        rng: Rng::derive(plan.seed, &[301]),
        now_ms: 0,
        events: BinaryHeap::new(),
        next_seq: 0,
        nodes: (0..nodes)
            .map(|id| {
                let is_core = id < plan.cores;
                let roles = if is_core {
                    Roles::Core
                } else {
                    Roles::Replicant
                };
                Node::new(id, roles, plan.expected_cores)
            })
            .collect(),
        promises: Vec::new(),
        responses: Vec::new(),
        writes: Vec::new(),
        formed_clusters: BTreeSet::new(),
        outcome: BootstrapOutcome::default(),
    };
    for id in 0..nodes {
        run.schedule(plan.start_times_ms[id as usize], id, Event::Start(id));
    }
    for fault in &plan.faults {
        if let BootstrapFaultKind::Crash(id) = fault.kind {
            run.schedule(fault.from_ms, id, Event::Crash(id));
            run.schedule(fault.to_ms, id, Event::Start(id));
        }
    }
    run.run_events();
    run.outcome
}

impl Run<'_> {
    fn run_events(&mut self) {
        while let Some(Reverse((at, _, incarnation, event))) = self.events.pop() {
            self.now_ms = at;
            self.outcome.events += 1;
            if at > FAULT_PHASE_MS + CONVERGENCE_TIMEOUT_MS {
                let missing = self.nodes.iter().filter(|node| node.is_core());
                let missing = missing.filter(|node| node.disk.cluster.is_none()).count();
                let message = format!("{missing} cores had not joined a cluster by the deadline");
                self.outcome.violation = Some(("convergence", message));
                return;
            }
            self.handle(incarnation, event);
            if self.formed_clusters.len() > 1 {
                let message = format!(
                    "multiple clusters exist at {at} ms: {:?}",
                    self.formed_clusters
                );
                self.outcome.violation = Some((SINGLE_CLUSTER, message));
                return;
            }
            let is_converged = |node: &Node| !node.is_core() || node.disk.cluster.is_some();
            if self.nodes.iter().all(is_converged) {
                self.outcome.converged_at_ms = Some(at);
                return;
            }
        }
    }

    /// Schedules `event` after `delay_ms`. Starts, crashes and probes always fire; other events are
    /// dropped if `node` has crashed in the meantime.
    fn schedule(&mut self, delay_ms: u64, node: u64, event: Event) {
        self.next_seq += 1;
        let incarnation = match event {
            Event::Start(_) | Event::Crash(_) => 0,
            _ => self.nodes[node as usize].incarnation,
        };
        let at = self.now_ms + delay_ms;
        self.events
            .push(Reverse((at, self.next_seq, incarnation, event)));
    }

    fn handle(&mut self, incarnation: u64, event: Event) {
        match event {
            Event::Start(id) => self.start(id),
            Event::Crash(id) => self.crash(id),
            Event::Probe(from, to, round, requested) => {
                self.handle_probe(from, to, round, requested);
            }
            Event::StartRound(id) if self.is_running(id, incarnation) => self.start_round(id),
            Event::EndRound(id, round) if self.is_running(id, incarnation) => {
                self.end_round(id, round);
            }
            Event::WriteSynced(id, write_index) if self.is_running(id, incarnation) => {
                self.complete_write(id, write_index);
            }
            Event::TryJoin(id) if self.is_running(id, incarnation) => self.try_join(id),
            Event::Response(from, to, round, response_index)
                if self.is_running(to, incarnation) =>
            {
                self.handle_response(from, to, round, response_index);
            }
            _ => {}
        }
    }

    fn is_running(&self, id: u64, incarnation: u64) -> bool {
        let node = &self.nodes[id as usize];
        node.process.is_some() && node.incarnation == incarnation
    }

    fn start(&mut self, id: u64) {
        let node = &mut self.nodes[id as usize];
        if node.process.is_none() {
            node.start();
            self.schedule(0, id, Event::StartRound(id));
        }
    }

    fn crash(&mut self, id: u64) {
        let node = &mut self.nodes[id as usize];
        if node.process.take().is_some() {
            self.outcome.crashes += 1;
            if !self.plan.syncs_promises && node.disk.cluster.is_none() {
                node.disk = Disk::default();
            }
        }
    }

    /// Decides whether a message sent now is delivered, given partitions and random loss.
    fn is_delivered(&mut self, from: u64, to: u64) -> bool {
        let now = self.now_ms;
        let is_partitioned = self.plan.faults.iter().any(|fault| match &fault.kind {
            BootstrapFaultKind::Partition(side) => {
                (fault.from_ms..fault.to_ms).contains(&now)
                    && side.contains(&from) != side.contains(&to)
            }
            BootstrapFaultKind::Crash(_) => false,
        });
        let is_lost = now < FAULT_PHASE_MS && self.rng.below(1_000) < self.plan.loss_permille;
        !is_partitioned && !is_lost
    }

    fn random_delay(&mut self) -> u64 {
        1 + self.rng.below(self.plan.max_delay_ms)
    }

    /// Probes all discovered nodes, if this is a core that is neither in a cluster nor joining one.
    fn start_round(&mut self, id: u64) {
        let node = &self.nodes[id as usize];
        let is_busy = node
            .process
            .as_ref()
            .is_none_or(|process| process.joining.is_some());
        if !node.is_core() || node.disk.cluster.is_some() || is_busy {
            return;
        }
        let discovery_times = &self.plan.discovery_times_ms[id as usize];
        let discovered = (0..discovery_times.len() as u64).filter(|peer| *peer != id);
        let discovered = discovered.filter(|peer| discovery_times[*peer as usize] <= self.now_ms);
        self.send_probes(id, discovered.collect(), None);
    }

    /// Starts a new round by probing `targets`, and asks them for the promise `requested`, if any.
    fn send_probes(&mut self, id: u64, targets: Vec<u64>, requested: Option<PromiseIndex>) {
        let node = &mut self.nodes[id as usize];
        let promise = node.disk.promise.clone();
        let Some(process) = &mut node.process else {
            return;
        };
        process.round += 1;
        // The bootstrap logic waits for another round if this promise changes in the meantime,
        // because the responses may then be out of date.
        process.probes.promise_at_start = promise;
        process.probes.pending_nodes.clone_from(&targets);
        process.probes.responses.clear();
        let round = process.round;
        for to in targets {
            if self.is_delivered(id, to) {
                let delay = self.random_delay();
                self.schedule(delay, id, Event::Probe(id, to, round, requested));
            }
        }
        self.schedule(PROBE_TIMEOUT_MS, id, Event::EndRound(id, round));
        self.end_round_if_complete(id, round);
    }

    /// Responds with the state of node `to`. If the node can give the requested promise, it makes
    /// that promise durable first.
    fn handle_probe(&mut self, from: u64, to: u64, round: u64, requested: Option<PromiseIndex>) {
        let node = &self.nodes[to as usize];
        let Some(process) = &node.process else {
            return;
        };
        let is_eligible =
            node.is_core() && node.disk.cluster.is_none() && process.joining.is_none();
        let requested = requested.map(|index| self.promises[index].clone());
        match requested {
            Some(requested)
                if is_eligible && may_promise(node.disk.promise.as_ref(), &requested) =>
            {
                self.start_write(to, DiskUpdate::Promise(requested), Some((from, round)));
            }
            _ => self.send_response(from, to, round),
        }
    }

    fn send_response(&mut self, prober: u64, id: u64, round: u64) {
        let Some(response) = self.nodes[id as usize].probe_response() else {
            return;
        };
        if self.is_delivered(id, prober) {
            self.responses.push(response);
            let delay = self.random_delay();
            let event = Event::Response(id, prober, round, self.responses.len() - 1);
            self.schedule(delay, prober, event);
        }
    }

    fn handle_response(&mut self, from: u64, to: u64, round: u64, response_index: usize) {
        let response = self.responses[response_index].clone();
        if let Some(process) = &mut self.nodes[to as usize].process
            && process.round == round
        {
            process.probes.pending_nodes.retain(|peer| *peer != from);
            // Every third node is reachable at two addresses and so responds twice.
            let count = if from.is_multiple_of(3) { 2 } else { 1 };
            let copies = std::iter::repeat_n(response, count);
            process.probes.responses.extend(copies);
            self.end_round_if_complete(to, round);
        }
    }

    fn end_round_if_complete(&mut self, id: u64, round: u64) {
        let process = self.nodes[id as usize].process.as_ref();
        if process.is_some_and(|process| process.probes.pending_nodes.is_empty()) {
            self.schedule(0, id, Event::EndRound(id, round));
        }
    }

    /// Passes the round's responses to the production bootstrap logic and acts on its decision.
    fn end_round(&mut self, id: u64, round: u64) {
        let now_ms = self.now_ms;
        let node = &mut self.nodes[id as usize];
        let promise = node.disk.promise.clone();
        let Some(process) = node
            .process
            .as_mut()
            .filter(|process| process.round == round)
        else {
            return;
        };
        // Ignore any response that arrives from now on.
        process.round += 1;
        let unresponsive = process.probes.pending_nodes.iter().map(ToString::to_string);
        let probe_round = ProbeRound {
            promise_at_start: process.probes.promise_at_start.clone(),
            failures: unresponsive.collect(),
            responses: process.probes.responses.clone(),
        };
        let action = process
            .bootstrap
            .step(now_ms, promise.as_ref(), &probe_round);
        self.execute(id, action, promise);
    }

    /// Carries out `action` for node `id`, which holds `promise`, and schedules its next step.
    fn execute(&mut self, id: u64, action: BootstrapAction, promise: Option<BootstrapPromise>) {
        match (action, promise) {
            (BootstrapAction::Propose, None) => {
                let node = &self.nodes[id as usize];
                let promise = BootstrapPromise {
                    founder: node.node_id(),
                    founder_name: node.name(),
                    cluster: ClusterId::new(u128::from(self.rng.next_u64())),
                };
                self.start_write(id, DiskUpdate::Promise(promise), None);
            }
            (BootstrapAction::RequestPromises(nodes), Some(promise)) => {
                self.promises.push(promise);
                let index = self.promises.len() - 1;
                // A `NodeId` is the node's index plus one.
                let targets = nodes.iter().map(|node| node.get() - 1).collect();
                return self.send_probes(id, targets, Some(index));
            }
            (BootstrapAction::ReleasePromise, Some(promise)) => {
                self.outcome.promises_released += 1;
                self.start_write(id, DiskUpdate::Release(promise), None);
            }
            (BootstrapAction::Form, Some(promise)) => {
                self.start_write(id, DiskUpdate::Form(promise), None);
            }
            (BootstrapAction::Join(cluster), promise) => {
                // A founder that finds an existing cluster gives up forming its own.
                let own_promise =
                    promise.filter(|promise| promise.founder == self.nodes[id as usize].node_id());
                if let Some(own_promise) = own_promise {
                    self.start_write(id, DiskUpdate::Release(own_promise), None);
                }
                if let Some(process) = &mut self.nodes[id as usize].process {
                    process.joining = Some(cluster);
                }
                return self.schedule(PROBE_INTERVAL_MS, id, Event::TryJoin(id));
            }
            // The action is `Wait`: there is nothing to do until the next round.
            _ => {}
        }
        self.schedule(PROBE_INTERVAL_MS, id, Event::StartRound(id));
    }

    /// Joins through any reachable member of the cluster. If there is none, probing resumes.
    fn try_join(&mut self, id: u64) {
        let process = self.nodes[id as usize].process.as_mut();
        let Some(cluster) = process.and_then(|process| process.joining.take()) else {
            return;
        };
        let members = self.nodes.iter().filter(|node| node.process.is_some());
        let members = members.filter(|node| node.disk.cluster == Some(cluster));
        let members: Vec<u64> = members.map(|node| node.id).collect();
        if members
            .into_iter()
            .any(|member| self.is_delivered(id, member))
        {
            self.start_write(id, DiskUpdate::Join(cluster), None);
        }
        self.schedule(PROBE_INTERVAL_MS, id, Event::StartRound(id));
    }

    fn start_write(&mut self, id: u64, update: DiskUpdate, reply_to: Option<(u64, u64)>) {
        self.writes.push(PendingWrite { update, reply_to });
        let sync_ms = self.rng.below(self.plan.max_sync_ms);
        self.schedule(sync_ms, id, Event::WriteSynced(id, self.writes.len() - 1));
    }

    /// Makes a write durable. A crash before this point leaves the disk unchanged.
    fn complete_write(&mut self, id: u64, write_index: usize) {
        let PendingWrite { update, reply_to } = self.writes[write_index].clone();
        let node = &mut self.nodes[id as usize];
        let is_joining = node
            .process
            .as_ref()
            .is_some_and(|process| process.joining.is_some());
        let disk = &mut node.disk;
        match update {
            // The node has formed or joined a cluster in the meantime, and that is final.
            _ if disk.cluster.is_some() => {}
            DiskUpdate::Promise(promise) => {
                if !is_joining && may_promise(disk.promise.as_ref(), &promise) {
                    disk.promise = Some(promise);
                }
            }
            DiskUpdate::Release(promise) => {
                disk.promise.take_if(|held| *held == promise);
            }
            DiskUpdate::Form(promise) => {
                if disk.promise.as_ref() == Some(&promise) && !is_joining {
                    disk.cluster = Some(promise.cluster);
                    self.formed_clusters.insert(promise.cluster);
                }
            }
            DiskUpdate::Join(cluster) => disk.cluster = Some(cluster),
        }
        if let Some((prober, round)) = reply_to {
            self.send_response(prober, id, round);
        }
    }
}

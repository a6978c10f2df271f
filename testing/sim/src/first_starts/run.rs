//! Runs a plan: events in the order of time, and what must hold.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use quorate_checkers::rng::Rng;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::probe::{BootstrapPromise, ProbeResponse};
use quorate_model::cluster::rules::{BootstrapAction, ProbeRound, may_promise};
use quorate_model::ids::ClusterId;
use quorate_model::mutant::{ActiveMutant, Mutant};

use super::node::{Disk, Node};
use super::plan::{FirstFaultKind, FirstPlan, LOAD_MS};

/// What those that are late may take after the last fault.
const BOUND_MS: u64 = 60_000;
const PATIENCE_MS: u64 = 2_000;
const PAUSE_MS: u64 = 500;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FirstOutcome {
    /// The promise that was broken, in words.
    pub violation: Option<String>,
    /// When all were in one cluster.
    pub settled_ms: Option<u64>,
    pub events: u64,
    /// How many founders gave up, and how many processes crashed.
    pub released: u64,
    pub crashed: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Start(u64),
    Crash(u64),
    Look(u64),
    /// From, to, and the round in which it is asked.
    Question(u64, u64, u64, Option<PromiseKey>),
    Answer(u64, u64, u64, usize),
    /// The round is over, whoever is silent.
    Over(u64, u64),
    Written(u64, usize),
    Enter(u64),
}

/// Promises and answers wait in lists, and events name them by their places there.
type PromiseKey = usize;

struct Run<'a> {
    plan: &'a FirstPlan,
    planted: ActiveMutant,
    rng: Rng,
    now_ms: u64,
    /// By time, then by the order in which they were made, and for which life of whom.
    events: BinaryHeap<Reverse<(u64, u64, u64, Event)>>,
    made: u64,
    nodes: Vec<Node>,
    promises: Vec<BootstrapPromise>,
    answers: Vec<ProbeResponse>,
    writes: Vec<Write>,
    formed: BTreeSet<ClusterId>,
    outcome: FirstOutcome,
}

#[derive(Clone)]
struct Write {
    change: Change,
    /// Whom to answer then, and in which round.
    answer: Option<(u64, u64)>,
}

/// What is to be on the disk, if it still may be by then.
#[derive(Clone)]
enum Change {
    Promise(BootstrapPromise),
    Release(BootstrapPromise),
    Form(BootstrapPromise),
    Join(ClusterId),
}

pub fn run(plan: &FirstPlan, planted: ActiveMutant) -> FirstOutcome {
    let nodes = plan.cores + plan.replicants;
    let mut run = Run {
        plan,
        planted,
        rng: Rng::derive(plan.seed, &[301]),
        now_ms: 0,
        events: BinaryHeap::new(),
        made: 0,
        nodes: (0..nodes)
            .map(|id| {
                let is_core = id < plan.cores;
                let roles = if is_core {
                    Roles::Core
                } else {
                    Roles::Replicant
                };
                Node::new(id, roles, plan.expects)
            })
            .collect(),
        promises: Vec::new(),
        answers: Vec::new(),
        writes: Vec::new(),
        formed: BTreeSet::new(),
        outcome: FirstOutcome::default(),
    };
    for id in 0..nodes {
        run.after(plan.starts_ms[id as usize], id, Event::Start(id));
    }
    for fault in &plan.faults {
        if let FirstFaultKind::Crash(id) = fault.kind {
            run.after(fault.from_ms, id, Event::Crash(id));
            run.after(fault.to_ms, id, Event::Start(id));
        }
    }
    run.go();
    run.outcome
}

impl Run<'_> {
    fn go(&mut self) {
        while let Some(Reverse((at, _, life, event))) = self.events.pop() {
            self.now_ms = at;
            self.outcome.events += 1;
            if at > LOAD_MS + BOUND_MS {
                let missing = self.nodes.iter().filter(|it| it.is_core());
                let missing = missing.filter(|it| it.disk.cluster.is_none()).count();
                let what = format!("{missing} cores are in no cluster in the end");
                self.outcome.violation = Some(what);
                return;
            }
            self.handle(life, event);
            if self.formed.len() > 1 {
                let what = format!("at {at} ms there are the clusters {:?}", self.formed);
                self.outcome.violation = Some(what);
                return;
            }
            let is_in = |node: &Node| !node.is_core() || node.disk.cluster.is_some();
            if self.nodes.iter().all(is_in) {
                self.outcome.settled_ms = Some(at);
                return;
            }
        }
    }

    /// An event is void when the life of that node is over by then; starts and crashes are not.
    fn after(&mut self, ms: u64, node: u64, event: Event) {
        self.made += 1;
        let life = match event {
            Event::Start(_) | Event::Crash(_) => 0,
            _ => self.nodes[node as usize].life,
        };
        let at = self.now_ms + ms;
        self.events.push(Reverse((at, self.made, life, event)));
    }

    fn handle(&mut self, life: u64, event: Event) {
        match event {
            Event::Start(id) => self.start(id),
            Event::Crash(id) => self.crash(id),
            Event::Question(from, to, round, asked) => self.question(from, to, round, asked),
            Event::Look(id) if self.lives(id, life) => self.look(id),
            Event::Over(id, round) if self.lives(id, life) => self.decide(id, round),
            Event::Written(id, write) if self.lives(id, life) => self.written(id, write),
            Event::Enter(id) if self.lives(id, life) => self.enter(id),
            Event::Answer(from, to, round, answer) if self.lives(to, life) => {
                self.answer(from, to, round, answer);
            }
            _ => {}
        }
    }

    fn lives(&self, id: u64, life: u64) -> bool {
        let node = &self.nodes[id as usize];
        node.process.is_some() && node.life == life
    }

    fn start(&mut self, id: u64) {
        let planted = self.planted;
        let node = &mut self.nodes[id as usize];
        if node.process.is_none() {
            node.start(planted);
            self.after(0, id, Event::Look(id));
        }
    }

    fn crash(&mut self, id: u64) {
        let node = &mut self.nodes[id as usize];
        if node.process.take().is_some() {
            self.outcome.crashed += 1;
            if self.planted.is(Mutant::PromiseNotSynced) && node.disk.cluster.is_none() {
                node.disk = Disk::default();
            }
        }
    }

    /// Both at that time reach each other, and no message is lost that is not to be.
    fn passes(&mut self, from: u64, to: u64) -> bool {
        let now = self.now_ms;
        let is_cut = self.plan.faults.iter().any(|fault| match &fault.kind {
            FirstFaultKind::Cut(side) => {
                (fault.from_ms..fault.to_ms).contains(&now)
                    && side.contains(&from) != side.contains(&to)
            }
            FirstFaultKind::Crash(_) => false,
        });
        let is_lost = now < LOAD_MS && self.rng.below(1_000) < self.plan.loss_permille;
        !is_cut && !is_lost
    }

    fn delay(&mut self) -> u64 {
        1 + self.rng.below(self.plan.max_delay_ms)
    }

    /// Begins a round, as a core does that is in no cluster.
    fn look(&mut self, id: u64) {
        let node = &self.nodes[id as usize];
        let is_busy = node.process.as_ref().is_none_or(|it| it.joining.is_some());
        if !node.is_core() || node.disk.cluster.is_some() || is_busy {
            return;
        }
        let finds = &self.plan.finds_ms[id as usize];
        let found = (0..finds.len() as u64).filter(|it| *it != id);
        let found = found.filter(|it| finds[*it as usize] <= self.now_ms);
        self.ask(id, found.collect(), None);
    }

    fn ask(&mut self, id: u64, whom: Vec<u64>, asked: Option<PromiseKey>) {
        let node = &mut self.nodes[id as usize];
        let promise = node.disk.promise.clone();
        let Some(process) = &mut node.process else {
            return;
        };
        process.round += 1;
        process.asked.began_with = promise;
        process.asked.awaited.clone_from(&whom);
        process.asked.seen.clear();
        let round = process.round;
        for to in whom {
            if self.passes(id, to) {
                let delay = self.delay();
                self.after(delay, id, Event::Question(id, to, round, asked));
            }
        }
        self.after(PATIENCE_MS, id, Event::Over(id, round));
        self.finish_if_all_answered(id, round);
    }

    fn question(&mut self, from: u64, to: u64, round: u64, asked: Option<PromiseKey>) {
        let node = &self.nodes[to as usize];
        let Some(process) = &node.process else {
            return;
        };
        let is_free = node.is_core() && node.disk.cluster.is_none() && process.joining.is_none();
        let asked = asked.map(|key| self.promises[key].clone());
        match asked {
            Some(asked)
                if is_free && may_promise(node.disk.promise.as_ref(), &asked, self.planted) =>
            {
                self.write(to, Change::Promise(asked), Some((from, round)));
            }
            _ => self.reply(from, to, round),
        }
    }

    fn reply(&mut self, asker: u64, id: u64, round: u64) {
        let Some(sighting) = self.nodes[id as usize].sighting() else {
            return;
        };
        if self.passes(id, asker) {
            self.answers.push(sighting);
            let delay = self.delay();
            let answer = Event::Answer(id, asker, round, self.answers.len() - 1);
            self.after(delay, asker, answer);
        }
    }

    fn answer(&mut self, from: u64, to: u64, round: u64, answer: usize) {
        let sighting = self.answers[answer].clone();
        if let Some(process) = &mut self.nodes[to as usize].process
            && process.round == round
        {
            process.asked.awaited.retain(|it| *it != from);
            // Every third has two addresses.
            let count = if from.is_multiple_of(3) { 2 } else { 1 };
            let seen = std::iter::repeat_n(sighting, count);
            process.asked.seen.extend(seen);
            self.finish_if_all_answered(to, round);
        }
    }

    fn finish_if_all_answered(&mut self, id: u64, round: u64) {
        let process = self.nodes[id as usize].process.as_ref();
        if process.is_some_and(|it| it.asked.awaited.is_empty()) {
            self.after(0, id, Event::Over(id, round));
        }
    }

    fn decide(&mut self, id: u64, round: u64) {
        let now_ms = self.now_ms;
        let node = &mut self.nodes[id as usize];
        let promise = node.disk.promise.clone();
        let Some(process) = node.process.as_mut().filter(|it| it.round == round) else {
            return;
        };
        // Whatever comes from now on is too late.
        process.round += 1;
        let silent = process.asked.awaited.iter().map(ToString::to_string);
        let asked = ProbeRound {
            began_with: process.asked.began_with.clone(),
            silent: silent.collect(),
            seen: process.asked.seen.clone(),
        };
        let step = process.forming.step(now_ms, promise.as_ref(), &asked);
        self.take(id, step, promise);
    }

    fn take(&mut self, id: u64, step: BootstrapAction, promise: Option<BootstrapPromise>) {
        match (step, promise) {
            (BootstrapAction::Propose, None) => {
                let node = &self.nodes[id as usize];
                let promise = BootstrapPromise {
                    founder: node.node(),
                    founder_name: node.name(),
                    cluster: ClusterId::new(u128::from(self.rng.draw())),
                };
                self.write(id, Change::Promise(promise), None);
            }
            (BootstrapAction::Ask(nodes), Some(promise)) => {
                self.promises.push(promise);
                let key = self.promises.len() - 1;
                let whom = nodes.iter().map(|node| node.get() - 1).collect();
                return self.ask(id, whom, Some(key));
            }
            (BootstrapAction::Release, Some(promise)) => {
                self.outcome.released += 1;
                self.write(id, Change::Release(promise), None);
            }
            (BootstrapAction::Form, Some(promise)) => self.write(id, Change::Form(promise), None),
            (BootstrapAction::Join(cluster), promise) => {
                let own = promise.filter(|it| it.founder == self.nodes[id as usize].node());
                if let Some(own) = own {
                    self.write(id, Change::Release(own), None);
                }
                if let Some(process) = &mut self.nodes[id as usize].process {
                    process.joining = Some(cluster);
                }
                return self.after(PAUSE_MS, id, Event::Enter(id));
            }
            _ => {}
        }
        self.after(PAUSE_MS, id, Event::Look(id));
    }

    /// It is let in by any member that it reaches; if there is none, it looks around again.
    fn enter(&mut self, id: u64) {
        let process = self.nodes[id as usize].process.as_mut();
        let Some(cluster) = process.and_then(|process| process.joining.take()) else {
            return;
        };
        let hosts = self.nodes.iter().filter(|it| it.process.is_some());
        let hosts = hosts.filter(|it| it.disk.cluster == Some(cluster));
        let hosts: Vec<u64> = hosts.map(|it| it.id).collect();
        if hosts.into_iter().any(|host| self.passes(id, host)) {
            self.write(id, Change::Join(cluster), None);
        }
        self.after(PAUSE_MS, id, Event::Look(id));
    }

    fn write(&mut self, id: u64, change: Change, answer: Option<(u64, u64)>) {
        self.writes.push(Write { change, answer });
        let sync = self.rng.below(self.plan.max_sync_ms);
        self.after(sync, id, Event::Written(id, self.writes.len() - 1));
    }

    /// It is on the disk in this moment. Until then a crash leaves what was there.
    fn written(&mut self, id: u64, write: usize) {
        let Write { change, answer } = self.writes[write].clone();
        let planted = self.planted;
        let node = &mut self.nodes[id as usize];
        let is_joining = node.process.as_ref().is_some_and(|it| it.joining.is_some());
        let disk = &mut node.disk;
        match change {
            _ if disk.cluster.is_some() => {}
            Change::Promise(promise) => {
                if !is_joining && may_promise(disk.promise.as_ref(), &promise, planted) {
                    disk.promise = Some(promise);
                }
            }
            Change::Release(promise) => {
                disk.promise.take_if(|held| *held == promise);
            }
            Change::Form(promise) => {
                if disk.promise.as_ref() == Some(&promise) && !is_joining {
                    disk.cluster = Some(promise.cluster);
                    self.formed.insert(promise.cluster);
                }
            }
            Change::Join(cluster) => disk.cluster = Some(cluster),
        }
        if let Some((asker, round)) = answer {
            self.reply(asker, id, round);
        }
    }
}

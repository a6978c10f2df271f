//! Simulates the lease protocol alone, under schedules that a full cluster would hardly ever produce:
//! cores restart, stop applying and are replaced as voters within one lease, and any of them proposes
//! suspensions, on any evidence and arbitrarily late.
//!
//! The supporters, the tally and the cluster state are production code. Raft is a list of entries.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_checkers::rng::Rng;
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::lease::{Lease, Suspension};
use quorate_model::cluster::member::{Liveness, Member, Roles};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, Incarnation, NodeId, Origin, Revision, Sequence, Timestamp};
use quorate_model::protocol::lease::RenewalOutcome;
use quorate_model::state::ClusterState;
use quorate_model::state::command::{Batch, Command, Request};
use quorate_transport::{Supporter, Tally, UptimeSample};
use tokio::time::Instant;

/// A node is fenced before it is suspended or marked down, and stays so until it has a new lease.
pub(crate) const FENCED_FIRST: &str = "fenced before suspension";

const CORES: usize = 4;
const HOLDER: NodeId = NodeId::new(9);
/// Submits the commands that a leader would, and never restarts.
const PROPOSER: NodeId = NodeId::new(8);
const LEASE_MS: u32 = 1_200;
/// The clocks of the cores run at this percentage of the holder's rate.
const CORE_RATE_PERCENT: u32 = 103;
const STEPS: usize = 150;

/// Each step is given a random core.
const ACTIONS: [fn(&mut World, usize); 13] = [
    World::advance_time,
    World::renew,
    World::renew_with_all,
    World::withdraw,
    World::withdraw_and_commit,
    World::commit_proposal,
    World::apply,
    World::restart,
    World::register,
    World::change_voters,
    World::acquire,
    World::expire,
    World::send_renewal,
];

enum Entry {
    Commands(Batch),
    Voters(BTreeSet<NodeId>),
}

/// Applies the entries that `state` lacks. The first has revision 1.
fn catch_up(state: &mut ClusterState, log: &[Entry]) {
    for entry in &log[state.revision().get() as usize..] {
        let revision = state.revision().next();
        match entry {
            Entry::Commands(batch) => _ = state.apply(revision, batch, &[]),
            Entry::Voters(voters) => state.apply_voters(revision, voters.clone()),
        }
    }
}

struct Core {
    origin: Origin,
    supporter: Supporter,
    state: ClusterState,
    stored_voters: BTreeSet<NodeId>,
    /// What the holder knows about this core's uptime.
    sample: Option<UptimeSample>,
    /// When the holder sent the renewal that is on its way to this core.
    requested_at: Option<Instant>,
}

struct World {
    rng: Rng,
    /// The time on the clocks of the cores.
    now: Instant,
    holder_now: Instant,
    log: Vec<Entry>,
    committed: ClusterState,
    cores: Vec<Core>,
    withdrawals: BTreeSet<(Revision, Origin)>,
    proposals: Vec<Suspension>,
    /// The holder's lease, as far as it knows.
    lease: Lease,
    tally: Tally,
    deadline: Option<Instant>,
    /// The latest lease that has been suspended or has expired.
    ended: Option<Revision>,
}

/// Returns whether a lease was suspended, or else how the invariant was violated.
pub(crate) fn run(seed: u64) -> Result<bool, String> {
    let mut world = World::new(seed);
    // Each seed leaves out some actions and favours others.
    let mut actions = vec![ACTIONS[0], ACTIONS[1], ACTIONS[0], ACTIONS[3], ACTIONS[5]];
    for action in ACTIONS {
        let weight = *world.rng.pick(&[0, 0, 1, 4]);
        actions.extend(std::iter::repeat_n(action, weight));
    }
    for step in 0..STEPS {
        let action = *world.rng.pick(&actions);
        let core = world.rng.below(CORES as u64) as usize;
        action(&mut world, core);
        if world.ended >= Some(world.lease.id) && world.deadline > Some(world.holder_now) {
            let lease = world.lease.id;
            return Err(format!(
                "the node serves under the ended lease {lease} at step {step}"
            ));
        }
    }
    Ok(world.ended.is_some())
}

fn first_incarnation(node: NodeId) -> Origin {
    let incarnation = Incarnation::new(1);
    Origin { node, incarnation }
}

fn founder(id: NodeId) -> Member {
    Member {
        id,
        name: NodeName::new(format!("n{}@h", id.get())).unwrap(),
        roles: if id == HOLDER {
            Roles::Replicant
        } else {
            Roles::Core
        },
        key: [0; 32],
        addresses: Vec::new(),
        version: String::new(),
        max_version: 1,
        memory_limit: None,
        incarnation: Incarnation::new(1),
        liveness: Liveness::Up,
        lease: Lease::default(),
        retiring: false,
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let voters = (1..=rng.between(1, 3)).map(NodeId::new);
        let now = Instant::now();
        let ids = (1..=CORES as u64).map(NodeId::new);
        let cores = ids.clone().map(first_incarnation).map(|origin| Core {
            origin,
            supporter: Supporter::new(origin, Duration::ZERO, now),
            state: ClusterState::new(seed),
            stored_voters: BTreeSet::new(),
            sample: None,
            requested_at: None,
        });
        let mut world = Self {
            rng,
            now,
            holder_now: now,
            log: vec![Entry::Voters(voters.collect())],
            committed: ClusterState::new(seed),
            cores: cores.collect(),
            withdrawals: BTreeSet::new(),
            proposals: Vec::new(),
            lease: Lease::default(),
            tally: Tally::default(),
            deadline: None,
            ended: None,
        };
        let form = Command::Form {
            id: ClusterId::new(1),
            name: ClusterName::new("leases").unwrap(),
            founders: ids.chain([PROPOSER, HOLDER]).map(founder).collect(),
        };
        world.commit(first_incarnation(PROPOSER), form);
        world.acquire(0);
        for core in 0..CORES {
            world.apply(core);
        }
        world
    }

    fn append(&mut self, entry: Entry) {
        self.log.push(entry);
        catch_up(&mut self.committed, &self.log);
    }

    fn commit(&mut self, origin: Origin, command: Command) {
        let request = Request {
            origin,
            sequence: Sequence::new(self.log.len() as u64 + 1),
            commands: vec![command],
        };
        let batch = Batch {
            time: Timestamp::new(1),
            requests: vec![request],
        };
        self.append(Entry::Commands(batch));
        let holder = self.committed.view().member(HOLDER).unwrap();
        if !holder.is_serving() {
            self.ended = Some(holder.lease.id);
        }
    }

    fn advance_time(&mut self, _: usize) {
        let elapsed = Duration::from_millis(*self.rng.pick(&[10, 400, 1_210, 1_300]));
        self.now += elapsed;
        self.holder_now += elapsed * 100 / CORE_RATE_PERCENT;
    }

    /// The renewal arrives with the core's next `renew`.
    fn send_renewal(&mut self, core: usize) {
        self.cores[core].requested_at = Some(self.holder_now);
    }

    fn renew(&mut self, core: usize) {
        let core = &mut self.cores[core];
        let requested_at = core.requested_at.take().unwrap_or(self.holder_now);
        let max_uptime = core.sample.map(|sample| sample.max_uptime(requested_at));
        let stored_voters = Some(&core.stored_voters);
        let outcome = core
            .supporter
            .renew(HOLDER, self.lease, max_uptime, stored_voters, self.now);
        let uptime = core.supporter.uptime(self.now);
        core.sample = Some(UptimeSample {
            requested_at,
            uptime,
        });
        if outcome == RenewalOutcome::Promised {
            let voters = core.supporter.voters().clone();
            self.tally.record(core.origin.node, voters, requested_at);
            let extended = self
                .tally
                .confirmed_at()
                .map(|at| at + self.lease.duration());
            self.deadline = self.deadline.max(extended);
        }
    }

    fn renew_with_all(&mut self, unreachable: usize) {
        for core in (0..CORES).filter(|core| *core != unreachable) {
            self.renew(core);
        }
    }

    /// The core also proposes a suspension, with all withdrawals so far.
    fn withdraw(&mut self, core: usize) {
        let core = &mut self.cores[core];
        let Some(lease) = core.supporter.leases().next().map(|held| held.lease.id) else {
            return;
        };
        if !core.supporter.withdraw(HOLDER, lease, self.now) {
            return;
        }
        self.withdrawals.insert((lease, core.origin));
        let withdrawals = self.withdrawals.iter().filter(|(id, _)| *id == lease);
        self.proposals.push(Suspension {
            node: HOLDER,
            lease,
            witnesses: withdrawals.map(|(_, witness)| *witness).collect(),
            decided_at: core.supporter.revision(),
        });
    }

    fn withdraw_and_commit(&mut self, core: usize) {
        self.apply(core);
        self.withdraw(core);
        self.commit_proposal(core);
    }

    fn commit_proposal(&mut self, _: usize) {
        if let Some(suspension) = self.proposals.pop() {
            let command = Command::SuspendLease(Box::new(suspension));
            self.commit(first_incarnation(PROPOSER), command);
        }
    }

    fn apply(&mut self, core: usize) {
        let core = &mut self.cores[core];
        catch_up(&mut core.state, &self.log);
        core.stored_voters.clone_from(core.state.voters());
        core.supporter.observe(&core.state, self.now);
    }

    fn restart(&mut self, core: usize) {
        let core = &mut self.cores[core];
        core.origin.incarnation = core.origin.incarnation.next();
        core.supporter = Supporter::new(core.origin, Duration::ZERO, self.now);
        core.supporter.observe(&core.state, self.now);
    }

    fn register(&mut self, core: usize) {
        let origin = self.cores[core].origin;
        let up = Command::MemberUp {
            max_version: 1,
            memory_limit: None,
            incarnation: origin.incarnation,
            addresses: Vec::new(),
            version: String::new(),
        };
        self.commit(origin, up);
        self.apply(core);
    }

    /// Adds or removes a voter. Only a bare majority of the old and of the new voters stores that.
    fn change_voters(&mut self, core: usize) {
        let old = self.committed.voters().clone();
        let new = &old ^ &BTreeSet::from([self.cores[core].origin.node]);
        if new.is_empty() {
            return;
        }
        self.append(Entry::Voters(new.clone()));
        for voters in [old, new.clone()] {
            let mut voters = Vec::from_iter(voters);
            self.rng.shuffle(&mut voters);
            for voter in &voters[..=voters.len() / 2] {
                self.cores[voter.get() as usize - 1]
                    .stored_voters
                    .clone_from(&new);
            }
        }
    }

    /// The holder may fail to learn of its new lease, and go on renewing the previous one.
    fn acquire(&mut self, core: usize) {
        let duration_ms = LEASE_MS;
        self.commit(
            first_incarnation(HOLDER),
            Command::AcquireLease { duration_ms },
        );
        let lease = self.committed.view().member(HOLDER).unwrap().lease;
        if core + 1 < CORES && lease.is_renewable() {
            self.lease = lease;
            self.tally = Tally::default();
        }
    }

    fn expire(&mut self, _: usize) {
        let command = Command::ExpireLease {
            node: HOLDER,
            lease: self.lease.id,
        };
        self.commit(first_incarnation(PROPOSER), command);
    }
}

fn assert_seeds_pass(count: u64) {
    let is_suspended = |seed: &u64| run(*seed).unwrap_or_else(|error| panic!("{seed}: {error}"));
    let suspensions = (0..count).filter(is_suspended).count() as u64;
    assert!(suspensions > count / 10, "{suspensions}");
}

#[test]
fn promise_runs_from_when_a_delayed_renewal_was_sent() {
    let promised_uptime = |delay_ms| {
        let mut world = World::new(0);
        world.renew(0);
        world.now += Duration::from_millis(500);
        world.holder_now += Duration::from_millis(500);
        world.send_renewal(0);
        world.now += Duration::from_millis(delay_ms);
        world.renew(0);
        let supporter = &world.cores[0].supporter;
        let promised_until = supporter.leases().next().unwrap().promised_until;
        supporter.uptime(promised_until).as_millis()
    };
    assert_eq!(promised_uptime(0), 1_750);
    assert_eq!(promised_uptime(100), 1_770);
    assert_eq!(promised_uptime(700), 1_770);
    // The core may have been paused, so the node gets the time to renew again.
    assert_eq!(promised_uptime(1_800), 500 + 1_800 + 350);
}

#[test]
fn node_is_fenced_before_it_is_suspended() {
    assert_seeds_pass(300);
}

#[test]
#[ignore = "slow: run by .ci/full"]
fn node_is_fenced_before_it_is_suspended_with_many_seeds() {
    assert_seeds_pass(20_000);
}

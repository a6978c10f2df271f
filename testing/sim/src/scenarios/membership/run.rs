//! Executes one plan of the membership scenario.

use std::sync::Arc;
use std::time::Duration;

use quorate_checkers::rng::Rng;
use quorate_model::cluster::member::Roles;

use crate::cluster::machine::Machine;
use crate::engine::driver::{Driver, Stepper};
use crate::engine::oracle::Outcome;
use crate::engine::runtime::lock;
use crate::scenarios::membership::admin_state::RotationStep;
use crate::scenarios::membership::invariants::RunSummary;
use crate::scenarios::membership::plan::{AdminAction, Goal, MembershipPlan};
use crate::scenarios::membership::process::run_node;
use crate::scenarios::membership::{Process, World, convergence};

/// A join request and a leave request can each take 20 s, and a peer that refused a connection is
/// retried only after 15 s.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const SUBNETS: u8 = 2;

pub(super) fn run(plan: &MembershipPlan, record_timeline: bool) -> Outcome {
    let world = Arc::new(World::new(
        plan.clone(),
        plan.crash_points.clone(),
        record_timeline,
    ));
    let rng = Rng::derive(plan.seed, &[102]);
    let mut driver = Driver::new(Arc::clone(&world), rng, plan.max_sync_ms);
    let mut machines = Vec::new();
    for id in plan.machines() {
        let machine = Arc::new(Machine::new(id, Roles::Core, SUBNETS, None));
        Process::install(
            &mut driver,
            &world,
            std::slice::from_ref(&machine),
            (plan.seed, 1),
            run_node,
        );
        machines.push(machine);
        // With discovery, all machines form the cluster together. Otherwise machine 1 creates it,
        // and the others join when the plan says so.
        if id == 1 || plan.discovery.is_some() {
            lock(&world.state.admin).goals.insert(id, Goal::Member);
        }
    }
    let settle_time = drive(&mut driver, &world, &machines);
    let problems = convergence::pending_problems(&world, &machines);
    let summary = RunSummary {
        settle_time,
        final_states: convergence::final_states(&world, &machines),
    };
    if let Err(detail) = lock(&world.state.log_checker).check_order() {
        world.fail("message log ordering", detail);
    }
    lock(&world.oracle).finish(&summary, settle_time, &problems)
}

/// Returns the time that the cluster took to settle after the faults.
fn drive(
    driver: &mut Driver<MembershipPlan>,
    world: &World,
    machines: &[Arc<Machine>],
) -> Option<Duration> {
    // Operators must not be directed to a member that has crashed.
    let forget_crashed_members = || {
        let is_running = |id: &u64| machines[*id as usize - 1].node().is_some();
        lock(&world.state.admin)
            .members
            .retain(|id, _| is_running(id));
    };
    let mut actions = world.plan.actions.iter().peekable();
    driver.start_load(world.plan.load_ms, &world.plan.faults);
    while driver.is_load_phase() {
        while let Some(scheduled) = actions.next_if(|next| next.at_ms <= driver.now_ms()) {
            perform(scheduled.action, driver, world, machines);
        }
        driver.apply_faults();
        forget_crashed_members();
        driver.step()?;
        for (machine, crash) in world.take_triggered_crashes() {
            driver.log(format!("crash point {:?} triggered", crash.point));
            driver.take_down(machine, crash.down_ms, crash.loses_power);
        }
    }
    forget_crashed_members();
    driver.heal();
    world.end_load();
    driver.wait_until(SETTLE_TIMEOUT, CHECK_INTERVAL, |_| {
        convergence::pending_problems(world, machines).is_empty()
    })
}

fn perform(
    action: AdminAction,
    driver: &Driver<MembershipPlan>,
    world: &World,
    machines: &[Arc<Machine>],
) {
    driver.log(format!("{action:?}"));
    let mut admin = lock(&world.state.admin);
    match action {
        AdminAction::SetGoal { machine, goal } => {
            admin.goals.insert(machine, goal);
        }
        AdminAction::JoinRace(racers) => {
            admin.share_token(racers);
            admin
                .goals
                .extend(racers.map(|machine| (machine, Goal::Member)));
        }
        AdminAction::ForceLeave { machine, next_goal } => {
            admin
                .pending_removals
                .push(machines[machine as usize - 1].name());
            admin.goals.insert(machine, next_goal);
        }
        AdminAction::RotateCa => admin.rotation = Some(RotationStep::Begin),
        // Only a stopped machine can move. The plan takes it down first, but shrinking may have
        // dropped that fault.
        AdminAction::ChangeAddress { machine } if driver.is_down(machine) => {
            machines[machine as usize - 1].switch_subnet();
            lock(&world.oracle).coverage.count("address changes");
        }
        AdminAction::ChangeAddress { .. } => {}
    }
}

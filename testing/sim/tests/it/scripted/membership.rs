//! Joins and removals that are interrupted at a particular step. A run passes only if every machine
//! ends up a member, or not, as its operator wants, and no acknowledged write is lost.

use quorate_core::FaultPoint;
use quorate_sim::engine::fault::{Fault, FaultKind};
use quorate_sim::engine::scenario::SnapshotPolicy;
use quorate_sim::engine::world::CrashPoint;
use quorate_sim::scenarios::membership::plan::{
    AdminAction, Goal, MembershipPlan, ScheduledAction,
};

use crate::{assert_coverage, assert_deterministic, assert_passes};

const OUTSIDE: Goal = Goal::NonMember {
    forms_own_cluster: false,
};

/// Machine 1 forms the cluster, machine 2 joins it, and machine 3 starts to join at 2 s. The
/// `actions` follow, each with its time in milliseconds.
fn plan(load_ms: u64, actions: &[(u64, AdminAction)]) -> MembershipPlan {
    let joins = [
        (500, set_goal(2, Goal::Member)),
        (2_000, set_goal(3, Goal::Member)),
    ];
    let actions = joins.iter().chain(actions);
    let actions = actions.map(|&(at_ms, action)| ScheduledAction { at_ms, action });
    MembershipPlan {
        seed: 1,
        machines: 3,
        load_ms,
        max_sync_ms: 1,
        snapshots: SnapshotPolicy::default(),
        actions: actions.collect(),
        crash_points: Vec::new(),
        faults: Vec::new(),
        discovery: None,
    }
}

const fn set_goal(machine: u64, goal: Goal) -> AdminAction {
    AdminAction::SetGoal { machine, goal }
}

/// Crashes the node that reaches `point` during the join of machine 3.
const fn crash_in_second_join(point: FaultPoint, down_ms: u64) -> CrashPoint {
    CrashPoint {
        point,
        skip_count: 1,
        loses_power: false,
        down_ms,
    }
}

/// The crash also fails several calls at once, which must happen in a reproducible order.
#[test]
fn join_completes_although_the_admitting_core_crashes_and_changes_its_address() {
    // Only the machine that is down moves.
    let moves = [1, 2].map(|machine| (3_000, AdminAction::ChangeAddress { machine }));
    let mut plan = plan(4_000, &moves);
    plan.crash_points = vec![crash_in_second_join(FaultPoint::AdmitCommitted, 1_500)];
    let outcome = assert_passes(&plan);
    assert_deterministic(&plan, &outcome);
    assert_eq!(outcome.coverage.get("admitted"), 2);
    assert_coverage(&[outcome], &[("crashes", 1), ("address changes", 1)]);
}

#[test]
fn core_that_was_removed_while_down_learns_of_it() {
    let removal = AdminAction::ForceLeave {
        machine: 3,
        next_goal: OUTSIDE,
    };
    let mut plan = plan(6_000, &[(4_000, removal)]);
    plan.faults = vec![Fault {
        from_ms: 3_500,
        to_ms: 6_000,
        kind: FaultKind::Kill(vec![3]),
    }];
    let outcome = assert_passes(&plan);
    assert_coverage(&[outcome], &[("JoinPromoted", 2), ("removed", 1)]);
}

/// A pause inflates QUIC's estimate of the round trip time, and a closed endpoint keeps its port
/// for three round trips. The node needs that port to join again.
#[test]
fn core_that_was_removed_during_a_long_pause_joins_again() {
    let removal = AdminAction::ForceLeave {
        machine: 3,
        next_goal: Goal::Member,
    };
    let mut plan = plan(8_500, &[(7_500, removal)]);
    plan.faults = vec![Fault {
        from_ms: 3_500,
        to_ms: 8_500,
        kind: FaultKind::Pause(vec![3]),
    }];
    let outcome = assert_passes(&plan);
    assert_coverage(&[outcome], &[("admitted", 3), ("removed", 1)]);
}

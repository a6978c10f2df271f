//! Tests of time-dependent behaviour: certificate renewal, CA rotation, and cluster time (the
//! timestamps of Raft entries) when a node's clock is wrong.
//!
//! A node certificate is valid for 90 days and is renewed after 60.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::admin::AuditRecord;
use quorate_model::ids::Timestamp;
use quorate_model::state::command::Command;

use super::support::*;
use crate::clock::{SystemClock, TimeSource};
use crate::{FaultPoint, Phase, QueryError};

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_renewed_before_they_expire() {
    let (seed, joiner, member) = start_seed().await;
    let node = start_and_join(&joiner, &seed, &member).await;
    // In total, advance the clocks by more than a certificate's lifetime.
    for _ in 0..3 {
        let before = [&seed, &joiner].map(|machine| issued_at(machine));
        for machine in [&seed, &joiner] {
            machine.advance_days(61);
        }
        wait_until("both certificates are renewed", || {
            issued_at(&seed) > before[0] && issued_at(&joiner) > before[1]
        })
        .await;
    }
    let node = restart(node, &joiner).await;
    stop_all([node, member]).await;
}

/// The other core is down, so there is no quorum, and both certificates have expired.
#[tokio::test(flavor = "multi_thread")]
async fn certificate_is_renewed_without_a_quorum() {
    let (seed, joiner, member) = start_seed().await;
    let node = start_and_join(&joiner, &seed, &member).await;
    node.shutdown().await;
    let before = issued_at(&seed);
    for machine in [&seed, &joiner] {
        machine.advance_days(100);
    }
    wait_until("the seed renews its certificate", || {
        issued_at(&seed) > before
    })
    .await;
    let node = joiner.start().await;
    wait_until("both nodes are up", || node.is_up() && member.is_up()).await;
    // Set the clocks back, as if they had been wrong: the new certificates are not valid yet.
    let before = [&seed, &joiner].map(|machine| issued_at(machine));
    for machine in [&seed, &joiner] {
        machine.advance_days(-100);
    }
    wait_until("both certificates are renewed", || {
        issued_at(&seed) < before[0] && issued_at(&joiner) < before[1]
    })
    .await;
    let node = restart(node, &joiner).await;
    stop_all([node, member]).await;
}

/// A node that is admitted just before the old CA is removed has a certificate from that CA, so the
/// removal would lock it out.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn admission_racing_ca_removal_keeps_the_old_ca() {
    let (seed, joiner, member) = start_seed().await;
    member.rotate_ca(None).await.unwrap();
    // `finish_ca_rotation` checks the reports, which lag behind the stored certificates.
    let renewed = async {
        loop {
            let status = member.status().await.unwrap();
            if status.reports.values().all(|report| report.authority == 2) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let renewed = tokio::time::timeout(WAIT_TIMEOUT, renewed).await;
    renewed.expect("the seed should switch to the new CA");
    // Pause the rotation after it has found the old CA unneeded, but before it removes that CA.
    let (was_reached, resume) = seed.pause_at(FaultPoint::OldCaRetiring);
    let finish_task = tokio::spawn({
        let member = member.clone();
        async move { member.finish_ca_rotation(None).await }
    });
    was_reached.await;
    admit_then_fail_disk(&joiner, &seed, &member).await;
    resume.send(()).unwrap();
    let result = finish_task.await.unwrap();
    let nodes = joiner.name().to_string();
    assert_eq!(result, Err(QueryError::OldCaStillNeeded { nodes }));

    // Let that write take effect after all, so that the joiner can resume its join.
    joiner.apply_failed_write();
    let node = joiner.start().await;
    wait_for_phase(&node, Phase::Member).await;
    let finished = async {
        while let Err(error) = member.finish_ca_rotation(None).await {
            assert!(
                matches!(error, QueryError::OldCaStillNeeded { .. }),
                "{error}"
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let finished = tokio::time::timeout(WAIT_TIMEOUT, finished).await;
    finished.expect("the joiner should switch to the new CA");
    let node = restart(node, &joiner).await;
    stop_all([node, member]).await;
}

/// Otherwise a clock that is briefly ahead would expire whatever the node has stored.
#[tokio::test]
async fn cluster_time_does_not_follow_a_wall_clock_that_is_set() {
    const DAY_MS: i64 = 24 * 3_600_000;
    let machine = TestMachine::new("fast-clock");
    let member = start_single_node(&machine).await;
    machine.advance_days(2);
    let core = member.core().unwrap();
    wait_until("the step has been recorded", || {
        core.read_local(|state| state.view().clock_offset().step_ms) > DAY_MS
    })
    .await;
    let in_one_hour = SystemClock.now().plus_millis(3_600_000);
    assert!(time_of_next_entry(&member).await < in_one_hour);

    // The step must not pass for an outage either.
    wait_until("the offset has replaced the skew", || {
        machine.stored_skew_ms() < 3_600_000
    })
    .await;
    drop(core);
    let member = restart(member, &machine).await;
    assert!(time_of_next_entry(&member).await < in_one_hour);
    member.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_time_ignores_leader_clock_that_is_days_ahead() {
    let (seed, joiner, member) = start_seed().await;
    let node = start_and_join(&joiner, &seed, &member).await;
    seed.advance_days(2);
    let in_one_hour = SystemClock.now().plus_millis(3_600_000);
    assert!(time_of_next_entry(&member).await < in_one_hour);
    // The same must hold after a restart, when the node has yet to compare clocks with its peer.
    member.shutdown().await;
    let member = seed.start().await;
    wait_until("both nodes are up", || node.is_up() && member.is_up()).await;
    assert!(time_of_next_entry(&member).await < in_one_hour);
    stop_all([node, member]).await;
}

/// If cluster time caught up only in a later entry, the outage would count as offline time: a
/// client that was connected when all cores lost power would find its session expired.
#[tokio::test]
async fn first_entry_after_outage_includes_the_downtime() {
    let machine = TestMachine::new("outage");
    start_single_node(&machine).await.shutdown().await;
    machine.advance_days(3);
    let member = machine.start().await;
    wait_until("the restarted node is up", || member.is_up()).await;
    let core = member.core().unwrap();
    let in_two_days = SystemClock.now().plus_millis(2 * 24 * 3_600_000);
    assert!(core.read_local(|state| state.time()) > in_two_days);
    member.shutdown().await;
}

/// Two voters resume from the earlier clock. Both clocks are ahead, but only one has moved while
/// the cores were down.
#[tokio::test(flavor = "multi_thread")]
async fn clock_that_was_already_ahead_does_not_lengthen_an_outage() {
    const OUTAGE_DAYS: i64 = 1;
    const ERROR_DAYS: i64 = 2;
    let (seed, joiner, member) = start_seed().await;
    let node = start_and_join(&joiner, &seed, &member).await;
    seed.advance_days(ERROR_DAYS);
    wait_until("the skew is recorded", || seed.stored_skew_ms() > 3_600_000).await;

    stop_all([node, member]).await;
    seed.advance_days(OUTAGE_DAYS);
    joiner.advance_days(OUTAGE_DAYS + ERROR_DAYS);
    let member = seed.start().await;
    let node = joiner.start().await;
    wait_until("both nodes are up", || node.is_up() && member.is_up()).await;
    let resumed_at = time_of_next_entry(&member).await;
    let outage_hours = resumed_at.millis_since(SystemClock.now()) / 3_600_000;
    assert!((23..=24).contains(&outage_hours), "{outage_hours} hours");
    stop_all([node, member]).await;
}

/// A survivor that has restarted without a quorum has only its own clock to resume from.
#[tokio::test(flavor = "multi_thread")]
async fn clock_that_was_already_ahead_does_not_advance_a_recovery() {
    let (seed, joiner, member) = start_seed().await;
    let node = start_and_join(&joiner, &seed, &member).await;
    seed.advance_days(2);
    wait_until("the skew is recorded", || seed.stored_skew_ms() > 3_600_000).await;
    stop_all([node, member]).await;

    let member = seed.start().await;
    let log_opened = async {
        while member.plan_recovery().await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let log_opened = tokio::time::timeout(WAIT_TIMEOUT, log_opened).await;
    log_opened.expect("the survivor should open its message log");
    let lost = BTreeSet::from([joiner.name()]);
    let audit = AuditRecord {
        actor: String::from("operator"),
        address: None,
        node: seed.name().to_string(),
        action: String::from("cluster.recover"),
        target: String::new(),
    };
    member.recover(lost, audit).await.unwrap();
    wait_until("the survivor is up", || member.is_up()).await;
    let in_one_hour = SystemClock.now().plus_millis(3_600_000);
    assert!(time_of_next_entry(&member).await < in_one_hour);
    member.shutdown().await;
}

#[tokio::test]
async fn new_cluster_ignores_and_replaces_the_skew_from_an_earlier_one() {
    let machine = TestMachine::new("founder");
    machine.set_stored_skew_ms(24 * 3_600_000);
    let member = start_single_node(&machine).await;
    let one_hour_ago = SystemClock.now().minus_millis(3_600_000);
    assert!(time_of_next_entry(&member).await > one_hour_ago);
    wait_until("the skew is replaced", || {
        machine.stored_skew_ms() < 3_600_000
    })
    .await;
    member.shutdown().await;
}

async fn time_of_next_entry(member: &Node) -> Timestamp {
    let core = member.core().unwrap();
    let key = String::from("key");
    let value = String::new();
    let command = Command::SetSetting { key, value };
    core.propose(command).await.unwrap();
    core.read_local(|state| state.time())
}

fn issued_at(machine: &TestMachine) -> Timestamp {
    machine.stored_membership().credentials.issued_at
}

/// Restarts `node`, which forces new connections and so needs valid certificates.
async fn restart(node: Node, machine: &Arc<TestMachine>) -> Node {
    node.shutdown().await;
    let node = machine.start().await;
    wait_until("the restarted node is up", || node.is_up()).await;
    node
}

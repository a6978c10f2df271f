//! Clocks: certificates over months, the change of the authority that makes them, and a clock
//! that was wrong.

use std::time::Duration;

use quorate_model::ids::Timestamp;
use quorate_model::state::command::Command;

use super::home::{Home, Node, PATIENCE, admitted_in_vain, founded, joined, until};
use crate::state::clock::{SystemClock, WallClock};
use crate::{FaultPoint, Phase, QueryError};

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_renewed_before_they_expire() {
    let (host, guest) = (Home::new("host"), Home::new("guest"));
    let member = founded(&host).await;
    let node = joined(&guest, &host, &member).await;
    let issued = |home: &Home| home.stored().membership().unwrap().credentials.issued;
    // Together longer than any of them lives.
    for _ in 0..3 {
        let before = [&host, &guest].map(|home| issued(home));
        for home in [&host, &guest] {
            home.pass_days(61);
        }
        until("both have taken new ones", || {
            issued(&host) > before[0] && issued(&guest) > before[1]
        })
        .await;
    }
    // New connections need them.
    node.shutdown().await;
    let node = guest.start().await;
    until("the cluster knows of its new life", || node.is_up()).await;
    node.shutdown().await;
    member.shutdown().await;
}

/// Nobody is there who could be asked, and the certificates of both have long expired.
#[tokio::test(flavor = "multi_thread")]
async fn who_is_alone_renews_its_certificate_too() {
    let (host, guest) = (Home::new("host"), Home::new("guest"));
    let member = founded(&host).await;
    joined(&guest, &host, &member).await.shutdown().await;
    let issued = |home: &Home| home.stored().membership().unwrap().credentials.issued;
    let before = issued(&host);
    for home in [&host, &guest] {
        home.pass_days(100);
    }
    until("the host has taken a new one", || issued(&host) > before).await;
    let node = guest.start().await;
    until("both are there again", || node.is_up() && member.is_up()).await;
    // The clocks were wrong, and are set right: those certificates have not begun.
    let before = [&host, &guest].map(|home| issued(home));
    for home in [&host, &guest] {
        home.pass_days(-100);
    }
    until("both have taken new ones", || {
        issued(&host) < before[0] && issued(&guest) < before[1]
    })
    .await;
    node.shutdown().await;
    let node = guest.start().await;
    until("they find each other", || node.is_up()).await;
    node.shutdown().await;
    member.shutdown().await;
}

/// It has a certificate of the old authority, and the others would not believe it.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn who_is_admitted_while_the_old_authority_goes_is_not_shut_out() {
    let (host, guest) = (Home::new("host"), Home::new("guest"));
    let member = founded(&host).await;
    member.rotate_authority().await.unwrap();
    // Wait for the report that `finish_rotation` checks. The certificate is stored before that.
    let renewed = async {
        loop {
            let status = member.status().await.unwrap();
            if status.reports.values().all(|report| report.authority == 2) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let renewed = tokio::time::timeout(PATIENCE, renewed).await;
    renewed.expect("the host uses its new certificate");
    let (was_reached, go_on) = host.hold_up(FaultPoint::AuthorityUnneeded);
    let finishing = tokio::spawn({
        let member = member.clone();
        async move { member.finish_rotation().await }
    });
    was_reached.await;
    admitted_in_vain(&guest, &host, &member).await;
    go_on.send(()).unwrap();
    let refused = finishing.await.unwrap();
    let nodes = guest.name().to_string();
    assert_eq!(refused, Err(QueryError::StillNeeded { nodes }));

    guest.keep_refused();
    let node = guest.start().await;
    until("it has arrived", || node.phase() == Phase::Member).await;
    let finished = async {
        while let Err(error) = member.finish_rotation().await {
            assert!(matches!(error, QueryError::StillNeeded { .. }), "{error}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let finished = tokio::time::timeout(PATIENCE, finished).await;
    finished.expect("the guest takes its new certificate");
    node.shutdown().await;
    let node = guest.start().await;
    until("the cluster knows of its new life", || node.is_up()).await;
    node.shutdown().await;
    member.shutdown().await;
}

/// By that time it is decided what is due.
#[tokio::test]
async fn time_goes_on_in_the_cluster_after_a_clock_was_days_ahead() {
    let home = Home::new("hasty");
    let member = founded(&home).await;
    home.pass_days(2);
    let hasty = time_of_next_entry(&member).await;
    home.pass_days(-2);
    let mut times = vec![hasty];
    for _ in 0..2 {
        times.push(time_of_next_entry(&member).await);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    times.push(time_of_next_entry(&member).await);
    assert!(times.is_sorted() && times[3] > times[1], "{times:?}");
    member.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_clock_is_days_ahead_is_not_believed() {
    let (host, guest) = (Home::new("host"), Home::new("guest"));
    let member = founded(&host).await;
    let node = joined(&guest, &host, &member).await;
    host.pass_days(2);
    let far = SystemClock.now().plus_millis(3_600_000);
    assert!(time_of_next_entry(&member).await < far);
    // It has nobody to ask when it starts, and asks then.
    member.shutdown().await;
    let member = host.start().await;
    until("both are there again", || node.is_up() && member.is_up()).await;
    assert!(time_of_next_entry(&member).await < far);
    node.shutdown().await;
    member.shutdown().await;
}

/// Who was connected when all cores lost their power would else find his session over.
#[tokio::test]
async fn the_first_entry_after_an_outage_knows_how_long_that_was() {
    let home = Home::new("dark");
    founded(&home).await.shutdown().await;
    home.pass_days(3);
    let member = home.start().await;
    until("it is there again", || member.is_up()).await;
    let core = member.core().unwrap();
    let two_days = SystemClock.now().plus_millis(2 * 24 * 3_600_000);
    assert!(core.read_stale(|state| state.time()).value > two_days);
    member.shutdown().await;
}

async fn time_of_next_entry(member: &Node) -> Timestamp {
    let core = member.core().unwrap();
    let key = String::from("key");
    let value = String::new();
    let command = Command::SetSetting { key, value };
    core.propose(command).await.unwrap();
    core.read_stale(|state| state.time()).value
}

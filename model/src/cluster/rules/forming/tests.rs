use super::*;
use crate::cluster::member::Roles;

const STEADY_MS: u64 = Timing::DEFAULT.bootstrap_settle.as_millis() as u64;
const CLUSTER: ClusterId = ClusterId::new(77);

fn name(id: u64) -> NodeName {
    NodeName::new(format!("core{id}@h")).unwrap()
}

fn sighting(id: u64) -> ProbeResponse {
    ProbeResponse {
        node: NodeId::new(id),
        name: name(id),
        roles: Roles::Core,
        cluster: None,
        is_joining: false,
        expects: Some(3),
        promise: None,
    }
}

fn promise(founder: u64) -> BootstrapPromise {
    BootstrapPromise {
        founder: NodeId::new(founder),
        founder_name: name(founder),
        cluster: ClusterId::new(u128::from(founder)),
    }
}

fn promised(id: u64, founder: u64) -> ProbeResponse {
    ProbeResponse {
        promise: Some(promise(founder)),
        ..sighting(id)
    }
}

fn forming(id: u64) -> BootstrapState {
    BootstrapState::new(
        NodeId::new(id),
        name(id),
        Some(3),
        &Timing::DEFAULT,
        ActiveMutant::NOTHING,
    )
}

fn round(seen: &[ProbeResponse], promise: Option<BootstrapPromise>) -> ProbeRound {
    ProbeRound {
        began_with: promise,
        seen: seen.to_vec(),
        silent: Vec::new(),
    }
}

/// What a node does that has seen the same for long.
fn steady(id: u64, promise: Option<BootstrapPromise>, seen: &[ProbeResponse]) -> BootstrapAction {
    let (mut forming, round) = (forming(id), round(seen, promise.clone()));
    forming.step(0, promise.as_ref(), &round);
    forming.step(STEADY_MS, promise.as_ref(), &round)
}

#[test]
fn the_lowest_of_enough_begins_when_nothing_has_changed_for_a_while() {
    let others = [sighting(2), sighting(3)];
    let (mut one, all) = (forming(1), round(&others, None));
    let waits = BootstrapAction::Wait(WaitReason::Steady { present: 3 });
    assert_eq!(one.step(0, None, &all), waits);
    assert_eq!(one.step(STEADY_MS - 1, None, &all), waits);
    assert_eq!(one.step(STEADY_MS, None, &all), BootstrapAction::Propose);
    // Another one comes, and the time begins again.
    let more = round(&[sighting(2), sighting(3), sighting(4)], None);
    let waits = BootstrapAction::Wait(WaitReason::Steady { present: 4 });
    assert_eq!(one.step(STEADY_MS + 1, None, &more), waits);
    assert_eq!(
        one.step(2 * STEADY_MS + 1, None, &more),
        BootstrapAction::Propose
    );
    let founder = name(1);
    let follows = BootstrapAction::Wait(WaitReason::ForFounder { founder });
    assert_eq!(steady(2, None, &[sighting(1), sighting(3)]), follows);
}

#[test]
fn what_holds_a_beginning_up() {
    let present = |present| WaitReason::ForCores {
        present,
        expected: 3,
    };
    let with = |change: fn(&mut ProbeResponse)| {
        let mut odd = sighting(3);
        change(&mut odd);
        vec![sighting(2), odd]
    };
    for (seen, waiting) in [
        (vec![], present(1)),
        (vec![sighting(2)], present(2)),
        // Itself, and one that was found twice.
        (vec![sighting(1), sighting(2), sighting(2)], present(2)),
        (with(|odd| odd.roles = Roles::Replicant), present(2)),
        (
            with(|odd| odd.expects = Some(5)),
            WaitReason::OtherNumber {
                name: name(3),
                theirs: 5,
                ours: 3,
            },
        ),
        (
            with(|odd| odd.is_joining = true),
            WaitReason::ForJoiner { name: name(3) },
        ),
        (
            with(|odd| odd.name = name(1)),
            WaitReason::SameName { name: name(1) },
        ),
        (
            [with(|odd| odd.name = name(2)), vec![sighting(4)]].concat(),
            WaitReason::SameName { name: name(2) },
        ),
        (
            vec![sighting(2), promised(3, 9)],
            WaitReason::Promised {
                name: name(3),
                founder: name(9),
            },
        ),
        (
            vec![sighting(2), promised(3, 3), sighting(4)],
            WaitReason::ForFounder { founder: name(3) },
        ),
    ] {
        assert_eq!(
            steady(1, None, &seen),
            BootstrapAction::Wait(waiting),
            "{seen:?}"
        );
    }
    // One that was told to form a cluster alone, and could not, holds nobody up.
    let told = ProbeResponse {
        expects: None,
        ..promised(4, 4)
    };
    let seen = [sighting(2), sighting(3), told];
    assert_eq!(steady(1, None, &seen), BootstrapAction::Propose);
    let mut one = forming(1);
    let silent = ProbeRound {
        silent: vec!["10.0.0.4:4370".to_owned()],
        ..round(&[sighting(2), sighting(3)], None)
    };
    let silent_one = "10.0.0.4:4370".to_owned();
    let waits = BootstrapAction::Wait(WaitReason::ForAnswer { silent: silent_one });
    assert_eq!(one.step(0, None, &silent), waits);
    assert_eq!(one.step(9 * STEADY_MS, None, &silent), waits);
}

#[test]
fn a_founder_asks_until_it_has_enough_promises() {
    let own = Some(promise(2));
    let ask = |ids: &[u64]| BootstrapAction::Ask(ids.iter().copied().map(NodeId::new).collect());
    for (seen, step) in [
        (vec![sighting(4), sighting(3), sighting(1)], ask(&[1, 3])),
        (vec![promised(4, 2), sighting(3), sighting(1)], ask(&[1])),
        (vec![promised(4, 2), promised(3, 2)], BootstrapAction::Form),
        (vec![promised(4, 2), promised(4, 2), sighting(1)], ask(&[1])),
        (vec![promised(4, 2), promised(3, 7), sighting(5)], ask(&[5])),
        // A lower one has begun as well, and neither can have enough.
        (
            vec![promised(4, 2), promised(3, 1)],
            BootstrapAction::Release,
        ),
        (
            vec![promised(4, 2), promised(3, 7)],
            BootstrapAction::Wait(WaitReason::ForCores {
                present: 2,
                expected: 3,
            }),
        ),
    ] {
        assert_eq!(steady(2, own.clone(), &seen), step, "{seen:?}");
    }
}

#[test]
fn a_promise_lasts_as_long_as_its_founder_means_it() {
    let given = Some(promise(1));
    let founder = name(1);
    let waits = BootstrapAction::Wait(WaitReason::ForFounder {
        founder: founder.clone(),
    });
    let silent = BootstrapAction::Wait(WaitReason::FounderSilent { founder });
    assert_eq!(steady(2, given.clone(), &[promised(1, 1)]), waits);
    assert_eq!(steady(2, given.clone(), &[sighting(3)]), silent);
    assert_eq!(
        steady(2, given.clone(), &[sighting(1)]),
        BootstrapAction::Release
    );
    let joining = ProbeResponse {
        is_joining: true,
        ..sighting(1)
    };
    assert_eq!(steady(2, given.clone(), &[joining]), waits);
    let reborn = ProbeResponse {
        node: NodeId::new(9),
        ..sighting(1)
    };
    assert_eq!(
        steady(2, given.clone(), &[reborn]),
        BootstrapAction::Release
    );
    // The founder may have answered before it had promised anything.
    let early = round(&[sighting(1)], None);
    assert_eq!(forming(2).step(0, given.as_ref(), &early), waits);
}

#[test]
fn whoever_sees_a_cluster_joins_it() {
    let inside = |id, cluster| ProbeResponse {
        cluster: Some(ClusterId::new(cluster)),
        ..sighting(id)
    };
    for promise in [None, Some(promise(1)), Some(promise(2))] {
        let seen = [inside(3, 77), sighting(4)];
        assert_eq!(steady(1, promise, &seen), BootstrapAction::Join(CLUSTER));
    }
    let two = [inside(3, 78), inside(4, 77)];
    let (one, other) = (CLUSTER, ClusterId::new(78));
    let waits = BootstrapAction::Wait(WaitReason::TwoClusters { one, other });
    assert_eq!(steady(1, None, &two), waits);
    let mut joiner = BootstrapState::new(
        NodeId::new(1),
        name(1),
        None,
        &Timing::DEFAULT,
        ActiveMutant::NOTHING,
    );
    let alone = round(&[sighting(2), sighting(3)], None);
    let waits = BootstrapAction::Wait(WaitReason::ForCluster);
    assert_eq!(joiner.step(0, None, &alone), waits);
    assert_eq!(joiner.step(9 * STEADY_MS, None, &alone), waits);
}

#[test]
fn one_promise_at_a_time() {
    let may = |held: Option<u64>, asked| {
        let held = held.map(promise);
        may_promise(held.as_ref(), &promise(asked), ActiveMutant::NOTHING)
    };
    assert!(may(None, 1));
    assert!(may(Some(1), 1));
    assert!(!may(Some(1), 2));
}

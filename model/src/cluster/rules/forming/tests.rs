use super::*;
use crate::cluster::member::Roles;

const STEADY_MS: u64 = Timing::DEFAULT.bootstrap_settle.as_millis() as u64;
const CLUSTER: ClusterId = ClusterId::new(77);

fn name(id: u64) -> NodeName {
    NodeName::new(format!("core{id}@h")).unwrap()
}

fn sighting(id: u64) -> Sighting {
    Sighting {
        node: NodeId::new(id),
        name: name(id),
        roles: Roles::Core,
        cluster: None,
        is_joining: false,
        expects: Some(3),
        promise: None,
    }
}

fn promise(founder: u64) -> Promise {
    Promise {
        founder: NodeId::new(founder),
        founder_name: name(founder),
        cluster: ClusterId::new(u128::from(founder)),
    }
}

fn promised(id: u64, founder: u64) -> Sighting {
    Sighting {
        promise: Some(promise(founder)),
        ..sighting(id)
    }
}

fn forming(id: u64) -> Forming {
    Forming::new(
        NodeId::new(id),
        name(id),
        Some(3),
        &Timing::DEFAULT,
        Planted::NOTHING,
    )
}

fn round(seen: &[Sighting], promise: Option<Promise>) -> Round {
    Round {
        began_with: promise,
        seen: seen.to_vec(),
        silent: Vec::new(),
    }
}

/// What a node does that has seen the same for long.
fn steady(id: u64, promise: Option<Promise>, seen: &[Sighting]) -> Step {
    let (mut forming, round) = (forming(id), round(seen, promise.clone()));
    forming.step(0, promise.as_ref(), &round);
    forming.step(STEADY_MS, promise.as_ref(), &round)
}

#[test]
fn the_lowest_of_enough_begins_when_nothing_has_changed_for_a_while() {
    let others = [sighting(2), sighting(3)];
    let (mut one, all) = (forming(1), round(&others, None));
    let waits = Step::Wait(Waiting::Steady { present: 3 });
    assert_eq!(one.step(0, None, &all), waits);
    assert_eq!(one.step(STEADY_MS - 1, None, &all), waits);
    assert_eq!(one.step(STEADY_MS, None, &all), Step::Propose);
    // Another one comes, and the time begins again.
    let more = round(&[sighting(2), sighting(3), sighting(4)], None);
    let waits = Step::Wait(Waiting::Steady { present: 4 });
    assert_eq!(one.step(STEADY_MS + 1, None, &more), waits);
    assert_eq!(one.step(2 * STEADY_MS + 1, None, &more), Step::Propose);
    let founder = name(1);
    let follows = Step::Wait(Waiting::ForFounder { founder });
    assert_eq!(steady(2, None, &[sighting(1), sighting(3)]), follows);
}

#[test]
fn what_holds_a_beginning_up() {
    let present = |present| Waiting::ForCores {
        present,
        expected: 3,
    };
    let with = |change: fn(&mut Sighting)| {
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
            Waiting::OtherNumber {
                name: name(3),
                theirs: 5,
                ours: 3,
            },
        ),
        (
            with(|odd| odd.is_joining = true),
            Waiting::ForJoiner { name: name(3) },
        ),
        (
            with(|odd| odd.name = name(1)),
            Waiting::SameName { name: name(1) },
        ),
        (
            [with(|odd| odd.name = name(2)), vec![sighting(4)]].concat(),
            Waiting::SameName { name: name(2) },
        ),
        (
            vec![sighting(2), promised(3, 9)],
            Waiting::Promised {
                name: name(3),
                founder: name(9),
            },
        ),
        (
            vec![sighting(2), promised(3, 3), sighting(4)],
            Waiting::ForFounder { founder: name(3) },
        ),
    ] {
        assert_eq!(steady(1, None, &seen), Step::Wait(waiting), "{seen:?}");
    }
    // One that was told to form a cluster alone, and could not, holds nobody up.
    let told = Sighting {
        expects: None,
        ..promised(4, 4)
    };
    let seen = [sighting(2), sighting(3), told];
    assert_eq!(steady(1, None, &seen), Step::Propose);
    let mut one = forming(1);
    let silent = Round {
        silent: vec!["10.0.0.4:4370".to_owned()],
        ..round(&[sighting(2), sighting(3)], None)
    };
    let silent_one = "10.0.0.4:4370".to_owned();
    let waits = Step::Wait(Waiting::ForAnswer { silent: silent_one });
    assert_eq!(one.step(0, None, &silent), waits);
    assert_eq!(one.step(9 * STEADY_MS, None, &silent), waits);
}

#[test]
fn a_founder_asks_until_it_has_enough_promises() {
    let own = Some(promise(2));
    let ask = |ids: &[u64]| Step::Ask(ids.iter().copied().map(NodeId::new).collect());
    for (seen, step) in [
        (vec![sighting(4), sighting(3), sighting(1)], ask(&[1, 3])),
        (vec![promised(4, 2), sighting(3), sighting(1)], ask(&[1])),
        (vec![promised(4, 2), promised(3, 2)], Step::Form),
        (vec![promised(4, 2), promised(4, 2), sighting(1)], ask(&[1])),
        (vec![promised(4, 2), promised(3, 7), sighting(5)], ask(&[5])),
        // A lower one has begun as well, and neither can have enough.
        (vec![promised(4, 2), promised(3, 1)], Step::Release),
        (
            vec![promised(4, 2), promised(3, 7)],
            Step::Wait(Waiting::ForCores {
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
    let waits = Step::Wait(Waiting::ForFounder {
        founder: founder.clone(),
    });
    let silent = Step::Wait(Waiting::FounderSilent { founder });
    assert_eq!(steady(2, given.clone(), &[promised(1, 1)]), waits);
    assert_eq!(steady(2, given.clone(), &[sighting(3)]), silent);
    assert_eq!(steady(2, given.clone(), &[sighting(1)]), Step::Release);
    let joining = Sighting {
        is_joining: true,
        ..sighting(1)
    };
    assert_eq!(steady(2, given.clone(), &[joining]), waits);
    let reborn = Sighting {
        node: NodeId::new(9),
        ..sighting(1)
    };
    assert_eq!(steady(2, given.clone(), &[reborn]), Step::Release);
    // The founder may have answered before it had promised anything.
    let early = round(&[sighting(1)], None);
    assert_eq!(forming(2).step(0, given.as_ref(), &early), waits);
}

#[test]
fn whoever_sees_a_cluster_joins_it() {
    let inside = |id, cluster| Sighting {
        cluster: Some(ClusterId::new(cluster)),
        ..sighting(id)
    };
    for promise in [None, Some(promise(1)), Some(promise(2))] {
        let seen = [inside(3, 77), sighting(4)];
        assert_eq!(steady(1, promise, &seen), Step::Join(CLUSTER));
    }
    let two = [inside(3, 78), inside(4, 77)];
    let (one, other) = (CLUSTER, ClusterId::new(78));
    let waits = Step::Wait(Waiting::TwoClusters { one, other });
    assert_eq!(steady(1, None, &two), waits);
    let mut joiner = Forming::new(
        NodeId::new(1),
        name(1),
        None,
        &Timing::DEFAULT,
        Planted::NOTHING,
    );
    let alone = round(&[sighting(2), sighting(3)], None);
    let waits = Step::Wait(Waiting::ForCluster);
    assert_eq!(joiner.step(0, None, &alone), waits);
    assert_eq!(joiner.step(9 * STEADY_MS, None, &alone), waits);
}

#[test]
fn one_promise_at_a_time() {
    let may = |held: Option<u64>, asked| {
        let held = held.map(promise);
        may_promise(held.as_ref(), &promise(asked), Planted::NOTHING)
    };
    assert!(may(None, 1));
    assert!(may(Some(1), 1));
    assert!(!may(Some(1), 2));
}

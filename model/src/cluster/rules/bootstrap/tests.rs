//! Tests of the bootstrap state machine. Three cores are expected, unless stated otherwise.

use super::BootstrapAction::{Form, Join, Propose, ReleasePromise, RequestPromises, Wait};
use super::*;
use crate::cluster::member::Roles;

const SETTLE_MS: u64 = Timing::DEFAULT.bootstrap_settle.as_millis() as u64;
const CLUSTER: ClusterId = ClusterId::new(77);

fn name(id: u64) -> NodeName {
    NodeName::new(format!("core{id}@h")).unwrap()
}

/// The probe response of a core that has neither a promise nor a cluster.
fn response(id: u64) -> ProbeResponse {
    ProbeResponse {
        node: NodeId::new(id),
        name: name(id),
        roles: Roles::Core,
        cluster: None,
        is_joining: false,
        expected_cores: Some(3),
        promise: None,
    }
}

/// A promise to support core `founder`. Each founder proposes a different cluster ID.
fn promise(founder: u64) -> BootstrapPromise {
    BootstrapPromise {
        founder: NodeId::new(founder),
        founder_name: name(founder),
        cluster: ClusterId::new(u128::from(founder)),
    }
}

/// The probe response of core `id`, which has given its promise to `founder`.
fn promised(id: u64, founder: u64) -> ProbeResponse {
    ProbeResponse {
        promise: Some(promise(founder)),
        ..response(id)
    }
}

fn new_state(id: u64) -> BootstrapState {
    BootstrapState::new(NodeId::new(id), name(id), Some(3), &Timing::DEFAULT)
}

/// A round in which every probe was answered. `promise` is the probing node's own promise when the
/// round started.
fn round(responses: &[ProbeResponse], promise: Option<BootstrapPromise>) -> ProbeRound {
    ProbeRound {
        promise_at_start: promise,
        responses: responses.to_vec(),
        failures: Vec::new(),
    }
}

/// The action of node `id`, which has promised `founder`, after it has seen the same responses for
/// the whole settle time.
fn settled(id: u64, founder: Option<u64>, responses: &[ProbeResponse]) -> BootstrapAction {
    let promise = founder.map(promise);
    let mut state = new_state(id);
    let round = round(responses, promise.clone());
    state.step(0, promise.as_ref(), &round);
    state.step(SETTLE_MS, promise.as_ref(), &round)
}

#[test]
fn lowest_core_proposes_after_settle_time() {
    let others = [response(2), response(3)];
    let mut state = new_state(1);
    let three_cores = round(&others, None);
    let wait = Wait(WaitReason::Settling { present: 3 });
    assert_eq!(state.step(0, None, &three_cores), wait);
    assert_eq!(state.step(SETTLE_MS - 1, None, &three_cores), wait);
    assert_eq!(state.step(SETTLE_MS, None, &three_cores), Propose);
    // A newly discovered core restarts the settle time.
    let four_cores = round(&[response(2), response(3), response(4)], None);
    let wait = Wait(WaitReason::Settling { present: 4 });
    assert_eq!(state.step(SETTLE_MS + 1, None, &four_cores), wait);
    assert_eq!(state.step(2 * SETTLE_MS + 1, None, &four_cores), Propose);
    // Core 2 does not have the lowest name, so it waits for core 1.
    let founder = name(1);
    let wait_for_founder = Wait(WaitReason::AwaitingFounder { founder });
    assert_eq!(
        settled(2, None, &[response(1), response(3)]),
        wait_for_founder
    );
}

#[test]
fn proposal_waits_for_missing_or_conflicting_cores() {
    // Each case gives the responses that core 1 sees, and its reason for not proposing.
    let present = |present| WaitReason::TooFewCores {
        present,
        expected: 3,
    };
    let with_third = |change: fn(&mut ProbeResponse)| {
        let mut third = response(3);
        change(&mut third);
        vec![response(2), third]
    };
    for (responses, reason) in [
        (vec![], present(1)),
        (vec![response(2)], present(2)),
        // The node's own response and duplicates are not counted.
        (vec![response(1), response(2), response(2)], present(2)),
        // A replicant, which does not run Raft, is not counted either.
        (
            with_third(|third| third.roles = Roles::Replicant),
            present(2),
        ),
        (
            with_third(|third| third.expected_cores = Some(5)),
            WaitReason::ExpectedCoresMismatch {
                name: name(3),
                theirs: 5,
                ours: 3,
            },
        ),
        // Core 3 is joining a cluster, so one may exist already.
        (
            with_third(|third| third.is_joining = true),
            WaitReason::PeerJoining { name: name(3) },
        ),
        (
            with_third(|third| third.name = name(1)),
            WaitReason::DuplicateName { name: name(1) },
        ),
        (
            [with_third(|third| third.name = name(2)), vec![response(4)]].concat(),
            WaitReason::DuplicateName { name: name(2) },
        ),
        // Core 3 has given its promise to core 9, which is not among the responders.
        (
            vec![response(2), promised(3, 9)],
            WaitReason::PeerPromisedElsewhere {
                name: name(3),
                founder: name(9),
            },
        ),
        // Core 3 has given its promise to itself, so it is already a founder.
        (
            vec![response(2), promised(3, 3), response(4)],
            WaitReason::AwaitingFounder { founder: name(3) },
        ),
    ] {
        let action = settled(1, None, &responses);
        assert_eq!(action, Wait(reason), "{responses:?}");
    }
    // Core 4 was told to form a cluster alone, so it is a founder that expects no other cores. It
    // has no cluster yet and does not retry if its attempt fails, so the others do not wait for it.
    let solo_founder = ProbeResponse {
        expected_cores: None,
        ..promised(4, 4)
    };
    let responses = [response(2), response(3), solo_founder];
    assert_eq!(settled(1, None, &responses), Propose);
    // An unresponsive address may belong to a core, so it blocks the proposal indefinitely.
    let mut state = new_state(1);
    let incomplete_round = ProbeRound {
        failures: vec!["10.0.0.4:4370".to_owned()],
        ..round(&[response(2), response(3)], None)
    };
    let address = "10.0.0.4:4370".to_owned();
    let wait = Wait(WaitReason::Unreachable { detail: address });
    assert_eq!(state.step(0, None, &incomplete_round), wait);
    assert_eq!(state.step(9 * SETTLE_MS, None, &incomplete_round), wait);
}

#[test]
fn founder_requests_promises_until_it_has_enough() {
    // Core 2 is the founder, and needs two promises besides its own. It requests only as many as it
    // lacks, from cores that hold no promise, starting with the lowest name.
    let request = |ids: &[u64]| RequestPromises(ids.iter().copied().map(NodeId::new).collect());
    for (responses, expected) in [
        (
            vec![response(4), response(3), response(1)],
            request(&[1, 3]),
        ),
        (
            vec![promised(4, 2), response(3), response(1)],
            request(&[1]),
        ),
        (vec![promised(4, 2), promised(3, 2)], Form),
        // Two responses from the same core count as one promise.
        (
            vec![promised(4, 2), promised(4, 2), response(1)],
            request(&[1]),
        ),
        (
            vec![promised(4, 2), promised(3, 7), response(5)],
            request(&[5]),
        ),
        // Core 3 supports a rival founder, so too few cores are free to support core 2. Core 2
        // yields to core 1, whose name is lower, but not to core 7 in the next case.
        (vec![promised(4, 2), promised(3, 1)], ReleasePromise),
        (
            vec![promised(4, 2), promised(3, 7)],
            Wait(WaitReason::TooFewCores {
                present: 2,
                expected: 3,
            }),
        ),
    ] {
        let action = settled(2, Some(2), &responses);
        assert_eq!(action, expected, "{responses:?}");
    }
}

#[test]
fn promise_is_held_until_founder_drops_it() {
    // Core 2 has given its promise to core 1.
    let founder = name(1);
    let wait = Wait(WaitReason::AwaitingFounder {
        founder: founder.clone(),
    });
    let wait_unreachable = Wait(WaitReason::FounderUnreachable { founder });
    assert_eq!(settled(2, Some(1), &[promised(1, 1)]), wait);
    assert_eq!(settled(2, Some(1), &[response(3)]), wait_unreachable);
    // The founder responds without a promise, which means that it has abandoned its proposal.
    assert_eq!(settled(2, Some(1), &[response(1)]), ReleasePromise);
    // A missing promise is inconclusive while the founder is joining another cluster: a founder
    // that has already formed the promised cluster then reports neither that cluster nor a promise.
    // Its join may still fail, so core 2 keeps waiting.
    let joining = ProbeResponse {
        is_joining: true,
        ..response(1)
    };
    assert_eq!(settled(2, Some(1), &[joining]), wait);
    // A new node ID under the founder's name: the founder has lost its disk and its promise.
    let wiped_founder = ProbeResponse {
        node: NodeId::new(9),
        ..response(1)
    };
    assert_eq!(settled(2, Some(1), &[wiped_founder]), ReleasePromise);
    // Core 2 gave its promise during this round, so the founder's response may date from before the
    // proposal. Core 2 therefore keeps the promise.
    let stale_round = round(&[response(1)], None);
    assert_eq!(new_state(2).step(0, Some(&promise(1)), &stale_round), wait);
}

#[test]
fn existing_cluster_is_joined() {
    let member_of = |id, cluster| ProbeResponse {
        cluster: Some(ClusterId::new(cluster)),
        ..response(id)
    };
    // A core joins an existing cluster whatever it has promised.
    for founder in [None, Some(1), Some(2)] {
        let responses = [member_of(3, 77), response(4)];
        assert_eq!(settled(1, founder, &responses), Join(CLUSTER));
    }
    let two_clusters = [member_of(3, 78), member_of(4, 77)];
    let first = CLUSTER;
    let second = ClusterId::new(78);
    let wait = Wait(WaitReason::TwoClusters { first, second });
    assert_eq!(settled(1, None, &two_clusters), wait);
    // A node without an expected number of cores only joins, and never founds a cluster.
    let mut joiner = BootstrapState::new(NodeId::new(1), name(1), None, &Timing::DEFAULT);
    let no_cluster = round(&[response(2), response(3)], None);
    let wait = Wait(WaitReason::NoCluster);
    assert_eq!(joiner.step(0, None, &no_cluster), wait);
    assert_eq!(joiner.step(9 * SETTLE_MS, None, &no_cluster), wait);
}

#[test]
fn node_holds_one_promise_at_a_time() {
    let may_give = |held: Option<u64>, requested| {
        let held = held.map(promise);
        may_promise(held.as_ref(), &promise(requested))
    };
    assert!(may_give(None, 1));
    assert!(may_give(Some(1), 1));
    assert!(!may_give(Some(1), 2));
}

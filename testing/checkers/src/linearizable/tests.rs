//! Tests the linearizability checkers against the brute-force reference, on random histories and on
//! known anomalies.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use super::brute_force::is_linearizable;
use super::claims::{
    ClaimResponse, Claims, ClaimsStep, NodeIncarnation, Ownership, ReleaseResponse,
};
use super::register::{Register, RegisterStep};
use super::wgl::{Verdict, check};
use super::{Span, Specification};
use crate::rng::Rng;

const MAX_SEARCH_STEPS: usize = 1_000_000;

fn random_histories() -> u64 {
    quorate_faults::scale::rounds(8_000, 100_000)
}

fn span<S>(invoked: u64, completed: u64, step: S) -> Span<S> {
    Span {
        invoked,
        completed: Some(completed),
        step,
    }
}

/// An operation that never got a response.
fn pending<S>(invoked: u64, step: S) -> Span<S> {
    Span {
        invoked,
        completed: None,
        step,
    }
}

/// Whether `check`, the search under test, finds that no order of the spans satisfies the
/// specification. Asserts that the brute-force reference agrees.
fn is_violation<S: Specification>(specification: &S, spans: &[Span<S::Step>]) -> bool {
    let has_violation = matches!(
        check(specification, spans, MAX_SEARCH_STEPS),
        Verdict::Violation(_)
    );
    assert_eq!(
        has_violation,
        !is_linearizable(specification, spans),
        "{spans:?}"
    );
    has_violation
}

fn assert_balanced(linearizable_count: u64) {
    assert!(
        (random_histories() / 20..random_histories() * 19 / 20).contains(&linearizable_count),
        "unbalanced sample: {linearizable_count} histories are linearizable"
    );
}

/// Compares the search with brute force on random histories. Returns how many were linearizable.
fn compare_with_brute_force<S: Specification>(
    seed: u64,
    specification: &S,
    random_step: impl Fn(&mut Rng, u64) -> S::Step,
) -> u64 {
    let mut rng = Rng::new(seed);
    let mut linearizable_count = 0;
    for _ in 0..random_histories() {
        let length = rng.between(2, 6);
        let spans: Vec<Span<S::Step>> = (0..length)
            .map(|index| {
                let invoked = rng.below(12);
                let completed = (!rng.percent(20)).then(|| invoked + rng.below(5));
                Span {
                    invoked,
                    completed,
                    step: random_step(&mut rng, index),
                }
            })
            .collect();
        linearizable_count += u64::from(!is_violation(specification, &spans));
    }
    linearizable_count
}

#[test]
fn search_matches_brute_force_for_registers() {
    let linearizable_count = compare_with_brute_force(1, &Register, |rng, _| match rng.below(6) {
        0 => RegisterStep::Write(None),
        1 => RegisterStep::Expire(rng.below(3)),
        2 | 3 => RegisterStep::Write(Some(rng.below(3))),
        _ => RegisterStep::Read([None, Some(0), Some(1), Some(2)][rng.below(4) as usize]),
    });
    assert_balanced(linearizable_count);
}

#[test]
fn search_matches_brute_force_for_claims() {
    let specification = Claims {
        granted: [0, 1].into(),
    };
    let random_epoch = |rng: &mut Rng| [None, Some(0), Some(1), Some(7)][rng.below(4) as usize];
    let random_owner = |rng: &mut Rng| NodeIncarnation {
        node: rng.below(2),
        incarnation: 1 + rng.below(2),
    };
    let linearizable_count =
        compare_with_brute_force(2, &specification, |rng, index| match rng.below(8) {
            0..=3 => ClaimsStep::Claim {
                owner: random_owner(rng),
                expected: if rng.percent(70) {
                    None
                } else {
                    random_epoch(rng)
                },
                response: match rng.below(3) {
                    0 => None,
                    1 => Some(ClaimResponse::Granted(index % 2)),
                    _ => Some(ClaimResponse::Conflict(random_epoch(rng))),
                },
            },
            4 => ClaimsStep::Release {
                node: rng.below(2),
                epoch: rng.below(2),
                response: match rng.below(3) {
                    0 => None,
                    1 => Some(ReleaseResponse::Released),
                    _ => Some(ReleaseResponse::Conflict(random_epoch(rng))),
                },
            },
            5 => ClaimsStep::Register(random_owner(rng)),
            _ => {
                let owner = random_owner(rng);
                ClaimsStep::Read(random_epoch(rng).map(|epoch| Ownership { owner, epoch }))
            }
        });
    assert_balanced(linearizable_count);
}

#[test]
fn register_anomalies_are_rejected() {
    use RegisterStep::{Read, Write};
    let stale_read = [
        span(0, 1, Write(Some(1))),
        span(2, 3, Write(Some(2))),
        span(4, 5, Read(Some(1))),
    ];
    let lost_write = [span(0, 1, Write(Some(1))), span(2, 3, Read(None))];
    let non_monotonic_read = [
        span(0, 9, Write(Some(1))),
        span(1, 2, Read(Some(1))),
        span(3, 4, Read(None)),
    ];
    let unwritten_value = [span(0, 1, Read(Some(3)))];
    let applied_twice = [
        span(0, 1, Write(Some(1))),
        span(2, 3, Write(Some(2))),
        span(4, 5, Read(Some(2))),
        span(6, 7, Read(Some(1))),
    ];
    for history in [
        &stale_read[..],
        &lost_write,
        &non_monotonic_read,
        &unwritten_value,
        &applied_twice,
    ] {
        assert!(is_violation(&Register, history), "{history:?}");
    }
}

#[test]
fn pending_write_may_take_effect_late_or_never() {
    use RegisterStep::{Read, Write};
    let late = [
        pending(0, Write(Some(1))),
        span(1, 2, Read(None)),
        span(3, 4, Read(Some(1))),
    ];
    let never = [pending(0, Write(Some(1))), span(1, 2, Read(None))];
    let reverted = [
        pending(0, Write(Some(1))),
        span(1, 2, Read(Some(1))),
        span(3, 4, Read(None)),
    ];
    assert!(!is_violation(&Register, &late));
    assert!(!is_violation(&Register, &never));
    assert!(is_violation(&Register, &reverted));
}

#[test]
fn claim_anomalies_are_rejected() {
    let owner = |node| NodeIncarnation {
        node,
        incarnation: 1,
    };
    let claim = |node, expected, epoch| ClaimsStep::Claim {
        owner: owner(node),
        expected,
        response: Some(ClaimResponse::Granted(epoch)),
    };
    let specification = Claims {
        granted: [5, 6].into(),
    };
    let two_owners = [span(0, 1, claim(1, None, 5)), span(2, 3, claim(2, None, 6))];
    let release = ClaimsStep::Release {
        node: 1,
        epoch: 5,
        response: Some(ReleaseResponse::Released),
    };
    let released_twice = [
        span(0, 1, claim(1, None, 5)),
        span(2, 3, release),
        span(4, 5, release),
    ];
    let conflict = ClaimsStep::Claim {
        owner: owner(1),
        expected: None,
        response: Some(ClaimResponse::Conflict(Some(6))),
    };
    let conflict_while_unowned = [span(0, 1, conflict)];
    for history in [&two_owners[..], &released_twice, &conflict_while_unowned] {
        assert!(is_violation(&specification, history), "{history:?}");
    }
    let second_owner = Ownership {
        owner: owner(2),
        epoch: 6,
    };
    let takeover = [
        span(0, 1, claim(1, None, 5)),
        span(2, 3, claim(2, Some(5), 6)),
        span(4, 5, ClaimsStep::Read(Some(second_owner))),
    ];
    assert!(!is_violation(&specification, &takeover));
}

/// Covers the faster checker for registers whose writes all have distinct values.
#[test]
fn unique_value_checker_matches_brute_force() {
    use super::unique::{Access, check};
    let mut rng = Rng::new(3);
    let mut linearizable_count = 0;
    for _ in 0..random_histories() {
        let mut spans = Vec::new();
        let mut steps = Vec::new();
        for value in 0..rng.between(2, 6) {
            let invoked = rng.below(12);
            let completed = (!rng.percent(15)).then(|| invoked + rng.below(5));
            let (access, step) = if rng.percent(50) {
                (Access::Write(value), RegisterStep::Write(Some(value)))
            } else {
                let value = rng.below(4);
                (Access::Read(value), RegisterStep::Read(Some(value)))
            };
            spans.push(Span {
                invoked,
                completed,
                step: access,
            });
            steps.push(Span {
                invoked,
                completed,
                step,
            });
        }
        let is_accepted = check(&spans).is_ok();
        assert_eq!(is_accepted, is_linearizable(&Register, &steps), "{spans:?}");
        linearizable_count += u64::from(is_accepted);
    }
    assert_balanced(linearizable_count);
}

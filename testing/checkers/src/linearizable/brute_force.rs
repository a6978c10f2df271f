//! Brute-force linearizability check: the reference against which the real checkers are tested.
//!
//! A history is linearizable if all completed operations, plus some subset of the pending ones,
//! have an order that respects real time and is legal in the specification. Trying every order
//! takes factorial time, so this suits only tiny histories.

use super::{Span, Specification};

pub(super) fn is_linearizable<S: Specification>(
    specification: &S,
    spans: &[Span<S::Step>],
) -> bool {
    let pending: Vec<usize> = (0..spans.len())
        .filter(|&index| spans[index].completed.is_none())
        .collect();
    // Each bit of the mask says whether one pending operation took effect. Completed operations are
    // always included.
    (0..1_u32 << pending.len()).any(|subset_mask| {
        let mut order: Vec<usize> = (0..spans.len())
            .filter(|index| {
                pending
                    .iter()
                    .position(|other| other == index)
                    .is_none_or(|bit| subset_mask & (1 << bit) != 0)
            })
            .collect();
        any_permutation(&mut order, 0, &|order| {
            respects_real_time(spans, order) && is_legal(specification, spans, order)
        })
    })
}

/// Whether `accepts` holds for any permutation of `order` that keeps the first `fixed` elements.
fn any_permutation(
    order: &mut Vec<usize>,
    fixed: usize,
    accepts: &impl Fn(&[usize]) -> bool,
) -> bool {
    if fixed == order.len() {
        return accepts(order);
    }
    (fixed..order.len()).any(|other| {
        order.swap(fixed, other);
        let is_accepted = any_permutation(order, fixed + 1, accepts);
        order.swap(fixed, other);
        is_accepted
    })
}

fn respects_real_time<T>(spans: &[Span<T>], order: &[usize]) -> bool {
    order.iter().enumerate().all(|(position, &earlier)| {
        order[position + 1..]
            .iter()
            .all(|&later| !spans[later].precedes(&spans[earlier]))
    })
}

fn is_legal<S: Specification>(specification: &S, spans: &[Span<S::Step>], order: &[usize]) -> bool {
    let apply = |state: S::State, &index: &usize| specification.apply(&state, &spans[index].step);
    order
        .iter()
        .try_fold(specification.initial(), apply)
        .is_some()
}

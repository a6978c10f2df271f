//! Finds a small counterexample in a non-linearizable register history and describes it. Shared by
//! the checkers that model a property as a register.
//!
//! `unique::check`, a fast check that relies on every write having a distinct value, finds the
//! contradiction. `wgl::check`, the general Wing and Gong search, then confirms it.

use std::ops::Range;

use super::CheckResult;
use crate::history::Micros;
use crate::linearizable::Span;
use crate::linearizable::register::{Register, RegisterStep};
use crate::linearizable::unique::{self, Access, Contradiction};
use crate::linearizable::wgl::{self, Verdict};

const MAX_SEARCH_STEPS: usize = 1_000_000;

/// The reads and writes of one register, each with a description for reports.
#[derive(Default)]
pub(super) struct RegisterHistory<V> {
    spans: Vec<Span<Access<V>>>,
    descriptions: Vec<String>,
}

impl<V: Ord + Clone> RegisterHistory<V> {
    pub(super) fn add(
        &mut self,
        invoked: Micros,
        completed: Option<Micros>,
        step: Access<V>,
        description: String,
    ) {
        self.spans.push(Span {
            invoked,
            completed,
            step,
        });
        self.descriptions.push(description);
    }

    pub(super) fn operation_count(&self) -> usize {
        self.spans.len()
    }

    /// Reports `problem`, followed by a counterexample, unless the history is linearizable.
    pub(super) fn check(&self, result: &mut CheckResult, subject: &str, problem: &str) {
        result.checked += self.spans.len() as u64;
        if let Some((span, counterexample)) = find_contradiction(&self.spans, &self.descriptions) {
            result.add_violation(span, &[subject], format!("{problem}: {counterexample}."));
        }
    }
}

/// Returns the time range and a description of operations that cannot be linearized, in order of
/// completion. Panics if the general search, run on those few operations, does not confirm it.
fn find_contradiction<V: Ord + Clone>(
    spans: &[Span<Access<V>>],
    descriptions: &[String],
) -> Option<(Range<Micros>, String)> {
    let mut indices = match unique::check(spans).err()? {
        Contradiction::NeverWritten { read } => vec![read],
        Contradiction::ReadBeforeWrite { read, write } => vec![read, write],
        Contradiction::Interleaved { first, second } => {
            // A group is the write and the reads of one value, and each of these two groups must be
            // ordered before the other. Three operations per group show this: the write, the first
            // to complete and the last to be invoked.
            let groups = [first, second].into_iter();
            groups
                .flat_map(|group| [group.write, group.first_completed.1, group.last_invoked.1])
                .collect()
        }
    };
    indices.sort_by_key(|&index| (spans[index].completed.unwrap_or(Micros::MAX), index));
    indices.dedup();
    // The general search takes integer values, so number the distinct values.
    let mut values: Vec<&V> = Vec::new();
    let steps = indices.iter().map(|&index| {
        let (Access::Write(value) | Access::Read(value)) = &spans[index].step;
        let position = values.iter().position(|other| *other == value);
        let value_id = position.unwrap_or_else(|| {
            values.push(value);
            values.len() - 1
        });
        let step = match spans[index].step {
            Access::Write(_) => RegisterStep::Write(Some(value_id as u64)),
            Access::Read(_) => RegisterStep::Read(Some(value_id as u64)),
        };
        Span {
            invoked: spans[index].invoked,
            completed: spans[index].completed,
            step,
        }
    });
    let steps: Vec<Span<RegisterStep>> = steps.collect();
    let verdict = wgl::check(&Register, &steps, MAX_SEARCH_STEPS);
    assert!(
        matches!(verdict, Verdict::Violation(_)),
        "the general search does not confirm this contradiction: {steps:?}"
    );
    let start = steps.iter().map(|step| step.invoked).min()?;
    let end = steps.iter().filter_map(|step| step.completed).max();
    let descriptions: Vec<&str> = indices
        .iter()
        .map(|&index| descriptions[index].as_str())
        .collect();
    Some((start..end.unwrap_or(start), descriptions.join("; ")))
}

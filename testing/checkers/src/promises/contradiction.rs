//! Why no order explains what was done with a register.

use std::ops::Range;

use crate::history::Micros;
use crate::linearizable::Span;
use crate::linearizable::register::{Register, RegisterStep};
use crate::linearizable::unique::{self, Access, Contradiction};
use crate::linearizable::wgl::{self, Verdict};

const BUDGET: usize = 1_000_000;

/// The operations that contradict each other, told in the order of their ends. The general
/// search, which knows nothing of how they were found, has to agree on these few.
pub(super) fn contradiction<V: Ord + Clone>(
    spans: &[Span<Access<V>>],
    tales: &[String],
) -> Option<(Range<Micros>, String)> {
    let mut places = match unique::check(spans).err()? {
        Contradiction::Unwritten { read } => vec![read],
        Contradiction::Foreseen { read, write } => vec![read, write],
        Contradiction::Interleaved { first, second } => {
            let values = [first, second].into_iter();
            values
                .flat_map(|it| [it.write, it.ended.1, it.began.1])
                .collect()
        }
    };
    places.sort_by_key(|&place| (spans[place].completed.unwrap_or(Micros::MAX), place));
    places.dedup();
    let mut values: Vec<&V> = Vec::new();
    let steps = places.iter().map(|&place| {
        let (Access::Write(value) | Access::Read(value)) = &spans[place].step;
        let known = values.iter().position(|it| *it == value);
        let number = known.unwrap_or_else(|| {
            values.push(value);
            values.len() - 1
        });
        let step = match spans[place].step {
            Access::Write(_) => RegisterStep::Write(Some(number as u64)),
            Access::Read(_) => RegisterStep::Read(Some(number as u64)),
        };
        Span {
            invoked: spans[place].invoked,
            completed: spans[place].completed,
            step,
        }
    });
    let steps: Vec<Span<RegisterStep>> = steps.collect();
    let verdict = wgl::check(&Register, &steps, BUDGET);
    assert!(
        matches!(verdict, Verdict::Violation(_)),
        "one checker finds a contradiction and the other does not: {steps:?}"
    );
    let began = steps.iter().map(|step| step.invoked).min()?;
    let ended = steps.iter().filter_map(|step| step.completed).max();
    let tales: Vec<&str> = places.iter().map(|&place| tales[place].as_str()).collect();
    Some((began..ended.unwrap_or(began), tales.join("; ")))
}

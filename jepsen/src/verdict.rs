//! What is said of a run, and why.

use std::fmt;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use anyhow::Context;
use quorate_checkers::history::{self, Entry, Phase};
use quorate_checkers::promises::{self, CheckResult, Violation};
use quorate_checkers::story::IndexedHistory;
use serde::{Deserialize, Serialize};

use crate::plan::{Deed, Plan};

/// Fewer than that of a hundred planned operations done, and the run says nothing.
const LEAST_PERCENT: usize = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Decision {
    Valid,
    Invalid,
    /// Nothing was wrong, but too little has happened to say more.
    Unknown,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) decision: Decision,
    /// Why it is not valid, the first thing first.
    pub(crate) reasons: Vec<String>,
    pub(crate) promises: Vec<Kept>,
    pub(crate) figures: Figures,
}

/// How much a run was.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Figures {
    pub(crate) seconds: f64,
    pub(crate) operations: usize,
    pub(crate) received: usize,
    pub(crate) faults: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Kept {
    pub(crate) name: String,
    pub(crate) text: String,
    #[serde(flatten)]
    pub(crate) judgement: CheckResult,
}

impl Verdict {
    pub(crate) fn of(plan: &Plan, story: &IndexedHistory) -> Self {
        let promises = promises::ALL.iter().map(|promise| Kept {
            name: promise.name.to_owned(),
            text: promise.text.to_owned(),
            judgement: promise.judge(story),
        });
        let promises: Vec<Kept> = promises.collect();
        let violations = in_order(&promises).map(|it| it.what.clone());
        let violations: Vec<String> = violations.collect();
        let doubts = doubts(plan, story, &promises);
        let (decision, reasons) = match (violations.is_empty(), doubts.is_empty()) {
            (false, _) => (Decision::Invalid, violations),
            (true, false) => (Decision::Unknown, doubts),
            (true, true) => (Decision::Valid, Vec::new()),
        };
        Self {
            decision,
            reasons,
            promises,
            figures: Figures::of(story),
        }
    }

    /// What was wrong first.
    pub(crate) fn first(&self) -> Option<&Violation> {
        in_order(&self.promises).next()
    }
}

fn in_order(promises: &[Kept]) -> impl Iterator<Item = &Violation> {
    let violations = promises.iter().flat_map(|it| &it.judgement.violations);
    let mut violations: Vec<&Violation> = violations.collect();
    violations.sort_by_key(|violation| violation.span.end);
    violations.into_iter()
}

impl Figures {
    fn of(story: &IndexedHistory) -> Self {
        let receipts = story.sessions.iter().map(|session| session.receipts.len());
        Self {
            seconds: story.end as f64 / 1e6,
            operations: story.operations_begun,
            received: receipts.sum(),
            faults: story.faults.len(),
        }
    }
}

/// Why a run without violations proves less than it should.
fn doubts(plan: &Plan, story: &IndexedHistory, promises: &[Kept]) -> Vec<String> {
    let mut doubts = Vec::new();
    if story.phase(Phase::Over).is_none() {
        doubts.push("The run was not finished.".to_owned());
    }
    for fault in story.faults.iter().filter(|it| it.evidence.is_none()) {
        doubts.push(format!(
            "A fault has not done what it should: {}.",
            fault.what
        ));
    }
    let steps = plan.scripts.iter().flat_map(|script| &script.steps);
    let is_asked = |deed: &Deed| !matches!(deed, Deed::Leave { .. } | Deed::Move { .. });
    let planned = steps.filter(|step| is_asked(&step.deed)).count();
    let done = story.operations_done;
    if done * 100 < planned * LEAST_PERCENT {
        doubts.push(format!("Only {done} of {planned} operations were done."));
    }
    if story.connections.values().all(|it| it.entered.is_none()) {
        doubts.push("No client was ever let in.".to_owned());
    }
    for name in ["equal views", "no ghosts", "recovery"] {
        if promises
            .iter()
            .any(|it| it.name == name && it.judgement.checked == 0)
        {
            doubts.push(format!("Nothing was checked for the promise {name:?}."));
        }
    }
    doubts
}

pub(crate) fn read_history(path: &Path) -> anyhow::Result<Vec<Entry>> {
    let file = File::open(path).with_context(|| format!("can't read {}", path.display()))?;
    history::read(BufReader::new(file)).with_context(|| path.display().to_string())
}

impl fmt::Display for Decision {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Valid => "valid",
            Self::Invalid => "INVALID",
            Self::Unknown => "unknown",
        })
    }
}

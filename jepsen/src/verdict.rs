//! Runs all property checkers on a history, and classifies the run as valid, invalid or unknown.

use std::fmt;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use anyhow::Context;
use quorate_checkers::history::{self, Entry, Phase};
use quorate_checkers::indexed::IndexedHistory;
use quorate_checkers::objects::Kind;
use quorate_checkers::properties::{self, CheckResult, Stall, Tolerance, Violation};
use serde::{Deserialize, Serialize};

use crate::plan::fault::FaultKind;
use crate::plan::{Op, Plan, workload};

/// A run is inconclusive if less than this percentage of its planned operations succeeded.
const MIN_SUCCESS_PERCENT: usize = 50;
/// A run is inconclusive if the machine was starved for more than this percentage of its load.
const MAX_STARVED_PERCENT: f64 = 50.0;
/// The property that only a run with a full message log can test.
const DROP_PROPERTY: &str = "largest holder pays";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Validity {
    Valid,
    Invalid,
    /// No violation was found, but the run exercised too little to be conclusive.
    Unknown,
}

/// The outcome of a run, stored as `verdict.json`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) validity: Validity,
    /// Why the run is not valid: its violations, earliest first, or the reasons it is inconclusive.
    pub(crate) reasons: Vec<String>,
    pub(crate) properties: Vec<PropertyResult>,
    /// The delays on healthy nodes, measured against the availability table with no allowance for
    /// noise. They decide nothing: only the `availability` property can fail the run.
    #[serde(default)]
    pub(crate) stalls: Vec<Stall>,
    pub(crate) totals: RunTotals,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct RunTotals {
    pub(crate) seconds: f64,
    pub(crate) operations: usize,
    /// Messages received by clients.
    pub(crate) received: usize,
    pub(crate) faults: usize,
    #[serde(default)]
    pub(crate) starved_percent: f64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PropertyResult {
    pub(crate) name: String,
    pub(crate) description: String,
    #[serde(flatten)]
    pub(crate) result: CheckResult,
}

impl Verdict {
    pub(crate) fn analyse(plan: &Plan, history: &IndexedHistory) -> Self {
        let cores = (1..=plan.settings.cores).map(|number| format!("core{number}"));
        let cores: Vec<String> = cores.collect();
        let narrow = |tolerance: Tolerance| {
            if plan.settings.has_zones() {
                tolerance.for_zone_losses()
            } else if plan.settings.has_five_full_replicas() {
                tolerance.without_shard_outages()
            } else {
                tolerance
            }
        };
        let tolerance = narrow(Tolerance::noisy(history, &cores));
        let properties = properties::ALL.iter().map(|property| PropertyResult {
            name: property.name.to_owned(),
            description: property.description.to_owned(),
            result: property.check(history, &tolerance),
        });
        let properties: Vec<PropertyResult> = properties.collect();
        let violations =
            sorted_violations(&properties).map(|violation| violation.description.clone());
        let violations: Vec<String> = violations.collect();
        let inconclusive = inconclusive_reasons(plan, history, &properties);
        let (validity, reasons) = match (violations.is_empty(), inconclusive.is_empty()) {
            (false, _) => (Validity::Invalid, violations),
            (true, false) => (Validity::Unknown, inconclusive),
            (true, true) => (Validity::Valid, Vec::new()),
        };
        Self {
            validity,
            reasons,
            properties,
            stalls: properties::stalls(history, &narrow(Tolerance::exact(history, &cores))),
            totals: RunTotals::from_history(history),
        }
    }

    pub(crate) fn untested(&self) -> Vec<&str> {
        let properties = self.properties.iter();
        let untested = properties.filter(|property| property.result.is_untested());
        untested.map(|property| property.name.as_str()).collect()
    }

    pub(crate) fn operations_over_limit(&self) -> u64 {
        self.stalls.iter().map(|stall| stall.over_limit).sum()
    }

    /// The violation that ended earliest.
    pub(crate) fn first_violation(&self) -> Option<&Violation> {
        sorted_violations(&self.properties).next()
    }
}

fn sorted_violations(properties: &[PropertyResult]) -> impl Iterator<Item = &Violation> {
    let violations = properties
        .iter()
        .flat_map(|property| &property.result.violations);
    let mut violations: Vec<&Violation> = violations.collect();
    violations.sort_by_key(|violation| violation.span.end);
    violations.into_iter()
}

impl RunTotals {
    fn from_history(history: &IndexedHistory) -> Self {
        let received_counts = history
            .sessions
            .iter()
            .map(|session| session.received.len());
        Self {
            seconds: history.end as f64 / 1e6,
            operations: history.operations_invoked,
            received: received_counts.sum(),
            faults: history.faults.len(),
            starved_percent: starved_percent(history),
        }
    }
}

/// The share of the load's duration for which the machine was starved.
fn starved_percent(history: &IndexedHistory) -> f64 {
    let start = history.phase(Phase::Load).unwrap_or(0);
    let end = history
        .phase(Phase::Healed)
        .unwrap_or(history.end)
        .max(start + 1);
    let periods = history.starved.iter();
    let overlaps =
        periods.map(|period| period.end.clamp(start, end) - period.start.clamp(start, end));
    100.0 * overlaps.sum::<u64>() as f64 / (end - start) as f64
}

/// Returns the reasons why the run is inconclusive even if it has no violations.
fn inconclusive_reasons(
    plan: &Plan,
    history: &IndexedHistory,
    properties: &[PropertyResult],
) -> Vec<String> {
    let mut reasons = Vec::new();
    if history.phase(Phase::Finished).is_none() {
        reasons.push("The run did not finish.".to_owned());
    }
    let starved = starved_percent(history);
    if starved > MAX_STARVED_PERCENT {
        reasons.push(format!(
            "The machine was starved for {starved:.0}% of the load; stop other programs, lower \
             --rate or test a release build."
        ));
    }
    for fault in history
        .faults
        .iter()
        .filter(|fault| fault.evidence.is_none())
    {
        reasons.push(format!(
            "A fault had no observable effect: {}.",
            fault.description
        ));
    }
    if plan.has_fault(|kind| *kind == FaultKind::Finalize)
        && history.faults.len() < plan.faults.len()
    {
        reasons.push("The upgrade did not finish; raise --time.".to_owned());
    }
    let steps = plan.scripts.iter().flat_map(|script| &script.steps);
    // Disconnects and takeovers only change a client's connection; they are not requests to the
    // broker.
    let is_request = |op: &Op| !matches!(op, Op::Disconnect { .. } | Op::Takeover { .. });
    let planned = steps.filter(|step| is_request(&step.op)).count();
    let succeeded = history.operations_succeeded;
    if succeeded * 100 < planned * MIN_SUCCESS_PERCENT {
        reasons.push(format!(
            "Only {succeeded} of {planned} planned operations succeeded."
        ));
    }
    if history
        .connections
        .values()
        .all(|connection| connection.connected_at.is_none())
    {
        reasons.push("No client ever connected.".to_owned());
    }
    // A complete run always checks these properties, whatever its workload.
    let mut required = vec!["equal views", "no stale entries", "recovery"];
    if !plan.rights.is_empty() {
        required.extend(["revocation", "acknowledged delivery"]);
    }
    if workload::log_limit(&plan.settings).is_some() {
        required.extend([DROP_PROPERTY, "acknowledged delivery", "shared delivery"]);
    }
    for object in &history.objects {
        let names: &[&str] = match object.kind {
            Kind::Stream { .. } => &["stream offsets", "stream continuity", "stream capture"],
            Kind::Queue { .. } => &["queue delivery", "queue order", "delayed delivery"],
            Kind::Sink { .. } => &["sink delivery", "sink order"],
        };
        required.extend_from_slice(names);
    }
    // The default workload must exercise every property that the default configuration can.
    let requires_all = plan.settings.workload == workload::ALL;
    for PropertyResult { name, result, .. } in properties {
        let is_required =
            required.contains(&name.as_str()) || requires_all && name != DROP_PROPERTY;
        if result.is_untested() && is_required {
            reasons.push(format!("The property {name:?} is untested."));
        }
    }
    reasons
}

pub(crate) fn read_history(path: &Path) -> anyhow::Result<Vec<Entry>> {
    let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    history::read(BufReader::new(file)).with_context(|| path.display().to_string())
}

impl fmt::Display for Validity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Valid => "valid",
            Self::Invalid => "INVALID",
            Self::Unknown => "unknown",
        })
    }
}

//! Records when alarms were active: `/api/v1/cluster/alarms/history`.
//!
//! After each sample, the leader compares the active alarms with the open periods in the cluster
//! state, and commits the difference. Nothing can be committed without a quorum, so every core
//! remembers when it had none, and commits that afterwards. If all have restarted, the first leader
//! commits that there was an outage.

use std::collections::BTreeMap;
use std::ops::Range;

use axum::Json;
use axum::extract::State;
use prometheus_client::metrics::gauge::ConstGauge;
use quorate_admin::api::{Alarm, AlarmHistory, Problem, RecordedAlarm, Severity};
use quorate_model::cluster::alarm_history::{AlarmId, AlarmPeriod};
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::Timestamp;
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use tokio::sync::mpsc;
use utoipa_axum::routes;

use super::alarm::recorded_object;
use super::alarms::NO_QUORUM;
use super::scrape::Scrape;
use crate::admin::local_node::{Consistency, HandlerState, LocalNode, Router};

/// These bound the size of a command. The most severe alarms are recorded.
const MAX_ACTIVE_ALARMS: usize = 100;
const MAX_TEXT_CHARS: usize = 256;

pub(super) fn router() -> Router {
    Router::new().routes(routes!(alarm_history))
}

/// List past and active alarms with their times, newest first.
#[utoipa::path(
    get, path = "/api/v1/cluster/alarms/history", tag = "cluster",
    responses((status = OK, body = AlarmHistory), Problem)
)]
async fn alarm_history(State(node): HandlerState) -> Result<Json<AlarmHistory>, Problem> {
    let copy = |state: &ClusterState| Vec::from_iter(state.alarm_history().cloned());
    let periods = node.read_with(Consistency::Stale, copy).await?;
    let offset = node.cluster.clock_offset();
    let newest_first = periods.into_iter().rev();
    let alarms = newest_first.map(|period| period_info(period, offset));
    Ok(Json(AlarmHistory {
        alarms: alarms.collect(),
    }))
}

fn period_info(period: AlarmPeriod, offset: ClockOffset) -> RecordedAlarm {
    let severity = if period.id.is_critical {
        Severity::Critical
    } else {
        Severity::Warning
    };
    let subject = period.id.subject.as_deref().unwrap_or_default();
    let object = recorded_object(&period.id.name, subject);
    RecordedAlarm {
        name: period.id.name,
        severity,
        node: period.id.node,
        involved: Vec::from_iter(object),
        summary: period.summary,
        raised: offset.format(period.raised),
        cleared: period.cleared.map(|time| offset.format(time)),
    }
}

/// Omits the subjects, which can name tenants.
pub(super) fn metrics(scrape: &mut Scrape<'_>, node: &LocalNode) {
    let Some(core) = node.core().ok().and_then(|core| core.core()) else {
        return;
    };
    let mut counts = BTreeMap::<_, u64>::new();
    for AlarmPeriod { id, .. } in core.read_stale(open_periods).value {
        let severity = if id.is_critical {
            "critical"
        } else {
            "warning"
        };
        *counts.entry((id.name, severity)).or_default() += 1;
    }
    scrape.family(
        "quorate_alarms",
        "Active alarms of the cluster, by alarm and severity, as the leader has recorded them.",
        counts.iter().map(|((name, severity), count)| {
            let labels = [("alarm", name.as_str()), ("severity", *severity)];
            (labels, ConstGauge::new(*count))
        }),
    );
}

/// The alarms that a core derives from one sample.
pub(super) struct Observation {
    /// Cluster time.
    pub(super) time: Timestamp,
    /// Most severe first.
    pub(super) alarms: Vec<Alarm>,
    pub(super) is_leader: bool,
}

/// Runs until the sampler stops.
pub(super) async fn record(node: &LocalNode, mut observations: mpsc::Receiver<Observation>) {
    let mut recorder = Recorder::new(node.config.node.name.to_string());
    let mut recorded_restart = None;
    while let Some(observation) = observations.recv().await {
        // The lack of a quorum before the cluster has formed is not an outage.
        let is_formed = node.view(|view| view.cluster().is_some());
        if !is_formed.unwrap_or(false) {
            continue;
        }
        recorder.observe(&observation);
        // Only the newest observation may be compared with the cluster state.
        if !observations.is_empty() {
            continue;
        }
        let mut periods = Vec::from_iter(recorder.ended_outage.clone());
        let restart = node.core().ok().and_then(|core| core.outage());
        if restart != recorded_restart
            && let Some(outage) = &restart
        {
            periods.push(restart_period(outage, node.cluster.clock_offset()));
        }
        if observation.is_leader
            && let Ok(open) = node.read_with(Consistency::Stale, open_periods).await
        {
            periods.extend(recorder.changes(&open, observation.time));
        }
        if periods.is_empty() {
            continue;
        }
        match node.propose(vec![Command::RecordAlarms { periods }]).await {
            Ok(_) => {
                recorder.ended_outage = None;
                recorded_restart = restart;
            }
            Err(error) => tracing::debug!(%error, "cannot record alarms; will retry"),
        }
    }
}

/// The period has no length: an idle cluster may have run for days after its last entry.
fn restart_period(outage: &Range<Timestamp>, offset: ClockOffset) -> AlarmPeriod {
    let last_entry = offset.format(outage.start);
    AlarmPeriod {
        id: AlarmId {
            name: NO_QUORUM.to_owned(),
            is_critical: true,
            node: None,
            subject: None,
        },
        summary: format!("The cores restarted after an outage, which began after {last_entry}"),
        raised: outage.end,
        cleared: Some(outage.end),
    }
}

fn open_periods(state: &ClusterState) -> Vec<AlarmPeriod> {
    let periods = state.alarm_history();
    let open = periods.filter(|period| period.cleared.is_none());
    open.cloned().collect()
}

/// Follows the alarms that one core observes. An alarm counts from its second observation on.
struct Recorder {
    core: String,
    /// The alarms of the latest observation.
    active: BTreeMap<AlarmId, AlarmPeriod>,
    observed_at: Timestamp,
    /// The time without a quorum that has yet to be committed.
    ended_outage: Option<AlarmPeriod>,
}

impl Recorder {
    fn new(core: String) -> Self {
        Self {
            core,
            active: BTreeMap::new(),
            observed_at: Timestamp::default(),
            ended_outage: None,
        }
    }

    fn observe(&mut self, observation: &Observation) {
        let mut ended = std::mem::take(&mut self.active);
        for alarm in observation.alarms.iter().take(MAX_ACTIVE_ALARMS) {
            let new = start_period(alarm, observation.time);
            let period = ended.remove(&new.id).unwrap_or(new);
            self.active.entry(period.id.clone()).or_insert(period);
        }
        for mut period in ended.into_values() {
            if period.id.name == NO_QUORUM && period.raised < self.observed_at {
                // The other cores may have had a quorum without this one.
                period.id.node = Some(self.core.clone());
                let outage = self.ended_outage.get_or_insert(period);
                outage.cleared = Some(observation.time);
            }
        }
        self.observed_at = observation.time;
    }

    /// The periods that bring the `open` ones of the cluster state up to date.
    fn changes(&self, open: &[AlarmPeriod], now: Timestamp) -> Vec<AlarmPeriod> {
        let mut changes = Vec::new();
        for period in open {
            if !self.active.contains_key(&period.id) {
                changes.push(AlarmPeriod {
                    cleared: Some(now.max(period.raised)),
                    ..period.clone()
                });
            }
        }
        for period in self.active.values() {
            let is_recorded = open.iter().any(|open| open.id == period.id);
            if !is_recorded && period.raised < now {
                changes.push(period.clone());
            }
        }
        changes
    }
}

fn shorten(text: &str) -> String {
    String::from_iter(text.chars().take(MAX_TEXT_CHARS))
}

pub(super) fn alarm_id(alarm: &Alarm) -> AlarmId {
    AlarmId {
        name: shorten(&alarm.name),
        is_critical: alarm.severity == Severity::Critical,
        node: alarm.node.clone(),
        subject: alarm.subject.as_deref().map(shorten),
    }
}

fn start_period(alarm: &Alarm, raised: Timestamp) -> AlarmPeriod {
    AlarmPeriod {
        id: alarm_id(alarm),
        summary: shorten(&alarm.summary),
        raised,
        cleared: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::monitoring::alarm::alarm;

    fn observe(recorder: &mut Recorder, time: u64, names: &[&str]) -> Timestamp {
        let named = |name: &&str| alarm(name, Severity::Warning, format!("at {time}"), "");
        let observation = Observation {
            time: Timestamp::new(time),
            alarms: names.iter().map(named).collect(),
            is_leader: true,
        };
        recorder.observe(&observation);
        observation.time
    }

    #[test]
    fn lasting_alarm_is_recorded_once_and_cleared_by_the_next_leader() {
        let mut leader = Recorder::new(String::from("a"));
        let now = observe(&mut leader, 1, &["brief", "lasting"]);
        assert_eq!(leader.changes(&[], now), []);
        let now = observe(&mut leader, 2, &["lasting"]);
        let open = leader.changes(&[], now);
        assert_eq!(open.len(), 1);
        assert_eq!(open[0].raised, Timestamp::new(1));

        let mut successor = Recorder::new(String::from("b"));
        for time in [3, 4] {
            let now = observe(&mut successor, time, &["lasting"]);
            assert_eq!(successor.changes(&open, now), []);
        }
        let now = observe(&mut successor, 5, &[]);
        assert_eq!(successor.changes(&open, now)[0].cleared, Some(now));
    }

    #[test]
    fn outage_is_recorded_when_it_has_ended() {
        let mut recorder = Recorder::new(String::from("a"));
        let raised = observe(&mut recorder, 1, &[NO_QUORUM]);
        observe(&mut recorder, 2, &[NO_QUORUM]);
        assert_eq!(recorder.ended_outage, None);
        let cleared = observe(&mut recorder, 3, &[]);
        let outage = recorder.ended_outage.unwrap();
        assert_eq!((outage.raised, outage.cleared), (raised, Some(cleared)));
    }
}

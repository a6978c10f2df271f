//! Skips samples while the cluster is idle. See `docs/design/monitoring.md`.

use quorate_admin::api::Sample;
use quorate_model::cluster::alarm_history::AlarmId;
use quorate_model::ids::NodeId;
use quorate_model::protocol::control::NodeReport;

/// Traffic on existing connections, and most alarms, show only in the nodes' reports. Every fifth
/// sample is therefore always taken.
const MAX_SKIPPED_SAMPLES: usize = 4;

/// What a core knows of the cluster without a query. It changes with every CONNECT, change of
/// configuration, election and failure of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RaftStatus {
    leader: Option<NodeId>,
    applied: u64,
    may_be_cut_off: bool,
}

impl RaftStatus {
    pub(super) const fn new(report: &NodeReport) -> Self {
        Self {
            leader: report.leader,
            applied: report.applied,
            may_be_cut_off: report.may_be_cut_off,
        }
    }
}

#[derive(Default)]
pub(super) struct Pacer {
    latest: Outcome,
    /// Whether the last two outcomes were equal, healthy and without traffic. An alarm is recorded
    /// from its second sample on, so none is waiting for that.
    is_idle: bool,
    /// The times of the samples that were skipped since `latest`.
    skipped: Vec<u64>,
}

#[derive(Default, PartialEq)]
struct Outcome {
    /// Its time is zero.
    sample: Sample,
    raft: Option<RaftStatus>,
    alarms: Vec<AlarmId>,
}

impl Pacer {
    /// Returns whether the sample that is due at `time_ms` is skipped.
    pub(super) fn try_skip(&mut self, time_ms: u64, raft: Option<RaftStatus>) -> bool {
        let is_unchanged = self.is_idle && raft == self.latest.raft;
        if !is_unchanged || self.skipped.len() == MAX_SKIPPED_SAMPLES {
            return false;
        }
        self.skipped.push(time_ms);
        true
    }

    /// Returns the samples that were skipped before `sample`. They get its rates, which are
    /// averages over the whole pause, and the gauges from before the pause.
    pub(super) fn record(
        &mut self,
        sample: &Sample,
        raft: Option<RaftStatus>,
        alarms: Vec<AlarmId>,
        is_healthy: bool,
    ) -> Vec<Sample> {
        let fill = |time_ms| Sample {
            time_ms,
            connect_rate: sample.connect_rate,
            disconnect_rate: sample.disconnect_rate,
            publish_rate: sample.publish_rate,
            delivery_rate: sample.delivery_rate,
            drop_rate: sample.drop_rate,
            ..self.latest.sample.clone()
        };
        let skipped = self.skipped.drain(..).map(fill).collect();
        let outcome = Outcome {
            sample: Sample {
                time_ms: 0,
                ..sample.clone()
            },
            raft,
            alarms,
        };
        self.is_idle = is_healthy && !has_traffic(sample) && outcome == self.latest;
        self.latest = outcome;
        skipped
    }
}

fn has_traffic(sample: &Sample) -> bool {
    let rates = [
        sample.connect_rate,
        sample.disconnect_rate,
        sample.publish_rate,
        sample.delivery_rate,
        sample.drop_rate,
    ];
    rates.into_iter().any(|rate| rate > 0.0) || sample.commit_latency.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATUS: RaftStatus = RaftStatus {
        leader: None,
        applied: 7,
        may_be_cut_off: false,
    };

    fn sample(time_ms: u64, clients: u64, publish_rate: f64) -> Sample {
        Sample {
            time_ms,
            clients,
            publish_rate,
            ..Sample::default()
        }
    }

    fn idle_pacer() -> Pacer {
        let mut pacer = Pacer::default();
        for time_ms in [1, 2] {
            assert!(!pacer.try_skip(time_ms, Some(STATUS)));
            pacer.record(&sample(time_ms, 10, 0.0), Some(STATUS), Vec::new(), true);
        }
        pacer
    }

    #[test]
    fn skipped_samples_are_filled_in_with_the_average_rates() {
        let mut pacer = idle_pacer();
        let skips = [3, 4, 5, 6, 7].map(|time_ms| pacer.try_skip(time_ms, Some(STATUS)));
        assert_eq!(skips, [true, true, true, true, false]);

        let skipped = pacer.record(&sample(7, 11, 2.0), Some(STATUS), Vec::new(), true);
        assert_eq!(
            skipped,
            [3, 4, 5, 6].map(|time_ms| sample(time_ms, 10, 2.0))
        );

        // Steady traffic is not idleness.
        pacer.record(&sample(8, 11, 2.0), Some(STATUS), Vec::new(), true);
        assert!(!pacer.try_skip(9, Some(STATUS)));
    }

    #[test]
    fn new_entry_new_alarm_or_failed_query_ends_the_pause() {
        let advanced = RaftStatus {
            applied: 8,
            ..STATUS
        };
        assert!(!idle_pacer().try_skip(3, Some(advanced)));

        let alarm = AlarmId {
            name: "disk_slow".to_owned(),
            is_critical: false,
            node: None,
            subject: None,
        };
        for (alarms, is_healthy) in [(vec![alarm], true), (Vec::new(), false)] {
            let mut pacer = idle_pacer();
            pacer.record(&sample(3, 10, 0.0), Some(STATUS), alarms, is_healthy);
            assert!(!pacer.try_skip(4, Some(STATUS)));
        }
    }
}

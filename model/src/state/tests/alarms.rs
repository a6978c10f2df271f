//! Tests of the creation of the message log, and of its alarms.

use super::*;
use crate::cluster::alarm::LogAlarm;
use crate::cluster::alarm_history::{AlarmId, AlarmPeriod, MAX_ALARM_PERIODS};
use crate::cluster::log_limits::{CoreDisk, LogLimitsUpdate};
use crate::ids::ObjectId;

fn create_log(shards: u8) -> Command {
    Command::CreateLog {
        shards,
        replication: 3,
    }
}

#[test]
fn log_is_created_once_and_within_the_shard_limit() {
    let mut cluster = TestCluster::formed();
    let rejection = too_large(CommandLimit::Shards, limits::MAX_SHARDS.into());
    cluster.rejects(create_log(limits::MAX_SHARDS + 1), &rejection);
    cluster.accepts(create_log(2));
    cluster.accepts(create_log(5));
    let restored = cluster.snapshot_round_trip();
    assert_eq!(restored.view().shard_of_object(ObjectId::DELAYED), Some(2));
}

#[test]
fn log_is_full_only_while_an_alarm_concerns_the_replicas_of_a_shard() {
    let mut cluster = TestCluster::formed();
    cluster.accepts(create_log(2));
    for (alarm, is_raised, is_full) in [
        (LogAlarm::FullDisk(NodeId::new(1)), true, true),
        // Core 2 has no replica yet.
        (LogAlarm::FullDisk(NodeId::new(2)), true, false),
        (LogAlarm::FullDisk(NodeId::new(9)), false, false),
    ] {
        cluster.accepts(Command::RaiseAlarm(alarm.clone()));
        let restored = cluster.snapshot_round_trip();
        assert_eq!(restored.view().has_alarm(&alarm), is_raised, "{alarm:?}");
        assert_eq!(restored.view().is_log_full(), is_full, "{alarm:?}");
        cluster.accepts(Command::ClearAlarm(alarm));
        assert!(!cluster.state.view().is_log_full());
    }
}

#[test]
fn removing_a_core_clears_its_alarm() {
    let mut cluster = TestCluster::formed();
    let node = NodeId::new(2);
    cluster.accepts(Command::RaiseAlarm(LogAlarm::FullDisk(node)));
    cluster.accepts(Command::RemoveMember { node });
    assert!(!cluster.state.view().has_alarm(&LogAlarm::FullDisk(node)));
}

#[test]
fn refusal_concerns_one_filter_and_ends_with_its_route() {
    let mut cluster = TestCluster::formed();
    cluster.accepts(create_log(1));
    let epoch = cluster.grant(1, "a", session(None, 60)).epoch;
    for text in ["refused", "accepted"] {
        cluster.run(subscribe("a", epoch, text, QoS::AtLeastOnce));
    }
    for text in ["refused", "unknown"] {
        cluster.accepts(Command::RaiseAlarm(LogAlarm::RefusedFilter(filter(text))));
    }
    let restored = cluster.snapshot_round_trip();
    let is_refused = |text| restored.view().refuses_filter(&filter(text));
    assert_eq!(
        ["refused", "accepted", "unknown"].map(is_refused),
        [true, false, false]
    );
    assert!(!restored.view().is_log_full());

    cluster.run(unsubscribe("a", epoch, "refused"));
    assert_eq!(cluster.state.view().alarms().count(), 0);
}

#[test]
fn filter_stays_refused_while_an_object_shard_lacks_disk() {
    let mut cluster = TestCluster::formed();
    let epoch = cluster.grant(1, "a", session(None, 60)).epoch;
    cluster.run(subscribe("a", epoch, "t", QoS::AtLeastOnce));
    for position in 0..3 {
        cluster.accepts(Command::RaiseAlarm(LogAlarm::no_disk_for_objects(position)));
    }
    assert!(!cluster.state.view().refuses_any_filter());

    cluster.accepts(Command::RaiseAlarm(LogAlarm::RefusedFilter(filter("t"))));
    assert!(cluster.state.view().refuses_filter(&filter("t")));
}

#[test]
fn snapshot_with_a_refusal_that_outlived_its_route_is_restored() {
    let mut cluster = TestCluster::formed();
    let epoch = cluster.grant(1, "a", session(None, 60)).epoch;
    cluster.run(subscribe("a", epoch, "t", QoS::AtLeastOnce));
    let refusal = LogAlarm::RefusedFilter(filter("t"));
    cluster.accepts(Command::RaiseAlarm(refusal.clone()));
    cluster.accepts(Command::RaiseAlarm(LogAlarm::no_disk_for_objects(1)));

    cluster.run(unsubscribe("a", epoch, "t"));
    let restored = cluster.snapshot_round_trip();
    assert!(restored.view().has_alarm(&refusal));
}

#[test]
fn full_history_drops_its_oldest_cleared_alarm() {
    let period = |raised: u64| AlarmPeriod {
        id: AlarmId {
            name: String::from("disk_slow"),
            is_critical: false,
            node: None,
            subject: None,
        },
        summary: String::new(),
        raised: Timestamp::new(raised),
        cleared: (raised > 0).then_some(Timestamp::new(raised)),
    };
    let periods = (0..=MAX_ALARM_PERIODS as u64).map(period).collect();
    let mut cluster = TestCluster::formed();
    cluster.execute(1, 1, Command::RecordAlarms { periods });
    let restored = cluster.snapshot_round_trip();
    let kept: Vec<_> = restored.alarm_history().cloned().collect();
    assert_eq!(kept.len(), MAX_ALARM_PERIODS);
    assert_eq!(kept[..2], [period(0), period(2)]);
}

#[test]
fn only_the_disks_of_members_are_recorded() {
    let mut cluster = TestCluster::formed();
    let disk = CoreDisk {
        usable: 3,
        capacity: 2,
        available: 1,
    };
    for node in [1, 9, 1] {
        let update = LogLimitsUpdate::Disk(NodeId::new(node), disk);
        cluster.accepts(Command::UpdateLogLimits(Box::new(update)));
    }
    let restored = cluster.snapshot_round_trip();
    assert_eq!(restored.view().log_limits().disks, [(NodeId::new(1), disk)]);
}

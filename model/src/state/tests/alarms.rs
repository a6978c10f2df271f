//! Tests of the creation of the message log, and of its alarms.

use super::*;
use crate::cluster::alarm::LogAlarm;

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
    assert_eq!(restored.view().log_layout().unwrap().shard_count(), 2);
}

#[test]
fn log_is_full_only_while_an_alarm_concerns_a_shard_or_its_replicas() {
    let mut cluster = TestCluster::formed();
    cluster.accepts(create_log(2));
    for (alarm, is_raised, is_full) in [
        (LogAlarm::FullShard(1), true, true),
        (LogAlarm::FullShard(2), false, false),
        (LogAlarm::FullDisk(NodeId::new(1)), true, true),
        // Core 2 has no replica yet.
        (LogAlarm::FullDisk(NodeId::new(2)), true, false),
        (LogAlarm::FullDisk(NodeId::new(9)), false, false),
    ] {
        cluster.accepts(Command::RaiseAlarm(alarm));
        let restored = cluster.snapshot_round_trip();
        assert_eq!(restored.view().has_alarm(alarm), is_raised, "{alarm:?}");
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
    assert!(!cluster.state.view().has_alarm(LogAlarm::FullDisk(node)));
}

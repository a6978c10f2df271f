//! Tests of the state that a restore or a recovery starts from.

use std::collections::BTreeSet;

use super::*;
use crate::admin::AuditRecord;
use crate::cluster::alarm::LogAlarm;
use crate::ids::ObjectId;
use crate::object::{CatalogCommand, ConnectorState, ObjectKind, ObjectName, ObjectSpec, Options};
use crate::quota::Quotas;
use crate::state::rebuild::{Rebuild, RebuildKind, RestoredConnectors};

const RESTORE: RebuildKind = RebuildKind::Restore {
    connectors: RestoredConnectors::Unchanged,
};

const QUOTAS: Quotas = Quotas {
    complex_shapes: 7,
    ..Quotas::DEFAULT
};

/// Returns a cluster of cores 1 and 2, with a retained message and a session that node 2 owns.
fn failed_cluster() -> TestCluster {
    let mut cluster = TestCluster::formed();
    let create_log = Command::CreateLog {
        shards: 2,
        replication: 3,
    };
    assert_eq!(cluster.execute(2, 1, create_log), Reply::Done);
    cluster.accepts(Command::RaiseAlarm(LogAlarm::FullDisk(NodeId::new(1))));
    cluster.accepts(Command::SetQuotas(QUOTAS));
    cluster.accepts(Command::StartRebalance { rate: 10 });
    cluster.run(retain_bytes("t", 1));
    cluster.grant(2, "device", local_session(None));
    cluster
}

fn rebuild(kind: RebuildKind, time: u64) -> ClusterState {
    rebuild_from(failed_cluster().state, kind, time)
}

fn rebuild_from(source: ClusterState, kind: RebuildKind, time: u64) -> ClusterState {
    let plan = Rebuild {
        node: NodeId::new(1),
        kind,
        time: Timestamp::new(time),
        skew_ms: 0,
        cluster_time: None,
        audit: AuditRecord {
            actor: "admin.sock".to_owned(),
            address: None,
            node: "core1@h".to_owned(),
            action: "test".to_owned(),
            target: String::new(),
        },
    };
    let mut snapshot = source.rebuild(&plan).unwrap();
    let chunks: Vec<_> = std::iter::from_fn(|| snapshot.next_chunk()).collect();
    let state = ClusterState::restore(3, &chunks).unwrap();
    state.validate();
    state
}

fn recover(time: u64) -> ClusterState {
    let survivors = BTreeSet::from([NodeId::new(1)]);
    rebuild(RebuildKind::Recover { survivors }, time)
}

#[test]
fn restore_keeps_the_data_but_no_member() {
    let state = rebuild(RESTORE, 2_000);
    assert!(state.view().cluster().is_none());
    assert_eq!(state.view().members().count(), 0);
    assert_eq!(state.view.tables.retained.len(), 1);
    assert_eq!(state.session_count(), 1);
}

#[test]
fn recovery_keeps_the_cluster_and_moves_all_shards_to_the_survivor() {
    let state = recover(2_000);
    let survivor = NodeId::new(1);
    let view = state.view();
    assert_eq!(view.cluster(), failed_cluster().state.view().cluster());
    assert!(view.members().map(|member| member.id).eq([survivor]));
    for (_, placement) in view.log_layout().unwrap().shards() {
        assert!(placement.nodes(|_| true).eq([survivor]));
    }
}

#[test]
fn recovery_keeps_the_quotas_but_no_alarm_or_rebalance() {
    let state = recover(2_000);
    assert_eq!(state.view().quotas(), &QUOTAS);
    assert!(!state.view().is_log_full());
    assert_eq!(state.view().rebalance(), None);
}

#[test]
fn later_recovery_from_the_same_copy_reuses_no_revision() {
    const NOW_MS: u64 = 1_800_000_000_000;
    let first = recover(NOW_MS);
    let second = recover(NOW_MS + 60_000);
    assert!(first.revision().get() > failed_cluster().state.revision().get() + 1_000_000);
    assert!(second.revision().get() > first.revision().get() + 1_000_000);
}

#[test]
fn restore_skips_only_the_revisions_that_there_was_time_for() {
    const NOW_MS: u64 = 1_800_000_000_000;
    let restore_after = |age_ms| {
        let mut source = failed_cluster().state;
        source.progress.time = Timestamp::new(NOW_MS);
        let last_known = source.revision().get();
        let restored = rebuild_from(source, RESTORE, NOW_MS + age_ms);
        restored.revision().get() - last_known
    };
    assert_eq!(restore_after(1_000), 60_000);
    assert_eq!(restore_after(61_000), 660_000);
    assert!(
        restore_after(0) > 1_000_000_000,
        "a wrong clock proves nothing"
    );
}

#[test]
fn restore_that_tracks_presence_passes_the_epochs_of_an_earlier_recovery() {
    const NOW_MS: u64 = 1_800_000_000_000;
    let mut source = failed_cluster();
    source.run(Command::Catalog(Box::new(CatalogCommand::Create {
        name: ObjectName::new("events").unwrap(),
        spec: ObjectSpec::new(ObjectKind::Stream, vec![filter("$SYS/brokers/#")]).into_v3(),
        secrets: Options::default(),
    })));
    source.state.progress.time = Timestamp::new(NOW_MS);
    let restored = rebuild_from(source.state, RESTORE, NOW_MS + 2_000);
    assert!(restored.revision() > recover(NOW_MS + 1_000).revision());
}

#[test]
fn backup_has_the_positions_that_the_sources_had_at_its_start() {
    let mut cluster = TestCluster::formed();
    let source = ObjectId::new(1);
    let mut advance = |position: &str| {
        let state = ConnectorState {
            position: position.to_owned(),
            ..ConnectorState::default()
        };
        cluster.state.core.rows.connectors.insert(source, state);
        cluster.state.source_positions()
    };
    let at_start = advance("7");
    advance("9");
    let mut backup = cluster.state.backup_snapshot(&at_start);
    let restored = ClusterState::restore(0, std::iter::from_fn(|| backup.next_chunk())).unwrap();
    assert_eq!(restored.connector_state(source).unwrap().position, "7");
}

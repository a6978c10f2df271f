//! Tests of the cluster-wide configuration.

use super::*;
use crate::object::Options;
use crate::state::command::SealedConfig;

#[test]
fn configured_secret_is_in_snapshots_of_cores_but_not_in_the_view() {
    let values = |value: &str| vec![("key".to_owned(), value.to_owned())];
    let mut secrets = Options::default();
    secrets.set("key", "hunter2");
    let mut cluster = TestCluster::formed();
    cluster.accepts(Command::ConfigureSealed(Box::new(SealedConfig {
        expected: cluster.state.view().config().revision,
        values: values("mask"),
        secrets,
    })));
    let restored = cluster.snapshot_round_trip();
    assert_eq!(restored.view().config().values, values("mask"));
    assert_eq!(restored.unsealed_config().values, values("hunter2"));

    cluster.accepts(Command::Configure {
        expected: restored.view().config().revision,
        values: values("plain"),
    });
    assert_eq!(cluster.state.unsealed_config().values, values("plain"));
}
